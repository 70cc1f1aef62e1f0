//! Deletes the parts of the log that nobody needs: all of compacted records, and all but the events
//! of applied ones. Both proceed in the order of the log, and store how far they have come.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::record::position_of;
use super::tail::Tail;
use crate::core::error::Result;
use crate::core::state::keys::{EVENTS, LOG_START, Position, TRIMMED};
use crate::core::state::view::Base;
use crate::core::store::{Row, Scanner, Transaction, read};

/// The keys of the log before which the deletions are done.
#[derive(Clone, PartialEq, Message)]
struct Trimmed {
    #[prost(bytes = "bytes", tag = 1)]
    compacted: Bytes,
    #[prost(bytes = "bytes", tag = 2)]
    applied: Bytes,
}

pub(crate) struct Trimmer {
    tail: Arc<Tail>,
    /// The applied record and the compacted revision for which nothing is left to do.
    done: Option<(Position, i64)>,
}

impl Trimmer {
    pub(crate) fn new(tail: Arc<Tail>) -> Trimmer {
        Trimmer { tail, done: None }
    }

    /// Waits for one interval, and trims what was applied before it. So the other gateways have
    /// read those records.
    pub(crate) async fn step(&mut self) -> Result {
        let applied = self.tail.view().base.applied.position();
        self.tail.store.sleep(self.tail.limits.trim_interval).await;
        let bounds = (applied, self.tail.head().compacted);
        while self.done != Some(bounds) {
            match self.trim_some(bounds).await {
                Ok(true) => {}
                Ok(false) => self.done = Some(bounds),
                // Another gateway is at work.
                Err(error) if error.is_conflict() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns whether there was something to do.
    async fn trim_some(&self, (applied, compacted): (Position, i64)) -> Result<bool> {
        let txn = self.tail.begin().await?;
        // The data may have been replaced since the bounds were noted.
        let stored = Base::read(Arc::clone(&txn)).await?.applied;
        let (applied, compacted) = (applied.min(stored.position()), compacted.min(stored.revision));
        let before: Trimmed = read(&*txn, TRIMMED).await?;
        let (mut after, mut rows) = (before.clone(), Vec::new());
        let end = position_of(&*txn, compacted.max(0)).await?.min(applied).start();
        after.compacted = self.delete(&txn, (after.compacted, end), None, &mut rows).await?;
        let range = (after.applied.max(after.compacted.clone()), applied.start());
        after.applied = self.delete(&txn, range, Some(EVENTS), &mut rows).await?;
        if after == before {
            return Ok(false);
        }
        rows.insert(0, (TRIMMED, Some(after.encode_to_vec().into())));
        self.tail.space.commit_upkeep(&*txn, rows).await.map(|()| true)
    }

    /// Deletes the first keys of a range, but for one kind. Returns where the rest begins.
    async fn delete(
        &self,
        txn: &Arc<dyn Transaction>,
        (start, end): (Bytes, Bytes),
        kept: Option<u8>,
        rows: &mut Vec<Row>,
    ) -> Result<Bytes> {
        let (start, keys_max) = (start.max(LOG_START), self.tail.limits.trim_keys);
        let mut scanner = Scanner::new(txn, (start.clone(), end.clone()), keys_max as u64);
        scanner.omit_values();
        for _ in 0..keys_max {
            let Some((key, _)) = scanner.next().await? else { break };
            if Some(Position::of(&key)?.1) != kept {
                rows.push((key, None));
            }
        }
        Ok(scanner.next().await?.map_or(start.max(end), |(key, _)| key))
    }
}
