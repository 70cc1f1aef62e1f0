//! Remembers through restarts that a store has started empty, until it has been ready once.
//!
//! Its regions do not tell that. The balancers give it copies of running stores long before the
//! copies of its silent predecessor are replaced.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use admission::Readiness;
use backon::{BackoffBuilder, ExponentialBuilder};

use crate::diagnostics::Start;

/// The pauses between checks.
const PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_secs(2))
    .with_max_delay(Duration::from_secs(60))
    .without_max_times();

fn marker(data_dir: &Path) -> PathBuf {
    data_dir.join("started_empty")
}

/// What a store counts as before it has joined its cluster.
pub(crate) fn recall(data_dir: &Path) -> Start {
    if marker(data_dir).exists() { Start::Empty } else { Start::WithData }
}

pub(crate) fn remember(data_dir: &Path, log: &slog::Logger) -> Start {
    let created = File::create(marker(data_dir)).and_then(|_| File::open(data_dir)?.sync_all());
    if let Err(error) = created {
        slog::warn!(log, "cannot record that the store has started empty"; "reason" => %error);
    }
    Start::Empty
}

/// Removes the record once the store is ready, even if nobody probes it. Never returns.
pub(crate) async fn forget_when_ready(data_dir: &Path, readiness: &Readiness) {
    for pause in PAUSES.build() {
        tokio::time::sleep(pause).await;
        if recall(data_dir) == Start::Empty && readiness().await.is_ok() {
            // The next round tries again.
            let _ = fs::remove_file(marker(data_dir));
        }
    }
}
