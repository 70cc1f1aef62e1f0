//! A world in which a gateway that the scheduler does not list, as one of an earlier version, comes
//! and goes. While it runs it must be a member, and must find each renewal of a lease in the log.
//! No blob may be written until it has gone.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd::core::{Gateway, Membership, Request};

use super::blobs::kind_of_part;
use super::burst::large_put;
use super::clients::anonymous;
use super::world::World;
use crate::executor::lock;

const REGISTERED: usize = 0;
const UNREGISTERED: usize = 1;
const LEASE_ID: i64 = 1;
const START_TIME: Duration = Duration::from_secs(1);
/// This is less than the shortest time to live of a lease.
const NOTICE_TIME_MAX: Duration = Duration::from_millis(1_500);
const FORGET_TIME_MAX: Duration = Duration::from_secs(41);

pub(super) fn prepare(world: &mut World) {
    world.gateways.resize_with(2, Default::default);
    world.without_network = Some(UNREGISTERED);
    world.allows_blobs = false;
    world.history_age = Duration::ZERO;
    lock(&world.cluster.state).registered_gateways = vec![REGISTERED.to_string()];
}

pub(super) async fn phases(world: Rc<World>) {
    let registered = join(&world, REGISTERED).await;
    let grant = Request::Grant { id: LEASE_ID, ttl: 60 };
    let granted = world.call(REGISTERED, async |gateway| gateway.write(grant).await).await;
    world.require(granted.is_ok(), || format!("a new lease gets {granted:?}"));
    expect_members(&world, &registered, 1).await;
    // Nothing is known yet about the formats of other registered gateways.
    expect_blobs(&world, 0, false).await;

    world.sleep_ms(0, 10_000).await;
    join(&world, UNREGISTERED).await;
    world.sleep(NOTICE_TIME_MAX).await;
    expect_members(&world, &registered, 2).await;
    registered.note_formats(true);
    expect_blobs(&world, 1, false).await;

    world.stop(UNREGISTERED);
    world.sleep(FORGET_TIME_MAX).await;
    expect_members(&world, &registered, 1).await;
    expect_blobs(&world, 2, true).await;
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

async fn join(world: &Rc<World>, number: usize) -> Rc<Membership> {
    world.start(number);
    world.sleep(START_TIME).await;
    let gateway = world.gateways[number].borrow().clone().expect("it has started");
    let log = slog::Logger::root(slog::Discard, slog::o!());
    let membership = Rc::new(Membership::new(gateway, &number.to_string(), "http"));
    let announcing = Rc::clone(&membership);
    world.executor.spawn(number, async move { announcing.announce(&log).await });
    membership
}

/// Puts a large value under a new key, and checks whether the log has a blob afterwards.
async fn expect_blobs(world: &World, key_number: usize, expected: bool) {
    let put = large_put(key_number);
    let answer = world.call(REGISTERED, async |own| own.execute(put, &anonymous()).await).await;
    world.require(answer.is_ok(), || format!("a large put gets {answer:?}"));
    let is_blob = |key: &Bytes| kind_of_part(key) == Some(b'b');
    let has_blob = lock(&world.cluster.state).versions.keys().any(is_blob);
    world.require(has_blob == expected, || format!("whether the log has a blob: {has_blob}"));
}

/// Renewals must be stored exactly if the registered gateway is not the only member.
async fn expect_members(world: &World, registered: &Membership, expected: usize) {
    let listed = registered.running(&[]).len();
    world.require(listed == expected, || format!("{listed} members, not {expected}"));

    let is_stored = world.call(REGISTERED, stores_renewals).await;
    world.require(is_stored == Ok(expected > 1), || {
        format!("whether renewals are stored among {expected} members: {is_stored:?}")
    });
}

/// One of these renewals may write a record because the lease changes its keeper.
async fn stores_renewals(gateway: Gateway) -> etcd::core::Result<bool> {
    const RENEWALS: u64 = 5;
    let before = gateway.sync().await?;
    for _ in 0..RENEWALS {
        gateway.write(Request::Renew { id: LEASE_ID }).await?;
    }
    Ok(gateway.sync().await?.sequence - before.sequence >= RENEWALS)
}
