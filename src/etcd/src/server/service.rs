//! What all calls share: the caller, the time limit, headers, errors and counters.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use admission::Caller;
use client::{Class, Client};
use futures::stream::{self, BoxStream, StreamExt};
use tokio::sync::{mpsc, watch};
use tonic::{Code, Request, Status};

use super::config::Config;
use super::memory::UnsentEvents;
use crate::api::Header;
use crate::core::{Error, Gateway, Membership, Result};

/// After this time without contact to the cluster, the gateway is not healthy. etcd waits as long
/// before it tells the same.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// etcd's clients do not decide anything by the term.
pub(super) const TERM: u64 = 1;

metrics::counters! {
    pub(super) struct Counters {
        /// Calls of etcd's API, apart from watches.
        requests,
        /// Calls that have failed because the cluster did not answer in time.
        requests_unavailable,
        /// Events that were sent to watchers.
        watch_events,
    }
}

pub(super) struct Shared {
    pub(super) gateway: Gateway,
    pub(super) client: Client,
    pub(super) membership: Membership,
    pub(super) counters: Counters,
    pub(super) progress_interval: Duration,
    /// The number of open streams of watches.
    pub(super) watch_streams: watch::Sender<u64>,
    pub(super) unsent_events: UnsentEvents,
    is_stopping: watch::Sender<bool>,
}

impl Shared {
    /// `registered` is the name by which the scheduler knows the gateway.
    pub(super) fn new(
        gateway: Gateway,
        client: Client,
        config: &Config,
        registered: &str,
    ) -> Shared {
        let scheme = if config.security.is_enabled() { "https" } else { "http" };
        Shared {
            membership: Membership::new(gateway.clone(), registered, scheme),
            gateway,
            client,
            counters: Counters::default(),
            progress_interval: Duration::from_millis(config.watch_progress_ms),
            watch_streams: watch::Sender::new(0),
            unsent_events: UnsentEvents::default(),
            is_stopping: watch::Sender::new(false),
        }
    }
}

#[derive(Clone)]
pub(super) struct Service(pub(super) Arc<Shared>);

impl Deref for Service {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

/// Counts a stream of watches, or a call that waits for a change, while it lives.
pub(super) struct OpenWatch(pub(super) Service);

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.0.watch_streams.send_modify(|count| *count -= 1);
    }
}

/// A call whose request has been taken.
pub(super) struct Call {
    pub(super) caller: Caller,
    method: &'static str,
    /// The client wants an error, instead of silence, from a gateway that is cut off.
    requires_leader: bool,
}

impl Call {
    pub(super) fn status(&self, error: &Error) -> Status {
        if *error == Error::PermissionDenied {
            self.caller.refuse(self.method, "the access file does not allow the request");
        }
        Status::new(code(error), error.to_string())
    }
}

fn code(error: &Error) -> Code {
    match error {
        Error::EmptyKey
        | Error::KeyNotFound
        | Error::ValueProvided
        | Error::LeaseProvided
        | Error::TooManyOps
        | Error::DuplicateKey
        | Error::InvalidSort
        | Error::RequestTooLarge
        | Error::Limit(_) => Code::InvalidArgument,
        Error::Compacted | Error::FutureRevision | Error::LeaseTooLong => Code::OutOfRange,
        Error::NoSpace | Error::NoMemory { .. } => Code::ResourceExhausted,
        Error::LeaseNotFound => Code::NotFound,
        Error::LeaseExists | Error::Importing | Error::NotEmpty => Code::FailedPrecondition,
        Error::PermissionDenied => Code::PermissionDenied,
        Error::NoLeader | Error::Timeout | Error::Stalled | Error::Stopped => Code::Unavailable,
        Error::Unsupported(_) => Code::Unimplemented,
        Error::Election(_) => Code::Unknown,
        Error::Break(_) | Error::Repairing | Error::NotWriter => Code::Unavailable,
        Error::Damaged(_) | Error::LaterFormat(_) => Code::DataLoss,
        Error::Cluster(cause) if cause.class() == Class::Refused && !error.is_too_old() => {
            Code::FailedPrecondition
        }
        Error::Cluster(_) => Code::Unavailable,
    }
}

impl Service {
    pub(super) fn stop(&self) {
        self.is_stopping.send_replace(true);
    }

    pub(super) async fn stopped(&self) {
        // The sender lives as long as `self`.
        let _ = self.is_stopping.subscribe().wait_for(|is_stopping| *is_stopping).await;
    }

    fn is_cut_off(&self) -> bool {
        self.gateway.silence() > SILENCE_MAX
    }

    pub(super) fn readiness(&self) -> std::result::Result<(), String> {
        match self.gateway.refusal() {
            Some(refusal) => Err(refusal.to_string()),
            None if self.is_cut_off() => {
                Err(format!("the cluster has not answered for {SILENCE_MAX:?}"))
            }
            None => Ok(()),
        }
    }

    /// Adds the identity of this gateway.
    pub(super) fn sign(&self, header: &mut Option<Header>) {
        let Header { revision, .. } = header.unwrap_or_default();
        let (cluster_id, member_id) = (self.membership.cluster_id, self.membership.own.id);
        *header = Some(Header { cluster_id, member_id, revision, raft_term: TERM });
    }

    pub(super) fn header(&self, revision: i64) -> Option<Header> {
        let mut header = Header::at(revision);
        self.sign(&mut header);
        header
    }

    pub(super) fn admit<R>(
        &self,
        method: &'static str,
        request: Request<R>,
    ) -> std::result::Result<(Call, R), Status> {
        let (metadata, mut extensions, message) = request.into_parts();
        let caller = extensions.remove::<Caller>();
        let caller = caller.ok_or_else(|| Status::unauthenticated("the caller is unknown"))?;
        let requires_leader = metadata.get("hasleader").is_some_and(|value| value == "true");
        let call = Call { caller, method, requires_leader };
        match requires_leader && self.is_cut_off() {
            true => Err(call.status(&Error::NoLeader)),
            false => Ok((call, message)),
        }
    }

    /// Counts a call, and translates its error.
    pub(super) fn finish<T>(
        &self,
        call: &Call,
        outcome: Result<T>,
    ) -> std::result::Result<T, Status> {
        self.counters.requests.increment();
        let outcome = outcome.map_err(|error| call.status(&error));
        if outcome.as_ref().is_err_and(|status| status.code() == Code::Unavailable) {
            self.counters.requests_unavailable.increment();
        }
        outcome
    }

    pub(super) fn count_watch(&self) -> OpenWatch {
        self.watch_streams.send_modify(|count| *count += 1);
        OpenWatch(self.clone())
    }

    /// Runs a call that has no time limit, unless its client should go to another gateway.
    async fn until_ended<T>(
        &self,
        call: &Call,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let cut_off = async {
            while !self.is_cut_off() {
                tokio::time::sleep(SILENCE_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            outcome = Box::pin(work) => outcome,
            () = self.stopped() => Err(Error::Stopped),
            () = cut_off, if call.requires_leader => Err(Error::NoLeader),
        }
    }

    /// Returns the responses that `produce` sends, and then its error. It runs in a task, so that
    /// it releases what it holds also while the client reads nothing.
    pub(super) fn stream<T, F>(
        &self,
        call: Call,
        produce: impl FnOnce(Service, Caller, mpsc::Sender<T>) -> F,
    ) -> BoxStream<'static, std::result::Result<T, Status>>
    where
        T: Send + 'static,
        F: Future<Output = Result> + Send + 'static,
    {
        let (sender, mut responses) = mpsc::channel(1);
        let producing = produce(self.clone(), call.caller.clone(), sender.clone());
        let service = self.clone();
        let task = tokio::spawn(async move {
            let outcome = tokio::select! {
                biased;
                outcome = service.until_ended(&call, producing) => outcome,
                () = sender.closed() => Ok(()),
            };
            outcome.err().map(|error| Err(call.status(&error)))
        });
        let end = stream::once(task).filter_map(|ended| std::future::ready(ended.ok().flatten()));
        stream::poll_fn(move |context| responses.poll_recv(context)).map(Ok).chain(end).boxed()
    }
}
