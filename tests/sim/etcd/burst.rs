//! A world without faults, in which a lease is renewed during bursts of large puts and of lists.
//!
//! The puts take several times as long as the lease, because commits are slow. In half of the
//! runs the log is not applied meanwhile, so the backlog fills up too. The lists then ask for more
//! than the connection to the cluster carries in the time of the lease.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use etcd::api::{Op, PutRequest, RangeRequest};
use etcd::core::{Limits, Request};

use super::clients::{ALL_KEYS, anonymous};
use super::world::World;
use crate::executor::lock;

const START_TIME: Duration = Duration::from_secs(1);
const COMMIT_TIME: Duration = Duration::from_millis(100);
const APPLY_STALL: Duration = Duration::from_secs(7);
const BURST_TIME_MAX: Duration = Duration::from_secs(60);
const BYTE_TIME: Duration = Duration::from_nanos(100);
const PUTS: usize = 60;
const LISTS: usize = 300;
const VALUE_BYTES: usize = 4_000;
const LEASE_ID: i64 = 1;
const LEASE_SECONDS: i64 = 2;
/// A renewal waits for the record that is being written, and perhaps for its gateway's turn.
const RENEWAL_TIME_MAX: Duration = Duration::from_millis(1_200);

/// Each put fills a record, and a third of them fill the backlog. A list is a largest page.
pub(super) fn prepare(world: &mut World) {
    world.limits = Limits {
        batch_weight: 2_000,
        apply_weight: 20_000,
        backlog_weight_max: 100_000,
        scan_window_bytes: 2_000_000,
        ..world.limits
    };
}

pub(super) async fn phases(world: Rc<World>) {
    (0..world.gateways.len()).for_each(|number| world.start(number));
    world.sleep(START_TIME).await;
    let number = world.any_gateway();
    change_lease(&world, number, Request::Grant { id: LEASE_ID, ttl: LEASE_SECONDS }).await;

    lock(&world.cluster.state).commit_time = COMMIT_TIME;
    if world.chance(500) {
        lock(&world.cluster.state).unwritable_until = world.now() + APPLY_STALL;
    }
    renew_during(&world, number, (0..PUTS).map(large_put).collect()).await;

    lock(&world.cluster.state).commit_time = Duration::ZERO;
    lock(&world.cluster.state).byte_time = BYTE_TIME;
    let (key, range_end) = ALL_KEYS;
    let list = Op::Range(RangeRequest { key, range_end, ..Default::default() });
    renew_during(&world, number, vec![list; LISTS]).await;
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

pub(super) fn large_put(index: usize) -> Op {
    let key = format!("bulk-{index}").into();
    Op::Put(PutRequest { key, value: vec![0; VALUE_BYTES].into(), ..Default::default() })
}

/// Sends all operations to a gateway at once, and renews the lease there until they have succeeded.
async fn renew_during(world: &World, number: usize, burst: Vec<Op>) {
    let left = Rc::new(Cell::new(burst.len()));
    for op in burst {
        let gateway = world.gateways[number].borrow().clone().expect("it has started");
        let left = Rc::clone(&left);
        world.executor.spawn(number, async move {
            let caller = anonymous();
            let is_write = op.may_write();
            let executing = pin!(gateway.execute(op, &caller));
            let outcome = if is_write { gateway.in_time(executing).await } else { executing.await };
            if outcome.is_ok() {
                left.update(|count| count - 1);
            }
        });
    }
    let deadline = world.now() + BURST_TIME_MAX;
    while left.get() > 0 {
        world.sleep_ms(400, 600).await;
        change_lease(world, number, Request::Renew { id: LEASE_ID }).await;
        world.require(world.now() < deadline, || format!("{} of a burst fail", left.get()));
    }
}

async fn change_lease(world: &World, number: usize, request: Request) {
    let began = world.now();
    let ttl = world.call(number, async |gateway| Ok(gateway.write(request).await?.ttl)).await;
    let time = world.now() - began;
    let is_right = ttl == Ok(LEASE_SECONDS) && time <= RENEWAL_TIME_MAX;
    world.require(is_right, || format!("a lease gets {ttl:?} after {time:?} in a burst"));
}
