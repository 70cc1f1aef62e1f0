//! What a scheduler runs on: engine, snapshot files, port, clock, logger, and the source of
//! the findings of its status page.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use admission::Port;
use engine::Engine;
use engine::mem::MemEngine;
use futures::future::BoxFuture;
use raftstore::snapshot::{MemFiles, SnapshotFiles};
use security::Role;
use slog::{Logger, info, warn};

use crate::clock::{Delays, Event};

/// Returns Unix milliseconds; the clock may jump.
pub type WallClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Returns the findings as JSON, or why there are none.
pub type Doctor = Arc<
    dyn Fn(DoctorRequest) -> BoxFuture<'static, Result<serde_json::Value, String>> + Send + Sync,
>;

#[derive(Debug)]
pub struct DoctorRequest {
    /// The address at which this process reaches its own member.
    pub own_address: String,
    /// The address by which the caller says that it came; only for display.
    pub used_address: String,
    pub role: Role,
    /// The findings must be newer than the request.
    pub is_fresh: bool,
}

pub struct Environment {
    /// The member must be the only user of this engine.
    pub engine: Arc<dyn Engine>,
    /// Temporary files for snapshots received from other members.
    pub files: Arc<dyn SnapshotFiles>,
    /// Serves clients, stores and members.
    pub port: Port,
    /// The source of timestamps, and of the age of heartbeats.
    pub clock: WallClock,
    /// How long a step of most clocks must last before the cluster's time follows it.
    pub clock_delays: Delays,
    pub logger: Logger,
    /// Without a doctor, the status page has no findings.
    pub doctor: Option<Doctor>,
    /// Without it, a port of its own does not serve the API for programs.
    pub api: Option<relay::MountApi>,
}

/// The clock of the operating system.
fn system_clock() -> WallClock {
    Arc::new(|| {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    })
}

pub(super) fn log_clock_event(log: &Logger, event: Event) {
    match event {
        Event::StepIgnored { step_ms } => {
            warn!(log, "the clock differs from the cluster's time, which follows only the clocks of most stores";
                "ahead_ms" => step_ms);
        }
        Event::StepUndone => info!(log, "the clock agrees with the cluster's time again"),
        Event::StepFollowed { step_ms } => {
            warn!(log, "the cluster's time has followed a step of most clocks"; "step_ms" => step_ms);
        }
        Event::GapClosed { gap_ms } => {
            info!(log, "the cluster's time has moved from the last timestamps to the present"; "gap_ms" => gap_ms);
        }
    }
}

impl Environment {
    /// Keeps all data in memory; they are lost with the process.
    pub fn in_memory(port: impl Into<Port>, logger: Logger) -> Environment {
        let engine = Arc::new(MemEngine::new());
        let files = Arc::new(MemFiles::new());
        Environment {
            engine,
            files,
            port: port.into(),
            clock: system_clock(),
            clock_delays: Delays::default(),
            logger,
            doctor: None,
            api: None,
        }
    }

    /// Keeps the data in a directory, which is created if needed.
    ///
    /// # Errors
    /// If the directory cannot be used, or was written by a version without replication.
    #[cfg(feature = "rocksdb")]
    pub fn on_disk(
        dir: &std::path::Path,
        port: impl Into<Port>,
        logger: Logger,
    ) -> Result<Environment, crate::server::error::Error> {
        use engine::rocks::{RocksConfig, RocksEngine};
        use raftstore::snapshot::DirFiles;
        /// The scheduler's data are small.
        const MEMORY_BUDGET_BYTES: usize = 16 << 20;
        // RocksDB's own file, which earlier versions kept at the top level.
        if dir.join("CURRENT").exists() {
            return Err(crate::server::members::start::earlier_version());
        }
        let config = RocksConfig { memory_budget_bytes: MEMORY_BUDGET_BYTES, ..Default::default() };
        let engine = Arc::new(RocksEngine::open(&dir.join("db"), &config)?);
        let files = Arc::new(DirFiles::open(dir.join("snapshots"))?);
        Ok(Environment {
            engine,
            files,
            port: port.into(),
            clock: system_clock(),
            clock_delays: Delays::default(),
            logger,
            doctor: None,
            api: None,
        })
    }
}
