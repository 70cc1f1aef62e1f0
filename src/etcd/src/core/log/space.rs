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

use super::tail::Tail;
use crate::core::error::{Error, Result};
use crate::core::store::{Row, Space, Transaction};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct SpaceAlarm(AtomicBool);

impl SpaceAlarm {
    pub(crate) fn is_raised(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Raises the alarm if a commit has found no space.
    pub(crate) fn note_failure(&self, error: &Error) {
        if *error == Error::NoSpace {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// Commits the gateway's own work. It uses the reserve only during the alarm: otherwise puts
    /// would go on while the log has space, and fill the reserve of the stores that have the rows.
    pub(crate) async fn commit_upkeep(&self, txn: &dyn Transaction, rows: Vec<Row>) -> Result {
        let space = if self.is_raised() { Space::LastReserve } else { Space::Free };
        txn.commit(rows, space).await.inspect_err(|error| self.note_failure(error))
    }

    /// Keeps the alarm up to date. Never ends.
    pub(crate) async fn probe(&self, tail: &Tail, log: &Logger) {
        let store = &tail.store;
        let mut had_space = true;
        loop {
            let timestamp = tail.view.borrow().base.txn.timestamp();
            // The reads of the log report a cluster that does not answer.
            if let Ok(has_space) = store.has_space(timestamp).await {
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
