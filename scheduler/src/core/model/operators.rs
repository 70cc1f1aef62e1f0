//! Operators that are overtaken by another change of their region, time out, are replaced by
//! others, or are lost with their scheduler.

use proto::flotillapb::OperatorState;
use proto::metapb::{self, PeerRole};

use super::{Model, merge, move_peer, transfer};
use crate::core::{Config, Scheduler};

/// Four stores, three regions on the first three, balancers paused.
fn model() -> Model {
    let mut model = Model::new(4);
    model.create_regions(&vec![vec![1, 2, 3]; 3], 20 << 20);
    model.pause("");
    model.run(2);
    model
}

fn move_one(model: &mut Model) -> u64 {
    model.add_operator(move_peer(1, 1, 4)).unwrap().operator_id
}

#[test]
fn an_operator_is_overtaken_by_another_change_of_the_region() {
    let mut model = model();
    let id = move_one(&mut model);
    let epoch = model.regions.get_mut(&1).unwrap().meta.region_epoch.as_mut().unwrap();
    epoch.conf_ver += 2;
    model.run(2);
    let (state, reason) = model.ended(id);
    assert_eq!(state, OperatorState::Overtaken, "{reason}");
    assert!(reason.contains("conf_ver 3 after 1, 1 explained"), "{reason}");
}

#[test]
fn an_operator_ends_with_its_store_and_its_learner_is_removed() {
    let mut model = model();
    model.catch_up_steps = 100_000;
    let id = move_one(&mut model);
    model.run(2);
    assert_eq!(model.regions[&1].meta.peers.len(), 4, "the learner waits for its data");
    assert_eq!(model.regions[&1].meta.peers[3].role(), PeerRole::Learner);
    model.alive.remove(&4);
    model.run(40);
    assert_eq!(model.ended(id), (OperatorState::Cancelled, "store 4 is down".into()));
    model.run_until_idle(60);
    model.assert_replicated(3);
}

#[test]
fn an_operator_waits_for_a_pending_peer_until_its_timeout() {
    let mut model = model();
    model.catch_up_steps = 100_000;
    let id = move_one(&mut model);
    model.run(590);
    let running: Vec<_> =
        model.core.schedule.operators.running().map(|running| running.id).collect();
    assert_eq!(running, [id], "it waits");
    model.run(20);
    let (state, reason) = model.ended(id);
    assert_eq!(state, OperatorState::TimedOut);
    assert!(reason.starts_with("not done after 600 s: add learner"), "{reason}");
    model.catch_up_steps = 2;
    model.run_until_idle(60);
    model.assert_replicated(3);
}

#[test]
fn a_leader_transfer_times_out_after_ten_seconds() {
    let mut model = model();
    let candidate = model.regions[&2].meta.peers[1];
    let id = model.add_operator(transfer(2, candidate.store_id)).unwrap().operator_id;
    // The new leader falls behind now, and the scheduler does not know.
    model.regions.get_mut(&2).unwrap().pending.insert(candidate.id, 100_000);
    model.run(12);
    assert_eq!(model.ended(id).0, OperatorState::TimedOut);
}

#[test]
fn a_leadership_that_returns_to_a_leaving_peer_is_transferred_again() {
    let mut model = model();
    model.catch_up_steps = 30;
    let id = move_one(&mut model);
    // The leadership has left store 1, and returns while the new peer catches up.
    for _ in 0..60 {
        model.run(1);
        let region = model.regions.get_mut(&1).unwrap();
        if let Some(first) = region.meta.peers.iter().find(|peer| peer.store_id == 1)
            && first.role() == PeerRole::Voter
        {
            region.leader = first.id;
        }
    }
    model.run_until_idle(100);
    assert_eq!(model.ended(id).0, OperatorState::Finished);
    model.assert_replicated(3);
}

#[test]
fn a_merge_that_was_rolled_back_is_not_repeated() {
    let mut model = model();
    // The stores freeze the source and then roll back, whatever the target does.
    model.rolls_merges_back = true;
    let id = model.add_operator(merge(1, 2)).unwrap().operator_id;
    let version = |model: &Model| model.regions[&2].meta.region_epoch.unwrap().version;
    model.run(1);
    assert_eq!(version(&model), 1001, "frozen");
    model.run(20);
    assert_eq!(version(&model), 1001, "sent once");
    model.regions.get_mut(&2).unwrap().meta.region_epoch.as_mut().unwrap().version += 1;
    model.run(2);
    let (state, reason) = model.ended(id);
    assert_eq!(
        (state, reason.as_str()),
        (OperatorState::Cancelled, "the stores gave the merge up")
    );
    model.run(30);
    assert_eq!(version(&model), 1002);
}

#[test]
fn the_history_is_bounded() {
    let mut model = model();
    for turn in 0..2060 {
        let to_store_id = 2 + turn % 2;
        model.add_operator(transfer(1, to_store_id)).unwrap();
        model.step();
        model.regions.get_mut(&1).unwrap().leader = model.regions[&1].meta.peers[0].id;
        model.heartbeat(1);
    }
    let ended = model.finished_operators();
    assert_eq!(ended.len(), 2048);
    assert!(ended.is_sorted_by(|a, b| a.operator_id > b.operator_id), "newest first");
}

#[test]
fn an_administrators_operator_replaces_a_balancers() {
    let mut model = Model::new(4);
    model.catch_up_steps = 1000;
    model.create_regions(&vec![vec![1, 2, 3]; 4], 20 << 20);
    model.run(3);
    let busy: Vec<_> = model
        .core
        .schedule
        .operators
        .running()
        .filter(|operator| operator.plan.origin == "balance-region")
        .map(|operator| (operator.id, operator.plan.region))
        .collect();
    let (id, region) = busy[0];
    let leads = model.regions[&region.get()].clone();
    let to = leads.meta.peers.iter().find(|peer| peer.id != leads.leader && peer.store_id != 4);
    let to_store_id = to.unwrap().store_id;
    model.add_operator(transfer(region.get(), to_store_id)).unwrap();
    let (state, reason) = model.ended(id);
    assert_eq!(state, OperatorState::Cancelled);
    assert!(reason.starts_with("gives way"), "{reason}");
}

#[test]
fn a_new_scheduler_repairs_unfinished_operators() {
    for steps in 1..12 {
        let mut model = model();
        move_one(&mut model);
        for _ in 0..steps {
            model.step();
        }
        // A new leader knows the journal's records: here, the stores.
        let mut records = vec![crate::core::Record::Format(1), crate::core::Record::ClusterId(7)];
        records.push(crate::core::Record::IdWindow(50_000));
        records.extend(
            model.core.stores().map(|store| crate::core::Record::Store(store.meta.clone())),
        );
        let (core, change) = Scheduler::open(Config::default(), records, 7, model.now_ms).unwrap();
        model.core = core;
        model.core.apply(change, model.now_ms);
        model.run_until_idle(100);
        model.assert_replicated(3);
    }
}

#[test]
fn a_learner_or_joint_membership_of_unknown_origin_is_repaired() {
    let mut model = model();
    let region = model.regions.get_mut(&3).unwrap();
    let mut stray = metapb::Peer { id: 424_242, store_id: 4, ..Default::default() };
    stray.set_role(PeerRole::Learner);
    region.meta.peers.push(stray);
    region.meta.peers[0].set_role(PeerRole::DemotingVoter);
    region.leader = region.meta.peers[1].id;
    model.run_until_idle(100);
    model.assert_replicated(3);
    let origins: Vec<_> =
        model.finished_operators().into_iter().map(|ended| ended.origin).collect();
    assert!(origins.contains(&"leave-joint".to_owned()), "{origins:?}");
}
