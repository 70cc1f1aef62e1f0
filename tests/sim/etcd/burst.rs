//! A world without faults, in which a lease is renewed during bursts of large puts and of lists.
//!
//! The puts take several times as long as the lease, because commits are slow. In half of the
//! runs the log is not applied meanwhile, so the backlog fills up too. The lists then ask for more
//! than the connection to the cluster carries in the time of the lease.
//!
//! That lease is renewed in memory. So long leases are renewed beside it: they are stored, and the
//! first renewal of each passes the log.

use std::cell::Cell;
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use etcd::api::{Op, PutRequest, RangeRequest};
use etcd::core::{Limits, Request};
use futures::future::join;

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
const LONG_LEASE_SECONDS: i64 = 3_600;
/// The number of long leases for each burst.
const LONG_LEASES: i64 = 12;
/// A renewal waits for the record that is being written, and perhaps for its gateway's turn.
const RENEWAL_TIME_MAX: Duration = Duration::from_millis(1_200);

/// Each put fills a record, and a third of them fill the backlog. A list is a largest page.
pub(super) fn prepare(world: &mut World) {
    world.limits = Limits {
        batch_weight: 2_000,
        apply_weight: 20_000,
        backlog_weight_max: 100_000,
        scan_window_bytes: 2_000_000,
        piece_bytes_max: Limits::default().piece_bytes_max,
        ..world.limits
    };
}

pub(super) async fn phases(world: Rc<World>) {
    (0..world.gateways.len()).for_each(|number| world.start(number));
    world.sleep(START_TIME).await;
    let number = world.any_gateway();
    let during_puts = grant_long_leases(&world, number, LEASE_ID + 1).await;
    let during_lists = grant_long_leases(&world, number, during_puts.end).await;
    let grant = Request::Grant { id: LEASE_ID, ttl: LEASE_SECONDS };
    change_lease(&world, number, grant, LEASE_SECONDS).await;

    lock(&world.cluster.state).commit_time = COMMIT_TIME;
    if world.chance(500) {
        lock(&world.cluster.state).unwritable_until = world.now() + APPLY_STALL;
    }
    renew_during(&world, number, (0..PUTS).map(large_put).collect(), during_puts).await;

    lock(&world.cluster.state).commit_time = Duration::ZERO;
    lock(&world.cluster.state).byte_time = BYTE_TIME;
    let (key, range_end) = ALL_KEYS;
    let list = Op::Range(RangeRequest { key, range_end, ..Default::default() });
    renew_during(&world, number, vec![list; LISTS], during_lists).await;
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

pub(super) fn large_put(index: usize) -> Op {
    let key = format!("bulk-{index}").into();
    Op::Put(PutRequest { key, value: vec![0; VALUE_BYTES].into(), ..Default::default() })
}

/// Returns the ids of the new leases.
async fn grant_long_leases(world: &World, number: usize, first_id: i64) -> Range<i64> {
    let ids = first_id..first_id + LONG_LEASES;
    for id in ids.clone() {
        let grant = Request::Grant { id, ttl: LONG_LEASE_SECONDS };
        change_lease(world, number, grant, LONG_LEASE_SECONDS).await;
    }
    ids
}

/// Sends all operations to a gateway at once, and renews leases there until they have succeeded.
async fn renew_during(world: &World, number: usize, burst: Vec<Op>, long_leases: Range<i64>) {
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
    let renew = |id, seconds| change_lease(world, number, Request::Renew { id }, seconds);
    for long_lease in long_leases.cycle().take_while(|_| left.get() > 0) {
        world.sleep_ms(400, 600).await;
        join(renew(LEASE_ID, LEASE_SECONDS), renew(long_lease, LONG_LEASE_SECONDS)).await;
        world.require(world.now() < deadline, || format!("{} of a burst fail", left.get()));
    }
}

async fn change_lease(world: &World, number: usize, request: Request, seconds: i64) {
    let began = world.now();
    let ttl = world.call(number, async |gateway| Ok(gateway.write(request).await?.ttl)).await;
    let time = world.now() - began;
    let is_right = ttl == Ok(seconds) && time <= RENEWAL_TIME_MAX;
    world.require(is_right, || format!("a lease gets {ttl:?} after {time:?} in a burst"));
}
