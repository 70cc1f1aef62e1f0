//! Follows the end of the log, and holds the newest view that a gateway knows.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::select;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::error::{Error, Result};
use super::keys::LOG_END;
use super::limits::Limits;
use super::record::{Head, LogReader, Record};
use super::store::{Store, Transaction};
use super::subscriptions::Subscriptions;
use super::view::{Base, View};

/// Reads go on beside a commit that takes longer, as on a full disk.
const COMMIT_WAIT_MAX: Duration = Duration::from_millis(20);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A view that was the newest at a timestamp, or later.
#[derive(Clone)]
pub(super) struct Synced {
    pub(super) view: View,
    pub(super) timestamp: u64,
}

/// What a transaction has found at the end of the log.
pub(super) struct End {
    pub(super) txn: Arc<dyn Transaction>,
    /// The time at which the transaction had its timestamp.
    pub(super) stamped_by: Duration,
    /// If the view has this head afterwards, it is the last one in the transaction's snapshot.
    pub(super) head: Head,
    /// The values of the other keys that were asked for.
    pub(super) others: Vec<Option<Bytes>>,
}

pub(super) type SyncRequest = oneshot::Sender<Result<Arc<Synced>>>;

metrics::counters! {
    pub(super) struct Counters {
        /// Records of the log that this gateway has written.
        log_records,
        /// Batches that were executed again, because another gateway wrote their record.
        log_conflicts,
        /// Times that this gateway has asked the others for its turn to write.
        log_turns,
    }
}

pub(super) struct Tail {
    pub(super) store: Arc<dyn Store>,
    pub(super) limits: Limits,
    /// Tells this process from all other gateways.
    pub(super) writer: u64,
    pub(super) view: watch::Sender<View>,
    /// They advance while the view is locked, so they are never seen ahead of it.
    pub(super) subscriptions: Mutex<Subscriptions>,
    /// The writer holds this while it commits. A read of the end of the log would meet its lock,
    /// and need several more requests.
    pub(super) committing: tokio::sync::Mutex<()>,
    pub(super) syncs: mpsc::UnboundedSender<SyncRequest>,
    /// The time at which the end of the log was last read.
    pub(super) read_at: Mutex<Duration>,
    /// Limits the watches that read the stored log at one time, and so their memory.
    pub(super) log_reads: Semaphore,
    pub(super) counters: Counters,
}

impl Tail {
    pub(super) fn view(&self) -> View {
        self.view.borrow().clone()
    }

    pub(super) fn head(&self) -> Head {
        self.view.borrow().head
    }

    /// Returns a view with every write that was acknowledged before this call.
    pub(super) async fn sync(&self) -> Result<Arc<Synced>> {
        let (request, synced) = oneshot::channel();
        self.syncs.send(request).map_err(|_| Error::Stopped)?;
        synced.await.map_err(|_| Error::Stopped)?
    }

    /// Serves [`Tail::sync`]. All calls that wait share one read.
    pub(super) async fn serve_syncs(&self, mut requests: mpsc::UnboundedReceiver<SyncRequest>) {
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
    pub(super) async fn read_end(&self, others: &[Bytes]) -> Result<End> {
        let known = self.head();
        let (txn, stamped_by) = (self.store.begin().await?, self.store.now());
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
            if is_far_behind || record.head.position() != head.next_position() {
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
        let known = self.head();
        let loaded = View::load(&*self.store, &self.limits).await?;
        self.view.send_if_modified(|view| {
            let is_replaced = view.head == known && loaded.head != known;
            let is_newer = loaded.head.sequence > view.head.sequence || is_replaced;
            if is_newer {
                self.subscriptions.lock().advance(loaded.head.revision, None);
                *view = loaded;
            }
            is_newer
        });
        Ok(())
    }

    /// Adds the record that follows `previous`, unless another task has done so.
    pub(super) fn append(&self, previous: &Head, record: Arc<Record>, stamped_by: Duration) {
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
    pub(super) async fn read_base(&self) -> Result<Arc<Base>> {
        let base = Base::read(self.store.begin().await?).await?;
        self.sync().await.map(|_| base)
    }

    /// The content of the view stays the same, so nobody is woken.
    pub(super) fn rebase(&self, base: Arc<Base>) {
        self.view.send_if_modified(|view| {
            view.rebase(base, self.limits.history_weight);
            false
        });
    }

    /// Returns an error, unless a newer base mends it.
    pub(super) async fn recover(&self, error: Error) -> Result {
        if !error.is_too_old() {
            return Err(error);
        }
        self.read_base().await.map(|base| self.rebase(base))
    }

    /// Returns an error, unless it may pass. Calls that wait use this, because some clients do not
    /// repeat them.
    pub(super) async fn outlast(&self, error: Error) -> Result {
        match Box::pin(self.recover(error)).await {
            Err(Error::Timeout) => {}
            Err(Error::Cluster(error)) if error.is_retryable() => {}
            outcome => return outcome,
        }
        self.store.sleep(RETRY_PAUSE).await;
        Ok(())
    }
}
