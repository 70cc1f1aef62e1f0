//! The phases of a run, and the clients that send copies of their requests to nodes.

use std::rc::Rc;
use std::time::Duration;

use client::KeyRange;
use client::txn::request::{Request, Write};
use futures::channel::oneshot;
use futures::future::{Either, join, join_all, select};

use super::history::Reply;
use super::node::Call;
use super::requests::{Draw, Knowledge};
use super::world::{NODES, World};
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
    begin_faults(&world);
    let clients = join_all((0..CLIENTS).map(|_| Box::pin(run_client(&world))));
    join(clients, run_fault_phase(&world)).await;
    let delay_max = Duration::from_millis(DELAY_MS_MAX);
    world.sleep(delay_max).await;
    wait_until(&world, |_| world.are_nodes_idle()).await;
    // Late requests may still commit an attempt whose node has crashed or given up.
    world.sleep(delay_max).await;
    commit_until_success(&world).await;
    while read(&world, &mut Knowledge::default()).await.is_err() {}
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

fn any_node(world: &World) -> usize {
    world.between(0, NODES as u64 - 1) as usize
}

/// Reads all keys at a new snapshot.
async fn read(world: &Rc<World>, known: &mut Knowledge) -> client::Result<()> {
    let call = Call::new(world, any_node(world));
    let at = call.timestamp().await?;
    let rows = call.scan(KeyRange::default(), at).await?;
    let versions = rows.into_iter().map(|row| (row.key, row.commit_ts)).collect();
    *known = Knowledge { at, versions };
    Ok(())
}

async fn run_client(world: &Rc<World>) {
    let mut known = Knowledge::default();
    while world.has_faults.get() {
        // Without a new read, the request names the snapshot of an earlier read or commit.
        if known.at == 0 || world.chance(400) {
            // A read that waits for a lock must not keep this client out of the next bursts.
            within(world, BURST_PERIOD * 3, read(world, &mut known)).await;
        }
        let elapsed = world.executor.clock.now().as_nanos() % BURST_PERIOD.as_nanos();
        world.sleep(BURST_PERIOD - Duration::from_nanos(elapsed as u64)).await;
        if let Some(version) = commit(world, &known).await {
            known.at = version;
            if world.chance(300) {
                // The call compares its timestamp with the commits that were acknowledged.
                _ = Call::new(world, any_node(world)).timestamp().await;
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
            drop(send(&world, number));
        });
    }
    for _ in 0..if may_resend { SENDS_MAX } else { 1 } {
        match within(world, world.time_up_to(&[100, 500]), send(world, number)).await {
            Some(Ok(Reply::Committed(version))) => return Some(version),
            Some(Ok(Reply::Refused(_))) => break,
            Some(Ok(Reply::Failed(_) | Reply::Unknown) | Err(oneshot::Canceled)) | None => {}
        }
    }
    None
}

async fn within<T>(world: &World, time: Duration, work: impl Future<Output = T>) -> Option<T> {
    match select(Box::pin(work), world.executor.clock.sleep(time)).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}

/// Has a node run a new copy of a request. There is no reply if the node crashes.
fn send(world: &Rc<World>, number: usize) -> oneshot::Receiver<Reply> {
    let node = any_node(world);
    let (copy, request, is_ordinary) = world.history.borrow_mut().add_copy(number);
    let (sender, reply) = oneshot::channel();
    let call = Call::new(world, node);
    let shared = Rc::clone(world);
    world.spawn_on(node, async move {
        let result = match is_ordinary {
            true => Box::pin(call.commit_ordinary(copy, request)).await,
            false => Box::pin(call.commit(copy, request)).await,
        };
        // The client may have stopped waiting.
        _ = sender.send(shared.history.borrow_mut().end_copy(copy, result));
    });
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
        world.executor.kill(node);
        world.drivers.borrow_mut()[node] = world.new_driver();
    } else {
        world.executor.pause(node, world.time_up_to(&[20, 200, DELAY_MS_MAX]));
    }
}
