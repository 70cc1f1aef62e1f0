//! Stores that cannot keep up: a disk that hangs, followers that lack many entries, a slow applier.
//! Everybody else must go on.

use proto::raft_serverpb::RaftMessage;
use raft::Role;
use raftstore::command::WriteResult;
use raftstore::{RegionError, StoreMsg};

use super::cluster::{Cluster, Slot, put};
use super::splits::OLD_REGION;

fn election_timeout(cluster: &Cluster) -> usize {
    cluster.config.election_timeout_ticks as usize
}

#[test]
fn a_leader_whose_disk_hangs_is_replaced() {
    let mut cluster = Cluster::led_by(1);
    cluster.put(1, "before", "v");
    cluster.node(1).stall_log = true;
    let waiting = cluster.write(1, put("k", "v"));
    cluster.tick(election_timeout(&cluster) - 1);
    assert_eq!(cluster.leader(), 1, "slow is not hanging");
    assert!(waiting.take().is_none());
    cluster.tick(3);
    let leader = cluster.leader();
    assert_ne!(leader, 1);
    assert_eq!(waiting.take(), Some(Err(RegionError::StaleCommand)), "the client is answered");
    cluster.put(leader, "after", "v");
    assert_eq!(cluster.stored(leader, "k").as_deref(), Some("v"), "the others had committed it");
    assert!(cluster.nodes[0].store.status().log_stalled);
    cluster.node(1).stall_log = false;
    cluster.tick(3);
    assert!(!cluster.nodes[0].store.status().log_stalled);
    cluster.move_lead(1);
    cluster.put(1, "again", "v");
}

#[test]
fn a_transfer_that_fails_is_followed_by_one_to_another_store() {
    let mut cluster = Cluster::of(5, &[1, 2, 3, 4, 5], |_| {});
    cluster.elect();
    cluster.move_lead(1);
    cluster.node(1).stall_log = true;
    let _waiting = cluster.write(1, put("k", "v"));
    cluster.tick(election_timeout(&cluster) - 2);
    // In this region the first choice is store 4. It was alive until now, and hears nothing more.
    cluster.blocked_links.insert((1, 4));
    cluster.tick(4);
    assert_eq!(cluster.leader(), 1);
    cluster.tick(election_timeout(&cluster) + 2);
    assert_ne!(cluster.leader(), 1);
}

#[test]
fn a_transfer_to_a_slow_disk_takes_one_election_under_writes() {
    let mut cluster = Cluster::led_by(1);
    let term = cluster.status(1).raft.term;
    let sync_ticks = election_timeout(&cluster) * 3 / 4;
    for sync in 0..8 {
        cluster.node(3).stall_log = false;
        cluster.turn_only(3);
        cluster.node(3).stall_log = true;
        if sync == 1 {
            cluster.ask_transfer(1, 30);
        }
        for _ in 0..sync_ticks {
            cluster.write(1, put("k", "v"));
            cluster.tick(1);
        }
    }
    assert_eq!((cluster.leader(), cluster.status(3).raft.term.0), (3, term.0 + 1));
}

#[test]
fn a_transfer_to_a_disk_that_begins_to_hang_is_given_up() {
    let mut cluster = Cluster::led_by(1);
    cluster.begin_transfer(3);
    cluster.node(3).stall_log = true;
    cluster.tick(2 * election_timeout(&cluster));
    cluster.put(1, "k", "v");
}

#[test]
fn a_leader_stays_when_the_disks_of_all_stores_hang() {
    let mut cluster = Cluster::led_by(1);
    let term = cluster.status(1).raft.term;
    (1..=3).for_each(|store| cluster.node(store).stall_log = true);
    let waiting = cluster.write(1, put("k", "v"));
    cluster.tick(election_timeout(&cluster) + 3);
    assert!(cluster.nodes.iter().all(|node| node.store.status().log_stalled));
    (1..=3).for_each(|store| cluster.node(store).stall_log = false);
    cluster.settle();
    assert_eq!(waiting.take(), Some(Ok(WriteResult::Applied)));
    assert_eq!((cluster.leader(), cluster.status(1).raft.term), (1, term));
}

#[test]
fn a_leader_stays_when_the_others_need_its_vote() {
    let mut cluster = Cluster::led_by(1);
    let term = cluster.status(1).raft.term;
    cluster.isolate(3);
    cluster.node(1).stall_log = true;
    let waiting = cluster.write(1, put("k", "v"));
    cluster.tick(election_timeout(&cluster) + 3);
    assert!(cluster.nodes[0].store.status().log_stalled);
    let raft = cluster.status(1).raft;
    assert_eq!((raft.role, raft.term), (Role::Leader, term), "it goes on serving reads");
    cluster.node(1).stall_log = false;
    cluster.settle();
    assert_eq!(waiting.take(), Some(Ok(WriteResult::Applied)));
}

#[test]
fn a_region_that_was_split_while_the_disk_hung_has_a_leader_at_once() {
    let mut cluster = Cluster::of(1, &[1], |_| {});
    cluster.elect();
    cluster.request_split(OLD_REGION, &["m"]);
    let new = cluster.answer_split_requests(1);
    cluster.node(1).stall_log = true;
    cluster.tick(election_timeout(&cluster) + 1);
    assert!(cluster.nodes[0].store.status().log_stalled);
    cluster.node(1).stall_log = false;
    cluster.settle();
    assert_eq!(cluster.leader_of(new[0]), Some(1), "no tick has passed");
}

#[test]
fn a_store_whose_disk_hangs_does_not_campaign() {
    let mut cluster = Cluster::led_by(1);
    cluster.node(2).stall_log = true;
    cluster.put(1, "k", "v");
    cluster.tick(election_timeout(&cluster));
    cluster.isolate(2);
    cluster.tick(4 * election_timeout(&cluster));
    assert_eq!(cluster.status(2).raft.role, Role::Follower);
    cluster.node(2).stall_log = false;
    cluster.tick(4 * election_timeout(&cluster));
    assert_eq!(cluster.status(2).raft.role, Role::PreCandidate);
}

#[test]
fn a_store_whose_applier_hangs_gives_its_leadership_up_and_takes_none() {
    let mut cluster = Cluster::led_by(1);
    cluster.node(1).stall_apply = true;
    cluster.node(3).stall_apply = true;
    let _waiting = cluster.write(1, put("k", "v"));
    cluster.tick(2 * election_timeout(&cluster) - 1);
    assert_eq!(cluster.leader(), 1, "slow is not hanging");
    cluster.tick(3);
    assert!(cluster.nodes[0].store.status().apply_stalled);
    cluster.put(2, "after", "v");
    let slot = cluster.ask_transfer(2, 10);
    assert!(matches!(slot.take(), Some(Err(RegionError::Refused { .. }))));
    cluster.isolate(2);
    cluster.tick(4 * election_timeout(&cluster));
    assert_eq!([1, 3].map(|store| cluster.status(store).raft.role), [Role::Follower; 2]);
    cluster.node(1).stall_apply = false;
    assert_eq!(cluster.elect(), 1);
    assert!(!cluster.nodes[0].store.status().apply_stalled);
}

#[test]
fn a_leader_stays_when_all_appliers_hang() {
    let mut cluster = Cluster::led_by(1);
    (1..=3).for_each(|store| cluster.node(store).stall_apply = true);
    let _waiting = cluster.write(1, put("k", "v"));
    cluster.tick(5 * election_timeout(&cluster));
    (1..=3).for_each(|store| cluster.node(store).stall_apply = false);
    cluster.put(1, "k", "w");
}

/// Writes with every tick. Each of the `slow` appliers reports every third election timeout, at
/// another time than the others; the remaining ones never do.
fn write_with_slow_appliers(cluster: &mut Cluster, slow: &[u64]) {
    let timeout = election_timeout(cluster) as u64;
    for tick in 0..24 * timeout {
        for store in 1..=3 {
            let reports =
                tick > timeout + 4 && (tick + store * timeout).is_multiple_of(3 * timeout);
            cluster.node(store).stall_apply = !(reports && slow.contains(&store));
            cluster.write(store, put("k", "v"));
        }
        cluster.tick(1);
    }
}

#[test]
fn a_leader_stays_when_all_appliers_are_slow_but_not_when_its_own_hangs() {
    let mut cluster = Cluster::led_by(1);
    let term = cluster.status(1).raft.term;
    write_with_slow_appliers(&mut cluster, &[1, 2, 3]);
    assert_eq!(cluster.status(1).raft.term, term);
    write_with_slow_appliers(&mut cluster, &[2, 3]);
    assert_ne!(cluster.leader(), 1);
}

#[test]
fn a_store_that_shuts_down_passes_over_one_whose_applier_hangs() {
    let mut cluster = Cluster::led_by(1);
    cluster.node(3).stall_apply = true;
    cluster.put(1, "k", "v");
    cluster.tick(2 * election_timeout(&cluster));
    cluster.send(1, StoreMsg::Drain);
    cluster.tick(2);
    assert_eq!(cluster.leader(), 2);
}

/// The entries that store 1 sends to store 3 in each of its next rounds.
pub(crate) fn entries_sent(cluster: &mut Cluster) -> Vec<usize> {
    let mut sent = Vec::new();
    while cluster.status(3).raft.last_index < cluster.status(1).raft.last_index {
        assert!(sent.len() < 1000, "store 3 does not catch up");
        for store in 1..=3 {
            cluster.turn_only(store);
        }
        let to_three = cluster.wire.iter().map(|(_, message)| message).filter(|message| {
            message.to_peer.is_some_and(|peer| peer.store_id == 3)
                && message.from_peer.is_some_and(|peer| peer.store_id == 1)
        });
        let entries = |message: &RaftMessage| {
            let whole = message.message.iter().map(|inner| inner.entries.len());
            whole.chain(message.briefs.iter().map(|brief| brief.commands.len())).sum::<usize>()
        };
        sent.push(to_three.map(entries).sum());
        if !cluster.deliver() {
            cluster.now = cluster.now + cluster.config.tick();
            (1..=3).for_each(|store| cluster.send(store, StoreMsg::Tick));
        }
    }
    sent
}

#[test]
fn a_follower_that_was_away_is_brought_up_to_date_in_small_steps() {
    let mut cluster = Cluster::led_by_with(1, |config| {
        config.old_entries_max = 10;
        config.entry_cache_bytes_max = 0;
    });
    cluster.isolate(3);
    for i in 0..100 {
        cluster.put(1, &format!("k{i}"), "v");
    }
    cluster.tick(30);
    cluster.blocked_links.clear();
    let sent = entries_sent(&mut cluster);
    assert!(sent.iter().sum::<usize>() >= 100, "{sent:?}");
    assert!(sent.iter().all(|count| *count <= 10), "{sent:?}");
    cluster.tick(3);
    assert_eq!(cluster.stored(3, "k99").as_deref(), Some("v"));
}

#[test]
fn a_leader_serves_while_a_read_of_old_entries_hangs() {
    for compacted_meanwhile in [false, true] {
        let mut cluster = Cluster::led_by_with(1, |config| {
            config.entry_cache_bytes_max = 0;
            config.log_gc_count_limit = 30;
        });
        cluster.isolate(3);
        (0..10).for_each(|_| cluster.put(1, "k", "v"));
        cluster.tick(5);
        cluster.node(1).stall_reads = true;
        cluster.blocked_links.clear();
        cluster.tick(3 * election_timeout(&cluster));
        cluster.put(1, "k", "w");
        assert_eq!((cluster.stored(3, "k"), cluster.node(1).seen.log_reads.len()), (None, 1));
        if compacted_meanwhile {
            (0..200).for_each(|_| cluster.put(1, "k", "v"));
            cluster.tick(30);
            assert!(cluster.status(1).raft.first_index > cluster.node(1).seen.log_reads[0].from);
        }
        cluster.node(1).stall_reads = false;
        cluster.tick(1);
        cluster.put(1, "k", "x");
        cluster.until_equal();
    }
}

#[test]
fn a_follower_that_applies_slowly_receives_a_limited_number_of_entries() {
    let mut cluster = Cluster::led_by_with(1, |config| {
        config.unapplied_bytes_max = 1000;
        config.append_inflight_max = 4;
    });
    let term = cluster.status(1).raft.term;
    let before = cluster.status(3).raft.last_index;
    cluster.node(3).stall_apply = true;
    for i in 0..200 {
        cluster.put(1, &format!("k{i}"), "v");
        if i % 10 == 0 {
            cluster.tick(1);
        }
    }
    let received = cluster.status(3).raft.last_index.distance_from(before);
    assert!(received < 50, "{received} entries");
    assert!(cluster.nodes[2].store.status().unapplied_bytes > 1000);
    cluster.tick(3 * election_timeout(&cluster));
    assert_eq!((cluster.leader(), cluster.status(1).raft.term), (1, term), "heartbeats go on");
    cluster.node(3).stall_apply = false;
    cluster.tick(5);
    assert_eq!(cluster.stored(3, "k199").as_deref(), Some("v"));
    assert_eq!(cluster.nodes[2].store.status().unapplied_bytes, 0);
}

#[test]
fn a_slow_follower_drops_entries_for_which_it_has_no_memory() {
    for (stall_log, stall_apply) in [(true, false), (false, true)] {
        let mut cluster = Cluster::led_by_with(1, |config| config.unapplied_bytes_max = 5000);
        let term = cluster.status(1).raft.term;
        let before = cluster.status(3).raft.last_index;
        cluster.node(3).stall_log = stall_log;
        cluster.node(3).stall_apply = stall_apply;
        let value = "v".repeat(1000);
        for i in 0..100 {
            cluster.put(1, &format!("k{i}"), &value);
            cluster.tick(1);
        }
        let received = cluster.status(3).raft.last_index.distance_from(before);
        assert!(received <= 12, "{received} entries");
        let progress = cluster.status(1).raft.progress;
        assert!(
            progress.iter().all(|p| p.state != raft::ProgressState::Probe),
            "nothing is repeated"
        );
        cluster.node(3).stall_log = false;
        cluster.node(3).stall_apply = false;
        cluster.tick(election_timeout(&cluster));
        assert_eq!(cluster.stored(3, "k99"), Some(value));
        assert_eq!((cluster.leader(), cluster.status(1).raft.term), (1, term));
    }
}

#[test]
fn a_follower_that_drops_appends_is_probed_without_entries() {
    let mut cluster = Cluster::led_by_with(1, |config| config.unapplied_bytes_max = 10);
    cluster.node(3).stall_log = true;
    (0..5).for_each(|_| cluster.put(1, "k", "v"));
    cluster.send(1, StoreMsg::Unreachable { store: 3.into() });
    cluster.tick(10);
    let mut sent = Vec::new();
    for _ in 0..10 {
        cluster.now = cluster.now + cluster.config.tick();
        (1..=3).for_each(|store| cluster.send(store, StoreMsg::Tick));
        for _ in 0..4 {
            (1..=3).for_each(|store| cluster.turn_only(store));
            sent.extend(cluster.wire.iter().map(|(_, message)| message.clone()));
            cluster.deliver();
        }
    }
    assert!(sent.iter().flat_map(|sent| &sent.message).all(|whole| whole.entries.is_empty()));
    assert!(sent.iter().flat_map(|sent| &sent.briefs).all(|compact| compact.commands.is_empty()));
    cluster.node(3).stall_log = false;
    cluster.until_equal();
}

#[test]
fn a_leader_waits_for_followers_that_all_apply_slowly() {
    let mut cluster = Cluster::led_by_with(1, |config| config.unapplied_bytes_max = 1000);
    cluster.node(2).stall_apply = true;
    cluster.node(3).stall_apply = true;
    let slots: Vec<_> = (0..100)
        .map(|i| {
            let slot = cluster.write(1, put(&format!("k{i}"), "v"));
            cluster.settle();
            slot
        })
        .collect();
    let answered = slots.iter().filter_map(Slot::take).count();
    assert!((1..50).contains(&answered), "{answered} writes");
    cluster.node(2).stall_apply = false;
    cluster.tick(5);
    assert_eq!(answered + slots.iter().filter_map(Slot::take).count(), 100);
}

#[test]
fn a_follower_that_applies_slowly_can_become_leader() {
    let mut cluster = Cluster::led_by_with(1, |config| config.unapplied_bytes_max = 100);
    cluster.node(2).stall_apply = true;
    for i in 0..20 {
        cluster.put(1, &format!("k{i}"), "v");
    }
    cluster.node(2).stall_apply = false;
    let slot = cluster.ask_transfer(1, 20);
    assert_eq!(slot.take(), Some(Ok(())));
    cluster.tick(5);
    assert_eq!(cluster.leader(), 2);
    cluster.put(2, "k", "v");
}

#[test]
fn a_full_write_queue_answers_that_the_store_is_busy() {
    let mut cluster = Cluster::led_by(1);
    let request = put("k", &"v".repeat(1 << 20));
    let refusal = (0..100).find_map(|_| cluster.write(1, request.clone()).take());
    assert_eq!(refusal, Some(Err(RegionError::ServerIsBusy)));
}
