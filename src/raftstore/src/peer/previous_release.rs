//! What peers do for stores of the previous release, which give no support.
//!
//! Their followers are never bound, so a leader here that needs them for a majority confirms each
//! read by a round of heartbeats. Their leaders hold leases that rest on every message, which the
//! promises of [`crate::store_liveness`] and Raft's election timeout cover.
//!
//! Plain heartbeats would be correct, but too many for thousands of regions. The previous release
//! lets any message of a store stand for the heartbeats of its leaders, for two election timeouts.
//! So between such stores a leader sends one heartbeat in an election timeout, and a follower gets
//! no ticks for two.
//!
//! An idle leader of that release asks its followers to *hibernate*, and then sends nothing. They
//! agree, because a short stall would depose it while it is awake, and trust it for minutes. The
//! trust ends early when its store fails, or another peer campaigns. A peer that hears no leader
//! says so with `MsgRegionWakeUp`, which wakes a hibernated leader, and ends the trust of its own
//! former followers.
//!
//! Tests: `tests/store/previous_release.rs`, and `tests/upgrade` with the real binary.

use proto::ids::PeerId;
use proto::metapb;
use proto::raft_serverpb::{ExtraMessage, ExtraMessageType, RaftMessage};
use raft::{LogIndex, NodeId, Role};

use super::{Context, Peer};
use crate::support::Standing;
use crate::time::NEVER;

/// A follower trusts a hibernated leader for at least this many periods of its reports. Then it
/// wakes it, because it may have been removed without notice.
const HIBERNATION_PERIODS: u64 = 5;

/// The response to a hibernated leader's `question` whether it is still a member. The question
/// carries its last index, and the leader must wake if `peer` is missing or lacks entries.
pub(crate) fn wake_up_if_behind(
    peer: Option<&Peer>,
    question: &RaftMessage,
) -> Option<RaftMessage> {
    let index = LogIndex(question.extra_msg?.index);
    let has_all = index == LogIndex(0) || peer.is_some_and(|peer| peer.has_log_up_to(index));
    let kind = ExtraMessageType::MsgRegionWakeUp;
    (!has_all).then(|| RaftMessage {
        region_id: question.region_id,
        from_peer: question.to_peer,
        to_peer: question.from_peer,
        region_epoch: question.region_epoch,
        extra_msg: Some(ExtraMessage { r#type: kind.into(), ..ExtraMessage::default() }),
        ..RaftMessage::default()
    })
}

/// The most ticks between two occasions for `peer` to give a sign of life.
pub(super) fn heartbeat_interval(peer: &metapb::Peer, context: &Context<'_>) -> u32 {
    match is_previous_release(peer, context) {
        true => context.config.election_timeout_ticks,
        false => context.heartbeat_ticks,
    }
}

fn is_previous_release(peer: &metapb::Peer, context: &Context<'_>) -> bool {
    context.standing_of(peer) == Standing::PreviousRelease
}

impl Peer {
    /// This peer has stepped a message. Only one from its leader renews the trust, and any other
    /// ends it.
    pub(super) fn update_trust(&mut self, is_from_leader: bool, context: &Context<'_>) {
        self.trusts_leader_until = 0;
        if is_from_leader && self.follows_previous_release(context) {
            self.trust_leader(2 * u64::from(context.config.election_timeout_ticks), context);
        }
    }

    fn follows_previous_release(&self, context: &Context<'_>) -> bool {
        let is_previous = |store| context.support.standing(store) == Standing::PreviousRelease;
        self.binding.is_none() && self.leader_store().is_some_and(is_previous)
    }

    fn trust_leader(&mut self, ticks: u64, context: &Context<'_>) {
        self.trusts_leader_until = context.tick + ticks;
        self.review_by(self.trusts_leader_until);
    }

    /// Whether this follower needs no election timer, although it is not bound.
    pub(super) fn trusts_previous_release(&self, context: &Context<'_>) -> bool {
        context.tick < self.trusts_leader_until && self.raft.leader_id().is_some()
    }

    pub(super) fn owes_heartbeat(&self, follower: &metapb::Peer, context: &Context<'_>) -> bool {
        context.tick >= self.heartbeat_tick(follower, context)
    }

    /// The tick from which on this leader is ticked, so that `follower` responds again within an
    /// election timeout.
    fn heartbeat_tick(&self, follower: &metapb::Peer, context: &Context<'_>) -> u64 {
        let config = context.config;
        let heard_tick = self.heartbeats.heard_tick(follower.id.into()).unwrap_or_default();
        heard_tick + u64::from(config.election_timeout_ticks - config.heartbeat_ticks)
    }

    /// The tick at which a peer that waits for nothing must be reviewed again.
    pub(super) fn deadline_of_previous_release(&self, context: &Context<'_>) -> u64 {
        if self.is_leader() {
            let followers = self.region.others().filter(|peer| is_previous_release(peer, context));
            followers.map(|peer| self.heartbeat_tick(peer, context)).min().unwrap_or(NEVER)
        } else if self.trusts_previous_release(context) {
            self.trusts_leader_until
        } else {
            NEVER
        }
    }

    /// Tells once that this peer hears no leader. It waits a little, because after a start the
    /// releases of the other stores are not known yet.
    pub(super) fn wake_previous_release(&mut self, context: &Context<'_>) {
        let is_due = self.raft.role() == Role::Follower
            && !self.trusts_previous_release(context)
            && self.raft.election_elapsed_ticks() == 2 * context.config.heartbeat_ticks;
        if is_due {
            let kind = ExtraMessageType::MsgRegionWakeUp;
            let others = self.region.others().filter(|peer| is_previous_release(peer, context));
            let messages = others.map(|peer| self.extra_message(peer, kind, LogIndex(0)));
            self.outgoing.messages.extend(messages.collect::<Vec<_>>());
        }
    }

    /// The peer `from` asks to hibernate at `index`. It does so only if all followers have
    /// acknowledged what they can store, and goes on with heartbeats if one does not respond.
    pub(crate) fn on_hibernate_request(
        &mut self,
        from: &metapb::Peer,
        index: LogIndex,
        context: &Context<'_>,
    ) {
        let is_from_leader = self.raft.leader_id() == Some(NodeId(from.id));
        if !is_from_leader || !self.follows_previous_release(context) {
            return;
        }
        let period = u64::from(context.config.sleeping_heartbeat_ticks);
        // Regions that hibernate together do not wake together.
        let spread_ticks = self.region.id().get() % period;
        self.trust_leader(HIBERNATION_PERIODS * period + spread_ticks, context);
        let response = self.extra_message(from, ExtraMessageType::MsgHibernateResponse, index);
        self.outgoing.messages.push(response);
    }

    /// Another peer misses its leader.
    pub(crate) fn on_wake_up(&mut self, from: PeerId) {
        if self.raft.leader_id() == Some(NodeId(from.get())) {
            self.trusts_leader_until = 0;
        }
        self.raft.ping();
    }
}
