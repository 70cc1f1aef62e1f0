//! Names and times of the barriers of garbage collection that have a meaning to the scheduler.

/// The barrier at the safe point that a client has last asked for through PD's calls. It holds back
/// only the automatic safe point. PD's clients use this service name for their collector.
pub const COLLECTOR: &str = "gc_worker";

/// The prefix of the names of running readers' barriers. Restricted clients may set such barriers
/// too.
pub const READER_PREFIX: &str = "reader/";

/// Time to live of a barrier that its process renews. A reader's barrier may not have a longer one.
pub const RENEWED_TTL_SECONDS: u64 = 60;
