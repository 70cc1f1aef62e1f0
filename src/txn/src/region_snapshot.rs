//! An engine snapshot restricted to one region, with the region's GC safe point.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, Iter, KeyRange, Snapshot};

use crate::concurrency::Leadership;
use crate::error::Error;
use crate::key::Key;
use crate::recent_commits::RecentCommits;
use crate::time_stamp::TimeStamp;

/// Grants memory to a reply, which may be far larger than its request.
pub trait ReplyMemory: Send + Sync {
    /// Whether the reply may grow to `bytes`.
    fn grow_to(&self, bytes: usize) -> bool;
}

#[derive(Clone)]
pub struct RegionSnapshot {
    snapshot: Arc<dyn Snapshot>,
    range: KeyRange,
    safe_point: TimeStamp,
    /// The source of memory for replies; `None` if they have no limit.
    reply_memory: Option<Arc<dyn ReplyMemory>>,
    recent_commits: Option<(Arc<RecentCommits>, Leadership)>,
    newest_commit: Option<TimeStamp>,
}

impl RegionSnapshot {
    /// `range` is in encoded keys. Versions that are not visible at `safe_point` or later may be
    /// missing.
    pub fn new(snapshot: Arc<dyn Snapshot>, range: KeyRange, safe_point: TimeStamp) -> Self {
        Self {
            snapshot,
            range,
            safe_point,
            reply_memory: None,
            recent_commits: None,
            newest_commit: None,
        }
    }

    pub fn with_reply_memory(self, memory: Arc<dyn ReplyMemory>) -> Self {
        Self { reply_memory: Some(memory), ..self }
    }

    /// Lets a read of changes use the cache. The snapshot was taken under `leadership`.
    pub fn with_recent_commits(self, recent: Arc<RecentCommits>, leadership: Leadership) -> Self {
        Self { recent_commits: Some((recent, leadership)), ..self }
    }

    /// No write record of the snapshot has a later timestamp. A read of the changes after it then
    /// scans no versions.
    pub fn with_newest_commit(self, newest_commit: Option<TimeStamp>) -> Self {
        Self { newest_commit, ..self }
    }

    pub(crate) fn newest_commit(&self) -> Option<TimeStamp> {
        self.newest_commit
    }

    pub(crate) fn recent_commits(&self) -> Option<(&RecentCommits, Leadership)> {
        self.recent_commits.as_ref().map(|(recent, leadership)| (&**recent, *leadership))
    }

    /// Adds `more` to the `bytes` of a reply, if there is memory for them.
    pub(crate) fn grow_reply(&self, bytes: &mut usize, more: usize) -> Result<(), Error> {
        *bytes += more;
        let fits = self.reply_memory.as_ref().is_none_or(|memory| memory.grow_to(*bytes));
        if fits { Ok(()) } else { Err(Error::NoMemory) }
    }

    pub fn range(&self) -> &KeyRange {
        &self.range
    }

    /// Reads below this timestamp must be refused.
    pub fn safe_point(&self) -> TimeStamp {
        self.safe_point
    }

    /// Whether the region has any transactional data in `part`, a range of encoded keys.
    pub fn holds_any(&self, part: &KeyRange) -> Result<bool, Error> {
        for cf in [Cf::Lock, Cf::Write, Cf::Default] {
            if self.iter_within(cf, part).seek_to_first()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Refuses a key outside of the region: its absence from the snapshot would mean nothing.
    pub(crate) fn check(&self, key: &Key) -> Result<(), Error> {
        if self.range.contains(key.encoded()) {
            Ok(())
        } else {
            Err(Error::KeyNotInRegion { key: key.encoded().clone() })
        }
    }

    /// Reads a key that [`RegionSnapshot::check`] has accepted.
    pub(crate) fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.snapshot.get(cf, key)?)
    }

    /// Iterates over the region; see [`Snapshot::iter_interruptible`].
    pub(crate) fn iter_interruptible(&self, cf: Cf, tombstones_max: u64) -> Box<dyn Iter + '_> {
        self.snapshot.iter_interruptible(cf, self.range.clone(), tombstones_max)
    }

    /// Finds the write records of any key of the region; see [`Snapshot::iter_versions`].
    pub(crate) fn iter_versions(&self, tombstones_max: u64) -> Box<dyn Iter + '_> {
        self.snapshot.iter_versions(self.range.clone(), tombstones_max)
    }

    /// Finds the write records of one key that [`RegionSnapshot::check`] has accepted.
    pub(crate) fn iter_versions_of(&self, key: &Key) -> Box<dyn Iter + '_> {
        self.snapshot.iter_versions(KeyRange::new(key.encoded().clone(), key.successor()), 0)
    }

    /// Iterates over the intersection of the region and `part`.
    pub(crate) fn iter_within(&self, cf: Cf, part: &KeyRange) -> Box<dyn Iter + '_> {
        self.snapshot.iter(cf, self.intersection(part))
    }

    /// A snapshot of the intersection of the region and `part`.
    pub(crate) fn within(&self, part: &KeyRange) -> Self {
        Self { range: self.intersection(part), ..self.clone() }
    }

    /// Whether `part` has a lock, or more tombstones than the search for one may pass.
    pub(crate) fn may_have_locks(
        &self,
        part: &KeyRange,
        tombstones_max: u64,
    ) -> Result<bool, Error> {
        let range = self.intersection(part);
        match self.snapshot.iter_interruptible(Cf::Lock, range, tombstones_max).seek_to_first() {
            Err(engine::Error::Interrupted) => Ok(true),
            found => Ok(found?),
        }
    }

    fn intersection(&self, part: &KeyRange) -> KeyRange {
        let lower = part.lower.clone().max(self.range.lower.clone());
        let upper = match (&part.upper, &self.range.upper) {
            (Some(a), Some(b)) => Some(a.min(b).clone()),
            (a, b) => a.clone().or_else(|| b.clone()),
        };
        KeyRange { lower, upper }
    }
}

impl fmt::Debug for RegionSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegionSnapshot")
            .field("range", &self.range)
            .field("safe_point", &self.safe_point)
            .finish_non_exhaustive()
    }
}
