//! Gateways for etcd's API, with their whole core, on a model of a cluster.
//!
//! The rest of the simulator shows that transactions have snapshot isolation, so `store` only has
//! to behave like that: with delays, errors, outages, commits that get no answer, timestamps that
//! jump, and garbage collection. Gateways are killed, lose their power, and are cut off in their
//! `network`. They are paused, or *frozen*: paused while their `machine_clock` stands still. Their
//! limits are tiny, so that records have many parts, history leaves the memory, leases are revoked
//! in several revisions, and half of the values are `blobs`.
//!
//! `history` has the events that were committed. The `clients` compare every answer with it, and
//! with what their request should have done; so do `watchers`, and the clients of `locks`.
//! The disks fill up among the other faults, and once more without them (`full_disk`).
//!
//! A second world of each seed has `breaks` in history, and rows with damaged bytes. In a third,
//! a lease must survive a `burst` of writes, and one of lists. A fourth has `changing_writers`.
//! Short ones have dead `predecessors`, an `unheard_follower`, `large_deletions`, `users`,
//! `jumping_timestamps`, `lost_answers`, a `frozen_writer`, `old_timestamps`, a `moving_leader`
//! of the log, `late_watchers`, `stalled_reads`, and the snapshots of `survivors`.

mod blobs;
mod breaks;
mod burst;
mod changing_writers;
mod clients;
mod exports;
mod full_disk;
mod history;
mod index;
mod jumping_timestamps;
mod large_deletions;
mod late_watchers;
mod locks;
mod lost_answers;
mod machine_clock;
mod memory;
mod moving_leader;
mod network;
mod predecessors;
mod round_trips;
mod stalled_reads;
mod store;
mod survivors;
mod unheard_follower;
mod users;
mod watchers;
mod world;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use etcd::api::KeyValue;
use etcd::core::{Import, Request};

use self::clients::{KEYS, key};
use self::store::UNREADABLE;
use self::world::World;
use super::failure::Failure;
use crate::executor::{Executor, WORLD, lock};

const FAULT_PHASE: Duration = Duration::from_secs(12);
/// Covers the longest turn and the longest pause of a gateway's own work.
const RECOVERY: Duration = Duration::from_secs(6);
const FAIRNESS_PHASE: Duration = Duration::from_millis(1_500);
/// No write takes longer while nothing fails, however busy the other gateways are.
const WRITE_TIME_MAX: Duration = Duration::from_millis(1_000);
/// If a batch holds one request, a write also waits one turn for each client ahead of it.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(400);
/// All leases expire within this time, and the log is applied and trimmed.
const SETTLING: Duration = Duration::from_secs(12);
/// What remains of a compacted log: the parts of the last revision and of the last record.
const LOG_RECORDS_MAX: usize = 3;

/// What a run has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Equal for equal runs.
    pub hash: u64,
    pub revisions: u64,
    pub answers: u64,
    pub old_reads: u64,
    pub watched_events: u64,
    pub expired_keys: u64,
    pub locks: u64,
    pub unknown_writes: u64,
    /// Breaks in history, and the watches that were cancelled in their world.
    pub breaks: u64,
    pub cancelled_watches: u64,
}

pub fn run(seed: u64) -> Result<Counts, Failure> {
    let counts = run_world(seed, |_| {}, phases)?;
    let Counts { hash, breaks, cancelled_watches, .. } = run_world(seed, |_| {}, breaks::phases)?;
    let others = [
        run_world(seed, burst::prepare, burst::phases)?,
        run_world(seed, |_| {}, changing_writers::phases)?,
        run_world(seed, predecessors::prepare, predecessors::phases)?,
        run_world(seed, unheard_follower::prepare, unheard_follower::phases)?,
        run_world(seed, |_| {}, large_deletions::phases)?,
        run_world(seed, |_| {}, jumping_timestamps::phases)?,
        run_world(seed, users::prepare, users::phases)?,
        run_world(seed, lost_answers::prepare, lost_answers::phases)?,
        run_world(seed, |_| {}, survivors::phases)?,
        run_world(seed, breaks::frozen_writer::prepare, breaks::frozen_writer::phases)?,
        run_world(seed, breaks::old_timestamps::prepare, breaks::old_timestamps::phases)?,
        run_world(seed, moving_leader::prepare, moving_leader::phases)?,
        run_world(seed, late_watchers::prepare, late_watchers::phases)?,
        run_world(seed, stalled_reads::prepare, stalled_reads::phases)?,
    ];
    let hash = others.iter().fold(hash ^ counts.hash, |hash, other| hash ^ other.hash);
    Ok(Counts { hash, breaks, cancelled_watches, ..counts })
}

/// Checks the serial round trips of each call on three machines, and the writes of an idle minute.
pub fn count_round_trips(seed: u64) -> Result<(), Failure> {
    run_world(seed, round_trips::prepare, round_trips::phases).map(drop)
}

/// Checks how much each kind of read takes from the stores, with a large index and a small one.
pub fn count_reads(seed: u64) -> Result<(), Failure> {
    run_world(seed, exports::prepare, exports::phases)?;
    run_world(seed, index::prepare_large, index::phases_of_large)?;
    run_world(seed, index::prepare_small, index::phases_of_small).map(drop)
}

fn run_world<F: Future<Output = ()> + 'static>(
    seed: u64,
    prepare: fn(&mut World),
    phases: fn(Rc<World>) -> F,
) -> Result<Counts, Failure> {
    let executor = Executor::default();
    let mut world = World::new(seed, &executor);
    prepare(&mut world);
    let world = Rc::new(world);
    executor.spawn(WORLD, phases(Rc::clone(&world)));
    let hash = executor.run_until(|| world.outcome.borrow().is_some());
    let outcome = world.outcome.take().unwrap_or_else(|| Err("all tasks wait for ever".to_owned()));
    let counts = Counts { hash, ..*world.counts.borrow() };
    outcome.map(|()| counts).map_err(|what| Failure::new("etcd's API", what))
}

async fn phases(world: Rc<World>) {
    (0..world.gateways.len()).for_each(|number| world.start(number));
    if world.chance(250) {
        import(&world).await;
    }
    for _ in 0..world.between(2, 6) {
        world.spawn(clients::use_keys(Rc::clone(&world)));
    }
    let end = world.now() + FAULT_PHASE;
    for _ in 0..2 {
        world.spawn(locks::compete_until(Rc::clone(&world), end));
        world.spawn(clients::use_leases(Rc::clone(&world)));
        world.spawn(watchers::watch(Rc::clone(&world)));
    }
    while world.now() < end {
        world.sleep_ms(50, 1_200).await;
        world.inject_fault();
    }
    world.heal();
    world.sleep(RECOVERY).await;
    // Each gateway has a client that never pauses, and one write waits for a region meanwhile.
    let end = world.now() + FAIRNESS_PHASE;
    if world.chance(500) {
        lock(&world.cluster.state).unreadable_until = end;
        world.spawn(clients::put_once(Rc::clone(&world), UNREADABLE[2..].into()));
    }
    let wakeups = Rc::new(Cell::new(0));
    let before = world.history().newest();
    watchers::watch_in_vain(&world, Rc::clone(&wakeups));
    let busy = (0..world.gateways.len()).map(|number| clients::write_until(&world, number, end));
    let slowest = futures::future::join_all(busy).await.into_iter().max().unwrap_or_default();
    let time_max = WRITE_TIME_MAX + QUEUE_TIME_MAX * u32::from(world.limits.batch_weight == 1);
    world.require(slowest <= time_max, || format!("a write took {slowest:?} without faults"));
    // A gateway wakes all streams only when it has fallen too far behind the log.
    let wakeups = wakeups.get();
    let writes = world.history().newest() - before;
    world.require(4 * wakeups <= writes, || format!("an idle watch was woken {wakeups} times"));
    if world.chance(300) {
        full_disk::fill_and_empty(&world).await;
    }
    world.is_ending.set(true);
    world.sleep(SETTLING).await;
    finish(&world).await;
}

/// Imports some keys, again and again while gateways are killed.
async fn import(world: &Rc<World>) {
    let revision = world.between(100, 10_000).cast_signed();
    for run in 1.. {
        let kv = |number: u64| {
            let create_revision = 2 + number.cast_signed();
            let mod_revision = revision - 1;
            let key = key(number);
            let value = format!("imported {run}").into();
            KeyValue { key, create_revision, mod_revision, version: 7, value, lease: 0 }
        };
        let kvs: Vec<KeyValue> = (0..KEYS).filter(|_| world.chance(600)).map(kv).collect();
        let pages = kvs.chunks(3).map(|kvs| Import::Keys { run, kvs: kvs.to_vec() });
        let mut is_complete = true;
        for step in std::iter::once(Import::Begin { run }).chain(pages) {
            if run < 4 && world.chance(150) {
                world.kill(0);
            }
            let write =
                async |gateway: etcd::core::Gateway| gateway.write(Request::Import(step)).await;
            is_complete = is_complete && world.call(0, write).await.is_ok();
        }
        if is_complete {
            world.history().import(kvs, revision);
            let finish = Request::Import(Import::Finish { run, revision });
            let finished = world.call(0, async |gateway| gateway.write(finish).await).await;
            return world
                .require(finished.is_ok(), || format!("the import ends with {finished:?}"));
        }
        world.sleep_ms(100, 500).await;
    }
}

/// Checks the end: every gateway has the last state, and nothing is left that should be gone.
async fn finish(world: &Rc<World>) {
    let revision = world.history().newest();
    let compact = async move |gateway: etcd::core::Gateway| {
        gateway.write(Request::Compact { revision }).await
    };
    // The revision may be compacted already.
    let _ = world.call(0, compact).await;
    world.history().compacted_at_most = revision;
    world.sleep(SETTLING).await;
    for number in 0..world.gateways.len() {
        let has_read = clients::read_all(world, number).await;
        world.require(has_read, || format!("the gateway {number} does not serve at the end"));
    }
    let verdict = world.history().check_end();
    world.check(verdict);
    let (records, lease_rows) = world.cluster.leftovers();
    world.require(records <= LOG_RECORDS_MAX, || format!("{records} compacted records are left"));
    world.require(lease_rows == 0, || format!("{lease_rows} rows of leases are left"));
    let leaked = world.cluster.leaked_blobs();
    world.require(leaked.is_empty(), || format!("nothing frees the blobs {leaked:?}"));
    let mut counts = world.counts.borrow_mut();
    (counts.revisions, counts.expired_keys) = world.history().totals();
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}
