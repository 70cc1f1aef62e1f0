//! Follows the end of the log, and holds the newest view that a gateway knows.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::Pair;
use futures::future::select;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::space::SpaceAlarm;
use super::subscriptions::Subscriptions;
use crate::core::breaks::{CheckedStore, HistoryPosition};
use crate::core::error::{Error, Result};
use crate::core::keys::LOG_END;
use crate::core::limits::Limits;
use crate::core::link::Links;
use crate::core::observed::Observed;
use crate::core::state::accounts::Accounts;
use crate::core::state::clock::Contact;
use crate::core::state::record::{Head, LogReader, Record};
use crate::core::state::view::{Base, View};
use crate::core::store::Transaction;

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A read of the log waits this long for a repair, so that clients do not notice a short one.
const REPAIR_WAIT_MAX: Duration = Duration::from_secs(1);

/// A caller of [`Tail::sync`], which is answered once the view is up to date.
pub(crate) type SyncRequest = oneshot::Sender<Result>;

/// What a transaction has found at the end of the log.
pub(crate) struct End {
    pub(crate) txn: Arc<dyn Transaction>,
    /// The contact time at which the transaction had its timestamp.
    pub(crate) stamped_by: Duration,
    /// If the view has this head afterwards, it is the last one in the transaction's snapshot.
    pub(crate) head: Head,
    /// The rows that were found, among them those of the other keys that were asked for.
    pub(crate) rows: Vec<Pair>,
}

metrics::counters! {
    pub(crate) struct Counters {
        /// Records of the log that this gateway has written.
        log_records,
        /// Batches that were executed again, because another gateway wrote their record.
        log_conflicts,
        /// Times that this gateway has asked the others for its turn to write.
        log_turns,
        /// Calls that have read the last summary of the log.
        log_checks,
        /// Writes and renewals that were sent to the gateway that writes the log.
        forwarded_writes,
        /// Records of another gateway than that of the record before.
        writer_changes,
        /// Repairs after breaks in history that this gateway has completed.
        repairs,
        /// Keys whose newest value those repairs have found lost.
        lost_values,
    }
}

/// The newest view of a gateway, and all else that its tasks share.
pub(crate) struct Tail {
    pub(crate) store: Arc<CheckedStore>,
    pub(crate) limits: Limits,
    /// The random number that identifies this gateway in the records that it writes.
    pub(crate) writer: u64,
    pub(crate) view: Observed<View>,
    /// Why the view must not be used. Only [`Tail::resume`] ends a refusal.
    pub(crate) refusal: Observed<Option<Error>>,
    /// The subscriptions advance while the view is locked, so they are never seen ahead of it.
    pub(crate) subscriptions: Mutex<Subscriptions>,
    pub(crate) checks: mpsc::UnboundedSender<SyncRequest>,
    pub(crate) catch_ups: mpsc::UnboundedSender<Vec<SyncRequest>>,
    pub(crate) contact: Mutex<Contact>,
    pub(crate) links: Links,
    /// Limits the watches that read blobs at one time, and so their memory.
    pub(crate) log_reads: Semaphore,
    /// It has a permit for each byte of `Limits::scan_window_bytes`.
    pub(crate) scan_window: Semaphore,
    pub(crate) space: SpaceAlarm,
    /// The size of the data when the quota has last refused a put, unless that alarm was disarmed.
    pub(crate) over_quota_at: Mutex<Option<u64>>,
    pub(crate) counters: Counters,
}

impl Tail {
    pub(crate) fn view(&self) -> View {
        self.view.borrow().clone()
    }

    pub(crate) fn head(&self) -> Head {
        self.view.borrow().head
    }

    pub(crate) fn accounts(&self) -> Arc<Accounts> {
        Arc::clone(&self.view.borrow().accounts)
    }

    /// Waits while a large deletion is under way.
    pub(crate) async fn await_deletion(&self) {
        self.view.wait_until(|view| !view.head.is_deleting).await;
    }

    pub(crate) fn contact_time(&self) -> Duration {
        self.contact.lock().time(self.store.now())
    }

    pub(crate) fn note_contact(&self) {
        self.contact.lock().note(self.store.now());
    }

    /// A gateway that cannot move to newer bases would hold all pushed records.
    pub(crate) fn accepts_pushes(&self) -> bool {
        let is_refusing = self.refusal.borrow().is_some();
        let view = self.view.borrow();
        let backlog = view.head.log_weight - view.base.applied.log_weight;
        !is_refusing && backlog <= 2 * self.limits.backlog_weight_max
    }

    /// The head and the position of the view, unless the gateway refuses.
    pub(crate) fn position(&self) -> Result<(Head, HistoryPosition)> {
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
            self.refusal.modify(|refusal| {
                if refusal.is_none() {
                    *refusal = Some(error.clone());
                }
            });
        }
    }

    /// Serves again. The new view shares neither records nor its cache with the old one.
    pub(crate) fn resume(&self, loaded: View) {
        self.view.modify(|view| self.replace(view, loaded));
        self.note_contact();
        self.refusal.set(None);
    }

    fn replace(&self, view: &mut View, loaded: View) {
        self.subscriptions.lock().advance(loaded.head.revision, None);
        *view = loaded;
        view.stamped_by = self.contact_time();
    }

    /// Waits while a repair is under way.
    pub(crate) async fn await_repair(&self) {
        self.refusal.wait_until(|refusal| *refusal != Some(Error::Repairing)).await;
    }

    /// Begins a transaction, and adds to the view the records of its snapshot.
    pub(crate) async fn read_end(&self, others: &[Bytes]) -> Result<End> {
        let mut has_waited = false;
        loop {
            match self.try_read_end(others).await {
                Err(Error::Repairing) if !has_waited => has_waited = true,
                outcome => return outcome,
            }
            select(pin!(self.await_repair()), self.store.sleep(REPAIR_WAIT_MAX)).await;
        }
    }

    async fn try_read_end(&self, others: &[Bytes]) -> Result<End> {
        let (known, position) = self.position()?;
        let end = self.read_after(known, position, others).await;
        end.inspect_err(|error| self.note_failure(position, error))
    }

    async fn read_after(
        &self,
        known: Head,
        position: HistoryPosition,
        others: &[Bytes],
    ) -> Result<End> {
        let txn = self.store.begin(position).await?;
        let stamped_by = self.contact_time();
        let known_summary = known.position().summary();
        let next_summary = known.next_position().summary();
        let keys = [&[known_summary.clone(), next_summary.clone()], others].concat();
        let found = txn.get(keys).await?;
        let is_known_stored = match found.iter().find(|(key, _)| *key == known_summary) {
            Some((key, value)) => Head::read(key, value.clone())? == known,
            None => false,
        };
        let has_next = found.iter().any(|(key, _)| *key == next_summary);

        // Summaries are deleted in their order, so one that exists has all its successors.
        let mut head = known;
        if !is_known_stored {
            self.reload().await?;
        } else if has_next {
            head = self.follow(&txn, known).await?;
        }
        self.note_contact();
        Ok(End { head, rows: found, txn, stamped_by })
    }

    /// Adds the stored records after `known` to the view. Returns the head of the last one added.
    async fn follow(&self, txn: &Arc<dyn Transaction>, known: Head) -> Result<Head> {
        let mut log = LogReader::new(txn, known.next_position(), LOG_END);
        let mut head = known;
        while let Some(record) = log.next().await? {
            let is_far_behind = head.log_weight - known.log_weight > self.limits.backlog_weight_max;
            if is_far_behind || !record.follows(&head) {
                self.reload().await?;
                break;
            }
            let previous = std::mem::replace(&mut head, record.head);
            self.append(&previous, record, self.contact_time());
        }
        Ok(head)
    }

    /// Starts anew, because the records after the head are too many or deleted, or because all data
    /// were replaced.
    async fn reload(&self) -> Result {
        let (known, position) = self.position()?;
        let loaded = Box::pin(View::load(&self.store, position, &self.limits)).await?;
        self.view.maybe_modify(|view| {
            let is_replaced = view.head == known && loaded.head != known;
            let is_newer = loaded.head.position() > view.head.position() || is_replaced;
            if is_newer {
                self.replace(view, loaded);
            }
            is_newer
        });
        Ok(())
    }

    /// Adds the record that follows `previous`, unless another task has done so.
    pub(crate) fn append(&self, previous: &Head, record: Arc<Record>, stamped_by: Duration) {
        self.view.maybe_modify(|view| {
            let is_next = view.head == *previous;
            if is_next {
                self.subscriptions.lock().advance(record.head.revision, Some(&record));
                view.kept.lock().follow(&record, view.loaded, self.contact_time());
                if record.head.writer != self.writer {
                    view.foreign_sequence = record.head.sequence;
                }
                if record.head.writer != previous.writer {
                    self.counters.writer_changes.increment();
                }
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
            self.sync().await?;
            // The gateway may be at a gap in a log that a repair has ended elsewhere.
            if self.head().position() < base.applied.position() {
                self.reload().await?;
            }
            Ok(base)
        };
        reading.await.inspect_err(|error| self.note_failure(position, error))
    }

    /// Moves the view to a newer base. Its content stays the same, so nobody is woken.
    pub(crate) fn rebase(&self, base: Arc<Base>) {
        self.view.maybe_modify(|view| {
            view.rebase(base, self.limits.history_weight);
            false
        });
    }

    /// Deals with an error that a newer base or view mends, so that the caller can try again.
    /// Returns any other error.
    pub(crate) async fn recover(&self, error: Error) -> Result {
        if error == Error::Repairing {
            return self.sync().await;
        }
        if error == Error::Deleting {
            self.await_deletion().await;
            return Ok(());
        }
        if !error.is_too_old() {
            return Err(error);
        }
        self.read_base().await.map(|base| self.rebase(base))
    }

    /// Like [`Tail::recover`], but also lets the caller retry a transient error after a pause.
    /// Watches and locks use this, because some clients do not repeat those calls.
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
