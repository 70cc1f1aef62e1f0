//! Deletes expired raw values. They are invisible already, but still take space.
//!
//! In rounds, it scans the regions led here in batches, at the speed that [`Pace`] allows.
//! Expired keys are deleted by a command of the region's log that checks the expiry again when
//! applied, so a value that was overwritten meanwhile stays. A region is scanned again when its
//! next value expires, or after values with a TTL were written. So a region without TTLs costs one
//! scan for each leadership and range.
//!
//! The pause between two rounds follows the backlog, too: it is short after a round that has found
//! much, and doubles up to the setting otherwise. So a cache is cleaned evenly, not in bursts.
//!
//! A leader change, split or merge aborts the scan; the next round starts it again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engine::Engine;
use proto::ids::RegionId;
use proto::metapb;
use raft::Term;
use raftstore::command::{Mutation, Request, WriteResult};
use raftstore::keys::RawCf;
use raftstore::raw_value::UnixMs;
use raftstore::scan::{Cursor, ExpiredBatch, find_expired};
use raftstore::worker::Router;
use raftstore::{RegionError, RegionStatus, Reply, StoreMsg, WriteRequest};
use tokio::sync::oneshot;

use super::pace::{Deletion, Pace, Search, run_search, stopping};
use crate::diagnostics::{DiagnosticsService, led_regions, request_header};
use crate::wall_clock::unix_now;

/// The longest pause between two rounds is so many times the shortest.
const PAUSE_RANGE: u32 = 16;

/// Changes whenever a region may have got values with a TTL: by a write, by a merge, or by a
/// snapshot under another leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ExpiryVersion {
    term: Term,
    range_version: u64,
    expiring_writes: u64,
}

impl ExpiryVersion {
    fn of(status: &RegionStatus) -> ExpiryVersion {
        ExpiryVersion {
            term: status.raft.term,
            range_version: status.region.region_epoch.unwrap_or_default().version,
            expiring_writes: status.expiring_writes,
        }
    }
}

/// Result of the last complete scan of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ScanResult {
    /// The version at the start of the scan.
    version: ExpiryVersion,
    /// Time at which the next value expires.
    next_expiry: Option<UnixMs>,
}

impl ScanResult {
    /// Whether another scan could find expired values.
    fn is_due(&self, version: ExpiryVersion, now: UnixMs) -> bool {
        self.version != version || self.next_expiry.is_some_and(|at| at <= now)
    }
}

pub(super) struct TtlChecker {
    pub(super) diagnostics: DiagnosticsService,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) router: Router,
    pub(super) round: Duration,
}

impl TtlChecker {
    /// Returns only if the store has stopped.
    pub(super) async fn run(&self) {
        let mut scanned: BTreeMap<RegionId, ScanResult> = BTreeMap::new();
        let shortest = self.round / PAUSE_RANGE;
        let mut pause = shortest;
        loop {
            tokio::time::sleep(pause).await;
            let Some(status) = self.diagnostics.store_status().await else { return };
            let led = led_regions(status);
            scanned.retain(|id, _| led.contains_key(id));
            let mut pace = Pace::new(&self.diagnostics.info.kv.future_expiries);
            for (id, status) in led {
                let last = scanned.get(&id);
                if last.is_none_or(|last| last.is_due(ExpiryVersion::of(&status), unix_now())) {
                    // Drop the old result, so that an aborted scan is repeated.
                    scanned.remove(&id);
                    if let Ok(result) = self.scan_region(&status, &mut pace).await {
                        scanned.insert(id, result);
                    }
                }
            }
            pause = if pace.has_found_much() { shortest } else { self.round.min(2 * pause) };
        }
    }

    /// Scans a region and deletes its expired values. Fails if the scan was aborted.
    async fn scan_region(
        &self,
        status: &RegionStatus,
        pace: &mut Pace<'_>,
    ) -> Result<ScanResult, String> {
        let mut from = None;
        let mut next_expiry = None;
        loop {
            let now = unix_now();
            let (batch, took) = self.find_expired_batch(status.region.clone(), from, now).await?;
            next_expiry = [next_expiry, batch.earliest].into_iter().flatten().min();
            let search = Search { took, rows: batch.rows, found: batch.expired.len() };
            let mut deletion = None;
            if search.found > 0 {
                deletion = Some(self.delete(status, batch.expired, now)?);
            }
            pace.after_batch(search, deletion).await?;
            from = batch.rest;
            if from.is_none() {
                pace.end_window().await?;
                return Ok(ScanResult { version: ExpiryVersion::of(status), next_expiry });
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
    ) -> Result<Deletion, String> {
        let mutations =
            expired.into_iter().map(|(cf, key)| Mutation::DeleteExpired { cf, key, now }).collect();
        let request = Request::Mutate { mutations, session: None };
        let (sender, deletion) = oneshot::channel();
        let reply = Reply::new(move |outcome: Result<WriteResult, RegionError>| {
            // Fails only if the store is stopping.
            let _ = sender.send(outcome.map(drop).map_err(|error| error.to_string()));
        });
        let header = request_header(status);
        let write = StoreMsg::Write(WriteRequest { header, request, reply });
        self.router.send(write).map(|()| deletion).map_err(stopping)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_is_scanned_again_after_a_change_or_an_expiry() {
        let version = ExpiryVersion { term: Term(1), range_version: 1, expiring_writes: 7 };
        let idle = ScanResult { version, next_expiry: None };
        assert!(!idle.is_due(version, UnixMs(u64::MAX)));
        assert!(idle.is_due(ExpiryVersion { expiring_writes: 8, ..version }, UnixMs(0)));
        let waiting = ScanResult { version, next_expiry: Some(UnixMs(100)) };
        assert!(!waiting.is_due(version, UnixMs(99)));
        assert!(waiting.is_due(version, UnixMs(100)));
    }
}
