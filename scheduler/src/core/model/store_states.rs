//! Stores that go down, are drained, removed or replaced.

use proto::flotillapb::StoreLife;
use proto::flotillapb::change_store_request::{Change, Drain, Label, Remove, Replace};
use proto::metapb;

use super::Model;

fn thirty(stores: &[u64]) -> Vec<Vec<u64>> {
    (0..30)
        .map(|at| stores.iter().copied().cycle().skip(at % stores.len()).take(3).collect())
        .collect()
}

#[test]
fn the_peers_of_a_down_store_are_replaced() {
    let mut model = Model::balanced(5, &thirty(&[1, 2, 3, 4, 5]));
    model.alive.remove(&3);
    model.run(15);
    assert_eq!(model.store_view(3).life(), StoreLife::Disconnected);
    assert!(model.store_view(3).region_count > 0, "it may come back");
    model.run(20);
    assert_eq!(model.store_view(3).life(), StoreLife::Down);
    model.run_until_idle(300);
    model.assert_replicated(3);
    model.assert_even(|_| true, 1);
    assert_eq!(model.store_view(3).region_count, 0);
    // It returns without peers and receives new ones.
    model.alive.insert(3);
    model.run_until_idle(300);
    model.assert_even(|_| true, 1);
}

#[test]
fn with_three_stores_a_down_one_keeps_its_peers() {
    let mut model = Model::balanced(3, &thirty(&[1, 2, 3]));
    let made = model.operator_count();
    model.alive.remove(&3);
    model.run(300);
    assert!(
        model.regions.values().all(|region| region.meta.peers.len() == 3),
        "nothing is given up"
    );
    // Leaders failed over by themselves; at most they are balanced over the two live stores.
    assert!(model.operator_count() - made <= 30);
}

#[test]
fn a_drained_store_is_emptied_and_can_be_removed() {
    for leaving in 1..=4 {
        let mut model = Model::balanced(4, &thirty(&[1, 2, 3, 4]));
        let before = model.store_view(leaving).region_count;
        model.drain(leaving);
        model.run(1);
        assert_eq!(model.store_view(leaving).life(), StoreLife::Draining);
        assert_eq!(model.store_view(leaving).drain_peers_total, before);
        model.run_until_idle(300);
        let view = model.store_view(leaving);
        assert_eq!((view.region_count, view.leader_count, view.drain_peers_left), (0, 0, 0));
        model.assert_replicated(3);
        model.assert_even(|store| store != leaving, 1);
        model.change_store(leaving, Change::Remove(Remove { lost: false }));
        assert_eq!(model.store_view(leaving).life(), StoreLife::Tombstone);
    }
}

#[test]
fn a_drain_without_a_target_reduces_replicas_or_reports_blockers() {
    // One of three stores is drained: two stores can hold two replicas.
    let mut model = Model::balanced(3, &thirty(&[1, 2, 3]));
    model.drain(2);
    model.run_until_idle(300);
    model.assert_replicated(2);
    assert_eq!(model.store_view(2).region_count, 0);
    // The drain is cancelled: three replicas again.
    model.change_store(2, Change::Drain(Drain { cancel: true }));
    model.run_until_idle(300);
    model.assert_replicated(3);
    model.assert_even(|_| true, 1);

    // With `max_replicas` set to 3 the drain waits and reports the reason.
    model.set("max_replicas", "3");
    model.drain(2);
    model.run(30);
    let view = model.store_view(2);
    assert_eq!((view.drain_peers_left, view.drain_peers_total), (30, 30));
    assert_eq!(view.blockers.len(), 30);
    assert!(view.blockers.iter().all(|blocker| blocker.reason == "no other store is up"));
    model.add_store(4, &[]);
    model.run_until_idle(300);
    assert_eq!(model.store_view(2).region_count, 0);
    model.assert_replicated(3);
}

#[test]
fn a_lost_store_becomes_a_tombstone_when_its_peers_are_replaced() {
    let mut model = Model::balanced(4, &thirty(&[1, 2, 3, 4]));
    model.alive.remove(&4);
    model.run(12);
    model.change_store(4, Change::Remove(Remove { lost: true }));
    assert_eq!(model.store_view(4).life(), StoreLife::Offline);
    model.run_until_idle(300);
    assert_eq!(model.store_view(4).life(), StoreLife::Tombstone);
    model.assert_replicated(3);
}

#[test]
fn a_new_store_takes_over_address_and_labels_of_a_replaced_one() {
    let mut model = Model::balanced(3, &thirty(&[1, 2, 3]));
    let host = metapb::StoreLabel { key: "host".into(), value: "h2".into() };
    model.change_store(2, Change::Label(Label { labels: vec![host.clone()], remove: vec![] }));
    let newcomer = metapb::Store { id: 9, address: "store-2:1".into(), ..Default::default() };
    model.run(1);
    let refusal = model.core.put_store(newcomer.clone(), model.now_ms).unwrap_err().to_string();
    assert!(refusal.contains("flotilla store replace 2"), "{refusal}");
    model.alive.remove(&2);
    model.run(12);
    model.change_store(2, Change::Replace(Replace { new_store_id: 0 }));
    model.put_store(newcomer);
    model.run_until_idle(300);
    model.assert_replicated(3);
    model.assert_even(|_| true, 1);
    assert_eq!(model.store_view(9).store.unwrap().labels, [host]);
    assert_eq!(model.store_view(2).life(), StoreLife::Tombstone);
    // The old store comes back.
    let old = metapb::Store { id: 2, address: "store-2:1".into(), ..Default::default() };
    assert_eq!(
        model.core.put_store(old, model.now_ms),
        Err(crate::core::Error::StoreTombstone(2.into()))
    );
}

#[test]
fn peers_are_spread_over_zones_and_hosts_and_never_closer() {
    let mut model = Model::new(0);
    for id in 1..=6 {
        let zone = format!("z{}", (id - 1) / 2);
        model.add_store(id, &[("zone", &zone), ("host", &format!("h{id}"))]);
    }
    // All peers start in the first two zones.
    model.create_regions(&thirty(&[1, 2, 3, 4]), 20 << 20);
    model.run_until_idle(600);
    model.assert_replicated(3);
    model.assert_even(|_| true, 1);
    for region in model.regions.values() {
        let zones: std::collections::BTreeSet<u64> =
            region.meta.peers.iter().map(|peer| (peer.store_id - 1) / 2).collect();
        assert_eq!(zones.len(), 3, "{:?}", region.meta);
    }
    let made = model.operator_count();
    model.run(60);
    assert_eq!(model.operator_count(), made);
}

#[test]
fn no_two_peers_share_a_host_and_a_drain_says_so() {
    let mut model = Model::new(0);
    for (id, host) in [(1, "a"), (2, "b"), (3, "c"), (4, "a")] {
        model.add_store(id, &[("host", host)]);
    }
    model.create_regions(&thirty(&[1, 2, 3]), 20 << 20);
    model.run_until_idle(300);
    model.set("max_replicas", "3");
    for region in model.regions.values() {
        let here = |store: u64| region.meta.peers.iter().any(|peer| peer.store_id == store);
        assert!(!(here(1) && here(4)), "{:?}", region.meta);
    }
    model.drain(2);
    model.run(20);
    let view = model.store_view(2);
    assert_eq!(view.drain_peers_left, 30);
    assert!(view.blockers.iter().all(|why| why.reason == "no store satisfies host isolation"));
}

#[test]
fn labelled_stores_share_the_copies_of_an_unlabelled_store_on_their_machine() {
    let mut model = Model::new(3);
    model.create_regions(&thirty(&[1, 2, 3]), 20 << 20);
    model.run_until_idle(300);
    model.add_store_at(4, "store-1:2", &[("host", "first")]);
    model.add_store_at(5, "store-1:3", &[("host", "first")]);
    model.run_until_idle(600);

    let first_machine = [1, 4, 5];
    for region in model.regions.values() {
        let here = region.meta.peers.iter().filter(|peer| first_machine.contains(&peer.store_id));
        assert_eq!(here.count(), 1, "{:?}", region.meta);
    }
    for store in first_machine {
        assert!((8..=12).contains(&model.store_view(store).region_count), "{:?}", model.counts());
    }
}

#[test]
fn a_single_store_grows_to_three_replicas_as_stores_join() {
    let mut model = Model::new(1);
    model.create_regions(&vec![vec![1]; 12], 20 << 20);
    model.run_until_idle(100);
    model.assert_replicated(1);
    model.add_store(2, &[]);
    // The second copy waits for a minute.
    model.run(60);
    model.run_until_idle(200);
    model.assert_replicated(2);
    model.add_store(3, &[]);
    model.run_until_idle(200);
    model.assert_replicated(3);
    model.assert_even(|_| true, 1);
    model.set("max_replicas", "1");
    model.run_until_idle(300);
    model.assert_replicated(1);
    model.assert_even(|_| true, 1);
    model.set("max_replicas", "3");
    model.run_until_idle(300);
    model.assert_replicated(3);
}

#[test]
fn a_clock_jump_makes_no_store_look_down() {
    let mut model = Model::balanced(4, &thirty(&[1, 2, 3, 4]));
    let made = model.operator_count();
    for jump in [3_600_000u64, 86_400_000] {
        model.now_ms += jump;
        model.run(5);
        model.now_ms -= jump;
        model.run(5);
    }
    assert_eq!(model.operator_count(), made);
    assert_eq!(model.store_view(1).life(), StoreLife::Up);
}

#[test]
fn a_restart_with_fewer_initial_stores_plans_the_first_regions() {
    let mut model = Model::new(1);
    let records = model.backup();
    model.restore(records.clone());
    assert!(!model.core.is_bootstrapped());
    model.core.config.initial_stores = 1;
    model.core.config.replicas = 1;
    model.restore(records);
    assert!(!model.core.initial_regions(1.into()).unwrap().expect("planned").is_empty());
}
