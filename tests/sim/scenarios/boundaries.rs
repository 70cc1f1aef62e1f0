//! Scenarios of splits and merges.

use super::script::{BOUNDARY, ELECTION, LEFT, REGION, RIGHT, Result, Scenario, TICK, last_index};
use crate::cluster::{Cluster, Envelope};
use crate::faults::Keep;
use crate::run::Run;
use proto::eraftpb::MessageType::{MsgAppend, MsgAppendResponse, MsgSnapshot};
use raftstore::msg::AdminCommand;

pub(super) const ALL: &[Scenario] = &[
    Scenario { name: "crash-during-split", configure: |_| {}, script: crash_during_split },
    Scenario { name: "read-with-old-epoch", configure: |_| {}, script: read_with_old_epoch },
    Scenario {
        name: "leader-applies-split-late",
        configure: |_| {},
        script: leader_applies_split_late,
    },
    Scenario {
        name: "pings-during-late-split",
        configure: super::pauses::by_pings,
        script: pings_during_late_split,
    },
    Scenario {
        name: "peer-created-before-split",
        configure: |config| config.stores = 4,
        script: peer_created_before_split,
    },
    Scenario {
        name: "peer-removed-before-split",
        configure: |config| config.stores = 4,
        script: peer_removed_before_split,
    },
    Scenario {
        name: "merge-by-snapshot",
        configure: |config| (config.regions, config.log_gc_entries) = (2, 10),
        script: merge_by_snapshot,
    },
    Scenario { name: "write-behind-split", configure: |_| {}, script: write_behind_split },
    Scenario {
        name: "merge-commits-late",
        configure: |config| config.regions = 2,
        script: merge_commits_late,
    },
    Scenario {
        name: "merge-while-store-down",
        configure: |config| config.regions = 2,
        script: merge_while_store_down,
    },
    Scenario {
        name: "merge-source-lags",
        configure: |config| config.regions = 2,
        script: merge_source_lags,
    },
    Scenario {
        name: "frozen-source-sends-snapshot",
        configure: |config| {
            config.stores = 5;
            config.replicas = 5;
            config.regions = 2;
            config.log_gc_entries = 10;
            config.merge_timeout_ticks = 400;
        },
        script: frozen_source_sends_snapshot,
    },
];

/// Splits the only region, and returns the id of the new one as soon as the entry is committed.
fn split(run: &mut Run) -> Result<u64> {
    run.repeat_until(
        "the split is committed",
        |cluster| cluster.regions().len() == 2,
        request_split,
    )?;
    Ok(run.region_of(RIGHT).id)
}

fn request_split(run: &mut Run) -> Result {
    let region = run.region_of(LEFT);
    let keys = vec![proto::codec::encode(BOUNDARY)];
    run.cluster.send_admin(&region, AdminCommand::Split { keys });
    Ok(())
}

fn request_merge(run: &mut Run) -> Result {
    let source = run.region_of(RIGHT);
    let target = (*run.region_of(LEFT)).clone();
    run.cluster.send_admin(&source, AdminCommand::Merge { target });
    Ok(())
}

fn merge(run: &mut Run) -> Result {
    run.repeat_until(
        "the merge is committed",
        |cluster| cluster.regions().len() == 1,
        request_merge,
    )
}

/// A store loses the last batch that it has written for a split.
fn crash_during_split(run: &mut Run) -> Result {
    let new = split(run)?;
    run.until("a follower has split", |cluster| cluster.status(1, new).is_some())?;
    run.restart(1, Keep::AllButLast)
}

/// A client that knows only the undivided region reads a key that another store has changed since.
fn read_with_old_epoch(run: &mut Run) -> Result {
    let undivided = run.region_of(RIGHT);
    let new = split(run)?;
    run.settle()?;
    run.transfer_leader(new, 1)?;
    run.cluster.hold(move |message| message.to == 0 && message.region == new);
    run.put(1, RIGHT);
    // The put renews the lease.
    run.put(0, LEFT);
    run.finish_calls()?;
    run.get(0, &undivided, RIGHT);
    run.finish_calls()
}

/// The new region elects a leader while the old leader gets reads and has not applied the split.
fn leader_applies_split_late(run: &mut Run) -> Result {
    let undivided = run.region_of(RIGHT);
    run.cluster.set_apply_hangs(0, true);
    let new = split(run)?;
    run.repeat_until(
        "the new region has a leader",
        |cluster| cluster.leader_of(new).is_some(),
        |run| {
            run.get(0, &undivided, RIGHT);
            Ok(())
        },
    )?;
    run.run_for(TICK)
}

/// The new region acknowledges a write, while the followers of the old one go on answering pings.
fn pings_during_late_split(run: &mut Run) -> Result {
    let undivided = run.region_of(RIGHT);
    run.cluster.set_apply_hangs(0, true);
    let new = split(run)?;
    run.until("the new region has a leader", |cluster| cluster.leader_of(new).is_some())?;
    run.put(run.cluster.leader_of(new).unwrap_or_default(), RIGHT);
    run.run_for(TICK)?;
    run.get(0, &undivided, RIGHT);
    run.run_for(TICK)
}

/// A store answers the leader of a new region, and then applies the split that creates the region.
fn peer_created_before_split(run: &mut Run) -> Result {
    split_during_snapshot(run)?;
    apply_split_after_snapshot(run)
}

/// A store answers the leader of a new region, loses its peer there, and then applies the split.
fn peer_removed_before_split(run: &mut Run) -> Result {
    let new = split_during_snapshot(run)?;
    run.set_member(new, 3, false)?;
    run.await_destroyed(new, 3)?;
    run.run_for(ELECTION)?;
    apply_split_after_snapshot(run)
}

/// Splits while a snapshot for a learner on store 3 is under way. Returns the new region.
fn split_during_snapshot(run: &mut Run) -> Result<u64> {
    run.cluster.hold(|message| message.is(MsgSnapshot));
    run.set_member(REGION, 3, true)?;
    run.until("a snapshot is sent", |cluster| cluster.is_holding(|_| true))?;
    let new = split(run)?;
    run.until("the new region sends a snapshot", |cluster| {
        cluster.is_holding(|message| message.region == new)
    })?;
    Ok(new)
}

fn apply_split_after_snapshot(run: &mut Run) -> Result {
    run.cluster.release(|message| message.region == REGION);
    let divided = run.region_of(LEFT);
    run.until("the learner has split", |cluster| {
        cluster.status(3, REGION).is_some_and(|status| *status.region == *divided)
    })?;
    run.run_for(ELECTION)
}

/// A store that applies slowly learns of a merge from a snapshot of the target.
fn merge_by_snapshot(run: &mut Run) -> Result {
    run.cluster.hold(|message| message.to == 2 && message.region == REGION);
    merge(run)?;
    run.compact_log()?;
    run.cluster.set_apply_hangs(2, true);
    run.cluster.drop_held();
    run.until("the snapshot has arrived", |cluster| cluster.pending_snapshot(2, REGION) > 0)?;
    run.run_for(ELECTION)
}

/// A write for the right half is proposed behind the split.
fn write_behind_split(run: &mut Run) -> Result {
    let before = last_index(&run.cluster, 0);
    run.cluster.hold(|message| message.is(MsgAppendResponse));
    run.repeat_until(
        "the split is proposed",
        |cluster| last_index(cluster, 0) > before,
        request_split,
    )?;
    run.put(0, RIGHT);
    run.run_for(TICK)?;
    run.cluster.drop_held();
    run.read_all()
}

/// The target's entry that decides a merge is committed only after the merge's timeout.
fn merge_commits_late(run: &mut Run) -> Result {
    let before = last_index(&run.cluster, 0);
    run.cluster.hold(|message| message.region == REGION && message.is(MsgAppendResponse));
    run.repeat_until(
        "the target proposes",
        |cluster| last_index(cluster, 0) > before,
        request_merge,
    )?;
    run.run_for(TICK.times(run.cluster.config().merge_timeout_ticks.into()) + ELECTION)
}

/// A merge is requested just after a store of both regions has stopped.
fn merge_while_store_down(run: &mut Run) -> Result {
    run.cluster.stop_store(2);
    request_merge(run)?;
    run.run_for(ELECTION)
}

/// A store applies a merge before it knows that the source's last entries are committed.
fn merge_source_lags(run: &mut Run) -> Result {
    let source = run.region_of(RIGHT).id;
    let last = run.cluster.view(0, source).log.1;
    run.cluster
        .hold(move |message| message.to == 2 && message.region == source && message.commit > last);
    merge(run)?;
    run.run_for(ELECTION)
}

/// A frozen region's majority needs a follower that lacks entries from before its new leader's log.
fn frozen_source_sends_snapshot(run: &mut Run) -> Result {
    let source = run.region_of(RIGHT).id;
    let log = move |cluster: &Cluster| cluster.view(0, source).log;
    let is_to = move |message: Envelope, store| message.region == source && message.to == store;
    run.cluster.hold(move |message| is_to(message, 1));
    let (_, last) = log(&run.cluster);
    run.clients_paused = false;
    run.until("the log is compacted", |cluster| log(cluster).0 > last + 1)?;
    run.clients_paused = true;
    run.finish_calls()?;
    run.run_for(ELECTION)?;
    let is_entry_for_2 = move |message| is_to(message, 2) && message.is(MsgAppend);
    run.cluster.hold(move |message| is_to(message, 1) || is_entry_for_2(message));
    run.put(0, RIGHT);
    run.finish_calls()?;
    run.cluster.drop_held();
    run.cluster.hold(is_entry_for_2);
    let (_, lacked) = log(&run.cluster);
    run.until("store 1 has a snapshot", |cluster| {
        cluster.view(1, source).apply.applied_index.0 >= lacked
    })?;
    let is_frozen =
        |cluster: &Cluster, store| cluster.status(store, source).is_some_and(|peer| peer.merging);
    run.repeat_until("the source is frozen", |cluster| is_frozen(cluster, 1), request_merge)?;
    run.cluster.stop_store(0);
    run.transfer_leader(source, 1)?;
    run.cluster.stop_store(3);
    run.cluster.drop_held();
    run.until("the follower is frozen", |cluster| is_frozen(cluster, 2))
}
