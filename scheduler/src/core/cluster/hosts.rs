//! Decides which stores run on one machine.

use proto::metapb;

/// The label that names a store's machine.
pub(crate) const HOST_LABEL: &str = "host";

/// The name of a store's machine, if it has the label `host`.
pub fn host_label(store: &metapb::Store) -> Option<&str> {
    let label = store.labels.iter().find(|label| label.key == HOST_LABEL)?;
    (!label.value.is_empty()).then_some(&label.value)
}

/// Whether two stores are known to run on one machine.
///
/// Stores that are added to a machine get the label by themselves, and the one that has run there
/// before may lack it. Their addresses then decide. Two stores without the label count as apart,
/// so that a cluster on a single machine behaves like one on several.
pub fn share_host(one: &metapb::Store, other: &metapb::Store) -> bool {
    match (host_label(one), host_label(other)) {
        (Some(one_host), Some(other_host)) => one_host == other_host,
        (None, None) => false,
        _ => without_port(&one.address) == without_port(&other.address),
    }
}

pub(crate) fn without_port(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
