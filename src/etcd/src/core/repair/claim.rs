//! Lets one process at a time repair the data.
//!
//! During a repair, the row `applied` holds a claim in place of a head. No gateway can then load a
//! view, apply the log or trim it. Every transaction of the repair compares the claim and changes
//! it, so a process whose claim was taken over writes nothing more.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Pair, ScanOptions};
use prost::Message;

use crate::core::breaks::{CheckedStore, HistoryPosition};
use crate::core::error::{Error, Result, require};
use crate::core::keys::{self, APPLIED, CLAIM_TAG, TRIMMED};
use crate::core::limits::Limits;
use crate::core::state::record::Head;
use crate::core::store::{Row, Space, Transaction};

/// A repair that has nothing to write changes its claim at this interval.
const RENEW_INTERVAL: Duration = Duration::from_millis(500);
/// A claim that stays the same for this long is taken over. The time doubles with each takeover,
/// so that a repair also ends on a slow cluster.
const TAKEOVER_TIME: Duration = Duration::from_secs(2);
const DOUBLINGS_MAX: u32 = 5;

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Claim {
    /// The process that repairs; `None` if the data are not claimed.
    #[prost(uint64, optional, tag = 1)]
    pub(super) owner: Option<u64>,
    /// The timestamp of the last transaction of the repair.
    #[prost(uint64, tag = 2)]
    renewed: u64,
    #[prost(uint32, tag = 3)]
    takeovers: u32,
    /// The head that the claim has replaced, if that was readable.
    #[prost(message, optional, tag = 4)]
    applied: Option<Head>,
    /// The number of revisions that a command wants to skip.
    #[prost(int64, optional, tag = 5)]
    pub(super) by: Option<i64>,
}

impl Claim {
    pub(super) async fn read(txn: &dyn Transaction) -> Result<Claim> {
        let Some((key, value)) = txn.get(vec![APPLIED]).await?.pop() else {
            return Ok(Claim::default());
        };
        if let Some(encoded) = value.strip_prefix(CLAIM_TAG) {
            // An unreadable claim still counts, and is taken over like that of a dead process.
            let claim = Claim::decode(encoded).unwrap_or_default();
            return Ok(Claim { owner: claim.owner.or(Some(0)), ..claim });
        }
        Ok(Claim { applied: readable(Head::read(&key, value))?, ..Claim::default() })
    }

    pub(super) fn applied_head(&self) -> Head {
        self.applied.filter(Head::is_valid).unwrap_or_else(Head::initial)
    }

    pub(super) fn takeover_time(&self) -> Duration {
        TAKEOVER_TIME * 2_u32.pow(self.takeovers.min(DOUBLINGS_MAX))
    }

    pub(super) fn taken_by(self, owner: u64) -> Claim {
        let is_takeover = self.owner.is_some_and(|earlier| earlier != owner);
        let takeovers = self.takeovers.saturating_add(is_takeover.into());
        Claim { owner: Some(owner), takeovers, ..self }
    }
}

/// Returns `None` for damaged data. Data of a later release are not damaged, and stop a repair.
pub(super) fn readable<T>(decoded: Result<T>) -> Result<Option<T>> {
    match decoded {
        Err(Error::Damaged(_)) => Ok(None),
        other => other.map(Some),
    }
}

/// The rows that move an unreadable row out of the gateways' way, and keep its value.
pub(super) fn set_aside((key, value): Pair) -> [Row; 2] {
    [(keys::unreadable(&key), Some(value)), (key, None)]
}

/// The part of a range that a repair has not read yet.
pub(super) struct Unread(Option<ScanOptions>);

impl Unread {
    pub(super) fn new((start, end): (Bytes, Bytes)) -> Unread {
        Unread(Some(ScanOptions::range(start, end)))
    }
}

/// The reads and writes of the process that has the claim.
pub(super) struct Session {
    store: Arc<CheckedStore>,
    position: HistoryPosition,
    pub(super) limits: Limits,
    pub(super) claim: Claim,
    renewed_at: Duration,
}

impl Session {
    pub(super) fn new(
        store: Arc<CheckedStore>,
        position: HistoryPosition,
        limits: Limits,
        claim: Claim,
    ) -> Session {
        Session { store, position, limits, claim, renewed_at: Duration::ZERO }
    }

    /// Writes the claim. A trim that is under way conflicts, and the next one starts anew.
    pub(super) async fn start(&mut self, txn: &dyn Transaction) -> Result {
        self.commit(txn, vec![(TRIMMED, None)]).await
    }

    /// Fails with [`Error::Repairing`] if another process has taken over.
    pub(super) async fn begin(&self) -> Result<Arc<dyn Transaction>> {
        let txn = self.store.begin(self.position).await?;
        require(Claim::read(&*txn).await? == self.claim, Error::Repairing)?;
        Ok(txn)
    }

    pub(super) async fn commit(&mut self, txn: &dyn Transaction, mut rows: Vec<Row>) -> Result {
        let claim = Claim { renewed: txn.timestamp(), ..self.claim };
        rows.insert(0, (APPLIED, Some([CLAIM_TAG, &claim.encode_to_vec()].concat().into())));
        // Nothing can be deleted from a full disk before the repair has ended.
        txn.commit(rows, Space::LastReserve).await?;
        self.claim = claim;
        self.renewed_at = self.store.now();
        Ok(())
    }

    /// Writes rows. Without any, it only renews the claim when that is due.
    pub(super) async fn write(&mut self, rows: Vec<Row>) -> Result {
        if rows.is_empty() && self.store.now() - self.renewed_at < RENEW_INTERVAL {
            return Ok(());
        }
        let txn = self.begin().await?;
        self.commit(&*txn, rows).await
    }

    /// Returns a transaction for reads. The next write finds out whether the claim has held.
    pub(super) async fn snapshot(&mut self) -> Result<Arc<dyn Transaction>> {
        self.write(Vec::new()).await?;
        self.store.begin(self.position).await
    }

    pub(super) async fn next_page(&mut self, unread: &mut Unread) -> Result<Option<Vec<Pair>>> {
        let Some(rest) = unread.0.take() else { return Ok(None) };
        let limit = Some(self.limits.repair_keys as u64);
        let txn = self.snapshot().await?;
        let page = txn.scan(ScanOptions { limit, ..rest.clone() }).await?;
        unread.0 = page.next_start().map(|start| ScanOptions { start, ..rest });
        Ok(Some(page.pairs))
    }
}
