//! A small request whose keys have a long history leaves the network thread, and no other does.

use ::txn::Key;
use engine::{Cf, Engine, WriteBatch};

use super::*;
use crate::backend::DELETED_MAX;

/// A store in which more versions of the key `m` were collected than a network thread steps over.
fn store_with_tombstones() -> Store {
    let store = Store::new();
    let mut batch = WriteBatch::new();
    for ts in 0..=DELETED_MAX {
        batch.delete(Cf::Write, Key::from_user(b"m").at((ts + 1).into()));
    }
    store.engine.write(&batch).unwrap();
    store
}

fn hops(store: &Store) -> (u64, u64) {
    (store.counters.long_reads.get(), store.counters.txn_hops.get())
}

#[tokio::test]
async fn requests_beside_tombstones_stay_on_the_network_thread() {
    let store = store_with_tombstones();
    assert_eq!(store.value("a", at(1)).await, None);
    store.write(at(2), at(3), &[("a", "1"), ("b", "2")]).await;
    assert_eq!(hops(&store), (0, 0));
    assert!(store.engine.read_cost().tombstones < 50);
}

#[tokio::test]
async fn requests_that_pass_many_tombstones_go_on_on_another_thread() {
    let store = store_with_tombstones();
    assert_eq!(store.value("m", at(1)).await, None);
    assert_eq!(hops(&store), (1, 0));
    store.write(at(2), at(3), &[("a", "1"), ("m", "2")]).await;
    assert_eq!(hops(&store), (1, 1));
    assert_eq!(store.value("m", at(4)).await.as_deref(), Some("2"));
    assert_eq!(hops(&store), (1, 1), "the new version precedes the tombstones");
}
