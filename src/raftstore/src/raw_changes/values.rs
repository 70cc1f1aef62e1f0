//! Reads the values of ascending keys.
//!
//! A step of an iterator is several times cheaper than a point read. A seek is dearer, because it
//! cannot use the bloom filters. So a long list of keys gets one seek, and the iterator is used for
//! as long as the keys are close to each other.

use bytes::Bytes;
use engine::{Cf, Error, Iter, KeyRange, Result, Snapshot};

/// The number of keys that are read before the iterator is tried.
const POINT_READS_FIRST: usize = 16;
/// The iterator is dropped when it has needed more steps for each key than this, on average.
const STEPS_PER_KEY_MAX: usize = 3;
/// It is also dropped when one step passes more deleted keys than this.
const DELETED_KEYS_MAX: u64 = 1_000;

pub(super) struct ValueReader<'a> {
    snapshot: &'a dyn Snapshot,
    /// All keys are below this one.
    end: Bytes,
    iter: Option<Box<dyn Iter + 'a>>,
    keys: usize,
    steps: usize,
    /// The result of the last point read.
    value: Option<Bytes>,
}

impl<'a> ValueReader<'a> {
    pub(super) fn new(snapshot: &'a dyn Snapshot, end: Bytes) -> ValueReader<'a> {
        ValueReader { snapshot, end, iter: None, keys: 0, steps: 0, value: None }
    }

    /// The stored value of an engine key, which must be above the previous one.
    pub(super) fn get(&mut self, key: &[u8]) -> Result<Option<&[u8]>> {
        match self.move_iterator(key) {
            Ok(true) => {}
            Ok(false) | Err(Error::Interrupted) => self.iter = None,
            Err(error) => return Err(error),
        }
        self.keys += 1;
        if let Some(iter) = &self.iter {
            return Ok((iter.valid() && iter.key() == key).then(|| iter.value()));
        }
        self.value = self.snapshot.get(Cf::Raw, key)?;
        Ok(self.value.as_deref())
    }

    /// Returns whether there is an iterator, and it has reached or passed `key`.
    fn move_iterator(&mut self, key: &[u8]) -> Result<bool> {
        if self.keys == POINT_READS_FIRST {
            let rest = KeyRange::new(Bytes::copy_from_slice(key), self.end.clone());
            let iter = self.snapshot.iter_interruptible(Cf::Raw, rest, DELETED_KEYS_MAX);
            self.iter.insert(iter).seek_to_first()?;
        }
        let Some(iter) = &mut self.iter else { return Ok(false) };
        while iter.valid() && iter.key() < key {
            if self.steps >= self.keys * STEPS_PER_KEY_MAX {
                return Ok(false);
            }
            self.steps += 1;
            iter.next()?;
        }
        Ok(true)
    }
}
