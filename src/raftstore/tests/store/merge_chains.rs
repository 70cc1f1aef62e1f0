//! Combinations of merges, and peers that learn late: chains of merges, sources and targets that
//! lag, answers that arrive at the wrong time.

use proto::ids::RegionId;
use raftstore::msg::SplitRequest;
use raftstore::{AdminCommand, RegionError, StoreMsg};

use super::merges::{
    LEFT, check_merged, check_rolled_back, freeze, is_merging, request_merge, target, two_regions,
    two_regions_with,
};
use super::regions::split_key;
use super::snapshots::small_log;

/// A store whose applier was stalled learns of a split and a chain of merges at once.
#[test]
fn splits_and_merges_of_a_merged_region_are_reported() {
    let (mut cluster, middle) = two_regions();
    let end = cluster.split(middle, &["t"])[0];
    cluster.until_led();
    cluster.until_equal();
    cluster.node(3).stall_apply = true;
    assert_eq!(request_merge(&mut cluster, end, middle), Ok(()));
    cluster.until("the first merge", |cluster| {
        cluster.region(1, end).is_none() && cluster.leader_of(middle).is_some()
    });
    let part = cluster.split(middle, &["p"])[0];
    cluster.until("a leader", |cluster| cluster.leader_of(part).is_some());
    assert_eq!(request_merge(&mut cluster, middle, LEFT), Ok(()));
    cluster.until("the second merge", |cluster| cluster.region(1, middle).is_none());
    cluster.node(3).stall_apply = false;
    cluster.until_equal();
    cluster.check_tiled();
    let ids: Vec<_> = cluster.regions(3).iter().map(|status| status.region.id).collect();
    assert_eq!(ids, [LEFT, part]);
}

/// The scheduler reports that the region was merged away. That is true, but this store has not
/// created its target yet.
#[test]
fn a_source_that_its_target_still_needs_is_not_destroyed() {
    let (mut cluster, right) = two_regions();
    cluster.node(3).stall_apply = true;
    cluster.put_anywhere("pear", "3");
    let middle = cluster.split(LEFT, &["d"])[0];
    cluster.until("a leader", |cluster| cluster.leader_of(middle).is_some());
    assert_eq!(request_merge(&mut cluster, right, middle), Ok(()));
    cluster.until("the merge", |cluster| {
        cluster.region(1, right).is_none() && cluster.leader_of(middle).is_some()
    });
    assert!(cluster.region(3, middle).is_none());
    let holder = target(&cluster, middle);
    let asked = RegionId::from(right);
    cluster.send(3, StoreMsg::RegionFound { asked, holder: holder.clone() });
    cluster.settle();
    assert!(cluster.region(3, right).is_some());
    cluster.node(3).stall_apply = false;
    cluster.settle();
    cluster.send(3, StoreMsg::RegionFound { asked, holder });
    cluster.until_equal();
    assert_eq!(cluster.stored(3, "apple").as_deref(), Some("1"));
    assert_eq!(cluster.stored(3, "pear").as_deref(), Some("3"));
}

/// The first merge was rolled back, the second one committed. Store 3 has both in its log but has
/// applied only the first one.
#[test]
fn a_source_that_its_second_target_still_needs_is_not_destroyed() {
    let (mut cluster, right) = two_regions();
    freeze(&mut cluster, right, 2, 3);
    cluster.commit_hidden = Some((3, right));
    cluster.request_split(LEFT, &["d"]);
    let middle = cluster.answer_split_requests(1)[0];
    cluster.node(2).stall_log = false;
    cluster.until("the end of the first merge", |cluster| {
        !is_merging(cluster, 1, right) && cluster.leader_of(right).is_some()
    });
    cluster.until_led();
    cluster.region_blocked = Some((3, middle));
    assert_eq!(request_merge(&mut cluster, right, middle), Ok(()));
    cluster.until("the second merge", |cluster| {
        cluster.region(1, right).is_none() && cluster.leader_of(middle).is_some()
    });
    let part = cluster.split(middle, &["g"])[0];
    cluster.until("a leader", |cluster| cluster.leader_of(part).is_some());
    let holder = target(&cluster, part);
    assert!(is_merging(&cluster, 3, right), "for the first target");
    cluster.send(3, StoreMsg::RegionFound { asked: right.into(), holder });
    cluster.settle();
    assert!(cluster.region(3, right).is_some());
    cluster.region_blocked = None;
    cluster.until_equal();
    assert_eq!(cluster.stored(3, "pear").as_deref(), Some("2"));
}

/// Store 3 is frozen when it becomes unreachable. Meanwhile the merge is rolled back. Store 3
/// learns it from a snapshot, and must lead the region.
#[test]
fn a_snapshot_ends_the_merging_state_of_a_peer() {
    let (mut cluster, right) = two_regions_with(small_log);
    freeze(&mut cluster, right, 2, 3);
    cluster.isolate(3);
    // The target is split before the source is ready.
    cluster.request_split(LEFT, &["d"]);
    cluster.answer_split_requests(1);
    cluster.node(2).stall_log = false;
    cluster.settle();
    cluster.until("the end of the merge", |cluster| {
        !is_merging(cluster, 1, right) && cluster.leader_of(right).is_some()
    });
    for i in 0..100 {
        cluster.put_anywhere(&format!("pear{i}"), "v");
    }
    cluster.tick(20);
    assert!(is_merging(&cluster, 3, right));
    cluster.blocked_links.clear();
    check_rolled_back(&mut cluster, right);
    cluster.transfer_leader(right, 3);
    cluster.put_anywhere("pear", "led by the one that was away");
    assert!(cluster.node(3).store.status().counters.snapshots_installed >= 1);
}

/// The replica on store 3 is frozen for a merge that was rolled back since, and gets no more
/// messages. If the region then absorbed its left neighbour and were split at its old start key,
/// another region would hold the start key that store 3 knows.
#[test]
fn a_replica_that_missed_a_merge_rollback_is_not_destroyed_as_merged() {
    let (mut cluster, right) = two_regions();
    freeze(&mut cluster, right, 2, 3);
    cluster.region_blocked = Some((3, right));
    cluster.request_split(LEFT, &["d"]);
    cluster.answer_split_requests(1);
    cluster.node(2).stall_log = false;
    cluster.until("the end of the merge", |cluster| {
        !is_merging(cluster, 1, right) && cluster.leader_of(right).is_some()
    });
    cluster.until_led();
    let middle = cluster.region_with("eel").id;
    let grown = request_merge(&mut cluster, middle, right);
    assert!(matches!(grown, Err(RegionError::Refused { .. })), "{grown:?}");
    let keys = vec![split_key("m")];
    let split = cluster.run_admin(right, AdminCommand::Split { keys });
    assert!(matches!(split, Err(RegionError::Refused { .. })), "it begins there: {split:?}");
    let holder = target(&cluster, cluster.region_with("pear").id);
    assert_eq!(holder.start_key, cluster.region(3, right).expect("it lags").region.start_key);
    cluster.send(3, StoreMsg::RegionFound { asked: right.into(), holder });
    cluster.settle();
    assert!(cluster.region(3, right).is_some(), "the region still exists on other stores");
    cluster.region_blocked = None;
    cluster.until_equal();
    cluster.check_disjoint(3);
}

/// The split was requested for the epoch that the region has while it is frozen.
#[test]
fn split_ids_that_arrive_during_a_merge_cause_no_split() {
    let (mut cluster, right) = two_regions();
    freeze(&mut cluster, right, 3, 1);
    let region = cluster.region(1, right).expect("there").region;
    let request = SplitRequest { region, keys: vec![split_key("t")] };
    let ids = Ok(cluster.new_ids(&request));
    cluster.send(1, StoreMsg::SplitIds { request, ids });
    cluster.settle();
    assert_eq!(cluster.regions(1).len(), 2);
    cluster.node(3).stall_log = false;
    check_merged(&mut cluster, right, LEFT);
}

/// A target is merged into a third region while a source waits for it.
#[test]
fn a_source_whose_target_was_merged_away_is_rolled_back() {
    let (mut cluster, middle) = two_regions();
    let end = cluster.split(middle, &["t"])[0];
    cluster.until_led();
    // The first region has a much later version, so that versions prove nothing.
    let mut first = LEFT;
    for key in ["d", "g", "j"] {
        first = cluster.split(first, &[key])[0];
        cluster.until_led();
    }
    let orders = [(end, middle), (middle, first)];
    let orders = orders.map(|(source, into)| (cluster.header_of(source), target(&cluster, into)));
    for (header, target) in orders {
        let slot = cluster.send_admin(1, header, AdminCommand::Merge { target });
        assert_eq!(slot.take(), Some(Ok(())));
    }
    cluster.until("the end of the middle", |cluster| {
        (1..=3).all(|store| cluster.region(store, middle).is_none())
    });
    cluster.until("rest", |cluster| {
        (1..=3).all(|s| cluster.region(s, end).is_some_and(|status| !status.merging))
    });
    cluster.until_led();
    cluster.until_equal();
    cluster.check_tiled();
    for key in ["apple", "pear", "tuna"] {
        cluster.put_anywhere(key, "v");
    }
}
