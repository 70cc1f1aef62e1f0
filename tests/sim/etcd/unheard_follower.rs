//! A world in which a busy writer stops hearing a follower, while its records still arrive there.
//! The follower must not take those for answers, or the leases of its clients expire.

use std::rc::Rc;
use std::time::Duration;

use etcd::core::{Limits, Request};

use super::world::World;

const WRITER: usize = 0;
const FOLLOWER: usize = 1;
const LEASE_SECONDS: i64 = 60;
const START_TIME: Duration = Duration::from_secs(1);
const CUT_TIME: Duration = Duration::from_secs(10);
/// Clients renew the shortest lease when this much of it is left.
const RENEWAL_TIME_MAX: Duration = Duration::from_millis(1_330);

pub(super) fn prepare(world: &mut World) {
    world.gateways.resize_with(2, Default::default);
    world.without_network = None;
    world.limits = Limits::default();
}

pub(super) async fn phases(world: Rc<World>) {
    world.start(WRITER);
    world.start(FOLLOWER);
    world.sleep(START_TIME).await;
    world.spawn(grant_leases(Rc::clone(&world)));
    world.sleep_ms(1_000, 1_200).await;

    world.cut(FOLLOWER, WRITER, CUT_TIME);
    let began = world.now();
    let renewal = Request::Renew { id: 1 };
    let ttl = world.call(FOLLOWER, async |gateway| Ok(gateway.write(renewal).await?.ttl)).await;
    let time = world.now() - began;
    let is_right = ttl == Ok(LEASE_SECONDS) && time <= RENEWAL_TIME_MAX;
    world.require(is_right, || format!("an unheard renewal gets {ttl:?} after {time:?}"));
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

async fn grant_leases(world: Rc<World>) {
    for id in 1..i64::MAX {
        let grant = Request::Grant { id, ttl: LEASE_SECONDS };
        // The grants only keep the writer busy.
        let _ = world.call(WRITER, async |gateway| gateway.write(grant).await).await;
        world.sleep_ms(10, 40).await;
    }
}
