//! Scenarios of log replication and snapshots.

use super::script::{ELECTION, LEFT, REGION, RIGHT, Result, Scenario, TICK, last_index};
use crate::cluster::Envelope;
use crate::event::StoreEvent;
use crate::faults::Keep;
use crate::run::Run;
use crate::time::Nanos;
use proto::eraftpb::MessageType::{MsgAppendResponse, MsgRequestPreVote, MsgSnapshot};

pub(super) const ALL: &[Scenario] = &[
    Scenario { name: "late-rejection", configure: |_| {}, script: late_rejection },
    Scenario { name: "overwritten-log", configure: |_| {}, script: overwritten_log },
    Scenario {
        name: "overwritten-before-sync",
        configure: |_| {},
        script: overwritten_before_sync,
    },
    Scenario { name: "longer-log-campaigns", configure: |_| {}, script: longer_log_campaigns },
    Scenario { name: "append-after-conflict", configure: |_| {}, script: append_after_conflict },
    Scenario {
        name: "snapshot-while-applying",
        configure: |config| config.log_gc_entries = 10,
        script: snapshot_while_applying,
    },
    Scenario {
        name: "late-snapshot",
        configure: |config| config.log_gc_entries = 10,
        script: late_snapshot,
    },
    Scenario { name: "writes-time-out", configure: |_| {}, script: writes_time_out },
];

/// A follower's rejection arrives after it has caught up, while the leader probes it again.
fn late_rejection(run: &mut Run) -> Result {
    run.cluster.hold(|message| message.to == 2);
    run.put(0, LEFT);
    run.finish_calls()?;
    run.cluster.drop_held();
    run.cluster.hold(|message| message.reject);
    run.until("an append is rejected", |cluster| cluster.is_holding(|_| true))?;
    run.cluster.stop_holding();
    run.settle()?;
    run.run_for(TICK)?;
    run.cluster.schedule(0, Nanos::ZERO, StoreEvent::Unreachable(2));
    run.cluster.release(|_| true);
    run.run_for(TICK)
}

/// A deposed leader's proposals, for which clients still wait, are replaced by fewer entries.
fn overwritten_log(run: &mut Run) -> Result {
    overwrite_proposals(run)?;
    run.run_for(ELECTION)?;
    run.restart(0, Keep::All)?;
    run.read_all()
}

/// The writes of a deposed leader's proposals complete after the entries were replaced.
fn overwritten_before_sync(run: &mut Run) -> Result {
    run.cluster.set_disk_hangs(0, true);
    overwrite_proposals(run)?;
    run.cluster.set_disk_hangs(0, false);
    run.run_for(ELECTION)
}

/// Cuts store 0 off with a long uncommitted log, while the others commit a short one. Returns their
/// leader and their follower.
fn diverge(run: &mut Run) -> Result<(usize, usize)> {
    run.cluster.hold(|message| message.from == 0 || message.to == 0);
    for _ in 0..8 {
        let before = last_index(&run.cluster, 0);
        run.put(0, LEFT);
        run.until("the put is proposed", |cluster| last_index(cluster, 0) > before)?;
    }
    let leader = run.await_new_leader()?;
    run.put(leader, RIGHT);
    run.run_for(TICK)?;
    Ok((leader, 3 - leader))
}

fn overwrite_proposals(run: &mut Run) -> Result {
    diverge(run)?;
    let proposed = last_index(&run.cluster, 0);
    run.cluster.release(|message| message.to == 0);
    run.cluster.drop_held();
    run.until("the proposals are replaced", |cluster| last_index(cluster, 0) < proposed)
}

/// The only candidate has the longest log, but lacks committed entries.
fn longer_log_campaigns(run: &mut Run) -> Result {
    let (leader, follower) = diverge(run)?;
    run.cluster.stop_store(leader);
    run.cluster.hold(move |message| message.from == follower && message.is(MsgRequestPreVote));
    run.run_for(ELECTION.times(8))
}

/// The first append that a deposed leader receives follows an entry that it has in another term.
fn append_after_conflict(run: &mut Run) -> Result {
    let (_, follower) = diverge(run)?;
    run.transfer_leader(REGION, follower)
}

/// A snapshot arrives while the applier still has older entries.
fn snapshot_while_applying(run: &mut Run) -> Result {
    run.cluster.set_apply_hangs(2, true);
    run.put(0, LEFT);
    run.run_for(ELECTION.times(2))?;
    run.cluster.hold(|message| message.to == 2);
    run.compact_log()?;
    run.cluster.drop_held();
    run.until("the snapshot has arrived", |cluster| cluster.pending_snapshot(2, REGION) > 0)?;
    run.run_for(ELECTION)
}

/// A snapshot whose sender has timed out arrives after a newer one.
fn late_snapshot(run: &mut Run) -> Result {
    let is_snapshot = |message: Envelope| message.is(MsgSnapshot);
    run.cluster.hold(|message| message.to == 2);
    run.compact_log()?;
    run.cluster.drop_held();
    run.cluster.hold(is_snapshot);
    run.until("a snapshot is sent", |cluster| cluster.is_holding(is_snapshot))?;
    run.cluster.stop_holding();
    let peer = run.region_of(LEFT).peers[2].id;
    let sent = last_index(&run.cluster, 0);
    let timeout = StoreEvent::SnapshotSent(REGION.into(), peer.into(), false);
    run.cluster.schedule(0, Nanos::ZERO, timeout);
    run.until("the follower's log begins later", |cluster| {
        cluster.view(2, REGION).log.0 > sent + 1
    })?;
    run.cluster.release(is_snapshot);
    run.run_for(ELECTION)
}

/// Clients repeat writes whose earlier attempts are still going to be committed.
fn writes_time_out(run: &mut Run) -> Result {
    run.clients_paused = false;
    run.run_for(ELECTION.times(3))?;
    run.cluster.hold(|message| message.is(MsgAppendResponse));
    run.run_for(TICK.times(3))?;
    // An attempt lasts as long as its leader does. The followers have the entries by now.
    run.restart(0, Keep::All)?;
    run.cluster.drop_held();
    run.run_for(ELECTION.times(9))
}
