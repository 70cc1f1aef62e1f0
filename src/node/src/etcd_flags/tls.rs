//! Translates the two sets of flags for TLS: that of clients, and that of peers.

use std::path::{Path, PathBuf};

use security::TokenText;

use super::addresses::{Placement, Url};
use super::translation::Translation;
use crate::certificates::{self, DEFAULT_DAYS};
use crate::error::Error;

const HOLDER: &str = "node";
const VALIDITY_YEARS_MAX: i64 = 100;

/// The certificate that a node issues to itself at each start, if a flag asks for that.
pub(super) struct AutomaticCertificate {
    dir: PathBuf,
    hosts: Vec<String>,
    days: u32,
    is_needed: bool,
}

impl AutomaticCertificate {
    fn assign(
        &mut self,
        translation: &mut Translation<'_>,
        [certificate, key]: [&'static str; 2],
        flag: &str,
    ) {
        let files = certificates::config(&self.dir, HOLDER);
        translation.set(certificate, files.cert_path.display().to_string(), flag);
        translation.set(key, files.key_path.display().to_string(), flag);
        self.is_needed = true;
    }

    /// Returns a warning if the earlier certificate stays: a member must start on a full disk too.
    pub(super) fn issue(&self) -> Result<Option<String>, Error> {
        if !self.is_needed {
            return Ok(None);
        }
        let has_earlier = certificates::config(&self.dir, HOLDER).cert_path.is_file();
        let issued =
            certificates::create(&self.dir, &[HOLDER], &[HOLDER], &self.hosts, self.days, |_| {});
        match issued {
            Err(error) if has_earlier => {
                Ok(Some(format!("the automatic certificate was not renewed: {error}")))
            }
            issued => issued.map(|()| None),
        }
    }
}

/// As in etcd, the scheme of a URL decides whether the flags count.
pub(super) fn translate(
    translation: &mut Translation<'_>,
    client_urls: &[Url],
    placement: &Placement,
    data_dir: &Path,
) -> Result<AutomaticCertificate, String> {
    let flags = translation.flags;
    translation.copy("tls_min_version", "tls-min-version")?;
    translation.set("cipher_suites", flags.list("cipher-suites")?, "cipher-suites");
    let years = flags.number("self-signed-cert-validity")?.unwrap_or(1);
    let mut automatic = AutomaticCertificate {
        dir: data_dir.join("certificates"),
        hosts: client_urls.iter().map(|url| url.address.host.clone()).collect(),
        days: years.clamp(1, VALIDITY_YEARS_MAX) as u32 * DEFAULT_DAYS,
        is_needed: false,
    };
    translation.set("client_cert_auth", flags.is_on("client-cert-auth")?, "client-cert-auth");
    if client_urls.iter().any(|url| url.has_tls) {
        translate_clients(translation, &mut automatic)?;
    } else if flags.text("cert-file")?.is_some() || flags.is_on("client-cert-auth")? {
        translation.warn("listen-client-urls", "no URL has https, so clients use no TLS");
    }
    let peer_url = &placement.peer_url;
    let is_alone = placement.first_members.is_alone() && placement.new_members.len() <= 1;
    let verifies_peers =
        peer_url.has_tls && translate_peers(translation, &mut automatic, is_alone)?;
    let has_token = translation.settings.origin("token_file").is_some()
        || !TokenText::from_environment().is_empty();
    if !verifies_peers && !has_token && !peer_url.address.is_loopback() {
        let warning = "whoever reaches this port can pose as a member, and so read and change all \
                       data without a password: use https and --peer-trusted-ca-file, or a \
                       firewall";
        translation.warn("listen-peer-urls", warning);
    }
    Ok(automatic)
}

fn translate_clients(
    translation: &mut Translation<'_>,
    automatic: &mut AutomaticCertificate,
) -> Result<(), String> {
    let flags = translation.flags;
    if flags.is_on("client-cert-auth")? && flags.text("trusted-ca-file")?.is_none() {
        return Err(flags.error("client-cert-auth", "it needs --trusted-ca-file"));
    }
    if flags.is_on("auto-tls")? && flags.text("cert-file")?.is_none() {
        automatic.assign(translation, ["cert_file", "key_file"], "auto-tls");
    }
    translation.copy("cert_file", "cert-file")?;
    translation.copy("key_file", "key-file")?;
    // Without an authority, etcd asks for no certificate that a list could revoke.
    if flags.text("trusted-ca-file")?.is_some() {
        translation.copy("crl_file", "client-crl-file")?;
    }
    translation.copy("trusted_ca_file", "trusted-ca-file")
}

/// Returns whether peers need a certificate of an authority.
fn translate_peers(
    translation: &mut Translation<'_>,
    automatic: &mut AutomaticCertificate,
    is_alone: bool,
) -> Result<bool, String> {
    let flags = translation.flags;
    let has_certificate = flags.text("peer-cert-file")?.is_some();
    let has_authority = flags.text("peer-trusted-ca-file")?.is_some();
    let allowed_names = flags.list("peer-cert-allowed-cn")?;
    if has_certificate && (has_authority || is_alone) {
        let trusted = if has_authority { "peer-trusted-ca-file" } else { "peer-cert-file" };
        if !has_authority {
            let warning = "the member trusts only its own certificate: give it \
                           --peer-trusted-ca-file before you add members";
            translation.warn("peer-cert-file", warning);
        }
        translation.copy("cert_path", "peer-cert-file")?;
        translation.copy("key_path", "peer-key-file")?;
        translation.copy("ca_path", trusted)?;
        translation.copy("crl_path", "peer-crl-file")?;
        translation.set("cert_allowed_cn", allowed_names, "peer-cert-allowed-cn");
        return Ok(true);
    }
    let asks_for_checks = flags.is_on("peer-client-cert-auth")? || !allowed_names.is_empty();
    if has_certificate || has_authority || asks_for_checks || !flags.is_on("peer-auto-tls")? {
        let reason = "https needs --peer-cert-file, --peer-key-file and --peer-trusted-ca-file, \
                      which may be the system's file of authorities, or else --peer-auto-tls \
                      alone, which verifies nobody";
        return Err(flags.error("listen-peer-urls", reason));
    }
    automatic.assign(translation, ["cert_path", "key_path"], "peer-auto-tls");
    translation.set("verify_peers", false, "peer-auto-tls");
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_failed_renewal_keeps_the_certificate_and_does_not_block_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let automatic = AutomaticCertificate {
            dir: dir.path().to_owned(),
            hosts: Vec::new(),
            days: DEFAULT_DAYS,
            is_needed: true,
        };
        let path = certificates::config(dir.path(), HOLDER).cert_path;
        let draft = path.with_extension(format!("new-{}", std::process::id()));

        // A directory in the place of the draft makes the write fail.
        fs::create_dir(&draft).unwrap();
        let failed = automatic.issue().unwrap_err();
        assert!(
            matches!(&failed, Error::Io { context, .. } if context.contains(HOLDER)),
            "{failed}"
        );
        fs::remove_dir(&draft).unwrap();
        assert_eq!(automatic.issue().unwrap(), None);
        let first = fs::read(&path).unwrap();

        fs::create_dir(&draft).unwrap();
        assert!(automatic.issue().unwrap().is_some());
        assert_eq!(fs::read(&path).unwrap(), first);
        fs::remove_dir(&draft).unwrap();

        fs::write(&draft, "left by a process that was killed").unwrap();
        assert_eq!(automatic.issue().unwrap(), None);
        assert_ne!(fs::read(&path).unwrap(), first);
    }
}
