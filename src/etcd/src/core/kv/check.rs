//! Checks a request before it is executed: its form as etcd does, and the rights of its caller.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use security::Rights;

use crate::api::{DeleteRequest, Op, RequestOp, SortOrder, SortTarget, TxnRequest};
use crate::core::error::{Error, Result, require};
use crate::core::keys::{RequestedKeys, successor};
use crate::core::limits::{KEY_BYTES_MAX, Limits, VALUE_BYTES_MAX};

pub(crate) fn check_lengths(key: &[u8], value: &[u8]) -> Result {
    let reason = if key.len() > KEY_BYTES_MAX {
        let start = key[..40].escape_ascii();
        format!("the key {start}… has {} bytes; the limit is {KEY_BYTES_MAX}", key.len())
    } else if value.len() > VALUE_BYTES_MAX {
        let key = key.escape_ascii();
        format!("the value of {key} has {} bytes; the limit is {VALUE_BYTES_MAX}", value.len())
    } else {
        return Ok(());
    };
    Err(Error::Limit(reason))
}

pub(crate) fn may_read(rights: &Rights, range: &RequestedKeys) -> bool {
    rights.covers_key(&range.start)
        && (range.is_one_key() || rights.covers_range(&range.start, range.end()))
}

impl TxnRequest {
    pub(crate) fn ops(&self) -> impl Iterator<Item = &Op> {
        self.success.iter().chain(&self.failure).flat_map(|own| &own.op)
    }
}

impl Op {
    pub(crate) fn check(&self, rights: &Rights, limits: &Limits) -> Result {
        let fits = !self.may_write() || self.encoded_len() <= limits.request_bytes_max;
        require(fits, Error::RequestTooLarge)?;
        self.check_form(limits.txn_ops_max)?;
        let mut is_allowed = !(rights.read_only && self.may_write());
        if !rights.prefix.is_empty() {
            self.visit(&mut |range| is_allowed &= may_read(rights, &range));
        }
        require(is_allowed, Error::PermissionDenied)?;
        if let Op::Txn(txn) = self {
            // Collecting the writes of a branch finds its duplicate keys.
            Writes::of(&txn.success)?;
            Writes::of(&txn.failure)?;
        }
        Ok(())
    }

    fn check_form(&self, ops_max: usize) -> Result {
        match self {
            Op::Range(range) => {
                require(!range.key.is_empty(), Error::EmptyKey)?;
                let is_known = SortOrder::try_from(range.sort_order).is_ok()
                    && SortTarget::try_from(range.sort_target).is_ok();
                require(is_known, Error::InvalidSort)
            }
            Op::Put(put) => {
                require(!put.key.is_empty(), Error::EmptyKey)?;
                require(!put.ignore_value || put.value.is_empty(), Error::ValueProvided)?;
                require(!put.ignore_lease || put.lease == 0, Error::LeaseProvided)?;
                check_lengths(&put.key, &put.value)
            }
            Op::Delete(delete) => require(!delete.key.is_empty(), Error::EmptyKey),
            Op::Txn(txn) => {
                let longest = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
                let left = ops_max.checked_sub(longest).ok_or(Error::TooManyOps)?;
                require(txn.compare.iter().all(|own| !own.key.is_empty()), Error::EmptyKey)?;
                for request in txn.success.iter().chain(&txn.failure) {
                    let op = request.op.as_ref().ok_or(Error::KeyNotFound)?;
                    op.check_form(left)?;
                }
                Ok(())
            }
        }
    }

    /// Whether any branch has a put.
    pub(crate) fn may_put(&self) -> bool {
        match self {
            Op::Range(_) | Op::Delete(_) => false,
            Op::Put(_) => true,
            Op::Txn(txn) => txn.ops().any(Op::may_put),
        }
    }

    /// Whether the request only reads, and each of its ranges allows old data.
    pub(crate) fn is_serializable(&self) -> bool {
        match self {
            Op::Range(range) => range.serializable,
            Op::Put(_) | Op::Delete(_) => false,
            Op::Txn(txn) => txn.ops().next().is_some() && txn.ops().all(Op::is_serializable),
        }
    }

    pub fn may_write(&self) -> bool {
        match self {
            Op::Range(_) => false,
            Op::Put(_) | Op::Delete(_) => true,
            Op::Txn(txn) => txn.ops().any(Op::may_write),
        }
    }

    /// Calls `found` for every range that may be read or written.
    fn visit(&self, found: &mut impl FnMut(RequestedKeys)) {
        match self {
            Op::Range(range) => found(range.keys()),
            Op::Put(put) => found(RequestedKeys::of_key(&put.key)),
            Op::Delete(delete) => found(RequestedKeys::new(&delete.key, &delete.range_end)),
            Op::Txn(txn) => {
                for compare in &txn.compare {
                    found(RequestedKeys::new(&compare.key, &compare.range_end));
                }
                for op in txn.ops() {
                    op.visit(found);
                }
            }
        }
    }
}

/// What a branch of a transaction may write.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a Bytes>,
    /// The starts and ends of ranges that do not overlap.
    deletes: BTreeMap<Bytes, Bytes>,
}

impl<'a> Writes<'a> {
    /// Fails if a key may be put twice, or put and deleted. As in etcd, a deletion without an end
    /// does not count, nor does one of a nested transaction for the puts of earlier ones.
    fn of(ops: &'a [RequestOp]) -> Result<Writes<'a>> {
        let mut writes = Writes::default();
        let ops = ops.iter().flat_map(|own| &own.op);
        for op in ops.clone() {
            if let Op::Delete(delete) = op
                && delete.range_end != b"\0"[..]
            {
                let DeleteRequest { key, range_end, .. } = delete;
                let end = if range_end.is_empty() { successor(key) } else { range_end.clone() };
                writes.delete(key.clone(), end);
            }
        }
        for op in ops.clone() {
            if let Op::Txn(txn) = op {
                let success = Writes::of(&txn.success)?;
                let failure = Writes::of(&txn.failure)?;
                // Only one of the two branches runs, so both may put the same key.
                for key in success.puts.union(&failure.puts) {
                    writes.put(key)?;
                }
                for (start, end) in success.deletes.into_iter().chain(failure.deletes) {
                    writes.delete(start, end);
                }
            }
        }
        for op in ops {
            if let Op::Put(put) = op {
                writes.put(&put.key)?;
            }
        }
        Ok(writes)
    }

    /// Adds a deleted range, and merges it with those that it overlaps.
    fn delete(&mut self, mut start: Bytes, mut end: Bytes) {
        if start >= end {
            return;
        }
        while let Some((other_start, other_end)) =
            self.deletes.range::<Bytes, _>(..&end).next_back()
            && *other_end > start
        {
            let other_start = other_start.clone();
            let other_end = self.deletes.remove(&other_start).expect("it was just found");
            start = start.min(other_start);
            end = end.max(other_end);
        }
        self.deletes.insert(start, end);
    }

    fn put(&mut self, key: &'a Bytes) -> Result {
        let is_deleted =
            self.deletes.range::<Bytes, _>(..=key).next_back().is_some_and(|(_, end)| key < end);
        require(self.puts.insert(key) && !is_deleted, Error::DuplicateKey)
    }
}
