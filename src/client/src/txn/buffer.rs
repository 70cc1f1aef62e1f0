//! Buffers the writes of a transaction until its commit. The transaction's own reads see them.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use proto::kvrpcpb::{Assertion, Guard, Mutation, Op};

use crate::core::request::Pair;
use crate::core::txn_command::ABSENT;
use crate::error::{Error, Result};

/// Most bytes of keys and values in one transaction.
pub(super) const TXN_BYTES_MAX: usize = 64 << 20;

/// Most keys in one transaction.
pub(super) const TXN_KEYS_MAX: usize = 256 << 10;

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
            guard: None,
            key: key.clone(),
            value: self.value.clone().flatten().unwrap_or_default(),
            assertion: assertion as i32,
        }
    }

    fn guarded_mutation(&self, key: &Bytes, start_ts: u64) -> Mutation {
        // The guard states what these operations would check.
        let op = match self.op() {
            Op::Insert => Op::Put,
            Op::CheckNotExists => Op::Lock,
            other => other,
        };
        let version = self.must_not_exist.then_some(ABSENT);
        let guard = Some(Guard { unchanged_since: Some(start_ts), version });
        Mutation { op: op as i32, guard, assertion: Assertion::None as i32, ..self.mutation(key) }
    }
}

/// The writes of one transaction.
#[derive(Clone, Debug, Default)]
pub(super) struct Buffer {
    /// The writes, each with the sequence number of the first write of its key.
    writes: BTreeMap<Bytes, (KeyWrite, u64)>,
    bytes: usize,
    next_sequence: u64,
}

impl Buffer {
    /// The buffered state of a key: `None` if the transaction has not written it, `Some(None)` if
    /// it has removed it.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.writes.get(key)?.0.value.clone()
    }

    /// Sets a value.
    pub(super) fn put(&mut self, key: Bytes, value: Bytes) -> Result<()> {
        let write = KeyWrite { value: Some(Some(value)), ..self.known(&key) };
        self.set(key, write)
    }

    /// Sets the value of a key that must not exist. An `AlreadyExists` error refers to the
    /// transaction's own writes; those of others are checked by the commit.
    pub(super) fn insert(&mut self, key: Bytes, value: Bytes) -> Result<()> {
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
    pub(super) fn delete(&mut self, key: Bytes) -> Result<()> {
        let write = KeyWrite { value: Some(None), ..self.known(&key) };
        self.set(key, write)
    }

    /// Locks a key without changing it, so that the commit fails if another transaction has
    /// written it.
    pub(super) fn lock(&mut self, key: Bytes) -> Result<()> {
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
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Whether all buffered writes are locks without changes.
    pub(super) fn only_locks(&self) -> bool {
        self.writes.values().all(|(write, _)| write.value.is_none())
    }

    /// Number of buffered keys.
    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// The primary key: the first written key among those that get a lock.
    pub(super) fn primary(&self) -> Option<Bytes> {
        let locking = self.writes.iter().filter(|(_, (write, _))| write.op() != Op::CheckNotExists);
        let first = locking.min_by_key(|(_, (_, sequence))| *sequence);
        first.or_else(|| self.writes.first_key_value()).map(|(key, _)| key.clone())
    }

    /// The mutations for the prewrite, in key order.
    pub(super) fn mutations(&self) -> Vec<Mutation> {
        self.writes.iter().map(|(key, (write, _))| write.mutation(key)).collect()
    }

    /// Like [`Buffer::mutations`], with guards: each key must be unchanged since `start_ts`.
    pub(super) fn guarded_mutations(&self, start_ts: u64) -> Vec<Mutation> {
        self.writes.iter().map(|(key, (write, _))| write.guarded_mutation(key, start_ts)).collect()
    }

    /// Merges the buffered writes into the pairs that the stores returned for [lower, upper); an
    /// empty `upper` is +inf. `pairs` are in scan order.
    pub(super) fn merge(
        &self,
        pairs: Vec<Pair>,
        range: (&Bytes, &Bytes),
        reverse: bool,
    ) -> Vec<Pair> {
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
mod tests {
    use super::*;

    fn ops(buffer: &Buffer) -> Vec<(Bytes, Op)> {
        buffer.mutations().into_iter().map(|m| (m.key.clone(), m.op())).collect()
    }

    #[test]
    fn reads_return_buffered_writes() {
        let mut buffer = Buffer::default();
        buffer.put("a".into(), "1".into()).unwrap();
        buffer.delete("b".into()).unwrap();
        buffer.lock("c".into()).unwrap();
        assert_eq!(buffer.get(b"a"), Some(Some("1".into())));
        assert_eq!(buffer.get(b"b"), Some(None));
        assert_eq!((buffer.get(b"c"), buffer.get(b"d")), (None, None));
    }

    #[test]
    fn an_insert_keeps_its_condition_through_later_writes() {
        let mut buffer = Buffer::default();
        buffer.insert("a".into(), "1".into()).unwrap();
        buffer.put("a".into(), "2".into()).unwrap();
        buffer.insert("b".into(), "1".into()).unwrap();
        buffer.delete("b".into()).unwrap();
        assert_eq!(ops(&buffer), [("a".into(), Op::Insert), ("b".into(), Op::CheckNotExists)]);
        buffer.put("b".into(), "3".into()).unwrap();
        assert_eq!(ops(&buffer)[1].1, Op::Insert);
        let error = buffer.insert("b".into(), "4".into()).unwrap_err();
        assert_eq!(error, Error::AlreadyExists { key: "b".into() });
        buffer.delete("c".into()).unwrap();
        buffer.insert("c".into(), "5".into()).unwrap();
        assert_eq!(ops(&buffer)[2].1, Op::Put, "the own delete has removed it");
    }

    #[test]
    fn a_lock_changes_nothing_and_keeps_the_condition_of_an_insert() {
        let mut buffer = Buffer::default();
        for key in ["a", "b"] {
            buffer.lock(key.into()).unwrap();
            buffer.insert(key.into(), "1".into()).unwrap();
            buffer.delete(key.into()).unwrap();
        }
        buffer.insert("c".into(), "1".into()).unwrap();
        buffer.delete("c".into()).unwrap();
        buffer.lock("c".into()).unwrap();
        buffer.put("b".into(), "2".into()).unwrap();
        let mutations = buffer.mutations();
        let kinds = mutations.iter().map(|m| (m.op(), m.assertion()));
        let expected = [
            (Op::Lock, Assertion::NotExist),
            (Op::Insert, Assertion::None),
            (Op::Lock, Assertion::NotExist),
        ];
        assert!(kinds.eq(expected), "{mutations:?}");
        assert_eq!((buffer.get(b"c"), buffer.only_locks()), (Some(None), false));
    }

    #[test]
    fn the_primary_is_the_first_key_that_gets_a_lock() {
        let mut buffer = Buffer::default();
        buffer.insert("z".into(), "1".into()).unwrap();
        buffer.delete("z".into()).unwrap();
        buffer.put("m".into(), "1".into()).unwrap();
        buffer.put("a".into(), "1".into()).unwrap();
        assert_eq!(buffer.primary(), Some("m".into()));
        buffer.put("m".into(), "2".into()).unwrap();
        assert_eq!(buffer.primary(), Some("m".into()));
    }

    #[test]
    fn buffered_writes_are_merged_into_scans_in_both_directions() {
        let mut buffer = Buffer::default();
        for (key, value) in [("a", "own"), ("c", "own"), ("y", "own")] {
            buffer.put(key.into(), value.into()).unwrap();
        }
        buffer.delete("b".into()).unwrap();
        let stored = || vec![("b".into(), "old".into()), ("c".into(), "old".into())];
        let keys = |pairs: Vec<Pair>| -> Vec<(Bytes, Bytes)> { pairs };
        let forward = buffer.merge(stored(), (&"b".into(), &"x".into()), false);
        assert_eq!(keys(forward), [("c".into(), "own".into())]);
        let mut backward = stored();
        backward.reverse();
        let backward = buffer.merge(backward, (&Bytes::new(), &Bytes::new()), true);
        let names: Vec<Bytes> = backward.into_iter().map(|(key, _)| key).collect();
        assert_eq!(names, ["y", "c", "a"].map(Bytes::from));
    }

    #[test]
    fn a_write_that_exceeds_the_size_limit_is_refused() {
        let mut buffer = Buffer::default();
        let half = Bytes::from(vec![0; TXN_BYTES_MAX / 2]);
        buffer.put("a".into(), half.clone()).unwrap();
        let error = buffer.put("b".into(), half.clone()).unwrap_err();
        assert!(
            matches!(error, Error::TooLarge { unit: "bytes", limit: TXN_BYTES_MAX, .. }),
            "{error}"
        );
        assert_eq!((buffer.len(), buffer.bytes), (1, 1 + TXN_BYTES_MAX / 2));
        buffer.put("a".into(), "small".into()).unwrap();
        buffer.put("b".into(), half).unwrap();
    }
}
