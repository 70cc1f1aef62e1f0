//! [`Security`]: the current credentials of a process or client.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use proto::channel::Channel;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::access::{CallerLimits, Rights, Role};
use crate::address::Address;
use crate::certificate::CertificateInfo;
use crate::config::{SecurityConfig, SecurityError, TlsMode, is_unset};
use crate::credentials::{Credentials, anonymous_client};
use crate::files::Files;
use crate::holder::Holder;
use crate::own_node::OwnNode;
use crate::peer_secret::PeerSecret;
use crate::peers::Peers;
use crate::preamble::Principal;
use crate::protocols::Protocols;
use crate::revoked_names::RevokedNames;

/// How connections are secured. The default is plaintext. Clones share their state.
#[derive(Clone, Default)]
pub struct Security {
    tls: Option<Arc<Tls>>,
    /// Takes the place of `tls` in a client that has no certificate.
    anonymous: Option<Arc<ClientConfig>>,
    pub(crate) detour: Option<Arc<Detour>>,
    pub(crate) own_node: Option<Arc<OwnNode>>,
    peer_secret: Option<Arc<PeerSecret>>,
    /// The certificates with these names may not connect, unless they are those of servers.
    #[doc(hidden)]
    pub revoked_names: RevokedNames,
    /// Fingerprints of the authorities that only other ports of this process trust.
    further_authorities: Option<Arc<[String]>>,
    /// Whether connections to stores say that they are those of a restore.
    pub(crate) is_of_restore: bool,
}

/// How outgoing connections differ from a caller's own, direct ones.
pub(crate) enum Detour {
    OnBehalfOf(Principal),
    /// They pass through a tunnel of the server at this address.
    Through(String),
}

struct Tls {
    config: SecurityConfig,
    holder: Holder,
    protocols: Protocols,
    revocation_path: Option<PathBuf>,
    peers: RwLock<Peers>,
    /// The hosts that [`Security::advertise_host`] has got.
    advertised: RwLock<Vec<String>>,
    current: RwLock<Credentials>,
    /// The files as [`Security::reload_if_stable`] has last read them.
    last_read: Mutex<Files>,
}

impl Tls {
    fn read_files(&self) -> Files {
        Files::read(&self.config, self.revocation_path.as_deref())
    }

    fn update(&self, files: &Files) -> Result<bool, SecurityError> {
        let old = self.current.read().files.clone();
        if *files == old {
            return Ok(false);
        }
        let Err(error) = self.replace(files.clone()) else { return Ok(true) };
        // A mistake in the rules must not hold back a renewal, nor the reverse.
        for part in [files.with_rules_of(&old), old.with_rules_of(files)] {
            if part != old && part != *files && self.replace(part).is_ok() {
                break;
            }
        }
        Err(error)
    }

    fn replace(&self, files: Files) -> Result<(), SecurityError> {
        let new = credentials(files, &self.config, self.holder, &self.protocols)?;
        let current = self.current.read();
        // New rules count even if they revoke the own certificate.
        let is_renewal = new.files.with_rules_of(&current.files) != current.files;
        let was_valid = current.verify().is_ok();
        drop(current);
        if self.holder.calls_its_kind() && is_renewal && was_valid {
            new.verify()?;
        }
        *self.current.write() = new;
        Ok(())
    }
}

impl Security {
    /// Reads the files of a client. They are read again for each new connection.
    pub fn load(config: SecurityConfig) -> Result<Security, SecurityError> {
        Security::new(config, Holder::Client)
    }

    /// Reads the files of a store or scheduler, which reloads them regularly.
    pub fn load_for_server(config: SecurityConfig) -> Result<Security, SecurityError> {
        Security::new(config, Holder::Server)
    }

    /// Like [`Security::load_for_server`], for a process that needs only the rights of a client.
    pub fn load_for_gateway(config: SecurityConfig) -> Result<Security, SecurityError> {
        Security::new(config, Holder::Gateway)
    }

    /// Reads the files of a server that encrypts its connections, and takes everybody for a server.
    pub fn load_unverified(config: SecurityConfig) -> Result<Security, SecurityError> {
        if config != SecurityConfig::new("", &config.cert_path, &config.key_path) {
            let reason = "without it, TLS takes only cert_path and key_path".to_owned();
            return Err(SecurityError { setting: "verify_peers", reason });
        }
        Security::read(config, Holder::UnverifiedServer)
    }

    /// Reads the files of a port for etcd's clients. They need certificates if `ca_path` is set.
    pub fn load_for_etcd_port(config: SecurityConfig) -> Result<Security, SecurityError> {
        Security::read(config, Holder::EtcdPort)
    }

    /// Reads the authorities of a client that has no certificate. No store or scheduler admits it.
    pub fn load_anonymous(ca_path: &Path) -> Result<Security, SecurityError> {
        Ok(Security { anonymous: Some(anonymous_client(ca_path)?.into()), ..Security::default() })
    }

    fn new(config: SecurityConfig, holder: Holder) -> Result<Security, SecurityError> {
        if config.is_enabled()? { Security::read(config, holder) } else { Ok(Security::default()) }
    }

    fn read(config: SecurityConfig, holder: Holder) -> Result<Security, SecurityError> {
        Security::read_with(config, holder, Protocols::default(), None)
    }

    fn read_with(
        config: SecurityConfig,
        holder: Holder,
        protocols: Protocols,
        revocation_path: Option<PathBuf>,
    ) -> Result<Security, SecurityError> {
        let files = Files::read(&config, revocation_path.as_deref());
        let tls = Tls {
            current: RwLock::new(credentials(files.clone(), &config, holder, &protocols)?),
            last_read: Mutex::new(files),
            peers: RwLock::default(),
            advertised: RwLock::default(),
            config,
            holder,
            protocols,
            revocation_path,
        };
        Ok(Security { tls: Some(Arc::new(tls)), ..Security::default() })
    }

    /// The same files with fewer protocols. The result shares no state with `self`.
    #[doc(hidden)]
    pub fn with_protocols(self, protocols: Protocols) -> Result<Security, SecurityError> {
        let Some(tls) = &self.tls else { return Ok(self) };
        Security::read_with(tls.config.clone(), tls.holder, protocols, tls.revocation_path.clone())
    }

    /// The same files, without the callers in a revocation list. An empty path changes nothing.
    /// Otherwise the result shares no state with `self`.
    #[doc(hidden)]
    pub fn with_revocations(self, path: &Path) -> Result<Security, SecurityError> {
        if is_unset(path) {
            return Ok(self);
        }
        let Some(tls) = self.tls.as_ref().filter(|tls| tls.config.has_authorities()) else {
            let reason = "it needs authorities, without which no caller is checked".to_owned();
            return Err(SecurityError { setting: "crl_path", reason });
        };
        let protocols = tls.protocols.clone();
        Security::read_with(tls.config.clone(), tls.holder, protocols, Some(path.to_owned()))
    }

    /// Narrows who may connect to a server, unless its settings give rights to the callers.
    #[doc(hidden)]
    pub fn admit_only(&self, peers: Peers) {
        let Some(tls) = self.tls.as_ref().filter(|tls| tls.holder == Holder::Server) else {
            return;
        };
        if tls.config.cert_allowed_cn.is_empty() && !tls.config.has_rights_of_callers() {
            *tls.peers.write() = peers;
        }
    }

    /// The same credentials, and each connection begins with a secret.
    pub fn with_peer_secret(&self, secret: PeerSecret) -> Security {
        Security { peer_secret: Some(secret.into()), ..self.clone() }
    }

    pub fn peer_secret(&self) -> Option<&PeerSecret> {
        self.peer_secret.as_deref()
    }

    /// The same credentials, for the connections that a server makes on behalf of a caller.
    pub fn on_behalf_of(&self, principal: Principal) -> Security {
        Security { detour: Some(Detour::OnBehalfOf(principal).into()), ..self.clone() }
    }

    /// The same, for a restore into nodes that serve nobody else yet. It grants no rights.
    #[doc(hidden)]
    pub fn for_restore(&self) -> Security {
        Security { is_of_restore: true, ..self.clone() }
    }

    /// The same credentials, for a client that reaches all servers through the one at `address`.
    pub fn through(&self, address: &str) -> Security {
        Security { detour: Some(Detour::Through(address.to_owned()).into()), ..self.clone() }
    }

    /// Extends the time for a call on a new connection by the round trips of a tunnel, if any.
    pub fn time_limit(&self, direct: Duration) -> Duration {
        match self.detour.as_deref() {
            Some(Detour::Through(_)) => 3 * direct,
            Some(Detour::OnBehalfOf(_)) | None => direct,
        }
    }

    /// Whether connections are made on nobody's behalf, and through no other server.
    pub fn is_direct(&self) -> bool {
        self.detour.is_none()
    }

    /// Reads the files again, and returns whether they have changed. After an error, as when only
    /// one of certificate and key is replaced yet, the invalid part stays as it was: the
    /// certificates, the access rules, or both.
    pub fn reload(&self) -> Result<bool, SecurityError> {
        self.tls.as_ref().map_or(Ok(false), |tls| tls.update(&tls.read_files()))
    }

    /// Like [`Security::reload`], but `None` if the files differ from those of the previous call:
    /// the first half of a file that is being written can be valid, and grant more than the whole.
    pub fn reload_if_stable(&self) -> Option<Result<bool, SecurityError>> {
        let tls = self.tls.as_ref()?;
        let files = tls.read_files();
        let previous = std::mem::replace(&mut *tls.last_read.lock(), files.clone());
        (files == previous).then(|| tls.update(&files))
    }

    /// Checks that servers with the same authorities would accept the own certificate now.
    pub fn verify_own_certificate(&self) -> Result<(), SecurityError> {
        let tls = self.tls.as_ref().filter(|tls| tls.holder != Holder::EtcdPort);
        tls.map_or(Ok(()), |tls| tls.current.read().verify())
    }

    /// Checks that servers with the same settings could connect to this one at `host:port`.
    pub fn check_own_address(&self, address: &str) -> Result<(), SecurityError> {
        let tls = self.tls.as_ref().filter(|_| self.connects_with_tls());
        tls.map_or(Ok(()), |tls| tls.current.read().check_address(address))
    }

    /// Makes the certificates from a token valid for the host of an address or URL, if it has one.
    #[doc(hidden)]
    pub fn advertise(&self, address: &str) {
        if let Ok(address) = Address::parse_url(address) {
            self.advertise_host(&address.host);
        }
    }

    /// Makes the certificates from a token valid for a host, also if a handshake does not name it.
    /// No caller names an IP address, and Java names no host without a dot. What is neither a DNS
    /// name nor an address, such as `*`, is left out: no caller can verify it.
    #[doc(hidden)]
    pub fn advertise_host(&self, host: &str) {
        let Some(tls) = &self.tls else { return };
        let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
        let mut advertised = tls.advertised.write();
        if ServerName::try_from(host.as_str()).is_ok() && !advertised.contains(&host) {
            advertised.push(host);
        }
    }

    pub fn is_enabled(&self) -> bool {
        self.tls.is_some()
    }

    pub fn accepts_plaintext(&self) -> bool {
        self.config().is_none_or(|config| config.tls_mode.unwrap_or_default() != TlsMode::Require)
    }

    /// Whether it has a token or authorities, by which it verifies the certificates of callers.
    #[doc(hidden)]
    pub fn has_authorities(&self) -> bool {
        self.config().is_some_and(SecurityConfig::has_authorities)
    }

    #[doc(hidden)]
    pub fn has_token(&self) -> bool {
        self.config().is_some_and(SecurityConfig::has_token)
    }

    /// When the first of the own certificate and its authorities expires, in Unix seconds.
    /// Certificates that a process issues to itself have no such time.
    pub fn expires_at(&self) -> Option<i64> {
        self.tls.as_ref()?.current.read().expires_at()
    }

    /// Accepts a connection that has arrived at the address `local`. It requires and verifies the
    /// certificate of the client, if there are authorities.
    pub fn acceptor(&self, local: IpAddr) -> Option<TlsAcceptor> {
        let tls = self.tls.as_ref()?;
        Some(tls.current.read().server(&tls.advertised.read(), local).into())
    }

    /// What the certificate of a caller says, given the chain that its handshake has verified.
    #[doc(hidden)]
    pub fn caller(&self, chain: Vec<CertificateDer<'static>>) -> Result<CertificateInfo, String> {
        // A server without authorities asks for no certificate, and its callers have an empty one.
        let Some(der) = chain.first() else { return Ok(CertificateInfo::default()) };
        let remembered = |tls: &Tls| tls.current.read().verifier.as_ref()?.verified(der);
        let known = self.tls.as_deref().and_then(remembered);
        let described = known.map_or_else(|| CertificateInfo::from_der(der), Ok)?;
        Ok(CertificateInfo { chain, ..described })
    }

    /// The rights of a verified certificate, or why its name may not connect.
    pub fn rights(&self, certificate: &CertificateInfo) -> Result<Rights, String> {
        let name = &certificate.name;
        let tls = self.tls.as_ref().filter(|tls| tls.config.allows(name));
        let tls =
            tls.ok_or_else(|| format!("the name {name:?} is not in the server's cert_allowed_cn"))?;
        tls.peers.read().check(certificate)?;
        let current = tls.current.read();
        let rights = match tls.holder {
            Holder::UnverifiedServer => certificate.restrict(Rights::of(Role::Server)),
            Holder::EtcdPort => current.rights_at_etcd_port(certificate),
            Holder::Client | Holder::Gateway | Holder::Server => current.rights(certificate),
        }?;
        if rights.role != Role::Server && self.revoked_names.contains(name) {
            return Err(format!(
                "the name {name:?} is revoked: use a certificate with another name"
            ));
        }
        Ok(rights)
    }

    /// Whether a certificate that a handshake has verified still leads to one of the authorities.
    pub fn trusts(&self, certificate: &CertificateInfo) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.current.read().trusts(&certificate.chain))
    }

    /// The fingerprints of the authorities that this process trusts.
    #[doc(hidden)]
    pub fn authorities(&self) -> Vec<String> {
        let verifier = self.tls.as_ref().and_then(|tls| tls.current.read().verifier.clone());
        let own = verifier.iter().flat_map(|verifier| &verifier.fingerprints);
        own.chain(self.further_authorities.as_deref().unwrap_or_default()).cloned().collect()
    }

    /// The same credentials, but [`Security::authorities`] also lists those of another port.
    #[doc(hidden)]
    pub fn with_authorities_of(self, other_port: &Security) -> Security {
        Security { further_authorities: Some(other_port.authorities().into()), ..self }
    }

    /// Whether every certificate of the authorities may connect, for lack of an access file.
    pub fn admits_every_name(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| {
            let is_for_clients = *tls.peers.read() == Peers::Everybody;
            tls.holder != Holder::EtcdPort && is_for_clients && !tls.config.has_rights_of_callers()
        })
    }

    /// The limits of the client with this common name.
    pub fn limits(&self, name: &str) -> CallerLimits {
        let own = |tls: &Tls| tls.current.read().rules.as_ref()?.limits.get(name).copied();
        self.tls.as_deref().and_then(own).unwrap_or_default()
    }

    /// Tells the log which certificate this process has, and whom it trusts.
    pub fn describe(&self) -> Option<String> {
        let tls = self.tls.as_ref()?;
        let current = tls.current.read();
        let CertificateInfo { name, issuer, .. } = &current.own;
        let origin = match &tls.config.cert_path {
            path if is_unset(path) => "the token".to_owned(),
            path => path.display().to_string(),
        };
        let trusted = current.verifier.as_ref().map(|verifier| verifier.names());
        let trusted = trusted.unwrap_or_default();
        Some(format!("{name:?} from {origin}, issued by {issuer:?}; trusts {trusted:?}"))
    }

    /// The access file; empty if there is none.
    pub fn access_path(&self) -> PathBuf {
        self.config().map(|config| config.access_path.clone()).unwrap_or_default()
    }

    pub(crate) fn connects_with_tls(&self) -> bool {
        let mode = self.config().map(|config| config.tls_mode.unwrap_or_default());
        self.anonymous.is_some() || mode.is_some_and(|mode| mode != TlsMode::Allow)
    }

    pub(crate) fn connector(&self) -> Option<TlsConnector> {
        if let Some(anonymous) = &self.anonymous {
            return Some(anonymous.clone().into());
        }
        let tls = self.tls.as_ref().filter(|_| self.connects_with_tls())?;
        if tls.holder == Holder::Client {
            // The earlier credentials stay in use.
            let _ = self.reload();
        }
        Some(tls.current.read().client.clone().into())
    }

    pub(crate) fn config(&self) -> Option<&SecurityConfig> {
        self.tls.as_ref().map(|tls| &tls.config)
    }

    /// The same credentials, for the roles of a node.
    #[doc(hidden)]
    pub fn in_node(&self, node: Arc<OwnNode>) -> Security {
        let mut security = self.clone();
        security.own_node = Some(node);
        security
    }

    /// The node whose roles have these credentials, if there is one.
    #[doc(hidden)]
    pub fn own_node(&self) -> Option<&OwnNode> {
        self.own_node.as_deref()
    }

    /// The channel that takes the place of a connection to `host:port`, if a node calls itself on
    /// behalf of somebody.
    #[doc(hidden)]
    pub fn in_process_channel(&self, address: &str) -> Option<Channel> {
        let node = self.own_node().filter(|node| node.address == address)?;
        let Detour::OnBehalfOf(principal) = self.detour.as_deref()? else { return None };
        Some((node.connect)(principal.clone()))
    }
}

fn credentials(
    files: Files,
    config: &SecurityConfig,
    holder: Holder,
    protocols: &Protocols,
) -> Result<Credentials, SecurityError> {
    let credentials = Credentials::new(files, holder, protocols)?;
    if holder.calls_its_kind() {
        credentials.check_usage()?;
    }
    if holder == Holder::Server {
        credentials.check_server(config)?;
    }
    Ok(credentials)
}

impl PartialEq for Security {
    fn eq(&self, other: &Security) -> bool {
        self.config() == other.config()
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Security").field(&self.config()).finish()
    }
}
