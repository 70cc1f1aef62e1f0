//! Issues certificates, with the key of a token or of a directory.

use std::time::{Duration, SystemTime};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, Error, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};

use crate::access::Rights;
use crate::certified_rights::AUTHORITY_NAME;

/// Every certificate of a server is valid for these hosts, so forwarded ports work.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
const DAY: Duration = Duration::from_secs(86_400);

/// A new key for a token, an authority or a certificate. It is on the curve P-256, because ring
/// has no fast code for P-384, which is the default of rcgen.
pub fn create_key() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    name: String,
    /// Its own certificate.
    pub pem: String,
}

/// What a new certificate states.
#[derive(Clone, Debug)]
pub struct Subject {
    pub name: String,
    /// The hosts of a server, beside loopback; `None` for a client.
    pub hosts: Option<Vec<String>>,
    pub rights: Option<Rights>,
    pub validity: Validity,
}

/// When a certificate is valid, in days before and after its creation.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    pub days_before: u32,
    pub days_after: u32,
}

impl Validity {
    /// It begins a day ago, because the clocks of other machines may be behind.
    pub fn for_days(days: u32) -> Validity {
        Validity { days_before: 1, days_after: days }
    }

    fn apply(self, params: &mut CertificateParams) {
        #[expect(clippy::disallowed_methods, reason = "certificates are valid in real time")]
        let now = SystemTime::now();
        params.not_before = (now - DAY * self.days_before).into();
        params.not_after = (now + DAY * self.days_after).into();
        // The default depends on the key, so a renewed certificate would repeat it.
        let nanos = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos();
        params.serial_number = Some((nanos as u64).into());
    }
}

impl Authority {
    /// A new authority with this key.
    pub fn create(key: KeyPair, validity: Validity) -> Result<Authority, Error> {
        Authority::self_signed(key, Some(validity))
    }

    /// It never expires. Every holder of the token derives a certificate with the same name and
    /// key, so each of these verifies what any holder has issued.
    pub(crate) fn of_token(key: KeyPair) -> Result<Authority, Error> {
        Authority::self_signed(key, None)
    }

    /// An existing authority, with the common name in its certificate.
    pub fn load(pem: &str, name: String, key: KeyPair) -> Result<Authority, Error> {
        Ok(Authority { issuer: Issuer::from_ca_cert_pem(pem, key)?, name, pem: pem.to_owned() })
    }

    fn self_signed(key: KeyPair, validity: Option<Validity>) -> Result<Authority, Error> {
        // Authorities of different clusters have different names.
        let name = format!("{AUTHORITY_NAME} {}", hex::encode(&key.public_key_raw()[1..5]));
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, &name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        validity.inspect(|validity| validity.apply(&mut params));
        let pem = params.self_signed(&key)?.pem();
        Ok(Authority { issuer: Issuer::new(params, key), name, pem })
    }

    /// Its common name.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn issue(&self, subject: Subject, key: &KeyPair) -> Result<Certificate, Error> {
        let Subject { name, hosts, rights, validity } = subject;
        let usages = if hosts.is_some() { vec![ServerAuth, ClientAuth] } else { vec![ClientAuth] };
        let with_loopback = |hosts| [hosts, LOOPBACK.map(str::to_owned).to_vec()].concat();
        let mut hosts = hosts.map(with_loopback).unwrap_or_default();
        hosts.sort();
        hosts.dedup();
        let mut params = CertificateParams::new(hosts)?;
        params.distinguished_name.push(DnType::CommonName, name);
        if let Some(rights) = rights {
            params.subject_alt_names.push(SanType::URI(rights.to_uri().try_into()?));
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        validity.apply(&mut params);
        params.signed_by(key, &self.issuer)
    }
}
