//! The address that a store registers if it listens on all interfaces (`0.0.0.0`, `[::]`): the one
//! from which it reaches the schedulers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use security::is_unspecified;
use tokio::net::{UdpSocket, lookup_host};

use super::RunError;
use crate::config::Config;

/// Refuses an address at which nobody would accept this store's certificate.
pub(super) fn check(config: &Config, address: &str) -> Result<(), RunError> {
    match config.security.check_own_address(address) {
        Err(error) if !is_unspecified(address) => Err(RunError::Refused(format!(
            "{error}; set advertise_addr, or create a certificate for this host"
        ))),
        _ => Ok(()),
    }
}

/// The address to register. Waits while there is no route to any scheduler, as when the machine has
/// just started.
pub(super) async fn wait(config: &Config, listening: SocketAddr, log: &slog::Logger) -> String {
    loop {
        let address = resolve(config, listening, log).await.advertise_addr;
        if !is_unspecified(&address) {
            return address;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

/// The settings with an `advertise_addr` for a store that listens on `listening`. Without a route
/// to a scheduler the address stays unspecified.
pub(super) async fn resolve(config: &Config, listening: SocketAddr, log: &slog::Logger) -> Config {
    let mut advertised = config.advertised(listening);
    if is_unspecified(&advertised) {
        let mut own = Vec::new();
        for scheduler in &config.schedulers {
            if let Some(address) = own_address(scheduler, listening).await {
                own.push(address);
            }
        }
        let chosen = choose(&advertised, &own);
        if let Some(address) = chosen {
            advertised = address.to_string();
        }
        if chosen.is_none_or(|address| address.ip().is_loopback()) {
            slog::warn!(log, "only this machine can reach the store: set advertise_addr to its \
                address for others"; "address" => &advertised);
        }
    }
    Config { advertise_addr: advertised, ..config.clone() }
}

/// The address to register instead of `unspecified`: the first of `own` that is valid on other
/// machines, else a loopback address, which serves a cluster on one machine.
fn choose(unspecified: &str, own: &[IpAddr]) -> Option<SocketAddr> {
    let (_, port) = unspecified.rsplit_once(':')?;
    let ip = own.iter().find(|ip| !ip.is_loopback()).or(own.first())?;
    Some(SocketAddr::new(*ip, port.parse().ok()?))
}

/// The address of this machine that its packets to `scheduler` have. `None`: the name is unknown,
/// or there is no route.
async fn own_address(scheduler: &str, listening: SocketAddr) -> Option<IpAddr> {
    let bare = scheduler.split_once("://").map_or(scheduler, |(_, bare)| bare);
    for remote in lookup_host(bare.trim_end_matches('/')).await.ok()? {
        let any: IpAddr = match remote {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) if listening.is_ipv4() => continue,
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let Ok(socket) = UdpSocket::bind((any, 0)).await else { continue };
        // Sends nothing: it only looks up the route.
        if socket.connect(remote).await.is_ok()
            && let Ok(own) = socket.local_addr()
        {
            return Some(own.ip());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(addr: &str, advertise_addr: &str, schedulers: &[&str]) -> String {
        let config = Config {
            advertise_addr: advertise_addr.to_owned(),
            schedulers: schedulers.iter().map(|address| (*address).to_owned()).collect(),
            ..Config::default()
        };
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(resolve(&config, addr.parse().unwrap(), &log)).advertise_addr
    }

    #[test]
    fn an_address_valid_on_other_machines_is_preferred() {
        let chosen = |own: &[&str]| {
            let own: Vec<IpAddr> = own.iter().map(|ip| ip.parse().unwrap()).collect();
            choose("0.0.0.0:20160", &own).map(|address| address.to_string())
        };
        assert_eq!(chosen(&["127.0.0.1", "10.0.0.7"]).as_deref(), Some("10.0.0.7:20160"));
        assert_eq!(chosen(&["127.0.0.1"]).as_deref(), Some("127.0.0.1:20160"));
        assert_eq!(chosen(&["fd00::7"]).as_deref(), Some("[fd00::7]:20160"));
        assert_eq!(chosen(&[]), None);
    }

    #[test]
    fn only_an_address_of_all_interfaces_is_replaced() {
        let local = &["http://127.0.0.1:2379/"];
        assert_eq!(resolved("127.0.0.1:5", "", local), "127.0.0.1:5");
        assert_eq!(resolved("0.0.0.0:5", "db1:6", local), "db1:6");
        assert_eq!(resolved("0.0.0.0:5", "", local), "127.0.0.1:5");
        assert_eq!(resolved("127.0.0.1:5", "0.0.0.0:6", local), "127.0.0.1:6");
        assert_eq!(resolved("0.0.0.0:5", "", &["[::1]:2379"]), "0.0.0.0:5", "not on IPv6");
    }

    #[tokio::test]
    async fn without_a_route_nothing_is_registered() {
        let config = Config { schedulers: vec!["no-port".to_owned()], ..Config::default() };
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let resolving = wait(&config, "0.0.0.0:5".parse().unwrap(), &log);
        let resolved = tokio::time::timeout(Duration::from_millis(100), resolving).await;
        assert!(matches!(resolved, Err(tokio::time::error::Elapsed { .. })));
    }
}
