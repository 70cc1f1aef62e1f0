//! The threads for long reads and file operations: the log reader, the scanner and the installer.

use std::sync::Arc;
use std::time::SystemTime;

use engine::{Engine, reads};

use super::counters::Counters;
use super::router::Router;
use super::work_queue::WorkQueue;
use crate::apply::HashTask;
use crate::log_read::LogRead;
use crate::msg::{SplitCheck, StoreMsg};
use crate::scan;
use crate::snapshot::{ReceivedSnapshot, SnapshotFiles, SnapshotInstall, install};

pub(super) enum ScannerTask {
    /// Measure a region and choose split keys.
    Measure(SplitCheck),
    Hash(HashTask),
}

pub(super) enum InstallerTask {
    Install(Box<SnapshotInstall>),
    /// Delete a snapshot that is not needed.
    Discard(ReceivedSnapshot),
}

/// What each of the three threads needs.
#[derive(Clone)]
pub(super) struct Background {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) files: Arc<dyn SnapshotFiles>,
    pub(super) router: Router,
    pub(super) counters: Arc<Counters>,
    pub(super) log: slog::Logger,
}

impl Background {
    /// Reads old log entries, so that a cold or slow disk delays no heartbeat.
    /// The store decides whether a failed read is fatal.
    pub(super) fn read_log(self, queue: &WorkQueue<LogRead>) -> Result<(), String> {
        while let Some(read) = queue.recv() {
            // Sending fails only if the store has stopped.
            let _ = self.router.send(StoreMsg::LogRead(read.run(self.engine.as_ref())));
        }
        Ok(())
    }

    /// Reads whole regions to measure and hash them.
    pub(super) fn scan(self, queue: &WorkQueue<ScannerTask>) -> Result<(), String> {
        while let Some(task) = queue.recv() {
            let msg = reads::in_bulk(|| self.carry_out(task)).map_err(|error| error.to_string())?;
            self.counters.scans.increment();
            // Sending fails only if the store has stopped.
            let _ = self.router.send(msg);
        }
        Ok(())
    }

    fn carry_out(&self, task: ScannerTask) -> engine::Result<StoreMsg> {
        match task {
            ScannerTask::Measure(check) => {
                let snapshot = self.engine.snapshot();
                Ok(StoreMsg::SplitChecked(scan::measure(check, snapshot.as_ref())?))
            }
            ScannerTask::Hash(task) => task.run(unix_ms()),
        }
    }

    /// Installs snapshots and deletes unused ones.
    pub(super) fn install(self, queue: &WorkQueue<InstallerTask>) -> Result<(), String> {
        while let Some(task) = queue.recv() {
            match task {
                InstallerTask::Install(what) => {
                    install(self.engine.as_ref(), self.files.as_ref(), &what)
                        .map_err(|error| error.to_string())?;
                    self.counters.snapshots_installed.increment();
                    let region = what.region;
                    slog::info!(self.log, "snapshot installed"; "region_id" => region.get(),
                        "index" => what.meta.index.0, "bytes" => what.file.content_bytes);
                    // Sending fails only if the store has stopped.
                    let _ = self.router.send(StoreMsg::SnapshotInstalled { region });
                }
                InstallerTask::Discard(file) => {
                    if let Err(error) = self.files.remove(file.id) {
                        slog::warn!(self.log, "cannot delete a snapshot file";
                            "name" => %file.id, "reason" => %error);
                    }
                }
            }
        }
        Ok(())
    }
}

fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
