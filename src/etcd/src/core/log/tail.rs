//! Follows the end of the log, and holds the newest view that a gateway knows.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::select;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::record::{Head, LogReader, Record};
use crate::core::breaks::{CheckedStore, HistoryPosition};
use crate::core::error::{Error, Result};
use crate::core::limits::Limits;
use crate::core::space::SpaceAlarm;
use crate::core::state::keys::LOG_END;
use crate::core::state::view::{Base, View};
use crate::core::store::Transaction;
use crate::core::watch::subscriptions::Subscriptions;

/// Reads go on beside a commit that takes longer, as on a full disk.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(20);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A read of the log waits this long for a repair, so that clients do not notice a short one.
const REPAIR_WAIT_MAX: Duration = Duration::from_secs(1);

/// A view that was the newest at a timestamp, or later.
#[derive(Clone)]
pub(crate) struct Synced {
    pub(crate) view: View,
    pub(crate) timestamp: u64,
}

/// What a transaction has found at the end of the log.
pub(crate) struct End {
    pub(crate) txn: Arc<dyn Transaction>,
    /// The time at which the transaction had its timestamp.
    pub(crate) stamped_by: Duration,
    /// If the view has this head afterwards, it is the last one in the transaction's snapshot.
    pub(crate) head: Head,
    /// The values of the other keys that were asked for.
    pub(crate) others: Vec<Option<Bytes>>,
}

pub(crate) type SyncRequest = oneshot::Sender<Result<Arc<Synced>>>;

metrics::counters! {
    pub(crate) struct Counters {
        /// Records of the log that this gateway has written.
        log_records,
        /// Batches that were executed again, because another gateway wrote their record.
        log_conflicts,
        /// Times that this gateway has asked the others for its turn to write.
        log_turns,
        /// Repairs after breaks in history that this gateway has completed.
        repairs,
    }
}

pub(crate) struct Tail {
    pub(crate) store: Arc<CheckedStore>,
    pub(crate) limits: Limits,
    /// Tells this process from all other gateways.
    pub(crate) writer: u64,
    pub(crate) view: watch::Sender<View>,
    /// Why the view must not be used. Only [`Tail::resume`] ends a refusal.
    pub(crate) refusal: watch::Sender<Option<Error>>,
    /// They advance while the view is locked, so they are never seen ahead of it.
    pub(crate) subscriptions: Mutex<Subscriptions>,
    /// The writer holds this while it commits. A read of the end of the log would meet its lock,
    /// and need several more requests.
    pub(crate) committing: tokio::sync::Mutex<()>,
    pub(crate) syncs: mpsc::UnboundedSender<SyncRequest>,
    /// The time at which the end of the log was last read.
    pub(crate) read_at: Mutex<Duration>,
    /// Limits the watches that read the stored log at one time, and so their memory.
    pub(crate) log_reads: Semaphore,
    /// It has a permit for each byte of `Limits::scan_window_bytes`.
    pub(crate) scan_window: Semaphore,
    pub(crate) space: SpaceAlarm,
    pub(crate) counters: Counters,
}

impl Tail {
    pub(crate) fn view(&self) -> View {
        self.view.borrow().clone()
    }

    pub(crate) fn head(&self) -> Head {
        self.view.borrow().head
    }

    /// The head and the position of the view, unless the gateway refuses.
    fn position(&self) -> Result<(Head, HistoryPosition)> {
        if let Some(refusal) = self.refusal.borrow().clone() {
            return Err(refusal);
        }
        let view = self.view.borrow();
        Ok((view.head, view.history_position()))
    }

    /// Begins a transaction that continues the history of the view.
    pub(crate) async fn begin(&self) -> Result<Arc<dyn Transaction>> {
        self.store.begin(self.position()?.1).await
    }

    /// Starts to refuse if an error demands it, unless the view was loaded after `position`.
    fn note_failure(&self, position: HistoryPosition, error: &Error) {
        let view = self.view.borrow();
        if error.stops_gateway() && view.loaded <= position.timestamp {
            self.refusal.send_modify(|refusal| _ = refusal.get_or_insert_with(|| error.clone()));
        }
    }

    /// Serves again. The new view shares neither records nor its cache with the old one.
    pub(crate) fn resume(&self, loaded: View) {
        self.view.send_modify(|view| {
            self.subscriptions.lock().advance(loaded.head.revision, None);
            *view = loaded;
        });
        *self.read_at.lock() = self.store.now();
        self.refusal.send_replace(None);
    }

    /// Waits while a repair is under way.
    pub(crate) async fn await_repair(&self) {
        let mut refusals = self.refusal.subscribe();
        drop(refusals.wait_for(|refusal| *refusal != Some(Error::Repairing)).await);
    }

    /// Returns a view with every write that was acknowledged before this call.
    pub(crate) async fn sync(&self) -> Result<Arc<Synced>> {
        let (request, synced) = oneshot::channel();
        self.syncs.send(request).map_err(|_| Error::Stopped)?;
        synced.await.map_err(|_| Error::Stopped)?
    }

    /// Serves [`Tail::sync`]. All calls that wait share one read.
    pub(crate) async fn serve_syncs(&self, mut requests: mpsc::UnboundedReceiver<SyncRequest>) {
        let mut waiting = Vec::new();
        while requests.recv_many(&mut waiting, usize::MAX).await > 0 {
            if self.committing.try_lock().is_err() {
                select(pin!(self.committing.lock()), self.store.sleep(COMMIT_WAIT_MAX)).await;
            }
            waiting.extend(std::iter::from_fn(|| requests.try_recv().ok()));
            let synced = self
                .read_end(&[])
                .await
                .map(|end| Arc::new(Synced { view: self.view(), timestamp: end.txn.timestamp() }));
            for request in waiting.drain(..) {
                // The caller may have stopped waiting.
                let _ = request.send(synced.clone());
            }
        }
    }

    /// Begins a transaction, and adds to the view the records of its snapshot.
    pub(crate) async fn read_end(&self, others: &[Bytes]) -> Result<End> {
        let mut has_waited = false;
        loop {
            let attempt = async {
                let (known, position) = self.position()?;
                let end = self.read_after(known, position, others).await;
                end.inspect_err(|error| self.note_failure(position, error))
            };
            match attempt.await {
                Err(Error::Repairing) if !has_waited => has_waited = true,
                outcome => return outcome,
            }
            select(pin!(self.await_repair()), self.store.sleep(REPAIR_WAIT_MAX)).await;
        }
    }

    async fn read_after(
        &self,
        known: Head,
        position: HistoryPosition,
        others: &[Bytes],
    ) -> Result<End> {
        let txn = self.store.begin(position).await?;
        let stamped_by = self.store.now();
        let (own, next) = (known.position().summary(), known.next_position().summary());
        let found = txn.get([&[own.clone(), next.clone()], others].concat()).await?;
        let value = |key: Bytes| found.iter().find(|pair| pair.0 == key).map(|pair| pair.1.clone());
        let stored = value(own.clone()).map(|value| Head::read(&own, value)).transpose()?;
        // Summaries are deleted in their order, so one that exists has all its successors.
        let head = match (stored == Some(known), value(next)) {
            (true, None) => known,
            (true, Some(_)) => self.follow(&txn, stamped_by, known).await?,
            (false, _) => self.reload().await.map(|()| known)?,
        };
        *self.read_at.lock() = self.store.now();
        Ok(End { head, others: others.iter().cloned().map(value).collect(), txn, stamped_by })
    }

    async fn follow(
        &self,
        txn: &Arc<dyn Transaction>,
        stamped_by: Duration,
        known: Head,
    ) -> Result<Head> {
        let (mut log, mut head) = (LogReader::new(txn, known.next_position(), LOG_END), known);
        while let Some(record) = log.next().await? {
            let is_far_behind = head.log_weight - known.log_weight > self.limits.backlog_weight_max;
            if is_far_behind || !record.follows(&head) {
                return self.reload().await.map(|()| head);
            }
            let previous = std::mem::replace(&mut head, record.head);
            self.append(&previous, record, stamped_by);
        }
        Ok(head)
    }

    /// Starts anew, because the records after the head are too many or deleted, or because all data
    /// were replaced.
    async fn reload(&self) -> Result {
        let (known, position) = self.position()?;
        let loaded = Box::pin(View::load(&self.store, position, &self.limits)).await?;
        self.view.send_if_modified(|view| {
            let is_replaced = view.head == known && loaded.head != known;
            let is_newer = loaded.head.position() > view.head.position() || is_replaced;
            if is_newer {
                self.subscriptions.lock().advance(loaded.head.revision, None);
                *view = loaded;
            }
            is_newer
        });
        Ok(())
    }

    /// Adds the record that follows `previous`, unless another task has done so.
    pub(crate) fn append(&self, previous: &Head, record: Arc<Record>, stamped_by: Duration) {
        self.view.send_if_modified(|view| {
            let is_next = view.head == *previous;
            if is_next {
                self.subscriptions.lock().advance(record.head.revision, Some(&record));
                view.append(record);
                view.stamped_by = stamped_by;
            }
            is_next
        });
    }

    /// Reads a base that [`Tail::rebase`] may be given.
    pub(crate) async fn read_base(&self) -> Result<Arc<Base>> {
        let (_, position) = self.position()?;
        let reading = async {
            let base = Base::read(self.store.begin(position).await?).await?;
            // The gateway may be at a gap in a log that a repair has ended elsewhere.
            if self.sync().await?.view.head.position() < base.applied.position() {
                self.reload().await?;
            }
            Ok(base)
        };
        reading.await.inspect_err(|error| self.note_failure(position, error))
    }

    /// The content of the view stays the same, so nobody is woken.
    pub(crate) fn rebase(&self, base: Arc<Base>) {
        self.view.send_if_modified(|view| {
            view.rebase(base, self.limits.history_weight);
            false
        });
    }

    /// Returns an error, unless a newer base or view mends it.
    pub(crate) async fn recover(&self, error: Error) -> Result {
        if error == Error::Repairing {
            return self.sync().await.map(drop);
        }
        if !error.is_too_old() {
            return Err(error);
        }
        self.read_base().await.map(|base| self.rebase(base))
    }

    /// Returns an error, unless it may pass. Calls that wait use this, because some clients do not
    /// repeat them.
    pub(crate) async fn outlast(&self, error: Error) -> Result {
        match Box::pin(self.recover(error)).await {
            Err(Error::Timeout | Error::Break(_) | Error::Repairing) => {}
            Err(Error::Cluster(error)) if error.is_retryable() => {}
            outcome => return outcome,
        }
        self.store.sleep(RETRY_PAUSE).await;
        Ok(())
    }
}
