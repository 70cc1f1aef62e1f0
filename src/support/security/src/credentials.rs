//! Builds the configurations of rustls from the configured files, and checks the own certificate.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::client::{ResolvesClientCert, WantsClientCert, verify_server_name};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{
    NoServerSessionStorage, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier,
};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{CertificateError, ClientConfig, ConfigBuilder, Error, ServerConfig};

use crate::access::{AccessRules, Rights, Role};
use crate::any_server::AnyServer;
use crate::certificate::{CertificateInfo, parse_pem};
use crate::config::{SecurityConfig, SecurityError};
use crate::files::{File, Files, Own};
use crate::holder::Holder;
use crate::protocols::Protocols;
use crate::revocation::Revocations;
use crate::self_issued::{ForConnection, SelfIssued};
use crate::token;
use crate::verifier::{VERSION_3_REMEDY, Verifier};

/// The size of a public key on the curve P-521, which ring lacks.
const P521_KEY_BYTES: usize = 133;
const KEY_REMEDY: &str = "keys must be RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or \
                          Ed25519, as from `openssl ecparam -genkey -noout -name prime256v1`";

/// The own certificate and its key.
enum Identity {
    Fixed {
        key: Arc<CertifiedKey>,
        /// When the first of the certificate and its authorities expires, in Unix seconds.
        expires_at: i64,
    },
    SelfIssued(Arc<SelfIssued>),
}

impl Identity {
    fn new(
        files: &Files,
        holder: Holder,
        protocols: &Protocols,
    ) -> Result<(Identity, CertificateInfo), SecurityError> {
        match &files.own {
            Own::Files { cert, key } => {
                let key = certified_key(cert, key, protocols)?.into();
                let mut chain = cert.parse(CertificateInfo::from_pem)?;
                let top = &chain[chain.len() - 1];
                let roots = files.ca.as_ref().map(|ca| ca.parse(CertificateInfo::from_pem));
                let roots = roots.transpose()?.unwrap_or_default();
                let issuers = roots.iter().filter(|root| root.name == top.issuer);
                let root = issuers.max_by_key(|root| root.not_after);
                let ends = chain.iter().chain(root).map(|one| one.not_after);
                let expires_at = ends.fold(i64::MAX, Ord::min);
                Ok((Identity::Fixed { key, expires_at }, chain.swap_remove(0)))
            }
            Own::Token(file) => file.parse(|text| {
                let own = SelfIssued::new(token::authorities(text)?.swap_remove(0), holder)?;
                let described = CertificateInfo::from_der(&own.issue(Vec::new())?)?;
                Ok((Identity::SelfIssued(own.into()), described))
            }),
        }
    }
}

fn certified_key(
    cert: &File,
    key: &File,
    protocols: &Protocols,
) -> Result<CertifiedKey, SecurityError> {
    let chain = cert.parse(parse_pem)?;
    let private = key.parse(|pem| {
        PrivateKeyDer::from_pem_slice(pem)
            .map_err(|_| "it has no private key in PEM format without a passphrase".to_owned())
    })?;
    CertifiedKey::from_der(chain, private, &protocols.provider()).map_err(|error| match error {
        Error::InconsistentKeys(_) => {
            key.error(format!("it is not the key of {}", cert.path.display()))
        }
        Error::InvalidCertificate(_) => {
            cert.error(format!("X.509 v3 is required ({error}): {VERSION_3_REMEDY}"))
        }
        error => key.error(format!("{KEY_REMEDY} ({error})")),
    })
}

/// Trusts the authorities of a file and those of the tokens; `None` if there are neither.
fn verifier(
    ca: Option<&File>,
    tokens: Option<&File>,
    revocations: Revocations,
    protocols: &Protocols,
) -> Result<Option<Arc<Verifier>>, SecurityError> {
    let Some(named_in_errors) = ca.or(tokens) else { return Ok(None) };
    let mut trusted = Vec::new();
    if let Some(ca) = ca {
        let described = ca.parse(CertificateInfo::from_pem)?;
        if described.iter().all(|authority| authority.public_key.len() == P521_KEY_BYTES) {
            return Err(ca.error(format!("its authority has a key of P-521, but {KEY_REMEDY}")));
        }
        trusted.extend(ca.parse(parse_pem)?);
    }
    if let Some(tokens) = tokens {
        trusted.extend(tokens.parse(|text| {
            let pem: String = token::authorities(text)?.into_iter().map(|one| one.pem).collect();
            parse_pem(pem.as_bytes())
        })?);
    }
    let verifier = Verifier::new(trusted, revocations, protocols.provider());
    Ok(Some(verifier.map_err(|error| named_in_errors.error(error))?.into()))
}

pub(crate) struct Credentials {
    pub(crate) files: Files,
    pub(crate) client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    pub(crate) verifier: Option<Arc<Verifier>>,
    identity: Identity,
    pub(crate) own: CertificateInfo,
    /// `None` without an access file.
    pub(crate) rules: Option<AccessRules>,
}

impl Credentials {
    pub(crate) fn new(
        files: Files,
        holder: Holder,
        protocols: &Protocols,
    ) -> Result<Credentials, SecurityError> {
        let Files { ca, tokens, access, revocations, .. } = &files;
        let revocations = revocations.as_ref().map(|file| file.parse(Revocations::parse));
        let revocations = revocations.transpose()?.unwrap_or_default();
        let verifier = verifier(ca.as_ref(), tokens.as_ref(), revocations, protocols)?;
        let (identity, own) = Identity::new(&files, holder, protocols)?;
        let configs = rustls_configs(verifier.clone(), protocols, &identity);
        let (client, server) = configs.map_err(|error| files.of_own_certificate().error(error))?;
        let rules = access.as_ref().map(|file| file.parse(AccessRules::parse)).transpose()?;
        let client = client.into();
        let server = server.into();
        Ok(Credentials { files, client, server, verifier, identity, own, rules })
    }

    /// The configuration for a connection that has arrived at the address `local`.
    pub(crate) fn server(&self, advertised: &[String], local: IpAddr) -> Arc<ServerConfig> {
        let Identity::SelfIssued(own) = &self.identity else { return self.server.clone() };
        let mut server = ServerConfig::clone(&self.server);
        server.cert_resolver = ForConnection::new(own.clone(), advertised.to_vec(), Some(local));
        server.into()
    }

    /// When the first of the own certificate and its authorities expires, in Unix seconds.
    pub(crate) fn expires_at(&self) -> Option<i64> {
        match self.identity {
            Identity::Fixed { expires_at, .. } => Some(expires_at),
            Identity::SelfIssued(_) => None,
        }
    }

    /// The rights of a verified certificate, or why it may not connect.
    pub(crate) fn rights(&self, certificate: &CertificateInfo) -> Result<Rights, String> {
        let Some(rules) = &self.rules else { return certificate.rights_without_rules() };
        let name = &certificate.name;
        let unlisted = || format!("the name {name:?} is not in the server's access file");
        certificate.restrict(rules.rights(name).ok_or_else(unlisted)?)
    }

    /// The same at a port for etcd's clients, whose certificates may be from another authority.
    /// An unrestricted caller whose certificate states no rights is an admin there, and etcd's
    /// users decide what it may do.
    pub(crate) fn rights_at_etcd_port(
        &self,
        certificate: &CertificateInfo,
    ) -> Result<Rights, String> {
        let listed = self.rules.as_ref().and_then(|rules| rules.rights(&certificate.name));
        let given = listed.map_or_else(|| certificate.rights_without_rules(), Ok)?;
        let highest_kept =
            if certificate.rights.is_some() { Role::Client } else { Role::Restricted };
        let is_kept = given.role <= highest_kept;
        certificate.restrict(if is_kept { given } else { Rights::of(Role::Admin) })
    }

    /// Checks that servers with the same authorities would accept the own certificate now.
    pub(crate) fn verify(&self) -> Result<(), SecurityError> {
        let (Identity::Fixed { key, .. }, Some(verifier)) = (&self.identity, &self.verifier) else {
            return Ok(());
        };
        let cert = self.files.of_own_certificate();
        let trusted = match &self.files.ca {
            Some(ca) => format!("an authority in {}", ca.path.display()),
            None => "the token".to_owned(),
        };
        match verifier.verify_client_cert(&key.cert[0], &key.cert[1..], UnixTime::now()) {
            Ok(_) => Ok(()),
            Err(Error::InvalidCertificate(error)) => Err(cert.error(match error {
                CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                    format!("it is not from {trusted}, or lacks an intermediate certificate")
                }
                // The texts of rustls contain the time, and a changed reason is logged again.
                CertificateError::ExpiredContext { .. } | CertificateError::Expired => {
                    "it has expired".to_owned()
                }
                CertificateError::NotValidYetContext { .. } => "it is not valid yet".to_owned(),
                CertificateError::Revoked => "it is revoked".to_owned(),
                other => other.to_string(),
            })),
            Err(error) => Err(cert.error(error)),
        }
    }

    /// Whether a chain leads to one of the authorities. One that has expired since its handshake
    /// is checked as of its last second, because expiry ends no connection.
    pub(crate) fn trusts(&self, chain: &[CertificateDer<'_>]) -> bool {
        let Some(verifier) = &self.verifier else { return true };
        let Some((own, intermediates)) = chain.split_first() else { return false };
        if verifier.has_verified(own) {
            return true;
        }
        let ends = chain.iter().filter_map(|der| CertificateInfo::from_der(der).ok());
        let ends = ends.filter_map(|info| u64::try_from(info.not_after).ok());
        let at = Duration::from_secs(ends.fold(UnixTime::now().as_secs(), u64::min));
        let verify = |at| verifier.verify_client_cert(own, intermediates, at).is_ok();
        verify(UnixTime::now()) || verify(UnixTime::since_unix_epoch(at))
    }

    /// Checks that callers would accept the own certificate from a server at `host:port`.
    pub(crate) fn check_address(&self, address: &str) -> Result<(), SecurityError> {
        let Identity::Fixed { key, .. } = &self.identity else { return Ok(()) };
        let cert = self.files.of_own_certificate();
        let own = ParsedCertificate::try_from(&key.cert[0]).map_err(|error| cert.error(error))?;
        let name = server_name(address).map_err(|error| cert.error(error))?;
        verify_server_name(&own, &name).map_err(|error| {
            cert.error(format!("nobody could connect to the announced address {address}: {error}"))
        })
    }

    /// Checks that the own certificate can both accept and make connections.
    pub(crate) fn check_usage(&self) -> Result<(), SecurityError> {
        let Credentials { own, files, .. } = self;
        if !(own.for_server && own.for_client) {
            let holder = if own.for_client { "is for a client or admin" } else { "does not fit" };
            return Err(files.of_own_certificate().error(format!(
                "the certificate of {:?} {holder}: the certificate of a server must name its \
                 hosts (subjectAltName) and allow both serverAuth and clientAuth",
                own.name
            )));
        }
        Ok(())
    }

    /// Checks that servers with the same settings would take this process for a server.
    pub(crate) fn check_server(&self, config: &SecurityConfig) -> Result<(), SecurityError> {
        let Credentials { own, files, .. } = self;
        let name = &own.name;
        let origin = match &files.own {
            Own::Files { cert, .. } => format!("`cert_path` is {}", cert.path.display()),
            Own::Token(_) => "all servers with a token have it".to_owned(),
        };
        let reason = format!("the own common name {name:?} is not among the servers ({origin})");
        if !config.allows(&own.name) {
            return Err(SecurityError { setting: "cert_allowed_cn", reason });
        }
        match (self.rights(own), &files.access) {
            (Ok(Rights { role: Role::Server, .. }), _) => Ok(()),
            (_, Some(file)) => Err(file.error(format!(
                "{reason}: the file must list all names that connect, this one in `servers`"
            ))),
            (_, None) => Err(files.of_own_certificate().error(format!(
                "the certificate of {name:?} states fewer rights than those of a server"
            ))),
        }
    }
}

/// The host of `host:port`, which the certificate of a server there must cover.
pub(crate) fn server_name(address: &str) -> std::io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(std::io::Error::other)
}

/// The configuration of a client that verifies its server, and has no certificate.
pub(crate) fn anonymous_client(ca_path: &Path) -> Result<ClientConfig, SecurityError> {
    let ca = File::read("ca_path", ca_path);
    let protocols = Protocols::default();
    let verifier = verifier(Some(&ca), None, Revocations::default(), &protocols)?;
    let client = client_builder(verifier, &protocols);
    Ok(offering_http2(client.map_err(|error| ca.error(error))?.with_no_client_auth()))
}

fn client_builder(
    verifier: Option<Arc<Verifier>>,
    protocols: &Protocols,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
    let provider = protocols.provider();
    let of_servers: Arc<dyn ServerCertVerifier> = match verifier {
        Some(verifier) => verifier,
        None => Arc::new(AnyServer(provider.signature_verification_algorithms)),
    };
    let builder = ClientConfig::builder_with_provider(provider);
    let builder = builder.with_protocol_versions(&protocols.versions())?;
    Ok(builder.dangerous().with_custom_certificate_verifier(of_servers))
}

fn offering_http2(mut client: ClientConfig) -> ClientConfig {
    client.alpn_protocols = vec![b"h2".to_vec()];
    client
}

fn rustls_configs(
    verifier: Option<Arc<Verifier>>,
    protocols: &Protocols,
    identity: &Identity,
) -> Result<(ClientConfig, ServerConfig), Error> {
    let (as_client, as_server): (Arc<dyn ResolvesClientCert>, Arc<dyn ResolvesServerCert>) =
        match identity {
            Identity::Fixed { key, .. } => {
                let single = Arc::new(SingleCertAndKey::from(CertifiedKey::clone(key)));
                (single.clone(), single)
            }
            Identity::SelfIssued(own) => {
                (own.clone(), ForConnection::new(own.clone(), Vec::new(), None))
            }
        };
    let client = client_builder(verifier.clone(), protocols)?;
    let client = offering_http2(client.with_client_cert_resolver(as_client));
    let of_clients: Arc<dyn ClientCertVerifier> = match verifier {
        Some(verifier) => verifier,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let mut server = ServerConfig::builder_with_provider(protocols.provider())
        .with_protocol_versions(&protocols.versions())?
        .with_client_cert_verifier(of_clients)
        .with_cert_resolver(as_server);
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    // A resumed session is not verified again, so it would outlast its certificate.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok((client, server))
}
