//! The one channel that a client has to a member of the scheduler.
//!
//! A call that fails leaves the channel as it is. Its member may only be busy, and would be busier
//! after another handshake. Pings find out whether the connection is dead. It is also replaced once
//! all calls have failed for a while, because a load balancer may lead to a better server.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use proto::channel::Channel;
use security::Security;
use tokio::time::Instant;
use tonic::transport::Endpoint;

use crate::core::silence::DEAD_AFTER;
use crate::grpc::link::{endpoint, root_cause};
use crate::grpc::shared_task::{STOPPING, SharedTask, spawn_shared};

/// Opens the channel at its first use, on the runtime of that caller, and again after a failure.
#[derive(Debug)]
pub(super) struct Dialer {
    address: String,
    pub(super) security: Security,
    configure: fn(Endpoint) -> Endpoint,
    last: Mutex<Option<Arc<Dial>>>,
}

/// One attempt to connect, and the channel that it has made.
pub(super) struct Dial {
    pub(super) channel: SharedTask<Result<Channel, String>>,
    health: Mutex<Health>,
}

#[derive(Default)]
struct Health {
    /// Whether the member has answered a call, and so has accepted this client.
    is_accepted: bool,
    /// Since when all calls have failed.
    failing_since: Option<Instant>,
    is_broken: bool,
}

impl Dialer {
    pub(super) fn new(
        address: String,
        security: &Security,
        configure: fn(Endpoint) -> Endpoint,
    ) -> Arc<Dialer> {
        Arc::new(Dialer { address, security: security.clone(), configure, last: Mutex::default() })
    }

    /// A dialer with the same settings.
    pub(super) fn to(&self, address: String) -> Arc<Dialer> {
        Dialer::new(address, &self.security, self.configure)
    }

    /// The attempt that is under way or has succeeded, or else a new one.
    pub(super) fn dial(&self) -> Arc<Dial> {
        let mut last = self.last.lock();
        last.take_if(|dial| dial.has_failed());
        Arc::clone(last.get_or_insert_with(|| {
            let connecting = connect(self.address.clone(), self.security.clone(), self.configure);
            let channel = spawn_shared(connecting, Err(STOPPING.to_owned()));
            Arc::new(Dial { channel, health: Mutex::default() })
        }))
    }
}

impl Dial {
    pub(super) fn note_success(&self) {
        let mut health = self.health.lock();
        health.is_accepted = true;
        health.failing_since = None;
    }

    /// Notes that the member was slow or could not serve a call.
    pub(super) fn note_failure(&self) {
        let mut health = self.health.lock();
        let since = *health.failing_since.get_or_insert_with(Instant::now);
        health.is_broken |= since.elapsed() >= DEAD_AFTER;
    }

    /// Makes the next call connect anew.
    pub(super) fn note_break(&self) {
        self.health.lock().is_broken = true;
    }

    pub(super) fn is_accepted(&self) -> bool {
        self.health.lock().is_accepted
    }

    fn has_failed(&self) -> bool {
        self.health.lock().is_broken || matches!(self.channel.peek(), Some(Err(_)))
    }
}

impl fmt::Debug for Dial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dial").field("channel", &self.channel.peek()).finish_non_exhaustive()
    }
}

async fn connect(
    address: String,
    security: Security,
    configure: fn(Endpoint) -> Endpoint,
) -> Result<Channel, String> {
    if let Some(channel) = security.in_process_channel(&address) {
        return Ok(channel);
    }
    let endpoint = endpoint(&address).map_err(|_| "not a valid address")?;
    let endpoint = endpoint.user_agent(proto::USER_AGENT).map_err(|error| error.to_string())?;
    let connected = security.connect(&configure(endpoint)).await;
    connected.map(Channel::Network).map_err(|error| root_cause(&error))
}
