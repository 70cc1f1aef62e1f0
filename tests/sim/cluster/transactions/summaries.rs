//! Scans regions as upkeep does, which lowers their summaries, and compares summaries with the
//! data.
//!
//! A scan here removes nothing: the collector does that. It begins after some of the writes.

use bytes::Bytes;
use engine::{Cf, Engine};
use raftstore::Reply;
use raftstore::keys::{Key, txn_range};
use raftstore::msg::{RequestHeader, StoreMsg};
use raftstore::summary::{GarbageKind, Leftovers, ScanMark, ScanResult, Summary};
use txn::gc::find_garbage;
use txn::{RegionSnapshot, TimeStamp};

use crate::cluster::Cluster;
use crate::event::StoreEvent;
use crate::invariants::Failure;
use crate::invariants::disks::{is_tombstone, region_states};
use crate::process::StoreReply;
use crate::time::Nanos;
use crate::txn::node::{TxnEvent, TxnStoreReply};

const SCAN_PER_MILLE: u64 = 30;
const SCAN_TIME_MAX: Nanos = Nanos::millis(300);

impl Cluster {
    pub(super) fn sometimes_begin_scan(&mut self, store: usize, header: &RequestHeader) {
        if !self.txns.working || !self.txns.rng.chance(SCAN_PER_MILLE) {
            return;
        }
        let scan_id = self.calls.next_number();
        let mark = ScanMark { kind: GarbageKind::Versions, scan_id, result: None };
        let begun = TxnStoreReply::ScanBegun(header.clone(), mark);
        let reply_sender = self.processes[store].reply_sender();
        let reply = Reply::new(move |applied| {
            if applied.is_ok() {
                let _ = reply_sender.send(StoreReply::Txn(begun));
            }
        });
        self.handle_msg(store, StoreMsg::MarkScan { header: header.clone(), mark, reply });
    }

    /// Reads the region at once, and records the result later.
    pub(super) fn scan(&mut self, store: usize, header: RequestHeader, mark: ScanMark) {
        let Some(status) = self.status(store, header.region.get()) else { return };
        let snapshot = self.processes[store].engine.snapshot();
        let view = RegionSnapshot::new(snapshot, txn_range(&status.region), TimeStamp::ZERO);
        let Ok(result) = scan_result(&view) else { return };
        let end = TxnEvent::EndScan(header, ScanMark { result: Some(result), ..mark });
        let delay = self.txns.rng.span(Nanos::ZERO, SCAN_TIME_MAX);
        self.schedule(store, delay, StoreEvent::Txn(Box::new(end)));
    }

    pub(super) fn end_scan(&mut self, store: usize, header: RequestHeader, mark: ScanMark) {
        self.handle_msg(store, StoreMsg::MarkScan { header, mark, reply: Reply::ignored() });
    }

    /// No summary on a store's disk understates the newest commit or the garbage of its region.
    pub(in crate::cluster) fn check_summaries(&self, store: usize) -> Result<(), Failure> {
        let engine = &self.processes[store].engine;
        for (id, state) in region_states(engine.as_ref()) {
            let record = engine.get(Cf::Raft, &Key::ApplyState(id.into()).encode()).ok().flatten();
            let Some((_, summary)) = record.as_deref().and_then(Summary::decode_with_state) else {
                continue;
            };
            let has_whole_data = !is_tombstone(&state) && self.pending_snapshot(store, id) == 0;
            let Some(region) = state.region.filter(|_| has_whole_data) else { continue };
            let view = RegionSnapshot::new(engine.snapshot(), txn_range(&region), TimeStamp::ZERO);
            let Ok(found) = scan_result(&view) else { continue };
            let earliest =
                |garbage: raftstore::summary::Garbage| garbage.earliest().unwrap_or(u64::MAX);
            if found.newest_commit > summary.newest_commit
                || earliest(found.left) < earliest(summary.versions)
            {
                let what =
                    format!("region {id} on store {} has {found:?}, but {summary:?}", store + 1);
                return Err(Failure::new("I12 a summary never understates", what));
            }
        }
        Ok(())
    }
}

fn scan_result(view: &RegionSnapshot) -> Result<ScanResult, txn::Error> {
    let mut leftovers = Leftovers::new(None);
    let mut newest_commit = 0;
    let mut rest = Some(Bytes::new());
    while let Some(from) = rest {
        let found = find_garbage(view, &from, TimeStamp::ZERO)?;
        newest_commit = newest_commit.max(found.newest.get());
        found.later.iter().for_each(|time| leftovers.add(time.get(), 1));
        rest = found.rest;
    }
    Ok(ScanResult { left: leftovers.finish(), newest_commit })
}
