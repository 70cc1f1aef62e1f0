//! Which regions are repaired first, what a repair waits for, and what administrators see of it.

use proto::flotillapb::ChangeStoreRequest;
use proto::flotillapb::change_store_request::{Change, Remove};

use super::Model;

/// Groups of regions on the same stores; balancers are paused.
fn model(stores: u64, groups: &[(usize, &[u64])]) -> Model {
    let mut model = Model::new(stores);
    let placement = groups.iter().flat_map(|(count, stores)| vec![stores.to_vec(); *count]);
    model.create_regions(&placement.collect::<Vec<_>>(), 20 << 20);
    model.pause("");
    model
}

fn on_hosts(hosts: &[&str], stores: &[u64]) -> Model {
    let mut model = Model::new(0);
    (1..).zip(hosts).for_each(|(id, host)| model.add_store(id, &[("host", host)]));
    model.create_regions(&vec![stores.to_vec(); 30], 20 << 20);
    model
}

fn running(model: &Model) -> Vec<u64> {
    model.core.schedule.operators.running().map(|operator| operator.plan.region.get()).collect()
}

#[test]
fn regions_without_a_majority_get_no_operator_and_block_nothing() {
    let mut model = model(7, &[(60, &[3, 1, 2]), (60, &[4, 5, 1])]);
    model.run(2);
    model.alive.retain(|store| *store > 2);
    model.run(35);
    assert_eq!(running(&model), [0; 0]);
    assert_eq!(model.store_view(1).region_count, 60);
    assert!(model.finished_operators().iter().all(|operator| operator.region_id > 60));
}

#[test]
fn regions_with_the_fewest_live_peers_are_repaired_first() {
    let one_lost = &[3, 4, 5, 6, 1][..];
    let two_lost = &[3, 4, 5, 1, 2][..];
    let mut model = model(8, &[(100, one_lost), (10, two_lost), (100, one_lost)]);
    model.set("max_replicas", "5");
    model.set("replica_schedule_limit", "2");
    model.run(2);
    model.alive.retain(|store| *store > 2);
    model.run(45);
    let mut ended = model.finished_operators();
    ended.sort_by_key(|operator| operator.operator_id);
    let mut first: Vec<u64> = ended[..10].iter().map(|operator| operator.region_id).collect();
    first.sort_unstable();
    assert_eq!(first, (101..=110).collect::<Vec<_>>());
}

#[test]
fn a_leader_that_does_not_answer_loses_its_slot_until_it_reports() {
    let mut model = model(4, &[(3, &[1, 2, 3])]);
    model.set("replica_schedule_limit", "1");
    model.run(2);
    model.regions.get_mut(&1).unwrap().cut_off = true;
    model.drain(3);
    model.run(20);
    assert_eq!((running(&model), model.store_view(3).region_count), (vec![], 1));
    assert_eq!(model.region_views()[0].placement, "the region's leader does not answer");
    model.regions.get_mut(&1).unwrap().cut_off = false;
    model.run(3);
    assert_eq!(model.store_view(3).region_count, 0);
}

#[test]
fn a_repair_does_not_wait_for_a_silent_target_or_a_lost_majority() {
    for (fails, repaired) in [(3, true), (2, false)] {
        let mut model = model(4, &[(1, &[1, 2])]);
        model.catch_up_steps = 100_000;
        model.run(2);
        assert_eq!(model.regions[&1].meta.peers[2].store_id, 3);
        model.catch_up_steps = 2;
        model.alive.remove(&fails);
        model.run(14);
        assert_eq!(running(&model), [0; 0]);
        if repaired {
            model.assert_replicated(3);
        }
    }
}

#[test]
fn with_too_few_hosts_new_disks_are_filled_and_drained() {
    let mut model = on_hosts(&["a", "a", "a", "b"], &[1, 2, 4]);
    model.run_until_idle(100);
    model.assert_even(|store| store != 4, 1);
    assert_eq!(model.counts()[&4].1, 30, "every region stays on both hosts");
    model.drain(1);
    model.run_until_idle(100);
    assert_eq!(model.counts()[&1].1, 0);
}

#[test]
fn a_lost_copy_is_replaced_on_a_shared_host_and_spread_again_later() {
    let mut model = on_hosts(&["a", "a", "a", "b"], &[1, 2, 4]);
    model.set("location_labels", "zone");
    model.run_until_idle(100);
    for fails in [1, 4] {
        model.alive.remove(&fails);
        model.run(45);
        model.assert_replicated(3);
        model.alive.insert(fails);
        model.run_until_idle(100);
        assert_eq!(model.counts()[&4].1, 30);
    }
}

#[test]
fn missing_copies_are_shown_with_the_reason() {
    let mut model = model(3, &[(2, &[1, 2, 3])]);
    let shown = |model: &mut Model, seconds| {
        model.run(seconds);
        let view = model.region_views().remove(0);
        assert_eq!(view.lacks_copies, !view.placement.is_empty());
        view.placement
    };
    assert_eq!(shown(&mut model, 2), "");
    model.alive.remove(&3);
    assert_eq!(shown(&mut model, 11), "2 of 3 copies: waiting for a peer to return or catch up");
    assert_eq!(shown(&mut model, 20), "2 of 3 copies: no other store is up");
    model.alive.remove(&1);
    assert_eq!(shown(&mut model, 11), "1 of 3 copies: the region has no live majority");
    assert_eq!(model.region_views()[0].leader, None);
    let store = model.store_view(1);
    assert_eq!((store.leader_count, store.lacking_copies_count), (0, 2));
    assert_eq!(store.lacking_copies[0].reason, shown(&mut model, 0));
}

#[test]
fn a_cluster_of_one_or_two_stores_lacks_no_copies() {
    for stores in [&[1][..], &[1, 2]] {
        let mut model = model(stores.len() as u64, &[(1, stores)]);
        model.run(2);
        let view = model.region_views().remove(0);
        assert!(!view.lacks_copies && view.placement.is_empty(), "{view:?}");
    }
}

#[test]
fn a_store_that_reports_being_empty_is_removed_although_a_region_has_no_leader() {
    let mut model = model(5, &[(2, &[1, 2, 3])]);
    model.run(2);
    model.alive.retain(|store| *store > 2);
    let records = model.backup();
    model.restore(records);
    let removes = |model: &mut Model, store_id| {
        model.run(11);
        let change = Some(Change::Remove(Remove { lost: false }));
        let request = ChangeStoreRequest { store_id, change, ..Default::default() };
        model.core.change_store(request, model.now_ms).is_ok()
    };
    assert!(!removes(&mut model, 4), "a store of an earlier version");
    model.split_above(64 << 20, u64::MAX);
    assert!(removes(&mut model, 4));
    assert!(!removes(&mut model, 3), "it has peers");
    model.alive.remove(&5);
    assert!(!removes(&mut model, 5), "its report is old");
}

fn single_store() -> Model {
    let mut model = model(1, &[(3, &[1])]);
    model.run(2);
    model.add_store(2, &[]);
    model.run(50);
    assert_eq!(model.store_view(2).region_count, 0, "the second store may stop again");
    model
}

#[test]
fn a_second_store_gets_copies_when_it_has_stayed_for_a_minute() {
    let mut model = single_store();
    model.run(30);
    model.assert_replicated(2);
}

#[test]
fn the_second_copy_votes_together_with_the_third() {
    let mut model = single_store();
    model.add_store(3, &[]);
    model.run(8);
    model.assert_replicated(3);
    assert_eq!(model.finished_operators().len(), 3, "each region needs one change");
}
