//! Scenarios of membership changes.

use super::script::{ELECTION, LEFT, REGION, RIGHT, Result, Scenario, TICK, last_index};
use crate::cluster::{Cluster, Envelope};
use crate::faults::{Fault, Keep};
use crate::run::Run;
use crate::time::Nanos;
use proto::eraftpb::MessageType::{MsgRequestPreVote, MsgSnapshot, MsgTimeoutNow};
use raftstore::msg::AdminCommand;

pub(super) const ALL: &[Scenario] = &[
    Scenario { name: "paused-leader-removed", configure: |_| {}, script: paused_leader_removed },
    Scenario {
        name: "leader-commits-own-removal",
        configure: |config| (config.stores, config.replicas) = (2, 2),
        script: leader_commits_own_removal,
    },
    Scenario {
        name: "learner-removed-during-move",
        configure: |config| config.stores = 4,
        script: learner_removed_during_move,
    },
    Scenario {
        name: "removal-while-voter-down",
        configure: |_| {},
        script: removal_while_voter_down,
    },
    Scenario {
        name: "outgoing-voters-isolated",
        configure: |_| {},
        script: outgoing_voters_isolated,
    },
    Scenario {
        name: "removed-while-applying",
        configure: |config| config.regions = 2,
        script: removed_while_applying,
    },
    Scenario {
        name: "removed-while-isolated",
        configure: |config| config.stores = 4,
        script: removed_while_isolated,
    },
];

/// A leader learns of its removal before it learns that its last proposal was committed.
fn paused_leader_removed(run: &mut Run) -> Result {
    let before = last_index(&run.cluster, 0);
    run.cluster.hold(|message| message.to == 0);
    run.put(0, LEFT);
    run.until("a follower has the put", |cluster| last_index(cluster, 1) > before)?;
    run.cluster.inject(Fault::Pause(0))?;
    run.await_new_leader()?;
    run.set_member(REGION, 0, false)?;
    let is_notice = |message: Envelope| message.is_tombstone;
    run.until("the removal notice is sent", |cluster| cluster.is_holding(is_notice))?;
    run.cluster.release(is_notice);
    run.cluster.inject(Fault::Resume(0))?;
    run.await_destroyed(REGION, 0)?;
    run.read_all()
}

/// One of two peers is elected with its own removal in the log. It commits the entry and is
/// destroyed before the other one learns of the commit.
fn leader_commits_own_removal(run: &mut Run) -> Result {
    let removal = last_index(&run.cluster, 0) + 1;
    run.cluster.hold(|message| message.to == 0);
    run.cluster.request_peer_change(REGION, 1, false);
    run.until("the follower has the removal", |cluster| last_index(cluster, 1) >= removal)?;
    run.restart(0, Keep::All)?;
    run.cluster.hold(move |message| match message.from {
        0 => message.is(MsgRequestPreVote),
        _ => message.commit >= removal || message.is(MsgTimeoutNow),
    });
    run.await_destroyed(REGION, 1)?;
    run.run_for(TICK)
}

/// An administrator removes the learner for which an operator of the scheduler waits.
fn learner_removed_during_move(run: &mut Run) -> Result {
    run.cluster.ignore_instructions = false;
    run.cluster.hold(|message| message.is(MsgSnapshot));
    run.repeat_until(
        "a snapshot is sent",
        |cluster| cluster.is_holding(|_| true),
        |run| {
            let region = run.region_of(LEFT);
            if Cluster::peer_on(&region, 3).is_none() {
                run.cluster.request_move(&region);
            }
            Ok(())
        },
    )?;
    run.set_member(REGION, 3, false)?;
    run.await_destroyed(REGION, 3)?;
    run.cluster.drop_held();
    // An operator repeats its instruction after two seconds.
    run.run_for(Nanos::secs(3))
}

/// An administrator asks to remove one of the two voters that are running.
fn removal_while_voter_down(run: &mut Run) -> Result {
    run.cluster.stop_store(2);
    run.run_for(ELECTION.times(4))?;
    run.cluster.request_peer_change(REGION, 1, false);
    run.run_for(TICK)
}

/// In a joint membership, a write reaches a majority of the incoming voters only.
fn outgoing_voters_isolated(run: &mut Run) -> Result {
    let region = run.region_of(LEFT);
    let change_type = proto::eraftpb::ConfChangeType::AddLearnerNode.into();
    let demotions = region.peers[1..]
        .iter()
        .map(|peer| proto::pdpb::ChangePeer { peer: Some(*peer), change_type });
    run.cluster.send_admin(&region, AdminCommand::ChangePeers(demotions.collect()));
    run.until("the membership is joint", |cluster| cluster.is_voter(REGION, 1) == Some(false))?;
    run.settle()?;
    run.cluster.partition(&[0], &[1, 2]);
    run.put(0, LEFT);
    run.run_for(TICK)
}

/// A peer with a right neighbour on its store is removed while the applier still has its entries.
fn removed_while_applying(run: &mut Run) -> Result {
    run.cluster.set_apply_hangs(2, true);
    run.put(0, LEFT);
    run.put(0, RIGHT);
    run.run_for(ELECTION.times(2))?;
    run.set_member(REGION, 2, false)?;
    run.await_destroyed(REGION, 2)?;
    run.cluster.set_apply_hangs(2, false);
    run.run_for(ELECTION)?;
    run.restart(2, Keep::All)
}

/// A learner receives neither the entry that removes it nor the notice.
fn removed_while_isolated(run: &mut Run) -> Result {
    run.set_member(REGION, 3, true)?;
    run.settle()?;
    run.cluster.partition(&[3], &[0, 1, 2]);
    run.set_member(REGION, 3, false)?;
    run.run_for(ELECTION)
}
