//! Changes that a command makes: plain data that the store replicates and every peer applies.

use bytes::Bytes;
use engine::{Cf, KeyRange, Op, WriteBatch};
use proto::codec;
use proto::limits::KEY_BYTES_MAX;

use crate::key::Key;
use crate::record::{Lock, Write};
use crate::time_stamp::TimeStamp;

/// An ordered list of changes, applied atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Modifies {
    /// The list has puts and deletes only: a range may be unbounded, which an [`Op`] cannot
    /// express.
    list: Vec<Op>,
    deleted_range: Option<KeyRange>,
}

impl Modifies {
    pub const fn new() -> Self {
        Self { list: Vec::new(), deleted_range: None }
    }

    pub fn put_lock(&mut self, key: &Key, lock: &Lock) {
        self.put(Cf::Lock, key.encoded().clone(), lock.encode());
    }

    pub fn delete_lock(&mut self, key: &Key) {
        self.delete(Cf::Lock, key.encoded().clone());
    }

    /// Writes the commit record (`ts` is the commit timestamp) or rollback record (`ts` is the
    /// start timestamp) of a key.
    pub fn put_write(&mut self, key: &Key, ts: TimeStamp, write: &Write) {
        self.put(Cf::Write, key.at(ts), write.encode());
    }

    pub fn delete_write(&mut self, key: &Key, ts: TimeStamp) {
        self.delete(Cf::Write, key.at(ts));
    }

    /// Writes a value that is too long for the lock and write records.
    pub fn put_value(&mut self, key: &Key, start_ts: TimeStamp, value: Bytes) {
        self.put(Cf::Default, key.at(start_ts), value);
    }

    pub fn delete_value(&mut self, key: &Key, start_ts: TimeStamp) {
        self.delete(Cf::Default, key.at(start_ts));
    }

    /// Deletes everything in a range of encoded keys, before the other changes.
    pub fn delete_range(&mut self, range: KeyRange) {
        self.deleted_range = Some(range);
    }

    /// A range of encoded keys to delete in the three column families of transactional data.
    pub fn deleted_range(&self) -> Option<&KeyRange> {
        self.deleted_range.as_ref()
    }

    fn put(&mut self, cf: Cf, key: Bytes, value: Bytes) {
        self.list.push(Op::Put { cf, key, value });
    }

    fn delete(&mut self, cf: Cf, key: Bytes) {
        self.list.push(Op::Delete { cf, key });
    }

    pub fn as_slice(&self) -> &[Op] {
        &self.list
    }

    pub fn into_vec(self) -> Vec<Op> {
        self.list
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty() && self.deleted_range.is_none()
    }

    /// Number of changes, without the deleted range.
    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// Total size of keys and values.
    pub fn payload_bytes(&self) -> usize {
        self.list.iter().map(Op::payload_bytes).sum()
    }

    pub fn to_batch(&self) -> WriteBatch {
        let mut batch = WriteBatch::new();
        if let Some(KeyRange { lower, upper }) = &self.deleted_range {
            // This bound is longer than every encoded key, so it sorts after all of them.
            let last = || vec![0xff; codec::encoded_len(KEY_BYTES_MAX) + 1].into();
            let end = upper.clone().unwrap_or_else(last);
            for cf in [Cf::Lock, Cf::Write, Cf::Default] {
                batch.delete_range(cf, lower.clone(), end.clone());
            }
        }
        self.list.iter().cloned().for_each(|op| batch.push(op));
        batch
    }
}
