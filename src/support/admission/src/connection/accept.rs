//! Accepts connections, and keeps the certificates of a server up to date.
//!
//! An error of `accept` that lasts, as when the whole machine has no free descriptor, closes an
//! idle connection, and accepting pauses. tonic's own loop would try again at once and use all of
//! the thread's time.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::StreamExt;
use metrics::Metric;
use parking_lot::Mutex;
use security::{CallerLimits, CertificateInfo, Preamble, Principal, Rights, Role, Security};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::caller::{Caller, CallerInfo};
use super::handshake::Start;
use super::kind::{ConnectionKind, PREFACE};
use super::probes::{Listener, Probe, Readiness};
use super::registry::{PAUSE, Registration, Registry};
use super::tunnel::{self, TunnelTargets};
use super::{Connection, handshake, reply};
use crate::account::memory::{MemoryLimits, Reservation};
use crate::account::progress::CHECK_INTERVAL;
use crate::account::traffic::Traffic;
use crate::account::{Account, Accounts, Attachment, CallerId};
use crate::clock_watch::ClockWatch;
use crate::member_check::{MemberCheck, PeerAccess, PeerProof};
use crate::open_files::OpenFiles;
use crate::refusals::{Exceeded, Refusals};

/// Time for the TLS handshake and the first bytes of a request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks whether certificates or access rules have changed.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Accepts connections and identifies their callers. All network threads of a server share it.
pub struct Acceptor {
    pub member_check: Arc<MemberCheck>,
    /// Whether the process has a port for etcd's clients that other machines can use without a
    /// certificate, and without a password while those are off.
    pub has_open_client_port: AtomicBool,
    security: Security,
    /// Whether other machines can connect without a certificate.
    is_exposed: bool,
    /// Whether the last reload of certificates and access rules has failed.
    reload_failed: AtomicBool,
    /// The limit at the start of the process, when it was divided.
    open_files_limit: u64,
    clock: Arc<ClockWatch>,
    registry: Arc<Registry>,
    accounts: Accounts,
    refusals: Arc<Refusals>,
    tunnel_targets: Mutex<Option<Weak<dyn TunnelTargets>>>,
    log: slog::Logger,
}

impl Acceptor {
    /// Starts the acceptor of a server that listens on `address`. Must be called within a runtime.
    pub fn start(
        address: SocketAddr,
        security: &Security,
        memory: MemoryLimits,
        log: &slog::Logger,
    ) -> Arc<Acceptor> {
        if let Some(described) = security.describe() {
            slog::info!(log, "TLS is on"; "certificate" => described);
        }
        if let Err(error) = security.verify_own_certificate() {
            slog::warn!(log, "others may refuse this server's certificate"; "reason" => %error);
        }
        if security.admits_every_name() {
            slog::warn!(log, "{}", security::NO_ACCESS_FILE);
        }
        let is_exposed = security.accepts_plaintext() && !address.ip().to_canonical().is_loopback();
        if is_exposed {
            slog::warn!(log, "plaintext beyond loopback: whoever reaches this port can read and \
                delete all data"; "address" => %address, "remedy" => security::PLAINTEXT_REMEDY);
        }
        let acceptor = Arc::new(Acceptor {
            member_check: MemberCheck::new(security),
            has_open_client_port: false.into(),
            security: security.clone(),
            is_exposed,
            reload_failed: false.into(),
            open_files_limit: OpenFiles::limit(),
            clock: ClockWatch::start(),
            registry: Registry::new(OpenFiles::current().connections_max, log.clone()),
            accounts: Accounts::new(memory, log.clone()),
            refusals: Refusals::new("access refused", log.clone()),
            tunnel_targets: Mutex::default(),
            log: log.clone(),
        });
        tokio::spawn(check_while_alive(Arc::downgrade(&acceptor)));
        if security.is_enabled() {
            tokio::spawn(reload_while_alive(Arc::downgrade(&acceptor)));
            let revocations = security.revoked_names.subscribe();
            tokio::spawn(disconnect_revoked(Arc::downgrade(&acceptor), revocations));
        }
        acceptor
    }

    /// Lets callers open tunnels, as long as `targets` exists.
    pub fn open_tunnels_to(&self, targets: Weak<dyn TunnelTargets>) {
        *self.tunnel_targets.lock() = Some(targets);
    }

    /// Sets what callers get that are no members. Repeat it now and then while the port is closed.
    pub fn set_peer_access(&self, access: PeerAccess) {
        let before = self.member_check.replace_access(access);
        if access == PeerAccess::Closed {
            self.registry.close_where(|caller| caller.is_unwanted(before != access));
        }
    }

    #[cfg(test)]
    pub(super) fn close_all(&self) {
        self.registry.close_where(|_| true);
    }

    /// The memory that is reserved for calls, their requests and their responses.
    pub fn call_memory_bytes(&self) -> usize {
        self.accounts.memory_bytes()
    }

    /// An empty reservation with which the server borrows memory from the calls of its clients.
    pub fn loan(&self) -> Reservation {
        self.accounts.loan()
    }

    /// Returns the metrics that stores and schedulers have in common.
    pub fn metrics(&self) -> Vec<Metric> {
        let clock = self.clock.read();
        let gauge = Metric::gauge;
        let help = "Connections and requests refused for lack of rights.";
        let mut metrics = vec![
            Metric::counter("access_refused", help, self.refusals.count()),
            gauge(
                "plaintext_exposed",
                "1 if plaintext is accepted beyond loopback.",
                self.is_exposed.into(),
            ),
            gauge(
                "open_files_limit",
                "Limit of open files at the start of the process.",
                self.open_files_limit,
            ),
            gauge(
                "uptime_seconds",
                "Time since the server began to listen.",
                clock.uptime.as_secs(),
            ),
            gauge(
                "clock_seconds",
                "Unix time by the clock of the server.",
                clock.unix_time.as_secs(),
            ),
            gauge(
                "clock_steady_seconds",
                "Time since the clock was last set, at most the uptime.",
                clock.steady.as_secs(),
            ),
        ];
        metrics.extend(self.accounts.metrics());
        let help = "Revoked names that this server has learned.";
        metrics.push(gauge("revoked_names", help, self.security.revoked_names.count() as u64));
        if self.has_open_client_port.load(Ordering::Relaxed) {
            let help = "1 if a port for etcd's clients serves everybody while passwords are off.";
            metrics.push(gauge("client_port_open", help, 1));
        }
        if self.security.peer_secret().is_some() {
            let is_closed = self.member_check.access() == PeerAccess::Closed;
            let help = "1 if the peer port serves only members, because passwords are enabled.";
            metrics.push(gauge("peer_port_closed", help, is_closed.into()));
        }
        if let Some(end) = self.security.expires_at() {
            let help = "Unix time at which the certificate or its authority expires.";
            metrics.push(gauge("certificate_expiry_seconds", help, end.try_into().unwrap_or(0)));
        }
        if self.security.is_enabled() {
            let failed = self.reload_failed.load(Ordering::Relaxed);
            let help = "1 if changed certificates or access rules cannot be used.";
            metrics.push(gauge("security_reload_failed", help, failed.into()));
            let help = "1 if every certificate of the authorities may connect: no access file.";
            metrics.push(gauge("access_open_data", help, self.security.admits_every_name().into()));
        }
        metrics
    }

    /// A client without a connection and a certificate. The fuzzer calls services as one.
    pub fn local_caller(&self) -> Result<Caller, String> {
        self.identify([([127, 0, 0, 1], 0).into(); 2], None, None, ConnectionKind::Client, true)
    }

    /// Accepts the connections of `listener`, as long as the result is polled.
    pub fn listen(self: Arc<Acceptor>, listener: TcpListener) -> Listener {
        let readiness = Arc::new(OnceLock::new());
        let state = (self, listener, readiness.clone());
        let handshakes = futures::stream::unfold(state, |state| async {
            let (acceptor, listener, readiness) = &state;
            let accepted = acceptor.accept(listener).await;
            let registration = acceptor.registry.register().await;
            let handshake =
                acceptor.clone().admit_in_time(accepted, registration, readiness.clone());
            Some((handshake, state))
        });
        // The registry limits their number.
        let connections = handshakes.buffer_unordered(usize::MAX).filter_map(std::future::ready);
        Listener { connections: connections.boxed(), waiting: Default::default(), readiness }
    }

    async fn accept(&self, listener: &TcpListener) -> (TcpStream, SocketAddr) {
        loop {
            match listener.accept().await {
                Ok((stream, mut address)) => {
                    // A socket for both families shows a caller of IPv4 as `::ffff:a.b.c.d`.
                    address.set_ip(address.ip().to_canonical());
                    return (stream, address);
                }
                // The client has gone.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    self.registry.close_idlest(&format!("cannot accept a connection: {error}"));
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    async fn admit_in_time(
        self: Arc<Acceptor>,
        (stream, address): (TcpStream, SocketAddr),
        registration: Registration,
        readiness: Arc<OnceLock<Readiness>>,
    ) -> Option<Connection> {
        let activity = registration.activity.clone();
        tokio::select! {
            biased;
            connection = Box::pin(self.admit(stream, address, registration, &readiness)) => connection,
            _ = tokio::time::timeout(HANDSHAKE_TIMEOUT, activity.until_closing()) => {
                let reason = Exceeded::SlowHandshake.to_string();
                self.accounts.shared.refusals.add(&address, "connection", &reason);
                None
            }
        }
    }

    async fn admit(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        registration: Registration,
        readiness: &OnceLock<Readiness>,
    ) -> Option<Connection> {
        stream.set_nodelay(true).ok()?;
        let ends = [address, stream.local_addr().ok()?];
        let (mut socket, certificate) = match handshake::secure(stream, &self.security).await {
            Ok(secured) => secured,
            Err(error) => {
                if error.kind() == io::ErrorKind::InvalidData {
                    let reason = self.security.explain_handshake(&error);
                    self.refusals.add(&address, "TLS handshake", &reason);
                }
                return None;
            }
        };
        let Start { secret, preamble, kind, unread, request } =
            handshake::read_start(&mut socket).await.ok()?;
        let (relayed, tunnel_target) = match preamble {
            Some(Preamble::OnBehalfOf(principal)) => (Some(principal), None),
            Some(Preamble::TunnelTo(target)) => (None, Some(target)),
            Some(Preamble::Secret(_)) | None => (None, None),
        };
        let is_anonymous = certificate.is_none() && !self.security.accepts_plaintext();
        if let Some(probe) =
            Probe::of(&unread).filter(|_| is_anonymous || readiness.get().is_none())
        {
            probe.answer(socket, unread, readiness.get()).await;
            return None;
        }
        let is_http2 = unread.starts_with(PREFACE);
        let caller = match self.identify(ends, certificate, relayed, kind, is_http2) {
            Ok(caller) => {
                secret.inspect(|secret| caller.0.peer_proof.note_secret(secret));
                registration.identify(caller)
            }
            Err(reason) => {
                self.refusals.add(&address, "connection", &reason);
                Box::pin(reply::forbid(socket, request, &reason)).await;
                return None;
            }
        };
        // A reload before the caller was registered has not seen it.
        if self.has_other_rights(&caller) {
            return None;
        }
        let traffic = &caller.0.traffic;
        if !caller.0.kind.is_of_server()
            && let Err(exceeded) = registration.admit_client(traffic).await
        {
            traffic.account.refuse("connection", exceeded);
            let reason = exceeded.to_string();
            Box::pin(reply::turn_away(socket, request, exceeded.http_status(), &reason)).await;
            return None;
        }
        let is_tunnel = tunnel_target.is_some();
        traffic.calls.fetch_add(is_tunnel.into(), Ordering::Relaxed);
        let connection = Connection::new(socket, unread, caller, registration, is_tunnel);
        let Some(target) = tunnel_target else { return Some(connection) };
        let targets = self.tunnel_targets.lock().as_ref().and_then(Weak::upgrade);
        tokio::spawn(tunnel::serve(connection, request, target, targets));
        None
    }

    /// Admits a connection that this process makes to its own port, on behalf of `principal`.
    pub(super) async fn admit_in_process(
        &self,
        principal: Principal,
        address: SocketAddr,
    ) -> Result<(Caller, Registration), String> {
        let registration = self.registry.register().await;
        let rights = self.rights_on_behalf_of(&principal);
        let rights = rights.inspect_err(|why| self.refusals.add(&address, "connection", why))?;
        let client = self.client([address; 2], CallerId::Relayed(principal), rights);
        let caller = Caller(Arc::new(CallerInfo { is_in_process: true, ..client }));
        let caller = registration.identify(caller);
        // A reload before the caller was registered has not seen it.
        if self.has_other_rights(&caller) {
            return Err("the access rules have just changed".to_owned());
        }
        let traffic = &caller.0.traffic;
        if let Err(exceeded) = registration.admit_client(traffic).await {
            traffic.account.refuse("connection", exceeded);
            return Err(exceeded.to_string());
        }
        Ok((caller, registration))
    }

    /// The rights of a connection with this certificate, which may be made for another caller.
    fn rights(
        &self,
        certificate: Option<&CertificateInfo>,
        relayed: Option<&Principal>,
    ) -> Result<Rights, String> {
        let own = match certificate {
            Some(certificate) => self.security.rights(certificate)?,
            None if self.security.accepts_plaintext() => Rights::of(Role::Server),
            None => {
                let remedy = "programs need a certificate from `flotilla cert create`, and \
                              commands take FLOTILLA_TOKEN or --token-file";
                return Err(format!("the server requires TLS: {remedy}"));
            }
        };
        match relayed {
            None => Ok(own),
            Some(_) if own.role != Role::Server => {
                Err("only a store or scheduler may call on behalf of others".into())
            }
            Some(principal) => self.rights_on_behalf_of(principal),
        }
    }

    fn rights_on_behalf_of(&self, principal: &Principal) -> Result<Rights, String> {
        match principal.clone() {
            Principal::OwnClient => Ok(Rights::of(Role::Client)),
            Principal::Certified { name, for_server, rights } if self.security.is_enabled() => {
                let described = CertificateInfo { name, for_server, rights, ..Default::default() };
                self.security.rights(&described)
            }
            Principal::Certified { .. } | Principal::Anonymous => self.rights(None, None),
        }
    }

    fn identify(
        &self,
        ends @ [address, _]: [SocketAddr; 2],
        certificate: Option<CertificateInfo>,
        relayed: Option<Principal>,
        claimed: ConnectionKind,
        is_http2: bool,
    ) -> Result<Caller, String> {
        let rights = self.rights(certificate.as_ref(), relayed.as_ref())?;
        let may_be_server = rights.role == Role::Server && relayed.is_none();
        let kind = match claimed {
            _ if !may_be_server => ConnectionKind::Client,
            ConnectionKind::Client if certificate.is_some() => ConnectionKind::Server,
            claimed => claimed,
        };
        let name = certificate.as_ref().map_or("", |own| &own.name);
        let id = relayed.map_or_else(|| caller_id(kind, name, address), CallerId::Relayed);
        let client = self.client(ends, id, rights);
        let server_account =
            may_be_server.then(|| self.account(caller_id(ConnectionKind::Server, name, address)));
        Ok(Caller(Arc::new(CallerInfo { certificate, kind, is_http2, server_account, ..client })))
    }

    /// A client that uses HTTP/2, and has shown no certificate.
    fn client(
        &self,
        [address, local_address]: [SocketAddr; 2],
        id: CallerId,
        rights: Rights,
    ) -> CallerInfo {
        CallerInfo {
            address,
            local_address,
            certificate: None,
            peer_proof: PeerProof::new(&self.member_check),
            rights,
            refusals: self.refusals.clone(),
            kind: ConnectionKind::Client,
            is_http2: true,
            is_in_process: false,
            traffic: Traffic::new(self.account(id)),
            server_account: None,
            flags: 0.into(),
            reads_safe_point: false.into(),
            attachment: Attachment::default(),
        }
    }

    fn account(&self, id: CallerId) -> Arc<Account> {
        let limits = self.limits(&id);
        self.accounts.get(id, limits)
    }

    fn limits(&self, id: &CallerId) -> CallerLimits {
        match id {
            CallerId::Name(name) => self.security.limits(name),
            // The number of connections is the relay's choice, not the caller's.
            CallerId::Relayed(Principal::Certified { name, .. }) => CallerLimits {
                connections_max: CallerLimits::UNLIMITED.connections_max,
                ..self.security.limits(name)
            },
            // Only a name can have limits, and the server that a client has called applies them.
            CallerId::Address(_)
            | CallerId::Forwarded(_)
            | CallerId::Relayed(_)
            | CallerId::Server(_) => CallerLimits::UNLIMITED,
        }
    }

    /// Whether the authority, rights or limits of a caller have changed since it has connected.
    fn has_other_rights(&self, caller: &Caller) -> bool {
        let certificate = caller.0.certificate.as_ref();
        let account = &caller.0.traffic.account;
        let rights = match caller.relayed() {
            Some(principal) if caller.0.is_in_process => self.rights_on_behalf_of(principal),
            relayed => self.rights(certificate, relayed),
        };
        certificate.is_some_and(|own| !self.security.trusts(own))
            || rights.as_ref() != Ok(caller.rights())
            || self.limits(&account.id) != account.limits
    }
}

fn caller_id(kind: ConnectionKind, name: &str, address: SocketAddr) -> CallerId {
    let ip = address.ip().to_canonical();
    match kind {
        ConnectionKind::Client if name.is_empty() => CallerId::Address(ip),
        ConnectionKind::Client => CallerId::Name(name.to_owned()),
        ConnectionKind::Forwarded => CallerId::Forwarded(address),
        ConnectionKind::Server | ConnectionKind::Link => CallerId::Server(ip),
    }
}

/// Disconnects callers that do not read their responses, or do not complete their headers.
async fn check_while_alive(acceptor: Weak<Acceptor>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(acceptor) = acceptor.upgrade() else { return };
        acceptor.registry.close_where(|caller| {
            let traffic = &caller.0.traffic;
            let exceeded = traffic.check(caller.0.is_http2);
            exceeded.inspect(|exceeded| traffic.account.refuse("connection", *exceeded)).is_some()
        });
        acceptor.accounts.tick();
    }
}

async fn disconnect_revoked(
    acceptor: Weak<Acceptor>,
    mut names: watch::Receiver<BTreeSet<String>>,
) {
    while names.changed().await.is_ok() {
        let Some(acceptor) = acceptor.upgrade() else { return };
        acceptor.registry.close_where(|caller| acceptor.has_other_rights(caller));
    }
}

/// New certificates apply to new connections. A caller whose rights have changed, or whose
/// authority was removed, is disconnected.
async fn reload_while_alive(acceptor: Weak<Acceptor>) {
    let mut last_error = None;
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let Some(acceptor) = acceptor.upgrade() else { return };
        let security = acceptor.security.clone();
        let reload = tokio::task::spawn_blocking(move || security.reload_if_stable());
        let Ok(Some(outcome)) = reload.await else { continue };
        acceptor.reload_failed.store(outcome.is_err(), Ordering::Relaxed);
        if outcome != Ok(false) {
            acceptor.registry.close_where(|caller| acceptor.has_other_rights(caller));
        }
        match &outcome {
            Ok(true) => {
                slog::info!(acceptor.log, "certificates and access rules were read again";
                    "certificate" => acceptor.security.describe());
            }
            Err(error) if last_error.as_ref() != Some(error) => {
                slog::warn!(acceptor.log, "the earlier certificates or access rules stay in use";
                    "reason" => %error);
            }
            Ok(false) | Err(_) => {}
        }
        last_error = outcome.err();
    }
}
