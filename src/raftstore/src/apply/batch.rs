//! The write batch of one apply call. Raw keys in it can be read before it is written.
//!
//! An append reads the old value, which may have been written earlier in the same batch, where the
//! engine does not see it yet. The first read therefore builds an index of the batch (the
//! *overlay*). Batches without reads do not pay for one.
//!
//! The operations of a request are *staged* first. They join the batch when the request is
//! accepted; a refused request leaves nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{Cf, Engine, KeyRange, Op, WriteBatch};

use super::hash::StateHash;

/// A value of this size is read from the engine only once in a batch.
const SHARED_BYTES_MIN: usize = 4 << 10;

#[derive(Debug, Default)]
pub(super) struct ApplyBatch {
    /// Operations of accepted requests.
    accepted: WriteBatch,
    /// Operations of the request being executed.
    staged: WriteBatch,
    /// Index of `accepted` and `staged`, for reads of raw keys; built by the first read.
    overlay: Option<Overlay>,
    /// Large values of the engine. The replies to many compare-and-swaps of a key share its value.
    shared: BTreeMap<Bytes, Bytes>,
    shared_bytes: usize,
}

/// The newest state of every raw key that the batch changes.
#[derive(Debug, Default)]
struct Overlay {
    /// Keys written after the last range deletion that covers them; `None` means deleted.
    keys: BTreeMap<Bytes, Option<Bytes>>,
    /// Deleted ranges.
    ranges: Vec<KeyRange>,
}

impl Overlay {
    fn note(&mut self, op: &Op) {
        match op {
            Op::Put { cf: Cf::Raw, key, value } => {
                self.keys.insert(key.clone(), Some(value.clone()));
            }
            Op::Delete { cf: Cf::Raw, key } => {
                self.keys.insert(key.clone(), None);
            }
            Op::DeleteRange { cf: Cf::Raw, start, end } => {
                let range = KeyRange::new(start.clone(), end.clone());
                self.keys.retain(|key, _| !range.contains(key));
                self.ranges.push(range);
            }
            Op::Put { .. } | Op::Delete { .. } | Op::DeleteRange { .. } => {}
        }
    }

    /// The value of `key` in the batch (`Some(None)` if deleted), or `None` if the batch does not
    /// change it.
    fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let deleted = || self.ranges.iter().any(|range| range.contains(key)).then_some(None);
        self.keys.get(key).cloned().or_else(deleted)
    }
}

impl ApplyBatch {
    /// Stages an operation of the current request.
    pub(super) fn stage(&mut self, op: Op) {
        if let Some(overlay) = &mut self.overlay {
            overlay.note(&op);
        }
        match op {
            Op::Put { cf, key, value } => self.staged.put(cf, key, value),
            Op::Delete { cf, key } => self.staged.delete(cf, key),
            Op::DeleteRange { cf, start, end } => self.staged.delete_range(cf, start, end),
        }
    }

    /// Reads a raw key as it will be once everything accepted and staged is written.
    pub(super) fn read(
        &mut self,
        engine: &dyn Engine,
        key: &[u8],
    ) -> engine::Result<Option<Bytes>> {
        let overlay = self.overlay.get_or_insert_with(|| {
            let mut overlay = Overlay::default();
            self.accepted.ops().iter().chain(self.staged.ops()).for_each(|op| overlay.note(op));
            overlay
        });
        if let Some(known) = overlay.get(key).or_else(|| self.shared.get(key).cloned().map(Some)) {
            return Ok(known);
        }
        let stored = engine.get(Cf::Raw, key)?;
        if let Some(value) = stored.as_ref().filter(|value| value.len() >= SHARED_BYTES_MIN) {
            self.shared_bytes += value.len();
            self.shared.insert(Bytes::copy_from_slice(key), value.clone());
        }
        Ok(stored)
    }

    pub(super) fn staged(&self) -> &[Op] {
        self.staged.ops()
    }

    pub(super) fn into_staged(self) -> WriteBatch {
        self.staged
    }

    /// Accepts the request: its staged operations join the batch and the state hash.
    pub(super) fn accept(&mut self, hash: &mut StateHash) {
        self.staged.ops().iter().for_each(|op| hash.op(op));
        self.accepted.append(&mut self.staged);
    }

    /// Refuses the request and drops its staged operations.
    pub(super) fn refuse(&mut self) {
        self.staged.clear();
        // The overlay may contain staged operations; the next read builds it again.
        self.overlay = None;
    }

    pub(super) fn put_local(&mut self, key: Bytes, value: Vec<u8>) {
        self.accepted.put(Cf::Raft, key, value);
    }

    pub(super) fn delete_local(&mut self, key: Bytes) {
        self.accepted.delete(Cf::Raft, key);
    }

    /// Deletes a range, independent of any request. It does not enter the state hash.
    pub(super) fn delete_range(&mut self, cf: Cf, range: KeyRange) {
        self.accepted.delete_range(cf, range.lower, range.upper.unwrap_or_default());
        self.overlay = None;
    }

    pub(super) fn accepted(&self) -> &[Op] {
        self.accepted.ops()
    }

    pub(super) fn into_accepted(self) -> WriteBatch {
        self.accepted
    }

    /// Approximate size of the accepted operations, and of the large values that were read.
    pub(super) fn size_bytes(&self) -> usize {
        self.accepted.size_bytes() + self.shared_bytes
    }

    /// Writes everything accepted and empties the batch. Its memory is reused.
    pub(super) fn write(&mut self, engine: &dyn Engine) -> engine::Result<()> {
        assert!(self.staged.is_empty(), "a request is either accepted or refused");
        if !self.accepted.is_empty() {
            engine.write(&self.accepted)?;
            self.accepted.clear();
        }
        (self.overlay, self.shared, self.shared_bytes) = Default::default();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use engine::mem::MemEngine;

    use super::*;

    fn put(key: &'static str, value: &'static str) -> Op {
        Op::Put { cf: Cf::Raw, key: key.into(), value: value.into() }
    }

    #[test]
    fn a_large_value_is_read_once_until_the_batch_is_written() {
        let engine = MemEngine::new();
        let store = |byte| {
            let mut stored = WriteBatch::new();
            stored.put(Cf::Raw, "a", vec![byte; SHARED_BYTES_MIN]);
            engine.write(&stored).expect("write");
        };
        let first_byte = |batch: &mut ApplyBatch| batch.read(&engine, b"a").unwrap().unwrap()[0];
        let mut batch = ApplyBatch::default();
        store(1);
        assert_eq!((first_byte(&mut batch), batch.size_bytes()), (1, SHARED_BYTES_MIN));
        batch.refuse();
        store(2);
        assert_eq!(first_byte(&mut batch), 1, "the engine is not read again");
        batch.write(&engine).expect("write");
        assert_eq!(first_byte(&mut batch), 2);
        batch.stage(put("a", "x"));
        assert_eq!(first_byte(&mut batch), b'x');
    }

    #[test]
    fn a_read_sees_the_engine_the_batch_and_the_request() {
        let engine = MemEngine::new();
        let mut stored = WriteBatch::new();
        stored.put(Cf::Raw, "a", "old");
        stored.put(Cf::Raw, "b", "old");
        engine.write(&stored).expect("write");
        let mut batch = ApplyBatch::default();
        let mut hash = StateHash(0);
        batch.stage(put("a", "accepted"));
        batch.accept(&mut hash);
        let read = |batch: &mut ApplyBatch, key: &str| {
            batch.read(&engine, key.as_bytes()).expect("read").map(|v| v.to_vec())
        };
        assert_eq!(read(&mut batch, "a").as_deref(), Some(&b"accepted"[..]));
        assert_eq!(read(&mut batch, "b").as_deref(), Some(&b"old"[..]));
        batch.stage(Op::DeleteRange { cf: Cf::Raw, start: "a".into(), end: "c".into() });
        batch.stage(put("b", "staged"));
        assert_eq!(read(&mut batch, "a"), None);
        assert_eq!(read(&mut batch, "b").as_deref(), Some(&b"staged"[..]));
        batch.refuse();
        assert_eq!(read(&mut batch, "a").as_deref(), Some(&b"accepted"[..]));
        assert_eq!(read(&mut batch, "b").as_deref(), Some(&b"old"[..]));
        batch.write(&engine).expect("write");
        assert_eq!(engine.get(Cf::Raw, b"a").expect("get").as_deref(), Some(&b"accepted"[..]));
    }
}
