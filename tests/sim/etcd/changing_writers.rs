//! A world in which one fault after another hits the writer. A lease that is renewed must outlive
//! them all, and an abandoned one must end although no writer lasts for as long as it.

use std::rc::Rc;
use std::time::Duration;

use etcd::api::TimeToLiveRequest;
use etcd::core::{Gateway, Request};

use super::clients::anonymous;
use super::world::World;

const RENEWED: i64 = 1;
const ABANDONED: i64 = 2;
const LEASE_SECONDS: i64 = 6;
const START_TIME: Duration = Duration::from_secs(1);
const FAULT_TIME: Duration = Duration::from_millis(1_200);
/// The lease is prolonged once, and its clock stands while a single gateway is down.
const ABANDONED_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) async fn phases(world: Rc<World>) {
    (0..world.gateways.len()).for_each(|number| world.start(number));
    world.sleep(START_TIME).await;
    for id in [RENEWED, ABANDONED] {
        let grant = Request::Grant { id, ttl: LEASE_SECONDS };
        let granted = world.call(0, async |gateway| gateway.write(grant).await).await;
        world.require(granted.is_ok(), || format!("a new lease gets {granted:?}"));
    }
    world.spawn(renew(Rc::clone(&world)));
    let deadline = world.now() + ABANDONED_TIME_MAX;
    while !has_ended(&world, ABANDONED).await {
        world.require(world.now() < deadline, || "an abandoned lease does not end".to_owned());
        let writer = world.writer().unwrap_or_else(|| world.any_gateway());
        match world.between(0, 4) {
            0 => world.kill(writer),
            1 => world.executor.pause(writer, FAULT_TIME),
            2 => world.freeze(writer, FAULT_TIME),
            _ => world.inject_network_fault(writer, FAULT_TIME),
        }
        world.sleep_ms(2_500, 3_500).await;
    }
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

async fn renew(world: Rc<World>) {
    loop {
        world.sleep_ms(200, 700).await;
        let renew = async |gateway: Gateway| gateway.write(Request::Renew { id: RENEWED }).await;
        let renewed = world.call(world.any_gateway(), renew).await;
        world.require(!renewed.is_ok_and(|reply| reply.ttl == 0), || "a renewed lease ends".into());
    }
}

async fn has_ended(world: &World, id: i64) -> bool {
    let request = TimeToLiveRequest { id, keys: false };
    let ask = async move |gateway: Gateway| gateway.time_to_live(request, &anonymous()).await;
    world.call(world.any_gateway(), ask).await.is_ok_and(|found| found.ttl < 0)
}
