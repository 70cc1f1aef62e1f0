//! Days of garbage collection with a collector and readers that come and go, under changing
//! leaders of the scheduler.

use proto::flotillapb::gc_request::{Change, SetBarrier};
use proto::flotillapb::{GcProgress, GcRequest, GcResponse};
use proto::limits::LOGICAL_BITS;

use super::SeededRng;
use crate::core::test_leader::{HOUR_MS, Leader};

const STEP_MS: u64 = 50_000;
const LIFE_MS: u64 = 600_000;

fn gc(leader: &mut Leader, change: Option<Change>) -> GcResponse {
    leader.decide(|core, now_ms| core.gc(&GcRequest { change, ..Default::default() }, now_ms))
}

fn earlier(timestamp: u64, ms: u64) -> u64 {
    timestamp - (ms << LOGICAL_BITS)
}

#[test]
fn the_safe_point_waits_for_live_readers_and_collectors_but_not_for_expired_ones() {
    for seed in 0..2 {
        let mut rng = SeededRng::new(seed);
        let mut leader = Leader::with_stores();
        let mut term = 1;
        // The timestamps that must stay readable, and when the collector has last called.
        let mut reader = None;
        let mut target = None;
        let mut called_ms = 0;
        let mut limit = 0;
        let mut held = 0;
        let mut free = 0;
        for _ in 0..72 * HOUR_MS / STEP_MS {
            leader.pass(STEP_MS);
            if rng.below(100) == 0 {
                term += 1;
                let reports = [1, 2, 3].map(|store| leader.report(store));
                leader = Leader::start(&leader.records, term, leader.now_ms);
                reports.iter().for_each(|report| _ = leader.merge(report));
            }
            leader.decide(|core, now_ms| Ok((core.extend_timestamps(now_ms)?, ())));
            let now = leader.timestamp().unwrap();
            let is_mounted = leader.now_ms / (12 * HOUR_MS) % 2 == seed % 2;
            if is_mounted && rng.below(72) == 0 {
                let wanted = earlier(now, 3 * HOUR_MS);
                let reached = leader.decide(|core, now_ms| core.collect_up_to(wanted, now_ms));
                // The safe point may have passed the target before the collector's first call.
                target = Some(wanted.max(reached));
                called_ms = leader.now_ms;
            }
            target = target.filter(|_| leader.now_ms < called_ms + 6 * HOUR_MS);
            // A reader ends without removing its barrier.
            if rng.below(60) == 0 {
                reader = reader.xor(Some(now));
            }
            if let Some(timestamp) = reader {
                let barrier = SetBarrier { name: "reader/1".into(), timestamp, ttl_seconds: 60 };
                gc(&mut leader, Some(Change::Barrier(barrier)));
            }
            // The store that drives garbage collection reports the round that it began one step
            // ago.
            let progress = GcProgress { resolved: limit, ..Default::default() };
            let state = gc(&mut leader, Some(Change::Progress(progress)));
            limit = state.limit;
            let needed = reader.into_iter().chain(target).min();
            assert!(needed.is_none_or(|needed| state.safe_point <= needed), "seed {seed}");
            if needed.is_none() && state.barriers.is_some_and(|list| list.barriers.is_empty()) {
                assert!(limit >= earlier(now, LIFE_MS + STEP_MS), "seed {seed}");
                free += 1;
            }
            held += u32::from(limit < earlier(now, 3 * HOUR_MS));
        }
        assert!(held > 500 && free > 100, "seed {seed}: {held} steps held back, {free} free");
    }
}
