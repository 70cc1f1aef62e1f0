//! One call to one member of the scheduler.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::channel::Channel;
use proto::pdpb::ResponseHeader;
use proto::scheduler_calls::HasHeader;
use security::{Security, host_port, is_connection_refusal};
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tonic::{Code, Response, Status};

use super::dialer::{Dial, Dialer};
use super::error::SchedulerError;
use crate::core::silence::Silence;
use crate::grpc::clock::Clock;

/// The calls to one member from one failure to the next. Its successor has the same channel.
#[derive(Debug)]
pub struct Connection {
    /// The address of the member, as `host:port`.
    pub address: String,
    dialer: Arc<Dialer>,
    clock: Clock,
    silence: Mutex<Silence>,
    /// Whether the member was silent while another one led. The call that finds out holds the lock.
    pub(super) is_replaced: tokio::sync::Mutex<bool>,
}

impl Connection {
    pub(super) fn new(url: &str, security: &Security, configure: fn(Endpoint) -> Endpoint) -> Self {
        let address = host_port(url);
        Connection::over(Dialer::new(address.clone(), security, configure), address)
    }

    fn over(dialer: Arc<Dialer>, address: String) -> Connection {
        Connection {
            address,
            dialer,
            clock: Clock::start(),
            silence: Mutex::default(),
            is_replaced: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn expect_answer(&self) {
        self.silence.lock().on_request(self.clock.now());
    }

    /// Calls that go on waiting must say so with [`Connection::expect_answer`].
    pub(crate) fn note_answer(&self) {
        self.silence.lock().on_answer(self.clock.now(), false);
    }

    pub(super) fn short_silence(&self) -> Duration {
        self.silence.lock().short()
    }

    pub(super) fn time_to_silence(&self) -> Duration {
        self.silence.lock().time_left(self.clock.now())
    }

    /// A connection to another member, with the same settings.
    pub(super) fn to(&self, url: &str) -> Connection {
        let address = host_port(url);
        Connection::over(self.dialer.to(address.clone()), address)
    }

    /// A connection over the same channel, which knows of no failure or silence.
    pub(super) fn successor(&self) -> Arc<Connection> {
        Arc::new(Connection::over(Arc::clone(&self.dialer), self.address.clone()))
    }

    /// The channel, or why connecting has failed. All callers share one attempt.
    pub async fn channel(&self) -> Result<Channel, String> {
        self.dialer.dial().channel.clone().await
    }

    /// Makes a call and checks the header of the response. The cluster id 0 matches any.
    pub(super) async fn call<R: HasHeader, F: Rpc<R>>(
        &self,
        cluster_id: u64,
        limit: Duration,
        rpc: impl FnOnce(Channel) -> F,
    ) -> Result<R, SchedulerError> {
        let late = || self.unreachable(format!("no answer within {limit:?}"));
        let dial = self.dialer.dial();
        let channel = timeout(limit, dial.channel.clone()).await.map_err(|_| late())?;
        let channel = channel.map_err(|reason| self.unreachable(reason))?;
        match timeout(limit, Box::pin(rpc(channel))).await {
            Ok(Ok(response)) => {
                self.note_answer();
                let checked = self.check(cluster_id, response.into_inner());
                match checked {
                    Err(SchedulerError::OtherCluster(..)) => dial.note_failure(),
                    _ => dial.note_success(),
                }
                checked
            }
            Ok(Err(status)) => Err(Box::pin(self.explain(&dial, status, limit)).await),
            Err(_) => {
                dial.note_failure();
                Err(late())
            }
        }
    }

    /// The search for a cause needs another connection, so it is made only if the member may have
    /// refused this one.
    async fn explain(&self, dial: &Dial, status: Status, limit: Duration) -> SchedulerError {
        // A status that the member has sent has no source.
        let is_of_connection = status.source().is_some() || is_connection_refusal(&status);
        match status.code() {
            Code::Unavailable | Code::ResourceExhausted if !is_of_connection => dial.note_failure(),
            _ => dial.note_break(),
        }
        if !dial.is_accepted() {
            let diagnosis = self.dialer.security.diagnose(&self.address, &status);
            if let Ok(Some(cause)) = timeout(limit, diagnosis).await {
                return self.unreachable(cause);
            }
        }
        SchedulerError::Status(self.address.clone(), status)
    }

    fn unreachable(&self, reason: String) -> SchedulerError {
        SchedulerError::Unreachable(self.address.clone(), reason)
    }

    /// Checks the cluster id before the error: a refusal by another cluster, such as a scheduler
    /// that was started with an empty directory, says nothing about the request.
    fn check<R: HasHeader>(&self, ours: u64, response: R) -> Result<R, SchedulerError> {
        match response.header() {
            Some(header) if ours != 0 && ![0, ours].contains(&header.cluster_id) => {
                Err(SchedulerError::OtherCluster(self.address.clone(), header.cluster_id, ours))
            }
            Some(ResponseHeader { error: Some(error), .. }) => {
                Err(SchedulerError::Refused(error.clone()))
            }
            _ => Ok(response),
        }
    }
}

/// A call of a generated gRPC client that returns `R`.
pub trait Rpc<R>: Future<Output = Result<Response<R>, Status>> {}

impl<R, F: Future<Output = Result<Response<R>, Status>>> Rpc<R> for F {}
