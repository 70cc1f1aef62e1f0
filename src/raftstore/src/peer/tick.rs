//! Ticks: a peer gets them only while it waits for something.
//!
//! A *review* decides whether it does. A leader is reviewed one heartbeat interval after an input,
//! and when the standing or the disk of a store in its region changes. So a write that all
//! followers acknowledge in that time causes no tick and no heartbeat. A peer that waits is
//! reviewed and ticked with every tick of the store, and runs plain Raft.
//!
//! | peer | waits for |
//! |---|---|
//! | leader | a majority; a binding or an acknowledgement from a store that is not absent |
//! | leader | a read, a transfer, a snapshot, a merge, a removal notice, a consistency check |
//! | other | a binding; the outcome of its proposals; room for acknowledgements that it defers |
//!
//! A peer that only waits for its turn to campaign gets no ticks (`election_turn`).
//!
//! Periodic work that does not depend on waiting is in `upkeep`.
//!
//! Tests: `tests/store/ticks.rs`, `tests/store/idle_regions.rs`.

use proto::metapb::{self, Impairment};
use raft::{LogIndex, ProgressState, ProgressStatus};

use super::election_turn::ElectionTurn;
use super::{Context, Peer};
use crate::membership::has_majority;
use crate::store_leases::Standing;
use crate::time::NEVER;

#[derive(Debug, Default)]
pub(super) struct Ticks {
    review_tick: u64,
    /// The entries up to this index have had their time to be acknowledged by the next review.
    pub(super) awaited_index: LogIndex,
    /// The ticks that the peer has been given in a row; 0 while it gets none.
    pub(super) given: u32,
    pub(super) turn: ElectionTurn,
}

impl Peer {
    pub(crate) fn is_ticked(&self) -> bool {
        self.ticks.given > 0
    }

    pub(super) fn awaits_review(&self) -> bool {
        self.ticks.review_tick != NEVER
    }

    /// Begins a visit: tells the peer the state of the store's disk and applier.
    pub(crate) fn begin_visit(&mut self, context: &Context<'_>) {
        let is_stalled = context.impairment == Impairment::Stalled;
        self.raft.allow_campaign(!is_stalled);
        let holds_too_much = self.snapshot.held_bytes() > context.config.unapplied_bytes_max;
        self.raft.defer_acknowledgements(context.apply_full || holds_too_much);
        self.on_persisted(context);
    }

    /// The peer has handled a request, a message or a result.
    pub(crate) fn after_input(&mut self, context: &Context<'_>) {
        self.note_input(context);
        if self.is_leader() {
            self.await_responses(context);
        }
    }

    /// Ends a visit. Returns the tick at which [`Peer::on_timer`] is due.
    pub(crate) fn end_visit(&mut self, context: &Context<'_>) -> u64 {
        if self.is_leader() {
            if self.raft.last_index() != self.ticks.awaited_index {
                self.await_responses(context);
            }
        } else if self.waits_as_follower() {
            self.review_by(context.tick + 1);
        } else if self.has_deferred_entries() {
            self.review_by(context.tick + u64::from(context.deferral_ticks));
        }
        self.ticks.review_tick.min(self.upkeep.due_tick())
    }

    /// Has the peer reviewed at `tick`, or earlier.
    pub(crate) fn review_by(&mut self, tick: u64) {
        self.ticks.review_tick = self.ticks.review_tick.min(tick);
    }

    fn await_responses(&mut self, context: &Context<'_>) {
        let deadline = context.tick + u64::from(context.config.heartbeat_ticks);
        if deadline <= self.ticks.review_tick {
            self.ticks.review_tick = deadline;
            self.ticks.awaited_index = self.raft.last_index();
        }
    }

    pub(crate) fn on_timer(&mut self, context: &Context<'_>) {
        if self.ticks.review_tick <= context.tick {
            self.review(context);
        }
        if self.upkeep.due_tick() <= context.tick {
            self.run_upkeep(context);
        }
    }

    fn review(&mut self, context: &Context<'_>) {
        self.ticks.review_tick = NEVER;
        self.raft.defer_apply(false);
        let waits = match self.is_leader() {
            true => self.review_leader(context),
            false => self.waits_as_follower(),
        };
        if waits {
            self.tick(context);
            self.ticks.awaited_index = self.raft.last_index();
            self.review_by(context.tick + 1);
        } else {
            self.ticks.given = 0;
        }
    }

    fn waits_as_follower(&self) -> bool {
        let needs_timer = self.binding.is_none();
        needs_timer && !self.awaits_turn()
            || !self.requests.is_idle()
            || self.raft.has_deferred_acknowledgements()
    }

    /// Acts on the state of the followers and their stores. Returns whether this leader waits.
    fn review_leader(&mut self, context: &Context<'_>) -> bool {
        self.suspend_full_followers(context);
        let must_leave = self.leave_low_disk(context);
        if self.is_idle() {
            // A disk may have become low, and the next upkeep is far away.
            self.propose_compaction(context);
        }
        self.report_recovered_peers(context);
        let has_new_entries = self.raft.last_index() > self.ticks.awaited_index;
        let mut waits = must_leave
            || self.has_timed_work()
            || self.raft.commit_index() < self.ticks.awaited_index
            || !self.has_present_majority(context);
        for progress in self.raft.status().progress {
            let follower = self.region.others().find(|peer| peer.id == progress.id.0);
            let Some(follower) = follower.copied() else { continue };
            let lacks_entries = self.lacks_awaited_entries(&progress);
            match context.standing_of(&follower) {
                // A new member has an election timeout to respond, before it is reported as down.
                Standing::Absent if self.is_live(follower.id.into(), context) => waits = true,
                // Raft sends it no further entries until it responds.
                Standing::Absent if lacks_entries => self.raft.report_unreachable(progress.id),
                Standing::Absent => {}
                _ if lacks_entries => waits = true,
                Standing::Supporting(_) if !self.is_supported_by(&follower, context) => {
                    waits = true
                }
                // The new entries have carried the commit index, and cause another review.
                Standing::Supporting(_) if has_new_entries => {}
                Standing::Supporting(_) => self.announce_commit(&progress),
            }
        }
        waits
    }

    fn lacks_awaited_entries(&self, follower: &ProgressStatus) -> bool {
        let has_all = follower.state == ProgressState::Replicate
            && follower.matched >= self.ticks.awaited_index;
        !has_all && !self.raft.is_suspended(follower.id)
    }

    fn has_present_majority(&self, context: &Context<'_>) -> bool {
        let is_present = |peer: &metapb::Peer| context.standing_of(peer) != Standing::Absent;
        has_majority(self.region(), |peer| peer.id == self.me().id || is_present(peer))
    }

    /// Whether this leader has work that is repeated or given up after some ticks.
    fn has_timed_work(&mut self) -> bool {
        !self.requests.reads.is_idle()
            || self.leadership.has_transfer()
            || self.leadership.lease.is_void
            || !self.removal_notices.is_empty()
            || self.is_merging()
            || self.is_damaged()
            || self.consistency.as_ref().is_some_and(|checks| !checks.is_idle())
            || self.wants_snapshot()
            || self.open_snapshots() > 0
    }

    fn tick(&mut self, context: &Context<'_>) {
        if !self.is_ticked() {
            self.record_support_as_contact();
            self.note_activity(context);
        }
        self.ticks.given = self.ticks.given.saturating_add(1);
        if self.binding.is_none() {
            self.tick_raft_in_turn(context);
            self.observe_leadership(context);
        }
        if self.is_leader() {
            return self.tick_leader(context);
        }
        self.expire_proposals(context);
        if self.binding.is_none() {
            self.tick_stale_check(context);
        }
    }

    fn tick_leader(&mut self, context: &Context<'_>) {
        if self.ticks.given == 1 {
            // The wait for the review counts as the first heartbeat interval.
            self.raft.ping_if_idle();
        }
        self.tick_transfer(context);
        self.tick_reads(context);
        self.tick_removal_notices();
        self.tick_damaged(context);
        self.decide_checks(context);
        self.raft.storage_mut().snapshot_requests_mut().tick(context.config.snapshot_keep_ticks);
    }
}
