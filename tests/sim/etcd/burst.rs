//! A world without faults, in which a lease is renewed during a burst of large puts.
//!
//! The burst takes several times as long as the lease, because commits are slow. In half of the
//! runs the log is not applied meanwhile, so the backlog fills up too.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use etcd::api::{Op, PutRequest};
use etcd::core::{Limits, Request};

use super::clients::rights;
use super::world::World;
use crate::executor::lock;

const START_TIME: Duration = Duration::from_secs(1);
const COMMIT_TIME: Duration = Duration::from_millis(100);
const APPLY_STALL: Duration = Duration::from_secs(7);
const BURST_TIME_MAX: Duration = Duration::from_secs(60);
const PUTS: u64 = 60;
const VALUE_BYTES: usize = 4_000;
const LEASE_ID: i64 = 1;
const LEASE_SECONDS: i64 = 2;
/// A renewal waits for the record that is being written, and perhaps for its gateway's turn.
const RENEWAL_TIME_MAX: Duration = Duration::from_millis(1_200);

/// Each put fills a record, and a third of them fill the backlog.
pub(super) fn limits(usual: Limits) -> Limits {
    Limits { batch_weight: 2_000, apply_weight: 20_000, backlog_weight_max: 100_000, ..usual }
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
    let written = start_puts(&world, number);
    let deadline = world.now() + BURST_TIME_MAX;
    while written.get() < PUTS {
        world.sleep_ms(400, 600).await;
        change_lease(&world, number, Request::Renew { id: LEASE_ID }).await;
        world.require(world.now() < deadline, || format!("only {} puts succeed", written.get()));
    }
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

/// Sends all puts at once. Returns the counter of those that have succeeded.
fn start_puts(world: &World, number: usize) -> Rc<Cell<u64>> {
    let written = Rc::new(Cell::new(0));
    for index in 0..PUTS {
        let gateway = world.gateways[number].borrow().clone().expect("it has started");
        let key = format!("bulk-{index}").into();
        let put = PutRequest { key, value: vec![0; VALUE_BYTES].into(), ..Default::default() };
        let written = Rc::clone(&written);
        world.executor.spawn(number, async move {
            if gateway.execute(Op::Put(put), &rights()).await.is_ok() {
                written.update(|count| count + 1);
            }
        });
    }
    written
}

async fn change_lease(world: &World, number: usize, request: Request) {
    let began = world.now();
    let ttl = world.call(number, async |gateway| Ok(gateway.write(request).await?.ttl)).await;
    let time = world.now() - began;
    let is_right = ttl == Ok(LEASE_SECONDS) && time <= RENEWAL_TIME_MAX;
    world.require(is_right, || format!("a lease gets {ttl:?} after {time:?} in a burst of puts"));
}
