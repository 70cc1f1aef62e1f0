//! Names and times of the barriers of garbage collection that have a meaning to the scheduler.

/// The barrier at the safe point that a client has last asked for through PD's calls. It holds back
/// only the automatic safe point. PD's clients use this service name for their collector.
pub const COLLECTOR: &str = "gc_worker";

/// The prefix of the names of running readers' barriers. Restricted clients may set such barriers
/// too.
pub const READER_PREFIX: &str = "reader/";

/// Time to live of a barrier that its process renews. A reader's barrier may not have a longer one.
pub const RENEWED_TTL_SECONDS: u64 = 60;

/// The prefix of the names of continuous backups' barriers.
pub const FOLLOWER_PREFIX: &str = "follow/";

/// The prefix of the names of the barriers with which restores mark their cluster.
pub const RESTORE_PREFIX: &str = "restore/";

/// The timestamp of such a mark. It is so late that it holds nothing back.
pub const MARK_TIMESTAMP: u64 = i64::MAX as u64;

/// The time to live of a barrier that must not expire.
pub const LASTING_SECONDS: u64 = 100 * 365 * 24 * 3600;

/// The name of the barrier of the continuous backup with this id.
pub fn of_backup(id: u64) -> String {
    format!("{FOLLOWER_PREFIX}{id}")
}
