//! A world of three nodes in one rack, among which the leader of the log moves. The writer must
//! follow a leader that stays, with one change, and must not follow one that passes or has left.
//! A writer that an operator has chosen must stay.

use std::rc::Rc;
use std::time::Duration;

use etcd::core::{Gateway, Limits};

use super::clients;
use super::store::Distances;
use super::world::World;

const NODES: usize = 3;
const MESSAGE_TIME: Duration = Duration::from_micros(50);
/// The writer follows the leader within this time, also just after its last move.
const SETTLING: Duration = Duration::from_secs(4);

pub(super) fn prepare(world: &mut World) {
    world.gateways.resize_with(NODES, Default::default);
    world.without_network = None;
    world.limits = Limits::default();
    world.history_age = Duration::ZERO;
    world.link_delay = MESSAGE_TIME;
    world.distances = Some([Distances::equal(MESSAGE_TIME); NODES]);
}

pub(super) async fn phases(world: Rc<World>) {
    (0..NODES).for_each(|number| world.start(number));
    world.spawn(write_keys(Rc::clone(&world)));
    world.sleep(SETTLING).await;
    let mut changes = writer_changes(&world, 0);
    expect_writer(&world, 0, changes, "at the start");

    for leader in [1, 2, 0] {
        world.move_log_leader(leader);
        world.sleep(SETTLING).await;
        changes += 1;
        expect_writer(&world, leader, changes, "after a move of the leader");
    }

    // A gateway learns the leader only when it reads the log. It could miss a single move between
    // two turns of its own store, and would then rightly take over.
    for leader in [1, 2, 0, 1, 2, 0] {
        world.move_log_leader(leader);
        world.sleep_ms(400, 500).await;
    }
    world.sleep(SETTLING).await;
    expect_writer(&world, 0, changes, "after quick moves of the leader");

    // The gateway 1 learns that its store leads, but not that this has ended.
    world.move_log_leader(1);
    world.sleep_ms(450, 500).await;
    world.cut_from_cluster(1, SETTLING);
    world.sleep(2 * MESSAGE_TIME).await;
    world.move_log_leader(0);
    world.sleep(2 * SETTLING).await;
    expect_writer(&world, 0, changes, "after a former leader was cut off");

    let appointed = world.call(2, async |gateway| gateway.appoint().await).await;
    world.require(appointed.is_ok(), || format!("an appointment gets {appointed:?}"));
    world.sleep(SETTLING).await;
    expect_writer(&world, 2, changes + 1, "after an appointment");
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

async fn write_keys(world: Rc<World>) {
    loop {
        world.sleep_ms(20, 200).await;
        let put = clients::put(&world, clients::key(0), 0);
        clients::execute(&world, world.any_gateway(), put).await;
    }
}

fn writer_changes(world: &World, number: usize) -> u64 {
    world.gateways[number].borrow().as_ref().map_or(0, Gateway::writer_changes)
}

/// `changes` are those that the gateway 0 has seen.
fn expect_writer(world: &World, number: usize, changes: u64, when: &str) {
    let found = (world.writer(), writer_changes(world, 0));
    let expected = (Some(number), changes);
    world.require(found == expected, || {
        format!("{when}, the writer and its changes are {found:?}, not {expected:?}")
    });
}
