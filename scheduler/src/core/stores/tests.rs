//! Registrations, addresses and heartbeats.

use super::*;

const DOWN_MS: u64 = 10_000;

fn store(id: u64, address: &str) -> metapb::Store {
    metapb::Store { id, address: address.into(), ..Default::default() }
}

fn register(stores: &mut Stores, asked: metapb::Store, now_ms: u64) -> Result<(), Error> {
    let id = asked.id.into();
    for record in stores.register(asked, now_ms, DOWN_MS)? {
        stores.apply(record, now_ms);
    }
    stores.touch(id, now_ms);
    Ok(())
}

#[test]
fn a_store_may_come_back_and_move() {
    let mut stores = Stores::default();
    register(&mut stores, store(1, "a:1"), 0).unwrap();
    register(&mut stores, store(1, "a:1"), 1).unwrap();
    register(&mut stores, store(1, "b:2"), 2).unwrap();
    assert_eq!(stores.get(1.into()).unwrap().meta.address, "b:2");
    assert_eq!(stores.serving().collect::<Vec<_>>(), [StoreId::new(1)]);
}

#[test]
fn only_a_dead_stores_address_can_be_taken_over() {
    let mut stores = Stores::default();
    register(&mut stores, store(1, "a:1"), 0).unwrap();
    let error = register(&mut stores, store(2, "a:1"), DOWN_MS - 1).unwrap_err();
    assert_eq!(
        error.to_string(),
        "address a:1 belongs to store 1, heard of 9999 ms ago; \
         stop it or give store 2 another address; \
         if store 1 is gone for good, say: flotilla store replace 1"
    );
    assert!(stores.get(2.into()).is_none());
    register(&mut stores, store(2, "a:1"), DOWN_MS).unwrap();
    assert_eq!(stores.get(1.into()).unwrap().meta.state(), StoreState::Offline);
    assert_eq!(stores.serving().collect::<Vec<_>>(), [StoreId::new(2)]);
}

fn state(stores: &Stores, id: u64) -> (StoreState, &str) {
    let store = stores.get(id.into()).unwrap();
    (store.meta.state(), &store.meta.address)
}

#[test]
fn a_replaced_store_that_returns_goes_on_and_its_successor_is_replaced() {
    let mut stores = Stores::default();
    register(&mut stores, store(1, "a:1"), 0).unwrap();
    register(&mut stores, store(2, "a:1"), DOWN_MS).unwrap();
    assert_eq!(state(&stores, 1), (StoreState::Offline, ""));
    let taken = register(&mut stores, store(1, "a:1"), DOWN_MS + 1).unwrap_err();
    assert!(matches!(taken, Error::AddressTaken { .. }), "{taken}");
    register(&mut stores, store(1, "a:1"), 2 * DOWN_MS).unwrap();
    assert_eq!(state(&stores, 1), (StoreState::Up, "a:1"));
    assert_eq!(state(&stores, 2), (StoreState::Offline, ""));
    // The successor has an address of its own: both are members.
    register(&mut stores, store(2, "a:2"), 2 * DOWN_MS).unwrap();
    assert_eq!(stores.serving().count(), 2);
}

#[test]
fn a_store_that_was_given_up_stays_so() {
    let mut stores = Stores::default();
    register(&mut stores, store(1, "a:1"), 0).unwrap();
    let lost = with_state(stores.get(1.into()).unwrap().meta.clone(), StateChange::MarkLost);
    stores.apply(lost, 0);
    register(&mut stores, store(2, "a:1"), 0).unwrap();
    assert!(matches!(register(&mut stores, store(1, "a:1"), 0), Err(Error::Refused(_))));
    register(&mut stores, store(1, "a:3"), 0).unwrap();
    assert_eq!(state(&stores, 1), (StoreState::Offline, "a:3"));
}

#[test]
fn the_owner_of_an_address_loses_it_but_not_its_membership() {
    let mut stores = Stores::default();
    register(&mut stores, store(1, "a:1"), 0).unwrap();
    register(&mut stores, store(2, "a:2"), 0).unwrap();
    register(&mut stores, store(1, "a:2"), DOWN_MS).unwrap();
    assert_eq!(state(&stores, 2), (StoreState::Up, ""));
    // If it still runs, it has to register again.
    let stats = pdpb::StoreStats { store_id: 2, ..Default::default() };
    assert_eq!(stores.heartbeat(stats, DOWN_MS), Err(Error::AddressLost(2.into())));
    register(&mut stores, store(2, "a:3"), DOWN_MS).unwrap();
    assert_eq!(state(&stores, 2), (StoreState::Up, "a:3"));
    assert_eq!(state(&stores, 1), (StoreState::Up, "a:2"));
}

#[test]
fn two_stores_exchange_addresses_without_waiting() {
    let mut stores = Stores::default();
    register(&mut stores, store(1, "a:1"), 0).unwrap();
    register(&mut stores, store(2, "a:2"), 0).unwrap();
    register(&mut stores, store(1, "a:2"), 1).unwrap_err();
    register(&mut stores, store(2, "a:1"), 2).unwrap();
    assert_eq!(state(&stores, 1), (StoreState::Up, ""));
    register(&mut stores, store(1, "a:2"), 3).unwrap();
    assert_eq!((state(&stores, 1).1, state(&stores, 2).1), ("a:2", "a:1"));
}

#[test]
fn only_the_directory_of_the_last_start_can_register() {
    let mut stores = Stores::default();
    let start = |incarnation, earlier_incarnations: &[u64]| metapb::Store {
        incarnation,
        earlier_incarnations: earlier_incarnations.to_vec(),
        ..store(1, "a:1")
    };
    let stats = |incarnation| pdpb::StoreStats { store_id: 1, incarnation, ..Default::default() };
    register(&mut stores, start(0, &[]), 0).unwrap();
    register(&mut stores, start(5, &[]), 0).unwrap();
    register(&mut stores, start(5, &[]), 0).unwrap();
    register(&mut stores, start(7, &[5, 6]), 0).unwrap();
    assert!(stores.get(1.into()).unwrap().meta.earlier_incarnations.is_empty());
    // A copy from before the last start.
    let refused = Err(Error::DirectoryCopied(1.into()));
    assert_eq!(register(&mut stores, start(8, &[5]), 0), refused);
    // The process of an earlier start ends; one of an earlier version goes on.
    assert!(matches!(stores.heartbeat(stats(5), 0), Err(Error::StartedAgain { .. })));
    assert_eq!(stores.heartbeat(stats(7), 0), Ok(NodeState::Serving));
    assert_eq!(stores.heartbeat(stats(0), 0), Ok(NodeState::Serving));
    // A store of an earlier version does not make the scheduler forget.
    register(&mut stores, start(0, &[]), 0).unwrap();
    assert_eq!(register(&mut stores, start(8, &[5]), 0), refused);
}

#[test]
fn a_store_goes_on_when_the_scheduler_was_restored_from_a_backup() {
    let mut stores = Stores::default();
    let start = |incarnation, earlier_incarnations| metapb::Store {
        incarnation,
        earlier_incarnations,
        ..store(1, "a:1")
    };
    // The backup was made before the last two starts.
    register(&mut stores, start(5, vec![]), 0).unwrap();
    let stats = || pdpb::StoreStats { store_id: 1, incarnation: 7, ..Default::default() };
    assert!(matches!(stores.heartbeat(stats(), 0), Err(Error::StartedAgain { .. })));
    register(&mut stores, start(7, vec![5, 6]), 0).unwrap();
    assert_eq!(stores.heartbeat(stats(), 0), Ok(NodeState::Serving));
}

#[test]
fn heartbeats_keep_a_store_alive_and_unknown_ones_are_refused() {
    let mut stores = Stores::default();
    register(&mut stores, store(1, "a:1"), 0).unwrap();
    let stats = |store_id| pdpb::StoreStats { store_id, ..Default::default() };
    assert_eq!(stores.heartbeat(stats(1), 5000), Ok(NodeState::Serving));
    assert_eq!(stores.heartbeat(stats(2), 0), Err(Error::StoreUnknown(2.into())));
    let one = stores.get(1.into()).unwrap();
    assert!(one.is_alive(14_999, DOWN_MS) && !one.is_alive(15_000, DOWN_MS));
    assert!(one.is_alive(4000, DOWN_MS), "a clock that fell back kills nobody");
    // A new registration keeps the statistics.
    register(&mut stores, store(1, "a:1"), 1).unwrap();
    assert!(stores.get(1.into()).unwrap().stats.is_some());
}

#[test]
fn a_tombstone_stays_one() {
    let mut stores = Stores::default();
    let mut dead = store(1, "a:1");
    dead.state = StoreState::Tombstone as i32;
    stores.apply(dead, 0);
    let refused = Err(Error::StoreTombstone(1.into()));
    assert_eq!(register(&mut stores, store(1, "a:1"), 0), refused);
    let stats = pdpb::StoreStats { store_id: 1, ..Default::default() };
    assert_eq!(stores.heartbeat(stats, 0), Err(Error::StoreTombstone(1.into())));
    register(&mut stores, store(2, "a:1"), 0).unwrap();
}

#[test]
fn bad_registrations_name_the_field() {
    let mut stores = Stores::default();
    let long = format!("{}:1", "h".repeat(ADDRESS_BYTES_MAX));
    for (asked, field) in [
        (store(0, "a:1"), "store.id"),
        (store(1, ""), "store.address"),
        (store(1, "a"), "store.address"),
        (store(1, ":1"), "store.address"),
        (store(1, "a:0"), "store.address"),
        (store(1, "a:port"), "store.address"),
        (store(1, &long), "store.address"),
        (metapb::Store { labels: vec![Default::default(); 33], ..store(1, "a:1") }, "store.labels"),
        (metapb::Store { state: 2, ..store(1, "a:1") }, "store.state"),
    ] {
        let error = register(&mut stores, asked, 0).unwrap_err();
        assert!(error.to_string().starts_with(field), "{error}");
    }
}

#[test]
fn a_store_whose_start_is_not_recorded_registers_again() {
    let mut stores = Stores::default();
    register(&mut stores, store(1, "a:1"), 0).unwrap();
    let stats = || pdpb::StoreStats { store_id: 1, incarnation: 7, ..Default::default() };
    assert_eq!(stores.heartbeat(stats(), 0), Err(Error::StartUnknown(1.into())));
    register(&mut stores, metapb::Store { incarnation: 7, ..store(1, "a:1") }, 0).unwrap();
    assert_eq!(stores.heartbeat(stats(), 0), Ok(NodeState::Serving));
}
