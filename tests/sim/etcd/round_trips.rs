//! Counts what each call costs on three machines, and what an idle cluster costs.
//!
//! The gateway 0 is beside the leader of the log, and the gateway 1 beside the leading scheduler.
//! Only messages between machines take time. A commit takes one round trip for its replication, and
//! a read or a timestamp one for its confirmation. So the time of a call is the number of its
//! serial round trips, without the client's own.

use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use etcd::api::election::Candidate;
use etcd::api::{Op, PutRequest, RangeRequest, RequestOp, TxnRequest};
use etcd::core::{Gateway, Limits, Request, Result};

use super::clients::anonymous;
use super::store::Distances;
use super::world::World;
use crate::executor::lock;

const ROUND_TRIP: Duration = Duration::from_millis(20);
const LEASE_ID: i64 = 1;
const LISTED_KEYS: usize = 5_000;
/// Within this time the nearest gateway takes over, and the log is applied.
const SETTLING: Duration = Duration::from_secs(4);

pub(super) fn prepare(world: &mut World) {
    world.limits = Limits::default();
    world.history_age = Duration::from_secs(3_600);
    world.gateways.resize_with(3, Default::default);
    world.without_network = None;
    world.link_delay = ROUND_TRIP / 2;
    let way = |is_beside| if is_beside { Duration::ZERO } else { ROUND_TRIP / 2 };
    let distances = |number| Distances { store: way(number == 0), scheduler: way(number == 1) };
    world.distances = Some([0, 1, 2].map(distances));
    let mut state = lock(&world.cluster.state);
    state.is_steady = true;
    state.commit_time = ROUND_TRIP;
    state.confirmation_time = ROUND_TRIP;
    state.version_life = Duration::from_secs(600);
}

pub(super) async fn phases(world: Rc<World>) {
    (0..3).for_each(|number| world.start(number));
    world.sleep(SETTLING).await;
    let filled = world.call(world.any_gateway(), fill).await;
    world.require(filled.is_ok(), || format!("the first writes get {filled:?}"));
    world.sleep(SETTLING).await;

    expect(&world, "a put", [1, 2, 2], async |gateway| execute(&gateway, put("key")).await).await;
    expect_event(&world).await;
    expect(&world, "a lock and its release", [2, 4, 4], lock_and_unlock).await;
    expect(&world, "a get", [1, 2, 2], async |gateway| read(&gateway, "key", "").await).await;
    expect(&world, "a get of an uncached key", [1, 2, 2], read_new_key).await;
    expect(&world, "a list", [1, 2, 2], async |gateway| read(&gateway, "p/", "p0").await).await;
    expect(&world, "a renewal", [1, 2, 2], renew).await;
    expect_idleness(&world).await;
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

/// Makes a call repeatedly at each gateway. The first ones may fill caches and fetch timestamps.
async fn expect(
    world: &World,
    name: &str,
    round_trips: [u32; 3],
    call: impl AsyncFnOnce(Gateway) -> Result + Copy + 'static,
) {
    for (number, expected) in round_trips.into_iter().enumerate() {
        for repetition in 0..10 {
            world.sleep_ms(30, 100).await;
            let began = world.now();
            let outcome = world.call(number, call).await;
            let taken = (world.now() - began).div_duration_f64(ROUND_TRIP);
            let is_right = repetition == 0 || (taken - f64::from(expected)).abs() < 0.1;
            world.require(outcome.is_ok() && is_right, || {
                format!("{name} at the gateway {number} gets {outcome:?} in {taken} round trips")
            });
        }
    }
}

/// A follower has the event of a put when the follower that has sent it has its response.
async fn expect_event(world: &World) {
    let written = world.call(1, async |gateway| execute(&gateway, put("key")).await).await;
    world.sleep(ROUND_TRIP / 10).await;
    let known = world.call(2, async |gateway| Ok(gateway.heads().0.revision)).await;
    let is_pushed = written.is_ok() && known == Ok(world.history().newest());
    world.require(is_pushed, || "a record is not pushed".to_owned());
}

/// An idle gateway needs nothing that servers must have on their disks: no commit and no timestamp.
async fn expect_idleness(world: &World) {
    let mut durable_calls = Vec::new();
    for number in [0, 1, 2, 0, 1] {
        world.sleep(Duration::from_secs(20)).await;
        let renewed = world.call(number, renew).await;
        world.require(renewed.is_ok(), || format!("an idle renewal gets {renewed:?}"));
        durable_calls.push(lock(&world.cluster.state).durable_calls);
    }
    let in_last_minute = durable_calls[4] - durable_calls[1];
    world.require(in_last_minute == 0, || format!("an idle minute has {in_last_minute} writes"));
}

fn put(key: impl Into<Bytes>) -> Op {
    Op::Put(PutRequest { key: key.into(), value: vec![0; 100].into(), ..Default::default() })
}

async fn execute(gateway: &Gateway, op: Op) -> Result {
    gateway.execute(op, &anonymous()).await.map(drop)
}

async fn read(gateway: &Gateway, key: impl Into<Bytes>, end: &'static str) -> Result {
    let range = RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() };
    execute(gateway, Op::Range(range)).await
}

/// No gateway has read or written this key before.
async fn read_new_key(gateway: Gateway) -> Result {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    read(&gateway, format!("new/{}", NUMBER.fetch_add(1, Ordering::Relaxed)), "").await
}

async fn fill(gateway: Gateway) -> Result {
    let puts = (0..LISTED_KEYS).map(|number| RequestOp { op: Some(put(format!("p/{number}"))) });
    let txn = TxnRequest { success: puts.collect(), ..Default::default() };
    gateway.write(Request::Kv(Op::Txn(txn))).await?;
    gateway.write(Request::Grant { id: LEASE_ID, ttl: 60 }).await.map(drop)
}

async fn renew(gateway: Gateway) -> Result {
    let renewed = gateway.write(Request::Renew { id: LEASE_ID }).await?;
    if renewed.ttl > 0 { Ok(()) } else { Err(etcd::core::Error::LeaseNotFound) }
}

async fn lock_and_unlock(gateway: Gateway) -> Result {
    let own = Candidate::new("lock".into(), LEASE_ID);
    let won = Box::pin(gateway.campaign(own, None, &anonymous(), std::future::pending())).await?;
    gateway.resign(&won.leader.unwrap_or_default(), &anonymous()).await.map(drop)
}
