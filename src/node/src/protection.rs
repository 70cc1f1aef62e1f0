//! Refuses to start a server that would serve everybody, unless its operator has chosen that.
//!
//! - A main port beyond loopback must require verified certificates.
//! - A directory that has had a token or certificates gets a mark, and needs them from then on.
//!
//! A server with etcd's flags keeps etcd's defaults, so only a token counts for it. A separate
//! gateway may be open if it reaches its cluster over the network in plaintext, because the
//! operator has then opened that cluster. The gateway itself checks the callers of its further
//! ports (`src/etcd/src/server/credentials.rs`).

use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use security::{Address, Security, TOKEN_VARIABLE, host_port};
use slog::{Logger, warn};

use crate::error::Error;
use crate::private_dir;

const MARK_FILE: &str = "requires_tls";
/// The directory of a store or scheduler, and those of both roles within that of a node.
const ROLE_DIRS: [&str; 3] = ["", "store", "scheduler"];

settings::declare! {
    /// Whether the operator allows a server to be open to everybody.
    #[derive(Clone, Debug)]
    pub struct Protection {
        /// Whether callers beyond loopback are served without a certificate or password, so that
        /// everybody can read and delete all data; also lets a directory that has had a token or
        /// certificates start without them.
        insecure: bool = false;
    }
}

impl Protection {
    /// Refuses to expose a server that listens on `addr`, and protects its directory.
    pub(crate) fn check(
        &self,
        addr: &str,
        security: &Security,
        dir: &Path,
        log: &Logger,
    ) -> Result<(), Error> {
        self.check_address(addr, security)?;
        self.check_directory(dir, security)?;
        create_directory(dir, security.has_authorities(), log)
    }

    /// Like [`Protection::check`], for a node whose operator chooses its ports and their
    /// certificates with etcd's flags.
    pub(crate) fn check_as_etcd(
        &self,
        security: &Security,
        dir: &Path,
        log: &Logger,
    ) -> Result<(), Error> {
        self.check_directory(dir, security)?;
        create_directory(dir, security.has_token(), log)
    }

    /// Whether a separate gateway may serve everybody.
    pub(crate) fn opens_gateway(&self, security: &Security, schedulers: &[String]) -> bool {
        // A connection to 0.0.0.0 arrives at loopback. Names of loopback are always found.
        let mut called = schedulers.iter().flat_map(|url| ips_of(&host_port(url)));
        let is_local = called.any(|ip| ip.is_loopback() || ip.is_unspecified());
        self.insecure || (security.accepts_plaintext() && !is_local)
    }

    pub(crate) fn check_address(&self, addr: &str, security: &Security) -> Result<(), Error> {
        let requires_certificates = security.has_authorities() && !security.accepts_plaintext();
        if self.insecure || requires_certificates || listens_on_loopback(addr) {
            return Ok(());
        }
        let protection = if security.has_authorities() {
            "require TLS, with --tls-mode require".to_owned()
        } else if security.is_enabled() {
            "check certificates, with --verify-peers true and a token or --ca-path".to_owned()
        } else {
            format!(
                "give all servers the same token: `flotilla token create` prints one, for \
                 {TOKEN_VARIABLE} or a --token-file"
            )
        };
        Err(Error::Invalid(format!(
            "without protection, whoever reaches {addr} could read and delete all data. Either\n  \
             - {protection}; or\n  \
             - allow that, if only trusted machines reach this one: --insecure, or \
             FLOTILLA_INSECURE=true"
        )))
    }

    fn check_directory(&self, dir: &Path, security: &Security) -> Result<(), Error> {
        if self.insecure || security.has_authorities() {
            return Ok(());
        }
        let Some(mark) = find_mark(dir) else { return Ok(()) };
        Err(Error::Invalid(format!(
            "a token or certificates have protected the data in {}, but this server has neither. \
             Either\n  \
             - give it its certificates, or the token in {TOKEN_VARIABLE} or --token-file; or\n  \
             - serve the data to everybody who reaches the server: --insecure, or \
             FLOTILLA_INSECURE=true, or for good by deleting {}",
            dir.display(),
            mark.display()
        )))
    }
}

fn create_directory(dir: &Path, is_protected: bool, log: &Logger) -> Result<(), Error> {
    private_dir::create(dir)?;
    if !is_protected || find_mark(dir).is_some() {
        return Ok(());
    }
    match write_mark(dir) {
        // A server must run on a full disk too. Its next start tries again.
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            warn!(log, "cannot record that the directory requires TLS"; "reason" => %error);
            Ok(())
        }
        outcome => outcome.map_err(Error::file(dir)),
    }
}

fn write_mark(dir: &Path) -> io::Result<()> {
    File::create(dir.join(MARK_FILE))?;
    File::open(dir)?.sync_all()
}

/// The mark of a node also counts for the directories of its roles, and the reverse, because a
/// separate server can take such a directory.
fn find_mark(dir: &Path) -> Option<PathBuf> {
    let is_of_role = ROLE_DIRS[1..].iter().any(|role| dir.ends_with(role));
    let of_node = dir.parent().filter(|_| is_of_role).map(Path::to_owned);
    let places = ROLE_DIRS.iter().map(|role| dir.join(role)).chain(of_node);
    places.map(|place| place.join(MARK_FILE)).find(|mark| mark.exists())
}

fn listens_on_loopback(addr: &str) -> bool {
    let ips = ips_of(addr);
    !ips.is_empty() && ips.iter().all(IpAddr::is_loopback)
}

/// The addresses of the host in `host:port`; none if it cannot be looked up.
fn ips_of(addr: &str) -> Vec<IpAddr> {
    let Ok(Address { host, port }) = Address::parse_listening(addr) else { return Vec::new() };
    let found = (host, port).to_socket_addrs().into_iter().flatten();
    found.map(|address| address.ip().to_canonical()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_does_not_open_a_cluster_at_loopback() {
        let is_open = |scheduler: &str| {
            Protection::default().opens_gateway(&Security::default(), &[scheduler.to_owned()])
        };
        assert!(!is_open("http://127.0.0.1:2379") && !is_open("0.0.0.0:2379"));
        assert!(is_open("192.0.2.1:2379"));
    }
}
