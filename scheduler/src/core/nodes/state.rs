//! The records of the nodes, and what only the current leader knows of them.

use std::collections::BTreeMap;

use proto::internalpb::{NodeRecord, NodeRecords};

/// A report counts for this long. Nodes send one at least every second.
pub(super) const REPORT_LIFE_MS: u64 = 3000;
/// This id stands for a scheduler of another group in a node's directory.
pub(super) const FOREIGN_MEMBER: u64 = u64::MAX;

/// What a leader knows of the nodes.
#[derive(Debug, Default)]
pub(crate) struct Nodes {
    pub(crate) records: NodeRecords,
    /// The last report of each node to this leader, by the id of its store.
    pub(super) contacts: BTreeMap<u64, Contact>,
    /// When each member of the group was last active, or first seen by this leader.
    pub(super) member_heard_ms: BTreeMap<u64, u64>,
}

/// The last report of a node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Contact {
    pub(super) heard_ms: u64,
    /// The id of the scheduler in the node's directory: 0 if there is none, and [`FOREIGN_MEMBER`]
    /// if it belongs to another group.
    pub(super) member_id: u64,
    /// Whether it has been told to join, and has no id yet.
    pub(super) is_joining: bool,
    /// How often its scheduler was given up while it joined.
    pub(super) failed_joins: u32,
    /// Before this time, a better spread of the group is no reason to invite the node.
    pub(super) retry_ms: u64,
}

impl Nodes {
    pub(super) fn get(&self, store_id: u64) -> Option<&NodeRecord> {
        self.records.nodes.iter().find(|node| node.store_id == store_id)
    }

    /// The node that has a member of the group; `None` for a separate scheduler.
    pub(super) fn owner_of(&self, member_id: u64) -> Option<&NodeRecord> {
        self.records.nodes.iter().find(|node| node.member_id == member_id)
    }
}

/// The record of a node, which is added if there is none.
pub(super) fn entry(records: &mut NodeRecords, store_id: u64) -> &mut NodeRecord {
    let at = records.nodes.partition_point(|node| node.store_id < store_id);
    if records.nodes.get(at).is_none_or(|node| node.store_id != store_id) {
        records.nodes.insert(at, NodeRecord { store_id, ..NodeRecord::default() });
    }
    &mut records.nodes[at]
}
