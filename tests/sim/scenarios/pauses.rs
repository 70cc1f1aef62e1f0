//! Scenarios in which a store cannot tell by its clock that another one has taken over its keys.
//! Reads are confirmed by pings, and the clock of a paused machine stands still.

use super::script::{ELECTION, LEFT, REGION, Result, Scenario, TICK};
use crate::cluster::Envelope;
use crate::config::{ReadMode, SimConfig};
use crate::faults::Fault;
use crate::run::Run;
use crate::time::Nanos;
use proto::eraftpb::MessageType::MsgTimeoutNow;

pub(super) const ALL: &[Scenario] = &[
    Scenario { name: "paused-leader-wakes", configure: by_pings, script: paused_leader_wakes },
    Scenario { name: "late-ping-responses", configure: by_pings, script: late_ping_responses },
    Scenario { name: "pings-after-transfer", configure: by_pings, script: pings_after_transfer },
    Scenario {
        name: "late-heartbeat-responses",
        configure: by_pings,
        script: late_heartbeat_responses,
    },
];

pub(super) fn by_pings(config: &mut SimConfig) {
    config.read_mode = ReadMode::ReadIndex;
}

fn is_ping(message: Envelope) -> bool {
    message.kind.is_none()
}

/// Store 0 is paused until its successor has acknowledged a write.
pub(super) fn miss_a_write(run: &mut Run) -> Result {
    run.cluster.inject(Fault::Pause(0))?;
    let leader = run.await_new_leader()?;
    run.put(leader, LEFT);
    run.run_for(TICK.times(3))?;
    run.cluster.inject(Fault::Resume(0))
}

/// Sends a get to store 0, and waits until it has arrived.
pub(super) fn ask_first_store(run: &mut Run) -> Result {
    run.get(0, &run.region_of(LEFT), LEFT);
    run.run_for(Nanos::millis(1))
}

/// The former leader hears nothing but the responses to its pings, which have new support ids.
fn paused_leader_wakes(run: &mut Run) -> Result {
    run.await_rest()?;
    run.cluster.hold(|message| message.to == 0 && !is_ping(message));
    miss_a_write(run)?;
    ask_first_store(run)?;
    run.run_for(ELECTION)
}

/// The responses to pings from before the pause arrive after a read.
fn late_ping_responses(run: &mut Run) -> Result {
    run.await_rest()?;
    run.cluster.hold(|message| message.to == 0);
    run.run_for(TICK.times(2))?;
    run.cluster.partition(&[0], &[1, 2]);
    miss_a_write(run)?;
    ask_first_store(run)?;
    run.cluster.release(is_ping);
    run.run_for(TICK)
}

/// A late transfer ends the bindings, while the pings are answered under the same support ids.
pub(super) fn pings_after_transfer(run: &mut Run) -> Result {
    run.await_rest()?;
    run.cluster.hold(|message| message.is(MsgTimeoutNow));
    run.cluster.inject(Fault::Transfer(REGION, 1))?;
    run.until("the leader hands over", |cluster| cluster.is_holding(|_| true))?;
    run.run_for(ELECTION.times(2))?;
    run.cluster.release(|_| true);
    run.cluster.hold(|message| !is_ping(message) && (message.from == 0 || message.to == 0));
    run.until("the transfer ends", |cluster| cluster.leader_of(REGION) == Some(1))?;
    run.put(1, LEFT);
    run.run_for(TICK)?;
    ask_first_store(run)?;
    run.run_for(TICK)
}

/// Responses to old heartbeats reach a leader that has just asked for a read index. It needs one,
/// because its requests to bind never arrive.
fn late_heartbeat_responses(run: &mut Run) -> Result {
    run.transfer_leader(REGION, 1)?;
    run.settle()?;
    let is_held = |message: Envelope| match is_ping(message) {
        true => message.from == 0,
        false => message.to == 0 && message.has_context,
    };
    run.cluster.hold(is_held);
    run.transfer_leader(REGION, 0)?;
    run.repeat_until(
        "a read is confirmed",
        |cluster| cluster.is_holding(|message| message.has_context),
        ask_first_store,
    )?;
    run.cluster.partition(&[0], &[1, 2]);
    miss_a_write(run)?;
    ask_first_store(run)?;
    run.cluster.release(|message| message.has_context);
    run.run_for(TICK)
}
