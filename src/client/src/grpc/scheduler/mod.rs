//! The client of the scheduler, for this library, for stores and for the command line. It learns
//! the members, finds their leader, reconnects and checks the cluster id.
//!
//! The calls are declared in [`proto::scheduler_calls`]. [`Scheduler::call`] sends each of them,
//! and fails with a [`SchedulerError`].
//!
//! A member that is not the leader forwards a request or answers `UNAVAILABLE`. An error in the
//! header of a response is final. Callers choose how to [`Retry`]. An attempt ends before its
//! timeout if its member is silent and another one leads.

mod connection;
mod dialer;
mod endpoints;
mod error;
mod forwarded_port;
pub(crate) mod requests;
mod search;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use proto::channel::Channel;
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{GetMembersRequest, GetMembersResponse, RequestHeader};
use proto::scheduler_calls::{HasHeader, SchedulerCall, rpc};
use security::Security;
use tokio::time::Instant;
use tonic::transport::Endpoint;
use tonic::{Code, Response, Status};

pub use self::connection::{Connection, Rpc};
use self::endpoints::Endpoints;
pub use self::error::SchedulerError;

/// Timeout of this library's requests, and of the search for the leader.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two attempts to find a member that returns timestamps.
pub const TIMESTAMP_RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_millis(150);
/// Timeout of one attempt of [`Retry::Within`]. The scheduler may have to sync a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3);

/// Which attempts a call makes.
#[derive(Clone, Copy, Debug)]
pub enum Retry {
    /// One at the last known leader, with this timeout. Stores repeat their calls by themselves.
    Never(Duration),
    /// That one, and another if a new leader has been found meanwhile. So a leader that hangs does
    /// not cost the whole timeout.
    AtNewLeader(Duration),
    /// One at each member, each with this timeout. This is for the look-ups of this library.
    AtEachMember(Duration),
    /// At the current leader, until this time has passed. This is for the command line.
    Within(Duration),
}

/// The members of one scheduler.
#[derive(Debug)]
pub struct Scheduler {
    header: RequestHeader,
    retry: Retry,
    failed_calls: AtomicU64,
    /// The TLS settings, which the connections to stores use too.
    pub(crate) security: Security,
    endpoints: Mutex<Endpoints>,
    /// The result of the last search for the leader, or `None` if it was cancelled. A search holds
    /// the lock.
    search: tokio::sync::Mutex<Option<bool>>,
    /// The address of the member that has named itself as the leader in the last search.
    confirmed_leader: tokio::sync::watch::Sender<Option<String>>,
    /// The id of a named leader that could not be reached, and when that was tried.
    unreached_leader: Mutex<Option<(u64, Instant)>>,
}

impl Scheduler {
    /// Connects at the first call. `configure` may change the settings of each connection.
    pub fn new(
        addresses: &[String],
        security: &Security,
        configure: fn(Endpoint) -> Endpoint,
    ) -> Result<Scheduler, SchedulerError> {
        let none = || SchedulerError::NoMember("no endpoint given".to_owned());
        let first = Connection::new(addresses.first().ok_or_else(none)?, security, configure);
        let endpoints = Mutex::new(Endpoints::new(first, addresses));
        Ok(Scheduler {
            header: RequestHeader::default(),
            retry: Retry::AtEachMember(REQUEST_TIMEOUT),
            failed_calls: AtomicU64::new(0),
            security: security.clone(),
            endpoints,
            search: Default::default(),
            confirmed_leader: Default::default(),
            unreached_leader: Mutex::default(),
        })
    }

    /// Sets the header of requests. From now on a member of another cluster counts as failed.
    pub fn identified(self, cluster_id: u64, sender_id: u64) -> Scheduler {
        Scheduler { header: RequestHeader { cluster_id, sender_id }, ..self }
    }

    /// Sets how [`Scheduler::call`] retries. By default it tries each member.
    pub fn with_retry(self, retry: Retry) -> Scheduler {
        Scheduler { retry, ..self }
    }

    /// The number of consecutive calls that got no answer.
    pub fn failed_calls(&self) -> u64 {
        self.failed_calls.load(Ordering::Relaxed)
    }

    /// The cluster's id; 0 before [`Scheduler::identified`].
    pub fn cluster_id(&self) -> u64 {
        self.header.cluster_id
    }

    /// The header of every request.
    pub fn header(&self) -> Option<RequestHeader> {
        Some(self.header)
    }

    /// The configured and the learned addresses, beginning with the one in use.
    pub fn addresses(&self) -> Vec<String> {
        self.endpoints.lock().addresses()
    }

    /// Replaces the learned addresses; the one in use stays. Returns whether one is new.
    pub fn set_members(&self, addresses: &[String]) -> bool {
        self.endpoints.lock().set_members(addresses)
    }

    /// Learns the members and their leader from the first member that responds.
    pub async fn members(&self, timeout: Duration) -> Result<GetMembersResponse, SchedulerError> {
        let is_final = |error: &SchedulerError| !error.is_transient();
        security::await_any_name(&self.addresses()).await;
        let (_, members) = self.try_each(timeout, is_final, &get_members).await?;
        self.endpoints.lock().learn(&members);
        Ok(members)
    }

    /// Like [`Scheduler::members`]. While a member is slow rather than down, all are asked again
    /// with twice the time. This ends shortly before the `patience` does, with the failure of the
    /// last whole round, so that the caller can still report that cause.
    async fn await_members(
        &self,
        patience: Duration,
    ) -> Result<GetMembersResponse, SchedulerError> {
        let mut began = Instant::now();
        let first_began = began;
        let mut timeout = REQUEST_TIMEOUT;
        let mut outcome = self.members(timeout).await;
        while outcome.as_ref().is_err_and(SchedulerError::is_transient)
            && began.elapsed() >= REQUEST_TIMEOUT
        {
            began = Instant::now();
            timeout = timeout.saturating_mul(2);
            let time_left = (patience - patience / 10).saturating_sub(first_began.elapsed());
            match tokio::time::timeout(time_left, self.members(timeout)).await {
                Ok(later) => outcome = later,
                Err(_) => break,
            }
        }
        outcome
    }

    /// The last known leader; it is looked up after a failure. While there is none, the members
    /// are used in turn.
    pub async fn leader(&self) -> Arc<Connection> {
        if self.endpoints.lock().leader_unknown {
            self.find_leader().await;
        }
        self.endpoints.lock().in_use()
    }

    /// Must be called when a stream on the connection from [`Scheduler::leader`] has failed.
    pub fn report_failure(&self, connection: &Arc<Connection>) {
        self.endpoints.lock().report_failure(connection);
    }

    /// Sends a request, whose header is set here.
    pub async fn call<Q: SchedulerCall>(&self, request: Q) -> Result<Q::Response, SchedulerError> {
        self.call_with(self.retry, request).await
    }

    /// Like [`Scheduler::call`], with other attempts.
    pub async fn call_with<Q: SchedulerCall>(
        &self,
        retry: Retry,
        request: Q,
    ) -> Result<Q::Response, SchedulerError> {
        self.send(retry, rpc(request, self.header())).await
    }

    /// Makes any call of a generated client, such as one with metadata.
    pub async fn send<R: HasHeader, F: Rpc<R>>(
        &self,
        retry: Retry,
        rpc: impl Fn(Channel) -> F,
    ) -> Result<R, SchedulerError> {
        let outcome = match retry {
            Retry::Never(timeout) => self.call_leader(timeout, &rpc).await,
            Retry::AtNewLeader(timeout) => self.call_hedged(timeout, &rpc).await,
            Retry::AtEachMember(timeout) => self.call_any(timeout, &rpc).await,
            Retry::Within(budget) => self.call_within(budget, CHANGE_TIMEOUT, &rpc).await,
        };
        if outcome.as_ref().is_err_and(SchedulerError::is_transient) {
            self.failed_calls.fetch_add(1, Ordering::Relaxed);
        } else {
            self.failed_calls.store(0, Ordering::Relaxed);
        }
        outcome
    }

    /// Makes one attempt at [`Scheduler::leader`], which [`Scheduler::failed_calls`] ignores.
    pub async fn call_leader<R: HasHeader, F: Rpc<R>>(
        &self,
        timeout: Duration,
        rpc: impl FnOnce(Channel) -> F,
    ) -> Result<R, SchedulerError> {
        let leader = self.leader().await;
        self.attempt(&leader, timeout, rpc).await
    }

    async fn call_hedged<R: HasHeader, F: Rpc<R>>(
        &self,
        timeout: Duration,
        rpc: &impl Fn(Channel) -> F,
    ) -> Result<R, SchedulerError> {
        let asked = self.leader().await;
        match self.attempt(&asked, timeout, rpc).await {
            Err(_) if self.has_left(&asked) => self.call_leader(timeout, rpc).await,
            outcome => outcome,
        }
    }

    /// Tries all members, beginning with the one that responded last, and once more if a leader is
    /// then found: it may be a new member.
    async fn call_any<R: HasHeader, F: Rpc<R>>(
        &self,
        timeout: Duration,
        rpc: &impl Fn(Channel) -> F,
    ) -> Result<R, SchedulerError> {
        let (_, response) = self.first_response(timeout, rpc).await?;
        Ok(response)
    }

    /// Like [`Scheduler::call_any`], but also returns the member that has responded. That need not
    /// be the one in use, because a search may have found the leader during the call.
    async fn first_response<R: HasHeader, F: Rpc<R>>(
        &self,
        timeout: Duration,
        rpc: &impl Fn(Channel) -> F,
    ) -> Result<(Arc<Connection>, R), SchedulerError> {
        let is_final = |error: &SchedulerError| {
            !error.is_transient()
                || error.has_code(&[Code::InvalidArgument, Code::NotFound, Code::PermissionDenied])
        };
        let failures = match self.try_each(timeout, is_final, rpc).await {
            Err(failures @ SchedulerError::NoMember(_)) => failures,
            outcome => return outcome,
        };
        if !self.find_leader().await {
            return Err(failures);
        }
        self.try_each(timeout, is_final, rpc).await
    }

    /// Asks who leads and calls that member. While there is none or it does not respond, this is
    /// repeated until `budget` has passed.
    async fn call_within<R: HasHeader, F: Rpc<R>>(
        &self,
        budget: Duration,
        timeout: Duration,
        rpc: &impl Fn(Channel) -> F,
    ) -> Result<R, SchedulerError> {
        let is_final = |error: &SchedulerError| {
            !error.is_transient() || error.has_code(&[Code::Unimplemented, Code::PermissionDenied])
        };
        let started = Instant::now();
        loop {
            let attempt = async {
                let members = self.members(timeout).await?;
                let leader = self.endpoints.lock().switch_to_leader(&members);
                let none = || SchedulerError::NoMember("the schedulers have no leader".to_owned());
                self.attempt(&leader.ok_or_else(none)?, timeout, rpc).await
            };
            match attempt.await {
                Err(error) if !is_final(&error) && started.elapsed() + RETRY_PAUSE < budget => {}
                outcome => return outcome,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Tries each member once, until one responds or fails with an error that all would return.
    async fn try_each<R: HasHeader, F: Rpc<R>>(
        &self,
        timeout: Duration,
        is_final: fn(&SchedulerError) -> bool,
        rpc: &impl Fn(Channel) -> F,
    ) -> Result<(Arc<Connection>, R), SchedulerError> {
        let mut failures = Vec::new();
        let mut tried = Vec::new();
        // The order changes when a leader is found meanwhile.
        for _ in self.addresses() {
            let Some(member) = self.endpoints.lock().first_except(&tried) else { break };
            tried.push(member.address.clone());
            match self.attempt(&member, timeout, rpc).await {
                Err(error) if !is_final(&error) => failures.push(error.to_string()),
                outcome => {
                    if !failures.is_empty() {
                        self.endpoints.lock().switch_to(&member.address);
                    }
                    return Ok((member, outcome?));
                }
            }
        }
        Err(SchedulerError::NoMember(failures.join("; ")))
    }

    async fn attempt<R: HasHeader, F: Rpc<R>>(
        &self,
        member: &Arc<Connection>,
        timeout: Duration,
        rpc: impl FnOnce(Channel) -> F,
    ) -> Result<R, SchedulerError> {
        let outcome = tokio::select! {
            biased;
            outcome = member.call(self.cluster_id(), timeout, rpc) => outcome,
            () = self.until_replaced(member) => {
                let reason = "no answer, and another member leads".to_owned();
                Err(SchedulerError::Unreachable(member.address.clone(), reason))
            }
        };
        if !matches!(outcome, Ok(_) | Err(SchedulerError::Refused(_))) {
            self.report_failure(member);
        }
        outcome
    }
}

/// The call that asks a member for all members and their leader.
pub async fn get_members(channel: Channel) -> Result<Response<GetMembersResponse>, Status> {
    PdClient::new(channel).get_members(GetMembersRequest::default()).await
}

#[cfg(test)]
mod tests;
