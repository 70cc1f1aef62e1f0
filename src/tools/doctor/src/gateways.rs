//! The gateways of etcd's API, as the schedulers have recorded them.
//!
//! A gateway has no data, and its successor may have any address. So a silent one is no finding: it
//! gets a note, and changes no exit code.

use admin::text;
use proto::escape::show;

use crate::facts::Cluster;

/// A gateway that has not left the cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gateway {
    /// The prefix of its keys, with the command line's escapes.
    pub prefix: String,
    /// Its advertised address. If the gateway has no address to advertise, this ends with a space
    /// and a random tag.
    pub address: String,
    /// Whether it has stopped reporting to the schedulers.
    pub is_silent: bool,
}

impl Gateway {
    /// The word for its state, which scripts compare.
    pub fn state(&self) -> &'static str {
        if self.is_silent { "silent" } else { "running" }
    }
}

/// All gateways, in the order of their prefixes and addresses.
pub(crate) fn gateways(cluster: &Cluster) -> Vec<Gateway> {
    let mut all = Vec::new();
    for registered in cluster.history.registrations.iter().flat_map(|record| &record.gateways) {
        let gateway = |address: &String, is_silent| Gateway {
            prefix: show(&registered.prefix),
            address: address.clone(),
            is_silent,
        };
        all.extend(registered.running.iter().map(|address| gateway(address, false)));
        all.extend(registered.silent.iter().map(|address| gateway(address, true)));
    }
    all.sort();
    all
}

/// The addresses of the running gateways that advertise an address and are not part of a node.
pub(crate) fn separate_addresses(cluster: &Cluster) -> Vec<String> {
    let running = gateways(cluster).into_iter().filter(|gateway| !gateway.is_silent);
    let addresses = running.map(|gateway| gateway.address);
    addresses.filter(|at| !at.contains(' ') && cluster.store_at(at).is_none()).collect()
}

/// A line for each silent gateway, unless its whole node is silent: the findings report that.
pub(crate) fn silence_notes(cluster: &Cluster) -> Vec<String> {
    let all = gateways(cluster);
    let note = |Gateway { prefix, address, .. }: &Gateway| {
        let remedy = match cluster.store_at(address) {
            Some(store) if store.answer.is_err() => return None,
            Some(_) => "see the log of its node",
            None => "start it, or it is forgotten after an hour",
        };
        let running = all.iter().filter(|other| !other.is_silent && other.prefix == *prefix);
        let left = text::counted(running.count(), "gateway");
        Some(format!(
            "the gateway at {address} is silent, which leaves {left} for the prefix \
             \"{prefix}\": {remedy}"
        ))
    };
    all.iter().filter(|gateway| gateway.is_silent).filter_map(note).collect()
}
