//! Chooses the nodes that run schedulers, by the rules for the copies of a region.
//!
//! The group has as many voters as a region has copies, and at least three. They are spread by the
//! location labels, and replaced after `max_store_down_ms`. A new one joins before an old one
//! leaves, unless the group is full, or the old one is lost and has the new one's address or name.
//!
//! Separate schedulers count as voters. Their places are not known, so beside them nothing moves
//! for a better spread.
//!
//! If the group has more members than a region has copies when the first node is recorded, it keeps
//! its size until `max_replicas` changes.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use proto::flotillapb::SchedulerMember;
use proto::ids::StoreId;
use proto::internalpb::NodeRecord;
use proto::pdpb::MemberState;

use super::group::Group;
use super::state::{FOREIGN_MEMBER, REPORT_LIFE_MS};
use crate::core::Scheduler;
use crate::core::cluster::hosts::without_port;
use crate::core::cluster::store::{StoreCondition, StoreInfo};

/// The group refuses further members.
pub(super) const MEMBERS_MAX: usize = 9;
/// A group with fewer voters survives no failure.
const VOTERS_MIN: usize = 3;

/// The next change of the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Move {
    /// The node of this store starts a scheduler.
    Invite(u64),
    /// The member with this id leaves.
    Remove(u64),
    /// A member that joins does not answer, so another node gets its turn.
    GiveUp { member_id: u64, store_id: u64 },
}

/// Whether a member should stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Separate,
    Sound,
    /// It has been silent for long. It may still return, so it leaves only for a successor.
    Dead,
    /// Its data are gone, or nobody waits for its node.
    Lost,
    /// Its node is to leave.
    Leaving,
}

/// A member that votes or joins.
struct Seat<'a> {
    member: &'a SchedulerMember,
    /// The store of its node, or 0.
    store_id: u64,
    standing: Standing,
}

impl Seat<'_> {
    fn stays(&self) -> bool {
        matches!(self.standing, Standing::Separate | Standing::Sound)
    }

    fn votes(&self) -> bool {
        self.member.state() == MemberState::Voter
    }
}

/// What one decision is based on.
struct Choice<'a> {
    core: &'a Scheduler,
    group: &'a Group,
    now_ms: u64,
    seats: Vec<Seat<'a>>,
    /// The nodes that could start a scheduler now.
    candidates: Vec<(&'a NodeRecord, &'a StoreInfo)>,
    wanted: usize,
}

impl Scheduler {
    pub(super) fn next_move(&self, group: &Group, now_ms: u64) -> Option<Move> {
        let choice = self.choice(group, now_ms);
        if let Some(cancelled) = choice.cancel_join() {
            return Some(cancelled);
        }
        let coming = choice.coming();
        let is_full = choice.seats.len() + self.invited(group, now_ms) >= MEMBERS_MAX;
        if choice.staying_voters() + coming < choice.wanted
            && !is_full
            && let Some(added) = choice.add(coming)
        {
            return Some(added);
        }
        if coming > 0 {
            return None;
        }
        if choice.seats.len() < group.list.members.len() {
            // The member that leaves may be needed for the majority until silent ones have left.
            let is_silent = |id: &u64| !group.active.contains(id);
            return choice.due().filter(is_silent).map(Move::Remove);
        }
        choice.due().or_else(|| choice.surplus()).map(Move::Remove).or_else(|| choice.spread())
    }

    /// The number of voters that the group has once all nodes have left that are to.
    pub(super) fn final_voters(&self, group: &Group, now_ms: u64) -> usize {
        self.choice(group, now_ms).reachable_voters()
    }

    fn choice<'a>(&'a self, group: &'a Group, now_ms: u64) -> Choice<'a> {
        let seat = |member: &'a SchedulerMember| {
            let node = self.nodes.owner_of(member.id);
            let standing = node.map(|node| self.standing(node, group, now_ms));
            let store_id = node.map_or(0, |node| node.store_id);
            Seat { member, store_id, standing: standing.unwrap_or(Standing::Separate) }
        };
        let nodes = self.nodes.records.nodes.iter();
        let candidates = nodes.filter(|node| self.is_candidate(node, group, now_ms));
        Choice {
            core: self,
            group,
            now_ms,
            seats: group.staying().map(seat).collect(),
            candidates: candidates.filter_map(|node| Some((node, self.store_of(node)?))).collect(),
            wanted: self.wanted_voters(),
        }
    }

    fn wanted_voters(&self) -> usize {
        let copies = match self.settings.max_replicas {
            0 => self.settings.auto_replicas_max.max(self.config.replicas.into()) as usize,
            copies => copies as usize,
        };
        copies.max(VOTERS_MIN).max(self.nodes.records.voters_min as usize)
    }

    fn standing(&self, node: &NodeRecord, group: &Group, now_ms: u64) -> Standing {
        let Some(store) = self.store_of(node) else { return Standing::Lost };
        let contact = self.nodes.contacts.get(&node.store_id);
        let lacks_it = contact.is_some_and(|it| !it.is_joining && it.member_id != node.member_id);
        let is_active = group.active.contains(&node.member_id);
        if store.is_tombstone() || store.is_lost() || (lacks_it && !is_active) {
            Standing::Lost
        } else if self.is_leaving(node) {
            Standing::Leaving
        } else if self.silent_ms(node.member_id, now_ms) >= self.settings.max_store_down_ms {
            Standing::Dead
        } else {
            Standing::Sound
        }
    }

    fn silent_ms(&self, member_id: u64, now_ms: u64) -> u64 {
        let heard_ms = self.nodes.member_heard_ms.get(&member_id);
        heard_ms.map_or(0, |heard_ms| now_ms.saturating_sub(*heard_ms))
    }

    /// Whether a member that joins has stopped answering, or has never begun to.
    pub(super) fn is_stuck(&self, member_id: u64, now_ms: u64) -> bool {
        self.silent_ms(member_id, now_ms) >= self.settings.store_disconnect_ms
    }

    fn is_candidate(&self, node: &NodeRecord, group: &Group, now_ms: u64) -> bool {
        let is_free = self.nodes.contacts.get(&node.store_id).is_some_and(|contact| {
            now_ms < contact.heard_ms + REPORT_LIFE_MS
                && contact.member_id == 0
                && !contact.is_joining
        });
        let is_leaving_group =
            group.member(node.member_id).is_some_and(|own| own.state() == MemberState::Leaving);
        is_free
            && !is_leaving_group
            && self.cluster_view(now_ms).check_target(node.store_id.into()).is_ok()
    }

    /// The number of nodes that have been told to join, and are not listed yet.
    pub(super) fn invited(&self, group: &Group, now_ms: u64) -> usize {
        let is_invited = |node: &&NodeRecord| {
            let contact = self.nodes.contacts.get(&node.store_id);
            contact.is_some_and(|it| it.is_joining && now_ms < it.heard_ms + REPORT_LIFE_MS)
                && group.member(node.member_id).is_none()
        };
        self.nodes.records.nodes.iter().filter(is_invited).count()
    }

    /// Whether a node without a scheduler could run one, if only after a restart.
    fn may_become_voter(&self, node: &NodeRecord, now_ms: u64) -> bool {
        let Some(store) = self.store_of(node) else { return false };
        let contact = self.nodes.contacts.get(&node.store_id);
        let reported_ms = contact.map_or(store.known_since_ms, |contact| contact.heard_ms);
        // A node that now runs as a separate store sends heartbeats, but no reports.
        let reports = store.last_heartbeat_ms < reported_ms + self.settings.store_disconnect_ms;
        let condition = store.condition(&self.settings, now_ms);
        reports
            && !node.is_barred
            && contact.is_none_or(|contact| contact.member_id != FOREIGN_MEMBER)
            && matches!(condition, StoreCondition::Up | StoreCondition::Disconnected)
    }
}

impl Choice<'_> {
    fn staying_voters(&self) -> usize {
        self.seats.iter().filter(|seat| seat.votes() && seat.stays()).count()
    }

    /// The number of members that are about to vote.
    fn coming(&self) -> usize {
        let is_coming = |seat: &&Seat<'_>| {
            let is_abandoned = seat.standing == Standing::Separate
                && self.core.is_stuck(seat.member.id, self.now_ms);
            !seat.votes() && !is_abandoned
        };
        self.seats.iter().filter(is_coming).count() + self.core.invited(self.group, self.now_ms)
    }

    /// The wanted number of voters, as far as there are machines for them.
    fn reachable_voters(&self) -> usize {
        let has_seat = |node: &NodeRecord| {
            let mut seats = self.seats.iter();
            seats.any(|seat| seat.store_id == node.store_id && seat.votes() && seat.stays())
        };
        let nodes = self.core.nodes.records.nodes.iter();
        let spare =
            nodes.filter(|node| !has_seat(node) && self.core.may_become_voter(node, self.now_ms));
        self.wanted.min(self.staying_voters() + spare.count())
    }

    fn cancel_join(&self) -> Option<Move> {
        let mut joining = self.seats.iter().filter(|seat| !seat.votes() && seat.store_id != 0);
        joining.find_map(|seat| {
            let member_id = seat.member.id;
            if !seat.stays() {
                return Some(Move::Remove(member_id));
            }
            let is_needless = self.staying_voters() >= self.wanted || !self.candidates.is_empty();
            let is_given_up = is_needless && self.core.is_stuck(member_id, self.now_ms);
            is_given_up.then_some(Move::GiveUp { member_id, store_id: seat.store_id })
        })
    }

    /// The stores of the nodes whose schedulers stay.
    fn staying_stores(&self) -> BTreeSet<StoreId> {
        let sound = self.seats.iter().filter(|seat| seat.standing == Standing::Sound);
        sound.map(|seat| seat.store_id.into()).collect()
    }

    fn isolation(&self, stores: &BTreeSet<StoreId>) -> u128 {
        self.core.cluster_view(self.now_ms).isolation_score(stores)
    }

    fn failed_joins(&self, node: &NodeRecord) -> u32 {
        self.core.nodes.contacts.get(&node.store_id).map_or(0, |contact| contact.failed_joins)
    }

    fn may_retry(&self, node: &NodeRecord) -> bool {
        self.core.nodes.contacts.get(&node.store_id).is_none_or(|it| self.now_ms >= it.retry_ms)
    }

    fn add(&self, coming: usize) -> Option<Move> {
        let staying = self.staying_stores();
        let rank = |(node, store): &&(&NodeRecord, &StoreInfo)| {
            let with_it = &staying | &BTreeSet::from([store.id()]);
            let is_beside_separate = self.seats.iter().any(|seat| {
                seat.standing == Standing::Separate
                    && without_port(&seat.member.peer_address) == without_port(&store.meta.address)
            });
            let mut others = self.core.nodes.records.nodes.iter();
            let is_successor = others.any(|old| old.successor == node.store_id);
            let isolation = self.isolation(&with_it);
            let failures = Reverse(self.failed_joins(node));
            (failures, !is_beside_separate, isolation, is_successor, Reverse(node.store_id))
        };
        let free = self.candidates.iter().filter(|(node, store)| !self.is_blocked(node, store));
        let (node, store) = free.max_by_key(rank)?;

        // Two voters stop when either does. So a newcomer becomes the second only with a third.
        let would_be_pair = self.seats.len() == 1
            && self.staying_voters() == 1
            && coming + self.candidates.len() == 1;
        if would_be_pair && self.core.cluster_view(self.now_ms).is_newcomer(store.id()) {
            return None;
        }
        self.invite(node, store)
    }

    /// Whether a member that stays is in the way of a node.
    fn is_blocked(&self, node: &NodeRecord, store: &StoreInfo) -> bool {
        self.seats.iter().any(|seat| seat.stays() && is_in_the_way(seat.member, node, store))
    }

    /// Invites a node, or first removes the member that is in its way.
    fn invite(&self, node: &NodeRecord, store: &StoreInfo) -> Option<Move> {
        let mut members = self.group.list.members.iter();
        let Some(member) = members.find(|member| is_in_the_way(member, node, store)) else {
            return Some(Move::Invite(node.store_id));
        };
        let seat = self.seats.iter().find(|seat| seat.member.id == member.id)?;
        let is_removable = !seat.stays() && !self.group.active.contains(&member.id);
        is_removable.then_some(Move::Remove(member.id))
    }

    /// The next member that does not stay, and is no longer needed.
    fn due(&self) -> Option<u64> {
        let voters = self.staying_voters();
        let is_due = |seat: &&Seat<'_>| match seat.standing {
            Standing::Separate | Standing::Sound => false,
            // A full group has to make room for the next successor.
            _ if self.seats.len() >= MEMBERS_MAX && !self.candidates.is_empty() => true,
            Standing::Dead => voters >= self.wanted,
            Standing::Lost | Standing::Leaving => voters >= self.reachable_voters().max(1),
        };
        // A silent member goes first, because the others are needed for the majority.
        let due = self.seats.iter().filter(is_due).max_by_key(|seat| self.is_silent(seat));
        due.map(|seat| seat.member.id)
    }

    fn is_silent(&self, seat: &Seat<'_>) -> bool {
        !self.group.active.contains(&seat.member.id)
    }

    /// The member that leaves if more are sound than are wanted.
    fn surplus(&self) -> Option<u64> {
        let staying = self.staying_stores();
        if staying.len() <= self.wanted {
            return None;
        }
        let rank = |seat: &&Seat<'_>| {
            let rest = &staying - &BTreeSet::from([seat.store_id.into()]);
            let follows = seat.member.id != self.group.leader;
            (self.is_silent(seat), self.isolation(&rest), follows, seat.member.id)
        };
        let sound = self.seats.iter().filter(|seat| seat.standing == Standing::Sound);
        sound.max_by_key(rank).map(|surplus| surplus.member.id)
    }

    /// Invites a node that would improve the spread. The surplus voter is removed afterwards.
    fn spread(&self) -> Option<Move> {
        let is_settled = self.seats.iter().all(|seat| {
            seat.standing == Standing::Sound && self.group.active.contains(&seat.member.id)
        });
        if !is_settled || self.seats.len() != self.wanted {
            return None;
        }
        let staying = self.staying_stores();
        let mut best_score = self.isolation(&staying);
        let mut best = None;
        for (node, store) in self.candidates.iter().filter(|it| self.may_retry(it.0)) {
            for leaving in &staying {
                let mut after = staying.clone();
                after.remove(leaving);
                after.insert(store.id());
                let score = self.isolation(&after);
                if score > best_score {
                    best_score = score;
                    best = Some((node, store));
                }
            }
        }
        best.and_then(|(node, store)| self.invite(node, store))
    }
}

/// Whether the group would refuse the scheduler of a node because of this member.
fn is_in_the_way(member: &SchedulerMember, node: &NodeRecord, store: &StoreInfo) -> bool {
    member.id == node.member_id
        || member.name == node.name
        || member.peer_address == store.meta.address
}
