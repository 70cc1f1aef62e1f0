//! Reads the records of `load` ahead, and writes them window by window. With `--txn` each batch is
//! one transaction.

use std::sync::Arc;

use bytes::Bytes;
use client::{Class, Database};
use etcd::RowProtection;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::{JoinError, JoinSet};

use super::RecordSource;
use super::bad_record;
use super::progress::Progress;
use super::records::{Record, RecordError};
use super::window::{Limits, Sequence, divide, size_bytes};
use crate::failure::Failure;
use crate::output::note;
use crate::space::Space;
use crate::write_target::{NO_EXPIRY, Put, WriteTarget};

/// The memory of the records that are read ahead. The window that is being written takes as much.
const WINDOW_BYTES: usize = 32 << 20;
/// The memory of a record beside its key and value.
const RECORD_OVERHEAD_BYTES: usize = 192;

/// A record that was read, with its room in the next window.
type Queued = (Put, OwnedSemaphorePermit);

/// Writes the records of one load.
pub(super) struct Writer {
    pub(super) db: Database,
    pub(super) space: Space,
    pub(super) protection: RowProtection,
    pub(super) limits: Limits,
    pub(super) progress: Progress,
}

impl Writer {
    /// Writes all records. Returns when all are acknowledged, or at the first error.
    pub(super) async fn feed(
        self,
        records: RecordSource,
        prefix: Bytes,
        skip_bad: bool,
        path: String,
    ) -> Result<(), Failure> {
        let (sender, mut queue) = mpsc::unbounded_channel();
        let space = self.space;
        let progress = self.progress.clone();
        let counter = self.progress.clone();
        let records = Box::new(records.inspect(move |_| counter.read_record()));
        let reading = tokio::task::spawn_blocking(move || {
            read_all(records, &sender, &prefix, space, |error| match error {
                RecordError::Bad { .. } if skip_bad => {
                    progress.skipped();
                    note(&format!("skipped: {path}: {error}"));
                    Ok(())
                }
                _ => Err(bad_record(&path, error)),
            })
        });

        let writer = Arc::new(self);
        let mut queued = Vec::new();
        // A window has what was read during the one before, so a slow input is not held back.
        while queue.recv_many(&mut queued, usize::MAX).await > 0 {
            let window = std::mem::take(&mut queued).into_iter().map(|(put, _room)| put).collect();
            writer.write_window(window).await?;
        }
        outcome_of(reading.await)
    }

    /// Returns only when all batches are written, because the next window may have the same keys.
    async fn write_window(self: &Arc<Writer>, window: Vec<Put>) -> Result<(), Failure> {
        let mut sequences = divide(window, &self.limits).into_iter();
        let mut tasks = JoinSet::new();
        loop {
            for sequence in sequences.by_ref().take(self.limits.writers - tasks.len()) {
                tasks.spawn(Arc::clone(self).write_sequence(sequence));
            }
            let Some(ended) = tasks.join_next().await else { return Ok(()) };
            outcome_of(ended)?;
        }
    }

    async fn write_sequence(self: Arc<Writer>, sequence: Sequence) -> Result<(), Failure> {
        for batch in sequence {
            self.write_batch(&batch).await?;
            let bytes: usize = batch.iter().map(size_bytes).sum();
            self.progress.written(batch.len() as u64, bytes as u64);
        }
        Ok(())
    }

    /// The outcome of a batch is unknown if its region splits while a response is missing, or if
    /// the response to its commit is lost. Writing the same values again does no harm.
    async fn write_batch(&self, batch: &[Put]) -> Result<(), Failure> {
        let started = tokio::time::Instant::now();
        loop {
            let target = WriteTarget::new(self.db.clone(), self.space, &self.protection);
            let outcome = target.put_many(batch).await;
            let has_time = started.elapsed() < self.db.timeout();
            match outcome {
                Err(Failure::Client(error)) if error.class() == Class::Undetermined && has_time => {
                }
                outcome => return outcome,
            }
        }
    }
}

fn outcome_of(task: Result<Result<(), Failure>, JoinError>) -> Result<(), Failure> {
    task.unwrap_or_else(|error| Err(Failure::Input(error.to_string())))
}

fn read_all(
    records: RecordSource,
    queue: &mpsc::UnboundedSender<Queued>,
    prefix: &[u8],
    space: Space,
    on_bad: impl Fn(&RecordError) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let room = Arc::new(Semaphore::new(WINDOW_BYTES));
    let runtime = Handle::current();
    for record in records {
        let checked = record.and_then(|record| {
            let record = Record { key: prefixed(prefix, record.key), ..record };
            if space == Space::Transactional && record.ttl_seconds > 0 {
                let reason = format!("the record has a time to live, but {NO_EXPIRY}");
                return Err(RecordError::Bad { line: record.line, reason });
            }
            record.check().map(|()| record)
        });
        let Record { key, value, ttl_seconds, .. } = match checked {
            Ok(record) => record,
            Err(error) => {
                on_bad(&error)?;
                continue;
            }
        };
        let put = Put { key, value, ttl_seconds };
        let memory_bytes = (size_bytes(&put) + RECORD_OVERHEAD_BYTES).min(WINDOW_BYTES);
        let permit = runtime.block_on(Arc::clone(&room).acquire_many_owned(memory_bytes as u32));
        if queue.send((put, permit.expect("nobody closes the semaphore"))).is_err() {
            // The writer has failed, and returns the error.
            return Ok(());
        }
    }
    Ok(())
}

fn prefixed(prefix: &[u8], key: Bytes) -> Bytes {
    // An empty key stays invalid.
    if prefix.is_empty() || key.is_empty() {
        return key;
    }
    [prefix, &key].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_leaves_an_empty_key_invalid() {
        assert_eq!(prefixed(b"p/", Bytes::from("k")), "p/k");
        assert_eq!(prefixed(b"p/", Bytes::new()), "");
    }
}
