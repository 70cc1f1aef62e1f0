//! Reads what backups have recorded at the scheduler, as barriers of garbage collection.
//!
//! - A restore marks its cluster with `restore/CLUSTER-CREATED/KEYS` ([`RestoreMark`]). Unlike a
//!   key, the mark is invisible to programs and can be read while regions are unavailable.
//! - The barrier of a continuous backup ([`FollowerBarrier`]) says how far it reaches ([`Lag`]).

use std::collections::BTreeMap;
use std::fmt;

use client::core::txn::physical_ms;
use proto::barriers::{FollowerBarrier, LASTING_SECONDS, MARK_TIMESTAMP};
use proto::flotillapb::GcResponse;

use crate::text;

/// A restore that has begun and not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoreMark {
    /// The id of the backup: that of its cluster, and the timestamp of its creation.
    pub backup: (u64, u64),
    /// The number of keys, from the start of the file, that are written.
    pub keys: u64,
    /// The expiry, which tells apart marks of one name that were set at different times.
    pub until_ms: u64,
}

impl RestoreMark {
    /// The name of the barrier.
    pub fn name(&self) -> String {
        format!("restore/{}-{}/{}", self.backup.0, self.backup.1, self.keys)
    }

    fn parse(name: &str, until_ms: u64) -> Option<RestoreMark> {
        let (cluster_id, rest) = name.strip_prefix("restore/")?.split_once('-')?;
        let (created, keys) = rest.split_once('/')?;
        let backup = (cluster_id.parse().ok()?, created.parse().ok()?);
        Some(RestoreMark { backup, keys: keys.parse().ok()?, until_ms })
    }

    /// The marks among the barriers of a cluster.
    pub fn all(gc: &GcResponse) -> Vec<RestoreMark> {
        let barriers = gc.barriers.iter().flat_map(|list| &list.barriers);
        let marks = barriers.filter(|barrier| barrier.timestamp == MARK_TIMESTAMP);
        marks.filter_map(|barrier| RestoreMark::parse(&barrier.name, barrier.until_ms)).collect()
    }

    /// Tells the user that the restore is unfinished, and what can be done.
    pub fn describe(&self) -> String {
        format!(
            "the restore of the backup of {} is unfinished (at least {} keys written). If it is not \
             running, continue it with `backup restore PATH --resume`, or accept the partial data \
             with `gc barriers rm {}`",
            text::time(self.backup.1),
            text::count(self.keys),
            self.name()
        )
    }
}

/// A line for the user about each restore that is running or was interrupted.
pub fn unfinished_restores(gc: &GcResponse) -> Vec<String> {
    RestoreMark::all(gc).iter().map(RestoreMark::describe).collect()
}

/// How far a continuous backup is behind its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lag {
    /// The name of its oldest barrier.
    pub barrier: String,
    /// The length of the period that would be lost now.
    pub ms: u64,
    /// Whether its follower was stopped on purpose.
    pub is_stopped: bool,
    timestamp: u64,
}

impl fmt::Display for Lag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.timestamp == 0 {
            return f.write_str("a continuous backup has no base yet: all data would be lost now");
        }
        let until = text::time(self.timestamp);
        let lag = text::duration(self.ms);
        let kind = if self.is_stopped { "stopped" } else { "continuous" };
        write!(f, "a {kind} backup reaches until {until}: the last {lag} would be lost now")
    }
}

/// The lag of each continuous backup at the timestamp `now`.
pub fn lags(gc: &GcResponse, now: u64) -> Vec<Lag> {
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
            let ms = text::age_ms(if timestamp == 0 { id } else { timestamp }, now);
            oldest.insert(id, Lag { barrier: barrier.name.clone(), ms, is_stopped, timestamp });
        }
    }
    oldest.into_values().collect()
}
