//! Tells the operator what to do when the first members get no cluster that serves. Their
//! directories or flags may then disagree, which no member can mend alone.

use admin::nodes::control::Control;
use admin::nodes::founding::Contacts;
use proto::internalpb::NodeDescription;

use super::member_dir;
use super::shared::Node;

const AFTER_REPLACEMENT: &str = "this member has begun anew with the data of etcd, and all others \
    must too. If etcd has run again or was restored on only some members: stop all, move \
    everything but `member` out of their data directories, rename the data directories of the \
    others, and start all";

/// Asks the nodes of the command line, and returns advice about what may be in the way.
pub(super) async fn advice(node: &Node) -> Vec<String> {
    let options = &node.options;
    let mut advice = Vec::new();
    if options.etcd_data.is_some() && member_dir::has_replaced_cluster(&options.node.data_dir) {
        advice.push(AFTER_REPLACEMENT.to_owned());
    }
    if node.store.borrow().is_some() {
        return advice;
    }
    for address in options.listed().iter().filter(|other| *other != options.address()) {
        let description = Control { address, security: node.security() }.describe().await;
        if let Ok(Some(other)) = description {
            advice.extend(advice_about(node, address, &other));
        }
    }
    advice
}

fn advice_about(node: &Node, address: &str, other: &NodeDescription) -> Option<String> {
    let other_data = other.etcd_data?;
    let only_joins = node.options.contacts() == Contacts::Join;
    match node.options.etcd_data {
        None if only_joins && other.store_id == 0 => Some(format!(
            "the member at {address} has data of etcd, and founds a new cluster for them. If etcd \
             lists this member too, start it with --initial-cluster-state new"
        )),
        Some(own_data) if own_data.members_hash != other_data.members_hash => Some(format!(
            "the member at {address} lists other members than this one: run etcd on all members \
             until they have caught up, and then change the binary again"
        )),
        _ => None,
    }
}
