//! Scenarios of regions that send nothing.

use super::script::{ELECTION, LEFT, REGION, Result, Scenario, TICK};
use crate::config::SimConfig;
use crate::faults::Keep;
use crate::run::Run;
use proto::eraftpb::MessageType::MsgAppend;

pub(super) const ALL: &[Scenario] = &[
    Scenario { name: "idle-leader-isolated", configure: idle_soon, script: idle_leader_isolated },
    Scenario { name: "idle-leader-crashes", configure: idle_soon, script: idle_leader_crashes },
    Scenario {
        name: "idle-with-lost-appends",
        configure: idle_soon,
        script: idle_with_lost_appends,
    },
    Scenario {
        name: "leader-restarts-at-once",
        configure: |_| {},
        script: leader_restarts_at_once,
    },
];

fn idle_soon(config: &mut SimConfig) {
    config.hibernate_ticks = 5;
    config.heartbeat_interval_ticks = 2;
}

fn await_idle_region(run: &mut Run) -> Result {
    run.until("the region is idle", |cluster| {
        (0..3).all(|store| cluster.status(store, REGION).is_some_and(|status| status.idle))
    })
}

/// A new leader is elected while the old one is idle.
fn idle_leader_isolated(run: &mut Run) -> Result {
    await_idle_region(run)?;
    run.cluster.partition(&[0], &[1, 2]);
    run.await_new_leader()?;
    run.run_for(TICK)
}

/// The leader's store stays down, and no client asks the followers.
fn idle_leader_crashes(run: &mut Run) -> Result {
    await_idle_region(run)?;
    run.cluster.stop_store(0);
    run.run_for(ELECTION.times(10))
}

/// A region becomes idle while a follower receives everything but appends.
fn idle_with_lost_appends(run: &mut Run) -> Result {
    run.cluster.hold(|message| message.to == 2 && message.is(MsgAppend));
    run.put(0, LEFT);
    run.run_for(ELECTION.times(3))?;
    run.cluster.drop_held();
    run.run_for(ELECTION.times(10))
}

/// The leader's store restarts before the followers notice its silence.
fn leader_restarts_at_once(run: &mut Run) -> Result {
    run.run_for(ELECTION.times(2))?;
    run.restart(0, Keep::All)
}
