//! Scenarios in which an election comes as early as possible after the renewal of a lease, or in
//! which bindings end without the leader knowing.

use super::script::{ELECTION, LEFT, REGION, Result, Scenario, TICK};
use crate::cluster::Cluster;
use crate::faults::{Fault, Keep};
use crate::run::Run;
use crate::time::Nanos;
use proto::eraftpb::MessageType::{MsgRequestPreVote, MsgTimeoutNow};

pub(super) const ALL: &[Scenario] = &[
    Scenario { name: "late-acknowledgements", configure: |_| {}, script: late_acknowledgements },
    Scenario { name: "vote-after-restart", configure: |_| {}, script: vote_after_restart },
    Scenario {
        name: "closed-connections",
        configure: |config| config.drift_ppm_max = 100_000,
        script: closed_connections,
    },
    Scenario { name: "one-follower-cut-off", configure: |_| {}, script: one_follower_cut_off },
    Scenario { name: "followers-restart", configure: |_| {}, script: followers_restart },
    Scenario { name: "support-regained", configure: |_| {}, script: support_regained },
    Scenario {
        name: "unnoticed-transfer",
        configure: |_| {},
        script: |run| unnoticed_transfer(run, Nanos::ZERO),
    },
    Scenario {
        name: "late-transfer",
        configure: |_| {},
        script: |run| unnoticed_transfer(run, ELECTION.times(2)),
    },
    Scenario { name: "deaf-leader", configure: |_| {}, script: deaf_leader },
];

/// The connections of a leader are closed just after it has renewed its lease, and it goes on.
fn closed_connections(run: &mut Run) -> Result {
    run.put(0, LEFT);
    run.finish_calls()?;
    run.cluster.partition(&[0], &[1, 2]);
    run.cluster.inject(Fault::Close(0))?;
    run.await_new_leader()?;
    run.run_for(TICK)
}

/// The last acknowledgements reach a partitioned leader shortly before the others campaign.
fn late_acknowledgements(run: &mut Run) -> Result {
    run.cluster.hold(|message| message.to == 0);
    run.put(0, LEFT);
    run.run_for(TICK)?;
    run.cluster.partition(&[0], &[1, 2]);
    run.run_for(TICK.times(6))?;
    run.cluster.release(|_| true);
    run.await_new_leader()?;
    run.run_for(TICK)
}

/// A follower confirms the leader's lease, restarts, and is asked for its vote.
fn vote_after_restart(run: &mut Run) -> Result {
    run.cluster.partition(&[0], &[1]);
    run.cluster.hold(|message| message.is(MsgRequestPreVote));
    run.until("a follower campaigns", |cluster| cluster.is_holding(|_| true))?;
    // A write would make the candidate's log too short.
    run.get(0, &run.region_of(LEFT), LEFT);
    run.finish_calls()?;
    run.cluster.partition(&[0], &[2]);
    run.restart(2, Keep::All)?;
    run.cluster.stop_holding();
    run.cluster.release(|_| true);
    run.await_new_leader()?;
    run.run_for(TICK)
}

/// Runs for some election timeouts, in which pings pass but no Raft message of store 0 does.
fn run_with_pings_only(run: &mut Run) -> Result {
    run.cluster.hold(|message| message.kind.is_some() && (message.from == 0 || message.to == 0));
    run.run_for(ELECTION.times(4))
}

/// One follower loses its leader and asks the other, which is still bound, for its vote.
fn one_follower_cut_off(run: &mut Run) -> Result {
    run.await_rest()?;
    run.cluster.partition(&[0], &[1]);
    run.run_for(ELECTION.times(6))
}

/// Both followers restart, and answer pings before the leader can bind them again.
fn followers_restart(run: &mut Run) -> Result {
    run.await_rest()?;
    run.restart(1, Keep::All)?;
    run.restart(2, Keep::All)?;
    run_with_pings_only(run)
}

/// Both followers withdraw their support, and then answer pings again.
fn support_regained(run: &mut Run) -> Result {
    run.await_rest()?;
    run.cluster.hold(|_| true);
    run.until("the followers are free", |cluster| !is_bound(cluster, 1) && !is_bound(cluster, 2))?;
    run_with_pings_only(run)
}

/// The leader hears nothing of the election that its transfer causes.
fn unnoticed_transfer(run: &mut Run, delay: Nanos) -> Result {
    run.await_rest()?;
    run.cluster.hold(|message| message.is(MsgTimeoutNow));
    run.cluster.inject(Fault::Transfer(REGION, 1))?;
    run.until("the leader hands over", |cluster| cluster.is_holding(|_| true))?;
    run.run_for(delay)?;
    run.cluster.release(|_| true);
    run_with_pings_only(run)
}

/// The leader steps down because it hears nobody. Its pings arrive, except for those that first
/// carry its releases.
fn deaf_leader(run: &mut Run) -> Result {
    run.await_rest()?;
    run.cluster.hold(|message| message.to == 0);
    run.until("the leader steps down", |cluster| cluster.leader_of(REGION).is_none())?;
    run.cluster.hold(|message| message.to == 0 || message.from == 0);
    run.run_for(TICK)
}

fn is_bound(cluster: &Cluster, store: usize) -> bool {
    cluster.status(store, REGION).is_some_and(|status| status.bound)
}
