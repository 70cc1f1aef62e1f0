//! The limit of open files (`RLIMIT_NOFILE`), and how a process divides it.
//!
//! RocksDB keeps the files that it reads open, and every client has a connection. Both grow with
//! use, so each gets a fixed share of the limit. A rest is kept for what must always be possible:
//! the write-ahead log, compactions, snapshots, and connections to other stores.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The soft limit is not raised beyond this.
const RAISED_MAX: u64 = 1 << 20;
/// Below this limit, files are reopened and idle connections closed in normal operation.
const RECOMMENDED_MIN: u64 = 4096;
/// The rest is an eighth of the limit, within these bounds.
const OTHER_FILES_MIN: u64 = 48;
const OTHER_FILES_MAX: u64 = 1024;

/// The shares of the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenFiles {
    /// Files that RocksDB keeps open: a third.
    pub engine_max: usize,
    /// Accepted connections: two thirds.
    pub connections_max: usize,
}

impl OpenFiles {
    fn of(limit: u64) -> OpenFiles {
        let other = (limit / 8).clamp(OTHER_FILES_MIN, OTHER_FILES_MAX);
        let rest = usize::try_from(limit.saturating_sub(other)).unwrap_or(usize::MAX);
        OpenFiles { engine_max: rest / 3, connections_max: (rest - rest / 3).max(1) }
    }

    /// The shares of the limit in force.
    pub fn current() -> OpenFiles {
        OpenFiles::of(OpenFiles::limit())
    }

    pub(crate) fn limit() -> u64 {
        getrlimit(Resource::RLIMIT_NOFILE).map_or(RECOMMENDED_MIN, |(soft, _)| soft.min(RAISED_MAX))
    }

    /// Raises the soft limit to the hard one, and warns if that is still low.
    pub fn raise_limit(log: &slog::Logger) {
        let raised = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(soft, hard)| {
            let raised = hard.min(RAISED_MAX).max(soft);
            setrlimit(Resource::RLIMIT_NOFILE, raised, hard).map(|()| raised)
        });
        match raised {
            Ok(limit) if limit < RECOMMENDED_MIN => {
                let OpenFiles { engine_max, connections_max } = OpenFiles::of(limit);
                slog::warn!(log, "the limit of open files is low: raise it (`ulimit -n`)";
                    "limit" => limit, "recommended_min" => RECOMMENDED_MIN,
                    "for_data" => engine_max, "for_connections" => connections_max);
            }
            Ok(_) => {}
            Err(error) => {
                slog::warn!(log, "cannot raise the limit of open files"; "reason" => %error);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_leave_room_for_other_files() {
        for limit in [64, 256, 1024, 4096, 65_536, RAISED_MAX] {
            let OpenFiles { engine_max, connections_max } = OpenFiles::of(limit);
            let shared = (engine_max + connections_max) as u64;
            assert!(shared + OTHER_FILES_MIN <= limit, "{limit}: {engine_max}, {connections_max}");
            assert!(shared * 10 >= limit * 2, "{limit}: {engine_max}, {connections_max}");
        }
        assert_eq!(OpenFiles::of(256), OpenFiles { engine_max: 69, connections_max: 139 });
        assert_eq!(OpenFiles::of(1).connections_max, 1);
    }
}
