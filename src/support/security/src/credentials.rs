//! Reads the configured files, and builds the configurations of rustls from them.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::client::{WantsClientCert, verify_server_name};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{
    NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier,
};
use tokio_rustls::rustls::{CertificateError, ClientConfig, ConfigBuilder, Error, ServerConfig};

use crate::access::{AccessRules, Rights, Role};
use crate::any_server::AnyServer;
use crate::certificate::{CertificateInfo, parse_pem, without_mark};
use crate::config::{SecurityConfig, SecurityError, is_unset};
use crate::protocols::Protocols;
use crate::revocation::Revocations;
use crate::verifier::{VERSION_3_REMEDY, Verifier};

/// The size of a public key on the curve P-521, which ring lacks.
const P521_KEY_BYTES: usize = 133;
const KEY_REMEDY: &str = "keys must be RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or \
                          Ed25519, as from `openssl ecparam -genkey -noout -name secp384r1`";

#[derive(Clone, PartialEq, Eq)]
struct File {
    setting: &'static str,
    path: PathBuf,
    /// The bytes of the file, or the reason why it cannot be read.
    content: Result<Vec<u8>, String>,
}

impl File {
    fn read(setting: &'static str, path: &Path) -> File {
        let content = std::fs::read(path).map(|content| without_mark(&content).to_vec());
        File { setting, path: path.to_owned(), content: content.map_err(|e| e.to_string()) }
    }

    fn parse<T>(&self, parse: impl Fn(&[u8]) -> Result<T, String>) -> Result<T, SecurityError> {
        let content = self.content.as_ref().map_err(|reason| self.error(reason))?;
        parse(content).map_err(|reason| self.error(reason))
    }

    fn verifier(
        &self,
        revocations: Revocations,
        protocols: &Protocols,
    ) -> Result<Arc<Verifier>, SecurityError> {
        let described = self.parse(CertificateInfo::from_pem)?;
        if described.iter().all(|authority| authority.public_key.len() == P521_KEY_BYTES) {
            return Err(self.error(format!("its authority has a key of P-521, but {KEY_REMEDY}")));
        }
        let verifier = Verifier::new(self.parse(parse_pem)?, revocations, protocols.provider());
        verifier.map(Arc::new).map_err(|error| self.error(error))
    }

    fn error(&self, reason: impl Display) -> SecurityError {
        SecurityError {
            setting: self.setting,
            reason: format!("{}: {reason}", self.path.display()),
        }
    }
}

/// The content of all files at one time.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Files {
    /// Without authorities, no certificate of the other end is verified.
    ca: Option<File>,
    cert: File,
    key: File,
    access: Option<File>,
    revocations: Option<File>,
}

impl Files {
    pub(crate) fn read(config: &SecurityConfig, revocation_path: Option<&Path>) -> Files {
        let access = Some(&config.access_path).filter(|path| !is_unset(path));
        let ca = Some(&config.ca_path).filter(|path| !is_unset(path));
        Files {
            ca: ca.map(|path| File::read("ca_path", path)),
            cert: File::read("cert_path", &config.cert_path),
            key: File::read("key_path", &config.key_path),
            access: access.map(|path| File::read("access_path", path)),
            revocations: revocation_path.map(|path| File::read("crl_path", path)),
        }
    }

    /// The rules are the file of access and the list of revoked certificates.
    pub(crate) fn with_rules_of(&self, other: &Files) -> Files {
        let access = other.access.clone();
        let revocations = other.revocations.clone();
        Files { access, revocations, ..self.clone() }
    }
}

pub(crate) struct Credentials {
    pub(crate) files: Files,
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
    verifier: Option<Arc<Verifier>>,
    /// The certificates of callers that `trusts` has verified. Many connections share one.
    trusted: Mutex<BTreeSet<Vec<u8>>>,
    pub(crate) own: CertificateInfo,
    /// When the first of the own certificate and its authorities expires, in Unix seconds.
    pub(crate) expires_at: i64,
    /// `None` without an access file.
    pub(crate) rules: Option<AccessRules>,
}

impl Credentials {
    pub(crate) fn new(files: Files, protocols: &Protocols) -> Result<Credentials, SecurityError> {
        let Files { ca, cert, key, access, revocations } = &files;
        let revocations = revocations.as_ref().map(|file| file.parse(Revocations::parse));
        let revocations = revocations.transpose()?.unwrap_or_default();
        let verifier = ca.as_ref().map(|ca| ca.verifier(revocations, protocols)).transpose()?;
        let certificates = cert.parse(parse_pem)?;
        let private = key.parse(|pem| {
            PrivateKeyDer::from_pem_slice(pem)
                .map_err(|_| "it has no private key in PEM format without a passphrase".to_owned())
        })?;
        let configs = rustls_configs(verifier.clone(), protocols, certificates, private);
        let (client, server) = configs.map_err(|error| match error {
            Error::InconsistentKeys(_) => {
                key.error(format!("it is not the key of {}", cert.path.display()))
            }
            Error::InvalidCertificate(_) => {
                cert.error(format!("X.509 v3 is required ({error}): {VERSION_3_REMEDY}"))
            }
            error => key.error(format!("{KEY_REMEDY} ({error})")),
        })?;
        let chain = cert.parse(CertificateInfo::from_pem)?;
        let own = chain[0].clone();
        let top = &chain[chain.len() - 1];
        let roots = ca.as_ref().map_or(Ok(Vec::new()), |ca| ca.parse(CertificateInfo::from_pem))?;
        let root = roots.iter().filter(|root| root.name == top.issuer).max_by_key(|r| r.not_after);
        let expires_at = chain.iter().chain(root).fold(i64::MAX, |end, c| end.min(c.not_after));
        let rules = access.as_ref().map(|file| file.parse(AccessRules::parse)).transpose()?;
        let client = client.into();
        let server = server.into();
        let trusted = Mutex::default();
        Ok(Credentials { files, client, server, verifier, trusted, own, expires_at, rules })
    }

    /// The rights of a verified certificate, or why it may not connect.
    pub(crate) fn rights(&self, certificate: &CertificateInfo) -> Result<Rights, String> {
        let Some(rules) = &self.rules else { return certificate.rights_without_rules() };
        let name = &certificate.name;
        let unlisted = || format!("the name {name:?} is not in the server's access file");
        certificate.restrict(rules.rights(name).ok_or_else(unlisted)?)
    }

    /// The same at a port for etcd's clients, whose certificates may be from another authority.
    /// A caller without restrictions is an admin there, and etcd's users decide what it may do.
    pub(crate) fn rights_at_etcd_port(
        &self,
        certificate: &CertificateInfo,
    ) -> Result<Rights, String> {
        let listed = self.rules.as_ref().and_then(|rules| rules.rights(&certificate.name));
        let given = listed.map_or_else(|| certificate.rights_without_rules(), Ok)?;
        let is_restricted = given.role == Role::Restricted;
        certificate.restrict(if is_restricted { given } else { Rights::of(Role::Admin) })
    }

    /// Checks that servers with the same authorities would accept the own certificate now.
    pub(crate) fn verify(&self) -> Result<(), SecurityError> {
        let Files { ca, cert, .. } = &self.files;
        let (Some(ca), Some(verifier)) = (ca, &self.verifier) else { return Ok(()) };
        let chain = cert.parse(parse_pem)?;
        match verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()) {
            Ok(_) => Ok(()),
            Err(Error::InvalidCertificate(error)) => Err(cert.error(match error {
                CertificateError::UnknownIssuer | CertificateError::BadSignature => format!(
                    "it is not from an authority in {}, or lacks an intermediate certificate",
                    ca.path.display()
                ),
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
        if self.trusted.lock().contains(&own[..]) {
            return true;
        }
        let ends = chain.iter().filter_map(|der| CertificateInfo::from_der(der).ok());
        let ends = ends.filter_map(|info| u64::try_from(info.not_after).ok());
        let at = Duration::from_secs(ends.fold(UnixTime::now().as_secs(), u64::min));
        let verify = |at| verifier.verify_client_cert(own, intermediates, at).is_ok();
        let is_trusted = verify(UnixTime::now()) || verify(UnixTime::since_unix_epoch(at));
        if is_trusted {
            self.trusted.lock().insert(own.to_vec());
        }
        is_trusted
    }

    /// Checks that callers would accept the own certificate from a server at `host:port`.
    pub(crate) fn check_address(&self, address: &str) -> Result<(), SecurityError> {
        let cert = &self.files.cert;
        let chain = cert.parse(parse_pem)?;
        let own = ParsedCertificate::try_from(&chain[0]).map_err(|error| cert.error(error))?;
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
            return Err(files.cert.error(format!(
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
        let path = files.cert.path.display();
        let reason = format!(
            "the own common name {name:?} is not among the servers (`cert_path` is {path})"
        );
        if !config.allows(&own.name) {
            return Err(SecurityError { setting: "cert_allowed_cn", reason });
        }
        match (self.rights(own), &files.access) {
            (Ok(Rights { role: Role::Server, .. }), _) => Ok(()),
            (_, Some(file)) => Err(file.error(format!(
                "{reason}: the file must list all names that connect, this one in `servers`"
            ))),
            (_, None) => Err(files.cert.error(format!(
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
    let verifier = ca.verifier(Revocations::default(), &protocols)?;
    let client = client_builder(Some(verifier), &protocols);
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
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<(ClientConfig, ServerConfig), Error> {
    let client = client_builder(verifier.clone(), protocols)?;
    let client = offering_http2(client.with_client_auth_cert(chain.clone(), key.clone_key())?);
    let of_clients: Arc<dyn ClientCertVerifier> = match verifier {
        Some(verifier) => verifier,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let mut server = ServerConfig::builder_with_provider(protocols.provider())
        .with_protocol_versions(&protocols.versions())?
        .with_client_cert_verifier(of_clients)
        .with_single_cert(chain, key)?;
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    // A resumed session is not verified again, so it would outlast its certificate.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok((client, server))
}
