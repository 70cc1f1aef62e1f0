//! What all calls share: the caller, the time limit, headers, errors and counters.

use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use admission::{Caller, Readiness};
use client::Client;
use futures::stream::{self, BoxStream, StreamExt};
use security::Role;
use slog::Logger;
use tokio::sync::{Semaphore, mpsc, watch};
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};

use super::auth::passwords::Passwords;
use super::auth::web_tokens::WebTokens;
use super::call_metrics::CallMetrics;
use super::config::Config;
use super::credentials::Audience;
use super::heartbeat::Known;
use super::json::FromJson;
use super::members::Members;
use super::memory::UnsentEvents;
use super::replicas::OpenReplicas;
use crate::api::link::Login;
use crate::api::link::login::Proof;
use crate::api::{Empty, Header};
use crate::core::{AuthError, Error, Gateway, Identity, Result, Tokens};

/// Each snapshot takes up to 64 MiB, and temporary files for its keys and small values.
const SNAPSHOTS_MAX: usize = 2;
/// etcd's clients do not decide anything by the term.
pub(super) const TERM: u64 = 1;

metrics::counters! {
    pub(super) struct Counters {
        /// Calls of etcd's API, apart from watches.
        requests,
        /// Calls that have failed because the cluster did not answer in time.
        requests_unavailable,
        /// Writes among those calls.
        writes_unavailable,
        /// Events that were sent to watchers.
        watch_events,
    }
}

pub(super) struct Shared {
    pub(super) gateway: Gateway,
    pub(super) client: Client,
    pub(super) config: Config,
    pub(super) log: Logger,
    pub(super) members: Members,
    /// Fails until the gateway's node, if it has one, has its copies and its vote.
    pub(super) has_replicas: Readiness,
    /// It is `None` at a separate gateway.
    pub(super) replicas: Option<OpenReplicas>,
    pub(super) passwords: Passwords,
    pub(super) tokens: Tokens,
    /// They take the place of the other tokens.
    pub(super) web_tokens: Option<WebTokens>,
    pub(super) snapshots: Semaphore,
    pub(super) calls: CallMetrics,
    pub(super) counters: Counters,
    pub(super) progress_interval: Duration,
    /// The number of open streams of watches.
    pub(super) watch_streams: watch::Sender<u64>,
    pub(super) unsent_events: UnsentEvents,
    is_stopping: watch::Sender<bool>,
}

impl Shared {
    pub(super) fn new(
        gateway: Gateway,
        client: Client,
        members: Members,
        has_replicas: Readiness,
        config: &Config,
        log: &Logger,
    ) -> std::result::Result<Shared, String> {
        Ok(Shared {
            config: config.clone(),
            log: log.clone(),
            members,
            has_replicas,
            replicas: None,
            passwords: Passwords::new(config.bcrypt_cost),
            tokens: Tokens::new(gateway.clone(), config.token_time_to_live()),
            web_tokens: config.web_tokens().map_err(|error| error.to_string())?,
            snapshots: Semaphore::new(SNAPSHOTS_MAX),
            calls: CallMetrics::new(),
            gateway,
            client,
            counters: Counters::default(),
            progress_interval: Duration::from_millis(config.watch_progress_ms),
            watch_streams: watch::Sender::new(0),
            unsent_events: UnsentEvents::default(),
            is_stopping: watch::Sender::new(false),
        })
    }

    pub(super) fn with_replicas(self, replicas: Option<OpenReplicas>) -> Shared {
        Shared { replicas, ..self }
    }
}

/// What a port serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PortKind {
    /// All roles of a node.
    Node,
    /// etcd's API, and the links of other gateways.
    Gateway,
    /// Only etcd's API.
    Clients,
    /// Only metrics and probes.
    Metrics,
}

impl PortKind {
    pub(super) fn audience(self, config: &Config) -> Audience {
        match self {
            PortKind::Clients | PortKind::Metrics if !config.serves_everybody => {
                Audience::LocalOrVerified
            }
            // The cluster's certificates protect a main port, and its server checks that at start.
            _ => Audience::Everybody,
        }
    }
}

/// The gateway, as it serves on one port.
#[derive(Clone)]
pub(super) struct Service {
    pub(super) shared: Arc<Shared>,
    pub(super) port: PortKind,
}

impl Deref for Service {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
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
#[derive(Clone)]
pub(super) struct Call {
    pub(super) caller: Caller,
    pub(super) identity: Identity,
    method: &'static str,
    /// The client wants an error, instead of silence, from a gateway that is cut off.
    requires_leader: bool,
}

impl Call {
    pub(super) fn status(&self, error: &Error) -> Status {
        if *error == Error::PermissionDenied {
            let reason = match self.identity.rights.role {
                Role::Restricted => "the access file does not allow the request",
                _ => "its roles do not allow the request",
            };
            self.caller.refuse(self.method, reason);
        } else if *error == Error::Auth(AuthError::PasswordsOff) {
            self.caller.refuse(self.method, "it has no certificate, and passwords are off");
        }
        Status::new(error.code(), error.to_string())
    }
}

fn token_in(metadata: &MetadataMap) -> Option<&str> {
    let value = metadata.get("token").or_else(|| metadata.get("authorization"))?.to_str().ok()?;
    Some(value.strip_prefix("Bearer ").unwrap_or(value)).filter(|token| !token.is_empty())
}

impl Service {
    /// Fails unless passwords are on. This check also covers the calls that read no accounts, and
    /// those that a writer of version 0.2.0 executes.
    async fn require_passwords(&self) -> Result {
        if !self.gateway.requires_login() {
            // They may just have been switched on at another gateway.
            Box::pin(self.gateway.sync_unless_cut_off()).await?;
        }
        if self.gateway.requires_login() { Ok(()) } else { Err(AuthError::PasswordsOff.into()) }
    }

    pub(super) fn on(&self, port: PortKind) -> Service {
        Service { shared: Arc::clone(&self.shared), port }
    }

    pub(super) fn stop(&self) {
        self.is_stopping.send_replace(true);
    }

    pub(super) async fn stopped(&self) {
        // The sender lives as long as `self`.
        let _ = self.is_stopping.subscribe().wait_for(|is_stopping| *is_stopping).await;
    }

    pub(super) fn readiness(&self) -> std::result::Result<(), String> {
        match self.gateway.refusal() {
            Some(refusal) => Err(refusal.to_string()),
            None if self.gateway.is_cut_off() => Err(format!(
                "the cluster has not answered for {}s",
                self.gateway.silence().as_secs()
            )),
            None => Ok(()),
        }
    }

    /// Adds the identity of this gateway.
    pub(super) fn sign(&self, header: &mut Option<Header>) {
        let Header { revision, .. } = header.unwrap_or_default();
        let cluster_id = self.client.cluster_id();
        let member_id = self.members.own_id();
        *header = Some(Header { cluster_id, member_id, revision, raft_term: TERM });
    }

    pub(super) fn header(&self, revision: i64) -> Option<Header> {
        let mut header = Header::at(revision);
        self.sign(&mut header);
        header
    }

    /// The header with the newest revision that this gateway knows.
    pub(super) fn known_header(&self) -> Option<Header> {
        self.header(self.gateway.heads().0.revision)
    }

    pub(super) async fn admit<R>(
        &self,
        method: &'static str,
        request: Request<R>,
    ) -> std::result::Result<(Call, R), Status> {
        let (metadata, mut extensions, message) = request.into_parts();
        let caller = extensions.remove::<Caller>();
        let caller = caller.ok_or_else(|| Status::unauthenticated("the caller is unknown"))?;
        let requires_leader = metadata.get("hasleader").is_some_and(|value| value == "true");
        let identity = Identity { rights: caller.rights().clone(), login: Login::default() };
        let mut call = Call { caller, identity, method, requires_leader };
        if requires_leader && self.gateway.is_cut_off() {
            return Err(call.status(&Error::NoLeader));
        }
        let is_required = !self.port.audience(&self.config).includes(&call.caller);
        if is_required {
            self.require_passwords().await.map_err(|error| call.status(&error))?;
        }
        let login = self.identify(&call.caller, &metadata, extensions.remove()).await;
        call.identity.login = Login { is_required, ..login.map_err(|error| call.status(&error))? };
        Ok((call, message))
    }

    async fn identify(
        &self,
        caller: &Caller,
        metadata: &MetadataMap,
        json: Option<FromJson>,
    ) -> Result<Login> {
        // As in etcd, a certificate is no login for JSON, where it may be that of a proxy.
        let takes_name = self.config.client_cert_auth && json.is_none();
        match (token_in(metadata), &self.web_tokens, caller.certified_name()) {
            (Some(token), Some(web_tokens), _) => Ok(web_tokens.identify(token)),
            (Some(token), None, _) => self.tokens.identify(token).await,
            (None, _, Some(name)) if takes_name => {
                Ok(Login::of(name, Proof::Certificate(Empty {})))
            }
            (None, _, _) => Ok(Login::default()),
        }
    }

    /// Brings view and roster up to date if the cluster answers. Operators look during outages.
    pub(super) async fn observe_cluster(&self, call: &Call) -> Result<Known> {
        let (synced, known) =
            tokio::join!(self.gateway.sync_unless_cut_off(), self.members.newest_or_known());
        synced?;
        self.gateway.require_known_user(&call.identity)?;
        Ok(known)
    }

    /// Limits the time of a write, and counts it if the cluster makes it fail.
    pub(super) async fn propose<T>(
        &self,
        write: Pin<&mut impl Future<Output = Result<T>>>,
    ) -> Result<T> {
        let outcome = self.gateway.in_time(write).await;
        if outcome.as_ref().is_err_and(|error| error.code() == Code::Unavailable) {
            self.counters.writes_unavailable.increment();
        }
        outcome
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
        tokio::select! {
            biased;
            outcome = Box::pin(work) => outcome,
            () = self.stopped() => Err(Error::Stopped),
            () = self.gateway.until_cut_off(), if call.requires_leader => Err(Error::NoLeader),
        }
    }

    /// Returns the responses that `produce` sends, and then its error. It runs in a task, so that
    /// it releases what it holds also while the client reads nothing.
    pub(super) fn stream<T, F>(
        &self,
        call: Call,
        produce: impl FnOnce(Service, Call, mpsc::Sender<T>) -> F,
    ) -> BoxStream<'static, std::result::Result<T, Status>>
    where
        T: Send + 'static,
        F: Future<Output = Result> + Send + 'static,
    {
        let (sender, mut responses) = mpsc::channel(1);
        let producing = produce(self.clone(), call.clone(), sender.clone());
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
