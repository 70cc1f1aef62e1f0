//! Who is at the other end of a connection.

use std::any::Any;
use std::fmt::{self, Display};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use security::{CertificateInfo, Principal, Rights, Role};
use tonic::Status;
use tonic::codegen::http::HeaderName;

use super::kind::ConnectionKind;
use crate::account::lasting::LastingMemory;
use crate::account::memory::Reservation;
use crate::account::traffic::Traffic;
use crate::account::{Account, Attachment, CallerId};
use crate::member_check::PeerProof;
use crate::refusals::{DENIAL, Refusals};

/// Marks a call that has been passed on on behalf of its caller.
pub const RELAYED: HeaderName = HeaderName::from_static("flotilla-relayed");

/// Whether a server has composed the messages of a call, for itself or with the client library.
/// Those of a call that it has only passed on are its client's, and may contain anything.
pub fn is_composed_by_server<T>(call: &tonic::Request<T>) -> bool {
    let is_server = call.extensions().get().is_some_and(|caller: &Caller| {
        caller.relayed().is_some() || caller.0.kind == ConnectionKind::Server
    });
    is_server && !call.metadata().contains_key(RELAYED.as_str())
}

/// The other end of a connection. Every request carries it as an extension.
#[derive(Clone)]
pub struct Caller(pub(crate) Arc<CallerInfo>);

pub(crate) struct CallerInfo {
    pub(crate) address: SocketAddr,
    /// The server's end of the connection.
    pub(crate) local_address: SocketAddr,
    /// `None` without TLS.
    pub(crate) certificate: Option<CertificateInfo>,
    pub(crate) peer_proof: PeerProof,
    pub(crate) rights: Rights,
    pub(crate) refusals: Arc<Refusals>,
    pub(crate) kind: ConnectionKind,
    pub(crate) is_http2: bool,
    /// Whether the server has made the connection itself, without a socket.
    pub(crate) is_in_process: bool,
    pub(crate) traffic: Arc<Traffic>,
    /// The account for the calls that only servers make, if the caller may make them.
    pub(crate) server_account: Option<Arc<Account>>,
    pub(crate) flags: AtomicU8,
    /// Whether the connection has read the safe point at a node, as TiKV's client for Go does.
    pub(crate) reads_safe_point: AtomicBool,
    pub(crate) attachment: Attachment,
}

impl Caller {
    /// An empty reservation of lasting memory in the caller's account.
    pub fn lasting_memory(&self) -> LastingMemory {
        self.0.traffic.account.lasting_memory()
    }

    /// Whether it is this process, or has shown a verified certificate or the secret of a member.
    pub(crate) fn is_member(&self) -> bool {
        self.0.is_in_process || self.is_verified() || self.0.peer_proof.is_recognized()
    }

    /// Whether the connection has shown a certificate, and the port has verified it.
    pub fn is_verified(&self) -> bool {
        self.0.certificate.as_ref().is_some_and(|own| !own.chain.is_empty())
    }

    /// Whether both ends of the connection are on loopback. The proxy of a service mesh passes on
    /// calls from a loopback address to that of the machine.
    pub fn is_within_loopback(&self) -> bool {
        self.is_local() && self.0.local_address.ip().to_canonical().is_loopback()
    }

    /// Whether a closed port ends this connection. When it closes, that ends the streams of all
    /// but members. Later it makes a member connect again whose secret was lost on the way.
    pub(crate) fn is_unwanted(&self, has_just_closed: bool) -> bool {
        let lacks_secret = self.0.is_http2 && !self.0.peer_proof.has_secret();
        (has_just_closed || lacks_secret) && !self.is_member()
    }

    pub fn rights(&self) -> &Rights {
        &self.0.rights
    }

    pub fn uses_tls(&self) -> bool {
        self.0.certificate.is_some()
    }

    /// The common name in the certificate that this very connection has shown.
    pub fn certified_name(&self) -> Option<&str> {
        let name = &self.0.certificate.as_ref()?.name;
        (!name.is_empty() && self.relayed().is_none()).then_some(name)
    }

    /// The name in the certificate of the caller, also behind a relay, or else its address.
    pub fn name(&self) -> &Arc<str> {
        &self.0.traffic.account.name
    }

    pub fn ip(&self) -> IpAddr {
        self.0.address.ip().to_canonical()
    }

    /// Whether the connection comes from this machine.
    pub fn is_local(&self) -> bool {
        self.ip().is_loopback()
    }

    /// The caller on whose behalf a server has made the connection, if it is such a one.
    pub fn relayed(&self) -> Option<&Principal> {
        match self.client_id() {
            CallerId::Relayed(principal) => Some(principal),
            _ => None,
        }
    }

    /// Whom this server names when it calls others for this caller.
    pub fn principal(&self) -> Principal {
        match (self.relayed(), &self.0.certificate) {
            (Some(principal), _) => principal.clone(),
            (None, Some(CertificateInfo { name, for_server, rights: stated, .. })) => {
                // The restrictions of this server's access file hold at the target too.
                let restricted = Some(self.rights()).filter(|own| own.role <= Role::Restricted);
                let rights = restricted.or(stated.as_ref()).cloned();
                Principal::Certified { name: name.clone(), for_server: *for_server, rights }
            }
            (None, None) => Principal::Anonymous,
        }
    }

    /// State that lives as long as the connection. A process uses only one type for it.
    pub fn attachment<T: Any + Default + Send + Sync>(&self) -> &T {
        self.0.attachment.get()
    }

    /// Like [`Caller::attachment`], but all connections with this [`Caller::client_id`] share it.
    pub fn shared_attachment<T: Any + Default + Send + Sync>(&self) -> &T {
        self.0.traffic.account.attachment.get()
    }

    /// Whose limits apply to the calls that any client may make.
    pub fn client_id(&self) -> &CallerId {
        &self.0.traffic.account.id
    }

    /// An empty reservation in the caller's account.
    pub fn reservation(&self) -> Reservation {
        self.0.traffic.account.memory.count(0)
    }

    /// Waits for memory that covers a result of `bytes` and its encoded copy.
    pub async fn reserve_result(&self, bytes: usize) -> Reservation {
        self.0.traffic.account.reserve_result(bytes).await
    }

    /// Waits for the `bytes` that a result holds while it is sent in parts.
    pub async fn reserve_streamed_result(&self, bytes: usize) -> Reservation {
        self.0.traffic.account.reserve_streamed_result(bytes).await
    }

    /// Counts what is written for a read-only client. Returns false if it exceeds its rate.
    pub fn may_write_as_reader(&self, bytes: usize) -> bool {
        self.0.traffic.account.may_write_as_reader(bytes)
    }

    /// The bits that the service has set for this connection; it decides what they mean.
    pub fn flags(&self) -> u8 {
        self.0.flags.load(Ordering::Relaxed)
    }

    pub fn add_flags(&self, flags: u8) {
        self.0.flags.fetch_or(flags, Ordering::Relaxed);
    }

    /// Refuses the call `what` unless the caller has this role or a higher one.
    pub fn require(&self, role: Role, what: &str) -> Result<(), Status> {
        if self.rights().role >= role {
            return Ok(());
        }
        let reason = match role {
            Role::Server => "it needs the certificate of a store or scheduler",
            Role::Admin => "it needs the certificate of an admin",
            Role::Client => "it needs a client without restrictions",
            Role::Restricted | Role::Monitor => "a monitor only reads metrics and status",
        };
        Err(Status::permission_denied(self.refuse(what, reason)))
    }

    /// Whether the caller may use the data of etcd's API without that API, and so without its
    /// passwords. A separate gateway has the rights of a client, and is known by its certificate,
    /// which is also that of a server.
    pub fn is_admin_or_gateway(&self) -> bool {
        let is_gateway = match self.relayed() {
            Some(Principal::OwnClient) => true,
            Some(Principal::Certified { for_server, .. }) => *for_server,
            Some(Principal::Anonymous) => false,
            None => self.0.certificate.as_ref().is_some_and(|own| own.for_server),
        };
        self.rights().role >= Role::Admin || (is_gateway && !self.rights().read_only)
    }

    /// Refuses the call `what` unless [`Caller::is_admin_or_gateway`].
    pub fn require_admin_or_gateway(&self, what: &str) -> Result<(), Status> {
        if self.is_admin_or_gateway() {
            return Ok(());
        }
        let reason = "it reaches the data of etcd's API, and needs the certificate of an admin";
        Err(Status::permission_denied(self.refuse(what, reason)))
    }

    /// Logs and counts a refusal. Returns the text for the caller.
    pub fn refuse(&self, what: &str, reason: &str) -> String {
        self.0.refusals.add(self, what, reason);
        format!("{DENIAL} to {self} for {what}: {reason}")
    }
}

impl Display for Caller {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.relayed().is_some() {
            return write!(formatter, "{} through {}", self.client_id(), self.0.address);
        }
        match &self.0.certificate {
            Some(certificate) => write!(formatter, "{:?} at {}", certificate.name, self.0.address),
            None => self.0.address.fmt(formatter),
        }
    }
}
