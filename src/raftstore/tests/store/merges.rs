//! Merges: with lagging peers, with leaders on different stores, with crashes. An impossible merge
//! is refused; one that cannot be completed is rolled back; never both.

use proto::metapb;
use raftstore::command::{ClientId, Request, WriteResult};
use raftstore::{AdminCommand, Config, RegionError};

use super::cluster::{Cluster, REGION, append, put};
use super::regions::split_key;
use super::snapshots::small_log;

pub(crate) const LEFT: u64 = REGION.get();

/// Two regions, split at `m` and both led by store 1, and the id of the right one.
pub(crate) fn two_regions_with(adjust: impl FnOnce(&mut Config)) -> (Cluster, u64) {
    let mut cluster = Cluster::led_by_with(1, |config| {
        config.merge_timeout_ticks = 40;
        adjust(config);
    });
    cluster.put(1, "apple", "1");
    cluster.put(1, "pear", "2");
    let right = cluster.split(LEFT, &["m"])[0];
    cluster.until_led();
    cluster.until_equal();
    (cluster, right)
}

pub(crate) fn two_regions() -> (Cluster, u64) {
    two_regions_with(|_| {})
}

pub(crate) fn target(cluster: &Cluster, id: u64) -> metapb::Region {
    let leader = cluster.leader_of(id).expect("led");
    metapb::Region::clone(&cluster.region(leader, id).expect("there").region)
}

pub(crate) fn request_merge(
    cluster: &mut Cluster,
    source: u64,
    into: u64,
) -> Result<(), RegionError> {
    let target = target(cluster, into);
    cluster.run_admin(source, AdminCommand::Merge { target })
}

pub(crate) fn is_merging(cluster: &Cluster, store: u64, id: u64) -> bool {
    cluster.region(store, id).is_some_and(|status| status.merging)
}

/// Starts a merge into the left region that waits for the log of store `stalled`, and checks that
/// the source is frozen on store `frozen`.
pub(crate) fn freeze(cluster: &mut Cluster, source: u64, stalled: u64, frozen: u64) {
    cluster.node(stalled).stall_log = true;
    assert_eq!(request_merge(cluster, source, LEFT), Ok(()));
    cluster.settle();
    assert!(is_merging(cluster, frozen, source));
}

/// Checks that the merge is complete on all stores.
pub(crate) fn check_merged(cluster: &mut Cluster, source: u64, into: u64) {
    cluster.until("the end of the source on all stores", |cluster| {
        (1..=3).all(|store| cluster.region(store, source).is_none())
    });
    cluster.until_led();
    cluster.until_equal();
    cluster.check_tiled();
    let merged = target(cluster, into);
    assert!(merged.start_key.is_empty() && merged.end_key.is_empty(), "{merged:?}");
    cluster.put_anywhere("apple", "3");
    cluster.put_anywhere("pear", "4");
    cluster.until_equal();
    for store in 1..=3 {
        assert_eq!(cluster.stored(store, "apple").as_deref(), Some("3"));
        assert_eq!(cluster.stored(store, "pear").as_deref(), Some("4"));
    }
}

/// Checks that the merge was rolled back and both regions serve.
pub(crate) fn check_rolled_back(cluster: &mut Cluster, source: u64) {
    cluster.until("the end of the merge", |cluster| {
        (1..=3).all(|store| cluster.region(store, source).is_some_and(|status| !status.merging))
    });
    cluster.until_led();
    cluster.until_equal();
    cluster.check_tiled();
    cluster.put_anywhere("apple", "3");
    cluster.put_anywhere("pear", "4");
}

#[test]
fn a_region_merges_into_its_left_neighbour() {
    let (mut cluster, right) = two_regions();
    let before = target(&cluster, LEFT).region_epoch.unwrap();
    assert_eq!(request_merge(&mut cluster, right, LEFT), Ok(()));
    cluster.settle();
    assert_eq!(cluster.regions(1).len(), 1, "both leaders are on this store: no tick has passed");
    check_merged(&mut cluster, right, LEFT);
    let after = target(&cluster, LEFT).region_epoch.unwrap();
    assert!(after.version > before.version && after.conf_ver == before.conf_ver);
    for store in 1..=3 {
        assert_eq!(cluster.node(store).store.status().counters.merges, 1);
    }
    // The result is the same after a restart.
    cluster.crash_and_restart(&[1, 2, 3]);
    cluster.until_led();
    check_merged(&mut cluster, right, LEFT);
}

#[test]
fn a_merged_region_can_be_split_and_merged_again() {
    let (mut cluster, right) = two_regions();
    assert_eq!(request_merge(&mut cluster, right, LEFT), Ok(()));
    check_merged(&mut cluster, right, LEFT);
    let again = cluster.split(LEFT, &["g"])[0];
    cluster.until_led();
    assert_eq!(request_merge(&mut cluster, again, LEFT), Ok(()));
    check_merged(&mut cluster, again, LEFT);
}

#[test]
fn a_merge_moves_both_leaders_to_one_store() {
    let (mut cluster, right) = two_regions();
    cluster.transfer_leader(LEFT, 2);
    cluster.transfer_leader(right, 3);
    let target = target(&cluster, LEFT);
    assert_eq!(cluster.run_admin(right, AdminCommand::Merge { target }), Ok(()));
    check_merged(&mut cluster, right, LEFT);
    assert_eq!(cluster.leader_of(LEFT), Some(2), "the target kept its leader");
}

#[test]
fn a_merging_region_refuses_requests() {
    let (mut cluster, right) = two_regions();
    cluster.tick(3);
    let header = cluster.header_of(right);
    let read = |cluster: &Cluster, header: &raftstore::RequestHeader| {
        let read = cluster.reader(1).read(header, || cluster.now, |_| cluster.stored(1, "pear"));
        read.ok()
    };
    assert!(read(&cluster, &header).is_some());
    // One peer does not apply its entries, so the merge cannot continue.
    freeze(&mut cluster, right, 3, 1);
    assert_eq!(read(&cluster, &header), None);
    let frozen = cluster.header_of(right);
    for header in [header, frozen.clone()] {
        assert_eq!(read(&cluster, &header), None);
        let slot = cluster.write_with(1, header, put("pear", "v"));
        let error = slot.take().expect("at once");
        assert_eq!(error, Err(RegionError::Merging { region: right.into() }));
    }
    let split = cluster.run_admin(right, AdminCommand::Split { keys: vec![split_key("t")] });
    assert_eq!(split.err(), Some(RegionError::Merging { region: right.into() }));
    let again = request_merge(&mut cluster, right, LEFT);
    assert_eq!(again.err(), Some(RegionError::Merging { region: right.into() }));
    cluster.put_anywhere("apple", "the target serves");
    cluster.node(3).stall_log = false;
    check_merged(&mut cluster, right, LEFT);
}

#[test]
fn a_target_waits_for_a_lagging_source_on_its_store() {
    for stalled in [2, 3] {
        let (mut cluster, right) = two_regions();
        // The log grows but is not applied; the other stores complete the merge without this one.
        cluster.node(stalled).stall_apply = true;
        for i in 0..20 {
            cluster.put_anywhere(&format!("pear{i}"), "v");
        }
        assert_eq!(request_merge(&mut cluster, right, LEFT), Ok(()));
        cluster.until("the merge elsewhere", |cluster| cluster.region(1, right).is_none());
        cluster.put_anywhere("plum", "after");
        assert!(cluster.region(stalled, right).is_some());
        cluster.node(stalled).stall_apply = false;
        cluster.until_equal();
        check_merged(&mut cluster, right, LEFT);
        assert_eq!(cluster.stored(stalled, "pear19").as_deref(), Some("v"));
        assert_eq!(cluster.stored(stalled, "plum").as_deref(), Some("after"));
    }
}

#[test]
fn a_store_that_only_has_the_log_learns_the_commit_from_the_target() {
    let (mut cluster, right) = two_regions();
    cluster.commit_hidden = Some((3, right));
    cluster.put_anywhere("pear0", "v");
    cluster.put_anywhere("pear4", "v");
    assert_eq!(request_merge(&mut cluster, right, LEFT), Ok(()));
    cluster.settle();
    assert!(cluster.region(1, right).is_none(), "store 3 has acknowledged the freeze");
    check_merged(&mut cluster, right, LEFT);
    assert_eq!(cluster.stored(3, "pear4").as_deref(), Some("v"));
}

#[test]
fn a_retry_across_a_merge_is_applied_once() {
    let (mut cluster, right) = two_regions();
    let open = |client| Request::OpenSession { client: ClientId(client) };
    cluster.send_anywhere("apple", open(7));
    cluster.send_anywhere("pear", open(7));
    cluster.send_anywhere("pear", open(8));
    let early = cluster.send_anywhere("apple", append("apple", "x", 7, 1));
    let first = cluster.send_anywhere("pear", append("pear", "a", 7, 2));
    let second = cluster.send_anywhere("pear", append("pear", "b", 8, 1));
    assert_eq!(early, Some(Ok(WriteResult::Appended { value_bytes: 2 })));
    assert_eq!(request_merge(&mut cluster, right, LEFT), Ok(()));
    cluster.until("the merge", |cluster| cluster.region(1, right).is_none());
    cluster.until_led();
    assert_eq!(cluster.send_anywhere("pear", append("pear", "a", 7, 2)), first);
    assert_eq!(cluster.send_anywhere("pear", append("pear", "b", 8, 1)), second);
    let stale = cluster.send_anywhere("apple", append("apple", "x", 7, 1));
    assert_eq!(stale, Some(Ok(WriteResult::StaleSequence { last: 2 })), "the larger one won");
    assert_eq!(cluster.stored(1, "pear").as_deref(), Some("2ab"));
    assert_eq!(cluster.stored(1, "apple").as_deref(), Some("1x"));
}

#[test]
fn a_merge_with_an_unreachable_peer_is_rolled_back() {
    let (mut cluster, right) = two_regions();
    cluster.transfer_leader(LEFT, 2);
    freeze(&mut cluster, right, 3, 1);
    cluster.crash(3);
    let before = target(&cluster, LEFT).region_epoch.unwrap().version;
    cluster.until("the end of the merge", |cluster| {
        (1..=2).all(|store| cluster.region(store, right).is_some_and(|status| !status.merging))
    });
    assert_eq!(target(&cluster, LEFT).region_epoch.unwrap().version, before + 1, "abandoned");
    cluster.put_anywhere("pear", "v");
    cluster.restart(3);
    check_rolled_back(&mut cluster, right);
    // The merge succeeds once the peer is back.
    assert_eq!(request_merge(&mut cluster, right, LEFT), Ok(()));
    check_merged(&mut cluster, right, LEFT);
}

/// Store 3 lags far behind in the source, whose leader has not checked its log for compaction yet.
fn source_with_lagging_peer() -> (Cluster, u64) {
    let (mut cluster, right) = two_regions_with(small_log);
    cluster.region_blocked = Some((3, right));
    for i in 0..100 {
        cluster.put_anywhere(&format!("p{i}"), "v");
    }
    (cluster, right)
}

fn check_serves_without_store_2(mut cluster: Cluster, source: u64) {
    cluster.node(1).stall_apply = false;
    cluster.settle();
    cluster.crash(2);
    cluster.region_blocked = None;
    cluster.until("store 3 catches up and the merge ends", |cluster| {
        cluster.stored(3, "p99").is_some() && !is_merging(cluster, 1, source)
    });
    cluster.until("a leader that serves", |cluster| {
        cluster.try_region_with("pear").is_some_and(|region| cluster.leader_of(region.id).is_some())
    });
    cluster.put_anywhere("pear", "v");
}

#[test]
fn a_source_is_not_frozen_while_a_peer_needs_compacted_entries() {
    for is_compaction_applied in [true, false] {
        let (mut cluster, right) = source_with_lagging_peer();
        let header = cluster.header_of(right);
        let target = target(&cluster, LEFT);
        cluster.node(1).stall_apply = !is_compaction_applied;
        cluster.tick(2);
        let outcome = cluster.send_admin(1, header, AdminCommand::Merge { target }).take();
        check_serves_without_store_2(cluster, right);
        assert!(matches!(outcome, Some(Err(RegionError::Refused { .. }))), "{outcome:?}");
    }
}

#[test]
fn the_log_of_a_source_is_not_compacted_once_its_freeze_is_proposed() {
    let (mut cluster, right) = source_with_lagging_peer();
    cluster.node(1).stall_apply = true;
    assert_eq!(request_merge(&mut cluster, right, LEFT), Ok(()));
    cluster.tick(2);
    check_serves_without_store_2(cluster, right);
}

/// The source's leadership cannot move to the target's leader: the source's peer there does not
/// answer.
#[test]
fn a_merge_is_rolled_back_if_the_leaders_cannot_move_together() {
    let (mut cluster, right) = two_regions();
    cluster.transfer_leader(LEFT, 2);
    assert_eq!(request_merge(&mut cluster, right, LEFT), Ok(()));
    cluster.region_blocked = Some((2, right));
    cluster.settle();
    assert!(is_merging(&cluster, 1, right));
    cluster.until("the end of the merge", |cluster| {
        !is_merging(cluster, 1, right) && cluster.leader_of(right).is_some()
    });
    assert_eq!(cluster.leader_of(LEFT), Some(2));
    cluster.put_anywhere("pear", "serves again");
    cluster.region_blocked = None;
    check_rolled_back(&mut cluster, right);
}

/// The received snapshot contains the source's keys. Meanwhile the target commits the merge from
/// its own log.
#[test]
fn a_merge_from_the_log_may_precede_the_snapshot_that_contains_it() {
    let (mut cluster, right) = two_regions_with(small_log);
    cluster.node(3).stall_apply = true;
    assert_eq!(request_merge(&mut cluster, right, LEFT), Ok(()));
    cluster.until("the merge", |cluster| cluster.region(1, right).is_none());
    cluster.tick(3);
    cluster.isolate(3);
    for i in 0..100 {
        cluster.put_anywhere(&format!("k{i}"), "v");
    }
    cluster.tick(20);
    cluster.blocked_links.clear();
    cluster.until("the snapshot", |cluster| {
        cluster.region(3, LEFT).is_some_and(|status| status.installing)
    });
    cluster.tick(3);
    assert!(cluster.region(3, right).is_some(), "the applier stands still");
    cluster.node(3).stall_apply = false;
    check_merged(&mut cluster, right, LEFT);
    assert_eq!(cluster.stored(3, "k99").as_deref(), Some("v"));
}

#[test]
fn a_target_that_has_changed_meanwhile_is_not_merged_into() {
    let (mut cluster, right) = two_regions();
    cluster.node(3).stall_log = true;
    assert_eq!(request_merge(&mut cluster, right, LEFT), Ok(()));
    cluster.settle();
    cluster.node(3).stall_log = false;
    // The target is split before the source is ready.
    cluster.request_split(LEFT, &["d"]);
    cluster.answer_split_requests(1);
    cluster.settle();
    check_rolled_back(&mut cluster, right);
    assert_eq!(cluster.regions(1).len(), 3);
}

#[test]
fn a_crash_of_any_store_at_any_step_ends_in_commit_or_rollback() {
    let mut merged = 0;
    let mut rolled_back = 0;
    for rounds in 0..14 {
        for victim in 1..=3 {
            for keep_all in [false, true] {
                let (mut cluster, right) = two_regions();
                cluster.transfer_leader(LEFT, 2);
                assert_eq!(request_merge(&mut cluster, right, LEFT), Ok(()));
                for _ in 0..rounds {
                    cluster.round();
                }
                if keep_all {
                    engine::Engine::sync(cluster.node(victim).engine.as_ref()).unwrap();
                }
                cluster.crash(victim);
                cluster.tick(rounds % 3 * 20);
                cluster.restart(victim);
                cluster.check_disjoint(victim);
                cluster.until("an end of the merge", |cluster| {
                    let known = |store| cluster.region(store, right);
                    let gone = (1..=3).all(|store| known(store).is_none());
                    let back = (1..=3).all(|s| known(s).is_some_and(|status| !status.merging));
                    gone || (back && cluster.leader_of(right).is_some())
                });
                if cluster.region(1, right).is_none() {
                    merged += 1;
                    check_merged(&mut cluster, right, LEFT);
                } else {
                    rolled_back += 1;
                    check_rolled_back(&mut cluster, right);
                }
            }
        }
    }
    assert!(merged > 40 && rolled_back > 0, "{merged} merged, {rolled_back} rolled back");
}

#[test]
fn all_stores_crash_at_any_step() {
    for rounds in 0..14 {
        let (mut cluster, right) = two_regions();
        assert_eq!(request_merge(&mut cluster, right, LEFT), Ok(()));
        for _ in 0..rounds {
            cluster.round();
        }
        for store in 1..=3 {
            cluster.crash(store);
        }
        for store in 1..=3 {
            cluster.restart(store);
            cluster.check_disjoint(store);
        }
        cluster.until_led();
        cluster.until("rest", |cluster| (1..=3).all(|s| !is_merging(cluster, s, right)));
        cluster.until_led();
        cluster.until_equal();
        cluster.check_tiled();
        cluster.put_anywhere("pear", "5");
        assert_eq!(cluster.stored(1, "apple").as_deref(), Some("1"));
    }
}

#[test]
fn an_invalid_merge_is_refused_with_the_reason() {
    let (mut cluster, right) = two_regions();
    let third = cluster.split(right, &["t"])[0];
    cluster.until_led();
    let refuse = |cluster: &mut Cluster, source, target: metapb::Region| match cluster
        .run_admin(source, AdminCommand::Merge { target })
    {
        Err(RegionError::Refused { reason }) => reason,
        other => panic!("{other:?}"),
    };
    let [left, middle] = [LEFT, right].map(|id| target(&cluster, id));
    let not_adjacent = refuse(&mut cluster, third, left.clone());
    assert_eq!(not_adjacent, format!("regions {third} and {LEFT} are not neighbours"));
    assert_eq!(
        refuse(&mut cluster, right, middle.clone()),
        format!("regions {right} and {right} are not neighbours")
    );
    let to_the_right = refuse(&mut cluster, LEFT, middle);
    let rule = "a region is merged into its left neighbour only";
    assert_eq!(
        to_the_right,
        format!("region {LEFT} is the left neighbour of region {right}: {rule}")
    );
    let unknown = metapb::Region { id: 999, ..left.clone() };
    assert_eq!(refuse(&mut cluster, right, unknown), "region 999 has no peer on this store");
    for (conf_ver, version) in [(1, 1), (2, 2), (1, 3)] {
        let epoch = Some(metapb::RegionEpoch { conf_ver, version });
        let other = metapb::Region { region_epoch: epoch, ..left.clone() };
        let reason = refuse(&mut cluster, right, other);
        assert_eq!(reason, format!("region {LEFT} has another epoch on this store"));
    }
    let mut header = cluster.header_of(right);
    header.epoch.version -= 1;
    let slot = cluster.send_admin(1, header, AdminCommand::Merge { target: left.clone() });
    assert!(matches!(slot.take(), Some(Err(RegionError::EpochNotMatch { .. }))));

    // The region waits for store 3. Neither it nor its target can take part in another merge.
    cluster.node(3).stall_log = true;
    assert_eq!(cluster.run_admin(right, AdminCommand::Merge { target: left }), Ok(()));
    cluster.settle();
    assert!(is_merging(&cluster, 1, right));
    let frozen = target(&cluster, right);
    let reason = refuse(&mut cluster, third, frozen);
    assert_eq!(reason, format!("region {right} is being merged itself"));
    cluster.node(3).stall_log = false;

    cluster.until("the merge", |cluster| cluster.region(1, right).is_none());
    cluster.until_led();
    // A region that is the target of a pending merge cannot be merged.
    let second = cluster.split(LEFT, &["m"])[0];
    cluster.until_led();
    cluster.node(3).stall_log = true;
    assert_eq!(request_merge(&mut cluster, third, second), Ok(()));
    cluster.settle();
    let left = target(&cluster, LEFT);
    let reason = refuse(&mut cluster, second, left);
    assert_eq!(reason, format!("region {third} is being merged into region {second}"));
    cluster.node(3).stall_log = false;

    cluster.until("the merge", |cluster| cluster.region(1, third).is_none());
    cluster.until_led();
    cluster.crash(3);
    cluster.tick(60);
    let left = target(&cluster, LEFT);
    let reason = refuse(&mut cluster, second, left);
    assert!(reason.contains("is down"), "{reason}");
}
