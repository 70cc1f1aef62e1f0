//! The address of a node, and its name.
//!
//! Unless the name is given, it is derived from the node's first address. It must outlast a change
//! of that address, so the file `name` keeps it. That is also the name of the node's scheduler.

use std::net::SocketAddr;

use security::{Address, interface_to};
use tokio::net::{UdpSocket, lookup_host};

use super::own_settings::{NodeSettings, Peer, is_name};
use super::state::write_line;
use crate::error::Error;

const NAME_FILE: &str = "name";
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

/// The members that the settings name, with this node.
pub(super) fn first_members(settings: &NodeSettings, own: &Address) -> Result<Vec<Peer>, Error> {
    let members = peers(settings);
    if members.iter().any(|peer| peer.address == *own) {
        return Ok(members);
    }
    if members.is_empty() || !settings.join.is_empty() {
        let name = Some(settings.name.as_str()).filter(|name| !name.is_empty());
        return Ok(vec![Peer::named(name.unwrap_or_default(), own.clone())]);
    }
    Err(Error::Invalid(format!(
        "setting `peers` lacks this node's address {own}: set --addr to one of its entries, or add \
         this node to a running cluster with --join"
    )))
}

/// The name of a node that would otherwise be called `derived`. `is_used` tells whether the
/// directory has the data of a role.
pub(super) fn name(settings: &NodeSettings, derived: &str, is_used: bool) -> Result<String, Error> {
    let given = Some(settings.name.clone()).filter(|name| !name.is_empty());
    if let Some(kept) = kept_name(settings).filter(|_| is_used) {
        return Ok(given.unwrap_or(kept));
    }
    let name = given.unwrap_or_else(|| derived.to_owned());
    keep_name(settings, &name)?;
    Ok(name)
}

fn kept_name(settings: &NodeSettings) -> Option<String> {
    let text = std::fs::read_to_string(settings.data_dir.join(NAME_FILE)).ok()?;
    Some(text.trim().to_owned()).filter(|name| is_name(name))
}

pub(super) fn keep_name(settings: &NodeSettings, name: &str) -> Result<(), Error> {
    match kept_name(settings).is_some_and(|kept| kept == name) {
        true => Ok(()),
        false => write_line(&settings.data_dir, NAME_FILE, name),
    }
}
