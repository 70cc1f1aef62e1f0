//! A store that cannot serve gives up its leaderships.
//!
//! A store's [`Impairment`] travels with every message and with its heartbeats to the scheduler, so
//! all decide by the same value. The numbers below are election timeouts. They are counted in
//! ticks, and the ticks that a paused process has missed do not count.
//!
//! | impairment | begins | leaders leave |
//! |---|---|---|
//! | stopping | with [`StoreMsg::Drain`](crate::StoreMsg::Drain) | at once |
//! | stalled | a log write or the applier takes 1 | those that wait: after 1, or 2; all after 4 |
//! | blocked thread | when the driver reports it | at once |
//! | unreached | all other stores have failed | when they miss their quorum |
//! | no scheduler | when the driver reports it | after 8 |
//!
//! A stalled store does not campaign either. Leaders wait longer for the applier than for the log,
//! because then they know which other stores hang on the same entries.
//!
//! Overload and a scheduler that is down impair all stores, but not at the same moment. So a store
//! that has recovered only just now takes nothing over: else leaderships would move in a circle.
//!
//! A leader that commits none of its entries resigns, whatever its store's impairment.
//!
//! Tests: `tests/store/overload.rs`, `tests/store/impairments.rs`.

use proto::ids::StoreId;
use proto::metapb::Impairment;

use super::Store;
use crate::peer::{ElectionKind, Peer};

/// The election timeouts of the table in the module's header.
const APPLIER_TIMEOUTS: u64 = 2;
const STALL_TIMEOUTS: u64 = 4;
const SCHEDULER_TIMEOUTS: u64 = 8;

/// A leader that has committed none of its entries for this long resigns.
const COMMIT_TIMEOUTS: u64 = 16;

/// After a stall of this length, a store that only stalls at times is the better leader.
const LONG_STALL_TIMEOUTS: u64 = 16;

/// Which leaders leave, and for which stores.
#[derive(Clone, Copy, Debug)]
struct Departure {
    /// Whether all leaders leave. Otherwise only those leave whose committed entries wait for this
    /// store.
    all: bool,
    /// The worst impairment of a successor.
    tolerated: Impairment,
    /// Election timeouts since a successor has last recovered.
    recovered_timeouts: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct CommitWait {
    pub(super) commit: raft::LogIndex,
    /// The election timeouts for which the leader has waited, and those after which it resigns.
    pub(super) timeouts: u64,
    pub(super) timeouts_max: u64,
}

impl Store {
    /// The impairment that the scheduler and operators see. They look only now and then, so a stall
    /// counts for a while after its end. Otherwise the balancer would move leaders between stores
    /// with slow syncs.
    pub fn impairment(&self) -> Impairment {
        let tick = self.env.last_stalled_tick;
        match tick.is_some() && self.timeouts_since(tick) < STALL_TIMEOUTS {
            true => self.env.impairment().max(Impairment::Stalled),
            false => self.env.impairment(),
        }
    }

    pub(super) fn on_scheduler_reachable(&mut self, is_reachable: bool) {
        let since = self.env.without_scheduler_since.unwrap_or(self.env.clock.count());
        self.env.without_scheduler_since = (!is_reachable).then_some(since);
    }

    /// Notices whether the log writer and the applier make progress. It must be called before peers
    /// are ticked.
    pub(super) fn check_progress(&mut self) {
        if self.peers.unapplied_bytes() == 0 {
            self.apply_awaited_since = None;
        }
        let (log, apply) = self.stalled_timeouts();
        self.env.log_stalled = log > 0;
        self.env.apply_stalled = apply > 0;
        if log.max(apply) > 0 {
            self.env.last_stalled_tick = Some(self.env.clock.count());
        }
        if self.env.clock.count().is_multiple_of(self.env.config.election_timeout_ticks.into()) {
            self.check_reachability();
            self.check_commits();
        }
    }

    fn timeouts_since(&self, tick: Option<u64>) -> u64 {
        let ticks = tick.map_or(0, |tick| self.env.clock.count() - tick);
        ticks / u64::from(self.env.config.election_timeout_ticks)
    }

    /// For how long the log writer and the applier have completed nothing of their work.
    fn stalled_timeouts(&self) -> (u64, u64) {
        let log_ticks = self.log_writes.stalled_ticks(self.env.clock.count());
        let log = log_ticks / u64::from(self.env.config.election_timeout_ticks);
        (log, self.timeouts_since(self.apply_awaited_since))
    }

    fn departure(&self) -> Option<Departure> {
        let all =
            Departure { all: true, tolerated: Impairment::NoScheduler, recovered_timeouts: 0 };
        match self.env.impairment() {
            Impairment::None | Impairment::Unreached => None,
            Impairment::Stopping => Some(all),
            Impairment::Stalled | Impairment::BlockedThread => {
                let (log, apply) = self.stalled_timeouts();
                let is_blocked = self.env.has_blocked_thread;
                let longest = log.max(apply);
                (is_blocked || log > 0 || apply >= APPLIER_TIMEOUTS).then_some(Departure {
                    all: is_blocked || longest >= STALL_TIMEOUTS,
                    recovered_timeouts: STALL_TIMEOUTS * u64::from(longest < LONG_STALL_TIMEOUTS),
                    ..all
                })
            }
            Impairment::NoScheduler => {
                let timeouts = self.timeouts_since(self.env.without_scheduler_since);
                (timeouts >= SCHEDULER_TIMEOUTS).then_some(Departure {
                    tolerated: Impairment::None,
                    recovered_timeouts: SCHEDULER_TIMEOUTS,
                    ..all
                })
            }
        }
    }

    /// Begins the transfers that are due and get a turn. Leaders without a successor stay.
    pub(super) fn leave_if_impaired(&mut self) {
        let Some(Departure { all, tolerated, recovered_timeouts }) = self.departure() else {
            return;
        };
        let context = self.env.context();
        let recovered_ticks = recovered_timeouts * u64::from(context.config.election_timeout_ticks);
        let succeeds = |store: &u64| {
            let since = context.tick.saturating_sub(recovered_ticks);
            context.impairment_of(*store) <= tolerated
                && !context.reports.has_recovered_after(*store, since)
        };
        let to: Vec<u64> = context.stores.live().map(StoreId::get).filter(succeeds).collect();
        if to.is_empty() {
            return;
        }
        let leaving = self.peers.regions_where(|peer| {
            peer.has_successor(&to, !self.env.log_stalled, &context)
                && !peer.has_transfer()
                && (all || peer.has_unapplied_commits())
        });
        self.end_turns();
        for region in leaving {
            if self.has_free_turn(ElectionKind::Transfer) {
                self.begin_turn(region, ElectionKind::Transfer, |peer, context| {
                    peer.leave(&to, context)
                });
            }
        }
    }

    fn lacks_majority(&self, peer: &Peer) -> bool {
        peer.is_initialized() && !peer.has_live_majority(&self.env.context())
    }

    pub(super) fn check_reachability(&mut self) {
        self.env.is_unreached = self.env.liveness.live().next().is_none()
            && self.peers.iter().any(|(_, peer)| self.lacks_majority(peer));
    }

    /// An election timeout has passed. Heartbeats may pass where entries do not, and a slow disk
    /// may never finish: so a leader that commits nothing resigns. It waits twice as long if it is
    /// elected again, because a commit may really need that time.
    fn check_commits(&mut self) {
        let context = self.env.context();
        let busy = self.busy_regions();
        let waits = &mut self.commit_waits;
        let mut resigning = Vec::new();
        waits.retain(|region, wait| {
            self.peers.get(*region).is_some_and(|peer| peer.commit_index() == wait.commit)
        });
        for region in busy {
            let commit = self.peers.get(region).and_then(|peer| peer.awaited_commit(&context));
            let Some(commit) = commit else { continue };
            let first = CommitWait { commit, timeouts: 0, timeouts_max: COMMIT_TIMEOUTS };
            let wait = waits.entry(region).or_insert(first);
            wait.timeouts += 1;
            if wait.timeouts > wait.timeouts_max {
                wait.timeouts = 0;
                wait.timeouts_max = wait.timeouts_max.saturating_mul(2);
                resigning.push(region);
            }
        }
        for region in resigning {
            self.with_peer(region, Peer::resign);
        }
    }
}
