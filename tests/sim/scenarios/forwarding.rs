//! Scenarios in which nodes forward requests to a leader that has a successor and does not know it.

use super::pauses::{ask_first_store, by_pings, miss_a_write, pings_after_transfer};
use super::script::{LEFT, REGION, Result, Scenario, TICK};
use crate::config::SimConfig;
use crate::faults::Fault;
use crate::run::Run;
use crate::scheduler::SCHEDULER_REGION;
use crate::time::Nanos;

pub(super) const ALL: &[Scenario] = &[
    Scenario { name: "forwarded-after-election", configure: forwarding, script: after_election },
    Scenario { name: "forwarded-under-new-id", configure: forwarding, script: under_new_id },
    Scenario { name: "forwarded-after-transfer", configure: forwarding, script: after_transfer },
    Scenario { name: "forwarded-by-minority", configure: with_five_voters, script: by_minority },
    Scenario { name: "forwarded-timestamps", configure: with_schedulers, script: timestamps },
];

/// With this many requests, each node forwards some.
const REQUESTS: usize = 12;

fn forwarding(config: &mut SimConfig) {
    by_pings(config);
    config.forwards_support = true;
}

fn with_five_voters(config: &mut SimConfig) {
    forwarding(config);
    config.stores = 5;
    config.replicas = 5;
}

fn with_schedulers(config: &mut SimConfig) {
    forwarding(config);
    config.schedulers = 3;
}

fn ask_through_all_nodes(run: &mut Run) -> Result {
    for _ in 0..REQUESTS {
        run.get(0, &run.region_of(LEFT), LEFT);
    }
    run.run_for(TICK)
}

/// Waits until a read needs no ping. Otherwise a scenario would pass without any forwarded support.
fn await_forwarded_read(run: &mut Run) -> Result {
    run.await_rest()?;
    let before = run.cluster.counts.forwarded_reads;
    run.repeat_until(
        "forwarded support confirms a read",
        |cluster| cluster.counts.forwarded_reads > before,
        ask_first_store,
    )
}

/// The followers have withdrawn their support, and have heard nothing of the former leader since.
fn after_election(run: &mut Run) -> Result {
    await_forwarded_read(run)?;
    run.cluster.partition(&[0], &[1, 2]);
    miss_a_write(run)?;
    ask_through_all_nodes(run)
}

/// The pings of the former leader arrive, so the followers support it again, under new ids.
fn under_new_id(run: &mut Run) -> Result {
    await_forwarded_read(run)?;
    run.cluster.hold(|message| message.to == 0);
    miss_a_write(run)?;
    run.run_for(TICK.times(3))?;
    ask_through_all_nodes(run)
}

/// A late transfer has ended the bindings, and the support goes on under the same ids.
fn after_transfer(run: &mut Run) -> Result {
    await_forwarded_read(run)?;
    pings_after_transfer(run)?;
    ask_through_all_nodes(run)
}

/// One follower of four is still bound, because it was paused together with the leader.
fn by_minority(run: &mut Run) -> Result {
    run.await_rest()?;
    run.cluster.partition(&[0, 1], &[2, 3, 4]);
    run.cluster.inject(Fault::Pause(1))?;
    miss_a_write(run)?;
    run.cluster.inject(Fault::Resume(1))?;
    ask_through_all_nodes(run)
}

/// The leading scheduler is paused until its successor has given out a timestamp.
fn timestamps(run: &mut Run) -> Result {
    let first = run.cluster.store_count;
    let others = [first + 1, first + 2];
    let ask_first = |run: &mut Run| {
        (0..REQUESTS).for_each(|_| run.cluster.request_timestamps_from(first, 1));
        run.run_for(Nanos::millis(1))
    };
    run.transfer_leader(SCHEDULER_REGION, first)?;
    run.until("the region of the data rests", |cluster| cluster.is_at_rest(REGION))?;
    let before = run.cluster.counts.forwarded_reads;
    run.repeat_until(
        "forwarded support confirms a timestamp",
        |cluster| cluster.counts.forwarded_reads > before,
        ask_first,
    )?;
    run.run_for(TICK)?;

    run.cluster.partition(&[first], &others);
    run.cluster.inject(Fault::Pause(first))?;
    let before = run.cluster.counts.timestamps;
    run.repeat_until(
        "the successor gives out a timestamp",
        |cluster| cluster.counts.timestamps > before,
        |run| {
            others.into_iter().for_each(|node| run.cluster.request_timestamps_from(node, 1));
            Ok(())
        },
    )?;
    run.cluster.inject(Fault::Resume(first))?;
    ask_first(run)?;
    run.run_for(TICK)
}
