//! Threads for reads. They are started when they are needed, and end after 10 s without work, so a
//! store whose requests are short and cached has none.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use engine::reads;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};

/// The waits for the disk that are under way, numbered in the order in which they began. A wait
/// counts until its read ends or waits again, so a number that stays shows a disk that hangs.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskWaits(Arc<Mutex<WaitNumbers>>);

#[derive(Debug, Default)]
struct WaitNumbers {
    last: u64,
    under_way: BTreeSet<u64>,
}

impl DiskWaits {
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.0.lock().under_way.first().copied()
    }

    fn begin(&self) -> DiskWait {
        let WaitNumbers { last, under_way } = &mut *self.0.lock();
        *last += 1;
        under_way.insert(*last);
        DiskWait { all: self.clone(), number: *last }
    }
}

struct DiskWait {
    all: DiskWaits,
    number: u64,
}

impl Drop for DiskWait {
    fn drop(&mut self) {
        self.all.0.lock().under_way.remove(&self.number);
    }
}

pub(crate) struct ReadPool {
    waits: DiskWaits,
    /// Only the runtime's pool of blocking threads is used. It is taken when this is dropped.
    threads: Option<Runtime>,
    /// Each read that runs or waits holds a reference to this.
    reads: Arc<()>,
}

impl ReadPool {
    pub(crate) fn new(name: &str, threads_max: usize, waits: DiskWaits) -> io::Result<ReadPool> {
        let threads = Builder::new_current_thread()
            .thread_name(name)
            .max_blocking_threads(threads_max)
            .build()?;
        Ok(ReadPool { waits, threads: Some(threads), reads: Arc::default() })
    }

    /// The number of reads that run, or wait for a thread.
    pub(crate) fn accepted(&self) -> usize {
        Arc::strong_count(&self.reads) - 1
    }

    pub(crate) fn run(&self, read: impl FnOnce() + Send + 'static) {
        let waits = self.waits.clone();
        let counted = self.reads.clone();
        if let Some(threads) = &self.threads {
            threads.spawn_blocking(move || {
                let current = Cell::new(None);
                reads::observing_waits(move |_| current.set(Some(waits.begin())), read);
                drop(counted);
            });
        }
    }
}

impl Drop for ReadPool {
    fn drop(&mut self) {
        if let Some(threads) = self.threads.take() {
            // The pool may be dropped on a network thread or one of its own, which must not wait.
            threads.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use engine::mem::MemEngine;
    use engine::{Cf, Engine};

    use super::*;

    #[test]
    fn a_wait_is_listed_until_its_read_goes_on() {
        let waits = DiskWaits::default();
        let pool = ReadPool::new("test", 1, waits.clone()).unwrap();
        let step = Arc::new(Barrier::new(2));
        let step_of_read = step.clone();
        pool.run(move || {
            let engine = MemEngine::new();
            engine.miss_cache_every(1);
            for _ in 0..2 {
                engine.get(Cf::Raw, b"k").unwrap();
                step_of_read.wait();
                step_of_read.wait();
            }
        });
        for number in 1..=2 {
            step.wait();
            assert_eq!(waits.oldest(), Some(number));
            step.wait();
        }
        while pool.accepted() > 0 {
            std::thread::yield_now();
        }
        assert_eq!(waits.oldest(), None);
    }
}
