//! Applies the log to the rows, many records in one transaction, and moves the view to newer bases.
//!
//! No request waits for this transaction. If its gateway dies, its locks lie on rows that every
//! view has in memory, and only scans meet them.
//!
//! A gateway may also take over from one that is only slow. Their transactions have the same
//! primary key, `APPLIED`, so the later one waits there and then fails with a conflict.
//!
//! Applying the log less often would save some processor time. But other gateways would then take
//! over later from one that has died, and writes may have to wait for that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;

use super::tail::Tail;
use crate::core::error::Result;
use crate::core::keys::APPLIED;
use crate::core::state::record::Head;
use crate::core::state::view::{Base, View};

const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The pause while less than `Limits::apply_weight` is waiting.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// One transaction applies this many times `Limits::apply_weight`, or one record.
const STEP_FACTOR: u64 = 4;
/// The pause while more than that is waiting for another gateway.
const BACKLOG_PAUSE: Duration = Duration::from_millis(30);
/// On a full disk, `Limits::apply_weight` is at most this.
const FULL_DISK_WEIGHT: u64 = 256 << 10;
/// A base is renewed within this part of the life time of versions, so that garbage collection need
/// not wait for it.
const LIFE_DIVISOR: u32 = 4;
/// The interval at which an idle gateway checks its base.
const IDLE_PAUSE: Duration = Duration::from_secs(2);
/// If the gateways in charge apply nothing for this long, any other does.
const TAKEOVER_TIME: Duration = Duration::from_millis(1_500);

pub(crate) struct Applier {
    tail: Arc<Tail>,
    /// A base is used one step after it was read. By then the locks of the transaction that has
    /// written it are gone, which every reader would have to resolve.
    next_base: Option<Arc<Base>>,
    /// The newest record that is known to be applied.
    applied: Head,
    /// When that last changed, or no record was waiting.
    advanced_at: Duration,
    /// When the last base was read.
    read_at: Duration,
    /// Whether this gateway has waited for the others in vain, and none has applied a record since.
    has_taken_over: bool,
}

impl Applier {
    pub(crate) fn new(tail: Arc<Tail>) -> Applier {
        let applied = tail.view().base.applied;
        let advanced_at = tail.store.now();
        Applier {
            tail,
            next_base: None,
            applied,
            advanced_at,
            read_at: advanced_at,
            has_taken_over: false,
        }
    }

    /// Waits until there is work, and does it.
    pub(crate) async fn step(&mut self) -> Result {
        self.pause().await;
        if self.may_keep_base().await == Ok(true) {
            self.advanced_at = self.tail.store.now();
            return Ok(());
        }
        let base = self.tail.read_base().await?;
        self.read_at = self.tail.store.now();
        if let Some(older) = self.next_base.replace(Arc::clone(&base)) {
            self.tail.rebase(older);
        }
        let view = self.tail.view();
        let now = self.tail.store.now();
        if self.applied != base.applied {
            self.applied = base.applied;
            self.advanced_at = now;
            self.has_taken_over = false;
        }
        if view.head == base.applied || !view.knows(&base.applied) {
            self.advanced_at = now;
            self.has_taken_over = false;
            return Ok(());
        }
        self.has_taken_over |= now - self.advanced_at >= TAKEOVER_TIME;
        if self.is_in_charge(&view) {
            self.apply(view).await?;
        }
        Ok(())
    }

    /// Whether the gateway is idle, and its base is as good as a new one. This needs no timestamp.
    async fn may_keep_base(&mut self) -> Result<bool> {
        let store = &self.tail.store;
        if self.tail.head() != self.tail.view().base.applied {
            return Ok(false);
        }
        if let Some(newer) = self.next_base.take() {
            self.tail.rebase(newer);
        }
        let (_, position) = self.tail.position()?;
        let is_young = store.now() - self.read_at < store.version_life().await / LIFE_DIVISOR;
        if !is_young || store.record_revision().await? > position.timestamp {
            return Ok(false);
        }
        // This fails if garbage collection was forced past the base, and differs during a repair.
        let base = self.tail.view().base;
        Ok(base.txn.get(vec![APPLIED]).await? == store.get_newest(position, vec![APPLIED]).await?)
    }

    /// The writer also applies the records of its predecessors, or a full backlog would stall it
    /// once for each. The gateway of the oldest record is in charge too, because it may write in
    /// turns with others, and then waits for that record.
    fn is_in_charge(&self, view: &View) -> bool {
        let Some(oldest) = view.records_after(&self.applied).next() else { return false };
        self.has_taken_over || [view.head.writer, oldest.head.writer].contains(&self.tail.writer)
    }

    /// The reserve of a full disk takes only small transactions, so there are more of them.
    fn apply_weight(&self) -> u64 {
        let usual = self.tail.limits.apply_weight;
        if self.tail.space.is_raised() { usual.min(FULL_DISK_WEIGHT) } else { usual }
    }

    /// Waits until records are due to be applied, or the base of an idle log is due for a check.
    async fn pause(&self) {
        let Tail { store, limits, view, .. } = &*self.tail;
        store.sleep(PAUSE_MIN).await;
        tokio::select! {
            biased;
            () = view.wait_until(|view| view.head != view.base.applied) => {}
            () = store.sleep(IDLE_PAUSE) => return,
        }
        // After one transaction of another gateway, the oldest record may be of this one.
        let is_piling_up = async {
            let weight = self.applied.log_weight + STEP_FACTOR * self.apply_weight();
            view.wait_until(|view| view.head.log_weight > weight).await;
            store.sleep(BACKLOG_PAUSE).await;
        };
        let is_urgent = |view: &View| {
            let is_due = view.head.log_weight >= self.applied.log_weight + self.apply_weight();
            (is_due && self.is_in_charge(view))
                || view.head.log_weight - view.base.applied.log_weight > limits.backlog_weight_max
        };
        tokio::select! {
            biased;
            () = view.wait_until(is_urgent) => {}
            () = is_piling_up => {}
            () = store.sleep(PAUSE_MAX) => {}
        }
    }

    async fn apply(&mut self, view: View) -> Result {
        // A transaction that begins after the base has no locks that concern its readers.
        let base = Base::read(self.tail.begin().await?).await?;
        if base.applied != self.applied {
            return Ok(());
        }
        let weight_max = base.applied.log_weight + STEP_FACTOR * self.apply_weight();
        let mut rows = BTreeMap::new();
        let mut last = base.applied;
        for record in view.records_after(&base.applied) {
            if record.head.log_weight > weight_max && last != base.applied {
                break;
            }
            rows.extend(record.rows());
            last = record.head;
        }
        drop(view);
        let marker = (APPLIED, Some(last.encode_to_vec().into()));
        let rows = std::iter::once(marker).chain(rows).collect();
        match self.tail.space.commit_upkeep(&*base.txn, rows).await {
            Ok(()) => {
                self.applied = last;
                self.advanced_at = self.tail.store.now();
            }
            Err(error) if error.is_conflict() => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
