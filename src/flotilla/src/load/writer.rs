//! The writers of `load`. Each takes records from its queue and sends them in batches, one batch at
//! a time. With `--txn` each batch is one transaction.

use bytes::Bytes;
use client::{Class, Database};
use crc32fast::hash;
use etcd::Guard;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::RecordSource;
use super::bad_record;
use super::progress::Progress;
use super::records::{Record, RecordError};
use crate::failure::Failure;
use crate::output::note;
use crate::space::Space;
use crate::write_target::{NO_EXPIRY, Put, WriteTarget};

/// Maximum size of a batch. It fits into one request even if all its keys are in one region.
const BATCH_BYTES_MAX: usize = 512 << 10;

/// Capacity of the queue of each writer.
const QUEUE_RECORDS: usize = 512;

#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) writers: usize,
    /// Maximum number of records per batch.
    pub(super) batch_records: usize,
}

/// The writers of one load. They stop when this is dropped.
pub(super) struct Writers {
    queues: Vec<mpsc::Sender<Put>>,
    tasks: JoinSet<Result<(), Failure>>,
    progress: Progress,
    space: Space,
}

impl Writers {
    pub(super) fn start(
        db: &Database,
        space: Space,
        guard: &Guard,
        limits: &Limits,
        progress: &Progress,
    ) -> Writers {
        let mut tasks = JoinSet::new();
        let mut queues = Vec::with_capacity(limits.writers);
        for _ in 0..limits.writers {
            let (queue, records) = mpsc::channel(QUEUE_RECORDS);
            queues.push(queue);
            let writer =
                Writer { db: db.clone(), space, guard: guard.clone(), progress: progress.clone() };
            tasks.spawn(writer.run(records, limits.batch_records));
        }
        Writers { queues, tasks, progress: progress.clone(), space }
    }

    /// Writes all records. Returns when all are acknowledged, or at the first error.
    pub(super) async fn feed(
        self,
        records: RecordSource,
        prefix: Bytes,
        skip_bad: bool,
        path: String,
    ) -> Result<(), Failure> {
        let Writers { queues, mut tasks, progress, space } = self;
        let reading = tokio::task::spawn_blocking(move || {
            read_all(records, &queues, &prefix, space, |error| match error {
                RecordError::Bad { .. } if skip_bad => {
                    progress.skipped();
                    note(&format!("skipped: {path}: {error}"));
                    Ok(())
                }
                _ => Err(bad_record(&path, error)),
            })
        });
        // The reader stops when a writer has ended, so it is safe to wait for the writers first.
        while let Some(ended) = tasks.join_next().await {
            ended.unwrap_or_else(|error| Err(Failure::Input(error.to_string())))?;
        }
        reading.await.unwrap_or_else(|error| Err(Failure::Input(error.to_string())))
    }
}

fn read_all(
    records: RecordSource,
    queues: &[mpsc::Sender<Put>],
    prefix: &[u8],
    space: Space,
    on_bad: impl Fn(&RecordError) -> Result<(), Failure>,
) -> Result<(), Failure> {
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
        let queue = &queues[hash(&key) as usize % queues.len()];
        if queue.blocking_send(Put { key, value, ttl_seconds }).is_err() {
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

/// The task that writes the records of one queue.
struct Writer {
    db: Database,
    space: Space,
    guard: Guard,
    progress: Progress,
}

impl Writer {
    async fn run(self, mut queue: mpsc::Receiver<Put>, records_max: usize) -> Result<(), Failure> {
        let mut waiting = Vec::with_capacity(records_max);
        loop {
            if waiting.is_empty() && queue.recv_many(&mut waiting, records_max).await == 0 {
                return Ok(());
            }
            let batch = take_batch(&mut waiting);
            self.write_batch(&batch).await?;
            let bytes: usize = batch.iter().map(size_bytes).sum();
            self.progress.written(batch.len() as u64, bytes as u64);
        }
    }

    /// The outcome of a batch is unknown if its region splits while a response is missing, or if
    /// the response to its commit is lost. Writing the same values again does no harm.
    async fn write_batch(&self, batch: &[Put]) -> Result<(), Failure> {
        let started = tokio::time::Instant::now();
        loop {
            let target = WriteTarget::new(self.db.clone(), self.space, &self.guard);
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

/// Takes the first record, and as many further ones as fit into a batch.
fn take_batch(waiting: &mut Vec<Put>) -> Vec<Put> {
    let mut count = 0;
    let mut bytes = 0;
    for put in waiting.iter() {
        bytes += size_bytes(put);
        if count > 0 && bytes > BATCH_BYTES_MAX {
            break;
        }
        count += 1;
    }
    waiting.drain(..count).collect()
}

fn size_bytes(put: &Put) -> usize {
    put.key.len() + put.value.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_spread_over_all_writers() {
        let writers = |count: u32| -> Vec<u32> {
            let mut used: Vec<u32> =
                (0..200).map(|n| hash(format!("key{n}").as_bytes()) % count).collect();
            used.sort_unstable();
            used.dedup();
            used
        };
        assert_eq!(writers(16).len(), 16);
        assert_eq!(prefixed(b"p/", Bytes::from("k")), "p/k");
        assert_eq!(prefixed(b"p/", Bytes::new()), "");
    }
}
