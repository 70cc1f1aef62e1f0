//! Verifies the certificate at the other end of a connection.
//!
//! rustls does that, except for two kinds that it has no rules for, and that OpenSSL makes unless
//! it is told otherwise:
//!
//! - A *pinned* certificate is itself one of the trusted authorities. It needs no signature, but
//!   its validity, its usage and its hosts are checked. Unless it is a real authority, nothing
//!   that it has signed is trusted.
//! - A certificate of X.509 *version 1* has no extensions, and so names no host. A client may have
//!   one, if a trusted authority without name constraints has signed it directly.
//!
//! All signatures are checked by the algorithms of rustls.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use tokio_rustls::rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use webpki::RawPublicKeyEntity;
use x509_parser::asn1_rs::{Any, FromDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ExtendedKeyUsage;
use x509_parser::x509::X509Version;

use crate::certificate::CertificateInfo;
use crate::revocation::Revocations;

/// Beyond this number, all verified certificates are forgotten.
const VERIFIED_MAX: usize = 1024;

#[derive(Debug)]
pub(crate) struct Verifier {
    authorities: Vec<CertificateDer<'static>>,
    /// As in etcd, they apply only to callers.
    revocations: Revocations,
    algorithms: WebPkiSupportedAlgorithms,
    subjects: Vec<DistinguishedName>,
    /// One for each authority, from its public key.
    pub(crate) fingerprints: Vec<String>,
    /// It is `None` if all trusted certificates are merely pinned.
    chains: Option<Chains>,
    /// The certificates of callers that have passed, so that each is parsed only once. A handshake
    /// never relies on this.
    verified: Mutex<BTreeMap<Vec<u8>, CertificateInfo>>,
}

/// The verifiers of rustls, for the certificates that authorities have issued.
#[derive(Debug)]
struct Chains {
    of_clients: Arc<dyn ClientCertVerifier>,
    of_servers: Arc<WebPkiServerVerifier>,
}

impl Chains {
    fn new(issuers: RootCertStore, provider: Arc<CryptoProvider>) -> Result<Chains, Error> {
        let roots = Arc::new(issuers);
        let failed = |error: &dyn std::error::Error| Error::General(error.to_string());
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let servers = WebPkiServerVerifier::builder_with_provider(roots, provider);
        Ok(Chains {
            of_clients: clients.build().map_err(|error| failed(&error))?,
            of_servers: servers.build().map_err(|error| failed(&error))?,
        })
    }
}

impl Verifier {
    pub(crate) fn new(
        authorities: Vec<CertificateDer<'static>>,
        revocations: Revocations,
        provider: Arc<CryptoProvider>,
    ) -> Result<Verifier, Error> {
        let mut all = RootCertStore::empty();
        let mut issuers = RootCertStore::empty();
        let mut fingerprints = Vec::new();
        for authority in &authorities {
            all.add(authority.clone())?;
            let parsed = parse(authority)?;
            fingerprints.push(fingerprint(&parsed));
            if may_issue(&parsed) {
                issuers.add(authority.clone())?;
            }
        }
        let algorithms = provider.signature_verification_algorithms;
        let chains = (!issuers.is_empty()).then(|| Chains::new(issuers, provider)).transpose()?;
        let subjects = all.subjects();
        let verified = Mutex::default();
        Ok(Verifier {
            authorities,
            revocations,
            algorithms,
            subjects,
            fingerprints,
            chains,
            verified,
        })
    }

    /// Whether a caller's certificate has passed, and is still remembered.
    pub(crate) fn has_verified(&self, der: &[u8]) -> bool {
        self.verified.lock().contains_key(der)
    }

    /// What such a certificate says.
    pub(crate) fn verified(&self, der: &[u8]) -> Option<CertificateInfo> {
        self.verified.lock().get(der).cloned()
    }

    fn remember(&self, der: &[u8]) {
        if self.has_verified(der) {
            return;
        }
        // The acceptor refuses a certificate that cannot be read.
        let Ok(described) = CertificateInfo::from_der(der) else { return };
        let mut verified = self.verified.lock();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(der.to_vec(), described);
    }

    /// The common names of the trusted authorities.
    pub(crate) fn names(&self) -> Vec<String> {
        let described = self.authorities.iter().flat_map(|der| CertificateInfo::from_der(der));
        described.map(|authority| authority.name).collect()
    }

    fn chains(&self) -> Result<&Chains, Error> {
        self.chains.as_ref().ok_or(CertificateError::UnknownIssuer.into())
    }

    fn is_pinned(&self, certificate: &CertificateDer<'_>) -> bool {
        self.authorities.iter().any(|authority| authority[..] == certificate[..])
    }

    fn check_issuer(&self, der: &[u8], certificate: &X509Certificate<'_>) -> Result<(), Error> {
        let algorithm_id = signature_algorithm_id(der).ok_or(CertificateError::BadEncoding)?;
        let signed = certificate.tbs_certificate.as_ref();
        let mut refusal = CertificateError::UnknownIssuer;
        for authority in self.authorities.iter().flat_map(|der| parse(der)) {
            let is_issuer = authority.subject().as_raw() == certificate.issuer().as_raw();
            let is_unconstrained = matches!(authority.name_constraints(), Ok(None));
            if !is_issuer || !is_unconstrained || !may_issue(&authority) {
                continue;
            }
            let known = self.algorithms.all.iter().copied();
            let fitting = known.filter(|it| it.signature_alg_id().as_ref() == algorithm_id);
            if is_signed_by(&authority, fitting, signed, &certificate.signature_value.data) {
                return Ok(());
            }
            refusal = CertificateError::BadSignature;
        }
        Err(refusal.into())
    }
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Error> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(CertificateError::BadEncoding.into()),
    }
}

/// The first 16 bytes of the SHA-256 of the public key, in hex digits. Backups store it.
fn fingerprint(authority: &X509Certificate<'_>) -> String {
    let key = &authority.public_key().subject_public_key.data;
    hex::encode(&digest(&SHA256, key).as_ref()[..16])
}

/// rustls takes every trusted certificate for an authority. One that does not say what it is counts
/// as one only if it has signed itself.
fn may_issue(trusted: &X509Certificate<'_>) -> bool {
    match trusted.basic_constraints() {
        Ok(Some(constraints)) => constraints.value.ca,
        Ok(None) => trusted.subject().as_raw() == trusted.issuer().as_raw(),
        Err(_) => false,
    }
}

fn parse_version_1(der: &[u8]) -> Option<X509Certificate<'_>> {
    // The parser of rustls takes only version 3, and is much faster.
    if ParsedCertificate::try_from(&CertificateDer::from(der)).is_ok() {
        return None;
    }
    parse(der).ok().filter(|it| it.version() == X509Version::V1 && it.extensions().is_empty())
}

/// The content of the second field of a certificate, by which rustls names its algorithms.
fn signature_algorithm_id(der: &[u8]) -> Option<&[u8]> {
    let (_, certificate) = Any::from_der(der).ok()?;
    let (after_signed_part, _) = Any::from_der(certificate.data).ok()?;
    let (_, algorithm) = Any::from_der(after_signed_part).ok()?;
    Some(algorithm.data)
}

/// An algorithm refuses a key of another kind.
fn is_signed_by(
    signer: &X509Certificate<'_>,
    mut algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    let Ok(key) = RawPublicKeyEntity::try_from(&key) else { return false };
    algorithms.any(|algorithm| key.verify_signature(algorithm, message, signature).is_ok())
}

fn check_validity(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let now = now.as_secs().cast_signed();
    if now < certificate.validity().not_before.timestamp() {
        Err(CertificateError::NotValidYet.into())
    } else if now > certificate.validity().not_after.timestamp() {
        Err(CertificateError::Expired.into())
    } else {
        Ok(())
    }
}

fn check_pinned(
    der: &[u8],
    now: UnixTime,
    allows_usage: fn(&ExtendedKeyUsage<'_>) -> bool,
) -> Result<(), Error> {
    let certificate = parse(der)?;
    check_validity(&certificate, now)?;
    match certificate.extended_key_usage() {
        Ok(usage) if usage.as_ref().is_none_or(|usage| allows_usage(usage.value)) => Ok(()),
        _ => Err(CertificateError::InvalidPurpose.into()),
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if std::iter::once(own).chain(intermediates).any(|der| self.revocations.has(der)) {
            return Err(CertificateError::Revoked.into());
        }
        if self.is_pinned(own) {
            check_pinned(own, now, |usage| usage.client_auth)?;
        } else if let Some(certificate) = parse_version_1(own) {
            check_validity(&certificate, now)?;
            self.check_issuer(own, &certificate).map_err(|cause| {
                Error::General(format!(
                    "a certificate of X.509 version 1 must come directly from a trusted authority \
                     ({cause}): {VERSION_3_REMEDY}"
                ))
            })?;
        } else {
            self.chains()?.of_clients.verify_client_cert(own, intermediates, now)?;
        }
        self.remember(own);
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = parse_version_1(own) else {
            return verify_tls12_signature(message, own, signed, &self.algorithms);
        };
        let of_scheme = self.algorithms.mapping.iter().filter(|(it, _)| *it == signed.scheme);
        let algorithms = of_scheme.flat_map(|(_, algorithms)| algorithms.iter().copied());
        match is_signed_by(&certificate, algorithms, message, signed.signature()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = parse_version_1(own) else {
            return verify_tls13_signature(message, own, signed, &self.algorithms);
        };
        let key = SubjectPublicKeyInfoDer::from(certificate.public_key().raw);
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.is_pinned(own) {
            return self.chains()?.of_servers.verify_server_cert(
                own,
                intermediates,
                name,
                ocsp,
                now,
            );
        }
        check_pinned(own, now, |usage| usage.server_auth)?;
        verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, own, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, own, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Any extension makes OpenSSL write version 3.
pub(crate) const VERSION_3_REMEDY: &str =
    "sign it again with `openssl x509 -req -extfile <(echo basicConstraints=CA:FALSE)`";
