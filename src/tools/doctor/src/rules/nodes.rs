//! The advice for nodes, which run several roles at one address.
//!
//! The records of nodes are unavailable without a leading scheduler, and a node may run no other
//! role than its store. So in a cluster with nodes, every store gets their advice. Its commands
//! also work for a separate store.

use crate::facts::{Facts, Server};
use crate::finding::{Finding, Rule, joined, quoted};
use crate::gateways::gateways;

/// The remedy for a cluster of nodes that lacks a majority of its schedulers or of some region.
pub(super) const MAJORITY_REMEDY: &str = "start the missing nodes, and let them reach each other; \
    only if they are lost for good, run `flotilla recover`, with a surviving node as its endpoint";

/// The finding if only empty nodes answer. If a node with data answers, the cluster is not new.
pub(super) fn only_empty_nodes(facts: &Facts) -> Option<Finding> {
    let answering: Vec<&Server> = facts.schedulers.iter().filter(|it| it.answer.is_ok()).collect();
    let is_only_empty = !answering.is_empty() && answering.iter().all(|node| node.awaits_cluster());
    let describe =
        |node: &&Server| format!("the node at {} is empty, and waits for a cluster", node.address);
    (is_only_empty && facts.cluster.is_err()).then(|| Finding {
        rule: Rule::NoRegions,
        store: None,
        what: joined(answering.iter().map(describe), "; "),
        age_ms: None,
        why: "nothing can be read or written",
        remedy: "start the other nodes, or run `flotilla init` if this is a new cluster".to_owned(),
        next: "status".to_owned(),
    })
}

/// Whether some store shares its address with a scheduler or a gateway.
pub(super) fn has_nodes(facts: &Facts) -> bool {
    let has_store = |address: &str| facts.stores().any(|store| store.address == address);
    facts.schedulers.iter().any(|scheduler| facts.store_beside(scheduler).is_some())
        || facts.cluster.iter().flat_map(gateways).any(|gateway| has_store(&gateway.address))
}

/// What to do about the node at `address`; `None` unless that is a node which does not answer.
pub(super) fn remedy(facts: &Facts, address: &str) -> Option<String> {
    let mut stores = facts.stores().filter(|store| store.address == address).peekable();
    // The commands would also remove a new store that has taken over the address.
    let is_silent = stores.peek().is_some() && stores.all(|store| store.answer.is_err());
    if address.is_empty() || !is_silent || !has_nodes(facts) {
        return None;
    }
    if facts.cluster.is_err() {
        return Some(
            "start the node; without a leading scheduler it cannot be replaced".to_owned(),
        );
    }
    let running = facts.schedulers.iter().find(|scheduler| scheduler.answer.is_ok())?;
    let running = quoted(&facts.advertised_address(running));
    let lost = quoted(address);
    Some(format!(
        "start the node, with `--join {running}` if its disk is empty; if it is lost for good, run \
         `flotilla node --addr NEW_ADDRESS --join {running} --replace {lost}` on a new machine, or \
         `flotilla node remove {lost}`"
    ))
}
