//! The phases of a run, and the clients that send copies of their requests to nodes.

use std::rc::Rc;
use std::time::Duration;

use client::KeyRange;
use client::txn::request::{Request, Write};
use futures::channel::oneshot;
use futures::future::{join, join_all, join3};

use super::contention;
use super::history::Reply;
use super::node::{self, any_node};
use super::requests::{Draw, Knowledge};
use super::watcher::Watcher;
use super::world::World;
use crate::cluster::Cluster;
use crate::executor::WORLD;

const CLIENTS: usize = 6;
/// Clients send their requests at multiples of this time.
const BURST_PERIOD: Duration = Duration::from_millis(60);
const SENDS_MAX: usize = 3;
/// No request is longer on its way, and no node pauses for longer.
const DELAY_MS_MAX: u64 = 2500;
/// The steps of a commit take from a fraction of a millisecond to an election.
const STEPS_MS: &[u64] = &[1, 5, 20, 200];

pub(super) async fn run(world: Rc<World>) {
    commit_until_success(&world).await;
    commit_slowly(&world).await;
    Box::pin(contention::drill(&world)).await;
    begin_faults(&world);
    let watcher = Watcher::new(&world);
    let clients = join_all((0..CLIENTS).map(|_| Box::pin(run_client(&world))));
    let watching = Box::pin(watcher.follow_while(|_| world.has_faults.get()));
    join3(clients, watching, run_fault_phase(&world)).await;
    let delay_max = Duration::from_millis(DELAY_MS_MAX);
    world.sleep(delay_max).await;
    wait_until(&world, |_| world.are_nodes_idle()).await;
    for client in world.clients.clone().into_inner() {
        while !client.wait_for_background_tasks(delay_max).await {}
    }
    // Late requests may still commit an attempt whose node has crashed or given up.
    world.sleep(delay_max).await;
    commit_until_success(&world).await;
    while read(&world, &mut Knowledge::default()).await.is_none() {}
    let acknowledged = world.history.borrow().acknowledged;
    Box::pin(watcher.follow_while(|cursor| cursor < acknowledged)).await;
    world.cluster.borrow_mut().end_transactions();
    // This resolves all locks, so that the versions show the outcome of every attempt.
    world.cluster.borrow_mut().collect_all();
    wait_until(&world, Cluster::has_collected_all).await;
    wait_until(&world, Cluster::has_no_pending_command).await;
}

fn begin_faults(world: &World) {
    world.has_faults.set(true);
    let mut cluster = world.cluster.borrow_mut();
    cluster.network.set_config(world.config.network);
    cluster
        .set_command_faults(world.config.txn.loss_per_mille, world.config.txn.duplicate_per_mille);
    cluster.disk = world.config.disk;
    cluster.grant_safe_point(0);
    // The cluster has no clients of its own, so this starts only garbage collection.
    cluster.begin_transactions();
    cluster.begin_faults();
}

/// Lets garbage collection follow the commits closely enough to pass the snapshots of late copies.
async fn run_fault_phase(world: &World) {
    let end = world.executor.clock.now() + Duration::from_nanos(world.config.fault_phase.0);
    while world.executor.clock.now() < end {
        let safe_point = world.cluster.borrow().latest_timestamp();
        world.sleep(world.time_up_to(&[500, 1500])).await;
        world.cluster.borrow_mut().grant_safe_point(safe_point);
    }
    world.has_faults.set(false);
    if let Err(failure) = world.cluster.borrow_mut().heal() {
        world.history.borrow_mut().violation.get_or_insert(failure);
    }
}

async fn wait_until(world: &World, holds: impl Fn(&Cluster) -> bool) {
    while !holds(&world.cluster.borrow()) {
        world.sleep(BURST_PERIOD).await;
    }
}

/// Deletes all keys but the last, which shows that the cluster serves and that no lock is stuck.
async fn commit_until_success(world: &Rc<World>) {
    let writes = Vec::from_iter(world.keys.iter().rev().skip(1).cloned().map(Write::Delete));
    loop {
        let request = Request { writes: writes.clone(), ..Request::default() };
        let number = world.history.borrow_mut().add_request(request, false);
        if let Ok(Reply::Committed(_)) = send(world, number).await {
            return;
        }
    }
}

/// Shows that heartbeats keep the locks of a commit whose second phase takes several of their life
/// times, while a reader waits for them. The cluster has no faults yet.
async fn commit_slowly(world: &Rc<World>) {
    let write = Write::Put(world.keys[1].clone(), "slow".into());
    // Such long reads are validated only in a commit with two phases.
    let long_key = |number| format!("{}r{number:04000}", world.keys[1].escape_ascii());
    let reads = (0..40).map(|number| KeyRange::key(long_key(number)));
    let at = Some(world.history.borrow().acknowledged);
    let request = Request { at, reads: reads.collect(), writes: vec![write], ..Request::default() };
    let number = world.history.borrow_mut().add_request(request, false);
    let lock_ttl = Duration::from_nanos(world.config.txn.lock_ttl.0);
    let reading = async {
        world.sleep(lock_ttl * 2).await;
        world.within(lock_ttl, read(world, &mut Knowledge::default())).await;
    };
    let (reply, ()) = join(send(world, number), world.hold_commits_during(reading)).await;
    let attempts = world.history.borrow().attempt_count(number);
    if attempts > 1 {
        let what = format!("a slow commit has taken {attempts} attempts, and ended as {reply:?}");
        world.violate("heartbeats keep the locks of a running commit", what);
    }
}

/// Reads all keys at a new snapshot. Returns `None` after a failure.
async fn read(world: &Rc<World>, known: &mut Knowledge) -> Option<()> {
    let scan = node::scan(world).await?;
    let versions = scan.rows.iter().map(|row| (row.key.clone(), row.version)).collect();
    *known = Knowledge { at: scan.at, versions };
    world.history.borrow_mut().scans.push(scan);
    Some(())
}

async fn run_client(world: &Rc<World>) {
    let mut known = Knowledge::default();
    while world.has_faults.get() {
        // Without a new read, the request names the snapshot of an earlier read or commit.
        if known.at == 0 || world.chance(400) {
            // A read that waits for a lock must not keep this client out of the next bursts.
            world.within(BURST_PERIOD * 3, read(world, &mut known)).await;
        }
        let elapsed = world.executor.clock.now().as_nanos() % BURST_PERIOD.as_nanos();
        world.sleep(BURST_PERIOD - Duration::from_nanos(elapsed as u64)).await;
        if let Some(version) = commit(world, &known).await {
            known.at = version;
            if world.chance(300) {
                // The world compares each timestamp with the commits that were acknowledged.
                _ = node::call(world, any_node(world), async |node| node.client.timestamp().await)
                    .await;
            }
        }
    }
}

/// Draws a request and sends it. Returns its version, if this client learns of one.
async fn commit(world: &Rc<World>, known: &Knowledge) -> Option<u64> {
    let is_ordinary = world.chance(80);
    let request = {
        let mut rng = world.rng.borrow_mut();
        let draw = Draw::new(&mut rng, &world.keys, world.history.borrow().request_count());
        if is_ordinary { draw.ordinary() } else { draw.guarded(known) }
    };
    let may_resend = request.identity.is_some();
    let number = world.history.borrow_mut().add_request(request, is_ordinary);
    while may_resend && world.chance(300) {
        // A proxy sends this copy, and nobody waits for its reply.
        let delay = world.time_up_to(&[1, 10, 100, DELAY_MS_MAX]);
        let world = Rc::clone(world);
        world.executor.clone().spawn(WORLD, async move {
            world.sleep(delay).await;
            _ = send(&world, number).await;
        });
    }
    for _ in 0..if may_resend { SENDS_MAX } else { 1 } {
        match world.within(world.time_up_to(&[100, 500]), send(world, number)).await {
            Some(Ok(Reply::Committed(version))) => return Some(version),
            Some(Ok(Reply::Conflict(..) | Reply::FalseCondition(..))) => break,
            Some(Ok(_) | Err(oneshot::Canceled)) | None => {}
        }
    }
    None
}

/// Has a node run a new copy of a request. There is no reply if the node crashes.
fn send(world: &Rc<World>, number: usize) -> oneshot::Receiver<Reply> {
    let node = any_node(world);
    let reply = node::commit(world, node, number, |_| {});
    if world.has_faults.get() {
        world.executor.spawn(WORLD, disturb(Rc::clone(world), node));
    }
    reply
}

/// Sometimes crashes or pauses a node, at a random step of the copy that it has just received.
async fn disturb(world: Rc<World>, node: usize) {
    let crashes = world.chance(world.config.txn.crash_per_mille);
    if !crashes && !world.chance(world.config.txn.pause_per_mille) {
        return;
    }
    world.sleep(world.time_up_to(STEPS_MS)).await;
    if crashes {
        world.crash(node);
    } else {
        world.executor.pause(node, world.time_up_to(&[20, 200, DELAY_MS_MAX]));
    }
}
