//! A world in which ranges are deleted that exceed a record, among all faults. Readers and watchers
//! must see each deletion whole or not at all, also if its writer dies halfway.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd::api::{DeleteRequest, Op};

use super::clients::{self, execute, range};
use super::watchers;
use super::world::World;

const START: Bytes = Bytes::from_static(b"many/");
const END: Bytes = Bytes::from_static(b"many0");
/// The deletion of this many keys takes several records.
const KEYS: u64 = 40;
const ROUNDS: usize = 3;
const START_TIME: Duration = Duration::from_secs(1);
const RECOVERY: Duration = Duration::from_secs(8);

pub(super) async fn phases(world: Rc<World>) {
    (0..world.gateways.len()).for_each(|number| world.start(number));
    world.sleep(START_TIME).await;
    world.spawn(clients::use_keys(Rc::clone(&world)));
    world.spawn(watchers::watch(Rc::clone(&world)));
    for _ in 0..ROUNDS {
        fill(&world).await;
        for _ in 0..4 {
            world.spawn(interfere(Rc::clone(&world)));
        }
        delete(&world).await;
        world.sleep_ms(100, 1_500).await;
        world.heal();
    }
    world.is_ending.set(true);
    world.sleep(RECOVERY).await;
    world.heal();
    fill(&world).await;
    world.require(delete(&world).await, || "a large deletion fails without faults".to_owned());

    let history = world.history();
    for event in history.events(0, history.newest()) {
        if event.is_delete && event.key().starts_with(&START) {
            let left = history.range(&START, &END, event.revision());
            world.require(left.is_empty(), || format!("a deletion has left {left:?}"));
        }
    }
    world.check(history.check_end());
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

fn key(number: u64) -> Bytes {
    format!("many/{number:02}").into()
}

async fn fill(world: &Rc<World>) {
    let puts = (0..KEYS).map(|number| clients::put_once(Rc::clone(world), key(number)));
    futures::future::join_all(puts).await;
}

async fn delete(world: &World) -> bool {
    let request = DeleteRequest { key: START, range_end: END, prev_kv: false };
    execute(world, world.any_gateway(), Op::Delete(request)).await
}

/// Does something at about the time of a deletion.
async fn interfere(world: Rc<World>) {
    world.sleep_ms(0, 1 << world.between(2, 6)).await;
    let seen = world.history().seen;
    let one = key(world.between(0, KEYS));
    let read = match world.between(0, 6) {
        0 => return world.inject_fault(),
        1 => return world.kill(world.writer().unwrap_or(0)),
        2 => return clients::put_once(world, one).await,
        3 => range((one, Bytes::new()), 0, 0),
        4 => range((START, END), 0, seen),
        _ => range((START, END), world.between(0, 1), 0),
    };
    execute(&world, world.any_gateway(), read).await;
}
