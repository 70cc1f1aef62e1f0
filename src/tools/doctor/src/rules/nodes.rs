//! The advice for nodes, which run several roles at one address.
//!
//! No record says that a store is part of a node, and a node may run no other role. So in a cluster
//! with nodes, every store gets their advice. Its commands also work for a separate store.

use crate::facts::Facts;
use crate::finding::quoted;
use crate::gateways::gateways;

/// Whether some store shares its address with a scheduler or a gateway.
fn has_nodes(facts: &Facts) -> bool {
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
