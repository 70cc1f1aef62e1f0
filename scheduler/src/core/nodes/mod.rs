//! The nodes of the cluster: one record for each, and the loop that carries out what they say.
//!
//! A *node* runs a store and perhaps a scheduler. It is identified by the id of its store, which is
//! on its disk. A scheduler that belongs to no node is *separate*, and the loop never touches it.
//!
//! - [`reports`]: every node reports what its directory holds, and gets its orders.
//! - [`removal`]: a command checks and records that a node is to leave. It changes nothing else.
//! - [`Scheduler::tend_nodes`] is the loop. It completes removals, and takes the steps that
//!   [`voters`] chooses for the group of schedulers.
//! - [`tolerance`] says which machines and zones may fail now, given the broken [`links`].
//!
//! # Invariants
//! 1. A scheduler that runs is removed only when enough others vote, unless its node is to leave
//!    and no other can take its place, or the group is full.
//! 2. A store is removed only when its node has neither a peer nor a scheduler. Its process ends
//!    then.
//! 3. The records are no part of a checkpoint. After their loss, the nodes' reports rebuild them.
//!
//! Tests: `tests/mod.rs`, and `tests/sim/nodes` of the workspace.

mod group;
mod links;
mod removal;
mod reports;
mod state;
#[cfg(test)]
mod tests;
pub(crate) mod tolerance;
mod voters;

use proto::ids::StoreId;
use proto::internalpb::{ClusterOpening, NodeRecord, NodeRecords, Opening};

pub use self::group::{Group, GroupChange};
pub(super) use self::state::Nodes;
use self::state::entry;
use self::voters::Move;
use super::cluster::store::StoreInfo;
use super::{Change, Error, Record, Scheduler};

impl Scheduler {
    /// Takes one round of the loop; call it about twice a second while leading. The caller commits
    /// the change first, and makes that of the group only if the group's list is still the same.
    pub fn tend_nodes(
        &mut self,
        group: &Group,
        unix_ms: u64,
    ) -> Result<(Change, Option<GroupChange>), Error> {
        let now_ms = self.time.observe(unix_ms);
        let mut change = Change::default();
        if !self.has_confirmed_records() {
            return Ok((change, None));
        }
        self.note_active_members(group, now_ms);
        let mut records = self.nodes.records.clone();
        self.adopt_members(&mut records, group);
        self.advance_removals(&mut records, group, unix_ms, &mut change)?;
        self.nodes.contacts.retain(|id, _| records.nodes.iter().any(|node| node.store_id == *id));
        self.put_nodes(records, group, &mut change);
        if !change.is_empty() || self.nodes.records.nodes.is_empty() {
            return Ok((change, None));
        }
        let group_change = match self.next_move(group, now_ms) {
            Some(Move::Remove(member_id)) => Some(GroupChange::Remove(member_id)),
            Some(Move::GiveUp { member_id, store_id }) => {
                let contact = self.nodes.contacts.entry(store_id).or_default();
                contact.failed_joins += 1;
                contact.retry_ms = now_ms + self.settings.max_store_down_ms;
                Some(GroupChange::Remove(member_id))
            }
            // The node learns of this in the answer to its next report.
            Some(Move::Invite(_)) => None,
            None => self.is_list_due(group).then_some(GroupChange::StoreList),
        };
        Ok((change, group_change))
    }

    fn note_active_members(&mut self, group: &Group, now_ms: u64) {
        let heard_ms = &mut self.nodes.member_heard_ms;
        heard_ms.retain(|id, _| group.member(*id).is_some());
        for member in &group.list.members {
            if group.active.contains(&member.id) || !heard_ms.contains_key(&member.id) {
                heard_ms.insert(member.id, now_ms);
            }
        }
    }

    /// Gives a member without a node to the store at its address. Only a node serves both there.
    /// This covers the member that has just joined, and clusters without records of nodes.
    fn adopt_members(&self, records: &mut NodeRecords, group: &Group) {
        for member in &group.list.members {
            if records.nodes.iter().any(|node| node.member_id == member.id) {
                continue;
            }
            let is_beside = |store: &&StoreInfo| {
                !store.is_tombstone() && store.meta.address == member.peer_address
            };
            let Some(store) = self.stores.iter().rfind(is_beside) else { continue };
            let node = entry(records, store.meta.id);
            if group.member(node.member_id).is_none() {
                node.member_id = member.id;
                node.is_barred = false;
            }
            if node.name.is_empty() {
                node.name.clone_from(&member.name);
            }
        }
    }

    /// Adds the records to a change if they differ from the committed ones.
    fn put_nodes(&self, mut records: NodeRecords, group: &Group, change: &mut Change) {
        if self.nodes.records.nodes.is_empty() && !records.nodes.is_empty() {
            records.voters_min = group.staying().count() as u32;
            records.max_replicas = self.settings.max_replicas;
        } else if records.max_replicas != self.settings.max_replicas && !records.nodes.is_empty() {
            records.voters_min = 0;
            records.max_replicas = self.settings.max_replicas;
        }
        if records != self.nodes.records {
            change.put(Record::Nodes(records));
        }
    }

    /// The first members know each other only from their settings, until the list is stored. From
    /// then on, all of them may return at new addresses.
    fn is_list_due(&self, group: &Group) -> bool {
        let members = &group.list.members;
        let is_running_node = |id| group.active.contains(&id) && self.nodes.owner_of(id).is_some();
        group.list.version == 0
            && members.len() > 1
            && members.iter().all(|member| is_running_node(member.id))
    }

    fn store_of(&self, node: &NodeRecord) -> Option<&StoreInfo> {
        self.stores.get(StoreId::new(node.store_id))
    }

    /// Notes that an administrator has removed a member, which `group` shows as leaving. The loop
    /// does not undo that: the node gets no other scheduler, and the group may be smaller now.
    pub fn note_removed_member(&self, member_id: u64, group: &Group) -> Change {
        let mut records = self.nodes.records.clone();
        records.voters_min = records.voters_min.min(group.staying().count() as u32);
        for node in records.nodes.iter_mut().filter(|node| node.member_id == member_id) {
            node.is_barred = true;
        }
        let mut change = Change::default();
        self.put_nodes(records, group, &mut change);
        change
    }

    /// Whom the cluster serves. With `ends_restore`, a cluster that has awaited a restore opens.
    pub fn opening(&self, ends_restore: bool) -> (Change, ClusterOpening) {
        let mut change = Change::default();
        let mut opening = self.nodes.records.opening();
        if ends_restore && opening == Opening::AwaitsRestore {
            opening = Opening::Open;
            change.put(self.opening_record(opening));
        }
        let has_regions = self.is_bootstrapped();
        (change, ClusterOpening { header: None, opening: opening.into(), has_regions })
    }

    pub(super) fn opening_record(&self, opening: Opening) -> Record {
        Record::Nodes(NodeRecords { opening: opening.into(), ..self.nodes.records.clone() })
    }

    pub(super) fn awaits_restore(&self) -> bool {
        self.nodes.records.opening() == Opening::AwaitsRestore
    }

    pub(super) fn awaits_recovery(&self) -> bool {
        self.nodes.records.opening() == Opening::AwaitsRecovery
    }
}
