//! Operations on the cluster while faults occur: splits, merges, membership changes, leader
//! transfers, consistency checks, and stores that join, are drained or are lost.

use super::rng::Rng;
use super::time::Nanos;
use std::collections::BTreeMap;

/// An operation: an admin command to a region's leader or, where said, a request to the scheduler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperationKind {
    /// Split a region at one key.
    Split,
    /// Split a region at several keys.
    SplitMany,
    /// Ask the scheduler to split a region in half.
    SchedulerSplit,
    /// Merge a region into its left neighbour, which must be on the same stores.
    Merge,
    /// Ask the scheduler for a merge. It first moves the peers to the same stores.
    SchedulerMerge,
    /// Add a learner.
    AddPeer,
    /// Promote a learner to voter.
    Promote,
    /// Remove a peer, possibly the leader.
    RemovePeer,
    /// Change several members at once, through a joint membership.
    JointChange,
    /// Ask the scheduler to move a peer.
    SchedulerMove,
    /// Ask the scheduler to scatter the regions.
    SchedulerScatter,
    /// Transfer leadership.
    Transfer,
    CheckConsistency,
    /// Pause all clients, so that regions become idle.
    Idle,
    /// Let a spare store join.
    Join,
    /// Ask the scheduler to drain a store.
    DrainStore,
    /// Wipe a store's disk; a spare store joins.
    LoseStore,
    /// Run several [`SequenceStep`]s on one region, each before the previous one is applied
    /// everywhere.
    Sequence,
}

/// A step of [`OperationKind::Sequence`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SequenceStep {
    Split,
    Transfer,
    /// Promote a learner or remove a peer.
    Change,
    Learn,
    /// Remove the learners of all other regions.
    Unlearn,
}

impl SequenceStep {
    /// A new leader that has not applied the split must handle a membership change.
    pub const SPLIT_THEN_CHANGE: [SequenceStep; 4] =
        [SequenceStep::Split, SequenceStep::Transfer, SequenceStep::Change, SequenceStep::Change];
    /// A learner is removed from a new region before it has received the data of the region that
    /// was split.
    pub const ADD_LEARNER_THEN_SPLIT: [SequenceStep; 4] =
        [SequenceStep::Learn, SequenceStep::Split, SequenceStep::Unlearn, SequenceStep::Unlearn];
}

impl OperationKind {
    pub const ALL: [OperationKind; 18] = [
        OperationKind::Split,
        OperationKind::SplitMany,
        OperationKind::SchedulerSplit,
        OperationKind::Merge,
        OperationKind::SchedulerMerge,
        OperationKind::AddPeer,
        OperationKind::Promote,
        OperationKind::RemovePeer,
        OperationKind::JointChange,
        OperationKind::SchedulerMove,
        OperationKind::SchedulerScatter,
        OperationKind::Transfer,
        OperationKind::CheckConsistency,
        OperationKind::Idle,
        OperationKind::Join,
        OperationKind::DrainStore,
        OperationKind::LoseStore,
        OperationKind::Sequence,
    ];
}

pub type OperationCounts = BTreeMap<OperationKind, u64>;

/// Draws the operations of a run.
#[derive(Debug)]
pub struct OperationDriver {
    kinds: Vec<OperationKind>,
    interval: Nanos,
    /// The random stream, which also draws the operations' arguments.
    pub rng: Rng,
    pub counts: OperationCounts,
}

impl OperationDriver {
    /// `interval` is the mean time between two operations.
    pub fn new(kinds: Vec<OperationKind>, interval: Nanos, rng: Rng) -> OperationDriver {
        OperationDriver { kinds, interval, rng, counts: OperationCounts::new() }
    }

    /// Ends the operations.
    pub fn stop(&mut self) {
        self.kinds.clear();
    }

    pub fn resume(&mut self, kinds: Vec<OperationKind>) {
        self.kinds = kinds;
    }

    /// Time until the next operation; `None` if there are none.
    pub fn pause(&mut self) -> Option<Nanos> {
        (!self.kinds.is_empty()).then(|| self.rng.around(self.interval))
    }

    pub fn draw(&mut self) -> Option<OperationKind> {
        if self.kinds.is_empty() {
            return None;
        }
        let kind = *self.rng.pick(&self.kinds);
        *self.counts.entry(kind).or_default() += 1;
        Some(kind)
    }
}
