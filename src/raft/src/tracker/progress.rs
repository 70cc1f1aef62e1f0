//! The leader's view of one member: replicated entries, and what may be sent next.
//!
//! States as in etcd's raft: *probe* sends one append at a time until the logs are known to match;
//! *replicate* keeps several appends in flight and advances `next` when sending; *snapshot* waits
//! for a snapshot to arrive. Invariant: `matched < next`. Tests: `testscripts/flow_*`,
//! `testscripts/snapshot_*`, `testscripts/replication_*`.

use super::inflights::Inflights;
use crate::{LogIndex, ProgressState};

/// Replication progress of one member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    /// Highest index known to be persisted there and equal to the leader's log.
    pub(crate) matched: LogIndex,
    /// Next index to send.
    pub(crate) next: LogIndex,
    pub(crate) state: ProgressState,
    /// Index of the snapshot being sent, in state snapshot.
    pub(crate) pending_snapshot: LogIndex,
    /// The member requested a snapshot at or after this index; 0 if it requested none.
    pub(crate) requested_snapshot: LogIndex,
    /// A probe was sent and not answered yet.
    pub(crate) probe_sent: bool,
    /// Probes sent since the member last answered one.
    pub(crate) unanswered_probes: u8,
    /// The driver wants neither entries nor snapshots sent to it.
    pub(crate) suspended: bool,
    /// A message of the member has arrived since the last quorum check.
    pub(crate) recent_active: bool,
    /// The commit index in its last response.
    pub(crate) commit: LogIndex,
    /// The highest commit index sent to it.
    pub(crate) commit_sent: LogIndex,
    pub(crate) inflights: Inflights,
}

/// Limits of the appends in flight, from the config.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InflightLimits {
    pub(crate) messages: usize,
    pub(crate) bytes: u64,
}

impl Progress {
    pub(crate) fn new(next: LogIndex) -> Progress {
        Progress { next, ..Progress::default() }
    }

    fn enter(&mut self, state: ProgressState) {
        self.state = state;
        self.unanswered_probes = 0;
        self.probe_sent = false;
        self.pending_snapshot = LogIndex(0);
        self.inflights.reset();
    }

    pub(crate) fn become_probe(&mut self) {
        let after_snapshot = match self.state {
            ProgressState::Snapshot => self.pending_snapshot.next(),
            ProgressState::Probe | ProgressState::Replicate => LogIndex(0),
        };
        self.enter(ProgressState::Probe);
        self.next = self.matched.next().max(after_snapshot);
        self.commit_sent = self.commit_sent.min(self.matched);
    }

    pub(crate) fn become_replicate(&mut self) {
        self.enter(ProgressState::Replicate);
        self.next = self.matched.next();
    }

    pub(crate) fn become_snapshot(&mut self, index: LogIndex) {
        self.enter(ProgressState::Snapshot);
        self.pending_snapshot = index;
    }

    /// Records that the member has acknowledged `index`. Returns whether `matched` has advanced.
    pub(crate) fn acknowledge(&mut self, index: LogIndex) -> bool {
        let advanced = index > self.matched;
        if advanced {
            self.matched = index;
            self.probe_sent = false;
        }
        self.next = self.next.max(index.next());
        advanced
    }

    /// Records that the member has rejected an append after `rejected`; its log may match up to
    /// `hint`. Returns false if the response is stale.
    pub(crate) fn reject(&mut self, rejected: LogIndex, hint: LogIndex) -> bool {
        match self.state {
            ProgressState::Replicate => {
                if rejected <= self.matched {
                    return false;
                }
                self.become_probe();
            }
            ProgressState::Probe | ProgressState::Snapshot => {
                // A member rejects entries that it has acknowledged only if it has lost them. An
                // append that is sent again at once would be rejected too, in an endless loop.
                let is_acknowledged = rejected <= self.matched;
                if self.next.0 != rejected.0 + 1 || is_acknowledged {
                    return false;
                }
                self.next = rejected.min(hint.next()).max(self.matched.next());
                self.unanswered_probes = 0;
                self.probe_sent = false;
            }
        }
        true
    }

    /// Whether no more appends may be sent before the member responds.
    pub(crate) fn is_paused(&self, max: InflightLimits) -> bool {
        match self.state {
            ProgressState::Probe => self.probe_sent,
            ProgressState::Replicate => self.inflights.is_full(max.messages, max.bytes),
            ProgressState::Snapshot => true,
        }
    }

    /// Whether the member answers heartbeats but no appends, as one does that is short of memory.
    /// It is then probed without entries.
    pub(crate) fn drops_appends(&self) -> bool {
        self.unanswered_probes >= 3
    }

    /// Records a sent append with entries up to `last` and `bytes` in total.
    pub(crate) fn sent(&mut self, last: LogIndex, bytes: u64) {
        match self.state {
            ProgressState::Probe => {
                self.probe_sent = true;
                self.unanswered_probes = self.unanswered_probes.saturating_add(1);
            }
            ProgressState::Replicate => {
                self.next = last.next();
                self.inflights.add(last, bytes);
            }
            ProgressState::Snapshot => unreachable!("no append while a snapshot is being sent"),
        }
    }

    pub(crate) fn check_invariants(&self) {
        assert!(self.matched < self.next, "matched {} reaches next {}", self.matched, self.next);
    }
}
