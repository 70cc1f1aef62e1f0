//! The thread that makes the log durable.
//!
//! While a sync is running, the store loop continues and its log writes queue up. The next round
//! merges all of them into one batch and one sync. The thread waits only for the queue, so an idle
//! log writer starts as soon as a write arrives.

use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::Engine;

use super::counters::Counters;
use super::router::Router;
use super::work_queue::WorkQueue;
use crate::msg::{LogWrite, StoreMsg};

/// Approximate limit of a merged batch, so that its first writes do not wait for too many others.
const BATCH_BYTES_MAX: usize = 8 << 20;

pub(super) struct LogWriter {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) router: Router,
    pub(super) counters: Arc<Counters>,
    pub(super) delay: Option<Duration>,
}

impl LogWriter {
    pub(super) fn run(self, writes: &WorkQueue<LogWrite>) -> Result<(), String> {
        let mut last_number = 0;
        while let Some(first) = writes.recv() {
            self.counters.histograms.log_queue.record(1 + writes.depth() as u64);
            let LogWrite { mut number, mut batch, mut sync } = first;
            assert!(number > last_number, "log writes come in order");
            let mut merged = 1;
            while batch.size_bytes() < BATCH_BYTES_MAX
                && let Some(mut next) = writes.try_recv()
            {
                assert!(next.number > number, "log writes come in order");
                number = next.number;
                sync |= next.sync;
                batch.append(&mut next.batch);
                merged += 1;
            }
            let bytes = batch.size_bytes();
            self.engine.write(&batch).map_err(|error| format!("log write: {error}"))?;
            if sync {
                let started = Instant::now();
                self.engine.sync().map_err(|error| format!("log sync: {error}"))?;
                if let Some(delay) = self.delay {
                    std::thread::sleep(delay);
                }
                self.counters.histograms.log_sync.record_duration(started.elapsed());
                self.counters.log_syncs.increment();
            }
            self.counters.log_writes.add(merged);
            self.counters.log_batches.increment();
            self.counters.log_bytes.add(bytes as u64);
            last_number = number;
            // Sending fails only if the store has stopped. The write is durable in any case.
            let _ = self.router.send(StoreMsg::Persisted { number });
        }
        Ok(())
    }
}
