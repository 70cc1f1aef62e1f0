//! Host names, looked up so that a slow name server delays connections but does not prevent them.
//!
//! Callers have timeouts of about a second, and a name server that is down costs five. So a look-up
//! goes on after its caller has given up, and its result is kept. Each connection still asks anew,
//! and takes the kept addresses only if the answer is late.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// How long a caller waits for a new answer if an earlier one is known.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// The system asks the second name server after five seconds.
const FIRST_LOOK_UP_MAX: Duration = Duration::from_secs(6);
/// Names come from the network. Beyond this number, all are forgotten.
const NAMES_MAX: usize = 4096;

/// The names that this process has looked up.
pub(crate) static NAMES: Names = Names(Mutex::new(BTreeMap::new()));

/// The advertised address of this process, and where it listens.
static OWN_ADDRESS: OnceLock<(String, SocketAddr)> = OnceLock::new();

/// Makes this process reach its own `host:port` at its listener. That address may then be one that
/// only other machines can reach, or none. Only the first call counts.
pub fn dial_locally(address: &str, mut listening: SocketAddr) {
    match listening.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => listening.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => listening.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    if address != listening.to_string() {
        OWN_ADDRESS.get_or_init(|| (address.to_owned(), listening));
    }
}

/// The listener of this process, if [`dial_locally`] has got that address.
fn own_listener(address: &str) -> Option<SocketAddr> {
    OWN_ADDRESS.get().filter(|(own, _)| own == address).map(|(_, listening)| *listening)
}

type Answer = Result<Vec<SocketAddr>, String>;

#[derive(Default)]
struct Name {
    /// The last addresses that were found.
    known: Vec<SocketAddr>,
    /// The last look-up, which has ended if its sender is gone.
    look_up: Option<watch::Receiver<Option<Answer>>>,
}

pub(crate) struct Names(Mutex<BTreeMap<String, Name>>);

/// Waits until one of these `host:port` can be connected to without a long look-up, or none can.
/// It is meant for callers that make a single attempt.
pub async fn await_any_name(addresses: &[String]) {
    if addresses.iter().any(|address| NAMES.knows(address)) {
        return;
    }
    let mut look_ups = JoinSet::new();
    for address in addresses {
        let address = address.clone();
        look_ups.spawn(async move { NAMES.resolve(&address).await.is_ok() });
    }
    let first = async { while let Some(Ok(false)) = look_ups.join_next().await {} };
    // The attempt that follows reports a failure.
    let _ = tokio::time::timeout(FIRST_LOOK_UP_MAX, first).await;
}

impl Names {
    fn knows(&self, address: &str) -> bool {
        address.parse::<SocketAddr>().is_ok()
            || self.0.lock().get(address).is_some_and(|name| !name.known.is_empty())
    }

    /// The addresses of `host:port`.
    pub(crate) async fn resolve(&'static self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Some(known) = own_listener(address).or_else(|| address.parse().ok()) {
            return Ok(vec![known]);
        }
        let ask_system = |address: &str| Ok(address.to_socket_addrs()?.collect());
        self.resolve_with(address, ask_system).await
    }

    async fn resolve_with(
        &'static self,
        address: &str,
        ask: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let (known, mut look_up) = self.begin(address, ask);
        let answer = async {
            let answer = look_up.wait_for(Option::is_some).await.ok().and_then(|one| one.clone());
            answer.unwrap_or_else(|| Err("the look-up of the name was cancelled".to_owned()))
        };
        let answer = match known.is_empty() {
            true => answer.await,
            false => tokio::time::timeout(WAIT_MAX, answer).await.unwrap_or(Ok(known)),
        };
        answer.map_err(io::Error::other)
    }

    /// Starts a look-up unless one is under way. Returns it, and the known addresses.
    fn begin(
        &'static self,
        address: &str,
        ask: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> (Vec<SocketAddr>, watch::Receiver<Option<Answer>>) {
        let mut names = self.0.lock();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        let name = names.entry(address.to_owned()).or_default();
        name.look_up
            .take_if(|look_up| look_up.has_changed().is_err() || look_up.borrow().is_some());
        let look_up = name.look_up.get_or_insert_with(|| {
            let (sender, look_up) = watch::channel(None);
            let address = address.to_owned();
            tokio::task::spawn_blocking(move || {
                let answer = ask(&address).map_err(|error| error.to_string());
                if let Ok(found) = &answer {
                    self.0.lock().entry(address).or_default().known.clone_from(found);
                }
                sender.send_replace(Some(answer));
            });
            look_up
        });
        (name.known.clone(), look_up.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures::FutureExt;

    use super::*;

    fn at(host: u8) -> Vec<SocketAddr> {
        vec![([127, 0, 0, host], 1).into()]
    }

    #[tokio::test]
    async fn a_look_up_outlasts_its_caller_and_serves_while_the_next_is_late() {
        static NAMES: Names = Names(Mutex::new(BTreeMap::new()));
        let (first, late) = mpsc::channel();
        let given_up = NAMES.resolve_with("a:1", move |_| Ok(late.recv().unwrap()));
        assert!(given_up.now_or_never().is_none(), "the look-up is under way");
        let joined = NAMES.resolve_with("a:1", |_| panic!("a look-up is under way"));
        let (found, ()) = tokio::join!(biased; joined, async { first.send(at(1)).unwrap() });
        assert_eq!(found.unwrap(), at(1));

        let (second, late) = mpsc::channel();
        let kept = NAMES.resolve_with("a:1", move |_| Ok(late.recv().unwrap())).await;
        assert_eq!(kept.unwrap(), at(1));
        let (_, mut look_up) = NAMES.begin("a:1", |_| panic!("a look-up is under way"));
        second.send(at(2)).unwrap();
        look_up.wait_for(Option::is_some).await.unwrap();
        assert_eq!(NAMES.0.lock()["a:1"].known, at(2), "the host has moved");
    }
}
