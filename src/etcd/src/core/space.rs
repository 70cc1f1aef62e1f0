//! What a gateway does while the stores have no space: etcd's alarm NOSPACE.
//!
//! A refused commit raises the alarm. A regular probe, which writes nothing, raises and clears it.
//! During the alarm, requests that add data are refused, and all other commits use the reserve of
//! the stores. They have to ask for it, because even a deletion adds a record to the log.
//!
//! # Invariants
//! 1. A record that uses the reserve has no request that adds data.
//! 2. Deletions, whose records hold the deleted values, cannot use up the part of the reserve that
//!    compacting, applying and trimming need to free the space, and renewals to keep their leases.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use slog::{Logger, info, warn};

use super::breaks::CheckedStore;
use super::error::{Error, Result};
use super::store::{Row, Space, Transaction};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct SpaceAlarm(AtomicBool);

impl SpaceAlarm {
    pub(crate) fn is_raised(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Commits rows, and raises the alarm if there is no space for them.
    pub(crate) async fn commit(
        &self,
        txn: &dyn Transaction,
        rows: Vec<Row>,
        space: Space,
    ) -> Result {
        let outcome = txn.commit(rows, space).await;
        if outcome == Err(Error::NoSpace) {
            self.0.store(true, Ordering::Relaxed);
        }
        outcome
    }

    /// Commits the gateway's own work. It uses the reserve only during the alarm: otherwise puts
    /// would go on while the log has space, and fill the reserve of the stores that have the rows.
    pub(crate) async fn commit_upkeep(&self, txn: &dyn Transaction, rows: Vec<Row>) -> Result {
        let space = if self.is_raised() { Space::LastReserve } else { Space::Free };
        self.commit(txn, rows, space).await
    }

    /// Keeps the alarm up to date. Never ends.
    pub(crate) async fn probe(&self, store: &CheckedStore, log: &Logger) {
        let mut had_space = true;
        loop {
            // The reads of the log report a cluster that does not answer.
            if let Ok(has_space) = store.has_space().await {
                self.0.store(!has_space, Ordering::Relaxed);
                match (had_space, has_space) {
                    (true, false) => warn!(log, "the stores have no space: puts are refused"),
                    (false, true) => info!(log, "the stores have space again"),
                    _ => {}
                }
                had_space = has_space;
            }
            store.sleep(PROBE_INTERVAL).await;
        }
    }
}
