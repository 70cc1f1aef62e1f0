//! Creates a directory of certificates: an authority, and `NAME.pem` with `NAME.key` for each
//! holder. An existing authority and existing keys are kept, so a second run renews certificates.
//!
//! A client's certificate states the rights that the access file gives to its name at that time.

use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
};
pub use security::HOLDERS;
use security::{AUTHORITY_NAME, AccessRules, CertificateInfo, Rights, Role, SecurityConfig};

use crate::access_file::{self, INITIAL_TEXT};
use crate::error::{Error, Notify};

/// The name of the file with the access rules.
pub const ACCESS_FILE: &str = "access.toml";
/// How long a holder's certificate is valid by default.
pub const DEFAULT_DAYS: u32 = 365;
/// How long the certificate of the authority is valid.
pub const AUTHORITY_DAYS: u32 = 3650;
const DAY: Duration = Duration::from_secs(86_400);

impl From<rcgen::Error> for Error {
    fn from(error: rcgen::Error) -> Error {
        Error::Failed(format!("cannot create a certificate: {error}"))
    }
}

/// The files of one holder.
pub fn config(dir: &Path, name: &str) -> SecurityConfig {
    let file = |extension| dir.join(format!("{name}.{extension}"));
    SecurityConfig::new(dir.join("ca.pem"), file("pem"), file("key"))
}

/// Issues certificates to `holders`. Those of servers and of `gateways` are valid for `hosts`, for
/// the hosts of their earlier certificates, and for loopback.
pub fn create(
    dir: &Path,
    holders: &[&str],
    gateways: &[&str],
    hosts: &[String],
    days: u32,
    notify: Notify,
) -> Result<(), Error> {
    std::fs::create_dir_all(dir).map_err(Error::file(dir))?;
    let issuer = authority(dir)?;
    let rules = admit_new(dir, holders)?;
    for name in holders {
        let SecurityConfig { cert_path, key_path, .. } = config(dir, name);
        let earlier = CertificateInfo::from_pem(read(&cert_path)?.unwrap_or_default().as_bytes());
        let earlier = earlier.map(|mut chain| chain.swap_remove(0)).unwrap_or_default();
        let is_of_set = HOLDERS.contains(name);
        // The certificate of a gateway stays one, however it is renewed.
        let is_gateway = gateways.contains(name) || (!is_of_set && earlier.for_server);
        let is_server = HOLDERS[..2].contains(name) || is_gateway;
        let hosts = if is_server { all_hosts(earlier.hosts, hosts) } else { Vec::new() };
        let listed = rules.rights(name);
        let unlisted = format!("{} does not list {name}", dir.join(ACCESS_FILE).display());
        if listed.is_none() && !is_of_set {
            if earlier.rights.is_none() && !is_gateway {
                return Err(Error::Invalid(format!("{unlisted}: choose its rights with --role")));
            }
            notify(&format!("{unlisted}, so it cannot connect"));
        }
        let rights = match listed.or(earlier.rights) {
            rights if is_of_set => rights.filter(|rights| rights.role == Role::Restricted),
            rights => Some(rights.unwrap_or(Rights::of(Role::Client))),
        };
        let mut params = params(name, hosts, days)?;
        if let Some(rights) = rights {
            params.subject_alt_names.push(SanType::URI(rights.to_uri().try_into()?));
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            if is_server { vec![ServerAuth, ClientAuth] } else { vec![ClientAuth] };
        write(&cert_path, &params.signed_by(&key(&key_path)?, &issuer)?.pem(), 0o644)?;
    }
    Ok(())
}

/// Gives rights to names in the access file. This comes before [`create`], so that a certificate
/// never exists with more rights than were asked for.
pub fn grant(dir: &Path, names: &[&str], rights: &Rights) -> Result<(), Error> {
    let path = dir.join(ACCESS_FILE);
    let refusal = |reason| Error::Invalid(format!("{}: {reason}", path.display()));
    let mut text = read(&path)?.unwrap_or_else(|| INITIAL_TEXT.to_owned());
    for name in names {
        text = access_file::grant(&text, name, rights).map_err(refusal)?;
    }
    write(&path, &text, 0o644)
}

/// Creates the access file, and lists in it the names that get their first certificate. A renewal
/// adds no name, because it may have been removed to revoke it.
fn admit_new(dir: &Path, names: &[&str]) -> Result<AccessRules, Error> {
    let path = dir.join(ACCESS_FILE);
    let refusal = |reason: String| Error::Invalid(format!("{}: {reason}", path.display()));
    let parse = |text: &str| AccessRules::parse(text.as_bytes()).map_err(refusal);
    let before = read(&path)?;
    let mut text = before.clone().unwrap_or_else(|| INITIAL_TEXT.to_owned());
    for name in names.iter().filter(|name| !HOLDERS.contains(name)) {
        if !config(dir, name).cert_path.exists() && parse(&text)?.rights(name).is_none() {
            text = match access_file::add_to_list(&text, "read_write", name) {
                Some(changed) => changed,
                None => {
                    access_file::grant(&text, name, &Rights::of(Role::Client)).map_err(refusal)?
                }
            };
        }
    }
    let rules = parse(&text)?;
    if before.as_ref() != Some(&text) {
        write(&path, &text, 0o644)?;
    }
    Ok(rules)
}

fn all_hosts(earlier: Vec<String>, given: &[String]) -> Vec<String> {
    let mut hosts = earlier;
    hosts.extend_from_slice(given);
    hosts.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
    hosts.sort();
    hosts.dedup();
    hosts
}

fn authority(dir: &Path) -> Result<Issuer<'static, KeyPair>, Error> {
    let files = config(dir, "ca");
    if let Some(pem) = read(&files.cert_path)? {
        files.key_path.metadata().map_err(Error::file(&files.key_path))?;
        let key = key(&files.key_path)?;
        // While the authority is being changed, the file has two.
        let has_key = |pem: &&str| {
            CertificateInfo::from_pem(pem.as_bytes())
                .is_ok_and(|one| one[0].public_key == key.public_key_raw())
        };
        let Some(own) = pem.split_inclusive("-----END CERTIFICATE-----").find(has_key) else {
            return Err(Error::Failed(format!(
                "{}: ca.key is not the key of ca.pem",
                dir.display()
            )));
        };
        return Ok(Issuer::from_ca_cert_pem(own, key)?);
    }
    let key = key(&files.key_path)?;
    // Authorities of different clusters have different names.
    let id = hex::encode(&key.public_key_raw()[1..5]);
    let mut params = params(&format!("{AUTHORITY_NAME} {id}"), Vec::new(), AUTHORITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    write(&files.cert_path, &params.self_signed(&key)?.pem(), 0o644)?;
    Ok(Issuer::new(params, key))
}

fn params(name: &str, hosts: Vec<String>, days: u32) -> Result<CertificateParams, Error> {
    #[expect(clippy::disallowed_methods, reason = "certificates are valid in real time")]
    let now = SystemTime::now();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    // The clocks of other machines may be behind.
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
    // The default depends on the key, so a renewed certificate would repeat it.
    let nanos = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos();
    params.serial_number = Some((nanos as u64).into());
    Ok(params)
}

/// Reads the key, or creates it.
fn key(path: &Path) -> Result<KeyPair, Error> {
    if let Some(pem) = read(path)? {
        let invalid = |_| Error::Failed(format!("{}: not a PKCS #8 key in PEM", path.display()));
        return KeyPair::from_pem(&pem).map_err(invalid);
    }
    let key = KeyPair::generate()?;
    write(path, &key.serialize_pem(), 0o600)?;
    Ok(key)
}

fn read(path: &Path) -> Result<Option<String>, Error> {
    match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text.map(Some).map_err(Error::file(path)),
    }
}

/// Renames the file into place, because running servers read it.
fn write(path: &Path, text: &str, mode: u32) -> Result<(), Error> {
    let draft = path.with_extension(format!("new-{}", std::process::id()));
    // In a container every process has the same id, so an earlier one may have left this draft.
    let _ = std::fs::remove_file(&draft);
    let write = || {
        let mut file =
            std::fs::File::options().write(true).create_new(true).mode(mode).open(&draft)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&draft, path)
    };
    let written = write();
    if written.is_err() {
        let _ = std::fs::remove_file(&draft);
    }
    written.map_err(Error::file(path))
}
