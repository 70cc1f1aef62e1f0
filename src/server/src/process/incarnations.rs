//! The starts of this store as other stores see them, and the check for a second process.
//!
//! A copy that was made while the store ran knows its last start, so the scheduler cannot tell it
//! from the original. It ends if the original still answers at the registered address.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use admission::ConnectionKind;
use engine::Engine;
use proto::flotillapb::diagnostics_client::DiagnosticsClient;
use proto::flotillapb::{Incarnations, StoreStatusRequest};
use proto::ids::StoreId;
use security::Security;
use tokio::net::TcpStream;
use tonic::transport::Endpoint;
use transport::{Identity, IncarnationCheck};

use super::RunError;
use crate::scheduler_client::SchedulerClient;

/// A process at the registered address that does not answer within this time is taken for dead.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct StoreIncarnations {
    /// The starts that the data directory knows; the last is this one.
    pub(super) known: Vec<u64>,
    is_registered: AtomicBool,
    engine: Weak<dyn Engine>,
}

impl StoreIncarnations {
    /// The reference is weak: connections may outlive the store, and must not keep the engine open.
    pub(super) fn new(known: Vec<u64>, engine: &Arc<dyn Engine>) -> Arc<Self> {
        let engine = Arc::downgrade(engine);
        Arc::new(Self { known, is_registered: AtomicBool::new(false), engine })
    }

    pub(super) fn is_registered(&self) -> bool {
        self.is_registered.load(Ordering::Relaxed)
    }

    pub(super) fn set_registered(&self, is_registered: bool) {
        self.is_registered.store(is_registered, Ordering::Relaxed);
    }
}

impl IncarnationCheck for StoreIncarnations {
    fn own(&self) -> Incarnations {
        Incarnations { known: self.known.clone(), is_registered: self.is_registered() }
    }

    fn refusal(&self, store: StoreId, theirs: &Incarnations) -> Option<String> {
        // A closed or failed engine stops this store, and says nothing about the other one.
        let engine = self.engine.upgrade()?;
        let is_admitted = raftstore::store::admit_store(&*engine, store, theirs).ok()?;
        if is_admitted {
            return None;
        }
        Some(format!("store {store} runs on an older copy of its data"))
    }
}

/// The address of this process, which does not answer yet.
pub(crate) struct OwnAddress {
    pub(super) listening: SocketAddr,
    /// The address as it is configured: its host may be unspecified.
    pub(super) advertised: String,
}

/// Fails if another process serves as this store at its registered address.
pub(super) async fn refuse_second_process(
    scheduler: &SchedulerClient,
    identity: Identity,
    own: &OwnAddress,
) -> Result<(), RunError> {
    let id = identity.store_id;
    let Ok(address) = scheduler.resolve(id).await else { return Ok(()) };
    let other = other_store_at(&address, own, &scheduler.security);
    match tokio::time::timeout(ANSWER_TIMEOUT, other).await {
        Ok(Some(found)) if found == identity => Err(RunError::Refused(format!(
            "this data directory is a copy of the one of store {id}, which runs at {address}. Give \
             this process an empty data directory, then it joins as a new store"
        ))),
        _ => Ok(()),
    }
}

/// Asks the process at `address` for its identity. `None` if it is this process or does not answer.
async fn other_store_at(address: &str, own: &OwnAddress, security: &Security) -> Option<Identity> {
    if address == own.advertised {
        return None;
    }
    let stream = TcpStream::connect(address).await.ok()?;
    let from = stream.local_addr().ok()?;
    let to = stream.peer_addr().ok()?;
    let own_ip = if own.listening.ip().is_unspecified() { from.ip() } else { own.listening.ip() };
    if (to.ip(), to.port()) == (own_ip, own.listening.port()) {
        return None;
    }
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
    let endpoint = ConnectionKind::Server.mark(endpoint);
    let client = DiagnosticsClient::new(security.connect_lazy(&endpoint));
    let mut client = client.max_decoding_message_size(proto::limits::GRPC_REQUEST_BYTES_MAX);
    let status = client.store_status(StoreStatusRequest {}).await.ok()?.into_inner();
    Some(Identity { cluster_id: status.cluster_id, store_id: status.store_id.into() })
}
