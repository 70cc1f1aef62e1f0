//! Creates a directory of certificates: `ca.pem`, and `NAME.pem` with `NAME.key` for each holder.
//! Existing keys are kept, so a second run renews certificates.
//!
//! [`create_from_token`] needs nothing else. [`create`] keeps an authority of its own in `ca.key`,
//! and a client's certificate then states the rights that the access file gives to its name.

use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rcgen::KeyPair;
pub use security::HOLDERS;
use security::{
    AccessRules, Authority, CertificateInfo, Rights, Role, SecurityConfig, Subject, Validity,
};

use crate::access_file::{self, INITIAL_TEXT};
use crate::error::{Error, Notify};

/// The name of the file with the access rules.
pub const ACCESS_FILE: &str = "access.toml";
/// How long a holder's certificate is valid by default.
pub const DEFAULT_DAYS: u32 = 365;
/// How long the certificate of the authority is valid.
pub const AUTHORITY_DAYS: u32 = 3650;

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
    let authority = authority(dir)?;
    let rules = admit_new(dir, holders)?;
    for name in holders {
        let earlier = existing(dir, name)?;
        let is_of_set = HOLDERS.contains(name);
        // The certificate of a gateway stays one, however it is renewed.
        let is_gateway = gateways.contains(name) || (!is_of_set && earlier.for_server);
        let is_server = HOLDERS[..2].contains(name) || is_gateway;
        let hosts = is_server.then(|| [&earlier.hosts, hosts].concat());
        let listed = rules.rights(name);
        let unlisted = format!("{} does not list {name}", dir.join(ACCESS_FILE).display());
        if listed.is_none() && !is_of_set {
            if earlier.rights.is_none() && !is_gateway {
                return Err(Error::Invalid(format!("{unlisted}: choose its rights with --role")));
            }
            notify(&format!("{unlisted}, so it cannot connect"));
        }
        let rights = match listed.or(earlier.rights) {
            rights if is_of_set => rights.filter(|rights| rights.role <= Role::Restricted),
            rights => Some(rights.unwrap_or(Rights::of(Role::Client))),
        };
        let validity = Validity::for_days(days);
        issue(dir, &authority, Subject { name: (*name).to_owned(), hosts, rights, validity })?;
    }
    Ok(())
}

/// Writes the `authorities` of all tokens into `ca.pem`, and issues certificates with the first.
pub fn create_from_token(
    dir: &Path,
    authorities: &[Authority],
    subjects: Vec<Subject>,
) -> Result<(), Error> {
    std::fs::create_dir_all(dir).map_err(Error::file(dir))?;
    let path = config(dir, "ca").cert_path;
    if let Some(pem) = read(&path)? {
        let earlier = CertificateInfo::from_pem(pem.as_bytes()).unwrap_or_default();
        if !earlier.iter().any(|one| authorities.iter().any(|own| own.name() == one.name)) {
            return Err(Error::Invalid(format!(
                "{} is not from this token, so the directory may serve another cluster: choose \
                 another one, or delete that file",
                path.display()
            )));
        }
    }
    write(&path, &String::from_iter(authorities.iter().map(|one| one.pem.as_str())), 0o644)?;
    subjects.into_iter().try_for_each(|subject| issue(dir, &authorities[0], subject))
}

/// What the certificate of a holder says; all is empty if there is none.
pub fn existing(dir: &Path, name: &str) -> Result<CertificateInfo, Error> {
    let path = config(dir, name).cert_path;
    let Some(pem) = read(&path)? else { return Ok(CertificateInfo::default()) };
    let chain = CertificateInfo::from_pem(pem.as_bytes());
    Ok(chain.map(|mut chain| chain.swap_remove(0)).unwrap_or_default())
}

fn issue(dir: &Path, authority: &Authority, subject: Subject) -> Result<(), Error> {
    let SecurityConfig { cert_path, key_path, .. } = config(dir, &subject.name);
    write(&cert_path, &authority.issue(subject, &key(&key_path)?)?.pem(), 0o644)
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

fn authority(dir: &Path) -> Result<Authority, Error> {
    let files = config(dir, "ca");
    let Some(pem) = read(&files.cert_path)? else {
        let created = Authority::create(key(&files.key_path)?, Validity::for_days(AUTHORITY_DAYS))?;
        write(&files.cert_path, &created.pem, 0o644)?;
        return Ok(created);
    };
    files.key_path.metadata().map_err(Error::file(&files.key_path))?;
    let key = key(&files.key_path)?;
    // While the authority is being changed, the file has two.
    for pem in pem.split_inclusive("-----END CERTIFICATE-----") {
        if let Ok(described) = CertificateInfo::from_pem(pem.as_bytes())
            && described[0].public_key == key.public_key_raw()
        {
            return Ok(Authority::load(pem, described[0].name.clone(), key)?);
        }
    }
    Err(Error::Failed(format!("{}: ca.key is not the key of ca.pem", dir.display())))
}

/// Reads the key, or creates it.
fn key(path: &Path) -> Result<KeyPair, Error> {
    if let Some(pem) = read(path)? {
        let invalid = |_| Error::Failed(format!("{}: not a PKCS #8 key in PEM", path.display()));
        return KeyPair::from_pem(&pem).map_err(invalid);
    }
    let key = security::create_key()?;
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
