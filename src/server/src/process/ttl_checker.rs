//! Deletes expired raw values. They are invisible already, but still take space.
//!
//! In rounds, it scans the regions led here in batches, at the speed that [`Pace`] allows.
//! Expired keys are deleted by a command of the region's log that checks the expiry again when
//! applied, so a value that was overwritten meanwhile stays. [`super::upkeep`] chooses the regions,
//! so one without TTLs is never scanned.
//!
//! The pause between two rounds follows the backlog, too: it is short after a round that has found
//! much, and doubles up to the setting otherwise. So a cache is cleaned evenly, not in bursts.
//!
//! A leader change, split or merge aborts the scan; the next round starts it again.

use std::sync::Arc;
use std::time::Duration;

use engine::Engine;
use proto::metapb;
use raftstore::command::{RegionWrite, Request, WriteResult};
use raftstore::keys::RawCf;
use raftstore::raw_value::UnixMs;
use raftstore::scan::{Cursor, ExpiredBatch, find_expired};
use raftstore::summary::GarbageKind;
use raftstore::worker::Router;
use raftstore::{RegionError, RegionStatus, Reply, StoreMsg, WriteRequest};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::pace::{Deletion, Pace, Search, run_search};
use super::upkeep::{RANKING_TIME, Upkeep};
use crate::diagnostics::{DiagnosticsService, request_header};
use crate::expiry_clock::ExpiryClock;
use crate::kv::RawHolds;

/// The longest pause between two rounds is this many times the shortest.
const PAUSE_RANGE: u32 = 16;

pub(super) struct TtlChecker {
    pub(super) diagnostics: DiagnosticsService,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) router: Router,
    pub(super) raw_holds: Arc<RawHolds>,
    pub(super) clock: ExpiryClock,
    pub(super) round: Duration,
}

impl TtlChecker {
    /// Returns only if the store has stopped.
    pub(super) async fn run(&self) {
        let upkeep = Upkeep { router: self.router.clone(), kind: GarbageKind::Expiries };
        let shortest = self.round / PAUSE_RANGE;
        let mut pause = shortest;
        loop {
            tokio::time::sleep(pause).await;
            let Some(time) = self.clock.now() else { continue };
            let Some(ranking) = upkeep.rank(time.earliest.0, 0).await else { return };
            let ranked_at = Instant::now();
            let mut pace = Pace::new(&self.diagnostics.info.kv.future_expiries);
            let mut due = ranking.iter();
            while ranked_at.elapsed() < RANKING_TIME
                && let Some(status) = due.next()
            {
                // After a failure, the region is still due in the next round.
                let _ = self.scan_region(&upkeep, status, &mut pace).await;
            }
            pause = if due.next().is_some() {
                Duration::ZERO
            } else if pace.has_found_much() {
                shortest
            } else {
                (2 * pause).clamp(shortest, self.round)
            };
        }
    }

    /// Scans a region and deletes its expired values. Fails if the scan was aborted.
    async fn scan_region(
        &self,
        upkeep: &Upkeep,
        status: &RegionStatus,
        pace: &mut Pace<'_>,
    ) -> Result<(), String> {
        let mut scan = upkeep.begin_scan(status).await?;
        let mut from = None;
        loop {
            let now = self.clock.now().ok_or("the cluster's time is unknown")?.earliest;
            let (batch, took) = self.find_expired_batch(status.region.clone(), from, now).await?;
            for (expiry, rows) in batch.later {
                scan.leftovers.add(expiry.0, rows);
            }
            let search = Search { took, rows: batch.rows, found: batch.expired.len() };
            let mut deletion = None;
            if search.found > 0 {
                deletion = Some(self.delete(status, batch.expired, now));
            }
            pace.after_batch(search, deletion).await?;
            from = batch.rest;
            if from.is_none() {
                pace.end_window().await?;
                return scan.finish().await;
            }
        }
    }

    async fn find_expired_batch(
        &self,
        region: Arc<metapb::Region>,
        from: Option<Cursor>,
        now: UnixMs,
    ) -> Result<(ExpiredBatch, Duration), String> {
        let engine = self.engine.clone();
        let scan = move || find_expired(&region, from, now, engine.snapshot().as_ref());
        let (found, took) = run_search(scan).await?;
        found.map(|found| (found, took)).map_err(|error| {
            let reason = format!("a read failed: {error}");
            // Fails only if the store has stopped.
            let _ = self.router.send(StoreMsg::WriteFailed { reason: reason.clone() });
            reason
        })
    }

    /// Proposes to delete the keys that are still expired when the command is applied.
    fn delete(
        &self,
        status: &RegionStatus,
        expired: Vec<(RawCf, bytes::Bytes)>,
        now: UnixMs,
    ) -> Deletion {
        let mutations = expired
            .into_iter()
            .map(|(cf, key)| RegionWrite::DeleteExpired { cf, key, now })
            .collect();
        let request = Request::Mutate { mutations, session: None };
        let (sender, deletion) = oneshot::channel();
        let reply = Reply::new(move |outcome: Result<WriteResult, RegionError>| {
            // Fails only if the store is stopping.
            let _ = sender.send(outcome.map(drop).map_err(|error| error.to_string()));
        });
        let header = request_header(status);
        let router = self.router.clone();
        self.raw_holds.admit(request, move |request| {
            // If the store has stopped, the dropped reply fails the deletion.
            let _ = router.send(StoreMsg::Write(WriteRequest { header, request, reply }));
        });
        deletion
    }
}
