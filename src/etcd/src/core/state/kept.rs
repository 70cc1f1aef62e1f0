//! The leases that a gateway keeps, with the contact times of their last renewals.
//!
//! # Invariants
//! 1. The table has exactly the leases whose rows name its view as their keeper.
//! 2. A lease is closed before its expiry is queued, and only a record opens it again. So a renewal
//!    either prevents the expiry, or passes the log like it.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message;

use super::lease::Lease;
use super::record::Record;
use crate::core::keys;

/// The deadline of a longer lease is stored when it has not been renewed for this time. So the loss
/// of its keeper prolongs it by no more than that.
pub(crate) const KEPT_TIME_MAX: Duration = Duration::from_secs(300);

struct Kept {
    row: Lease,
    renewed_at: Duration,
    is_closed: bool,
}

#[derive(Default)]
pub(crate) struct KeptLeases(BTreeMap<i64, Kept>);

impl KeptLeases {
    pub(crate) fn len(&self) -> u64 {
        self.0.len() as u64
    }

    /// Takes the changes of a committed record.
    pub(crate) fn follow(&mut self, record: &Record, keeper: u64, now: Duration) {
        for (key, value) in &record.other_rows {
            let Some(id) = keys::lease_id(key) else { continue };
            let row = value.clone().and_then(|value| Lease::decode(value).ok());
            match row.filter(|row| row.is_kept_by(keeper)) {
                Some(row) => self.0.insert(id, Kept { row, renewed_at: now, is_closed: false }),
                None => self.0.remove(&id),
            };
        }
    }

    /// Returns the granted seconds, or `None` if the renewal has to pass the log.
    pub(crate) fn renew(&mut self, id: i64, now: Duration) -> Option<i64> {
        let kept = self.0.get_mut(&id).filter(|kept| !kept.is_closed)?;
        kept.renewed_at = kept.renewed_at.max(now);
        Some(kept.row.ttl)
    }

    /// Closes the leases that have not been renewed in time, and returns them.
    pub(crate) fn close_due(&mut self, now: Duration) -> Vec<i64> {
        let mut due = Vec::new();
        for (id, kept) in &mut self.0 {
            if now >= kept.renewed_at + kept.row.granted().min(KEPT_TIME_MAX) {
                kept.is_closed = true;
                due.push(*id);
            }
        }
        due
    }

    /// Whether a lease is closed, and `row` is not that of a later renewal.
    pub(crate) fn is_closed(&self, id: i64, row: Lease) -> bool {
        self.0.get(&id).is_some_and(|kept| kept.is_closed && kept.row == row)
    }

    pub(crate) fn time_left(&self, id: i64, now: Duration) -> Option<Duration> {
        self.0.get(&id).map(|kept| (kept.renewed_at + kept.row.granted()).saturating_sub(now))
    }
}
