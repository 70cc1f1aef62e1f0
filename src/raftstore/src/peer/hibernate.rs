//! Hibernation: a region in which nothing happens sends no messages and gets no ticks.
//!
//! # Hibernating
//! The leader of a region that has been idle for `hibernate_ticks` asks the followers on live
//! stores to hibernate (`MsgHibernateRequest`, with its last index) and sends no heartbeats
//! meanwhile. A follower that has applied everything up to this index agrees and hibernates; when
//! all have agreed, so does the leader. If a response does not come, the leader goes on as before,
//! which wakes the followers that have hibernated already. Followers on failed stores are left out,
//! as long as the others are a majority; they are brought up to date when their store is back.
//! A follower with a full disk hibernates without all entries; the leader wakes when it has space.
//!
//! # Waking
//! A Raft message, read, write or admin command wakes a peer (`Store::with_peer`). Pings between
//! stores and periodic reports do not. The peers wake each other:
//! - A leader wakes its followers with the next message that it sends.
//! - A follower wakes its leader (`MsgRegionWakeUp`) when it was woken by something else, or has
//!   not heard from the leader for most of an election timeout. The leader responds with heartbeats
//!   at once, so no follower campaigns against a leader that is only hibernated.
//!
//! # Failures
//! A hibernated follower has no election timeout; its store watches the leader's store instead
//! ([`crate::store_liveness`]). When a store fails, the others wake the regions that it led, whose
//! peers campaign soon. They also wake their own leaders that have no majority without it, so that
//! these step down: followers that still hear such a leader's store would never replace it.
//!
//! A store whose disk was put back from an older copy may lack a peer that had agreed to hibernate.
//! So a hibernated leader sends its last index to a store that returns, and to all stores with each
//! report to the scheduler. A store that lacks the peer or the entries wakes the leader.
//!
//! # Invariants
//! 1. A hibernated leader has no lease: leases rest on rounds of heartbeats, which it does not
//!    send.
//! 2. A hibernated peer has nothing to do that needs ticks: nothing is proposed, waited for,
//!    applied or being written.
//!
//! # The store's part
//! The store stops ticking a hibernated peer, wakes it, and pings the stores with which it shares
//! hibernated regions (`store/hibernate.rs`). When a store fails, `store/failover.rs` wakes the
//! followers and `store/impairment.rs` the leaders. `store/stale.rs` checks the last index that a
//! hibernated leader sends.
//!
//! Tests: `tests/store/hibernate.rs`, `tests/store/idle_regions.rs`.

use proto::ids::{PeerId, StoreId};
use proto::metapb::{self, PeerRole};
use proto::raft_serverpb::{ExtraMessageType, RaftMessage};
use raft::{LogIndex, NodeId, ProgressState, ProgressStatus, Role, Term};

use super::{Context, Peer};
use crate::config::Config;
use crate::store_reports::DiskUsage;

/// The term, the last index and the activity count. One of them changes whenever something happens
/// in a region.
pub(super) type Progress = (Term, LogIndex, u64);

#[derive(Debug, Default)]
enum State {
    #[default]
    Awake,
    /// The followers have been asked to hibernate.
    Asking(Box<Request>),
    Hibernated,
}

#[derive(Debug)]
struct Request {
    /// The leader's last index, up to which a follower must have applied.
    index: LogIndex,
    ticks: u32,
    /// The followers that have not answered.
    unanswered: Vec<PeerId>,
}

/// Whether this peer is hibernated, and for how long nothing has happened in its region.
///
/// Invariant: only an awake leader asks the followers to hibernate, and it sends no heartbeats
/// meanwhile.
#[derive(Debug, Default)]
pub(super) struct Hibernation {
    state: State,
    /// Ticks for which nothing has happened.
    idle_ticks: u32,
    /// The progress that the last check has found.
    progress: Progress,
    /// Counts activity that leaves no trace in the log.
    pub(super) activity_count: u64,
    /// Whether the store ticks this peer.
    pub(super) ticked: bool,
    /// The tick of the last check.
    checked_tick: u64,
}

impl Hibernation {
    /// Notes a read or an administrative request.
    pub(super) fn note_activity(&mut self) {
        self.activity_count += 1;
    }

    /// Whether followers have been asked to hibernate, and not all have answered.
    pub(super) fn is_asking(&self) -> bool {
        matches!(self.state, State::Asking(_))
    }

    /// Whether nothing has happened for at least `hibernate_ticks`; 0 disables hibernation.
    pub(super) fn is_idle(&self, hibernate_ticks: u32) -> bool {
        hibernate_ticks > 0 && self.idle_ticks >= hibernate_ticks
    }

    /// The store ticks this peer from `tick` on. Returns whether it did not before.
    pub(super) fn mark_ticked(&mut self, tick: u64) -> bool {
        let new = !std::mem::replace(&mut self.ticked, true);
        if new {
            self.checked_tick = tick;
        }
        new
    }

    /// Checks whether anything has happened since the last check. Returns that, and the ticks since
    /// then.
    pub(super) fn check(&mut self, progress: Progress, tick: u64) -> (bool, u32) {
        let unchanged = std::mem::replace(&mut self.progress, progress) == progress;
        let since = std::mem::replace(&mut self.checked_tick, tick);
        let ticks = u32::try_from(tick - since).unwrap_or(u32::MAX);
        self.idle_ticks = if unchanged { self.idle_ticks.saturating_add(ticks) } else { 0 };
        (unchanged, ticks)
    }

    /// These followers are being asked to hibernate once they have applied up to `index`.
    pub(super) fn ask(&mut self, index: LogIndex, followers: Vec<PeerId>) {
        self.state = State::Asking(Box::new(Request { index, ticks: 0, unanswered: followers }));
    }

    /// Ticks have passed. Returns for how long the followers have been asked, if they are.
    fn tick_request(&mut self, ticks: u32) -> Option<u32> {
        let State::Asking(request) = &mut self.state else { return None };
        request.ticks += ticks;
        Some(request.ticks)
    }

    /// A follower agrees to hibernate at `index`. Returns whether it was the last one.
    pub(super) fn on_response(&mut self, from: PeerId, index: LogIndex) -> bool {
        let State::Asking(request) = &mut self.state else { return false };
        if request.index != index {
            return false;
        }
        request.unanswered.retain(|peer| *peer != from);
        request.unanswered.is_empty()
    }

    /// Withdraws the request to hibernate, because leadership is lost.
    pub(super) fn stop_asking(&mut self) {
        if self.is_asking() {
            self.state = State::Awake;
        }
    }

    /// From now on the store does not tick this peer.
    pub(super) fn hibernate(&mut self) {
        let activity_count = self.activity_count;
        *self = Hibernation { state: State::Hibernated, activity_count, ..Hibernation::default() };
    }

    pub(super) fn wake(&mut self) {
        self.state = State::Awake;
        self.idle_ticks = 0;
    }

    /// Wakes this peer without resetting its idle time, because it campaigns soon.
    pub(super) fn wake_to_campaign(&mut self) {
        self.state = State::Awake;
    }
}

/// Ticks that a leader waits for the followers' responses: a few heartbeats, but less than an
/// election timeout.
fn response_ticks(config: &Config) -> u32 {
    (3 * config.heartbeat_ticks).min(config.election_timeout_ticks / 2)
}

/// Ticks without a message from its leader, or the leader's store, after which a follower asks
/// whether it is hibernated.
fn wake_leader_ticks(config: &Config) -> u32 {
    config.election_timeout_ticks * 3 / 4
}

/// What the store has to know of a peer that hibernates.
#[derive(Debug)]
pub(crate) struct HibernateInfo {
    /// The store of the leader; `None` if it is this one.
    pub(crate) leader: Option<StoreId>,
    /// The stores of the other peers.
    pub(crate) others: Box<[StoreId]>,
    /// The stores that had failed when this leader hibernated; their peers may lack entries. Empty
    /// at a follower.
    pub(crate) without: Box<[StoreId]>,
}

impl Peer {
    pub(crate) fn is_hibernated(&self) -> bool {
        matches!(self.hibernation.state, State::Hibernated)
    }

    fn progress(&self) -> Progress {
        let activity = self.hibernation.activity_count;
        (self.raft.term(), self.raft.last_index(), activity)
    }

    /// Checks whether the region is idle, after the other work of a tick. Returns `Some` if the
    /// peer hibernates.
    pub(crate) fn tick_hibernation(&mut self, context: &Context<'_>) -> Option<HibernateInfo> {
        let progress = self.progress();
        let (unchanged, ticks) = self.hibernation.check(progress, context.tick);
        match self.raft.role() {
            Role::Leader => self.tick_idle_leader(unchanged, ticks, context),
            Role::Follower => {
                self.tick_silent_leader(ticks, context);
                None
            }
            Role::Candidate | Role::PreCandidate => None,
        }
    }

    fn tick_idle_leader(
        &mut self,
        unchanged: bool,
        ticks: u32,
        context: &Context<'_>,
    ) -> Option<HibernateInfo> {
        if let Some(asked_ticks) = self.hibernation.tick_request(ticks) {
            if !unchanged || asked_ticks > response_ticks(context.config) {
                self.withdraw_hibernate_request();
            }
            return None;
        }
        let idle = self.hibernation.is_idle(context.config.hibernate_ticks);
        if !idle || !self.may_hibernate(context) {
            return None;
        }
        let followers: Vec<metapb::Peer> = self.live_others(context).copied().collect();
        if followers.is_empty() {
            return Some(self.hibernate(context));
        }
        // Raft gets no ticks while the leader asks, so requests that are lost again and again would
        // delay its check for a quorum.
        if !followers.iter().all(|peer| self.is_live(PeerId::from(peer.id), context)) {
            return None;
        }
        let index = self.raft.last_index();
        for peer in &followers {
            let request = self.extra_message(peer, ExtraMessageType::MsgHibernateRequest, index);
            self.outgoing.messages.push(request);
        }
        let followers = followers.iter().map(|peer| PeerId::from(peer.id)).collect();
        self.hibernation.ask(index, followers);
        None
    }

    /// Resumes the heartbeats, which wake the followers that have hibernated already.
    fn withdraw_hibernate_request(&mut self) {
        self.hibernation.wake();
        self.raft.ping();
    }

    /// A follower that misses its leader asks whether it is hibernated; one that knows no leader
    /// asks all peers, once.
    fn tick_silent_leader(&mut self, ticks: u32, context: &Context<'_>) {
        let silence = self.raft.election_elapsed_ticks();
        let has_reached = |mark| silence >= mark && silence.saturating_sub(ticks) < mark;
        if self.raft.leader_id().is_some() {
            if has_reached(wake_leader_ticks(context.config)) {
                self.wake_leader();
            }
        } else if has_reached(1) {
            let kind = ExtraMessageType::MsgRegionWakeUp;
            let others = self.region.others();
            let messages = others.map(|peer| self.extra_message(peer, kind, LogIndex(0)));
            self.outgoing.messages.extend(messages.collect::<Vec<_>>());
        }
    }

    fn wake_leader(&mut self) {
        let leader = self.raft.leader_id().filter(|leader| leader.0 != self.me().id);
        let leader = leader.and_then(|id| self.find_peer(PeerId::from(id.0)));
        if let Some(leader) = leader {
            let kind = ExtraMessageType::MsgRegionWakeUp;
            let message = self.extra_message(leader, kind, LogIndex(0));
            self.outgoing.messages.push(message);
        }
    }

    /// The other peers on stores that are alive.
    fn live_others<'a>(
        &'a self,
        context: &'a Context<'_>,
    ) -> impl Iterator<Item = &'a metapb::Peer> {
        let is_live = |peer: &&metapb::Peer| !context.stores.has_failed(peer.store_id.into());
        self.region.others().filter(is_live)
    }

    /// Whether nothing is under way in this peer, whatever its role.
    fn is_at_rest(&self) -> bool {
        let commit = self.raft.commit_index();
        let last = self.raft.last_index();
        commit == last
            && self.raft.persisted_index() == last
            && self.apply.applied_index() == last
            && self.persistence.is_idle()
            && self.requests.is_idle()
            && self.apply.tasks.is_empty()
            && self.outgoing.is_empty()
            && self.is_initialized()
            && !self.is_merging()
            && !self.apply.is_registering()
            && self.snapshot.is_none()
            && self.consistency.as_ref().is_none_or(|checks| checks.is_idle())
            && !self.log_gc.has_compacted()
            && !self.raft.has_ready()
    }

    /// Whether this leader may hibernate: nothing is under way, and every live peer that gets
    /// entries has all and knows that they are committed.
    fn may_hibernate(&mut self, context: &Context<'_>) -> bool {
        let is_plain =
            |peer: &metapb::Peer| matches!(peer.role(), PeerRole::Voter | PeerRole::Learner);
        let is_done = self.is_at_rest()
            && self.has_applied_own_term()
            && !self.is_damaged()
            && !self.leadership.has_transfer()
            && !self.is_changing_boundaries()
            && !self.size.is_busy(context.config)
            && self.persistence.is_membership_durable()
            && self.removal_notices.is_empty()
            && !self.wants_snapshot()
            && self.open_snapshots() == 0
            && self.region().peers.iter().all(is_plain);
        if !is_done {
            return false;
        }
        let live: Vec<PeerId> =
            self.live_others(context).map(|peer| PeerId::from(peer.id)).collect();
        let last = self.raft.last_index();
        let has_all = |progress: &ProgressStatus| {
            progress.state == ProgressState::Replicate
                && progress.matched == last
                && progress.commit == last
        };
        let progress = self.raft.status().progress;
        let mut live_progress = progress
            .iter()
            .filter(|p| live.contains(&PeerId::from(p.id.0)) && !self.raft.is_suspended(p.id));
        self.has_live_majority(context) && live_progress.all(has_all)
    }

    /// The leader asks this peer to hibernate. Returns the response if it does.
    pub(crate) fn on_hibernate_request(
        &mut self,
        from: &metapb::Peer,
        index: LogIndex,
        context: &Context<'_>,
    ) -> Option<(HibernateInfo, RaftMessage)> {
        let follows = self.raft.role() == Role::Follower
            && self.raft.leader_id() == Some(NodeId(from.id))
            && context.config.hibernate_ticks > 0;
        let wants_entries = self.raft.last_index() != index && context.disk < DiskUsage::Full;
        let has_all = self.is_at_rest() && !wants_entries;
        if !follows || !has_all {
            return None;
        }
        let response = self.extra_message(from, ExtraMessageType::MsgHibernateResponse, index);
        Some((self.hibernate(context), response))
    }

    /// A follower has hibernated. If it was the last one, so does this leader.
    pub(crate) fn on_hibernate_response(
        &mut self,
        from: &metapb::Peer,
        index: LogIndex,
        context: &Context<'_>,
    ) -> Option<HibernateInfo> {
        if !self.hibernation.on_response(PeerId::from(from.id), index) {
            return None;
        }
        let unchanged = self.hibernation.progress == self.progress();
        if unchanged && self.is_leader() && self.may_hibernate(context) {
            return Some(self.hibernate(context));
        }
        self.withdraw_hibernate_request();
        None
    }

    fn hibernate(&mut self, context: &Context<'_>) -> HibernateInfo {
        self.leadership.suspend_lease();
        self.publish_lease(context);
        self.raft.storage_mut().trim_cache(self.apply.applied_index(), 0);
        self.requests.proposals.shrink();
        self.hibernation.hibernate();
        let has_failed = |store: &StoreId| self.is_leader() && context.stores.has_failed(*store);
        let others: Box<[StoreId]> =
            self.region.others().map(|peer| StoreId::from(peer.store_id)).collect();
        let without = others.iter().copied().filter(has_failed).collect();
        let leader = self.leader_store().filter(|_| !self.is_leader());
        HibernateInfo { leader, others, without }
    }

    /// Wakes this hibernated peer for an input. A follower also wakes its leader, unless the input
    /// came from there (`by_leader`).
    pub(crate) fn wake(&mut self, by_leader: bool, context: &Context<'_>) {
        self.record_store_contacts(context);
        self.hibernation.wake();
        if !self.is_leader() && !by_leader {
            self.wake_leader();
        }
    }

    /// Another peer misses its leader and asks this one to be awake.
    pub(crate) fn on_wake_up(&mut self, from: PeerId) {
        self.stay_awake();
        if self.raft.leader_id() == Some(NodeId(from.get())) {
            self.stale_check.on_leadership_lost();
        }
        self.raft.ping();
    }

    /// Withdraws a request to hibernate.
    pub(crate) fn stay_awake(&mut self) {
        if self.hibernation.is_asking() {
            self.withdraw_hibernate_request();
        }
    }

    /// Requests a region heartbeat. The peers of a hibernated region send nothing, but their stores
    /// do.
    pub(crate) fn report(&mut self, context: &Context<'_>) {
        if self.is_hibernated() {
            self.record_store_contacts(context);
        }
        self.outgoing.heartbeat_due = true;
    }

    /// The periodic work of a hibernated peer. A leader reports to the scheduler. A follower asks
    /// whether it is still a member, because the region may have gone on without it while nothing
    /// reached this store.
    pub(crate) fn tick_hibernated(&mut self, context: &Context<'_>) {
        if self.is_leader() {
            self.report(context);
            self.outgoing.messages.extend(self.leader_questions());
        } else {
            self.outgoing.messages.extend(self.stale_questions());
        }
    }

    /// The questions of a hibernated leader whether it is still a member. They carry its last
    /// index, so that a store whose peer is missing or lacks entries wakes it.
    pub(crate) fn leader_questions(&self) -> Vec<RaftMessage> {
        let mut questions = self.stale_questions();
        for extra in questions.iter_mut().filter_map(|question| question.extra_msg.as_mut()) {
            extra.index = self.raft.last_index().0;
        }
        questions
    }

    pub(crate) fn has_log_up_to(&self, index: LogIndex) -> bool {
        self.raft.last_index() >= index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_counts_until_something_happens() {
        let mut hibernation = Hibernation::default();
        let progress = (Term(6), LogIndex(9), 0);
        assert!(hibernation.mark_ticked(100) && !hibernation.mark_ticked(101));
        assert_eq!(hibernation.check(progress, 110), (false, 10));
        assert_eq!(hibernation.check(progress, 150), (true, 40));
        assert!(hibernation.is_idle(40) && !hibernation.is_idle(41) && !hibernation.is_idle(0));
        hibernation.note_activity();
        let progress = (Term(6), LogIndex(9), hibernation.activity_count);
        assert_eq!(hibernation.check(progress, 151), (false, 1));
        assert!(!hibernation.is_idle(1));
    }

    #[test]
    fn all_followers_must_agree_to_the_same_index() {
        let mut hibernation = Hibernation::default();
        let one = PeerId::from(1);
        let two = PeerId::from(2);
        hibernation.ask(LogIndex(9), vec![one, two]);
        assert!(!hibernation.on_response(one, LogIndex(9)));
        assert!(!hibernation.on_response(two, LogIndex(8)), "an answer to an earlier request");
        assert!(hibernation.on_response(two, LogIndex(9)));
        hibernation.hibernate();
        assert!(matches!(hibernation.state, State::Hibernated) && !hibernation.ticked);
    }
}
