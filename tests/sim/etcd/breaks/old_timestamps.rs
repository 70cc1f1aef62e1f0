//! A world in which the writer still has timestamps from before a repair and a step of the clock.
//!
//! A record with such a timestamp would seem to be ahead of the revision clock. The next repair
//! would keep that lead, and one that finds no data would lose it, so the revision would go back.

use std::rc::Rc;
use std::time::Duration;

use etcd::core::Limits;

use super::Drill;
use crate::etcd::store::Distances;
use crate::etcd::world::World;
use crate::executor::lock;

const WRITER: usize = 0;
/// A repair ends within this time.
const FREEZE_TIME: Duration = Duration::from_secs(1);

pub(in crate::etcd) fn prepare(world: &mut World) {
    world.gateways.resize_with(1, Default::default);
    world.limits = Limits::default();
    world.history_age = Duration::ZERO;
    world.distances = Some([Distances::equal(Duration::from_micros(300)); 3]);
}

pub(in crate::etcd) async fn phases(world: Rc<World>) {
    let drill = Drill { world: Rc::clone(&world), ledger: Rc::default() };
    drill.start_gateways();
    drill.await_service().await;
    drill.put_lasting_key(WRITER).await;
    world.sleep_ms(10, 20).await;

    // By the writer's clock, the timestamps that it has fetched for that put remain usable.
    world.freeze(WRITER, FREEZE_TIME);
    lock(&world.cluster.state).clock_step += Duration::from_secs(3_600);
    raise_by_clock(&drill).await;
    world.await_running_clocks().await;
    for _ in 0..3 {
        drill.put_lasting_key(WRITER).await;
    }
    raise_by_clock(&drill).await;
    drill.put_lasting_key(WRITER).await;

    drill.stop_gateways();
    drill.destroy_all_at_once();
    drill.start_gateways();
    drill.await_service().await;
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

async fn raise_by_clock(drill: &Drill) {
    let raised = drill.raise_by(None).await;
    drill.world.require(raised.is_ok(), || format!("a repair gets {raised:?}"));
}
