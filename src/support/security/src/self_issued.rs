//! The certificates that the holder of a token issues to itself: a new one for each handshake.
//!
//! So nothing has to be renewed, and a server needs no list of its hosts. Its certificate names the
//! host that the caller has asked for, the address at which the connection has arrived, and the
//! addresses that the server advertises. The key of these certificates never leaves the process.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use rcgen::KeyPair;
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::crypto::ring::sign::any_ecdsa_type;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::{CertifiedKey, SigningKey};

use crate::access::{Rights, Role};
use crate::authority::{Authority, Subject, Validity, create_key};
use crate::holder::Holder;

/// A wrong clock must not cut a server off. Apple's systems refuse more than 825 days in all.
const VALIDITY: Validity = Validity { days_before: 365, days_after: 365 };

pub(crate) struct SelfIssued {
    authority: Authority,
    subject: Subject,
    key: KeyPair,
    signing_key: Arc<dyn SigningKey>,
}

impl SelfIssued {
    pub(crate) fn new(authority: Authority, holder: Holder) -> Result<SelfIssued, String> {
        let (name, role) = match holder {
            Holder::Client => ("admin", Role::Admin),
            Holder::Gateway | Holder::EtcdPort => ("gateway", Role::Client),
            Holder::Server | Holder::UnverifiedServer => ("store", Role::Server),
        };
        let subject = Subject {
            name: name.to_owned(),
            hosts: (holder != Holder::Client).then(Vec::new),
            rights: Some(Rights::of(role)),
            validity: VALIDITY,
        };
        let key = create_key().map_err(|error| error.to_string())?;
        let signing_key = any_ecdsa_type(&PrivateKeyDer::Pkcs8(key.serialized_der().into()));
        let signing_key = signing_key.map_err(|error| error.to_string())?;
        Ok(SelfIssued { authority, subject, key, signing_key })
    }

    /// A new certificate. That of a server is also valid for these hosts.
    pub(crate) fn issue(&self, hosts: Vec<String>) -> Result<CertificateDer<'static>, String> {
        let hosts = self.subject.hosts.as_ref().map(|_| hosts);
        let issued = self.authority.issue(Subject { hosts, ..self.subject.clone() }, &self.key);
        issued.map(Into::into).map_err(|error| error.to_string())
    }

    fn certified_key(&self, hosts: Vec<String>) -> Option<Arc<CertifiedKey>> {
        let chain = vec![self.issue(hosts).ok()?];
        Some(CertifiedKey::new(chain, self.signing_key.clone()).into())
    }
}

impl fmt::Debug for SelfIssued {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("SelfIssued").field(&self.subject).finish()
    }
}

impl ResolvesClientCert for SelfIssued {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.certified_key(Vec::new())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Issues the certificate with which a server answers one connection.
#[derive(Debug)]
pub(crate) struct ForConnection {
    own: Arc<SelfIssued>,
    hosts: Vec<String>,
}

impl ForConnection {
    pub(crate) fn new(
        own: Arc<SelfIssued>,
        mut advertised: Vec<String>,
        local: Option<IpAddr>,
    ) -> Arc<ForConnection> {
        advertised.extend(local.map(|ip| ip.to_canonical().to_string()));
        Arc::new(ForConnection { own, hosts: advertised })
    }
}

impl ResolvesServerCert for ForConnection {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // rustls passes on only a valid DNS name.
        let asked = hello.server_name().map(str::to_owned);
        self.own.certified_key(self.hosts.iter().cloned().chain(asked).collect())
    }
}
