//! Drills in which a healthy cluster must make progress, although commits want the same keys or
//! their callers leave. Their times are measured against that of a commit without rivals.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::txn::request::{Request, Write};
use client::{KeyRange, Settings, TxnOptions};
use futures::future::{join, join_all};
use proto::keys::successor;

use super::history::Reply;
use super::node::{self, any_node};
use super::world::{NODES, World};

const PROGRESS: &str = "contended commits take turns";
const DEADLINES: &str = "a deadline leaves neither locks nor an unknown outcome";

const CALLERS: u32 = 10;
/// The commits of each caller, if all get the same share.
const SHARE: u32 = 5;
/// A turn may take this many times as long as a commit without rivals.
const SLOWDOWN_MAX: u32 = 4;
/// Each node may hold the others up this long before it knows that the keys are contended.
const ONSET: Duration = Duration::from_millis(250);

pub(super) async fn drill(world: &Rc<World>) {
    let alone = time_alone(world).await;
    add_in_turn(world, alone).await;
    lock_against_key_order(world, alone).await;
    delete_beside_writers(world, alone).await;
    miss_deadlines(world, alone).await;
}

/// The counters of the first and the last group, which mostly lie in different regions.
fn counters(world: &World) -> [Bytes; 2] {
    [0, world.keys.len() - 1].map(|at| Bytes::from(vec![world.keys[at][0], b'c']))
}

/// Adds to both counters. Either may be the primary.
fn adds(world: &World) -> Vec<Write> {
    let mut adds = Vec::from(counters(world).map(|key| Write::Add(key, 1)));
    if world.chance(500) {
        adds.reverse();
    }
    adds
}

/// Commits at any node, with the usual time limits.
async fn commit(world: &Rc<World>, writes: Vec<Write>, time_left: Option<Duration>) -> Reply {
    let request = Request { writes, ..Request::default() };
    let number = world.history.borrow_mut().add_request(request, false);
    let reply = node::commit(world, any_node(world), number, move |node| {
        node.client = node.client.with_settings(Settings::default());
        node.time_left = time_left;
    });
    reply.await.expect("no node crashes before the faults begin")
}

/// Returns how long the commit has taken.
async fn succeed(world: &Rc<World>, writes: Vec<Write>) -> Duration {
    let began = world.executor.clock.now();
    let reply = commit(world, writes.clone(), None).await;
    if !matches!(reply, Reply::Committed(_)) {
        world.violate(PROGRESS, format!("{writes:?} has ended as {reply:?}"));
    }
    world.executor.clock.now() - began
}

/// The mean time of a commit whose caller has no rivals.
async fn time_alone(world: &Rc<World>) -> Duration {
    let mut total = Duration::ZERO;
    for _ in 0..SHARE {
        total += succeed(world, adds(world)).await;
    }
    total / SHARE
}

/// The longest time that this many turns may take.
fn time_for(turns: u32, alone: Duration) -> Duration {
    alone * SLOWDOWN_MAX * turns + ONSET * NODES as u32
}

/// Together the callers are not much slower than one alone, and none of them starves.
async fn add_in_turn(world: &Rc<World>, alone: Duration) {
    let began = world.executor.clock.now();
    let order = RefCell::new(Vec::new());
    let caller = async |caller| {
        while order.borrow().len() < (CALLERS * SHARE) as usize {
            succeed(world, adds(world)).await;
            order.borrow_mut().push(caller);
        }
    };
    join_all((0..CALLERS).map(|number| Box::pin(caller(number)))).await;
    let order = order.into_inner();
    let time = world.executor.clock.now() - began;
    if time > time_for(order.len() as u32, alone) {
        world.violate(PROGRESS, format!("{order:?} have taken {time:?}, and one alone {alone:?}"));
    }
    let is_starved = |caller: &u32| order.iter().filter(|one| *one == caller).count() < 2;
    if let Some(caller) = (0..CALLERS).find(is_starved) {
        world.violate(PROGRESS, format!("the caller {caller} has starved in {order:?}"));
    }
}

/// A pessimistic transaction holds the higher counter, and then wants the lower one, which commits
/// hold while they wait for it. They give way, and all succeed afterwards.
async fn lock_against_key_order(world: &Rc<World>, alone: Duration) {
    let [lower, higher] = counters(world);
    let client = world.clients.borrow()[0].with_settings(Settings::default());
    let locking = async {
        let mut txn = client.begin(TxnOptions::pessimistic()).await?;
        txn.put(higher, "0").await?;
        let commits = join_all((0..CALLERS).map(|_| Box::pin(succeed(world, adds(world)))));
        let second_lock = async {
            world.sleep(time_for(1, alone)).await;
            let began = world.executor.clock.now();
            txn.put(lower, "0").await?;
            let time = world.executor.clock.now() - began;
            txn.rollback().await.map(|()| time)
        };
        join(commits, Box::pin(second_lock)).await.1
    };
    let outcome = Box::pin(locking).await;
    if !outcome.as_ref().is_ok_and(|time| *time <= time_for(2, alone)) {
        world.violate(PROGRESS, format!("a pessimistic lock has ended as {outcome:?}"));
    }
}

/// A deletion of all keys gets its turn while other commits keep writing them.
async fn delete_beside_writers(world: &Rc<World>, alone: Duration) {
    let put = |key: &Bytes| Write::Put(key.clone(), "0".into());
    succeed(world, world.keys.iter().map(put).collect()).await;
    let has_ended = Cell::new(false);
    let writer = async || {
        while !has_ended.get() {
            let any_key = || &world.keys[world.between(0, world.keys.len() as u64 - 1) as usize];
            succeed(world, vec![put(any_key()), put(any_key())]).await;
        }
    };
    let deleter = async {
        world.sleep(alone).await;
        let end = successor(&world.keys[world.keys.len() - 1]);
        let all = vec![Write::DeleteRange(KeyRange { start: world.keys[0].clone(), end })];
        let limit = time_for(CALLERS + 2 * world.keys.len() as u32, alone);
        if world.within(limit, succeed(world, all)).await.is_none() {
            world.violate(PROGRESS, format!("a deletion has not ended within {limit:?}"));
        }
        has_ended.set(true);
    };
    join(join_all((0..CALLERS / 2).map(|_| Box::pin(writer()))), Box::pin(deleter)).await;
}

/// The deadline of a commit passes at any of its steps, and the next one is not held up.
async fn miss_deadlines(world: &Rc<World>, alone: Duration) {
    for step in 1..=SHARE {
        let reply = commit(world, adds(world), Some(alone * step / SHARE)).await;
        let next = succeed(world, adds(world)).await;
        if matches!(reply, Reply::Unknown) || next > time_for(2, alone) {
            world
                .violate(DEADLINES, format!("after {reply:?}, the next commit has taken {next:?}"));
        }
    }
}
