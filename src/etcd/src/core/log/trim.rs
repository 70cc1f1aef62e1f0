//! Deletes the parts of the log that nobody needs. An applied record keeps only its history. A
//! compacted one keeps only its blobs, and frees those of the versions that it has replaced.
//! Both deletions proceed in the order of the log, and store how far they have come.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::tail::Tail;
use crate::core::error::Result;
use crate::core::keys::{BLOB, EVENTS, FREED, LOG_START, Position, ROWS, SUMMARY, TRIMMED};
use crate::core::state::record::{Head, freed_blobs, position_of};
use crate::core::state::stored::BlobId;
use crate::core::state::view::Base;
use crate::core::store::{Row, Scanner, Transaction, read};

/// The keys of the log before which the deletions are done.
#[derive(Clone, PartialEq, Message)]
struct Trimmed {
    #[prost(bytes = "bytes", tag = 1)]
    compacted: Bytes,
    #[prost(bytes = "bytes", tag = 2)]
    applied: Bytes,
    /// The last repair has begun a new log at this key. Earlier records free no blob: a row may
    /// have got it back, or the record is a late commit that never became a part of the history.
    #[prost(bytes = "bytes", tag = 3)]
    repaired: Bytes,
}

/// The row with which the trim starts anew after the repair that has written `head`.
pub(crate) fn row_after_repair(head: &Head) -> Row {
    let trimmed = Trimmed { repaired: head.position().start(), ..Trimmed::default() };
    (TRIMMED, Some(trimmed.encode_to_vec().into()))
}

pub(crate) struct Trimmer {
    tail: Arc<Tail>,
    /// The head up to which nothing is left to do.
    done: Head,
    done_at: Duration,
}

impl Trimmer {
    pub(crate) fn new(tail: Arc<Tail>) -> Trimmer {
        Trimmer { done_at: tail.store.now(), tail, done: Head::initial() }
    }

    /// Waits for one interval, and trims what was applied before it. So the other gateways have
    /// read those records.
    pub(crate) async fn step(&mut self) -> Result {
        let applied = self.tail.view().base.applied;
        self.tail.store.sleep(self.tail.limits.trim_interval).await;
        let compacted = self.tail.head().compacted;
        if !self.is_due(&applied, compacted) || self.tail.is_following() {
            return Ok(());
        }
        loop {
            match self.trim_some(applied.position(), compacted).await {
                Ok(true) => {}
                Ok(false) => break,
                // Another gateway is at work.
                Err(error) if error.is_conflict() => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        self.done = applied;
        self.done_at = self.tail.store.now();
        Ok(())
    }

    /// A few records wait, so that rare writes do not each cause another.
    fn is_due(&self, applied: &Head, compacted: i64) -> bool {
        let Tail { store, limits, .. } = &*self.tail;
        compacted != self.done.compacted
            || applied.log_weight.abs_diff(self.done.log_weight) > limits.trim_weight
            || (*applied != self.done && store.now() - self.done_at >= limits.trim_delay)
    }

    /// Returns whether there was something to do.
    async fn trim_some(&self, applied: Position, compacted: i64) -> Result<bool> {
        let txn = self.tail.begin().await?;
        // The data may have been replaced since the bounds were noted.
        let stored = Base::read(Arc::clone(&txn)).await?.applied;
        let applied = applied.min(stored.position());
        let compacted = compacted.min(stored.revision);
        let before: Trimmed = read(&*txn, TRIMMED).await?;
        let mut after = before.clone();
        let keys_max = self.tail.limits.trim_keys;
        let mut sweep = Sweep { txn: &txn, keys_max, repaired: &before.repaired, rows: Vec::new() };

        let end = position_of(&*txn, compacted.max(0)).await?.min(applied).start();
        after.compacted = sweep.delete((after.compacted, end.clone()), &[BLOB]).await?;

        // The events of the compacted revision itself stay, but nobody gets their previous values.
        // So a deletion frees its blobs although no write follows it, as on a full disk.
        if stored.may_have_blobs() {
            let next = position_of(&*txn, compacted.max(0) + 1).await?.min(applied).start();
            sweep.delete((end, next), &[BLOB, EVENTS, ROWS, SUMMARY]).await?;
        }

        // The applied records after them keep their events, for watches and old revisions.
        let range = (after.applied.max(after.compacted.clone()), applied.start());
        after.applied = sweep.delete(range, &[BLOB, EVENTS, FREED]).await?;

        let mut rows = sweep.rows;
        if after == before && rows.is_empty() {
            return Ok(false);
        }
        rows.insert(0, (TRIMMED, Some(after.encode_to_vec().into())));
        self.tail.space.commit_upkeep(&*txn, rows).await?;
        Ok(true)
    }
}

/// Collects the deletions of one transaction.
struct Sweep<'a> {
    txn: &'a Arc<dyn Transaction>,
    keys_max: usize,
    /// See [`Trimmed::repaired`].
    repaired: &'a Bytes,
    rows: Vec<Row>,
}

impl Sweep<'_> {
    /// Deletes the first parts of a range but for some kinds, and the blobs that they free. Returns
    /// where the rest begins.
    async fn delete(&mut self, (start, end): (Bytes, Bytes), kept_kinds: &[u8]) -> Result<Bytes> {
        let start = start.max(LOG_START);
        let Sweep { txn, keys_max, repaired, ref mut rows } = *self;
        let mut scanner = Scanner::new(txn, (start.clone(), end.clone()), keys_max as u64);
        scanner.omit_values();
        let mut parts = Vec::new();
        let mut lists = Vec::new();
        for _ in 0..keys_max {
            let Some((key, _)) = scanner.next().await? else { break };
            let (_, kind) = Position::of(&key)?;
            if kept_kinds.contains(&kind) {
                continue;
            }
            if kind == FREED && key >= *repaired {
                lists.push(key.clone());
            }
            parts.push(key);
        }
        let rest = scanner.next().await?.map_or(start.max(end), |(key, _)| key);

        let lists = if lists.is_empty() { Vec::new() } else { txn.get(lists).await? };
        let mut lists = BTreeMap::from_iter(lists);
        let rows_max = rows.len() + keys_max;
        for key in parts {
            if rows.len() >= rows_max {
                return Ok(key);
            }
            if let Some(list) = lists.remove(&key) {
                let freed = freed_blobs(&key, list)?.into_iter().flat_map(BlobId::keys);
                rows.extend(freed.map(|key| (key, None)));
            }
            rows.push((key, None));
        }
        Ok(rest)
    }
}
