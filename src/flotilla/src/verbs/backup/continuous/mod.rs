//! Continuous backups of transactional data.
//!
//! Terms:
//! - A *base* is an ordinary backup. A *file of changes* has the versions of a period
//!   ([`changes`]).
//! - A *chain* is a base that was saved from the cluster, and the periods that follow it without a
//!   gap. It is named by the timestamp of that base. A directory may hold several ([`directory`]).
//! - The *follower* is the process that writes them ([`follow`]).
//!
//! Invariants:
//! 1. A base or a file of changes never changes once it has its name, so any tool may copy the
//!    directory at any time. Files are removed only after one that replaces them is synced.
//! 2. A period is written only if the chain's barrier has existed, under its name, from before the
//!    period until after it was read. Whatever changes data without leaving versions renames that
//!    barrier ([`FollowerBarrier`]), and so ends the chain.
//! 3. A moment is restored from a whole chain, or not at all.
//!
//! Tests: `tests.rs`, and `tests/processes/backup/continuous.rs`.

mod changes;
pub(super) mod directory;
pub(super) mod follow;
pub(super) mod merge;
mod retention;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;

use client::core::txn::physical_ms;
use proto::barriers::FollowerBarrier;
use proto::flotillapb::GcResponse;

use super::barriers::LASTING_SECONDS;
use crate::timestamp_arg;
use crate::verbs::format;

/// How far a continuous backup is behind its cluster.
pub(crate) struct Lag {
    pub(crate) barrier: String,
    pub(crate) ms: u64,
    /// Whether its follower was stopped on purpose.
    pub(crate) is_stopped: bool,
    timestamp: u64,
}

impl fmt::Display for Lag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.timestamp == 0 {
            return f.write_str("a continuous backup has no base yet: all data would be lost now");
        }
        let (until, lag) = (timestamp_arg::show(self.timestamp), format::duration(self.ms));
        let kind = if self.is_stopped { "stopped" } else { "continuous" };
        write!(f, "a {kind} backup reaches until {until}: the last {lag} would be lost now")
    }
}

/// The lag of each continuous backup at the timestamp `now`.
pub(crate) fn lags(gc: &GcResponse, now: u64) -> Vec<Lag> {
    let mut oldest: BTreeMap<u64, Lag> = BTreeMap::new();
    for barrier in gc.barriers.iter().flat_map(|list| &list.barriers) {
        let Some(FollowerBarrier { id, timestamp, .. }) = FollowerBarrier::parse(&barrier.name)
        else {
            continue;
        };
        // A later barrier of the same follower is that of a file which is still being written. The
        // id is the timestamp at which the follower has begun.
        if oldest.get(&id).is_none_or(|known| timestamp < known.timestamp) {
            let is_stopped = barrier.until_ms < physical_ms(now) + LASTING_SECONDS * 1000 / 2;
            let ms = timestamp_arg::age_ms(if timestamp == 0 { id } else { timestamp }, now);
            oldest.insert(id, Lag { barrier: barrier.name.clone(), ms, is_stopped, timestamp });
        }
    }
    oldest.into_values().collect()
}
