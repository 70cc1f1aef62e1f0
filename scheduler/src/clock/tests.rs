//! A leader with a wrong or stepping wall clock, in virtual time.

use proto::flotillapb::{CatchUp, InitialPlan, Registrations};
use proto::ids::StoreId;
use proto::limits::LOGICAL_BITS;
use proto::{metapb, pdpb};
use raft::Term;
use raftstore::command::WriteResult;

use super::{Event, Reading};
use crate::core::{Change, Config, FORMAT, Record, Scheduler};
use crate::journal::{self, Page};
use crate::leadership::Leadership;

/// The end of the previous leader's timestamps.
const NOON: u64 = 1_700_000_000_000;
const MONTH: i64 = 30 * 24 * 3_600_000;
const TERM: Term = Term(6);

struct Leader {
    leadership: Leadership,
    elapsed_ms: u64,
    /// How far its wall clock is ahead of `NOON` plus the elapsed time.
    ahead_ms: i64,
    /// The same for each store that sends heartbeats.
    stores_ahead_ms: Vec<i64>,
    events: Vec<Event>,
}

impl Leader {
    fn start(ahead_ms: i64, stores_ahead_ms: &[i64]) -> Leader {
        Leader::succeed(None, 3, ahead_ms, stores_ahead_ms)
    }

    /// Starts after a leader that may have told its time, in a cluster with so many stores.
    fn succeed(
        told_ms: Option<u64>,
        stores: u64,
        ahead_ms: i64,
        stores_ahead_ms: &[i64],
    ) -> Leader {
        Leader::succeed_with(None, told_ms, stores, ahead_ms, stores_ahead_ms)
    }

    /// Does the same with a further record.
    fn succeed_with(
        record: Option<Record>,
        told_ms: Option<u64>,
        stores: u64,
        ahead_ms: i64,
        stores_ahead_ms: &[i64],
    ) -> Leader {
        let mut records = vec![
            Record::Format(FORMAT),
            Record::ClusterId(7),
            Record::TimestampWindow(NOON),
            Record::Plan(InitialPlan::default()),
        ];
        for id in 1..=stores {
            let address = format!("127.0.0.1:{id}");
            records.push(Record::Store(metapb::Store { id, address, ..Default::default() }));
        }
        records.extend(record);
        let mut leader = Leader {
            leadership: Leadership::new(Config::default(), 7),
            elapsed_ms: 0,
            ahead_ms,
            stores_ahead_ms: stores_ahead_ms.to_vec(),
            events: Vec::new(),
        };
        leader.now_ms();
        leader.leadership.observe_cluster_time(told_ms.unwrap_or(0));
        leader.leadership.observe(Some(TERM));
        let now_ms = leader.now_ms();
        leader
            .leadership
            .loaded(TERM, Page { records, next_region: None }, now_ms)
            .expect("valid records");
        let now_ms = leader.now_ms();
        assert!(leader.leadership.committed(TERM, &Ok(WriteResult::Applied), now_ms));
        leader
    }

    fn wall_ms(&self, ahead_ms: i64) -> u64 {
        (NOON + self.elapsed_ms).saturating_add_signed(ahead_ms)
    }

    fn now_ms(&mut self) -> u64 {
        let reading =
            Reading { wall_ms: self.wall_ms(self.ahead_ms), monotonic_ms: self.elapsed_ms };
        let (now_ms, event) = self.leadership.read_clock(reading);
        self.events.extend(event);
        now_ms
    }

    fn with_core<R>(&mut self, step: impl FnOnce(&mut Scheduler, u64) -> R) -> R {
        let now_ms = self.now_ms();
        self.leadership.with_core(|core| step(core, now_ms)).expect("it serves").1
    }

    fn change(&mut self, decide: impl FnOnce(&mut Scheduler, u64) -> Change) {
        self.with_core(|core, now_ms| {
            let change = decide(core, now_ms);
            core.apply(change, now_ms);
        });
    }

    /// Lets time pass. Returns how far a timestamp is ahead then, if there is one.
    fn run(&mut self, seconds: u64) -> Option<i64> {
        for _ in 0..seconds {
            self.elapsed_ms += 1000;
            for (store_id, ahead_ms) in (1..).zip(self.stores_ahead_ms.clone()) {
                let wall_ms = self.wall_ms(ahead_ms);
                let stats = pdpb::StoreStats { store_id, wall_ms, ..Default::default() };
                self.with_core(|core, now_ms| core.store_heartbeat(stats, now_ms)).expect("known");
            }
            self.change(|core, now_ms| core.maintain(now_ms).expect("a valid time"));
        }
        self.change(|core, now_ms| core.extend_timestamps(now_ms).expect("a valid time"));
        let timestamp = self.with_core(|core, now_ms| core.timestamp(1, now_ms)).ok()?;
        Some(timestamp.physical_ms.cast_signed() - self.wall_ms(0).cast_signed())
    }

    /// Lets time pass. Returns how far the two times that stores are told are ahead then.
    fn told_after(&mut self, seconds: u64) -> Option<[i64; 2]> {
        self.run(seconds);
        let told = self.leadership.time_for_stores();
        let ahead_ms = |time_ms: u64| time_ms.cast_signed() - self.wall_ms(0).cast_signed();
        (told.earliest_ms > 0).then(|| [told.earliest_ms, told.latest_ms].map(ahead_ms))
    }

    /// Runs until the stores have confirmed that all clocks are right.
    fn confirmed(stores: usize) -> Leader {
        let mut leader = Leader::succeed(None, stores as u64, 0, &vec![0; stores]);
        assert_eq!(leader.told_after(1), Some([0, 0]));
        leader
    }

    fn set_all_clocks(&mut self, ahead_ms: i64) {
        self.ahead_ms = ahead_ms;
        self.stores_ahead_ms.fill(ahead_ms);
    }

    fn safe_point_limit_ms(&mut self) -> u64 {
        self.with_core(|core, now_ms| core.safe_point_limit(now_ms)) >> LOGICAL_BITS
    }
}

#[test]
fn clocks_that_are_wrong_for_half_a_minute_leave_no_trace() {
    for step_ms in [MONTH, -MONTH] {
        let mut leader = Leader::confirmed(3);
        leader.change(|core, now_ms| core.set_barrier(b"held", 1, 100, now_ms).unwrap().0);
        for ahead_ms in [step_ms, 0, step_ms] {
            leader.set_all_clocks(ahead_ms);
            assert_eq!(leader.run(30), Some(0));
            assert_eq!(leader.safe_point_limit_ms(), 0, "the barrier holds");
        }
        let ignored = Event::StepIgnored { step_ms };
        assert_eq!(leader.events, [ignored, Event::StepUndone, ignored]);
    }
}

#[test]
fn a_step_that_most_stores_contradict_is_never_followed() {
    for step_ms in [MONTH, -MONTH, 3000, -3000] {
        // The first store is on the leader's machine. The last cluster has a store that is down.
        for (stores, reporting) in [(3, 3), (2, 2), (3, 2)] {
            let mut leader = Leader::confirmed(stores);
            leader.stores_ahead_ms.truncate(reporting);
            leader.ahead_ms = step_ms;
            leader.stores_ahead_ms[0] = step_ms;
            assert_eq!(leader.told_after(700), Some([0, 0]), "{step_ms} {stores} {reporting}");
            assert_eq!(leader.run(0), Some(0));
        }
    }
}

#[test]
fn small_steps_of_one_clock_do_not_add_up() {
    let mut leader = Leader::confirmed(3);
    for _ in 0..100 {
        leader.ahead_ms += 400;
        leader.run(1);
    }
    assert_eq!(leader.told_after(0), Some([400, 400]));
}

#[test]
fn a_lone_store_does_not_outvote_its_scheduler() {
    let mut leader = Leader::confirmed(1);
    leader.stores_ahead_ms[0] = MONTH;
    assert_eq!(leader.told_after(700), Some([0, 0]));
}

#[test]
fn a_step_of_most_stores_is_announced_and_followed_when_it_has_lasted() {
    for own_ms in [MONTH, 0] {
        let mut leader = Leader::confirmed(3);
        leader.ahead_ms = own_ms;
        leader.stores_ahead_ms = vec![own_ms, MONTH, MONTH];
        assert_eq!(leader.told_after(46), Some([0, MONTH]));
        assert_eq!(leader.told_after(1), Some([MONTH, MONTH]));
        assert_eq!(leader.run(0), Some(MONTH));
    }
}

#[test]
fn a_lone_node_follows_its_corrected_clock() {
    for step_ms in [MONTH, -MONTH] {
        let mut leader = Leader::confirmed(1);
        leader.set_all_clocks(step_ms);
        assert_eq!(leader.told_after(2), Some([0, step_ms.max(0)]));
        assert_eq!(leader.told_after(45), Some([step_ms; 2]));
        assert!(leader.run(1).is_some());
    }
}

#[test]
fn after_a_start_no_value_expires_by_one_clock() {
    const HOUR: i64 = 3_600_000;
    for wrong_ms in [MONTH, -MONTH] {
        // The cluster was off for an hour. Its stores start one by one.
        let mut leader = Leader::start(wrong_ms, &[wrong_ms]);
        assert_eq!(leader.told_after(10), None);
        leader.stores_ahead_ms.push(HOUR);
        assert_eq!(leader.told_after(1), Some([wrong_ms.min(HOUR), wrong_ms.max(HOUR)]));
        assert_eq!(leader.leadership.cluster_time_ms(), None);
        leader.stores_ahead_ms.push(HOUR);
        assert_eq!(leader.told_after(1), Some([HOUR, HOUR]));
    }
}

#[test]
fn a_start_waits_for_the_clock_of_a_disconnected_store_only_if_it_has_peers() {
    for (holders, told) in [(1, Some([0, 0])), (2, None)] {
        let holders: Vec<StoreId> = (1..=holders).map(StoreId::new).collect();
        let record = Record::Region(journal::region(&holders));
        let mut leader = Leader::succeed_with(Some(record), None, 2, 0, &[0]);
        assert_eq!(leader.told_after(1), None);
        assert_eq!(leader.told_after(60), told);
    }
}

#[test]
fn a_successor_whose_time_is_behind_the_timestamps_asks_the_stores() {
    let mut leader = Leader::succeed(Some(NOON - 60_000), 3, 0, &[0; 3]);
    assert_eq!(leader.told_after(0), None);
    assert_eq!(leader.told_after(1), Some([0, 0]));
}

#[test]
fn a_successor_keeps_its_time_while_timestamps_are_known_to_be_ahead() {
    // Recent changes of leader have put timestamps 4 s ahead, and their window 3 s further.
    let catch_ups = vec![CatchUp { wall_ms: NOON - 7000, timestamp_ms: NOON - 3000 }];
    let record = Record::Registrations(Registrations { catch_ups, ..Default::default() });
    let stores = [-7000, MONTH];
    let mut leader = Leader::succeed_with(Some(record), Some(NOON - 7000), 3, -7000, &stores);
    assert_eq!(leader.told_after(10), Some([-7000; 2]));
}

#[test]
fn the_time_of_a_suspension_counts_but_snapshots_outlive_it() {
    let mut leader = Leader::confirmed(1);
    leader.elapsed_ms += MONTH.cast_unsigned();
    assert_eq!(leader.told_after(1), Some([0, 0]));
    assert!(leader.safe_point_limit_ms() <= NOON + 1000);
}

#[test]
fn snapshots_keep_their_life_time_over_a_followed_step() {
    let mut leader = Leader::confirmed(3);
    leader.set_all_clocks(MONTH);
    assert_eq!(leader.run(600), Some(MONTH));
    assert!(leader.safe_point_limit_ms() <= NOON + 1000);
    leader.run(60);
    assert_eq!(leader.safe_point_limit_ms(), leader.wall_ms(MONTH) - 600_000);
}

#[test]
fn a_cluster_that_was_off_has_the_right_time_from_its_first_timestamp() {
    for (stores, seconds) in [(&[0, MONTH, MONTH][..], 1), (&[], 4)] {
        let mut leader = Leader::start(MONTH, stores);
        assert_eq!(leader.run(seconds - 1), None);
        assert_eq!(leader.run(1), Some(MONTH));
    }
}

#[test]
fn the_successor_of_an_idle_leader_goes_on_at_once_and_not_behind_it() {
    let mut idle = Leader::start(0, &[0; 3]);
    idle.run(100);
    for ahead_ms in [100_000, 60_000, MONTH, -MONTH] {
        let mut successor = Leader::succeed(idle.leadership.cluster_time_ms(), 3, ahead_ms, &[]);
        let first_ms = successor.run(0).expect("it does not wait for the stores");
        assert!((100_000..101_000).contains(&first_ms), "{first_ms}");
        assert_eq!(successor.told_after(700), Some([100_000; 2]));
    }
}

#[test]
fn a_barrier_that_is_set_during_a_gap_gets_its_whole_time() {
    let mut leader = Leader::start(MONTH, &[MONTH; 3]);
    assert_eq!(leader.leadership.cluster_time_ms(), None);
    leader.change(|core, now_ms| core.set_barrier(b"held", 1, 20, now_ms).unwrap().0);
    for (seconds, barriers) in [(19, 1), (2, 0)] {
        leader.run(seconds);
        assert_eq!(leader.with_core(|core, now_ms| core.barriers(now_ms)).barriers.len(), barriers);
    }
}

#[test]
fn a_new_leader_with_a_wrong_clock_takes_the_time_of_the_stores() {
    let mut leader = Leader::start(MONTH, &[MONTH, 60_000, 60_000]);
    assert_eq!(leader.run(1), Some(60_000));
    assert_eq!(leader.run(700), Some(60_000));
}
