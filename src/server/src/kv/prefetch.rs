//! Lets a request for many keys wait for the disk once, and not once for each key.
//!
//! The request itself reads its keys in order. Idle threads read them side by side at the same
//! time, only to fill the cache. Nobody waits for these, so they need no results and no errors.

use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, KeyRange, Snapshot, reads};
use txn::mvcc::MvccReader;
use txn::{Key, RegionSnapshot, TimeStamp};

use super::long_reads::LongReads;

/// The blocks of more keys might leave the cache before the request comes to them.
pub(super) const KEYS_MAX: usize = 1024;

/// A key that a request will read.
#[derive(Clone)]
pub(crate) enum WantedKey {
    /// The engine's key of a raw value.
    Raw(Bytes),
    /// The lock and the newest record of a key, which a command checks.
    Records(Key),
    /// The lock of a key, and its value at a timestamp.
    Value(Key, TimeStamp),
}

impl WantedKey {
    fn read(&self, snapshot: &Arc<dyn Snapshot>) -> Result<(), txn::Error> {
        let all_keys = KeyRange::starting_at(Bytes::new());
        let view = RegionSnapshot::new(snapshot.clone(), all_keys, TimeStamp::ZERO);
        let mut reader = MvccReader::new(&view);
        match self {
            WantedKey::Raw(key) => drop(snapshot.get(Cf::Raw, key)?),
            WantedKey::Records(key) => {
                reader.lock(key)?;
                reader.seek_write(key, TimeStamp::MAX)?;
            }
            WantedKey::Value(key, ts) => {
                reader.lock(key)?;
                reader.value_at(key, *ts)?;
            }
        }
        Ok(())
    }
}

impl LongReads {
    /// Has up to half of the idle threads read the keys after the first.
    pub(super) fn prefetch(&self, snapshot: &Arc<dyn Snapshot>, keys: &[WantedKey]) {
        let others = keys.get(1..).unwrap_or_default();
        let threads = others.len().min(self.idle_disk_threads() / 2);
        if threads == 0 {
            return;
        }
        // Neighbours often share a block, so they go to the same thread.
        for part in others.chunks(others.len().div_ceil(threads)).map(<[_]>::to_vec) {
            let snapshot = snapshot.clone();
            let read_all = move || part.iter().try_for_each(|key| key.read(&snapshot));
            self.run_on_disk_thread(|| drop(reads::without_large_blocks(read_all)));
        }
    }
}
