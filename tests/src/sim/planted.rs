//! Planted bugs show that the simulator finds bugs: each one disables a single safeguard and must
//! make a run fail within a number of seeds. Failed assertions of the stores count, too.
//!
//! No bug depends on a particular seed. One that random faults rarely expose names a
//! [scenario](Bug::scenario) that constructs the situation it needs; the others are searched with
//! ordinary seeds, of a [profile](Bug::profile) if they have one.

use super::config::{Profile, SimConfig};
use super::run::run;
use super::scenarios::{self, Scenario};
use super::trace::Timeline;

/// A planted bug of one of the crates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    Raft(raft::planted::Bug),
    Store(raftstore::planted::Bug),
    Scheduler(scheduler::planted::Bug),
    Txn(txn::planted::Bug),
}

impl Bug {
    /// All bugs that the simulator must detect: those that are neither [masked](Bug::masked) nor
    /// [rare](Bug::rare).
    pub fn all() -> Vec<Bug> {
        let detectable = |bug: &Bug| bug.masked().is_none() && bug.rare().is_none();
        Bug::every().into_iter().filter(detectable).collect()
    }

    pub fn every() -> Vec<Bug> {
        let core = raft::planted::Bug::ALL.iter().copied().map(Bug::Raft);
        let store = raftstore::planted::Bug::ALL.iter().copied().map(Bug::Store);
        let scheduler = scheduler::planted::Bug::ALL.iter().copied().map(Bug::Scheduler);
        let txn = txn::planted::Bug::ALL.iter().copied().map(Bug::Txn);
        core.chain(store).chain(scheduler).chain(txn).collect()
    }

    /// Why a bug has no visible effect in a whole cluster: another safeguard prevents it. The tests
    /// of its crate detect such a bug.
    pub fn masked(self) -> Option<&'static str> {
        use raft::planted::Bug as Core;
        use raftstore::planted::Bug as Store;
        match self {
            Bug::Raft(Core::ReadIndexBeforeOwnTermCommit) => Some(
                "reads need a delegate, which exists only after the leader has applied an entry \
                 of its term",
            ),
            Bug::Raft(Core::ManyPendingConfChanges) => Some(
                "every change carries the region's epoch, and the first one applied changes the \
                 epoch",
            ),
            Bug::Raft(Core::RemovedLeaderStays) => {
                Some("a leader rejects its own removal and transfers leadership first")
            }
            Bug::Raft(Core::TransferDoesNotBlockProposals) => {
                Some("the store proposes nothing during a leader transfer")
            }
            Bug::Store(Store::SourceServesWhileMerging) => Some(
                "the source's leadership is moved to the target's leader before the merge is \
                 committed, and ends with the merge",
            ),
            Bug::Store(Store::StaleChangePeersApplied) => Some(
                "the epoch cannot change between the proposal of a membership change and its \
                 application: a leader proposes one only after it has applied all entries of \
                 earlier terms (the core's `pending_conf_index`) and its own splits and merges \
                 (`check_unchanging`)",
            ),
            Bug::Store(Store::DelegateOutlivesPeer) => Some(
                "a leader is never destroyed while its delegate is valid: it has stepped down \
                 and withdrawn the delegate, or is a merge source, or another leader was elected \
                 after its lease had expired",
            ),
            Bug::Store(Store::ReadBeforeApplied) => Some(
                "read permits come from a delegate, which exists only after all earlier entries \
                 are applied",
            ),
            Bug::Txn(bug) => masked_txn(bug),
            Bug::Raft(_) | Bug::Store(_) | Bug::Scheduler(_) => None,
        }
    }

    /// Which rare situation a bug needs, if hundreds of seeds have not produced it. The tests of
    /// its crate detect such a bug.
    pub fn rare(self) -> Option<&'static str> {
        use raft::planted::Bug as Core;
        match self {
            Bug::Raft(Core::CampaignWithPendingConfChange) => Some(
                "a store with two unapplied membership changes must campaign under the oldest \
                 membership, in the same term as another leader",
            ),
            Bug::Store(raftstore::planted::Bug::OvertakenChangeApplied) => Some(
                "a membership change must stay unapplied until a snapshot with a later \
                 membership has arrived",
            ),
            Bug::Txn(bug) => rare_txn(bug),
            Bug::Raft(_) | Bug::Store(_) | Bug::Scheduler(_) => None,
        }
    }

    /// The scenario that constructs the situation in which the bug has an effect.
    pub fn scenario(self) -> Option<&'static Scenario> {
        let name = self.name();
        scenarios::all().find(|scenario| scenario.exposes.contains(&name.as_str()))
    }

    /// The profile that makes the necessary situation likely, if it is rare otherwise.
    pub fn profile(self) -> Option<Profile> {
        use raftstore::planted::Bug as Store;
        use scheduler::planted::Bug as Scheduler;
        match self {
            Bug::Raft(_) => None,
            Bug::Store(bug) => match bug {
                Store::OvertakenChangeApplied => Some(Profile::SplitMerge),
                Store::WokenPeerNotTicked => Some(Profile::Hibernation),
                Store::StalledStoreLeads | Store::CatchUpWithoutLimit => Some(Profile::Overload),
                Store::LeaderNeverResigns
                | Store::UnreachedLeaderHibernates
                | Store::SlowDiskCountsAsFailed
                | Store::ForeignMessagesAdmitted
                | Store::ForeignRequestsServed => Some(Profile::Availability),
                _ => None,
            },
            Bug::Scheduler(bug) => match bug {
                Scheduler::TimestampsGoBack
                | Scheduler::WindowUsedBeforeCommit
                | Scheduler::IdsReused
                | Scheduler::StaleOperatorContinues
                | Scheduler::ClockJumpCounts
                | Scheduler::DownPeersNotReplaced
                | Scheduler::PendingPeerPromoted => Some(Profile::SchedulerFailover),
                Scheduler::HoleAfterSplit => None,
            },
            Bug::Txn(_) => Some(Profile::Transactions),
        }
    }

    pub fn named(name: &str) -> Option<Bug> {
        Bug::every().into_iter().find(|bug| bug.name() == name)
    }

    pub fn name(self) -> String {
        match self {
            Bug::Raft(bug) => format!("{bug:?}"),
            Bug::Store(bug) => format!("{bug:?}"),
            Bug::Scheduler(bug) => format!("{bug:?}"),
            Bug::Txn(bug) => format!("{bug:?}"),
        }
    }

    /// Activates the bug for all further runs of this thread.
    pub fn activate(self) {
        match self {
            Bug::Raft(bug) => raft::planted::activate(Some(bug)),
            Bug::Store(bug) => raftstore::planted::activate(Some(bug)),
            Bug::Scheduler(bug) => scheduler::planted::activate(Some(bug)),
            Bug::Txn(bug) => txn::planted::activate(Some(bug)),
        }
    }
}

fn masked_txn(bug: txn::planted::Bug) -> Option<&'static str> {
    use txn::planted::Bug as Txn;
    match bug {
        Txn::MaxTsReadBeforeMemoryLocks => Some(
            "a read must run between two instructions of a command, and the simulator does not \
             interleave them",
        ),
        Txn::PrimaryNotVerified => {
            Some("the client library checks only the primary key named by the lock")
        }
        Txn::KeyOutsideRegionAccepted => Some(
            "requests carry the region's version, and the client sends only keys inside the \
             region",
        ),
        Txn::ResolveStopsAfterOneBatch => Some(
            "small transactions are resolved key by key, and clients resolve remaining locks \
             when they meet them",
        ),
        Txn::ReleasedLockNotReported => {
            Some("lock requests time out after a second and are retried")
        }
        _ => None,
    }
}

fn rare_txn(bug: txn::planted::Bug) -> Option<&'static str> {
    use txn::planted::Bug as Txn;
    match bug {
        Txn::OverlappedRollbackNotMarked | Txn::OverlappedRollbackLostAtCommit => Some(
            "a transaction must commit a key at the start timestamp of another one that was \
             rolled back there and whose prewrite is delayed",
        ),
        Txn::ScanSkipsKeyWithNewerVersions => Some(
            "a reader must be older than nine versions of a key, but not older than the \
             safe point",
        ),
        _ => None,
    }
}

/// A name that a scenario lists, but no planted bug has.
pub fn unknown_in_scenarios() -> Option<&'static str> {
    let mut names = scenarios::all().flat_map(|scenario| scenario.exposes).copied();
    names.find(|name| Bug::named(name).is_none())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detection {
    pub seed: u64,
    /// Number of seeds tried.
    pub tried: u64,
    pub failure: String,
}

/// Runs up to `seeds_max` seeds from `first` on, until one fails with `bug` and passes without it:
/// seeds of `scenario`, or ordinary ones of the bug's profile. A scenario that only fails to reach
/// its situation has detected nothing.
pub fn find_failing_seed(
    bug: Bug,
    scenario: Option<&Scenario>,
    first: u64,
    seeds_max: u64,
) -> Option<Detection> {
    let failure_of = |seed| match scenario {
        Some(scenario) => scenario.run(seed, Timeline::none()).failure,
        None => run(seed).failure,
    };
    let profile = bug.profile().filter(|_| scenario.is_none());
    let fits = |seed: &u64| profile.is_none_or(|profile| SimConfig::draw(*seed).profile == profile);
    (1..=seeds_max).zip((first..).filter(fits)).find_map(|(tried, seed)| {
        bug.activate();
        let failure = failure_of(seed);
        deactivate();
        let failure = failure.filter(|failure| !failure.starts_with(scenarios::NOT_REACHED))?;
        failure_of(seed).is_none().then_some(Detection { seed, tried, failure })
    })
}

fn deactivate() {
    raft::planted::activate(None);
    raftstore::planted::activate(None);
    scheduler::planted::activate(None);
    txn::planted::activate(None);
}
