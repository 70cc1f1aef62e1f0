//! Begins a pass: finds a timestamp at which the stores' snapshots have the raw data.
//!
//! 1. Each store answers `ChangedRanges`, takes a snapshot, and holds further raw writes.
//! 2. The reader takes a timestamp, and tells the stores to compute no commit timestamp up to it.
//! 3. The stores answer again. If they attest to all keys, none was written since step 1.
//!
//! Then the snapshots have only writes that began before step 2, and all that were acknowledged
//! before step 3. The same is true of the transactions at that timestamp. No clock takes part, and
//! the hold only makes step 3 likely to succeed.

use futures::future::LocalBoxFuture;
use proto::key_set::KeySet;

use crate::cluster::ChangedRanges;
use crate::format::KeyRange;

/// Writes that were proposed before the hold, and are slow, spoil the first attempts.
const ATTEMPTS_MAX: usize = 16;

pub(super) type Timestamps<'a> = Box<dyn Fn() -> LocalBoxFuture<'a, client::Result<u64>> + 'a>;

/// The start of a pass.
pub(super) struct Cut {
    pub(super) timestamp: u64,
    /// The keys that may have been written between the previous cut and the timestamp, in order.
    pub(super) written: Vec<KeyRange>,
    /// The ids of snapshots that have the data of the timestamp. There may be none.
    pub(super) snapshots: Vec<u64>,
}

pub(super) struct Cutter<'a> {
    stores: Box<dyn ChangedRanges>,
    /// The same stores, for questions about transactional data.
    commits: Box<dyn ChangedRanges>,
    timestamps: Timestamps<'a>,
    /// The id under which the stores keep this reader's snapshot: its first timestamp.
    reader: Option<u64>,
    /// What the stores have named since the previous cut.
    written: KeySet,
}

impl<'a> Cutter<'a> {
    pub(super) fn new(
        stores: impl Fn() -> Box<dyn ChangedRanges>,
        timestamps: Timestamps<'a>,
    ) -> Cutter<'a> {
        let written = KeySet::default();
        Cutter { stores: stores(), commits: stores(), timestamps, reader: None, written }
    }

    /// Dropping the future, or an error, loses nothing. Holds then end by themselves.
    pub(super) async fn cut(&mut self, wants_snapshots: bool) -> client::Result<Cut> {
        let mut timestamp = self.take_timestamp().await?;
        let reader = *self.reader.get_or_insert(timestamp);
        let written = self.stores.with_raw_writes().await?;
        self.add(&written);
        let mut snapshots = Vec::new();
        if wants_snapshots && !self.written.is_empty() {
            let found = self.find_snapshots(reader).await;
            self.stores.release_raw_writes(reader);
            if let Some(found) = found? {
                (timestamp, snapshots) = found;
            }
        }
        let written = std::mem::take(&mut self.written);
        let written =
            written.ranges().map(|range| KeyRange { start: range.start_key, end: range.end_key });
        Ok(Cut { timestamp, written: written.collect(), snapshots })
    }

    /// Repeats the three steps until they succeed. Returns the timestamp and the snapshots.
    async fn find_snapshots(&mut self, reader: u64) -> client::Result<Option<(u64, Vec<u64>)>> {
        // The writes that were proposed before this hold usually end during its round trip.
        let (written, _) = self.stores.hold_raw_writes(reader).await?;
        self.add(&written);
        for _ in 0..ATTEMPTS_MAX {
            let (written_before, snapshots) = self.stores.hold_raw_writes(reader).await?;
            self.add(&written_before);
            let timestamp = self.take_timestamp().await?;
            let written_since = self.stores.with_raw_writes().await?;
            self.add(&written_since);
            if written_since.is_empty() {
                return Ok(Some((timestamp, snapshots)));
            }
        }
        Ok(None)
    }

    /// A gateway fetches its timestamps ahead. Without the question, its write could follow a raw
    /// write that the moment lacks, and still commit below the moment.
    async fn take_timestamp(&mut self) -> client::Result<u64> {
        let timestamp = (self.timestamps)().await?;
        self.commits.with_commits(timestamp, timestamp).await?;
        Ok(timestamp)
    }

    fn add(&mut self, written: &[KeyRange]) {
        written.iter().for_each(|range| self.written.insert(&range.start, &range.end));
    }
}
