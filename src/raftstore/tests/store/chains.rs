//! Chained commits: a write that takes effect only together with an earlier one.

use proto::chain::{Chain, ChainLink, TxnName};
use raftstore::command::WriteResult;
use raftstore::{RegionError, RequestHeader};

use crate::cluster::{Cluster, REGION, Slot, put};

const APPLIED: Option<Result<WriteResult, RegionError>> = Some(Ok(WriteResult::Applied));
const BROKEN: Option<Result<WriteResult, RegionError>> = Some(Err(RegionError::ChainBroken));

fn name(number: u64) -> TxnName {
    TxnName { primary: number.to_string().into(), start_ts: number }
}

/// The commit of a chain with this number; the first has the number 1.
fn link(number: u64) -> ChainLink {
    let chain = if number == 1 { Chain::First } else { Chain::After(name(number - 1)) };
    ChainLink { name: name(number), commit_ts: 100, chain }
}

/// Sends a write to store 1, whose key is the number of its link.
fn send(cluster: &mut Cluster, link: ChainLink) -> Slot<WriteResult> {
    let key = link.name.start_ts.to_string();
    let header = RequestHeader::new(REGION, cluster.status(1).region.region_epoch.unwrap());
    cluster.write_with(1, RequestHeader { link: Some(Box::new(link)), ..header }, put(&key, "v"))
}

#[test]
fn a_commit_is_proposed_before_the_previous_one_is_committed() {
    let mut cluster = Cluster::led_by(1);
    let before = cluster.status(1).raft.last_index.0;
    let slots = [1, 2, 3].map(|number| {
        let slot = send(&mut cluster, link(number));
        cluster.turn_only(1);
        slot
    });
    assert_eq!(cluster.status(1).raft.last_index.0, before + 3);
    assert_eq!(slots[0].take(), None);
    cluster.settle();
    assert_eq!(slots.map(|slot| slot.take()), [APPLIED; 3]);
}

#[test]
fn a_commit_needs_the_named_one_at_no_higher_timestamp() {
    let mut cluster = Cluster::led_by(1);
    send(&mut cluster, link(1));
    let of_other_key = Chain::After(TxnName { primary: "other".into(), ..name(1) });
    assert_eq!(send(&mut cluster, ChainLink { chain: of_other_key, ..link(2) }).take(), BROKEN);
    assert_eq!(send(&mut cluster, ChainLink { commit_ts: 99, ..link(2) }).take(), BROKEN);
    assert_eq!(send(&mut cluster, link(3)).take(), BROKEN);
    cluster.settle();
    assert_eq!((cluster.stored(1, "2"), cluster.stored(1, "3")), (None, None));
}

#[test]
fn a_chain_ends_with_a_commit_that_another_leader_has_overwritten() {
    let mut cluster = Cluster::led_by(1);
    cluster.isolate(1);
    send(&mut cluster, link(1));
    cluster.until("another store leads", |all| all.leader_of(REGION.get()).unwrap_or(1) != 1);
    cluster.blocked_links.clear();
    cluster.until_equal();
    cluster.move_lead(1);
    assert_eq!(cluster.stored(1, "1"), None);
    assert_eq!(send(&mut cluster, link(2)).take(), BROKEN);
}

#[test]
fn a_chain_ends_with_a_commit_that_a_failed_transfer_has_dropped() {
    let mut cluster = Cluster::led_by(1);
    let term = cluster.status(1).raft.term;
    cluster.ask_transfer(1, 20);
    cluster.turn_only(1);
    cluster.deliver();
    cluster.turn_only(2);
    let dropped = send(&mut cluster, link(1));
    assert_eq!(dropped.take(), None);
    // The target's response begins the transfer before the write is proposed.
    cluster.deliver();
    cluster.isolate(2);
    cluster.tick(3 * cluster.config.election_timeout_ticks as usize);
    assert!(matches!(dropped.take(), Some(Err(RegionError::NotLeader { .. }))));
    assert_eq!(cluster.status(1).raft.term, term);
    assert_eq!(send(&mut cluster, link(2)).take(), BROKEN);
}

#[test]
fn a_chain_ends_with_a_commit_that_was_proposed_behind_a_split() {
    let mut cluster = Cluster::led_by(1);
    cluster.request_split(REGION.get(), &["m"]);
    cluster.answer_split_requests(1);
    let stale = send(&mut cluster, link(1));
    cluster.until_led();
    assert!(matches!(stale.take(), Some(Err(RegionError::EpochNotMatch { .. }))));
    assert_eq!(cluster.region_with("2").id, REGION.get());
    assert_eq!(send(&mut cluster, link(2)).take(), BROKEN);
}
