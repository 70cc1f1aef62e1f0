//! What a gateway does while the stores have no space: etcd's alarm NOSPACE.
//!
//! A refused commit raises the alarm. A regular probe, which writes nothing, raises and clears it.
//! During the alarm, requests that add data are refused, and all other commits use the reserve of
//! the stores. They have to ask for it, because even a deletion adds a record to the log.
//!
//! Alarms are not stored. Each gateway derives NOSPACE from the quota and the stores' space, so the
//! alarm ends with its cause, and no call can raise one.
//!
//! # Invariants
//! 1. A record that uses the reserve has no request that adds data.
//! 2. Deletions, whose records hold the deleted values, cannot use up the part of the reserve that
//!    compacting, applying and trimming need to free the space, and renewals to keep their leases.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::core::error::{Error, Result};
use crate::core::store::{Row, Space, Transaction};

#[derive(Default)]
pub(crate) struct SpaceAlarm(AtomicBool);

impl SpaceAlarm {
    pub(crate) fn is_raised(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Raises or clears the alarm by the result of a probe.
    pub(crate) fn note_probe(&self, has_space: bool) {
        self.0.store(!has_space, Ordering::Relaxed);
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
}
