//! Reads the marks of restores among the barriers of garbage collection.
//!
//! A restore marks its cluster with `restore/CLUSTER-CREATED/KEYS` ([`RestoreMark`]). Unlike a key,
//! the mark is invisible to programs and can be read while regions are unavailable.

use proto::barriers::MARK_TIMESTAMP;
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
             running and nothing else has written to its keys, continue it with `backup restore \
             PATH --resume`; to keep the data as they are, give it up with `gc barriers rm {}`",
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
