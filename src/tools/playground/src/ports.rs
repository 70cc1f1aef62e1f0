//! Chooses the ports of a playground.

use std::net::{Ipv4Addr, TcpListener};

use node::{Error, Notify};
use tokio::net::TcpSocket;

use super::options::Counts;

/// Default port of a node or a scheduler.
pub const SCHEDULER_PORT: u16 = 2379;
/// Default port of a store.
const STORE_PORT: u16 = 20160;
/// Default port of a gateway.
const GATEWAY_PORT: u16 = 23790;

/// The port of each process.
#[derive(Debug)]
pub(crate) struct Ports {
    /// The ports of the nodes, or of the schedulers.
    pub(crate) endpoints: Vec<u16>,
    pub(crate) stores: Vec<u16>,
    pub(crate) gateways: Vec<u16>,
    /// Sockets that are bound to the ports, but do not listen. Linux lets a server listen on such a
    /// port, and gives it to nobody who asks for a free one: neither before the server has started,
    /// nor after it was killed.
    _reserved: Vec<TcpSocket>,
}

impl Ports {
    /// With `first`, consecutive ports from there, which must be free; 0 means any free ports.
    /// Without it, the default ports, or any free ones if one of those is in use.
    pub(crate) fn choose(
        first: Option<u16>,
        counts: Counts,
        notify: Notify,
    ) -> Result<Ports, Error> {
        match first {
            Some(0) => Ports::any_free(counts),
            Some(first) => {
                let schedulers = u16::try_from(counts.schedulers).unwrap_or(u16::MAX);
                let first_store = first.saturating_add(schedulers);
                let stores = u16::try_from(counts.stores).unwrap_or(u16::MAX);
                let firsts = [first, first_store, first_store.saturating_add(stores)];
                let ports = Ports::consecutive(firsts, counts)?;
                match ports.first_in_use() {
                    None => Ok(ports),
                    Some(port) => Err(Error::Invalid(format!("port {port} is in use"))),
                }
            }
            None => {
                let ports = Ports::consecutive([SCHEDULER_PORT, STORE_PORT, GATEWAY_PORT], counts)?;
                match ports.first_in_use() {
                    None => Ok(ports),
                    Some(port) => {
                        notify(&format!("port {port} is in use: using other free ports"));
                        Ports::any_free(counts)
                    }
                }
            }
        }
    }

    fn consecutive(
        [first_endpoint, first_store, first_gateway]: [u16; 3],
        counts: Counts,
    ) -> Result<Ports, Error> {
        let take = |first: u16, count: usize| {
            if usize::from(first) + count > usize::from(u16::MAX) {
                return Err(Error::Invalid(format!("there are no {count} ports from {first} on")));
            }
            Ok((first..u16::MAX).take(count).collect())
        };
        Ok(Ports {
            endpoints: take(first_endpoint, counts.nodes + counts.schedulers)?,
            stores: take(first_store, counts.stores)?,
            gateways: take(first_gateway, counts.gateways)?,
            _reserved: Vec::new(),
        })
    }

    /// Free ports chosen by the system.
    fn any_free(counts: Counts) -> Result<Ports, Error> {
        let reserve = |_| -> std::io::Result<(u16, TcpSocket)> {
            let socket = TcpSocket::new_v4()?;
            socket.set_reuseaddr(true)?;
            socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
            Ok((socket.local_addr()?.port(), socket))
        };
        let endpoint_count = counts.nodes + counts.schedulers;
        let all: Result<(Vec<_>, Vec<_>), _> =
            (0..endpoint_count + counts.stores + counts.gateways).map(reserve).collect();
        let (mut endpoints, sockets) = all.map_err(Error::io("no free port"))?;
        let mut stores = endpoints.split_off(endpoint_count);
        let gateways = stores.split_off(counts.stores);
        let _reserved = if cfg!(target_os = "linux") { sockets } else { Vec::new() };
        Ok(Ports { endpoints, stores, gateways, _reserved })
    }

    fn first_in_use(&self) -> Option<u16> {
        self.all().find(|port| TcpListener::bind(("127.0.0.1", *port)).is_err())
    }

    fn all(&self) -> impl Iterator<Item = u16> {
        self.endpoints.iter().chain(&self.stores).chain(&self.gateways).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn playgrounds_that_start_together_get_different_ports() {
        let counts = Counts { nodes: 0, schedulers: 5, stores: 13, gateways: 2 };
        let chosen: Vec<_> =
            (0..25).map(|_| Ports::choose(Some(0), counts, |_| {}).unwrap()).collect();
        let all: std::collections::BTreeSet<u16> = chosen.iter().flat_map(Ports::all).collect();
        assert_eq!(all.len(), 500);
        assert_eq!(chosen[0].first_in_use(), None, "servers can listen");
    }

    #[test]
    fn free_ports_differ_and_a_port_in_use_is_an_error() {
        let counts = Counts { nodes: 0, schedulers: 3, stores: 4, gateways: 1 };
        let ports = Ports::choose(Some(0), counts, |_| {}).unwrap();
        let mut all: Vec<u16> = ports.all().collect();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 8);

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let in_use = listener.local_addr().unwrap().port();
        assert!(matches!(Ports::choose(Some(in_use), counts, |_| {}), Err(Error::Invalid(_))));
        let nodes = Counts { nodes: 7, ..Counts::default() };
        for (counts, expected) in [(counts, "4 ports from 65533"), (nodes, "7 ports from 65530")] {
            let error = Ports::choose(Some(65_530), counts, |_| {}).unwrap_err();
            assert_eq!(error.to_string(), format!("there are no {expected} on"));
        }
    }
}
