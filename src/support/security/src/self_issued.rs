//! The certificates that the holder of a token issues to itself, when a handshake needs one.
//!
//! So nothing has to be renewed, and a server needs no list of its hosts. Its certificate names the
//! host that the caller has asked for, the address at which the connection has arrived, and the
//! hosts that the server advertises. The key of these certificates never leaves the process.
//!
//! A certificate is used again during the same hour of the clock. So a step of the clock, which
//! could make it invalid, also replaces it.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use rcgen::KeyPair;
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::crypto::ring::sign::any_ecdsa_type;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::{CertifiedKey, SigningKey};

use crate::access::{Rights, Role};
use crate::authority::{Authority, Subject, Validity, create_key};
use crate::holder::Holder;

/// A wrong clock must not cut a server off. Apple's systems refuse more than 825 days in all.
const VALIDITY: Validity = Validity { days_before: 365, days_after: 365 };
/// Beyond this number, all issued certificates are forgotten. Callers choose the hosts in them.
const ISSUED_MAX: usize = 256;
const HOUR_SECONDS: u64 = 3600;

/// The hour in which a certificate was issued, and its hosts.
type Issue = (u64, Vec<String>);

pub(crate) struct SelfIssued {
    authority: Authority,
    subject: Subject,
    key: KeyPair,
    signing_key: Arc<dyn SigningKey>,
    issued: Mutex<BTreeMap<Issue, Arc<CertifiedKey>>>,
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
        Ok(SelfIssued { authority, subject, key, signing_key, issued: Mutex::default() })
    }

    /// A new certificate. That of a server is also valid for these hosts.
    pub(crate) fn issue(&self, hosts: Vec<String>) -> Result<CertificateDer<'static>, String> {
        let hosts = self.subject.hosts.as_ref().map(|_| hosts);
        let issued = self.authority.issue(Subject { hosts, ..self.subject.clone() }, &self.key);
        issued.map(Into::into).map_err(|error| error.to_string())
    }

    fn certified_key(&self, hosts: Vec<String>, now: UnixTime) -> Option<Arc<CertifiedKey>> {
        let issue = (now.as_secs() / HOUR_SECONDS, hosts);
        if let Some(known) = self.issued.lock().get(&issue) {
            return Some(known.clone());
        }
        let chain = vec![self.issue(issue.1.clone()).ok()?];
        let new = Arc::new(CertifiedKey::new(chain, self.signing_key.clone()));
        let mut issued = self.issued.lock();
        if issued.len() >= ISSUED_MAX {
            issued.clear();
        }
        issued.insert(issue, new.clone());
        Some(new)
    }
}

impl fmt::Debug for SelfIssued {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("SelfIssued").field(&self.subject).finish()
    }
}

impl ResolvesClientCert for SelfIssued {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.certified_key(Vec::new(), UnixTime::now())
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
        self.own.certified_key(self.hosts.iter().cloned().chain(asked).collect(), UnixTime::now())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_certificate_is_used_again_for_the_same_hosts_within_the_hour() {
        let authority = Authority::of_token(create_key().unwrap()).unwrap();
        let own = SelfIssued::new(authority, Holder::Server).unwrap();
        let certificate = |host: &str, seconds| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            own.certified_key(vec![host.to_owned()], now).unwrap().cert.clone()
        };
        let first = certificate("a", HOUR_SECONDS);
        assert_eq!(certificate("a", 2 * HOUR_SECONDS - 1), first);
        for (host, seconds) in [("b", HOUR_SECONDS), ("a", 0), ("a", 2 * HOUR_SECONDS)] {
            assert_ne!(certificate(host, seconds), first, "{host} at {seconds}");
        }
        for number in 0..ISSUED_MAX {
            certificate(&format!("host-{number}"), 0);
        }
        assert!(own.issued.lock().len() <= ISSUED_MAX);
    }
}
