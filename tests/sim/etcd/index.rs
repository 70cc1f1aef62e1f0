//! Counts the rows and events that each kind of read takes from the stores.
//!
//! One gateway has neither a cache of rows nor history in its memory, so only its index saves a
//! read. Every answer is also compared with the history.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd::api::compare::Target;
use etcd::api::{Compare, Op, RangeRequest, RequestOp, SortOrder, SortTarget, TxnRequest};
use etcd::core::{Limits, Request};

use super::clients::{execute_with_memory, put};
use super::late_watchers::watch;
use super::world::World;
use crate::executor::lock;

const KEYS: u64 = 1_000;
const PAGE_KEYS: u64 = 100;
const SEGMENT_ROWS: u64 = 8;
/// Within this time the log is applied, and the index is filled.
const SETTLING: Duration = Duration::from_secs(3);

pub(super) fn prepare_large(world: &mut World) {
    let index_segment_rows = SEGMENT_ROWS as usize;
    world.limits = Limits {
        cache_weight: 0,
        blob_cache_weight: 0,
        history_weight: 0,
        index_segment_rows,
        ..Limits::default()
    };
    world.history_age = Duration::ZERO;
    world.gateways.truncate(1);
    lock(&world.cluster.state).is_steady = true;
}

/// The index has room for the counts of all keys, but for only a part of their entries.
pub(super) fn prepare_small(world: &mut World) {
    prepare_large(world);
    world.limits.index_weight = 64 << 10;
}

fn key(number: u64) -> Bytes {
    format!("key-{number:04}").into()
}

/// The keys from one on.
fn from(first: u64) -> RangeRequest {
    RangeRequest { key: key(first), range_end: "key.".into(), ..Default::default() }
}

fn get(number: u64, revision: i64) -> Op {
    Op::Range(RangeRequest { key: key(number), revision, ..Default::default() })
}

fn page(first: u64, revision: i64) -> Op {
    Op::Range(RangeRequest { limit: PAGE_KEYS.cast_signed(), revision, ..from(first) })
}

/// Puts every key in records of ten, and returns the revision after that.
pub(super) async fn put_all(world: &World) -> i64 {
    for first in (0..KEYS).step_by(10) {
        let puts = (first..first + 10).map(|number| Some(put(world, key(number), 0)));
        let success = puts.map(|op| RequestOp { op }).collect();
        let txn = Request::Kv(Op::Txn(TxnRequest { success, ..Default::default() }));
        let written = world.call(0, async |gateway| gateway.write(txn).await).await;
        world.require(written.is_ok(), || format!("a write gets {written:?}"));
    }
    world.sleep(SETTLING).await;
    world.history().newest()
}

async fn expect(world: &World, name: &str, reads_max: u64, op: Op) {
    let before = lock(&world.cluster.state).data_reads;
    let has_answer = execute_with_memory(world, 0, op, usize::MAX).await;
    let reads = lock(&world.cluster.state).data_reads - before;
    world.require(has_answer && reads <= reads_max, || format!("{name} reads {reads} rows"));
}

/// Fills the keys, and restarts the gateway so that it has to load them.
pub(super) async fn start_on_stored_keys(world: &Rc<World>) -> i64 {
    world.start(0);
    world.sleep(SETTLING).await;
    let revision = put_all(world).await;
    world.kill(0);
    world.sleep(SETTLING).await;
    revision
}

pub(super) async fn phases_of_large(world: Rc<World>) {
    let old = start_on_stored_keys(&world).await;
    expect(&world, "a count", 0, Op::Range(RangeRequest { count_only: true, ..from(7) })).await;
    expect(&world, "the keys", 0, Op::Range(RangeRequest { keys_only: true, ..from(7) })).await;
    expect(&world, "ten keys", 10, Op::Range(RangeRequest { limit: 10, ..from(333) })).await;
    let sort_order = SortOrder::Descend.into();
    let sort_target = SortTarget::Mod.into();
    let newest = RangeRequest { limit: 1, sort_order, sort_target, ..from(0) };
    expect(&world, "the newest key", 1, Op::Range(newest)).await;
    let compare = vec![Compare { target: Target::Mod.into(), key: key(5), ..Default::default() }];
    expect(&world, "a comparison", 0, Op::Txn(TxnRequest { compare, ..Default::default() })).await;
    expect(&world, "a put of a new key", 0, put(&world, key(KEYS), 0)).await;

    for _ in 0..3 {
        put_all(&world).await;
    }
    expect(&world, "an old get", 1, get(500, old)).await;
    expect(&world, "an old page", PAGE_KEYS, page(200, old)).await;
    let before = lock(&world.cluster.state).data_reads;
    watch(&world, vec![("quiet".into(), "quiet0".into())], old + 1).await;
    let reads = lock(&world.cluster.state).data_reads - before;
    world.require(reads == 0, || format!("a quiet watch reads {reads} parts of the log"));
    watch(&world, vec![(key(500), key(501)), (key(777), key(800))], old + 1).await;
    // After a garbage collection, the values come from the events that have replaced them.
    world.cluster.collect_garbage();
    world.sleep(SETTLING).await;
    expect(&world, "a get of a collected version", 10, get(500, old)).await;
    expect(&world, "a page of collected versions", 30, page(200, old)).await;
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

pub(super) async fn phases_of_small(world: Rc<World>) {
    start_on_stored_keys(&world).await;
    let count = || Op::Range(RangeRequest { count_only: true, ..from(0) });
    expect(&world, "the first count", KEYS, count()).await;
    expect(&world, "a put", 1, put(&world, key(KEYS), 0)).await;
    expect(&world, "the next count", 0, count()).await;
    for first in (0..KEYS).step_by(PAGE_KEYS as usize) {
        expect(&world, "a page", PAGE_KEYS + 2 * SEGMENT_ROWS, page(first, 0)).await;
        expect(&world, "a put", 1, put(&world, key(KEYS + 1 + first), 0)).await;
    }
    let in_use = || RangeRequest { keys_only: true, range_end: key(430), ..from(400) };
    expect(&world, "a range", 30, Op::Range(in_use())).await;
    expect(&world, "the same range", 0, Op::Range(in_use())).await;
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}
