//! Sessions expire, alike on all peers.

use engine::{Cf, Engine};
use raftstore::command::{ClientId, WriteResult};
use raftstore::keys::Key;

use super::cluster::{Cluster, append};
use super::splits::{OLD_REGION, open_session};

const LIFE_TICKS: usize = 100;

fn cluster() -> Cluster {
    Cluster::led_by_with(1, |config| config.session_life_ms = LIFE_TICKS as u64 * config.tick_ms)
}

/// The number of stores that have a session on disk.
fn copies(cluster: &Cluster, region: u64, client: u64) -> usize {
    let key = Key::Session(region.into(), ClientId(client)).encode();
    cluster.nodes.iter().filter_map(|node| node.engine.get(Cf::Raft, &key).unwrap()).count()
}

#[test]
fn an_unused_session_expires_and_its_retry_is_not_applied() {
    let mut cluster = cluster();
    cluster.send_anywhere("k", open_session(7));
    cluster.send_anywhere("k", open_session(8));
    cluster.tick(LIFE_TICKS - 5);
    cluster.send_anywhere("k", append("k", "a", 7, 1));
    cluster.move_lead(2);
    for round in 1..=4 {
        let result = cluster.send_anywhere("x", append("x", "a", 8, round));
        assert_eq!(result, Some(Ok(WriteResult::Appended { value_bytes: round })));
        cluster.tick(LIFE_TICKS - 5);
        assert_eq!(copies(&cluster, OLD_REGION, 7), if round == 1 { 3 } else { 0 });
    }
    let retry = cluster.send_anywhere("k", append("k", "a", 7, 1));
    assert_eq!(retry, Some(Ok(WriteResult::SessionExpired { client: ClientId(7) })));
    assert_eq!(cluster.stored(2, "k").as_deref(), Some("a"));
    cluster.tick(2 * LIFE_TICKS);
    let last_index = cluster.status(2).raft.last_index;
    cluster.tick(3 * LIFE_TICKS);
    assert_eq!(cluster.status(2).raft.last_index, last_index, "no sessions, no entries");
    cluster.until_equal();
}

#[test]
fn sessions_expire_after_a_split_by_an_earlier_release() {
    let mut cluster = cluster();
    cluster.entries_without_context = Some(1);
    (0..50).for_each(|_| cluster.put(1, "k", "v"));
    cluster.send_anywhere("k", open_session(7));
    let regions = [OLD_REGION, cluster.split(OLD_REGION, &["m"])[0]];
    assert_eq!(regions.map(|region| copies(&cluster, region, 7)), [3, 3]);
    // Only the other stores have the split as an earlier release writes it.
    cluster.until_led();
    cluster.node(1).down = true;
    cluster.tick(5 * LIFE_TICKS);
    assert_eq!(regions.map(|region| copies(&cluster, region, 7)), [1, 1], "only store 1 has them");
}

#[test]
fn sessions_opened_together_after_the_split_of_a_full_table_all_stay() {
    let mut cluster = Cluster::led_by(1);
    (0..50).for_each(|_| cluster.put(1, "k", "v"));
    for client in 1..=raftstore::apply::SESSIONS_MAX as u64 {
        cluster.write(1, open_session(client));
    }
    cluster.settle();
    cluster.send_anywhere("x", append("x", "a", 1, 1));
    let new = cluster.split(OLD_REGION, &["m"])[0];
    cluster.until_led();
    for client in 9000..9010 {
        cluster.write_with(1, cluster.header_of(new), open_session(client));
    }
    cluster.tick(4);
    assert!((9000..9010).all(|client| copies(&cluster, new, client) == 3));
    assert_eq!([1, 2].map(|client| copies(&cluster, new, client)), [3, 0], "the oldest go first");
}
