//! A world in which the schedulers change their leader again and again, so that the timestamps run
//! far ahead. The stored deadline of a long lease must not come closer than real time allows.

use std::rc::Rc;
use std::time::Duration;

use etcd::api::TimeToLiveRequest;
use etcd::core::{Gateway, Request};

use super::clients::{anonymous, put};
use super::world::World;

const LEASE_ID: i64 = 1;
const LEASE_SECONDS: i64 = 3_600;
const JUMPS: usize = 12;
const START_TIME: Duration = Duration::from_secs(1);

pub(super) async fn phases(world: Rc<World>) {
    (0..world.gateways.len()).for_each(|number| world.start(number));
    world.sleep(START_TIME).await;
    let began = world.now();
    let grant = Request::Grant { id: LEASE_ID, ttl: LEASE_SECONDS };
    let granted = world.call(0, async |gateway| gateway.write(grant).await).await;
    world.require(granted.is_ok(), || format!("a new lease gets {granted:?}"));
    for _ in 0..JUMPS {
        world.cluster.change_scheduler();
        world.sleep_ms(50, 300).await;
        let put = put(&world, "key".into(), 0);
        let write = async |gateway: Gateway| gateway.execute(put, &anonymous()).await;
        let written = world.call(world.any_gateway(), write).await;
        world.require(written.is_ok(), || format!("a put after a jump gets {written:?}"));
    }
    let request = TimeToLiveRequest { id: LEASE_ID, keys: false };
    let ask = async move |gateway: Gateway| gateway.time_to_live(request, &anonymous()).await;
    let lost_seconds = world.call(0, ask).await.map(|found| LEASE_SECONDS - found.ttl);
    let passed = world.now() - began;
    // The time to live is rounded to whole seconds.
    let is_right = lost_seconds.as_ref().is_ok_and(|lost| *lost <= passed.as_secs() as i64 + 1);
    world.require(is_right, || format!("a lease has lost {lost_seconds:?} s in {passed:?}"));
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}
