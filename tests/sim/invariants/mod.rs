//! The invariants of the system, one file each, checked while the simulator runs.
//!
//! | file | invariant | Raft thesis |
//! |---|---|---|
//! | [`one_leader`] | I1: at most one leader per region and term | fig. 3.2, §3.4 |
//! | [`log_matching`] | I2: equal index and term imply equal logs up to there | fig. 3.2, §3.5 |
//! | [`leader_complete`] | I3: later leaders have all committed entries | fig. 3.2, §3.6 |
//! | [`commit_rule`] | I3: leaders count replicas only for entries of their term | §3.6.2 |
//! | [`state_machine`] | I4: equal applied index, equal entry and state | fig. 3.2, §3.6.3 |
//! | [`durable`] | I5: committed entries are durable on a majority | §3.5, §3.8 |
//! | [`hard_state`] | I6: term and commit index never decrease | §3.8 |
//! | [`promises`] | I6: terms, votes and acknowledged entries survive restarts | §3.4, §3.8 |
//! | [`structure`] | the indexes of a Raft node are in order | §3.5 |
//! | [`fresh_reads`] | I7: reads are current | §6.4 |
//! | [`one_lease`] | I8: no lease coexists with a later leader of its keys | §6.4.1 |
//! | [`exactly_once`] | I8, I10, I11: data and range result from the applied entries | §5.1, §6.3 |
//! | [`unique`] | I13: ids and timestamps are unique, timestamps grow | |
//! | [`point_cost`] | I17: a request for given keys costs what these keys hold | |
//! | [`walks`] | a walk over many keys finds what seeks find | |
//! | [`scheduling`] | I13 and others: promises of the running scheduler | |
//! | [`expiry`] | values expire by true time, whatever single clocks show | |
//! | [`agreement`] | at the end, the scheduler's view matches the stores | |
//! | [`disks`] | I8, I9: no overlaps, no revived peers, no leftovers | |
//!
//! The histories of the clients show whether acknowledged writes survive (I5) and reads are
//! linearizable (I7); see [`crate::checkers`]. Liveness (I14) is checked after the faults of a run
//! have ended, and in `cluster/*_checks.rs`.
//!
//! All checks observe the stores from outside: their messages, applied entries, and disks.

pub mod agreement;
pub mod commit_rule;
pub mod disks;
pub mod durable;
pub mod exactly_once;
pub mod expiry;
pub mod fresh_reads;
pub mod hard_state;
pub mod leader_complete;
pub mod log_matching;
pub mod one_leader;
pub mod one_lease;
pub mod point_cost;
pub mod promises;
pub mod scheduling;
pub mod state_machine;
pub mod structure;
pub mod unique;
pub mod walks;

use proto::eraftpb;
use proto::raft_serverpb::RaftMessage;

pub use super::failure::Failure;

/// A Raft message sent by a store.
#[derive(Clone, Copy, Debug)]
pub struct Sent<'a> {
    pub region: u64,
    pub store: usize,
    pub message: &'a eraftpb::Message,
}

impl<'a> Sent<'a> {
    /// Returns `None` if `message` contains no Raft message.
    pub fn of(store: usize, message: &'a RaftMessage) -> Option<Sent<'a>> {
        let inner = message.message.as_ref()?;
        Some(Sent { region: message.region_id, store, message: inner })
    }

    pub fn kind(&self) -> eraftpb::MessageType {
        self.message.msg_type()
    }
}

/// The state of all checks in a run.
#[derive(Debug, Default)]
pub struct Invariants {
    pub one_leader: one_leader::OneLeader,
    pub one_lease: one_lease::OneLease,
    pub leader_complete: leader_complete::LeaderComplete,
    pub state_machine: state_machine::StateMachine,
    pub commit_rule: commit_rule::CommitRule,
    pub hard_states: hard_state::HardStates,
    pub promises: promises::Promises,
    pub fresh_reads: fresh_reads::FreshReads,
    pub disks: disks::Disks,
    pub unique: unique::Unique,
    pub expiry: expiry::Expiry,
    pub scheduling: scheduling::Scheduling,
}

impl Invariants {
    /// Checks a sent message.
    pub fn sent(&mut self, store: usize, message: &RaftMessage) -> Result<(), Failure> {
        let Some(sent) = Sent::of(store, message) else { return Ok(()) };
        self.one_leader.sent(sent)?;
        self.leader_complete.sent(sent)
    }
}
