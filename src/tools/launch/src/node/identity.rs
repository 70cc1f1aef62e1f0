//! The address of a node, and the name of its scheduler.
//!
//! The name is derived from the node's first address. It must outlast a change of that address, so
//! a node that has no `peers` keeps it in the file `name`.

use std::io::Write;
use std::net::SocketAddr;

use security::{Address, interface_to};
use tokio::net::{UdpSocket, lookup_host};

use super::own_settings::{NodeSettings, Peer};
use crate::error::Error;

/// These addresses are reserved for documentation, so only the default routes lead to them.
const BEYOND_DEFAULT_ROUTES: [&str; 2] = ["192.0.2.1:9", "[2001:db8::1]:9"];

/// The entries of valid settings.
fn peers(settings: &NodeSettings) -> Vec<Peer> {
    settings.peers.iter().flat_map(|entry| Peer::parse(entry)).collect()
}

/// The address at which others reach a node that listens on `bound`.
pub(super) async fn own_address(
    settings: &NodeSettings,
    bound: SocketAddr,
) -> Result<Address, Error> {
    if !settings.advertise_addr.is_empty() {
        return Address::parse(&settings.advertise_addr).map_err(Error::failed);
    }
    let listening = Address::parse_listening(&settings.addr).map_err(Error::failed)?;
    let listening = Address { port: bound.port(), ..listening };
    let peers = peers(settings);
    if peers.iter().any(|peer| peer.address == listening) {
        return Ok(listening);
    }
    for Peer { address, .. } in peers {
        if leads_to(&address, bound).await {
            return Ok(address);
        }
    }
    if !listening.is_unspecified() {
        return Ok(listening);
    }
    let others = [&settings.join[..], &BEYOND_DEFAULT_ROUTES.map(str::to_owned)].concat();
    Ok(match interface_to(&others, bound.ip()).await {
        Some(ip) => Address { host: ip.to_string(), ..listening },
        None => listening.connectable(),
    })
}

/// Whether a connection to `address` arrives at the socket `bound` of this machine.
async fn leads_to(address: &Address, bound: SocketAddr) -> bool {
    for found in lookup_host(address.to_string()).await.into_iter().flatten() {
        let may_be_own = bound.ip().is_unspecified() && found.port() == bound.port();
        if found == bound || (may_be_own && UdpSocket::bind((found.ip(), 0)).await.is_ok()) {
            return true;
        }
    }
    false
}

/// The name of the node's scheduler, and the members that its settings name, with itself.
pub(super) fn first_members(
    settings: &NodeSettings,
    own: &Address,
) -> Result<(String, Vec<Peer>), Error> {
    let mut members = peers(settings);
    let is_listed = members.iter().any(|peer| peer.address == *own);
    if !is_listed && (members.is_empty() || !settings.join.is_empty()) {
        members = vec![Peer::at(own.clone())];
    }
    let Some(member) = members.iter_mut().find(|peer| peer.address == *own) else {
        return Err(Error::Invalid(format!(
            "setting `peers` lacks this node's address {own}: set --addr to one of its entries, \
             or add this node to a running cluster with --join"
        )));
    };
    let file = settings.data_dir.join("name");
    match std::fs::read_to_string(&file) {
        Ok(kept) if settings.scheduler_dir().exists() => kept.trim().clone_into(&mut member.name),
        Err(_) if is_listed => {}
        _ => {
            let keep = || {
                std::fs::create_dir_all(&settings.data_dir)?;
                let mut file = std::fs::File::create(&file)?;
                writeln!(file, "{}", member.name)?;
                file.sync_all()
            };
            keep().map_err(Error::file(&file))?;
        }
    }
    Ok((member.name.clone(), members))
}
