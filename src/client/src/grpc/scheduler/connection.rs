//! One call to one member of the scheduler.

use std::time::Duration;

use parking_lot::Mutex;
use proto::channel::Channel;
use proto::pdpb::ResponseHeader;
use proto::scheduler_calls::HasHeader;
use security::{Security, host_port};
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tonic::{Response, Status};

use super::error::SchedulerError;
use crate::core::silence::Silence;
use crate::grpc::clock::Clock;
use crate::grpc::link::{endpoint, root_cause};

/// A connection to one member, made at its first use and on the runtime of that caller.
#[derive(Debug)]
pub struct Connection {
    /// The address of the member, as `host:port`.
    pub address: String,
    security: Security,
    configure: fn(Endpoint) -> Endpoint,
    channel: OnceCell<Result<Channel, String>>,
    clock: Clock,
    silence: Mutex<Silence>,
    /// Whether the member was silent while another one led. The call that finds out holds the lock.
    pub(super) is_replaced: tokio::sync::Mutex<bool>,
}

impl Connection {
    pub(super) fn new(url: &str, security: &Security, configure: fn(Endpoint) -> Endpoint) -> Self {
        Connection {
            address: host_port(url),
            security: security.clone(),
            configure,
            channel: OnceCell::new(),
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

    /// A new connection with the same settings.
    pub(super) fn to(&self, url: &str) -> Connection {
        Connection::new(url, &self.security, self.configure)
    }

    /// The channel, or why connecting has failed. All callers share one attempt.
    pub async fn channel(&self) -> Result<Channel, String> {
        self.channel.get_or_init(|| Box::pin(self.connect())).await.clone()
    }

    async fn connect(&self) -> Result<Channel, String> {
        if let Some(channel) = self.security.in_process_channel(&self.address) {
            return Ok(channel);
        }
        let endpoint = endpoint(&self.address).map_err(|_| "not a valid address")?;
        let endpoint = endpoint.user_agent(proto::USER_AGENT).map_err(|error| error.to_string())?;
        let connected = self.security.connect(&(self.configure)(endpoint)).await;
        connected.map(Channel::Network).map_err(|error| root_cause(&error))
    }

    /// Makes a call and checks the header of the response. The cluster id 0 matches any.
    pub(super) async fn call<R: HasHeader, F: Rpc<R>>(
        &self,
        cluster_id: u64,
        limit: Duration,
        rpc: impl FnOnce(Channel) -> F,
    ) -> Result<R, SchedulerError> {
        let unreachable = |reason| SchedulerError::Unreachable(self.address.clone(), reason);
        let channel = self.channel().await.map_err(unreachable)?;
        let status = match timeout(limit, Box::pin(rpc(channel))).await {
            Ok(Ok(response)) => {
                self.note_answer();
                return self.check(cluster_id, response.into_inner());
            }
            Ok(Err(status)) => status,
            Err(_) => return Err(unreachable(format!("no answer within {limit:?}"))),
        };
        let cause = timeout(limit, self.security.diagnose(&self.address, &status)).await;
        Err(match cause {
            Ok(Some(cause)) => unreachable(cause),
            _ => SchedulerError::Status(self.address.clone(), status),
        })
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
