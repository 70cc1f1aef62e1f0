//! Gc: removes old versions of the given keys, in batches.

use super::batch::{Gc, KeyProgress, NextBatch};
use super::outcome::{Done, Next, Outcome};
use crate::error::Error;
use crate::key::Key;
use crate::modify::Modifies;
use crate::mvcc::MvccReader;
use crate::record::{Write, WriteKind};
use crate::region_snapshot::RegionSnapshot;
use crate::reply::Reply;
use crate::time_stamp::TimeStamp;

/// Maximum number of changes per batch. The last version may exceed it by one.
pub(crate) const CHANGES_MAX: usize = 1024;
/// Size of the keys in one batch, which becomes one entry of the Raft log. The last version may
/// exceed it.
const BATCH_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
struct Batch {
    modifies: Modifies,
    bytes: usize,
}

impl Batch {
    fn is_full(&self) -> bool {
        self.modifies.len() >= CHANGES_MAX || self.bytes >= BATCH_BYTES_MAX
    }

    /// Removes a record and its long value.
    fn remove(&mut self, key: &Key, ts: TimeStamp, write: &Write) {
        self.remove_record(key, ts);
        if write.kind == WriteKind::Put && write.short_value.is_none() {
            self.modifies.delete_value(key, write.start_ts);
        }
    }

    fn remove_record(&mut self, key: &Key, ts: TimeStamp) {
        self.modifies.delete_write(key, ts);
        self.bytes += 2 * key.encoded().len();
    }
}

impl Gc {
    pub(crate) fn process(&self, snapshot: &RegionSnapshot) -> Result<Outcome, Error> {
        let mut reader = MvccReader::for_keys(snapshot, self.keys.len());
        let mut batch = Batch::default();
        let mut left = &self.keys[..];
        let mut progress = self.progress;
        while let Some((key, rest)) = left.split_first() {
            let start = KeyProgress { ts: self.safe_point, is_hidden: false, delete_ts: None };
            match self.collect(&mut reader, key, progress.take().unwrap_or(start), &mut batch) {
                Ok(None) => {}
                Ok(unfinished) => {
                    progress = unfinished;
                    break;
                }
                // Nothing more is removed from a key with corrupt data.
                Err(error) => drop(error.into_key_error(key)?),
            }
            left = rest;
        }
        let next = match left {
            [] => Next::Reply(Reply::Gc),
            left => {
                let safe_point = self.safe_point;
                let keys = left.to_vec();
                Next::Continue(NextBatch::Gc(Self { safe_point, keys, progress }))
            }
        };
        let removes = !batch.modifies.is_empty();
        let mut done = Done::new(batch.modifies, next);
        if removes {
            done.safe_point = self.safe_point;
        }
        Ok(done.into())
    }

    /// Returns where to continue if the batch is full before the key is done. All old locks that
    /// can be resolved are gone, so a key that has one is left alone.
    fn collect(
        &self,
        reader: &mut MvccReader<'_>,
        key: &Key,
        KeyProgress { ts, mut is_hidden, mut delete_ts }: KeyProgress,
        batch: &mut Batch,
    ) -> Result<Option<KeyProgress>, Error> {
        if reader.lock(key)?.is_some_and(|lock| lock.start_ts <= self.safe_point) {
            return Ok(None);
        }
        let mut found = reader.seek_write(key, ts)?;
        while let Some((ts, write)) = found {
            if batch.is_full() {
                return Ok(Some(KeyProgress { ts, is_hidden, delete_ts }));
            }
            match write.kind {
                WriteKind::Put if !is_hidden => is_hidden = true,
                WriteKind::Delete if !is_hidden => {
                    is_hidden = true;
                    delete_ts = Some(ts);
                }
                WriteKind::Put | WriteKind::Delete | WriteKind::Lock | WriteKind::Rollback => {
                    batch.remove(key, ts, &write);
                }
            }
            found = reader.next_write(key)?;
        }
        if let Some(ts) = delete_ts {
            batch.remove_record(key, ts);
        }
        Ok(None)
    }
}
