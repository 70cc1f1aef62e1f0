//! Gateways against breaks in history, while they are killed and paused and timestamps jump.
//!
//! The `operations` take parts of the data back, empty them, or restore a backup. What is left is
//! no state that a model could predict, so the `clients` compare their answers with each other. At
//! the end the data move to a new cluster, where they get `damage` that no break announces.

mod clients;
mod damage;
pub(super) mod frozen_writer;
pub(super) mod old_timestamps;
mod operations;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use etcd::core::Gateway;

use self::clients::{Ledger, Listing};
use super::world::World;
use crate::executor::lock;

/// Covers the longest time for which gateways wait for the repair of a dead one.
const REPAIR_TIME_MAX: Duration = Duration::from_secs(70);
/// Within this time an idle gateway reads the row `applied`, and so learns of a command's repair.
const BASE_INTERVAL: Duration = Duration::from_secs(3);
/// All leases expire within this time, also after the longest pause of a gateway.
const SETTLING: Duration = Duration::from_secs(12);

/// A world, and what its clients know.
#[derive(Clone)]
struct Drill {
    world: Rc<World>,
    ledger: Rc<RefCell<Ledger>>,
}

pub(super) async fn phases(world: Rc<World>) {
    let drill = Drill { world: Rc::clone(&world), ledger: Rc::default() };
    drill.start_gateways();
    for _ in 0..2 {
        world.spawn(drill.clone().write_keys());
        world.spawn(drill.clone().mirror_keys());
    }
    world.spawn(drill.clone().read_keys());
    let mut copies = Vec::new();
    for _ in 0..world.between(2, 5) {
        drill.await_service().await;
        copies.push(drill.copy());
        world.sleep_ms(100, 1_500).await;
        drill.operate(&copies).await;
        drill.disturb_repair().await;
        if world.chance(300) {
            drill.lose_data(&copies).await;
        }
    }
    world.is_ending.set(true);
    let last = drill.check_settled().await;

    drill.restore_into_new_cluster().await;
    let restored = drill.await_service().await;
    world.require(restored == last, || format!("a new cluster has {restored:?}, not {last:?}"));

    drill.damage_and_repair().await;
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

impl Drill {
    fn start_gateways(&self) {
        (0..self.world.gateways.len()).for_each(|number| self.world.start(number));
    }

    fn stop_gateways(&self) {
        (0..self.world.gateways.len()).for_each(|number| self.world.stop(number));
    }

    async fn disturb_repair(&self) {
        let world = &self.world;
        for _ in 0..world.between(0, 3) {
            world.sleep_ms(1, 200).await;
            world.inject_fault();
        }
        if world.chance(200) {
            let step = Duration::from_secs(1 << world.between(0, 22));
            lock(&world.cluster.state).clock_step += step;
        }
        world.sleep_ms(1, 500).await;
        world.heal();
    }

    /// Waits until each gateway has answered. Returns the last answer.
    async fn await_service(&self) -> Listing {
        self.await_service_of(0..self.world.gateways.len()).await
    }

    async fn await_service_of(&self, gateways: impl IntoIterator<Item = usize>) -> Listing {
        let world = &self.world;
        let end = world.now() + REPAIR_TIME_MAX;
        let mut last = Listing::default();
        for number in gateways {
            while let Err(error) = self.list(number).await.map(|listing| last = listing) {
                world.require(world.now() < end, || format!("the gateway {number} says: {error}"));
                world.sleep_ms(50, 200).await;
            }
        }
        last
    }

    /// Checks that all leases end with their keys, and that the head counts what is left.
    async fn check_settled(&self) -> Listing {
        let world = &self.world;
        self.await_service().await;
        world.sleep(SETTLING).await;
        let last = self.await_service().await;
        let leased = last.kvs.iter().find(|kv| kv.lease != 0);
        world.require(leased.is_none(), || format!("{leased:?} never expires"));
        let (_, lease_rows) = world.cluster.leftovers();
        world.require(lease_rows == 0, || format!("{lease_rows} rows of leases are left"));
        let leaked = world.cluster.leaked_blobs();
        world.require(leaked.is_empty(), || format!("nothing frees the blobs {leaked:?}"));
        let head = world.call(0, async |gateway: Gateway| gateway.sync().await).await;
        let bytes: usize = last.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        let totals = head.map(|head| (head.keys, head.bytes, head.leases));
        let is_right = totals == Ok((last.kvs.len() as u64, bytes as u64, 0));
        world.require(is_right, || format!("the head counts {totals:?} for {last:?}"));
        last
    }
}
