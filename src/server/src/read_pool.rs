//! Threads for reads. They are started when they are needed, and end after 10 s without work, so a
//! store whose requests are short and cached has none.

use std::io;
use std::sync::Arc;

use tokio::runtime::{Builder, Runtime};

pub(crate) struct ReadPool {
    /// Only the runtime's pool of blocking threads is used. It is taken when this is dropped.
    threads: Option<Runtime>,
    /// Each read that runs or waits holds a reference to this.
    reads: Arc<()>,
}

impl ReadPool {
    pub(crate) fn new(name: &str, threads_max: usize) -> io::Result<ReadPool> {
        let threads = Builder::new_current_thread()
            .thread_name(name)
            .max_blocking_threads(threads_max)
            .build()?;
        Ok(ReadPool { threads: Some(threads), reads: Arc::default() })
    }

    /// The number of reads that run, or wait for a thread.
    pub(crate) fn accepted(&self) -> usize {
        Arc::strong_count(&self.reads) - 1
    }

    pub(crate) fn run(&self, read: impl FnOnce() + Send + 'static) {
        let counted = self.reads.clone();
        if let Some(threads) = &self.threads {
            threads.spawn_blocking(move || {
                read();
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
