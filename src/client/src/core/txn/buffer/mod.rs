//! Buffers the writes of a transaction until its commit. The transaction's own reads see them.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use proto::kvrpcpb::{Assertion, Mutation, Op};

use super::super::request::Pair;
use crate::error::{Error, Result};

/// Most bytes of keys and values in one transaction.
pub const TXN_BYTES_MAX: usize = 64 << 20;

/// Most keys in one transaction.
pub const TXN_KEYS_MAX: usize = 256 << 10;

/// The combined effect of all operations on one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct KeyWrite {
    /// `None`: the key does not change. `Some(None)`: it is removed.
    value: Option<Option<Bytes>>,
    /// The commit fails if the key exists: it was inserted before any other write.
    must_not_exist: bool,
    /// The key gets a lock even if it does not change.
    locked: bool,
}

impl KeyWrite {
    fn value_bytes(&self) -> usize {
        self.value.iter().flatten().map(Bytes::len).sum()
    }

    fn op(&self) -> Op {
        match &self.value {
            Some(Some(_)) if self.must_not_exist => Op::Insert,
            Some(Some(_)) => Op::Put,
            Some(None) if !self.must_not_exist => Op::Del,
            // Inserted and deleted again: the key does not exist, neither before nor after.
            Some(None) if !self.locked => Op::CheckNotExists,
            Some(None) | None => Op::Lock,
        }
    }

    fn mutation(&self, key: &Bytes) -> Mutation {
        let op = self.op();
        // Insert and CheckNotExists contain this condition, a lock does not.
        let assertion = match op == Op::Lock && self.must_not_exist {
            true => Assertion::NotExist,
            false => Assertion::None,
        };
        Mutation {
            op: op as i32,
            key: key.clone(),
            value: self.value.clone().flatten().unwrap_or_default(),
            assertion: assertion as i32,
        }
    }
}

/// The writes of one transaction.
#[derive(Clone, Debug, Default)]
pub struct Buffer {
    /// The writes, each with the sequence number of the first write of its key.
    writes: BTreeMap<Bytes, (KeyWrite, u64)>,
    bytes: usize,
    next_sequence: u64,
}

impl Buffer {
    /// The buffered state of a key: `None` if the transaction has not written it, `Some(None)` if
    /// it has removed it.
    pub fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.writes.get(key)?.0.value.clone()
    }

    /// Sets a value.
    pub fn put(&mut self, key: Bytes, value: Bytes) -> Result<()> {
        let write = KeyWrite { value: Some(Some(value)), ..self.known(&key) };
        self.set(key, write)
    }

    /// Sets the value of a key that must not exist. An `AlreadyExists` error refers to the
    /// transaction's own writes; those of others are checked by the commit.
    pub fn insert(&mut self, key: Bytes, value: Bytes) -> Result<()> {
        let mut write = self.known(&key);
        match write.value {
            Some(Some(_)) => return Err(Error::AlreadyExists { key }),
            // The transaction has removed the key itself.
            Some(None) => {}
            None => write.must_not_exist = true,
        }
        write.value = Some(Some(value));
        self.set(key, write)
    }

    /// Removes a key. If the transaction has inserted it, the commit only checks that it does not
    /// exist.
    pub fn delete(&mut self, key: Bytes) -> Result<()> {
        let write = KeyWrite { value: Some(None), ..self.known(&key) };
        self.set(key, write)
    }

    /// Locks a key without changing it, so that the transaction conflicts with any other that
    /// writes it.
    pub fn lock(&mut self, key: Bytes) -> Result<()> {
        let write = KeyWrite { locked: true, ..self.known(&key) };
        self.set(key, write)
    }

    fn known(&self, key: &Bytes) -> KeyWrite {
        self.writes.get(key).map(|(write, _)| write.clone()).unwrap_or_default()
    }

    fn set(&mut self, key: Bytes, write: KeyWrite) -> Result<()> {
        let known = self.writes.get(&key);
        let before = known.map_or(0, |(write, _)| key.len() + write.value_bytes());
        let bytes = self.bytes - before + key.len() + write.value_bytes();
        let keys = self.writes.len() + usize::from(known.is_none());
        too_large("bytes", bytes, TXN_BYTES_MAX)?;
        too_large("keys", keys, TXN_KEYS_MAX)?;
        let sequence = known.map_or(self.next_sequence, |(_, sequence)| *sequence);
        self.next_sequence += 1;
        self.bytes = bytes;
        self.writes.insert(key, (write, sequence));
        Ok(())
    }

    /// Whether the transaction has written and locked nothing.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Whether all buffered writes are locks without changes.
    pub fn only_locks(&self) -> bool {
        self.writes.values().all(|(write, _)| write.value.is_none())
    }

    /// Bytes of keys and values.
    pub fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// Number of buffered keys.
    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// The primary key: the first written key among those that get a lock.
    pub fn primary(&self) -> Option<Bytes> {
        let locking = self.writes.iter().filter(|(_, (write, _))| write.op() != Op::CheckNotExists);
        let first = locking.min_by_key(|(_, (_, sequence))| *sequence);
        first.or_else(|| self.writes.first_key_value()).map(|(key, _)| key.clone())
    }

    /// The mutations for the prewrite, in key order.
    pub fn mutations(&self) -> Vec<Mutation> {
        self.writes.iter().map(|(key, (write, _))| write.mutation(key)).collect()
    }

    /// Merges the buffered writes into the pairs that the stores returned for [lower, upper); an
    /// empty `upper` is +inf. `pairs` are in scan order.
    pub fn merge(&self, pairs: Vec<Pair>, range: (&Bytes, &Bytes), reverse: bool) -> Vec<Pair> {
        let (lower, upper) = range;
        let end = match upper.is_empty() {
            true => Bound::Unbounded,
            false => Bound::Excluded(&upper[..]),
        };
        if !upper.is_empty() && lower >= upper {
            return pairs;
        }
        let own = self.writes.range::<[u8], _>((Bound::Included(&lower[..]), end));
        let mut merged: BTreeMap<Bytes, Bytes> = pairs.into_iter().collect();
        for (key, (write, _)) in own {
            match &write.value {
                Some(Some(value)) => {
                    merged.insert(key.clone(), value.clone());
                }
                Some(None) => {
                    merged.remove(key);
                }
                None => {}
            }
        }
        match reverse {
            false => merged.into_iter().collect(),
            true => merged.into_iter().rev().collect(),
        }
    }
}

fn too_large(unit: &'static str, size: usize, limit: usize) -> Result<()> {
    if size <= limit { Ok(()) } else { Err(Error::TooLarge { unit, size, limit }) }
}

#[cfg(test)]
mod tests;
