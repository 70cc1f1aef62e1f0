//! Recovery from a lost majority, with staged logs. `random_faults/lost_stores.rs` has random ones.

use std::sync::Arc;

use engine::Engine;
use engine::mem::MemEngine;
use proto::flotillapb::{RecoveryFence, RecoveryPlan, RegionPeer};
use proto::metapb;
use raftstore::command::{ClientId, RegionWrite, Request, WriteResult};
use raftstore::recovery::{self, ExecuteError, PlanError, fence_of};
use raftstore::{MemFiles, StoreMsg};

use super::cluster::{Cluster, Slot, append};
use super::members::{ID, learner};
use super::merges::{is_merging, request_merge, two_regions};
use super::regions::split_key;

pub(crate) type Disk = (Arc<MemEngine>, MemFiles);

impl Cluster {
    /// Stops a store and takes its disk away.
    pub(crate) fn lose(&mut self, store: u64) -> Disk {
        self.crash(store);
        let node = self.node(store);
        let disk =
            (std::mem::take(&mut node.engine), std::mem::replace(&mut node.files, MemFiles::new()));
        self.reopen(store);
        self.node(store).down = true;
        disk
    }

    pub(crate) fn bring_back(&mut self, store: u64, disk: Disk) {
        (self.node(store).engine, self.node(store).files) = disk;
        self.restart(store);
    }

    pub(crate) fn plan(
        &mut self,
        lost: &[u64],
        known: &[metapb::Region],
    ) -> Result<RecoveryPlan, PlanError> {
        let mut reports = Vec::new();
        for node in self.nodes.iter().filter(|node| !lost.contains(&node.id.get())) {
            reports.push(recovery::report(&*node.engine).unwrap());
            node.engine.sync().unwrap();
        }
        let mut plan = recovery::plan(lost, &reports, known)?;
        for range in &mut plan.ranges {
            self.last_id += 2;
            range.created = Some(RegionPeer { region_id: self.last_id - 1, peer_id: self.last_id });
        }
        Ok(plan)
    }

    pub(crate) fn fence(&mut self, store: u64, fence: RecoveryFence) {
        let (slot, reply) = Slot::new();
        self.send(store, StoreMsg::Fence { fence, reply });
        self.settle();
        assert_eq!(slot.take(), Some(Ok(())));
    }

    pub(crate) fn execute(&mut self, store: u64, plan: &RecoveryPlan) {
        self.crash(store);
        recovery::execute(&*self.node(store).engine, plan).unwrap();
        self.crash_and_restart(&[store]);
    }

    fn lose_and_fence(&mut self, lost: &[u64]) -> RecoveryPlan {
        lost.iter().for_each(|store| drop(self.lose(*store)));
        let plan = self.plan(lost, &[]).unwrap();
        plan.surviving_store_ids.iter().for_each(|store| self.fence(*store, fence_of(&plan)));
        plan
    }

    fn recover(&mut self, lost: &[u64]) -> RecoveryPlan {
        let plan = self.lose_and_fence(lost);
        plan.surviving_store_ids.iter().for_each(|store| self.execute(*store, &plan));
        self.until_led();
        self.check_tiled();
        plan
    }

    fn value(&self, key: &str) -> String {
        self.stored(self.leader_of(self.region_with(key).id).unwrap(), key).unwrap_or_default()
    }
}

#[test]
fn the_longer_log_of_two_survivors_is_applied_with_sessions_and_safe_point() {
    let mut cluster = Cluster::with_members(5, &[1, 2, 3, 4, 5]);
    cluster.put(1, "k", "a");
    cluster.tick(3);
    cluster.isolate(5);
    cluster.node(4).stall_apply = true;
    cluster.send_anywhere("k", Request::OpenSession { client: ClientId(7) });
    let mutations = vec![RegionWrite::RaiseSafePoint { safe_point: 33 }];
    cluster.send_anywhere("k", Request::Mutate { mutations, session: None });
    let appended = Some(Ok(WriteResult::Appended { value_bytes: 2 }));
    assert_eq!(cluster.send_anywhere("k", append("k", "b", 7, 1)), appended);
    let plan = cluster.recover(&[1, 2, 3]);
    assert_eq!((plan.ranges[0].store_id, plan.ranges[0].unapplied_entries), (4, 3));
    assert_eq!((cluster.value("k"), cluster.stored(5, "k")), ("ab".into(), None));
    assert_eq!(cluster.send_anywhere("k", append("k", "b", 7, 1)), appended, "a retry");
    let key = raftstore::keys::Key::ApplyState(cluster.region_with("k").id.into());
    let state = cluster.node(4).engine.get(key.cf(), &key.encode()).unwrap().unwrap();
    assert_eq!(raftstore::apply::ApplyState::decode(&state).unwrap().gc_safe_point, 33);
}

#[test]
fn a_learner_with_an_unapplied_membership_change_and_split_keeps_all_it_has() {
    let mut cluster = Cluster::with_members(5, &[1, 2, 3]);
    cluster.change_peers(&[learner(40, 4)]).unwrap();
    cluster.until("a snapshot", |cluster| cluster.follows(4));
    cluster.node(4).stall_apply = true;
    cluster.put_anywhere("pear", "before");
    cluster.change_peers(&[learner(50, 5)]).unwrap();
    cluster.settle();
    cluster.split(ID, &["m"]);
    cluster.until_led();
    cluster.put_anywhere("apple", "after");
    cluster.put_anywhere("pear", "never reaches store 4");
    cluster.recover(&[1, 2, 3, 5]);
    assert_eq!([cluster.value("apple"), cluster.value("pear")], ["after", "before"]);
}

#[test]
fn writes_on_both_sides_of_an_unapplied_merge_are_kept_in_order() {
    let (mut cluster, right) = two_regions();
    cluster.node(3).stall_apply = true;
    cluster.put_anywhere("pear", "source");
    cluster.put_anywhere("quince", "source");
    request_merge(&mut cluster, right, ID).unwrap();
    cluster.until("the merge", |cluster| cluster.region(1, right).is_none());
    cluster.put_anywhere("pear", "target");
    assert_eq!(cluster.recover(&[1, 2]).ranges.len(), 1);
    assert_eq!([cluster.value("pear"), cluster.value("quince")], ["target", "source"]);
}

#[test]
fn a_prepared_merge_ends() {
    let (mut cluster, right) = two_regions();
    cluster.region_blocked = Some((3, ID));
    request_merge(&mut cluster, right, ID).unwrap();
    cluster.until("the freeze", |cluster| is_merging(cluster, 3, right));
    assert_eq!(cluster.recover(&[1, 2]).ranges.len(), 2);
    assert_eq!(cluster.value("pear"), "2");
    cluster.put_anywhere("pear", "3");
}

#[test]
fn an_idle_leader_is_no_majority() {
    let mut cluster = Cluster::led_by_with(1, |config| config.hibernate_ticks = 40);
    cluster.put(1, "k", "v");
    cluster.until("an idle region", |cluster| cluster.status(1).idle);
    assert_eq!(cluster.recover(&[2, 3]).ranges.len(), 1);
    cluster.put_anywhere("k", "w");
}

#[test]
fn a_suspended_peer_outlives_a_new_region_that_has_its_start_key() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "pear", "v");
    let plan = cluster.lose_and_fence(&[2, 3]);
    let region_epoch = Some(metapb::RegionEpoch { conf_ver: 1, version: plan.version });
    let holder =
        metapb::Region { id: 900, end_key: split_key("m"), region_epoch, ..Default::default() };
    cluster.send(1, StoreMsg::RegionFound { asked: ID.into(), holder });
    cluster.tick(3);
    cluster.execute(1, &plan);
    assert_eq!(cluster.stored(1, "pear").as_deref(), Some("v"));
}

#[test]
fn a_fence_holds_after_a_restart_and_only_its_suspensions_can_be_lifted() {
    let suspended = vec![RegionPeer { region_id: ID, peer_id: 0 }];
    for (fence, after_lifting) in [
        (RecoveryFence { suspended, ..Default::default() }, Some("v")),
        (RecoveryFence { lost_store_ids: vec![1, 2], ..Default::default() }, None),
    ] {
        let mut cluster = Cluster::led_by(1);
        cluster.fence(3, fence);
        cluster.crash_and_restart(&[3]);
        cluster.put(1, "k", "v");
        cluster.tick(30);
        assert_eq!(cluster.stored(3, "k"), None);
        cluster.fence(3, RecoveryFence::default());
        cluster.tick(60);
        assert_eq!(cluster.stored(3, "k").as_deref(), after_lifting);
    }
}

#[test]
fn a_plan_that_does_not_fit_changes_nothing() {
    let (mut cluster, _) = two_regions();
    let plan = cluster.lose_and_fence(&[2, 3]);
    let faults: [fn(&mut RecoveryPlan); 8] = [
        |plan| plan.id ^= 1,
        |plan| plan.version = u64::MAX,
        |plan| plan.discarded.truncate(1),
        |plan| plan.ranges.reverse(),
        |plan| plan.ranges[0].created = None,
        |plan| plan.ranges[0].created = plan.ranges[0].survivor,
        |plan| plan.ranges[0].survivor = plan.ranges[1].survivor,
        |plan| plan.ranges[1].end_key = plan.ranges[1].start_key.clone(),
    ];
    let engine = cluster.node(1).engine.clone();
    let writes = engine.counters().writes;
    for (at, fault) in faults.into_iter().enumerate() {
        let mut wrong = plan.clone();
        fault(&mut wrong);
        let outcome = recovery::execute(&*engine, &wrong);
        assert!(matches!(outcome, Err(ExecuteError::Refused(_))), "{at}: {outcome:?}");
    }
    recovery::check(&*engine, &plan).unwrap();
    assert_eq!(engine.counters().writes, writes);
}
