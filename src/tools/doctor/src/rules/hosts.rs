//! Stores that share a machine, by the scheduler's rule. That may be intended, so it is no finding.

use std::collections::{BTreeMap, BTreeSet};

use admin::text;
use proto::metapb::Region;
use proto::quorum::has_majority;
use scheduler::core::{host_label, share_host};

use crate::facts::Cluster;
use crate::finding::listed;

/// A line for each host that has so many copies of a region that the others are no majority.
pub(crate) fn shared_host_notes(cluster: &Cluster) -> Vec<String> {
    let status = &cluster.summary.status;
    let mut hosts: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    let all_stores = || status.stores.iter().map(|row| &row.store);
    for store in all_stores() {
        let Some(host) = host_label(store) else { continue };
        let neighbours = all_stores().filter(|other| share_host(store, other));
        hosts.entry(host).or_default().extend(neighbours.map(|other| other.id));
    }
    let note = |(host, stores): (&str, BTreeSet<u64>)| {
        let at_risk = status.regions.iter().filter(|row| depends_on(&row.region, &stores)).count();
        (at_risk > 0).then(|| {
            format!(
                "stores {} share the host {}, whose failure would stop {}: move a store to \
                 another host, or add one there",
                listed(&stores, ", "),
                text::line(host),
                text::counted(at_risk, "region")
            )
        })
    };
    hosts.into_iter().filter(|(_, stores)| stores.len() > 1).filter_map(note).collect()
}

fn depends_on(region: &Region, stores: &BTreeSet<u64>) -> bool {
    let copies = region.peers.iter().filter(|peer| stores.contains(&peer.store_id)).count();
    copies > 1 && !has_majority(region, |peer| !stores.contains(&peer.store_id))
}
