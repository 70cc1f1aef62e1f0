//! Reads transactional keys from a store's own replicas, without a leader or a timestamp.
//!
//! This is for a node that has lost its majority. Each region is read as far as this store has
//! applied it, so different regions may show different moments. The caller must check for that.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use client::ScanOptions;
use engine::{Cf, Engine, KeyRange, Snapshot};
use parking_lot::Mutex;
use proto::key_set::KeySet;
use raftstore::keys::txn_range;
use raftstore::recovery::intact_regions;
use txn::mvcc::{MvccReader, ReadView, TxnRecord};
use txn::read::{Read, Scan};
use txn::record::Lock;
use txn::reply::Reply;
use txn::{Key, RegionSnapshot, TimeStamp};

/// The replicas of a node's store, while that runs. Clones share their state.
#[derive(Clone, Default)]
pub struct LocalReplicas {
    engine: Arc<Mutex<Option<Weak<dyn Engine>>>>,
}

impl LocalReplicas {
    pub(crate) fn attach(&self, engine: &Arc<dyn Engine>) {
        *self.engine.lock() = Some(Arc::downgrade(engine));
    }

    /// Takes a snapshot of a range of keys. It fails unless the store has replicas of all of them.
    pub fn snapshot(&self, start: &[u8], end: &[u8]) -> Result<ReplicaSnapshot, String> {
        let engine = self.engine.lock().as_ref().and_then(Weak::upgrade);
        let disk = engine.ok_or("its store does not run")?.snapshot();
        let range = encoded_range(start, end);
        let regions = intact_regions(&*disk).map_err(|error| error.to_string())?;
        if !covers(regions.iter().map(txn_range), &range) {
            return Err("its store lacks a replica of some keys".to_owned());
        }
        ReplicaSnapshot::new(disk, range).map_err(|error| error.to_string())
    }
}

fn encoded_range(start: &[u8], end: &[u8]) -> KeyRange {
    KeyRange::new(proto::codec::encode(start), proto::codec::encode(end))
}

/// Whether the parts have all keys of `wanted`, which has an end.
fn covers(parts: impl Iterator<Item = KeyRange>, wanted: &KeyRange) -> bool {
    let mut missing = KeySet::of_range(&wanted.lower, wanted.upper.as_deref().unwrap_or_default());
    for part in parts {
        missing.remove(&part.lower, part.upper.as_deref().unwrap_or_default());
    }
    missing.is_empty()
}

/// The newest committed values of a range of keys.
pub struct ReplicaSnapshot {
    data: RegionSnapshot,
    view: ReadView,
}

impl ReplicaSnapshot {
    /// Nobody can resolve a lock now, so it counts as committed if its primary key says so here.
    fn new(disk: Arc<dyn Snapshot>, range: KeyRange) -> Result<ReplicaSnapshot, txn::Error> {
        let data = RegionSnapshot::new(Arc::clone(&disk), range.clone(), TimeStamp::ZERO);
        let mut view = ReadView::at(TimeStamp::MAX);
        let mut locks = disk.iter(Cf::Lock, range);
        let mut has_more = locks.seek_to_first()?;
        while has_more {
            let lock = Lock::decode(locks.value())?;
            let primary = Key::from_user(&lock.primary);
            match MvccReader::new(&data).txn_record(&primary, lock.start_ts)? {
                TxnRecord::Committed { .. } => view.committed_locks.insert(lock.start_ts),
                _ => view.bypass_locks.insert(lock.start_ts),
            };
            has_more = locks.next()?;
        }
        Ok(ReplicaSnapshot { data, view })
    }

    /// Returns the first pairs of a range that has an end, perhaps fewer than the limit. It may
    /// wait for the disk.
    pub fn scan(&self, options: &ScanOptions) -> Result<Vec<(Bytes, Bytes)>, String> {
        let scan = Read::Scan(Scan {
            range: encoded_range(&options.start, &options.end),
            limit: options.limit.map_or(usize::MAX, |limit| limit as usize),
            key_only: options.keys_only,
            reverse: options.reverse,
            view: self.view.clone(),
            need_commit_ts: false,
        });
        let Reply::Scan(rows) = scan.read(&self.data).map_err(|error| error.to_string())? else {
            unreachable!("a scan gets the reply of a scan");
        };
        let mut pairs = Vec::new();
        for (key, value) in rows.map_err(|error| format!("{error:?}"))? {
            pairs.push((key, value.map_err(|error| format!("{error:?}"))?.bytes));
        }
        Ok(pairs)
    }
}

#[cfg(test)]
mod tests {
    use engine::WriteBatch;
    use engine::mem::MemEngine;
    use txn::record::{LockKind, Write, WriteKind};

    use super::*;

    #[test]
    fn a_gap_between_replicas_is_noticed() {
        let wanted = KeyRange::new("b", "f");
        let is_covered = |bounds: &[(&'static str, &'static str)]| {
            covers(bounds.iter().map(|(start, end)| KeyRange::new(*start, *end)), &wanted)
        };
        assert!(is_covered(&[("", "a"), ("b", "d"), ("d", "f")]));
        assert!(covers([KeyRange::all()].into_iter(), &wanted));
        assert!(!is_covered(&[("c", "z")]));
        assert!(!is_covered(&[("a", "c"), ("d", "z")]));
        assert!(!is_covered(&[("a", "e")]));
    }

    #[test]
    fn a_locked_value_is_read_only_if_its_primary_key_is_committed() {
        let mut batch = WriteBatch::new();
        for (key, primary, start_ts) in [("b", "a", 5), ("c", "c", 7), ("d", "c", 7)] {
            let mut lock = Lock::new(LockKind::Put, primary.into(), TimeStamp::new(start_ts), 0);
            lock.short_value = Some("locked".into());
            batch.put(Cf::Lock, Key::from_user(key.as_bytes()).encoded().clone(), lock.encode());
        }
        let commit = Write::new(WriteKind::Put, TimeStamp::new(5), Some("committed".into()));
        batch.put(Cf::Write, Key::from_user(b"a").at(TimeStamp::new(6)), commit.encode());
        let engine = MemEngine::new();
        engine.write(&batch).unwrap();

        let snapshot = ReplicaSnapshot::new(engine.snapshot(), encoded_range(b"a", b"z")).unwrap();
        let pairs = snapshot.scan(&ScanOptions::range("a", "z")).unwrap();
        assert_eq!(pairs, [("a".into(), "committed".into()), ("b".into(), "locked".into())]);
    }
}
