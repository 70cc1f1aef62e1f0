//! Keeps the changes of a command within a log entry. Commands that end locks run in batches; those
//! that take locks are atomic, and have a limit.

use bytes::Bytes;
use engine::Op;
use proto::limits::{LOCK_BYTES_MAX, WRITE_BYTES_MAX};

use super::batch::NextBatch;
use super::outcome::{Next, Outcome};
use super::rollback_writer::{Changes, RollbackWriter};
use crate::key::Key;
use crate::key_error::KeyError;
use crate::mvcc::MvccReader;

/// The changes of a command that ends locks. They may be many times the size of its request: a
/// commit copies short values, and a rollback changes up to four records of a key.
///
/// Keys that do not fit are left to the next batch. They are still checked, so a command that
/// fails at any key changes nothing.
#[derive(Default)]
pub(super) struct KeyBatch {
    changes: Changes,
    /// Size of the keys and values of the first `counted` changes.
    bytes: usize,
    counted: usize,
    rest: Vec<Key>,
    /// Takes the changes of a key that is left to the next batch.
    discarded: Changes,
}

impl KeyBatch {
    /// The writer for the changes of a key. `lock_primary` is the primary key that its lock names.
    /// A primary is never postponed, because no other key may be committed before it.
    pub(super) fn writer<'u, 'v>(
        &'u mut self,
        reader: &'u mut MvccReader<'v>,
        key: &Key,
        lock_primary: Option<&Bytes>,
    ) -> RollbackWriter<'u, 'v> {
        let new = &self.changes.modifies.as_slice()[self.counted..];
        self.bytes += new.iter().map(Op::payload_bytes).sum::<usize>();
        self.counted = self.changes.modifies.len();
        if self.bytes < WRITE_BYTES_MAX || lock_primary.is_some_and(|primary| key.is_of(primary)) {
            return self.changes.writer(reader);
        }
        self.rest.push(key.clone());
        self.discarded = Default::default();
        self.discarded.writer(reader)
    }

    /// `next_batch` is the command for the keys that are left; without any, `last` follows.
    pub(super) fn finish(
        self,
        last: impl Into<Next>,
        next_batch: impl FnOnce(Vec<Key>) -> NextBatch,
    ) -> Outcome {
        let next = match self.rest.is_empty() {
            true => last.into(),
            false => Next::Continue(next_batch(self.rest)),
        };
        self.changes.finish(next)
    }
}

/// Refuses locks that exceed [`LOCK_BYTES_MAX`], before they are encoded. `sizes` has the bytes of
/// the key and the value of each.
pub(super) fn check_lock_bytes(
    primary: &Bytes,
    sizes: impl Iterator<Item = usize>,
) -> Result<(), KeyError> {
    let bytes: usize = sizes.map(|size| size + primary.len()).sum();
    if bytes > LOCK_BYTES_MAX {
        return Err(KeyError::Abort(format!(
            "mutations: {bytes} bytes with a copy of the primary key for each; the limit is \
             {LOCK_BYTES_MAX} (LOCK_BYTES_MAX)"
        )));
    }
    Ok(())
}
