//! A world in which the writer is frozen while its log is destroyed and another gateway repairs the
//! data. By its own clock, it then has a recent record of breaks and usable timestamps. It must not
//! acknowledge a write to the old log.

use std::rc::Rc;
use std::time::Duration;

use etcd::core::Limits;

use super::Drill;
use crate::etcd::store::Distances;
use crate::etcd::world::World;

const WRITER: usize = 0;
const REPAIRER: usize = 1;

pub(in crate::etcd) fn prepare(world: &mut World) {
    world.gateways.resize_with(2, Default::default);
    world.limits = Limits::default();
    world.distances = Some([Distances::equal(Duration::from_micros(300)); 3]);
}

pub(in crate::etcd) async fn phases(world: Rc<World>) {
    let drill = Drill { world: Rc::clone(&world), ledger: Rc::default() };
    drill.start_gateways();
    drill.await_service().await;
    for _ in 0..3 {
        drill.put_lasting_key(WRITER).await;
        world.sleep_ms(10, 100).await;
    }
    drill.await_service().await;

    // A repair may follow the writer's last timestamp closely, or much later.
    let delay = Duration::from_secs(if world.chance(500) { 0 } else { 5 });
    world.freeze(WRITER, delay + Duration::from_secs(2));
    world.sleep(delay).await;
    drill.destroy_all_at_once();
    drill.await_service_of([REPAIRER]).await;

    drill.put_lasting_key(WRITER).await;
    drill.await_service().await;
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}
