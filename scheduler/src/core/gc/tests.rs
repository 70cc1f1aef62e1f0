//! The safe point, its barriers, and the progress that the collecting store reports.

use proto::pdpb;

use super::*;
use crate::core::Config;

const NOW: u64 = 1_700_000_000_000;
const LIFE_MS: u64 = 600_000;

fn at(ms: u64) -> u64 {
    ms << LOGICAL_BITS
}

fn core() -> Scheduler {
    let (mut core, change) = Scheduler::open(Config::default(), Vec::new(), 7, NOW).unwrap();
    core.apply(change, NOW);
    core.timestamp(1, NOW).unwrap();
    core
}

fn advance(core: &mut Scheduler, wanted: u64, now_ms: u64) -> u64 {
    let (change, reached) = core.update_safe_point(wanted, now_ms).unwrap();
    core.apply(change, now_ms);
    assert_eq!(core.safe_point(), reached);
    reached
}

/// Returns whether the barrier was granted.
fn barrier(core: &mut Scheduler, name: &str, timestamp: u64, ttl_seconds: i64) -> bool {
    let (change, granted) = core.set_barrier(name.as_bytes(), timestamp, ttl_seconds, NOW).unwrap();
    core.apply(change, NOW);
    granted
}

#[test]
fn the_safe_point_follows_the_life_time_and_never_goes_back() {
    let mut core = core();
    assert_eq!(core.safe_point_limit(NOW), at(NOW - LIFE_MS));
    assert_eq!(advance(&mut core, at(NOW - LIFE_MS), NOW), at(NOW - LIFE_MS));
    assert_eq!(advance(&mut core, 5, NOW), at(NOW - LIFE_MS), "never back");
    let jumped_back = core.safe_point_limit(NOW - 50_000);
    assert_eq!(jumped_back, core.safe_point(), "the clock jumped back");
}

/// Timestamps go on from where they were, far ahead of the clock, and the safe point follows them.
#[test]
fn the_safe_point_advances_after_a_clock_that_ran_ahead_was_set_back() {
    let mut core = core();
    let newest_ms = |core: &mut Scheduler, now_ms| {
        let change = core.extend_timestamps(now_ms).unwrap();
        core.apply(change, now_ms);
        core.timestamp(1, now_ms).unwrap().physical_ms
    };
    let week_ms = 7 * 24 * 3_600_000;
    let ahead_ms = newest_ms(&mut core, NOW + week_ms);
    let limit = core.safe_point_limit(NOW + week_ms);
    assert_eq!(advance(&mut core, limit, NOW + week_ms), at(ahead_ms - LIFE_MS));
    let mut later_ms = 0;
    for second in 0..100 {
        later_ms = newest_ms(&mut core, NOW + second * 1000);
    }
    assert!(later_ms > ahead_ms + 40_000);
    assert_eq!(core.safe_point_limit(NOW + 99_000), at(later_ms - LIFE_MS));
}

#[test]
fn the_safe_point_stays_below_the_newest_timestamp() {
    let mut core = core();
    let later = NOW + 3 * LIFE_MS;
    let limit = core.safe_point_limit(later);
    assert_eq!(limit, at(NOW), "the only timestamp there is");
    assert_eq!(advance(&mut core, limit, later), limit, "the GC leader may reach the limit");
}

#[test]
fn a_safe_point_in_the_future_is_refused() {
    let mut core = core();
    let refusal = core.update_safe_point(at(NOW + 60_000), NOW).unwrap_err();
    assert!(refusal.to_string().contains("safe_point"), "{refusal}");
    assert_eq!(core.safe_point(), 0);
}

#[test]
fn a_barrier_holds_until_it_expires_or_is_taken_back() {
    let mut core = core();
    let early = at(NOW - 900_000);
    let late = at(NOW - LIFE_MS);
    assert!(barrier(&mut core, "dump", early, 60));
    assert!(barrier(&mut core, "other", late, i64::MAX));
    assert_eq!(core.safe_point_limit(NOW), early);
    assert_eq!(advance(&mut core, late, NOW), early, "as far as the barrier");
    assert_eq!(core.safe_point_limit(NOW + 59_999), early);
    assert_eq!(core.safe_point_limit(NOW + 60_000), late, "expired; the other one holds");
    barrier(&mut core, "other", 0, 0);
    assert_eq!(core.barriers(NOW).barriers.len(), 1);
    assert_eq!(core.safe_point_limit(NOW + 60_000), at(NOW + 60_000 - LIFE_MS));
}

#[test]
fn a_barrier_below_the_safe_point_is_refused() {
    let mut core = core();
    let reached = advance(&mut core, at(NOW - LIFE_MS), NOW);
    assert!(!barrier(&mut core, "slow", reached - 1, 60));
    assert!(core.barriers(NOW).barriers.is_empty());
    assert!(barrier(&mut core, "slow", reached, 60), "at the safe point is early enough");
}

#[test]
fn names_and_numbers_have_limits() {
    let mut core = core();
    for name in [vec![], vec![b'n'; BARRIER_NAME_BYTES_MAX + 1], vec![0xff]] {
        let refusal = core.set_barrier(&name, 1, 1, NOW).unwrap_err();
        assert!(refusal.to_string().contains("service_id"), "{refusal}");
    }
    for number in 0..BARRIERS_MAX {
        barrier(&mut core, &format!("b{number}"), 1, 1);
    }
    let error = core.set_barrier(b"one more", 1, 1, NOW).unwrap_err();
    assert!(error.to_string().contains("barriers already"), "{error}");
    assert!(core.set_barrier(b"one more", 1, 1, NOW + 1000).is_ok(), "the others have expired");
}

#[test]
fn barriers_and_safe_point_outlive_a_restart() {
    let mut core = core();
    barrier(&mut core, "dump", at(NOW), 60);
    let records = vec![
        Record::Format(crate::core::FORMAT),
        Record::ClusterId(7),
        Record::Barriers(core.barriers(NOW)),
    ];
    let (again, _) = Scheduler::open(Config::default(), records, 1, NOW).unwrap();
    assert_eq!(again.barriers(NOW), core.barriers(NOW));
}

fn ask(core: &mut Scheduler, change: Option<GcChange>) -> GcResponse {
    let (change, answer) = core.gc(&GcRequest { change, ..GcRequest::default() }, NOW).unwrap();
    core.apply(change, NOW);
    let (_, later) = core.gc(&GcRequest::default(), NOW).unwrap();
    assert_eq!(answer, later, "the answer is as if the change were applied");
    answer
}

fn resolved(core: &mut Scheduler, resolved: u64) -> (u64, u64) {
    let progress = GcProgress { resolved, ..GcProgress::default() };
    let answer = ask(core, Some(GcChange::Progress(progress)));
    (answer.safe_point, answer.progress.unwrap().resolved)
}

#[test]
fn only_what_is_resolved_may_be_collected() {
    let mut core = core();
    let limit = at(NOW - LIFE_MS);
    let first = ask(&mut core, None);
    assert_eq!((first.safe_point, first.limit, first.life_ms), (0, limit, LIFE_MS));
    let set = ask(&mut core, Some(GcChange::SafePoint(limit + 5)));
    assert_eq!((set.safe_point, set.progress.unwrap().resolved), (limit + 5, 0));
    assert_eq!(resolved(&mut core, limit), (limit + 5, limit));
    assert_eq!(resolved(&mut core, limit - 9), (limit + 5, limit), "an older report");
    assert_eq!(resolved(&mut core, limit + 7), (limit + 7, limit + 7), "the safe point follows");
}

#[test]
fn a_barrier_set_in_the_meantime_limits_the_safe_point() {
    let mut core = core();
    let limit = at(NOW - LIFE_MS);
    let name = "dump".to_owned();
    let barrier =
        flotillapb::gc_request::SetBarrier { name, timestamp: limit - 9, ttl_seconds: 60 };
    let answer = ask(&mut core, Some(GcChange::Barrier(barrier.clone())));
    assert_eq!((answer.limit, answer.barriers.unwrap().barriers.len()), (limit - 9, 1));
    assert_eq!(resolved(&mut core, limit), (limit - 9, limit - 9));
    let late = flotillapb::gc_request::SetBarrier { timestamp: limit - 10, ..barrier };
    let late = GcRequest { change: Some(GcChange::Barrier(late)), ..GcRequest::default() };
    let refusal = core.gc(&late, NOW).unwrap_err().to_string();
    assert!(refusal.contains("too late"), "{refusal}");
}

/// Asks as PD's older clients do; returns the time to live and the lowest safe point.
fn service(core: &mut Scheduler, name: &str, safe_point: u64, ttl: i64) -> (i64, u64) {
    let service_id = name.to_owned().into();
    let request =
        pdpb::UpdateServiceGcSafePointRequest { header: None, service_id, ttl, safe_point };
    let (change, response) = core.update_service_safe_point(request, NOW).unwrap();
    core.apply(change, NOW);
    (response.ttl, response.min_safe_point)
}

#[test]
fn services_learn_the_safe_point_with_and_without_barriers() {
    let mut core = core();
    advance(&mut core, 10, NOW);
    assert_eq!(service(&mut core, "dump", 20, 60), (60, 10));
    assert_eq!(service(&mut core, "dump", 0, 0), (0, 10), "no barrier is left");
    assert_eq!(service(&mut core, "late", 9, 60), (0, 10), "refused");
}

#[test]
fn the_service_of_a_garbage_collector_advances_the_safe_point() {
    let mut core = core();
    barrier(&mut core, "dump", 20, 60);
    // A barrier of this name may be stored: earlier versions accepted it.
    barrier(&mut core, COLLECTOR, 5, i64::MAX);
    assert_eq!(service(&mut core, COLLECTOR, 15, i64::MAX), (i64::MAX, 15));
    assert_eq!(
        service(&mut core, COLLECTOR, 30, i64::MAX),
        (i64::MAX, 20),
        "as far as the barrier"
    );
    assert_eq!(core.safe_point(), 20);
    let service_id = COLLECTOR.into();
    let short =
        pdpb::UpdateServiceGcSafePointRequest { header: None, service_id, ttl: 60, safe_point: 1 };
    let error = core.update_service_safe_point(short, NOW).unwrap_err();
    assert!(matches!(error, Error::Invalid { field: "TTL", .. }), "{error}");
}

#[test]
fn the_state_has_both_safe_points_and_the_barriers() {
    let mut core = core();
    barrier(&mut core, "dump", 30, 60);
    barrier(&mut core, "forever", 40, i64::MAX);
    advance(&mut core, 20, NOW);
    resolved(&mut core, 15);
    let ask = pdpb::GetGcStateRequest::default();
    let state = core.get_gc_state(&ask, NOW + 1500).unwrap().gc_state.unwrap();
    assert_eq!((state.txn_safe_point, state.gc_safe_point), (20, 15));
    assert_eq!(state.keyspace_scope.unwrap().keyspace_id, u32::MAX);
    let barriers: Vec<_> =
        state.gc_barriers.iter().map(|b| (b.barrier_ts, b.ttl_seconds)).collect();
    assert_eq!(barriers, [(30, 58), (40, i64::MAX)]);
    let scope = |keyspace_id| Some(pdpb::KeyspaceScope { keyspace_id });
    let short = pdpb::GetGcStateRequest {
        keyspace_scope: scope(0),
        exclude_gc_barriers: true,
        ..Default::default()
    };
    assert!(core.get_gc_state(&short, NOW).unwrap().gc_state.unwrap().gc_barriers.is_empty());
    let unknown = pdpb::GetGcStateRequest { keyspace_scope: scope(7), ..Default::default() };
    let error = core.get_gc_state(&unknown, NOW).unwrap_err();
    assert!(error.to_string().contains("no key space 7"), "{error}");
    assert_eq!(core.all_gc_states(false, NOW).gc_states.len(), 2);
}

#[test]
fn clients_may_advance_the_safe_points_up_to_a_barrier() {
    let mut core = core();
    barrier(&mut core, "dump", 30, 60);
    let mut to = |target| {
        let request = pdpb::AdvanceTxnSafePointRequest { target, ..Default::default() };
        let (change, response) = core.advance_txn_safe_point(&request, NOW).unwrap();
        core.apply(change, NOW);
        (response.old_txn_safe_point, response.new_txn_safe_point, response.blocker_description)
    };
    assert_eq!(to(20), (0, 20, String::new()));
    assert_eq!(to(50), (20, 30, "barrier \"dump\" at 30".to_owned()));
    assert_eq!(to(10), (30, 30, String::new()), "reached already");
    let collect = |target| {
        let request = pdpb::AdvanceGcSafePointRequest { target, ..Default::default() };
        core.advance_gc_safe_point(&request).map(|response| response.new_gc_safe_point)
    };
    assert_eq!(collect(30), Ok(30));
    let error = collect(31).unwrap_err();
    assert!(error.to_string().contains("exceeds the transaction safe point"), "{error}");
}

#[test]
fn barriers_are_set_and_deleted_by_name() {
    let mut core = core();
    advance(&mut core, 20, NOW);
    let request = |barrier_id: &str, barrier_ts, ttl_seconds| pdpb::SetGcBarrierRequest {
        barrier_id: barrier_id.to_owned(),
        barrier_ts,
        ttl_seconds,
        ..Default::default()
    };
    for (name, timestamp, ttl, cause) in [
        ("b", 19, 9, "comes too late"),
        ("b", 20, 0, "must be greater than 0"),
        (COLLECTOR, 20, 9, "is reserved"),
        ("", 20, 9, "0 bytes"),
    ] {
        let error = core.set_gc_barrier(&request(name, timestamp, ttl), NOW).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    let (change, response) = core.set_gc_barrier(&request("b", 20, 9), NOW).unwrap();
    core.apply(change, NOW);
    let delete = pdpb::DeleteGcBarrierRequest { barrier_id: "b".into(), ..Default::default() };
    let (change, deleted) = core.delete_gc_barrier(&delete, NOW).unwrap();
    core.apply(change, NOW);
    assert_eq!(deleted.deleted_barrier_info, response.new_barrier_info);
    let (change, again) = core.delete_gc_barrier(&delete, NOW).unwrap();
    assert!(change.is_empty() && again.deleted_barrier_info.is_none());
}

/// The ways in which PD's clients collect.
const COLLECTIONS: [fn(&mut Scheduler, u64) -> Change; 3] = [
    |core, target| core.collect_up_to(target, NOW).unwrap().0,
    |core, target| {
        let request = pdpb::AdvanceTxnSafePointRequest { target, ..Default::default() };
        core.advance_txn_safe_point(&request, NOW).unwrap().0
    },
    |core, safe_point| {
        let service_id = COLLECTOR.into();
        let ttl = i64::MAX;
        let request =
            pdpb::UpdateServiceGcSafePointRequest { header: None, service_id, ttl, safe_point };
        core.update_service_safe_point(request, NOW).unwrap().0
    },
];

#[test]
fn a_collector_is_awaited_for_twice_the_age_of_its_target() {
    for collect in COLLECTIONS {
        let mut core = core();
        let target = at(NOW - 3 * HOUR_MS);
        let change = collect(&mut core, 0);
        assert!(change.is_empty(), "a client that asks for the safe point is no collector");
        let change = collect(&mut core, target);
        core.apply(change, NOW);
        assert_eq!(resolved(&mut core, at(NOW - LIFE_MS)), (target, target), "a round under way");
        assert_eq!(core.safe_point_limit(NOW + 6 * HOUR_MS - 1), target);
        assert_eq!(core.safe_point_limit(NOW + 6 * HOUR_MS), at(NOW), "it has gone away");
        assert_eq!(advance(&mut core, at(NOW), NOW), at(NOW), "an administrator decides");
    }
}

#[test]
fn no_collector_is_awaited_for_ever() {
    let mut core = core();
    barrier(&mut core, COLLECTOR, 5, i64::MAX);
    assert_eq!(core.safe_point_limit(NOW), at(NOW - LIFE_MS), "stored by an earlier version");
    let (change, _) = core.collect_up_to(1, NOW).unwrap();
    core.apply(change, NOW);
    assert_eq!(core.safe_point_limit(NOW + COLLECTOR_WAIT_MS_MAX), at(NOW));
}

#[test]
fn the_barriers_of_readers_have_bounds() {
    let mut core = core();
    assert!(barrier(&mut core, "reader/old", at(NOW - 48 * HOUR_MS), i64::MAX));
    assert_eq!(core.barriers(NOW).barriers[0].until_ms, NOW + 60_000);
    assert_eq!(core.safe_point_limit(NOW), at(NOW - LIFE_MS - 24 * HOUR_MS));
    for number in 1..READER_BARRIERS_MAX {
        barrier(&mut core, &format!("reader/{number}"), 1, 1);
    }
    let error = core.set_barrier(b"reader/more", 1, 1, NOW).unwrap_err();
    assert!(error.to_string().contains("barriers of readers already"), "{error}");
    assert!(barrier(&mut core, "reader/old", 1, 1) && barrier(&mut core, "backup", 1, 1));
}

#[test]
fn the_barrier_of_a_backup_holds_for_a_day() {
    let mut core = core();
    assert!(barrier(&mut core, "follow/7", at(NOW), i64::MAX));
    for (later_ms, held_at) in [(24 * HOUR_MS, NOW), (25 * HOUR_MS + LIFE_MS, NOW + HOUR_MS)] {
        let now = NOW + later_ms;
        assert_eq!(core.barriers.lowest(core.aged(now), now), at(held_at));
    }
}
