//! A world in which many streams watch from a revision that has left the memory. Together they must
//! read the stored events about once, and no blob that they are not sent.
//!
//! The history ends with a large deletion. A watcher must get its part of that whole, although it
//! skips some of the records.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd::api::watch_request::Kind;
use etcd::api::{DeleteRequest, Op, WatchCreate, WatchRequest};
use etcd::core::Limits;
use futures::future::join_all;

use super::blobs::kind_of_part;
use super::clients::{anonymous, execute, put};
use super::world::World;
use crate::executor::lock;

const KEYS: u64 = 60;
const PUTS: u64 = 240;
const STREAMS: u64 = 12;
const START_TIME: Duration = Duration::from_secs(1);
/// The log is applied within this time, and then leaves the memory.
const APPLY_TIME: Duration = Duration::from_secs(4);

pub(super) fn prepare(world: &mut World) {
    world.gateways.resize_with(1, Default::default);
    world.history_age = Duration::ZERO;
    // A segment has a few events, and all digests fit.
    let watch_step_weight = 20_000;
    let Limits { change_weight_max, part_bytes, blob_bytes_min, piece_bytes_max, .. } =
        world.limits;
    world.limits = Limits {
        change_weight_max,
        part_bytes,
        blob_bytes_min,
        piece_bytes_max,
        watch_step_weight,
        history_weight: 0,
        // With a large index, quiet watchers read nothing.
        index_weight: world.limits.index_weight,
        cache_weight: 0,
        blob_cache_weight: 0,
        ..Limits::default()
    };
}

pub(super) async fn phases(world: Rc<World>) {
    world.start(0);
    world.sleep(START_TIME).await;
    for _ in 0..PUTS {
        write(&world, put(&world, key(world.between(0, KEYS - 1)), 0)).await;
    }
    let all = DeleteRequest { key: key(0), range_end: key(KEYS), prev_kv: false };
    write(&world, Op::Delete(all)).await;
    world.sleep(APPLY_TIME).await;

    lock(&world.cluster.state).read_bytes.clear();
    join_all((0..STREAMS).map(|_| watch_late(&world, vec![("quiet".into(), "quiet0".into())])))
        .await;
    let stored = world.cluster.newest_values();
    let events = stored.iter().filter(|(key, _)| kind_of_part(key) == Some(b'e'));
    let stored_bytes: usize = events.map(|(_, part)| part.len()).sum();
    let read = lock(&world.cluster.state).read_bytes.clone();
    let is_shared = read.get(&b'e').is_none_or(|bytes| *bytes < 2 * stored_bytes);
    world.require(is_shared && !read.contains_key(&b'b'), || {
        format!("quiet watchers have read {read:?} of a log with {stored_bytes} bytes of events")
    });

    let one = |number| (key(number), key(number + 1));
    let both_ends = || vec![one(world.between(0, 5)), one(world.between(KEYS - 6, KEYS - 1))];
    join_all((0..STREAMS).map(|_| watch_late(&world, both_ends()))).await;
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

fn key(number: u64) -> Bytes {
    format!("late/{number:02}").into()
}

async fn write(world: &World, op: Op) {
    world.require(execute(world, 0, op).await, || "a write fails without faults".to_owned());
}

async fn watch_late(world: &World, ranges: Vec<(Bytes, Bytes)>) {
    world.sleep_ms(0, 200).await;
    watch(world, ranges, world.between(1, PUTS / 4).cast_signed()).await;
}

/// Watches some ranges in one stream, from a revision until all have reached the newest.
pub(super) async fn watch(world: &World, ranges: Vec<(Bytes, Bytes)>, start_revision: i64) {
    let create = |(key, range_end): &(Bytes, Bytes)| {
        let key = key.clone();
        let range_end = range_end.clone();
        let create = WatchCreate {
            key,
            range_end,
            start_revision,
            progress_notify: true,
            ..Default::default()
        };
        Ok(WatchRequest { kind: Some(Kind::Create(create)) })
    };
    let requests = futures::stream::iter(Vec::from_iter(ranges.iter().map(create)));
    let gateway = world.gateways[0].borrow().clone().expect("it has started");
    let (sender, mut responses) = tokio::sync::mpsc::channel(1);
    world.executor.spawn(0, async move {
        let interval = Duration::from_millis(300);
        // The client notices the end of the stream.
        let _ =
            etcd::core::watch(&gateway, &anonymous(), interval, requests, &sender, |_| true).await;
    });

    let newest = world.history().newest();
    let mut next = vec![start_revision; ranges.len()];
    while next.iter().any(|next| *next <= newest) {
        let Some(response) = responses.recv().await.filter(|own| !own.canceled) else {
            return world.check(Err("a late watch ends".to_owned()));
        };
        if response.created {
            continue;
        }
        let index = response.watch_id as usize;
        let keys = &ranges[index].0[..]..&ranges[index].1[..];
        let revision = response.header.unwrap_or_default().revision;
        let history = world.history();
        let events = history.events(next[index], revision);
        let expected = events.filter(|event| keys.contains(&event.key())).map(|event| &event.kv);
        let is_right = expected.eq(response.events.iter().map(|event| &event.kv));
        world.require(is_right, || format!("a watch from {} gets {response:?}", next[index]));
        next[index] = revision + 1;
    }
}
