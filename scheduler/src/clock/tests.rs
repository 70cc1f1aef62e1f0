//! A leader with a wrong or stepping wall clock, in virtual time.

use proto::limits::LOGICAL_BITS;
use proto::{metapb, pdpb};
use raft::Term;
use raftstore::command::WriteResult;

use super::{Event, Reading};
use crate::core::{Change, Config, FORMAT, Record, Scheduler};
use crate::journal::Page;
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
    /// The same for each of three stores that sends heartbeats.
    stores_ahead_ms: Vec<i64>,
    events: Vec<Event>,
}

impl Leader {
    fn start(ahead_ms: i64, stores_ahead_ms: &[i64]) -> Leader {
        Leader::succeed(None, ahead_ms, stores_ahead_ms)
    }

    /// Starts after a leader that may have told its time.
    fn succeed(told_ms: Option<u64>, ahead_ms: i64, stores_ahead_ms: &[i64]) -> Leader {
        let mut records =
            vec![Record::Format(FORMAT), Record::ClusterId(7), Record::TimestampWindow(NOON)];
        for id in 1..=3 {
            let address = format!("127.0.0.1:{id}");
            records.push(Record::Store(metapb::Store { id, address, ..Default::default() }));
        }
        let mut leader = Leader {
            leadership: Leadership::new(Config::default(), 7),
            elapsed_ms: 0,
            ahead_ms,
            stores_ahead_ms: stores_ahead_ms.to_vec(),
            events: Vec::new(),
        };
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
                let end_timestamp = self.wall_ms(ahead_ms) / 1000;
                let interval = Some(pdpb::TimeInterval { start_timestamp: 0, end_timestamp });
                let stats = pdpb::StoreStats { store_id, interval, ..Default::default() };
                self.with_core(|core, now_ms| core.store_heartbeat(stats, now_ms)).expect("known");
            }
            self.change(|core, now_ms| core.maintain(now_ms).expect("a valid time"));
        }
        self.change(|core, now_ms| core.extend_timestamps(now_ms).expect("a valid time"));
        let timestamp = self.with_core(|core, now_ms| core.timestamp(1, now_ms)).ok()?;
        Some(timestamp.physical_ms.cast_signed() - self.wall_ms(0).cast_signed())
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
        let mut leader = Leader::start(0, &[0; 3]);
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
fn a_step_that_lasts_is_followed_and_sooner_if_most_stores_confirm_it() {
    for (stores, seconds) in [([MONTH, MONTH, 0], 45), ([MONTH, 0, 0], 600)] {
        let mut leader = Leader::start(0, &stores);
        leader.ahead_ms = MONTH;
        assert_eq!(leader.run(seconds), Some(0));
        assert_eq!(leader.run(1), Some(MONTH));
    }
}

#[test]
fn snapshots_keep_their_life_time_over_a_followed_step() {
    let mut leader = Leader::start(0, &[0; 3]);
    leader.set_all_clocks(MONTH);
    assert_eq!(leader.run(600), Some(MONTH));
    assert!(leader.safe_point_limit_ms() <= NOON);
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
    for ahead_ms in [100_000, 60_000] {
        let mut successor = Leader::succeed(idle.leadership.cluster_time_ms(), ahead_ms, &[]);
        let first_ms = successor.run(0).expect("it does not wait for the stores");
        assert!((100_000..101_000).contains(&first_ms), "{first_ms}");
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
    assert_eq!(leader.run(500), Some(60_000));
}
