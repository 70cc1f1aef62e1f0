//! The reports of nodes, and the orders that answer them.
//!
//! A lone node knows no other member to ask, so with an empty directory it founds a cluster. A
//! cluster therefore calls the addresses of its silent nodes until they are removed, and a node of
//! a second cluster ends at such a call. If the earlier cluster has lost its majority, its
//! remaining stores stop only a node that has founded its own cluster without `init`.

use proto::ids::StoreId;
use proto::internalpb::node_orders::Action;
use proto::internalpb::{NodeOrders, NodeRecord, NodeRecords, NodeReport};
use proto::limits::ADDRESS_BYTES_MAX;
use proto::pdpb::MemberState;

use super::group::Group;
use super::state::{Contact, FOREIGN_MEMBER, entry};
use super::voters::Move;
use crate::core::cluster::store::StoreInfo;
use crate::core::error::check_length;
use crate::core::{Change, Error, Scheduler};

/// The longest name of a member.
const NAME_BYTES_MAX: usize = 64;

/// A node reports every second.
const REPORT_OVERDUE_MS: u64 = 1500;

impl Scheduler {
    /// Records what a node reports, and tells it what to do about its scheduler.
    pub fn report_node(
        &mut self,
        report: &NodeReport,
        group: &Group,
        unix_ms: u64,
    ) -> Result<(Change, NodeOrders), Error> {
        validate(report)?;
        let now_ms = self.time.observe(unix_ms);
        let mut change = Change::default();
        let mut orders = NodeOrders { opening: self.nodes.records.opening, ..Default::default() };
        let store = self.stores.get(StoreId::new(report.store_id));
        let is_member = store.is_some_and(|store| !store.is_tombstone() && !store.is_lost());
        if !is_member || !self.has_confirmed_records() {
            orders.awaited = "the scheduler has not registered the node's store yet".to_owned();
            return Ok((change, orders));
        }

        let is_of_group = report.member_id == 0 || report.group_id == group.list.group_id;
        let member_id = if is_of_group { report.member_id } else { FOREIGN_MEMBER };
        let contact = self.nodes.contacts.entry(report.store_id).or_default();
        *contact =
            Contact { heard_ms: now_ms, member_id, is_joining: report.is_joining, ..*contact };

        let mut records = self.nodes.records.clone();
        orders.is_recorded = true;
        orders.name = self.free_name(report, group);
        entry(&mut records, report.store_id).name.clone_from(&orders.name);
        record_member(&mut records, report.store_id, member_id, group);
        // Before a node has a record, only an administrator can have removed its scheduler.
        if self.nodes.get(report.store_id).is_none() && group.has_removed(member_id) {
            entry(&mut records, report.store_id).is_barred = true;
        }
        self.adopt_members(&mut records, group);
        if !report.replaces.is_empty() {
            orders.replacement = self.begin_replacement(&mut records, report, &mut change);
        }
        self.put_nodes(records, group, &mut change);
        match self.nodes.get(report.store_id).filter(|_| change.is_empty()).cloned() {
            Some(node) => self.add_orders(&node, report, group, now_ms, &mut orders),
            None => orders.awaited = "the node has only just been recorded".to_owned(),
        }
        Ok((change, orders))
    }

    /// Completes the orders for a node whose record is up to date.
    fn add_orders(
        &mut self,
        node: &NodeRecord,
        report: &NodeReport,
        group: &Group,
        now_ms: u64,
        orders: &mut NodeOrders,
    ) {
        let is_removed =
            report.group_id == group.list.group_id && group.has_removed(report.member_id);
        if is_removed && !node.is_barred {
            orders.set_action(Action::Discard);
            orders.awaited = "the node discards a scheduler that was removed".to_owned();
            return;
        }
        let is_spare = report.member_id == 0 && !report.is_joining;
        // A settled node with a scheduler costs no look at the other nodes.
        let next_move = (is_spare || report.is_arriving).then(|| self.next_move(group, now_ms));
        let next_move = next_move.flatten();
        if next_move == Some(Move::Invite(node.store_id)) {
            orders.set_action(Action::Join);
            self.nodes.contacts.entry(node.store_id).or_default().is_joining = true;
        }
        if let Some(old) = self.predecessor_of(node, group) {
            orders.awaited = format!("the replaced node {} still has copies or a vote", old.name);
        } else if next_move.is_some() || self.is_group_changing(group, now_ms) {
            orders.awaited = "a scheduler is joining or leaving".to_owned();
        } else if is_spare && self.has_member_for(node, group) {
            orders.awaited = "the group counts on a scheduler that the node has lost".to_owned();
        } else if self.is_list_due(group) {
            orders.awaited = "the first members have not stored their list yet".to_owned();
        }
    }

    /// The addresses at which the cluster has a node that has missed a report, or a silent store.
    /// An emptied machine there may be about to serve a second cluster.
    pub fn silent_addresses(&self, now_ms: u64) -> Vec<String> {
        let is_silent = |store: &&StoreInfo| match self.nodes.contacts.get(&store.meta.id) {
            Some(contact) => now_ms >= contact.heard_ms + REPORT_OVERDUE_MS,
            None => !store.is_alive(now_ms, self.settings.store_disconnect_ms),
        };
        let members = self.stores.iter().filter(|store| !store.is_tombstone());
        let addresses = members.filter(is_silent).map(|store| store.meta.address.clone());
        addresses.filter(|address| !address.is_empty()).collect()
    }

    /// Whether the group has the member of a node, or another one at its address. The leader takes
    /// a member for active until some seconds after its end.
    fn has_member_for(&self, node: &NodeRecord, group: &Group) -> bool {
        let address = self.store_of(node).map(|store| &store.meta.address);
        let mut members = group.list.members.iter();
        members.any(|member| member.id == node.member_id || Some(&member.peer_address) == address)
    }

    /// The node that `node` replaces, while that still has a part in the cluster.
    fn predecessor_of(&self, node: &NodeRecord, group: &Group) -> Option<&NodeRecord> {
        self.nodes.records.nodes.iter().find(|old| {
            let has_copies = self.regions.peer_count(StoreId::new(old.store_id)) > 0;
            old.successor == node.store_id && (has_copies || group.member(old.member_id).is_some())
        })
    }

    fn is_group_changing(&self, group: &Group, now_ms: u64) -> bool {
        let is_changing = group.list.members.iter().any(|member| match member.state() {
            MemberState::Voter => false,
            MemberState::Joining => !self.is_stuck(member.id, now_ms),
            MemberState::Leaving => true,
        });
        is_changing || self.invited(group, now_ms) > 0
    }

    /// The reported name, with the id of the store if another machine has that name.
    fn free_name(&self, report: &NodeReport, group: &Group) -> String {
        let is_other = |node: &NodeRecord| {
            let store = self.store_of(node);
            node.store_id != report.store_id
                && store.is_some_and(|store| !store.is_tombstone() && !store.is_lost())
        };
        let own_address = self.stores.get(report.store_id.into()).map(|own| &own.meta.address);
        let mut nodes = self.nodes.records.nodes.iter();
        let is_taken = nodes.any(|node| node.name == report.name && is_other(node))
            || group.staying().filter(|member| member.name == report.name).any(|member| {
                let is_elsewhere =
                    member.id != report.member_id && Some(&member.peer_address) != own_address;
                self.nodes.owner_of(member.id).map_or(is_elsewhere, is_other)
            });
        if !is_taken {
            return report.name.clone();
        }
        let suffix = format!("-{}", report.store_id);
        let kept_bytes = report.name.len().min(NAME_BYTES_MAX - suffix.len());
        format!("{}{suffix}", &report.name[..kept_bytes])
    }
}

/// Records the member that a node has. One that it has lost stays its own until that is removed.
fn record_member(records: &mut NodeRecords, store_id: u64, member_id: u64, group: &Group) {
    if group.member(member_id).is_some() {
        for other in &mut records.nodes {
            if other.member_id == member_id && other.store_id != store_id {
                other.member_id = 0;
            }
        }
    }
    let node = entry(records, store_id);
    if node.member_id != member_id && group.member(node.member_id).is_none() {
        node.member_id = if member_id == FOREIGN_MEMBER { 0 } else { member_id };
        node.is_barred = false;
    }
}

fn validate(report: &NodeReport) -> Result<(), Error> {
    check_length("name", &report.name, 1..=NAME_BYTES_MAX)?;
    check_length("replaces", &report.replaces, 0..=ADDRESS_BYTES_MAX)?;
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    if !report.name.chars().all(is_plain) {
        return Err(Error::invalid("name", "may have only letters, digits, `-`, `_` and `.`"));
    }
    Ok(())
}
