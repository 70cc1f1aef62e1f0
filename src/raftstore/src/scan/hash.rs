//! A hash of a region's data and sessions, as stored.
//!
//! It is equal on all peers that have applied the same entries. It is only compared between peers,
//! so its definition may change from version to version if all stores of a
//! cluster run the same one.

use crc32fast::Hasher;
use engine::{Cf, KeyRange, Snapshot};
use proto::ids::RegionId;
use proto::metapb;

use crate::apply::HashTask;
use crate::keys;
use crate::msg::{DataHash, StoreMsg};

pub fn data_hash(region: &metapb::Region, engine: &dyn Snapshot) -> engine::Result<u64> {
    let mut hash = ContentHash::default();
    for (cf, range) in keys::data_ranges(region) {
        hash.add_range(engine, cf, range)?;
    }
    hash.add_range(engine, Cf::Raft, keys::session_range(RegionId::from(region.id)))?;
    Ok(hash.finish())
}

impl HashTask {
    /// Hashes the data. The result is an input for the store. `now_ms` is the Unix time in
    /// milliseconds.
    pub fn run(&self, now_ms: u64) -> engine::Result<StoreMsg> {
        let hash = data_hash(&self.region, self.engine.as_ref())?;
        Ok(StoreMsg::HashComputed(DataHash {
            region: self.region.id.into(),
            index: self.index,
            version: self.region.region_epoch.unwrap_or_default().version,
            hash,
            at_ms: now_ms,
        }))
    }
}

/// Two checksums make 64 bits: one of the content, one of its structure.
#[derive(Debug, Default)]
struct ContentHash {
    content: Hasher,
    shape: Hasher,
    pairs: u64,
}

impl ContentHash {
    fn add_range(&mut self, engine: &dyn Snapshot, cf: Cf, range: KeyRange) -> engine::Result<()> {
        // The same pair in another column family must give another hash.
        self.shape.update(&[cf.index() as u8]);
        let mut iter = engine.iter(cf, range);
        let mut more = iter.seek_to_first()?;
        while more {
            self.add(iter.key(), iter.value());
            more = iter.next()?;
        }
        Ok(())
    }

    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.content.update(key);
        self.content.update(value);
        // The lengths make the boundary between key and value count, and a checksum of each value
        // makes the order of pairs count.
        self.shape.update(&(key.len() as u64).to_be_bytes());
        self.shape.update(&(value.len() as u64).to_be_bytes());
        self.shape.update(&crc32fast::hash(value).to_be_bytes());
        self.pairs += 1;
    }

    fn finish(self) -> u64 {
        let pairs = self.pairs;
        let halves = (self.content.finalize(), self.shape.finalize());
        (u64::from(halves.0) << 32 | u64::from(halves.1)) ^ pairs
    }
}
