//! Decides whether a transaction *mostly deletes*: it leaves less data than it found, and writes
//! little beside what it deletes.
//!
//! A store sees a transaction one prewrite at a time, so the [`Ledger`] sums them. Clients send the
//! prewrites of all regions at once, and repeat a refused one. By then the deletions are known:
//! from the ledger, or from their locks at other stores (`process::reserve_inquiries`).

use std::collections::{BTreeMap, BTreeSet};

use proto::counter;
use txn::command::{MutationOp, Prewrite};
use txn::mvcc::MvccReader;
use txn::{RegionSnapshot, TimeStamp};

/// A transaction may write this much for its counters and indexes, and half of what it deletes.
const BOOKKEEPING_BYTES: u64 = 4 << 10;
/// Beyond this number of transactions, the oldest are forgotten.
const TRANSACTIONS_MAX: usize = 4096;
/// Deleted values are read to learn their size, but only until this much is found.
pub(crate) const MEASURED_BYTES_MAX: u64 = 4 << 20;

/// The sizes of the keys and values that prewrites change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Balance {
    written_bytes: u64,
    /// The size of the pairs that the written ones replace.
    replaced_bytes: u64,
    /// Keys that do not exist count nothing.
    deleted_bytes: u64,
}

impl Balance {
    /// Compares a prewrite with the newest values of its keys.
    pub(crate) fn of(prewrite: &Prewrite, snapshot: &RegionSnapshot) -> Result<Self, txn::Error> {
        let mut reader = MvccReader::for_keys(snapshot, prewrite.mutations.len());
        let mut balance = Balance::default();
        // Of several mutations of a key, the last one counts.
        let changes: BTreeMap<_, _> =
            prewrite.mutations.iter().map(|mutation| (&mutation.key, &mutation.op)).collect();
        for (key, op) in changes {
            let old_bytes = match op {
                MutationOp::Put(value) | MutationOp::Insert(value) => {
                    balance.written_bytes += (key.user_len() + value.len()) as u64;
                    &mut balance.replaced_bytes
                }
                MutationOp::Add(_) => {
                    balance.written_bytes += (key.user_len() + counter::BYTES_MAX) as u64;
                    &mut balance.replaced_bytes
                }
                MutationOp::Delete => &mut balance.deleted_bytes,
                MutationOp::Lock | MutationOp::CheckNotExists => continue,
            };
            if *old_bytes < MEASURED_BYTES_MAX
                && let Some(old) = reader.value_at(key, TimeStamp::MAX)?
            {
                *old_bytes += (key.user_len() + old.len()) as u64;
            }
        }
        Ok(balance)
    }

    fn plus(self, other: Balance) -> Balance {
        Balance {
            written_bytes: self.written_bytes + other.written_bytes,
            replaced_bytes: self.replaced_bytes + other.replaced_bytes,
            deleted_bytes: self.deleted_bytes + other.deleted_bytes,
        }
    }

    fn mostly_deletes(self) -> bool {
        let added_bytes = self.written_bytes.saturating_sub(self.replaced_bytes);
        let writes_little = self.written_bytes <= BOOKKEEPING_BYTES + self.deleted_bytes / 2;
        added_bytes < self.deleted_bytes && writes_little
    }
}

/// The balances of the recent transactions in regions without space, by their start timestamps.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    accepted: BTreeMap<TimeStamp, Balance>,
    /// The transactions that were refused, and may have deletions at other stores.
    refused: BTreeSet<TimeStamp>,
}

impl Ledger {
    /// Whether a transaction mostly deletes if this prewrite is added to its earlier ones.
    pub(super) fn allows(&self, start_ts: TimeStamp, prewrite: Balance) -> bool {
        let earlier = self.accepted.get(&start_ts).copied().unwrap_or_default();
        earlier.plus(prewrite).mostly_deletes()
    }

    pub(super) fn note_accepted(&mut self, start_ts: TimeStamp, prewrite: Balance) {
        let sum = self.entry(start_ts);
        *sum = sum.plus(prewrite);
    }

    pub(super) fn note_refused(&mut self, start_ts: TimeStamp) {
        if self.refused.len() < TRANSACTIONS_MAX {
            self.refused.insert(start_ts);
        }
    }

    /// The transactions that were refused since the last call.
    pub(crate) fn take_refused(&mut self) -> BTreeSet<TimeStamp> {
        std::mem::take(&mut self.refused)
    }

    /// Notes what a transaction deletes in the whole cluster, this store included.
    pub(crate) fn note_deleted(&mut self, start_ts: TimeStamp, bytes: u64) {
        let sum = self.entry(start_ts);
        sum.deleted_bytes = sum.deleted_bytes.max(bytes);
    }

    fn entry(&mut self, start_ts: TimeStamp) -> &mut Balance {
        if self.accepted.len() >= TRANSACTIONS_MAX && !self.accepted.contains_key(&start_ts) {
            self.accepted.pop_first();
        }
        self.accepted.entry(start_ts).or_default()
    }
}
