//! A world in which several writers die before any of their records is applied. The next one must
//! apply them without a wait for each, because writes stop while the backlog is full.

use std::rc::Rc;
use std::time::Duration;

use etcd::core::Limits;

use super::burst::large_put;
use super::clients::anonymous;
use super::world::World;
use crate::executor::lock;

const WRITERS: usize = 6;
const START_TIME: Duration = Duration::from_millis(500);
const APPLY_STALL: Duration = Duration::from_secs(4);
const APPLY_TIME_MAX: Duration = Duration::from_secs(2);

/// Each record needs a transaction of its own to be applied.
pub(super) fn prepare(world: &mut World) {
    world.limits = Limits { apply_weight: 500, ..Limits::default() };
}

pub(super) async fn phases(world: Rc<World>) {
    lock(&world.cluster.state).unwritable_until = APPLY_STALL;
    for index in 0..WRITERS {
        world.kill(0);
        world.sleep(START_TIME).await;
        let put = large_put(index);
        let written = world.call(0, async |gateway| gateway.execute(put, &anonymous()).await).await;
        world.require(written.is_ok(), || format!("the put of a new writer gets {written:?}"));
    }
    world.sleep(APPLY_STALL.saturating_sub(world.now()) + APPLY_TIME_MAX).await;
    let heads = world.call(0, async |gateway| Ok(gateway.heads())).await;
    let waiting = heads.map(|(newest, applied)| newest.sequence - applied.sequence);
    world.require(waiting == Ok(0), || format!("{waiting:?} records of dead writers still wait"));
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}
