//! Lets a scheduler or gateway start in the same way on a port of its own and on that of a node.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use security::Security;
use tokio::net::TcpListener;

use crate::account::memory::MemoryLimits;
use crate::connection::accept::Acceptor;
use crate::connection::probes::Listener;
use crate::open_files::OpenFiles;
use crate::shared_port::SharedPort;

/// Where a role serves.
pub enum Port<L = TcpListener> {
    Own(L),
    Shared(SharedPort),
}

impl From<TcpListener> for Port {
    fn from(listener: TcpListener) -> Port {
        Port::Own(listener)
    }
}

/// The port of a role that has not started yet.
pub struct OpenPort {
    pub address: SocketAddr,
    pub acceptor: Arc<Acceptor>,
    pub port: Port<Listener>,
}

impl Port {
    /// Begins to accept connections. A shared port does that already, with its node's settings.
    pub fn open(
        self,
        security: &Security,
        memory: MemoryLimits,
        log: &slog::Logger,
    ) -> io::Result<OpenPort> {
        match self {
            Port::Own(listener) => {
                OpenFiles::raise_limit(log);
                let address = listener.local_addr()?;
                let acceptor = Acceptor::start(address, security, memory, log);
                let port = Port::Own(acceptor.clone().listen(listener));
                Ok(OpenPort { address, acceptor, port })
            }
            Port::Shared(shared) => Ok(OpenPort {
                address: shared.address,
                acceptor: shared.acceptor.clone(),
                port: Port::Shared(shared),
            }),
        }
    }
}

impl Port<Listener> {
    /// Answers probes while `work` runs.
    pub async fn while_starting<T>(&mut self, work: impl Future<Output = T>) -> T {
        match self {
            Port::Own(listener) => listener.while_starting(work).await,
            Port::Shared(_) => work.await,
        }
    }
}
