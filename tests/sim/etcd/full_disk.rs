//! A phase without other faults in which the stores have no space, while all clients go on.

use std::time::Duration;

use bytes::Bytes;
use etcd::api::{DeleteRequest, Op, PutRequest};
use etcd::core::{Error, Gateway, Request, Space};

use super::clients::{anonymous, execute, key};
use super::world::World;
use crate::executor::lock;

/// Every gateway has probed the space within this time.
const NOTICE_TIME: Duration = Duration::from_millis(1_200);
/// The gateways apply the log within this time, and learn of it.
const APPLY_TIME: Duration = Duration::from_secs(4);
const BACKLOG_TIME: Duration = Duration::from_secs(30);
const LEASE_SECONDS: i64 = 5;

pub(super) async fn fill_and_empty(world: &World) {
    wait_for_backlog(world).await;
    let id = world.unique().cast_signed();
    let grant = Request::Grant { id, ttl: LEASE_SECONDS };
    let granted = world.call(0, async |gateway| gateway.write(grant).await).await;
    world.require(granted.is_ok(), || format!("a new lease gets {granted:?}"));
    // The first deletions share their batches with puts, before a gateway knows of the shortage.
    lock(&world.cluster.state).needed_space = Space::Reserve;
    for number in 0..world.gateways.len() {
        let delete = DeleteRequest { key: key(number as u64), prev_kv: true, ..Default::default() };
        let has_deleted = execute(world, number, Op::Delete(delete)).await;
        world.require(has_deleted, || "a deletion fails on a full disk".to_owned());
    }
    expect_alarms(world, true).await;
    put_is_refused_at_once(world).await;
    lock(&world.cluster.state).needed_space = Space::LastReserve;
    let renew = Request::Renew { id };
    let renewed = world.call(0, async |gateway| gateway.write(renew).await).await;
    world.require(renewed.is_ok(), || format!("a renewal on a full disk gets {renewed:?}"));
    compaction_is_applied(world).await;
    lock(&world.cluster.state).needed_space = Space::Free;
    expect_alarms(world, false).await;
}

/// The busy clients of the phase before may leave more than any disk applies in [`APPLY_TIME`].
async fn wait_for_backlog(world: &World) {
    let written = world.history().newest();
    let deadline = world.now() + BACKLOG_TIME;
    while world.now() < deadline {
        let applied = world.call(0, async |gateway| Ok(gateway.heads().1.revision)).await;
        if applied.is_ok_and(|revision| revision >= written) {
            return;
        }
        world.sleep_ms(100, 100).await;
    }
    world.require(false, || format!("the revision {written} is not applied"));
}

async fn expect_alarms(world: &World, expected: bool) {
    world.sleep(NOTICE_TIME).await;
    for number in 0..world.gateways.len() {
        let alarm = world.call(number, async |gateway| Ok(gateway.lacks_space())).await;
        world.require(alarm == Ok(expected), || format!("the alarm of {number} is {alarm:?}"));
    }
}

async fn put_is_refused_at_once(world: &World) {
    let began = world.now();
    let value = Bytes::from_static(b"refused");
    let put = Op::Put(PutRequest { key: key(0), value, ..Default::default() });
    let outcome = world.call(0, async |gateway| gateway.execute(put, &anonymous()).await).await;
    let is_right = outcome == Err(Error::NoSpace) && world.now() == began;
    world.require(is_right, || format!("a put at {began:?} on a full disk gets {outcome:?}"));
}

async fn compaction_is_applied(world: &World) {
    let revision = world.history().newest();
    world.history().compacted_at_most = revision;
    let compact = async move |gateway: Gateway| gateway.write(Request::Compact { revision }).await;
    let outcome = world.call(0, compact).await;
    let has_compacted = matches!(outcome, Ok(_) | Err(Error::Compacted));
    world.require(has_compacted, || format!("a compaction on a full disk gets {outcome:?}"));
    world.sleep(APPLY_TIME).await;
    let applied = world.call(0, async |gateway| Ok(gateway.heads().1.compacted)).await;
    let is_applied = applied.is_ok_and(|compacted| compacted >= revision);
    world.require(is_applied, || "the log is not applied on a full disk".to_owned());
}
