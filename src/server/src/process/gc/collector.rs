//! Removes old versions from the regions led here, one region after the other, in batches.
//! [`crate::process::upkeep`] chooses the regions.
//!
//! A batch is read from a snapshot on a blocking thread; a command then deletes the versions found,
//! under latches and through the region's log. [`Pace`] decides when the next batch begins.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::metapb;
use raftstore::keys::txn_range;
use raftstore::summary::GarbageKind;
use raftstore::{RegionStatus, StoreMsg};
use tokio::sync::watch;
use tokio::time::Instant;
use txn::command::Gc;
use txn::gc::{FoundGarbage, find_garbage};
use txn::{RegionSnapshot, TimeStamp};

use super::GcState;
use crate::counters::Counters;
use crate::diagnostics::{DiagnosticsService, request_header};
use crate::gc_failures::{GcFailures, GcJob};
use crate::kv::txn::TxnRunner;
use crate::process::pace::{Pace, Search, run_search};
use crate::process::upkeep::{RANKING_TIME, Upkeep};

/// All regions are checked once in this many rounds, even if the safe point has not moved: this
/// store may lead other regions now.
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

    /// Returns only if the store has stopped.
    pub(super) async fn run(&self, mut state: watch::Receiver<GcState>, log: &slog::Logger) {
        let Some(router) = self.diagnostics.store.clone() else { return };
        let upkeep = Upkeep { router, kind: GarbageKind::Versions };
        let mut last_finished = None;
        let mut rounds = 0_u32;
        while state.changed().await.is_ok() {
            let GcState { status, requested, .. } = *state.borrow_and_update();
            let safe_point = status.resolved;
            let task = Some((safe_point, requested));
            rounds = rounds.wrapping_add(1);
            if last_finished == task && !rounds.is_multiple_of(CHECK_ROUNDS) {
                continue;
            }
            let thorough_before = requested.min(safe_point).get().saturating_add(1);
            let Some(ranking) = upkeep.rank(safe_point.get(), thorough_before).await else {
                return;
            };
            let ranked_at = Instant::now();
            let is_finished = self.collect(&upkeep, &ranking, safe_point, log).await;
            last_finished = task.filter(|_| is_finished);
            if ranked_at.elapsed() >= RANKING_TIME {
                state.mark_changed();
            }
        }
    }

    /// Collects regions until it is time to rank them again. Returns whether all are done.
    async fn collect(
        &self,
        upkeep: &Upkeep,
        due: &[RegionStatus],
        safe_point: TimeStamp,
        log: &slog::Logger,
    ) -> bool {
        let began = Instant::now();
        let mut pace = Pace::new(&self.counters().future_garbage);
        self.failures().retain_regions(|id| due.iter().any(|status| status.region.id == id.get()));
        let mut is_finished = true;
        for status in due {
            if began.elapsed() >= RANKING_TIME {
                return false;
            }
            let job = GcJob::Collect(status.region.id.into());
            match self.scan_region(upkeep, status, safe_point, &mut pace).await {
                Ok(()) => self.failures().forget(job),
                Err(reason) => {
                    slog::debug!(log, "garbage collection of a region was postponed";
                        "region_id" => status.region.id, "reason" => &reason);
                    let reason = format!("old versions cannot be removed: {reason}");
                    self.failures().on_failure(job, Bytes::new(), reason);
                    is_finished = false;
                }
            }
        }
        is_finished
    }

    /// Scans a region and removes its old versions. Fails if the scan was aborted.
    async fn scan_region(
        &self,
        upkeep: &Upkeep,
        status: &RegionStatus,
        safe_point: TimeStamp,
        pace: &mut Pace<'_>,
    ) -> Result<(), String> {
        let mut scan = upkeep.begin_scan(status).await?;
        let mut rest = Some(Bytes::new());
        while let Some(from) = rest {
            let (found, took) = self.find_garbage(status.region.clone(), from, safe_point).await?;
            self.counters().gc_pieces.increment();
            scan.newest_commit = scan.newest_commit.max(found.newest.get());
            for later in found.later {
                scan.leftovers.add(later.get(), 1);
            }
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
        pace.end_window().await?;
        scan.finish().await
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
