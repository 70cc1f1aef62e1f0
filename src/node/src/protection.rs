//! Keeps a server from listening beyond loopback in plaintext, unless its operator has chosen that.
//!
//! An upgrade must cause no outage, so a directory of an earlier release stays open as long as it
//! is used that way. All other directories get a mark.
//!
//! A gateway has no directory. It may be open if it reaches its cluster over the network in
//! plaintext, because the operator has then opened that cluster.

use std::fs::File;
use std::future::pending;
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

use futures::future::BoxFuture;
use security::{Address, Security, TOKEN_VARIABLE, host_port};

use crate::error::Error;
use crate::private_dir;

const MARK_FILE: &str = "closed_by_default";
/// The directory of a store or scheduler, and those of both roles within that of a node.
const ROLE_DIRS: [&str; 3] = ["", "store", "scheduler"];
/// A directory of an earlier release is marked when its server has run for this long. A mistaken
/// start beside the real server has failed by then, and must not close the directory to that one.
const MARK_DELAY: Duration = Duration::from_secs(5);

settings::declare! {
    /// Whether the operator allows a server to be open to the network.
    #[derive(Clone, Debug)]
    pub struct Protection {
        /// Whether a server without a token or certificates may listen beyond loopback, where
        /// everybody can then read and delete all data.
        insecure: bool = false;
    }
}

impl Protection {
    /// Refuses to expose a server that listens on `addr`, and marks its directory. Returns the
    /// signal `stop`, which may still have to do the marking while the server awaits it.
    pub(crate) fn check(
        &self,
        addr: &str,
        security: &Security,
        dir: &Path,
        stop: BoxFuture<'static, ()>,
    ) -> Result<BoxFuture<'static, ()>, Error> {
        let is_exposed = security.accepts_plaintext() && !listens_on_loopback(addr);
        let is_used = ROLE_DIRS.iter().any(|role| dir.join(role).join("db/CURRENT").exists());
        let is_of_earlier_release = is_used && !is_marked(dir);
        if is_of_earlier_release {
            return Ok(if is_exposed { stop } else { mark_while_running(dir, stop) });
        }
        if is_exposed {
            self.require_choice(addr, security)?;
        }
        if !is_marked(dir) {
            private_dir::create(dir)?;
            mark(dir).map_err(Error::file(dir))?;
        }
        Ok(stop)
    }

    /// Refuses to expose a gateway, unless all its schedulers are beyond loopback too.
    pub(crate) fn check_gateway(
        &self,
        addr: &str,
        security: &Security,
        schedulers: &[String],
    ) -> Result<(), Error> {
        // A connection to 0.0.0.0 arrives at loopback. Names of loopback are always found.
        let mut called = schedulers.iter().flat_map(|url| ips_of(&host_port(url)));
        let may_be_closed = called.any(|ip| ip.is_loopback() || ip.is_unspecified());
        if may_be_closed && !listens_on_loopback(addr) {
            self.require_choice(addr, security)?;
        }
        Ok(())
    }

    /// A `tls_mode` that accepts plaintext is a choice too.
    fn require_choice(&self, addr: &str, security: &Security) -> Result<(), Error> {
        if self.insecure || security.is_enabled() {
            return Ok(());
        }
        Err(Error::Invalid(format!(
            "without protection, whoever reaches {addr} could read and delete all data. Either\n  \
             - give all servers the same token: `flotilla token create` prints one, for \
             {TOKEN_VARIABLE} or a --token-file; or\n  \
             - allow plaintext, if only trusted machines reach this one: --insecure, or \
             FLOTILLA_INSECURE=true"
        )))
    }
}

fn mark(dir: &Path) -> io::Result<()> {
    File::create(dir.join(MARK_FILE))?;
    File::open(dir)?.sync_all()
}

fn mark_while_running(dir: &Path, stop: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
    let dir = dir.to_owned();
    let marking = async {
        tokio::time::sleep(MARK_DELAY).await;
        // A server must run on a full disk too. Its next start tries again.
        let _ = tokio::task::spawn_blocking(move || mark(&dir)).await;
        pending().await
    };
    Box::pin(async {
        tokio::select! {
            () = stop => {}
            () = marking => {}
        }
    })
}

/// The mark of a node also counts for the directories of its roles, and the reverse, because a
/// separate server can take such a directory.
fn is_marked(dir: &Path) -> bool {
    let is_of_role = ROLE_DIRS[1..].iter().any(|role| dir.ends_with(role));
    let of_node = dir.parent().filter(|_| is_of_role).map(Path::to_owned);
    let mut places = ROLE_DIRS.iter().map(|role| dir.join(role)).chain(of_node);
    places.any(|place| place.join(MARK_FILE).exists())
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
    use std::fs;

    use super::*;

    const OPEN: &str = "0.0.0.0:1";
    const LOOPBACK: &str = "localhost:1";

    fn check(addr: &str, insecure: bool, dir: &Path) -> Result<BoxFuture<'static, ()>, Error> {
        Protection { insecure }.check(addr, &Security::default(), dir, Box::pin(pending()))
    }

    fn starts(addr: &str, insecure: bool, dir: &Path) -> bool {
        match check(addr, insecure, dir) {
            Ok(_) => true,
            Err(Error::Invalid(reason)) if reason.contains("--insecure") => false,
            Err(other) => panic!("{other}"),
        }
    }

    fn add_data(role_dir: &Path) {
        fs::create_dir_all(role_dir.join("db")).unwrap();
        fs::write(role_dir.join("db/CURRENT"), "").unwrap();
    }

    #[test]
    fn a_new_directory_needs_the_choice_at_every_start() {
        for (first_addr, insecure) in [(LOOPBACK, false), (OPEN, true)] {
            let dir = tempfile::tempdir().unwrap();
            assert!(!starts(OPEN, false, dir.path()));
            assert!(starts(first_addr, insecure, dir.path()));
            add_data(&dir.path().join("store"));
            assert!(!starts(OPEN, false, dir.path()));
            assert!(!starts(OPEN, false, &dir.path().join("store")));
            assert!(starts(OPEN, true, dir.path()));
        }
    }

    #[tokio::test]
    async fn a_directory_of_an_earlier_release_stays_open_until_it_has_run_closed() {
        let dirs = ROLE_DIRS.map(|role| {
            let dir = tempfile::tempdir().unwrap();
            add_data(&dir.path().join(role));
            for addr in [OPEN, LOOPBACK, OPEN] {
                assert!(starts(addr, false, dir.path()), "a start that fails changes nothing");
            }
            dir
        });
        let dir = dirs[0].path();
        let _running = tokio::spawn(check(LOOPBACK, false, dir).unwrap());
        let closing = async {
            while starts(OPEN, false, dir) {
                tokio::time::sleep(MARK_DELAY / 50).await;
            }
        };
        tokio::time::timeout(20 * MARK_DELAY, closing).await.expect("it is closed");
    }

    #[test]
    fn a_gateway_does_not_open_a_cluster_at_loopback() {
        let check = |addr, scheduler: &str| {
            Protection::default().check_gateway(addr, &Security::default(), &[scheduler.to_owned()])
        };
        for scheduler in ["http://127.0.0.1:2379", "0.0.0.0:2379"] {
            assert!(matches!(check(OPEN, scheduler), Err(Error::Invalid(_))), "{scheduler}");
        }
        check(LOOPBACK, "127.0.0.1:2379").unwrap();
        check(OPEN, "192.0.2.1:2379").unwrap();
    }
}
