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

/// A longer key prefix is cut in the name of a barrier, which then stands for more keys.
const KEY_PREFIX_BYTES_MAX: usize = 64;

/// The barrier of a follower before version 0.1.2, `follow/ID/TIMESTAMP/PREFIX`. While it exists
/// under that name, the versions after its timestamp tell everything that has happened to the keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FollowerBarrier {
    /// Identifies the directory of the backup.
    pub id: u64,
    /// The backup is complete up to this timestamp.
    pub timestamp: u64,
    /// The prefix of its keys in hex digits; `None` after a break in their history.
    hex_prefix: Option<String>,
}

impl FollowerBarrier {
    /// The barrier of a backup of the keys with this prefix.
    pub fn new(id: u64, timestamp: u64, key_prefix: &[u8]) -> FollowerBarrier {
        FollowerBarrier { id, timestamp, hex_prefix: Some(hex_prefix(key_prefix)) }
    }

    /// The barrier of a backup whose last chain has ended at `timestamp`; zero if it has none yet.
    pub fn ended(id: u64, timestamp: u64) -> FollowerBarrier {
        FollowerBarrier { id, timestamp, hex_prefix: None }
    }

    /// Returns `None` for the name of another kind of barrier.
    pub fn parse(name: &str) -> Option<FollowerBarrier> {
        let (id, rest) = name.strip_prefix(FOLLOWER_PREFIX)?.split_once('/')?;
        let (timestamp, rest) = rest.split_once('/')?;
        let hex_prefix = (rest != "ended").then(|| rest.to_owned());
        Some(FollowerBarrier {
            id: id.parse().ok()?,
            timestamp: timestamp.parse().ok()?,
            hex_prefix,
        })
    }

    /// The name under which the scheduler keeps the barrier.
    pub fn name(&self) -> String {
        let FollowerBarrier { id, timestamp, hex_prefix } = self;
        format!("{FOLLOWER_PREFIX}{id}/{timestamp}/{}", hex_prefix.as_deref().unwrap_or("ended"))
    }

    /// The barrier after a break in the history of `[start, end)`; an empty `end` is unbounded.
    pub fn after_break(self, start: &[u8], end: &[u8]) -> FollowerBarrier {
        // Hex digits sort like their bytes. An end that was cut may still lie behind the prefix.
        let is_cut = end.len() > KEY_PREFIX_BYTES_MAX;
        let start = hex_prefix(start);
        let end = hex_prefix(end);
        let overlaps = |prefix: &String| {
            let begins_before_end = end.is_empty() || *prefix < end || (is_cut && *prefix == end);
            begins_before_end && (start < *prefix || start.starts_with(prefix))
        };
        FollowerBarrier { hex_prefix: self.hex_prefix.filter(|prefix| !overlaps(prefix)), ..self }
    }
}

fn hex_prefix(key: &[u8]) -> String {
    hex::encode(&key[..key.len().min(KEY_PREFIX_BYTES_MAX)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_break_ends_the_barriers_whose_keys_it_overlaps() {
        let ends = |prefix: &str, start: &str, end: &str| {
            let barrier = FollowerBarrier::new(1, 2, prefix.as_bytes());
            let after = barrier.clone().after_break(start.as_bytes(), end.as_bytes());
            assert_eq!(FollowerBarrier::parse(&after.name()).as_ref(), Some(&after));
            after != barrier
        };
        assert!(ends("", "x", "y") && ends("m", "", "") && ends("m", "a", "m\0"));
        assert!(ends("m", "ma", "mb") && ends("m", "m~", ""));
        assert!(!ends("m", "a", "m") && !ends("m", "n", ""));
        let long = "k".repeat(100);
        assert!(ends(&long, &format!("{long}a"), &format!("{long}b")));
    }
}
