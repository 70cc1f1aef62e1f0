//! Scenarios in which an election comes as early as possible after the renewal of a lease.

use super::script::{LEFT, Result, Scenario, TICK};
use crate::faults::{Fault, Keep};
use crate::run::Run;
use crate::time::Nanos;
use proto::eraftpb::MessageType::MsgRequestPreVote;

pub(super) const ALL: &[Scenario] = &[
    Scenario { name: "late-acknowledgements", configure: |_| {}, script: late_acknowledgements },
    Scenario { name: "vote-after-restart", configure: |_| {}, script: vote_after_restart },
    Scenario {
        name: "late-heartbeat-responses",
        configure: |_| {},
        script: late_heartbeat_responses,
    },
    Scenario {
        name: "closed-connections",
        configure: |config| config.drift_ppm_max = 100_000,
        script: closed_connections,
    },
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

/// Responses to old heartbeats reach a partitioned leader that has just asked for a confirmation.
fn late_heartbeat_responses(run: &mut Run) -> Result {
    let region = run.region_of(LEFT);
    run.cluster.hold(|message| message.to == 0 && message.has_context);
    run.repeat_until(
        "a read is confirmed",
        |cluster| cluster.is_holding(|_| true),
        |run| {
            run.get(0, &region, LEFT);
            Ok(())
        },
    )?;
    run.cluster.partition(&[0], &[1, 2]);
    run.run_for(TICK.times(8))?;
    run.get(0, &region, LEFT);
    run.run_for(Nanos::millis(1))?;
    run.cluster.release(|_| true);
    run.await_new_leader()?;
    run.run_for(TICK)
}
