//! Splits, merges and moves that do not get done are listed until they are. That nothing else is
//! listed is checked by [`Model::run_until_idle`], in all tests.

use proto::flotillapb::StuckWork;
use proto::flotillapb::stuck_work::Kind;

use super::Model;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

impl Model {
    /// Gives a store a disk of 1000 GiB, which other files fill but for `free_gib`.
    fn set_free(&mut self, store: u64, free_gib: u64) {
        self.disks.insert(store, (1000 * GIB, (1000 - free_gib) * GIB));
    }

    /// One store for each number of free GiB, and regions on these stores.
    fn with_free(free_gib: &[u64], placement: &[Vec<u64>], bytes: u64) -> Model {
        let mut model = Model::new(free_gib.len() as u64);
        (1..).zip(free_gib).for_each(|(store, gib)| model.set_free(store, *gib));
        model.run(1);
        model.create_regions(placement, bytes);
        model
    }

    fn set_stuck(&mut self, region: u64, is_stuck: bool) {
        self.regions.get_mut(&region).unwrap().is_stuck = is_stuck;
    }

    fn stuck_work(&self) -> Vec<StuckWork> {
        self.core.list_operators(&Default::default()).unwrap().stuck_work
    }

    #[track_caller]
    fn assert_stuck(&self, kind: Kind, region: u64, reason: &str) {
        let [work] = &self.stuck_work()[..] else { panic!("{:?}", self.stuck_work()) };
        assert_eq!((work.kind(), work.region_id), (kind, region));
        assert!(work.reason.contains(reason) && work.age_ms >= 30_000, "{work:?}");
    }
}

#[test]
fn a_region_that_stays_too_large_is_listed_with_the_cause() {
    let mut model = Model::new(3);
    model.split_above(32 << 20, 1 << 30);
    model.create_regions(&[vec![1, 2, 3], vec![2, 3, 1]], 30 << 20);
    model.regions.get_mut(&1).unwrap().overwritten = 30 << 20;
    model.regions.get_mut(&2).unwrap().bytes = 40 << 20;
    model.set_stuck(2, true);
    model.run(35);
    model.assert_stuck(Kind::Split, 2, "41943040 bytes, the limit is 33554432");
    model.assert_stuck(Kind::Split, 2, "finds no key to split at");
    let (change, _) = model.core.ask_split(&model.regions[&2].meta, 1).unwrap();
    model.core.apply(change, model.now_ms);
    model.assert_stuck(Kind::Split, 2, "the split is not applied");
    model.set_stuck(2, false);
    model.run(2);
    assert_eq!((model.regions.len(), model.stuck_work()), (3, Vec::new()));
}

#[test]
fn a_merge_that_fails_again_and_again_is_listed_while_it_is_wanted() {
    let mut model = Model::new(3);
    model.set("split_merge_interval_ms", "10000");
    model.create_regions(&[vec![1, 2, 3], vec![2, 3, 1]], 0);
    model.set_stuck(2, true);
    model.run(300);
    assert_eq!(model.stuck_work(), [], "two have timed out");
    model.run(100);
    model.assert_stuck(Kind::Merge, 2, "3 operators in a row have failed (merge region 2 into");
    model.pause("merge-small");
    model.run(250);
    assert_eq!(model.stuck_work(), []);
}

#[test]
fn a_move_that_fails_again_and_again_is_listed_until_one_finishes() {
    let mut model = Model::new(4);
    model.create_regions(&[vec![1, 2, 3]], 20 << 20);
    model.set_stuck(1, true);
    model.run(2);
    model.drain(3);
    model.run(1900);
    model.assert_stuck(Kind::Move, 1, "(replace the peer on store 3 by one on store 4): not done");
    model.set_stuck(1, false);
    model.run(20);
    assert_eq!(model.stuck_work(), []);
}

#[test]
fn small_stores_are_balanced_on_large_disks_that_are_93_percent_full() {
    let mut model = Model::with_free(&[70; 5], &vec![vec![1, 2, 3]; 30], 20 * MIB);
    model.run_until_idle(100);
    model.assert_even(|_| true, 1);
}

#[test]
fn balancing_without_room_is_listed_until_it_is_paused_or_has_room() {
    let mut model = Model::with_free(&[60, 60, 60, 50], &vec![vec![1, 2, 3]; 30], 20 * MIB);
    model.pause("balance-leader");
    model.run(35);
    let space = "store 4 has 51200 MiB free, and low_space_percent=5 keeps 52224 MiB free";
    let reason = format!("no room to move peer from store 3 to store 4: {space}");
    model.assert_stuck(Kind::Move, 1, &reason);
    model.set("low_space_percent", "1");
    model.run(2);
    assert_eq!(model.stuck_work(), []);
    model.run_until_idle(100);
    assert!(model.counts()[&4].1 > 15);

    let mut model = Model::with_free(&[60, 60, 60, 50], &vec![vec![1, 2, 3]; 30], 20 * MIB);
    model.pause("balance-region");
    model.run(5);
    assert_eq!(model.stuck_work(), []);
}

#[test]
fn a_peer_that_cannot_leave_a_store_below_its_reserve_is_listed() {
    let mut model = Model::with_free(&[500, 500, 40, 40], &[vec![1, 2, 3]], 20 * MIB);
    model.run(35);
    model.assert_stuck(Kind::Move, 1, "no other store has room: store 3 has 40940 MiB free");
    for (store, host) in (1..).zip(["a", "b", "c", "a"]) {
        model.add_store(store, &[("host", host)]);
    }
    model.set_free(4, 500);
    model.run(5);
    model.assert_stuck(Kind::Move, 1, "the stores with room would make its spread worse");
    model.add_store(4, &[("host", "d")]);
    model.run(20);
    assert_eq!((model.used_bytes(3), model.stuck_work()), (0, Vec::new()));
}

#[test]
fn full_stores_without_a_move_to_make_are_not_listed() {
    let mut model = Model::with_free(&[40; 3], &vec![vec![1, 2, 3]; 30], 20 * MIB);
    model.run(5);
    assert_eq!(model.stuck_work(), []);
}

#[test]
fn a_better_spread_without_room_is_listed_among_many_regions() {
    let mut placement = vec![vec![1, 3, 4]; 200];
    placement[150] = vec![1, 2, 3];
    let mut model = Model::with_free(&[500, 500, 500, 54], &placement, 20 * MIB);
    model.pause("balance-region");
    for (store, host) in (1..).zip(["a", "a", "b", "c"]) {
        model.add_store(store, &[("host", host)]);
    }
    model.run(40);
    model.assert_stuck(Kind::Move, 151, "to store 4: better spread: store 4 has");
}

#[test]
fn a_merge_without_room_for_its_move_is_listed() {
    let placement = [vec![1, 2, 3], vec![1, 2, 4]];
    let mut model = Model::with_free(&[500, 500, 50, 50], &placement, 0);
    model.set("split_merge_interval_ms", "0");
    model.run(35);
    model.assert_stuck(Kind::Merge, 1, "no room to move region 1 to the stores of region 2");
}
