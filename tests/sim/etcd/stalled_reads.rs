//! A world in which a write needs a region that answers late, or only now and then. That write must
//! end once the region answers, and must not hold up the others meanwhile.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use etcd::core::Limits;
use futures::future::{join, select};

use super::clients::{execute, put, write_until};
use super::store::UNREADABLE;
use super::world::World;
use crate::executor::lock;

const WRITER: usize = 0;
/// Within this time the gateway starts, or applies its log.
const SETTLING: Duration = Duration::from_secs(4);
/// The writer gives a read up before this time, and the rehearsal then waits for its end.
const FIRST_OUTAGE: Duration = Duration::from_millis(400);
/// The second outage spares only the reads that wait already.
const BEFORE_SECOND_OUTAGE: Duration = Duration::from_millis(380);
const SECOND_OUTAGE: Duration = Duration::from_secs(2);
const WRITE_TIME_MAX: Duration = Duration::from_secs(1);
/// This is longer than the writer waits for the read of a request that is not rehearsed.
const SLOW_READ: Duration = Duration::from_millis(400);

/// Without a cache and an index, the writer repeats the reads of a rehearsal.
pub(super) fn prepare(world: &mut World) {
    world.gateways.resize_with(1, Default::default);
    world.limits =
        Limits { cache_weight: 0, blob_cache_weight: 0, index_weight: 0, ..Limits::default() };
}

pub(super) async fn phases(world: Rc<World>) {
    world.start(WRITER);
    world.sleep(SETTLING).await;
    write_to_region(&world).await;
    fail_again_after_rehearsal(&world).await;
    answer_slowly(&world).await;
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

/// Ends when the row is only in the stores, so that the next write must read it there.
async fn write_to_region(world: &World) {
    let is_written = execute(world, WRITER, put(world, UNREADABLE[2..].into(), 0)).await;
    world.require(is_written, || "a write fails although its region answers".to_owned());
    world.sleep(SETTLING).await;
}

fn fail_for(world: &World, time: Duration) {
    lock(&world.cluster.state).unreadable_until = world.now() + time;
}

async fn fail_again_after_rehearsal(world: &World) {
    fail_for(world, FIRST_OUTAGE);
    let others = async {
        world.sleep(BEFORE_SECOND_OUTAGE).await;
        fail_for(world, SECOND_OUTAGE);
        world.sleep(FIRST_OUTAGE - BEFORE_SECOND_OUTAGE).await;
        write_until(world, WRITER, world.now() + SECOND_OUTAGE / 3).await
    };
    let ((), slowest) = join(write_to_region(world), others).await;
    world.require(slowest <= WRITE_TIME_MAX, || format!("a stalled read cost others {slowest:?}"));
}

async fn answer_slowly(world: &World) {
    let delay_each_read = async {
        loop {
            fail_for(world, SLOW_READ);
            world.sleep(SLOW_READ / 10).await;
        }
    };
    select(pin!(delay_each_read), pin!(write_to_region(world))).await;
}
