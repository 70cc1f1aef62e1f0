//! How a node leaves: by a command, or because a new node replaces it.
//!
//! Both record the removal together with the drain of the node's store. The checkers then move its
//! peers, and [`super::voters`] its scheduler. A node whose drain is cancelled stays. A replaced
//! node also stays if its successor is removed or dies, unless a command has removed the node too.

use proto::ids::StoreId;
use proto::internalpb::{NodeRecord, NodeRecords, NodeReport, Replacement};

use super::group::Group;
use super::state::{REPORT_LIFE_MS, entry};
use crate::core::cluster::store::{StateChange, StoreCondition, StoreInfo, with_state};
use crate::core::error::refused;
use crate::core::{Change, Error, Record, Scheduler};

/// The number of replacements that are remembered. The oldest are dropped first.
const REPLACEMENTS_MAX: usize = 256;

impl Scheduler {
    /// Records that the node of a store is to leave. `obstacle` is the reason why it cannot be
    /// removed now, as [`Self::list_machines`] reports it, or empty.
    pub fn remove_node(
        &mut self,
        store_id: u64,
        obstacle: &str,
        group: &Group,
        unix_ms: u64,
    ) -> Result<Change, Error> {
        let now_ms = self.time.observe(unix_ms);
        let id = StoreId::new(store_id);
        let store = self.stores.get(id).ok_or(Error::StoreUnknown(id))?;
        let mut change = Change::default();
        if store.is_tombstone() {
            return Ok(change);
        }
        let node = self.nodes.get(store_id);
        if !node.is_some_and(|node| self.is_leaving(node)) {
            self.check_room_without(store, now_ms)?;
            if !obstacle.is_empty() {
                return refused(format!("{obstacle}; nothing was changed"));
            }
        }
        let mut records = self.nodes.records.clone();
        leave(&mut records, store, 0, &mut change);
        // Both happen in one change, or the checkers would drop copies in between.
        for old in self.undone_by_removal_of(store_id) {
            change.put(Record::Store(with_state(old.meta.clone(), StateChange::Serve)));
            stay(entry(&mut records, old.meta.id));
        }
        self.put_nodes(records, group, &mut change);
        Ok(change)
    }

    /// The stores that stay after all if the node that replaces them is removed.
    fn undone_by_removal_of(&self, store_id: u64) -> impl Iterator<Item = &StoreInfo> {
        let nodes = self.nodes.records.nodes.iter();
        let replaced =
            nodes.filter(move |node| node.successor == store_id && self.is_leaving(node));
        replaced.filter_map(|node| self.store_of(node)).filter(|store| may_stay(store))
    }

    /// Refuses a removal that could never end.
    fn check_room_without(&self, leaving: &StoreInfo, now_ms: u64) -> Result<(), Error> {
        let stays = |other: &&StoreInfo| {
            let condition = other.condition(&self.settings, now_ms);
            other.id() != leaving.id()
                && matches!(condition, StoreCondition::Up | StoreCondition::Disconnected)
        };
        let undone = self.undone_by_removal_of(leaving.meta.id);
        let undone = undone.filter(|old| old.is_alive(now_ms, self.settings.max_store_down_ms));
        let left = (self.stores.iter().filter(stays).count() + undone.count()) as u64;
        let id = leaving.id();
        let wanted = self.settings.max_replicas;
        if left == 0 {
            return refused(format!("no store is left that could take the peers of store {id}"));
        }
        if left < wanted && self.regions.peer_count(id) > 0 {
            return refused(format!(
                "max_replicas is {wanted}, but only {left} stores would be left: add a node first, \
                 or run `flotilla config set max_replicas={left}`; nothing was changed"
            ));
        }
        Ok(())
    }

    /// Lets a new node replace the one at the reported address. Returns a message about the outcome
    /// for the new node.
    pub(super) fn begin_replacement(
        &self,
        records: &mut NodeRecords,
        report: &NodeReport,
        change: &mut Change,
    ) -> String {
        let address = &report.replaces;
        let replacement =
            Replacement { name: report.name.clone(), replaced_address: address.clone() };
        let is_repeated = records.replacements.contains(&replacement);
        // The request is recorded even if no node has the address. Otherwise a repeated report
        // would remove a node that gets the address later.
        if !is_repeated {
            records.replacements.push(replacement);
            let surplus = records.replacements.len().saturating_sub(REPLACEMENTS_MAX);
            records.replacements.drain(..surplus);
        }
        let is_named = |store: &&StoreInfo| {
            !store.is_tombstone()
                && store.meta.id != report.store_id
                && store.meta.address == *address
        };
        let Some(old) = self.stores.iter().rfind(is_named) else {
            return format!(
                "there is no other node at {address}, so none is replaced; `flotilla node ls` \
                 lists the nodes"
            );
        };
        let node = self.nodes.get(old.meta.id);
        if node.is_some_and(|node| self.is_leaving(node) && node.successor == 0) {
            return format!("the node at {address} is being removed already");
        }
        if !is_repeated {
            leave(records, old, report.store_id, change);
            // If the old node was itself replacing another, the new node takes that over too.
            for earlier in records.nodes.iter_mut().filter(|node| node.successor == old.meta.id) {
                earlier.successor = report.store_id;
            }
        } else if node.is_none_or(|node| node.successor != report.store_id) {
            return format!(
                "a node of this name was started with --replace {address} before, so the flag is \
                 ignored; if the node there is to leave, run `flotilla node remove {address}`"
            );
        }
        format!("the node at {address} leaves as soon as its copies and its vote have moved")
    }

    pub(super) fn is_leaving(&self, node: &NodeRecord) -> bool {
        node.is_leaving && self.store_of(node).is_some_and(StoreInfo::is_leaving)
    }

    /// Ends the removals that are complete or called off, and forgets the nodes that are gone.
    pub(super) fn advance_removals(
        &mut self,
        records: &mut NodeRecords,
        group: &Group,
        unix_ms: u64,
        change: &mut Change,
    ) -> Result<(), Error> {
        let mut gone = Vec::new();
        for node in &mut records.nodes {
            let has_member = group.member(node.member_id).is_some();
            let Some(store) = self.store_of(node).filter(|store| !store.is_tombstone()) else {
                if !has_member {
                    gone.push(node.clone());
                }
                continue;
            };
            if !node.is_leaving {
                continue;
            }
            if !store.is_leaving() {
                stay(node);
            } else if !has_member && self.is_emptied(store) {
                change.put(Record::Store(with_state(store.meta.clone(), StateChange::Remove)));
            } else if may_stay(store) && self.has_lost_successor(node) {
                change.put(Record::Store(with_state(store.meta.clone(), StateChange::Serve)));
                stay(node);
            }
        }
        records.nodes.retain(|node| !gone.contains(node));
        // A machine that was removed on purpose may come back, and replace the same address again.
        // If another node reports the same name, the replacement may be that node's.
        for removed in gone.iter().filter(|node| node.is_leaving).map(reported_name) {
            let is_kept = |node: &NodeRecord| self.store_of(node).is_some_and(may_stay);
            if !records.nodes.iter().any(|node| reported_name(node) == removed && is_kept(node)) {
                records.replacements.retain(|replacement| replacement.name != removed);
            }
        }
        let addresses = gone.iter().filter_map(|node| self.freed_address(node));
        let addresses: Vec<String> = addresses.collect();
        self.forget_gateways_at(&addresses, unix_ms, change)
    }

    /// Whether a store has no peers, and its node is not about to add a scheduler to the group.
    fn is_emptied(&self, store: &StoreInfo) -> bool {
        let contact = self.nodes.contacts.get(&store.meta.id);
        // An earlier leader may have invited a node that has not reported to this one.
        let may_join = contact.is_none_or(|contact| contact.is_joining);
        let heard_ms = contact.map_or(store.known_since_ms, |contact| contact.heard_ms);
        let is_joining = may_join && self.time.now_ms() < heard_ms + REPORT_LIFE_MS;
        !is_joining && self.why_not_empty(store.id()).is_none()
    }

    /// Whether the node that was to replace this one is dead, or leaves itself.
    fn has_lost_successor(&self, node: &NodeRecord) -> bool {
        let condition = self.cluster_view(self.time.now_ms()).condition(node.successor.into());
        node.successor != 0
            && !matches!(condition, StoreCondition::Up | StoreCondition::Disconnected)
    }

    /// The address of a node that is gone, unless another store has it now.
    fn freed_address(&self, node: &NodeRecord) -> Option<String> {
        let address = &self.store_of(node)?.meta.address;
        let mut members = self.stores.iter().filter(|store| !store.is_tombstone());
        members.all(|store| store.meta.address != *address).then(|| address.clone())
    }
}

fn leave(records: &mut NodeRecords, store: &StoreInfo, successor: u64, change: &mut Change) {
    let node = entry(records, store.meta.id);
    node.is_leaving = true;
    node.successor = successor;
    if store.is_replaced() {
        change.put(Record::Store(with_state(store.meta.clone(), StateChange::MarkLost)));
    } else if !store.is_leaving() {
        change.put(Record::Store(with_state(store.meta.clone(), StateChange::Drain)));
    }
}

/// The name of a node without the id that was added to make it unique.
fn reported_name(node: &NodeRecord) -> &str {
    node.name.strip_suffix(&format!("-{}", node.store_id)).unwrap_or(&node.name)
}

/// Whether a store could serve again: it is not lost, and no other store has taken its address.
fn may_stay(store: &StoreInfo) -> bool {
    !store.is_lost() && !store.meta.address.is_empty()
}

fn stay(node: &mut NodeRecord) {
    node.is_leaving = false;
    node.successor = 0;
}
