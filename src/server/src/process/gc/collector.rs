//! Removes old versions from the regions led here, one region after the other, in batches.
//!
//! A batch is read from a snapshot on a blocking thread; a command then deletes the versions found,
//! under latches and through the region's log. [`Pace`] decides when the next batch begins.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::metapb;
use raftstore::keys::txn_range;
use raftstore::{RegionStatus, StoreMsg};
use tokio::sync::watch;
use txn::command::Gc;
use txn::gc::garbage_tracker::LedRegion;
use txn::gc::{FoundGarbage, find_garbage};
use txn::{RegionSnapshot, TimeStamp};

use super::GcState;
use crate::counters::Counters;
use crate::diagnostics::{DiagnosticsService, led_regions, request_header};
use crate::gc_failures::{GcFailures, GcJob};
use crate::kv::txn::TxnRunner;
use crate::process::pace::{Pace, Search, run_search};

/// Check all regions every so many rounds, even if the safe point has not moved: this store may
/// lead others now.
const CHECK_ROUNDS: u32 = 5;

pub(super) struct Collector {
    pub(super) diagnostics: DiagnosticsService,
    pub(super) txn_runner: TxnRunner,
}

impl Collector {
    pub(super) fn counters(&self) -> &Counters {
        &self.diagnostics.info.kv
    }

    pub(super) fn failures(&self) -> &GcFailures {
        &self.diagnostics.info.gc_failures
    }

    /// Whether a later safe point would remove nothing here.
    pub(super) fn is_idle(&self) -> bool {
        self.diagnostics.info.gc_regions.lock().is_idle()
    }

    /// Returns only if the store has stopped.
    pub(super) async fn run(&self, mut state: watch::Receiver<GcState>, log: &slog::Logger) {
        let gc_regions = &self.diagnostics.info.gc_regions;
        let mut collected_up_to = TimeStamp::ZERO;
        let mut rounds = 0_u32;
        while state.changed().await.is_ok() {
            let safe_point = state.borrow_and_update().status.resolved;
            rounds = rounds.wrapping_add(1);
            let must_check = safe_point > collected_up_to || rounds.is_multiple_of(CHECK_ROUNDS);
            if safe_point.is_zero() || !must_check {
                continue;
            }
            let Some(status) = self.diagnostics.store_status().await else { return };
            let served = led_regions(status);
            let led = served.iter().map(|(id, status)| LedRegion {
                id: *id,
                range: txn_range(&status.region),
                state_hash: status.state_hash,
            });
            let due = gc_regions.lock().due(led, safe_point);
            collected_up_to = safe_point;
            let mut pace = Pace::new(&self.counters().future_garbage);
            self.failures().retain_regions(|id| due.iter().any(|led| led.id == id));
            for led in due {
                let job = GcJob::Collect(led.id);
                match self.scan_region(&served[&led.id], safe_point, &mut pace).await {
                    Ok(next) => {
                        self.failures().forget(job);
                        gc_regions.lock().walked(led, safe_point, next);
                    }
                    Err(reason) => {
                        slog::debug!(log, "garbage collection of a region was postponed";
                            "region_id" => led.id.get(), "reason" => &reason);
                        let reason = format!("old versions cannot be removed: {reason}");
                        self.failures().on_failure(job, Bytes::new(), reason);
                        // The next round repeats the scan.
                        collected_up_to = TimeStamp::ZERO;
                    }
                }
            }
        }
    }

    /// Scans a region and removes its old versions. Returns when the next version becomes
    /// removable, or why the scan was aborted.
    async fn scan_region(
        &self,
        status: &RegionStatus,
        safe_point: TimeStamp,
        pace: &mut Pace<'_>,
    ) -> Result<Option<TimeStamp>, String> {
        let mut rest = Some(Bytes::new());
        let mut next = None;
        while let Some(from) = rest {
            let (found, took) = self.find_garbage(status.region.clone(), from, safe_point).await?;
            self.counters().gc_pieces.increment();
            next = [next, found.next].into_iter().flatten().min();
            let search = Search { took, rows: found.records, found: found.keys.len() };
            let mut deletion = None;
            if !found.keys.is_empty() {
                self.counters().gc_keys.add(found.keys.len() as u64);
                let gc = Gc::new(safe_point, found.keys);
                deletion = Some(self.txn_runner.start_collection(request_header(status), gc).await);
            }
            pace.after_batch(search, deletion).await?;
            rest = found.rest;
        }
        pace.end_window().await.map(|()| next)
    }

    async fn find_garbage(
        &self,
        region: Arc<metapb::Region>,
        from: Bytes,
        safe_point: TimeStamp,
    ) -> Result<(FoundGarbage, Duration), String> {
        let engine = self.diagnostics.info.engine.clone();
        let search = move || {
            let view = RegionSnapshot::new(engine.snapshot(), txn_range(&region), TimeStamp::ZERO);
            find_garbage(&view, &from, safe_point)
        };
        let (found, took) = run_search(search).await?;
        found.map(|found| (found, took)).map_err(|fault| {
            let reason = format!("a search for garbage failed: {fault}");
            if let Some(router) = &self.diagnostics.store {
                // Fails only if the store has stopped.
                let _ = router.send(StoreMsg::WriteFailed { reason: reason.clone() });
            }
            reason
        })
    }
}
