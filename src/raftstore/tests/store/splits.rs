//! Splits: during writes, on stores that were unreachable, with crashes. An impossible split is
//! refused.

use bytes::Bytes;
use engine::{Cf, Engine};
use prost::Message as _;
use proto::codec::encode;
use proto::flotillapb::RegionLocalState;
use raftstore::command::{ClientId, Request, WriteResult};
use raftstore::keys::Key;
use raftstore::msg::{SplitCheck, SplitChecked};
use raftstore::{AdminCommand, RegionError, RequestHeader, StoreMsg};

use super::cluster::{Cluster, REGION, append, put};
use super::regions::split_key;
use super::snapshots::small_log;

pub(crate) const OLD_REGION: u64 = REGION.get();

#[test]
fn after_a_split_both_regions_serve_at_once() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "apple", "1");
    cluster.put(1, "pear", "2");
    let new = cluster.split(OLD_REGION, &["m"]);
    assert_eq!(cluster.leader_of(OLD_REGION), Some(1));
    assert_eq!(cluster.leader_of(new[0]), Some(1), "it campaigned at once, no tick has passed");
    cluster.check_tiled();
    cluster.put_anywhere("apple", "3");
    cluster.put_anywhere("pear", "4");
    cluster.until_equal();
    for store in 1..=3 {
        assert_eq!(cluster.stored(store, "apple").as_deref(), Some("3"));
        assert_eq!(cluster.stored(store, "pear").as_deref(), Some("4"));
        assert_eq!(cluster.node(store).store.status().counters.splits, 1);
    }
}

#[test]
fn one_split_creates_several_regions_that_can_be_split_again() {
    let mut cluster = Cluster::led_by(2);
    let new = cluster.split(OLD_REGION, &["d", "h", "p"]);
    assert_eq!(new.len(), 3);
    cluster.until_led();
    cluster.check_tiled();
    let versions = cluster.regions(1).into_iter().map(|s| s.region.region_epoch.unwrap().version);
    assert_eq!(
        versions.collect::<Vec<_>>(),
        [4; 4],
        "one for each split key, the same for all regions"
    );
    cluster.split(new[1], &["k"]);
    cluster.split(OLD_REGION, &["b"]);
    cluster.until_led();
    cluster.check_tiled();
    assert_eq!(cluster.regions(3).len(), 6);
    for key in ["a", "c", "e", "i", "l", "q"] {
        cluster.put_anywhere(key, key);
    }
    cluster.until_equal();
}

#[test]
fn the_scheduler_gets_all_regions_of_a_split_together() {
    let mut cluster = Cluster::led_by(1);
    cluster.node(1).seen.heartbeats.clear();
    let new = cluster.split(OLD_REGION, &["m"]);
    let reports = std::mem::take(&mut cluster.node(1).seen.split_reports);
    assert_eq!(reports.len(), 1);
    assert_eq!(reports[0].iter().map(|r| r.id).collect::<Vec<_>>(), [OLD_REGION, new[0]]);
    assert!(cluster.node(2).seen.split_reports.is_empty(), "only the leader's store tells");
    let heartbeats = std::mem::take(&mut cluster.node(1).seen.heartbeats);
    let mut told: Vec<_> = heartbeats.iter().map(|h| h.region.id).collect();
    told.sort_unstable();
    told.dedup();
    assert_eq!(told, [OLD_REGION, new[0]]);
}

#[test]
fn writes_pending_during_a_split_get_all_new_regions() {
    let mut cluster = Cluster::led_by(1);
    let old = cluster.header_of(OLD_REGION);
    cluster.request_split(OLD_REGION, &["m"]);
    let new = cluster.answer_split_requests(1);
    // Proposed after the split, in the same round or a later one.
    let behind = cluster.write(1, put("pear", "v"));
    cluster.settle();
    let late = cluster.write_with(1, old.clone(), put("apple", "v"));
    cluster.settle();
    for slot in [behind, late] {
        let Some(Err(RegionError::EpochNotMatch { current })) = slot.take() else {
            panic!("the error must be EpochNotMatch");
        };
        assert_eq!(current.iter().map(|r| r.id).collect::<Vec<_>>(), [OLD_REGION, new[0]]);
        assert_eq!(current[1].start_key, split_key("m"));
    }
    assert_eq!(cluster.stored(1, "pear"), None);
    let newcomer = cluster.header_of(new[0]);
    let stale = RequestHeader { epoch: old.epoch, ..newcomer };
    let slot = cluster.write_with(1, stale, put("pear", "v"));
    assert!(matches!(slot.take(), Some(Err(RegionError::EpochNotMatch { .. }))));
}

#[test]
fn reads_of_the_old_region_end_with_the_split() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "pear", "old");
    assert!(cluster.lease_read(1, "pear").is_some());
    let waiting = cluster.ask_read(1);
    let new = cluster.split(OLD_REGION, &["m"]);
    assert_eq!(cluster.lease_read(1, "pear"), None, "the header names the old generation");
    if let Some(Ok(permit)) = waiting.take() {
        assert_eq!(permit.read(|_| ()), Err(RegionError::StaleCommand));
    }
    let late = cluster.ask_read(1);
    cluster.settle();
    assert!(
        matches!(late.take(), Some(Err(RegionError::EpochNotMatch { current })) if current.len() == 2)
    );
    cluster.tick(3);
    let header = cluster.header_of(new[0]);
    let read = cluster.reader(1).read(&header, || cluster.now, |_| cluster.stored(1, "pear"));
    assert_eq!(read, Ok(Some("old".to_owned())));
}

#[test]
fn no_lease_outlives_a_committed_split() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "pear", "old");
    cluster.node(1).stall_apply = true;
    let new = {
        cluster.request_split(OLD_REGION, &["m"]);
        cluster.answer_split_requests(1)
    };
    // The others have applied the split. Their new peers elect a leader without this store, and a
    // write goes there.
    cluster.until("another leader", |cluster| {
        // A lease that is in use would be renewed, were it not for the split.
        cluster.lease_read(1, "apple");
        cluster.leader_of(new[0]).is_some()
    });
    let leader = cluster.leader_of(new[0]).unwrap();
    assert_ne!(leader, 1);
    assert_eq!(
        cluster.status(1).raft.role,
        raft::Role::Leader,
        "of the old region, as it believes"
    );
    cluster.put_anywhere("pear", "new");
    assert_eq!(cluster.lease_read(1, "pear"), None);
    cluster.node(1).stall_apply = false;
    cluster.until_equal();
    cluster.check_tiled();
}

pub(crate) fn open_session(client: u64) -> Request {
    Request::OpenSession { client: ClientId(client) }
}

#[test]
fn new_sessions_evict_inherited_ones_and_not_each_other() {
    let mut cluster = Cluster::led_by(1);
    cluster.entries_without_context = Some(1);
    (0..50).for_each(|_| cluster.put(1, "k", "v"));
    for client in 1..=raftstore::apply::SESSIONS_MAX as u64 {
        cluster.write(1, open_session(client));
    }
    cluster.settle();
    cluster.split(OLD_REGION, &["m"]);
    // Only the other stores have the split as an earlier release writes it.
    cluster.until_led();
    cluster.node(1).down = true;
    cluster.tick(100);
    cluster.send_anywhere("x", open_session(9000));
    for client in 9001..9005 {
        cluster.send_anywhere("x", open_session(client));
    }
    for (client, value_bytes) in (9001..9005).zip(1..) {
        let result = cluster.send_anywhere("x", append("x", "a", client, 1));
        assert_eq!(result, Some(Ok(WriteResult::Appended { value_bytes })));
    }
}

#[test]
fn a_retry_finds_its_result_in_either_region() {
    let mut cluster = Cluster::led_by(1);
    cluster.send_anywhere("x", open_session(7));
    cluster.send_anywhere("x", open_session(8));
    let first = cluster.send_anywhere("apple", append("apple", "a", 7, 1));
    let second = cluster.send_anywhere("pear", append("pear", "bb", 8, 1));
    assert_eq!(first, Some(Ok(WriteResult::Appended { value_bytes: 1 })));
    cluster.split(OLD_REGION, &["m"]);
    cluster.until_led();
    assert_eq!(cluster.send_anywhere("apple", append("apple", "a", 7, 1)), first);
    assert_eq!(cluster.send_anywhere("pear", append("pear", "bb", 8, 1)), second);
    assert_eq!(cluster.stored(1, "pear").as_deref(), Some("bb"));
    // The session continues in both regions.
    let next = cluster.send_anywhere("pear", append("pear", "c", 8, 2));
    assert_eq!(next, Some(Ok(WriteResult::Appended { value_bytes: 3 })));
}

#[test]
fn an_unreachable_store_applies_the_split_from_the_log_later() {
    let mut cluster = Cluster::led_by(1);
    cluster.isolate(3);
    cluster.put(1, "apple", "1");
    let new = cluster.split(OLD_REGION, &["m"]);
    cluster.until_led();
    cluster.put_anywhere("pear", "2");
    let again = cluster.split(new[0], &["t"]);
    cluster.until_led();
    cluster.put_anywhere("ufo", "3");
    assert_eq!(cluster.regions(3).len(), 1);
    cluster.blocked_links.clear();
    cluster.until_equal();
    assert!(cluster.region(3, again[0]).is_some());
    assert_eq!(cluster.stored(3, "pear").as_deref(), Some("2"));
    assert_eq!(cluster.node(3).store.status().counters.snapshots_installed, 0);
}

#[test]
fn a_store_unreachable_for_long_gets_snapshots_of_all_regions() {
    let mut cluster = Cluster::led_by_with(1, small_log);
    cluster.put(1, "zebra", "stale");
    cluster.isolate(3);
    cluster.split(OLD_REGION, &["m", "t"]);
    cluster.until_led();
    for i in 0..200 {
        for prefix in ["a", "n", "z"] {
            cluster.put_anywhere(&format!("{prefix}{i}"), "v");
        }
    }
    cluster.tick(30);
    let part = cluster.region_with("zebra").id;
    let header = cluster.header_of(part);
    let leader = cluster.leader_of(part).unwrap();
    let mutations = vec![raftstore::command::RegionWrite::Delete {
        cf: raftstore::keys::RawCf::Default.into(),
        key: Bytes::from_static(b"zebra"),
    }];
    let slot = cluster.write_with(leader, header, Request::Mutate { mutations, session: None });
    cluster.settle();
    assert_eq!(slot.take(), Some(Ok(WriteResult::Applied)));
    cluster.blocked_links.clear();
    cluster.until_equal();
    assert_eq!(cluster.stored(3, "zebra"), None, "no data of the old region are left");
    assert_eq!(cluster.stored(3, "a199").as_deref(), Some("v"));
    assert_eq!(cluster.stored(3, "z199").as_deref(), Some("v"));
    assert_eq!(cluster.regions(3).len(), 3);
    assert!(cluster.node(3).store.status().counters.snapshots_installed >= 1);
    cluster.check_disjoint(3);
}

#[test]
fn a_crash_of_any_store_at_any_step_leaves_the_old_or_all_new_regions() {
    for step in 0..6 {
        for victim in 1..=3 {
            for keep_all in [false, true] {
                let mut cluster = Cluster::led_by(1);
                cluster.put(1, "apple", "1");
                cluster.put(1, "pear", "2");
                let keys = vec![split_key("g"), split_key("m")];
                assert_eq!(cluster.run_admin(OLD_REGION, AdminCommand::Split { keys }), Ok(()));
                cluster.answer_split_requests_in_rounds(1, step);
                if keep_all {
                    Engine::sync(cluster.node(victim).engine.as_ref()).unwrap();
                }
                cluster.crash_and_restart(&[victim]);
                cluster.check_disjoint(victim);
                cluster.until_led();
                cluster.put_anywhere("apple", "3");
                cluster.put_anywhere("pear", "4");
                cluster.until_equal();
                cluster.check_tiled();
                assert_eq!(cluster.stored(victim, "pear").as_deref(), Some("4"), "step {step}");
            }
        }
    }
}

/// Whether some crash of a store during the split at `m` leaves the left region without the new
/// one.
pub(crate) fn can_be_half_written(store: u64) -> bool {
    (0..10).any(|rounds| (0..8).any(|batches| is_half_written(store, rounds, batches)))
}

/// Whether this happens after `rounds` rounds if `batches` of the unsynced batches are kept.
fn is_half_written(store: u64, rounds: usize, batches: usize) -> bool {
    let mut cluster = Cluster::led_by(1);
    cluster.request_split(OLD_REGION, &["m"]);
    cluster.answer_split_requests_in_rounds(1, rounds);
    let survivor = cluster.node(store).engine.crash(batches);
    let stored = survivor.get(Cf::Raft, &Key::RegionState(REGION).encode()).unwrap().unwrap();
    let left = RegionLocalState::decode(stored).unwrap().region.unwrap();
    let part = survivor.get(Cf::Raft, &Key::ApplyState(101.into()).encode()).unwrap();
    left.end_key == split_key("m") && part.is_none()
}

#[test]
fn no_crash_leaves_a_split_half_written() {
    assert!((1..=3).all(|store| !can_be_half_written(store)));
}

#[test]
fn all_stores_crash_after_the_split_and_no_synced_data_are_lost() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "pear", "2");
    let new = cluster.split(OLD_REGION, &["m"]);
    cluster.until_led();
    cluster.put_anywhere("plum", "3");
    cluster.crash_and_restart(&[1, 2, 3]);
    cluster.until_led();
    cluster.until_equal();
    assert!(cluster.region(2, new[0]).is_some());
    assert_eq!(cluster.stored(2, "pear").as_deref(), Some("2"));
    assert_eq!(cluster.stored(2, "plum").as_deref(), Some("3"));
    cluster.put_anywhere("plum", "4");
}

#[test]
fn a_vote_request_that_arrives_before_the_split_is_answered_after_it() {
    let mut cluster = Cluster::led_by(1);
    cluster.node(2).stall_apply = true;
    cluster.isolate(3);
    let new = cluster.split(OLD_REGION, &["m"]);
    assert_eq!(cluster.leader_of(new[0]), None, "store 2 has not applied the split");
    cluster.node(2).stall_apply = false;
    cluster.settle();
    assert_eq!(cluster.leader_of(new[0]), Some(1), "no tick has passed");
}

#[test]
fn hundreds_of_new_regions_get_leaders_however_late_other_stores_split() {
    let mut cluster = Cluster::led_by(1);
    let parts: Vec<u64> =
        std::iter::once(OLD_REGION).chain(cluster.split(OLD_REGION, &["d", "h", "p"])).collect();
    cluster.node(2).stall_apply = true;
    cluster.isolate(3);
    let mut new = Vec::new();
    for (part, letter) in parts.into_iter().zip(["a", "e", "i", "q"]) {
        let keys: Vec<String> = (0..128).map(|n| format!("{letter}{n:03}")).collect();
        new.extend(cluster.split(part, &keys.iter().map(String::as_str).collect::<Vec<_>>()));
    }
    assert_eq!(new.len(), 4 * 128);
    cluster.node(2).stall_apply = false;
    cluster.settle();
    let led = new.iter().filter(|part| cluster.leader_of(**part) == Some(1)).count();
    assert_eq!(led, new.len(), "no tick has passed");
}

#[test]
fn an_invalid_split_is_refused_with_the_reason() {
    let mut cluster = Cluster::led_by(1);
    let reason = |cluster: &mut Cluster, keys: Vec<Bytes>| match cluster
        .run_admin(OLD_REGION, AdminCommand::Split { keys })
    {
        Err(RegionError::Refused { reason }) => reason,
        other => panic!("{other:?}"),
    };
    assert!(reason(&mut cluster, vec![Bytes::from(vec![b'm'; 9999])]).contains("the limit"));
    assert!(reason(&mut cluster, vec![split_key("m"), split_key("d")]).contains("not greater"));
    assert!(reason(&mut cluster, vec![Bytes::new()]).contains("not inside"));
    let new = cluster.split(OLD_REGION, &["m"]);
    cluster.until_led();
    assert!(reason(&mut cluster, vec![split_key("t")]).contains("not inside"));
    assert!(reason(&mut cluster, vec![split_key("m")]).contains("not inside"));
    let at_start = cluster.run_admin(new[0], AdminCommand::Split { keys: vec![encode(b"m")] });
    assert!(matches!(at_start, Err(RegionError::Refused { .. })));
    // An outdated epoch, in either number.
    for (conf_ver, version) in [(0, 2), (1, 1), (2, 2), (1, 3)] {
        let mut header = cluster.header_of(OLD_REGION);
        header.epoch = proto::metapb::RegionEpoch { conf_ver, version };
        let slot =
            cluster.send_admin(1, header, AdminCommand::Split { keys: vec![split_key("d")] });
        assert!(matches!(slot.take(), Some(Err(RegionError::EpochNotMatch { .. }))));
    }
    // Not the leader.
    let header = cluster.header_of(OLD_REGION);
    let slot = cluster.send_admin(2, header, AdminCommand::Split { keys: vec![split_key("d")] });
    assert!(matches!(slot.take(), Some(Err(RegionError::NotLeader { .. }))));
    let elsewhere = RequestHeader::new(999.into(), Default::default());
    let slot = cluster.send_admin(1, elsewhere, AdminCommand::Split { keys: vec![split_key("d")] });
    assert!(matches!(slot.take(), Some(Err(RegionError::RegionNotFound { .. }))));
}

#[test]
fn a_second_split_waits_for_the_first() {
    let mut cluster = Cluster::led_by(1);
    cluster.node(1).stall_log = true;
    let keys = vec![split_key("m")];
    assert_eq!(cluster.run_admin(OLD_REGION, AdminCommand::Split { keys: keys.clone() }), Ok(()));
    cluster.answer_split_requests(1);
    cluster.send(1, StoreMsg::Tick);
    let header = super::cluster::header();
    let slot = cluster.send_admin(1, header, AdminCommand::Split { keys });
    assert!(matches!(slot.take(), Some(Err(RegionError::Refused { .. }))));
    cluster.node(1).stall_log = false;
    cluster.settle();
    cluster.until_led();
    assert_eq!(cluster.regions(2).len(), 2);
}

#[test]
fn late_or_invalid_split_ids_change_nothing() {
    let mut cluster = Cluster::led_by(1);
    let keys = vec![split_key("m")];
    assert_eq!(cluster.run_admin(OLD_REGION, AdminCommand::Split { keys: keys.clone() }), Ok(()));
    assert_eq!(
        cluster.run_admin(OLD_REGION, AdminCommand::Split { keys }),
        Ok(()),
        "ids may get lost"
    );
    cluster.settle();
    let requests = std::mem::take(&mut cluster.node(1).seen.split_requests);
    assert_eq!(requests.len(), 2);
    let mut misfit = cluster.new_ids(&requests[0]);
    misfit[0].peers.pop();
    let none = Err("no ids".to_owned());
    cluster.send(1, StoreMsg::SplitIds { request: requests[0].clone(), ids: Ok(misfit) });
    cluster.send(1, StoreMsg::SplitIds { request: requests[0].clone(), ids: none });
    cluster.settle();
    assert_eq!(cluster.regions(1).len(), 1);
    for request in requests {
        let ids = Ok(cluster.new_ids(&request));
        cluster.send(1, StoreMsg::SplitIds { request, ids });
        cluster.settle();
    }
    assert_eq!(cluster.regions(1).len(), 2, "the second answer found another epoch");
    cluster.until_led();
    cluster.check_tiled();
}

#[test]
fn a_split_command_without_keys_halves_the_data() {
    let mut cluster = Cluster::led_by(1);
    assert_eq!(cluster.run_admin(OLD_REGION, AdminCommand::Split { keys: Vec::new() }), Ok(()));
    cluster.settle();
    assert!(cluster.node(1).seen.split_requests.is_empty(), "there is no data to split");
    for i in 0..40 {
        cluster.put(1, &format!("key{i:04}"), "v");
    }
    assert_eq!(cluster.run_admin(OLD_REGION, AdminCommand::Split { keys: Vec::new() }), Ok(()));
    cluster.settle();
    let keys = cluster.node(1).seen.split_requests[0].keys.clone();
    assert!(keys.len() == 1 && keys[0] > "key0010" && keys[0] < "key0030", "{keys:?}");
    cluster.answer_split_requests(1);
    cluster.until_led();
    cluster.check_tiled();
    assert_eq!(cluster.regions(2).len(), 2);
}

#[test]
fn a_size_check_from_before_a_split_has_no_effect_after_it() {
    let mut cluster = Cluster::led_by(1);
    let region = std::sync::Arc::new(super::cluster::region());
    let check = SplitCheck { region, part_bytes: 0, part_keys: 0, plausible_bytes_min: 0 };
    let checked = SplitChecked {
        check,
        bytes: 10,
        keys: 2,
        row_bytes_max: 5,
        split_keys: vec![split_key("d")],
        amounts_before: vec![raftstore::msg::Amount { bytes: 5, keys: 1 }],
    };
    cluster.split(OLD_REGION, &["m"]);
    cluster.send(1, StoreMsg::SplitChecked(checked));
    cluster.settle();
    assert!(cluster.node(1).seen.split_requests.is_empty());
}
