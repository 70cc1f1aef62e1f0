//! A world in which many commits get no answer. No put may take effect twice.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd::core::Limits;
use futures::future::join_all;

use super::clients::{anonymous, put};
use super::world::World;
use crate::executor::lock;

const WRITER: usize = 0;
const COMMIT_TIME: Duration = Duration::from_millis(20);
const LOST_PER_MILLE: u64 = 500;
const BURSTS: u32 = 10;
const BURST_PUTS: u32 = 4;
const PAUSE: Duration = Duration::from_millis(400);
/// Within this time the gateway starts, and each unanswered commit arrives.
const SETTLING: Duration = Duration::from_secs(4);

struct SentPut {
    key: Bytes,
    is_acknowledged: bool,
}

pub(super) fn prepare(world: &mut World) {
    world.gateways.resize_with(1, Default::default);
    world.limits = Limits::default();
    lock(&world.cluster.state).commit_time = COMMIT_TIME;
}

pub(super) async fn phases(world: Rc<World>) {
    world.start(WRITER);
    world.sleep(SETTLING).await;
    let mut puts = Vec::new();
    for burst in 0..BURSTS {
        puts.extend(write_burst(&world, burst).await);
        world.sleep(PAUSE).await;
    }
    world.sleep(SETTLING).await;

    let newest = world.history().newest();
    for SentPut { key, is_acknowledged } in puts {
        let effects = world.history().get(&key, newest).map_or(0, |kv| kv.version);
        let is_right = effects == 1 || (effects == 0 && !is_acknowledged);
        world.require(is_right, || format!("the put of {key:?} takes effect {effects} times"));
    }
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

async fn write_burst(world: &World, burst: u32) -> Vec<SentPut> {
    let first = send_put(world, format!("{burst}/first").into()).await;
    world.require(first.is_acknowledged, || "a put fails between the bursts".to_owned());

    lock(&world.cluster.state).lost_answer_rate = Some(LOST_PER_MILLE);
    let overlapping = (0..BURST_PUTS).map(async |number| {
        world.sleep(Duration::from_micros(50) * number).await;
        send_put(world, format!("{burst}/{number}").into()).await
    });
    let mut puts = join_all(overlapping).await;
    lock(&world.cluster.state).lost_answer_rate = None;
    puts.push(first);
    puts
}

async fn send_put(world: &World, key: Bytes) -> SentPut {
    let op = put(world, key.clone(), 0);
    let outcome = world.call(WRITER, async |gateway| gateway.execute(op, &anonymous()).await).await;
    SentPut { key, is_acknowledged: outcome.is_ok() }
}
