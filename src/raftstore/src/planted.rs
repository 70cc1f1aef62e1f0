//! Planted bugs: each disables one defence of the code, to measure whether the simulator finds the
//! mistake.
//!
//! Without the feature `planted`, the function `planted` is the constant `false`, and the compiler
//! removes the branch. With the feature, a test selects at most one bug for its own thread; the
//! simulator runs a whole cluster in one thread.

/// The planted bugs of this crate. The Raft core has its own (`raft::planted`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// Votes and append responses are sent before the state that they confirm is durable.
    AckBeforeSync,
    /// A response without a log write of its own does not wait for earlier writes.
    ResponseBeforeEarlierWrites,
    /// The lease starts at the confirmation of a message instead of its sending.
    LeaseFromReceiveTime,
    /// A leader transfer does not end the lease.
    LeaseKeptDuringTransfer,
    /// A new leader serves reads by lease before it has applied all entries of earlier terms.
    LeaseBeforeOwnTermApplied,
    /// A read is permitted before its read index is applied.
    ReadBeforeApplied,
    /// A reply is matched to its entry by index only, although another leader's entry may have that
    /// index.
    ProposalMatchedByIndexOnly,
    ReplyBeforeCommit,
    /// The hard state is not written when the term changes.
    HardStateNotWritten,
    /// A snapshot is installed while the applier still has older entries.
    InstallWhileApplying,
    /// The overwritten end of a follower's log stays on disk.
    StaleSuffixKept,
    /// The applier relies on the epoch check that was made when the command was proposed.
    EpochNotCheckedAtApply,
    /// The apply state is not written in the same batch as the data.
    ApplyStateNotInBatch,
    /// A retried request of a session is applied again.
    SessionNotDeduplicated,
    /// A snapshot claims a later index than that of its data.
    SnapshotWrongIndex,
    SnapshotMissesRange,
    /// A write is acknowledged when it is executed, before it is written to the engine.
    ReplyBeforeWritten,
    /// A peer that was created by a message forgets its vote when a split initialises it.
    SplitForgetsVote,
    /// A split creates a peer again that was removed from this store.
    SplitIgnoresTombstone,
    /// A split writes the new regions in another batch than the old one.
    SplitNotAtomic,
    /// The new regions of a split keep the old version.
    VersionNotBumped,
    /// The read delegate of the old region stays valid after a split.
    SplitKeepsDelegate,
    /// The lease is renewed while a split is committed but not applied here.
    LeaseDuringSplit,
    /// The new regions of a split have no sessions.
    SessionsNotCopied,
    /// A merge source still serves reads by lease.
    SourceServesWhileMerging,
    /// A merge goes on although some peers of the source lag or are gone.
    MergeNotAllMatched,
    /// A merge is rolled back although the target may still commit it.
    RollbackUncertain,
    /// A merge is applied before the source has applied its last entries on this store.
    MergeBeforeSource,
    /// The sessions of a merge source are lost.
    SessionsNotMerged,
    /// A range of raw keys is served to a client that knows the region in the rounded view.
    RawRangeInRoundedView,
    /// A hibernated leader keeps its lease.
    LeaseKeptWhileHibernated,
    /// A woken peer gets no ticks.
    WokenPeerNotTicked,
    /// A region hibernates although a live follower lacks entries.
    HibernateWhileBehind,
    /// When a store becomes unreachable, no hibernated peer is woken.
    StoreFailureWakesNoPeer,
    /// Messages from a store count as heartbeats of its leaders, however long a leader itself has
    /// sent nothing.
    StoreLivenessNeverExpires,
    /// A tombstone does not prevent a destroyed peer from being created again.
    TombstoneIgnored,
    /// Destroying a peer also deletes all keys after its region.
    DestroyClearsNeighbour,
    /// A peer is destroyed before earlier entries of its region are written.
    DestroyBeforeApplied,
    /// A change of peers takes effect although the region's epoch is no longer the one it was
    /// decided for.
    StaleChangePeersApplied,
    /// The read delegate of a destroyed peer still permits reads.
    DelegateOutlivesPeer,
    /// A removed leader answers its pending proposals as if nothing had been written.
    RemovedLeaderDeniesWrites,
    /// A leader proposes a change of peers after which no majority is alive.
    ChangeWithoutQuorum,
    /// A peer is created, and installs its snapshot, although its range belongs to another region
    /// here.
    CreatedOverOverlappingRegion,
    /// A removed peer is not told, and does not ask.
    RemovedPeerNotTold,
    /// A merged region keeps existing although another region's snapshot contains its keys.
    MergedRegionSurvives,
    /// A change of peers that is older than an installed snapshot is applied to the snapshot's
    /// membership.
    OvertakenChangeApplied,
    /// A destroyed peer does not tell others that its removal is committed.
    TombstoneHidesRemoval,
    /// A store whose log writes do not complete goes on leading.
    StalledStoreLeads,
    /// Leaders read any number of old entries at once for followers that lag.
    CatchUpWithoutLimit,
    /// Followers vote as soon as their leader's store is suspected, while it may hold a lease.
    SuspicionEndsPromise,
    /// A leader that commits none of its entries goes on leading.
    LeaderNeverResigns,
    /// A hibernated leader does not notice that it has lost its majority.
    UnreachedLeaderHibernates,
    /// A store whose log writes are slow does not count for the majority of a leader.
    SlowDiskCountsAsFailed,
    /// A store takes the Raft messages of another cluster for those of its own.
    ForeignMessagesAdmitted,
    /// A store serves the clients of another cluster.
    ForeignRequestsServed,
}

impl Bug {
    /// In the order of the report.
    pub const ALL: &'static [Bug] = &[
        Bug::AckBeforeSync,
        Bug::ResponseBeforeEarlierWrites,
        Bug::LeaseFromReceiveTime,
        Bug::LeaseKeptDuringTransfer,
        Bug::LeaseBeforeOwnTermApplied,
        Bug::ReadBeforeApplied,
        Bug::ProposalMatchedByIndexOnly,
        Bug::ReplyBeforeCommit,
        Bug::HardStateNotWritten,
        Bug::InstallWhileApplying,
        Bug::StaleSuffixKept,
        Bug::EpochNotCheckedAtApply,
        Bug::ApplyStateNotInBatch,
        Bug::SessionNotDeduplicated,
        Bug::SnapshotWrongIndex,
        Bug::SnapshotMissesRange,
        Bug::ReplyBeforeWritten,
        Bug::SplitForgetsVote,
        Bug::SplitIgnoresTombstone,
        Bug::SplitNotAtomic,
        Bug::VersionNotBumped,
        Bug::SplitKeepsDelegate,
        Bug::LeaseDuringSplit,
        Bug::SessionsNotCopied,
        Bug::SourceServesWhileMerging,
        Bug::MergeNotAllMatched,
        Bug::RollbackUncertain,
        Bug::MergeBeforeSource,
        Bug::SessionsNotMerged,
        Bug::RawRangeInRoundedView,
        Bug::LeaseKeptWhileHibernated,
        Bug::WokenPeerNotTicked,
        Bug::HibernateWhileBehind,
        Bug::StoreFailureWakesNoPeer,
        Bug::StoreLivenessNeverExpires,
        Bug::TombstoneIgnored,
        Bug::DestroyClearsNeighbour,
        Bug::DestroyBeforeApplied,
        Bug::StaleChangePeersApplied,
        Bug::DelegateOutlivesPeer,
        Bug::RemovedLeaderDeniesWrites,
        Bug::ChangeWithoutQuorum,
        Bug::CreatedOverOverlappingRegion,
        Bug::RemovedPeerNotTold,
        Bug::MergedRegionSurvives,
        Bug::OvertakenChangeApplied,
        Bug::TombstoneHidesRemoval,
        Bug::StalledStoreLeads,
        Bug::CatchUpWithoutLimit,
        Bug::SuspicionEndsPromise,
        Bug::LeaderNeverResigns,
        Bug::UnreachedLeaderHibernates,
        Bug::SlowDiskCountsAsFailed,
        Bug::ForeignMessagesAdmitted,
        Bug::ForeignRequestsServed,
    ];
}

#[cfg(feature = "planted")]
thread_local! {
    static ACTIVE: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Selects the bug of this thread.
#[cfg(feature = "planted")]
pub fn activate(bug: Option<Bug>) {
    ACTIVE.with(|active| active.set(bug));
}

#[cfg(feature = "planted")]
pub(crate) fn planted(bug: Bug) -> bool {
    ACTIVE.with(|active| active.get() == Some(bug))
}

/// Always `false` without the feature `planted`.
#[cfg(not(feature = "planted"))]
pub(crate) const fn planted(_bug: Bug) -> bool {
    false
}
