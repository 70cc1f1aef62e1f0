//! Heartbeats with a commit index beyond this peer's log.

use raft::LogIndex;

#[derive(Clone, Copy, Debug)]
pub(crate) struct LostEntries {
    /// When the first of them arrived.
    pub(crate) since_tick: u64,
    pub(crate) commit: LogIndex,
    /// Whether they have arrived for an election timeout, with no other in between.
    pub(crate) is_certain: bool,
    /// Whether that is on disk, or in a log write.
    pub(crate) is_recorded: bool,
}
