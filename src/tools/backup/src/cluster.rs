//! What backups need from a cluster. Each call retries by itself, within the time limit.

use std::time::Duration;

use admin::placement::Divider;
use async_trait::async_trait;
use bytes::Bytes;
use client::{Change, Entry, RawCf, RawChanges, ScanOptions};
use proto::flotillapb::{
    ChangesRequest, ChangesResponse, GcResponse, HistoryRequest, HistoryResponse, gc_request,
};
use proto::kvrpcpb::RawChangesQuery;

use crate::format::{KeyRange, Section};

/// The source of a save or a backup process, or the target of a restore.
#[async_trait(?Send)]
pub trait Cluster {
    /// The cluster's id.
    fn id(&self) -> u64;

    /// The time for all attempts of one call.
    fn time_limit(&self) -> Duration;

    /// A timestamp whose snapshot has everything that was committed before this call.
    async fn timestamp(&self) -> client::Result<u64>;

    /// Returns the state of garbage collection, after the change if there is one.
    async fn gc(&self, change: Option<gc_request::Change>) -> Result<GcResponse, admin::Error>;

    /// Returns the records of breaks and of backups, after the change that the request asks for.
    /// Snapshots and watches do not look at breaks: their callers do.
    async fn history(&self, request: HistoryRequest) -> Result<HistoryResponse, admin::Error>;

    /// Revokes the names of certificates for good. Only an admin may do that.
    async fn revoke(&self, names: Vec<String>) -> Result<(), admin::Error>;

    /// Waits until the stores have learned at least `count` revoked names.
    async fn await_revocations(&self, count: u64) -> Result<(), admin::Error>;

    /// The size of the regions with keys of this prefix, old versions included.
    async fn approximate_bytes(&self, prefix: &Bytes) -> Result<u64, admin::Error>;

    /// The first raw key of each region, in ascending order. The list may be out of date.
    async fn region_starts(&self) -> client::Result<Vec<Bytes>>;

    /// How a restore is cut into parts; `None` if their regions need not be placed.
    async fn divider(&self) -> Result<Option<Divider>, admin::Error> {
        Ok(None)
    }

    /// Gives the parts that begin at these boundaries empty regions, spread over the stores.
    async fn place(&self, _: Divider, _boundaries: &[Bytes]) -> Result<(), admin::Error> {
        Ok(())
    }

    /// The transactional data at a timestamp.
    fn snapshot(&self, timestamp: u64) -> Box<dyn Snapshot>;

    /// Scans the current raw data of a column family.
    fn scan_raw(&self, cf: RawCf, options: ScanOptions) -> Box<dyn Pages>;

    /// Reads one page of raw changes, like [`client::Client::raw_changes`]. The caller may leave
    /// the future unpolled for seconds.
    async fn raw_changes(&self, request: RawChangesRequest) -> client::Result<RawChanges>;

    /// Reads one page of commits, like [`client::Client::changes_page`].
    async fn changes_page(&self, request: ChangesRequest) -> client::Result<ChangesResponse>;

    /// Tells which keys with this prefix have changed.
    fn changed_ranges(&self, prefix: &Bytes) -> Box<dyn ChangedRanges>;

    /// Watches the commits above the timestamp `after`.
    fn watch(&self, prefix: &Bytes, after: u64) -> Box<dyn Watch>;

    /// Writes the raw entries that have not expired, and returns their number.
    async fn put_raw(&self, cf: RawCf, entries: &[Entry]) -> client::Result<usize>;

    /// Writes the entries in one transaction.
    async fn commit(&self, entries: &[Entry]) -> client::Result<()>;

    /// Deletes raw keys.
    async fn delete_raw(&self, cf: RawCf, keys: &[Bytes]) -> client::Result<()>;

    /// Deletes transactional keys in one transaction.
    async fn commit_deletion(&self, keys: &[Bytes]) -> client::Result<()>;

    /// Waits until committed transactions have released their locks, which readers would have to
    /// resolve otherwise.
    async fn finish_commits(&self);
}

/// A query for the changes of raw keys, which the first region of its range answers.
#[derive(Clone, Debug)]
pub struct RawChangesRequest {
    /// The column family.
    pub cf: RawCf,
    /// The first key of the range.
    pub start: Bytes,
    /// The exclusive end of the range. An empty end is unbounded.
    pub end: Bytes,
    /// The most keys in the answer.
    pub limit: u32,
    /// The cursor after which changes are wanted.
    pub query: RawChangesQuery,
}

/// The transactional data at one timestamp.
#[async_trait(?Send)]
pub trait Snapshot {
    /// Keeps renewing a barrier of this name at the snapshot, even while the caller blocks. The
    /// barrier expires soon after the snapshot is dropped.
    async fn hold(&mut self, name: String) -> client::Result<()>;

    /// Removes that barrier, if there is one and the scheduler answers soon.
    async fn release(&mut self);

    /// Scans a range.
    fn scan(&self, options: ScanOptions) -> Box<dyn Pages + '_>;
}

/// A running scan.
#[async_trait(?Send)]
pub trait Pages {
    /// Returns the next page, which is never empty, or `None` at the end.
    async fn next(&mut self) -> client::Result<Option<Vec<Entry>>>;
}

/// Asks the stores what has changed, like [`client::ChangedRanges`]. The ranges are in order, and
/// dropping a future loses nothing.
#[async_trait(?Send)]
pub trait ChangedRanges {
    /// The ranges that may have commits in `(after, up_to]`, or may still get one.
    async fn with_commits(&mut self, after: u64, up_to: u64) -> client::Result<Vec<KeyRange>>;

    /// The ranges whose raw keys may have been written since the previous call began. The first
    /// call returns all keys.
    async fn with_raw_writes(&mut self) -> client::Result<Vec<KeyRange>>;

    /// Works like [`ChangedRanges::with_raw_writes`]. The stores then try to hold further raw
    /// writes, and each keeps a snapshot for `reader`. Also returns the snapshots' ids.
    async fn hold_raw_writes(&mut self, reader: u64) -> client::Result<(Vec<KeyRange>, Vec<u64>)>;

    /// Ends the holds of `reader` in the background.
    fn release_raw_writes(&mut self, reader: u64);
}

/// A running watch, which behaves like [`client::Watch`].
#[async_trait(?Send)]
pub trait Watch {
    /// The timestamp up to which all changes were delivered.
    fn cursor(&self) -> u64;

    /// Makes the next round begin without waiting for a commit.
    fn read_now(&mut self);

    /// Whether [`Watch::next`] returns without changes if it cannot hold those up to the present.
    fn stop_when_behind(&mut self, stops: bool);

    /// Whether the last round has left changes that were committed before it.
    fn is_behind(&self) -> bool;

    /// Waits until the cursor has moved, and returns the changes up to it. Dropping the future
    /// loses nothing.
    async fn next(&mut self) -> client::Result<Vec<Change>>;
}

/// Scans one section: transactional data in the snapshot, raw data as they are now.
pub(crate) fn scan_section<'a>(
    cluster: &dyn Cluster,
    snapshot: &'a dyn Snapshot,
    section: Section,
    options: ScanOptions,
) -> Box<dyn Pages + 'a> {
    match section.raw_cf() {
        Some(cf) => cluster.scan_raw(cf, options),
        None => snapshot.scan(options),
    }
}
