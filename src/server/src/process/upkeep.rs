//! What the expiry of raw values and garbage collection have in common: they scan the led regions
//! whose summaries show enough garbage, the worst first, and record what each scan has left.
//!
//! The record goes through the region's log ([`raftstore::summary`]). So neither a restart nor a
//! new leader causes a scan.

use std::cmp::Reverse;
use std::time::Duration;

use raftstore::summary::{Garbage, GarbageKind, Leftovers, ScanMark, ScanResult};
use raftstore::worker::Router;
use raftstore::{RegionFilter, RegionStatus, StoreMsg};

use crate::backend::raft::ask_store;
use crate::diagnostics::{led_regions, request_header, store_status};

/// After this time the regions are ranked again, so that a busy one does not wait for all others.
pub(super) const RANKING_TIME: Duration = Duration::from_secs(10);

/// The scans of one kind of garbage on a store.
pub(super) struct Upkeep {
    pub(super) router: Router,
    pub(super) kind: GarbageKind,
}

impl Upkeep {
    /// The regions led here that are due for a scan at the time `now`, the worst first. Garbage
    /// from before `thorough_before` is due however little it is, but none that is later than
    /// `now`. Returns `None` if the store has stopped.
    pub(super) async fn rank(&self, now: u64, thorough_before: u64) -> Option<Vec<RegionStatus>> {
        let with_garbage = RegionFilter::LedWithGarbage { kind: self.kind, now };
        let led = led_regions(store_status(&self.router, with_garbage).await?);
        let mut due = Vec::new();
        for status in led.into_values() {
            let Some(summary) = status.summary else { continue };
            let garbage = summary.garbage(self.kind);
            if let Some(priority) = self.priority(garbage, &status, now, thorough_before) {
                due.push((priority, status));
            }
        }
        due.sort_by_key(|(priority, _)| Reverse(*priority));
        Some(due.into_iter().map(|(_, status)| status).collect())
    }

    fn priority(
        &self,
        garbage: Garbage,
        status: &RegionStatus,
        now: u64,
        thorough_before: u64,
    ) -> Option<u64> {
        let is_requested = garbage.earliest().is_some_and(|earliest| earliest < thorough_before);
        let priority = garbage.priority(self.kind, now, self.rows_to_scan(status));
        priority.or(is_requested.then_some(0))
    }

    /// Returns `None` until the size of the region has been measured.
    fn rows_to_scan(&self, status: &RegionStatus) -> Option<u64> {
        status
            .is_measured
            .then(|| self.kind.rows_to_scan(status.approximate_keys, status.approximate_bytes))
    }

    /// Begins the scan of a region, which must read nothing before this has returned.
    pub(super) async fn begin_scan<'a>(
        &'a self,
        status: &'a RegionStatus,
    ) -> Result<Scan<'a>, String> {
        let id = getrandom::u64().map_err(|error| error.to_string())?;
        let leftovers = Leftovers::new(self.rows_to_scan(status));
        self.mark(status, ScanMark { kind: self.kind, scan_id: id, result: None }).await?;
        Ok(Scan { upkeep: self, status, id, leftovers, newest_commit: 0 })
    }

    async fn mark(&self, status: &RegionStatus, mark: ScanMark) -> Result<(), String> {
        let header = request_header(status);
        let applied = ask_store(&self.router, |reply| StoreMsg::MarkScan { header, mark, reply });
        applied.await.map(drop).map_err(|error| error.to_string())
    }
}

/// A scan under way. If it is dropped, the region stays due.
pub(super) struct Scan<'a> {
    upkeep: &'a Upkeep,
    status: &'a RegionStatus,
    id: u64,
    pub(super) leftovers: Leftovers,
    /// The newest write record that a scan of versions has seen.
    pub(super) newest_commit: u64,
}

impl Scan<'_> {
    /// Records that the whole region was read, and that all garbage that was found is gone. Fails
    /// if the region has another leader or range by now.
    pub(super) async fn finish(self) -> Result<(), String> {
        let result =
            ScanResult { left: self.leftovers.finish(), newest_commit: self.newest_commit };
        let mark = ScanMark { kind: self.upkeep.kind, scan_id: self.id, result: Some(result) };
        self.upkeep.mark(self.status, mark).await
    }
}
