//! The threads of a store. No other module of this crate starts a thread or reads a clock.
//!
//! ```text
//!  Router ──▶ store loop ──┬─▶ log writer ──┐   one write and one sync for all queued log writes
//!  (clients,   (Store)     ├─▶ applier ─────┤   one engine write for all queued tasks; replies
//!   transport)    ▲        ├─▶ installer ───┤   installs snapshots, deletes files
//!                 │        ├─▶ scanner ─────┤   reads whole regions: sizes, split keys, hashes
//!                 │        ├─▶ log reader ──┤   reads old entries for followers that lag
//!                 │        └─▶ Transport, SchedulerSender (must not block)
//!                 └─────────────────────────┘   Persisted, Applied, SnapshotReady,
//!                 SnapshotInstalled, …
//! ```
//!
//! Every thread sleeps until its queue has work, and then takes everything that is in it. So
//! batches form under load, and an idle store has no extra delay. The store loop needs no thread of
//! its own: a store runs it beside its links ([`StoreLoop`]). While processors are scarce, the loop
//! lets clients' writes wait for a fuller round (`group_commit`).
//!
//! The threads keep the default scheduling policy. Linux's `SCHED_BATCH` would save task switches,
//! because a thread that wakes up would not preempt a running one. For the same reason, the store
//! would starve beside busy programs.
//!
//! # Invariants
//! 1. If too many Raft messages wait, they are dropped and counted. Nothing else is ever dropped:
//!    Raft resends messages, but no other sender does. Only the threads here wait for a queue.
//! 2. The first failure, an engine error or a panic on any thread, stops the store for good
//!    (`fatal`). From then on the store loop refuses all requests, and `on_fatal` is called once to
//!    end the process.
//! 3. Ticks follow a monotonic clock. Ticks missed during a pause are not repeated.
//!
//! # Shutdown
//! [`Worker::stop`] ends the store loop. The other threads finish the work they have; acknowledged
//! writes do not depend on it. [`Worker::drain`] transfers all leaderships before, if called.
//!
//! Tests: `worker/tests.rs`. The store and the applier are tested without threads.

#![expect(clippy::disallowed_methods, reason = "this module runs the threads and reads the clock")]

mod apply_loop;
mod background;
mod clock;
mod counters;
mod cpu_pressure;
mod fatal;
mod group_commit;
mod inbox;
mod interfaces;
mod log_writer;
mod router;
mod store_loop;
#[cfg(test)]
mod tests;
mod work_queue;

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use engine::Engine;

pub use apply_loop::PREFETCH_THREADS;
pub use clock::Clock;
pub use counters::{Counters, Histograms};
pub use interfaces::{SchedulerSender, SnapshotDone, StartRead, StoreEnvironment, Transport};
pub use router::{Router, SendError};
pub use store_loop::StoreLoop;
pub use work_queue::{WorkQueue, WorkSender};

use self::fatal::Fatal;
use self::store_loop::{Progress, Queues};
use crate::apply::Applier;
use crate::local_reader::LocalReader;
use crate::msg::StoreMsg;
use crate::raw_changes::ChangeNotes;
use crate::snapshot::SnapshotFiles;
use crate::store::Store;

pub struct StoreParts {
    pub store: Store,
    pub engine: Arc<dyn Engine>,
    /// Storage for received snapshots.
    pub files: Arc<dyn SnapshotFiles>,
    /// The store's clock. Readers by lease must use the same one.
    pub clock: Clock,
    /// Time between ticks.
    pub tick: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerOptions {
    /// Added to every sync of the log, to simulate a slow disk.
    pub log_sync_delay: Option<Duration>,
    /// Bytes of entries in Raft messages that wait for the store loop; further messages are
    /// dropped.
    pub raft_bytes_queued_max: usize,
    /// Memory for the notes of changed raw keys.
    pub change_notes_bytes_max: usize,
}

impl Default for WorkerOptions {
    fn default() -> WorkerOptions {
        WorkerOptions {
            log_sync_delay: None,
            raft_bytes_queued_max: 256 << 20,
            change_notes_bytes_max: 0,
        }
    }
}

/// The running threads of one store.
pub struct Worker {
    router: Router,
    reader: LocalReader,
    change_notes: ChangeNotes,
    drained: WorkQueue<()>,
    threads: Vec<JoinHandle<()>>,
}

impl Worker {
    /// Starts the threads. The store does nothing until the caller runs the returned loop.
    ///
    /// # Errors
    /// If the operating system cannot create a thread. Those already started end by themselves.
    pub fn start(
        parts: StoreParts,
        environment: StoreEnvironment,
        options: WorkerOptions,
    ) -> io::Result<(Worker, StoreLoop)> {
        let StoreParts { store, engine, files, clock, tick } = parts;
        let StoreEnvironment { transport, placement, start_read, on_fatal, log } = environment;
        let counters = Arc::new(Counters::default());
        let (drained_sender, drained) = WorkQueue::unbounded();
        let router = Router::new(options.raft_bytes_queued_max, counters.clone());
        let fatal = Fatal::new(router.clone(), on_fatal, log.clone());
        let reader = store.local_reader();
        let change_notes = ChangeNotes::new(options.change_notes_bytes_max);

        let (log_write, log_writes) = WorkQueue::unbounded();
        let (log_read, log_reads) = WorkQueue::unbounded();
        let (apply, tasks) = WorkQueue::unbounded();
        let (install, installs) = WorkQueue::unbounded();
        let (scan, scans) = WorkQueue::unbounded();
        let queues = Queues { log: log_write, log_read, apply, install, scan: scan.clone() };
        let writer = log_writer::LogWriter {
            engine: engine.clone(),
            router: router.clone(),
            counters: counters.clone(),
            delay: options.log_sync_delay,
        };
        let applier = apply_loop::ApplyLoop {
            applier: Applier::new(engine.clone())
                .with_change_notes(change_notes.clone())
                .with_change_index(reader.change_index().clone()),
            engine: engine.clone(),
            start_read,
            scans: scan,
            router: router.clone(),
            counters: counters.clone(),
        };
        let scanner = background::Background {
            engine,
            files,
            router: router.clone(),
            counters: counters.clone(),
            log,
        };
        let log_reader = scanner.clone();
        let installer = scanner.clone();
        let store_loop = StoreLoop {
            store,
            clock,
            tick,
            queues,
            transport,
            placement,
            router: router.clone(),
            counters,
            drained: drained_sender,
            fatal: fatal.clone(),
            progress: Progress::new(clock.now() + tick),
        };
        let threads = vec![
            spawn("log-writer", &fatal, move || writer.run(&log_writes))?,
            spawn("log-reader", &fatal, move || log_reader.read_log(&log_reads))?,
            spawn("applier", &fatal, move || applier.run(&tasks))?,
            spawn("installer", &fatal, move || installer.install(&installs))?,
            spawn("scanner", &fatal, move || scanner.scan(&scans))?,
        ];
        Ok((Worker { router, reader, change_notes, drained, threads }, store_loop))
    }

    pub fn router(&self) -> Router {
        self.router.clone()
    }

    pub fn reader(&self) -> LocalReader {
        self.reader.clone()
    }

    pub fn change_notes(&self) -> ChangeNotes {
        self.change_notes.clone()
    }

    /// Transfers all leaderships and waits until none is left, at most for `timeout`. Returns
    /// whether none is left.
    pub fn drain(&self, timeout: Duration) -> bool {
        self.router.send(StoreMsg::Drain).is_ok() && self.drained.recv_timeout(timeout).is_ok()
    }

    /// Ends the store loop and all threads, and waits for them: it must not be called on the thread
    /// that runs the loop. Writes that it has not taken are refused; other pending requests are
    /// answered with `StaleCommand`.
    pub fn stop(self) {
        self.router.stop();
        for thread in self.threads {
            // The thread itself has reported a panic.
            let _ = thread.join();
        }
    }
}

/// Starts a thread. An error or a panic in it stops the store.
fn spawn(
    name: &'static str,
    fatal: &Fatal,
    run: impl FnOnce() -> Result<(), String> + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let fatal = fatal.clone();
    thread::Builder::new().name(name.to_owned()).spawn(move || fatal.watch(name, run).unwrap_or(()))
}
