//! A world in which snapshots are taken from the replicas of one store, whose regions may lag.
//!
//! Replicas of one moment must give a snapshot. Others may be refused, but never give a wrong one.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Pair, ScanOptions};
use etcd::api::{KeyValue, Op, PutRequest};
use etcd::core::{Error, Gateway, Page, Result, Row, Space, Transaction};
use futures::future::{BoxFuture, ready};

use super::clients::{self, ALL_KEYS, KEYS, anonymous, key};
use super::store::Values;
use super::world::World;

const SNAPSHOTS: u32 = 12;
/// Within this time the gateways start.
const START: Duration = Duration::from_secs(1);
/// Within this time the log is applied.
const APPLYING: Duration = Duration::from_secs(1);

pub(super) async fn phases(world: Rc<World>) {
    (0..world.gateways.len()).for_each(|number| world.start(number));
    world.sleep(START).await;
    miss_only_overwrites(&world).await;
    for _ in 0..3 {
        world.spawn(clients::use_keys(Rc::clone(&world)));
    }
    world.spawn(clients::use_leases(Rc::clone(&world)));
    for _ in 0..SNAPSHOTS {
        let applied_before = gateway(&world).heads().1.revision;
        let earlier = world.cluster.newest_values();
        world.sleep_ms(1, 300).await;
        let current = world.cluster.newest_values();

        let lagging = with_lagging_region(&current, &earlier, &boundary(&world), world.chance(500));
        // Nothing is left that would show a lag from before a compaction.
        let is_lag_in_log = !world.history().may_be_compacted(applied_before);
        match export(&world, current).await {
            Ok(snapshot) => compare(&world, &snapshot),
            Err(error) => world.check(Err(format!("whole replicas give no snapshot: {error}"))),
        }
        match export(&world, lagging).await {
            Ok(snapshot) if is_lag_in_log => compare(&world, &snapshot),
            Ok(_) | Err(Error::NoWholeCopy(_) | Error::Damaged(_)) => {}
            Err(error) => world.check(Err(format!("lagging replicas give the error {error}"))),
        }
    }
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

/// Lets the rows of keys lag by changes that leave their number and size as they were.
async fn miss_only_overwrites(world: &World) {
    let overwrite = async |value: &'static str| {
        let put =
            PutRequest { key: key(0), value: value.into(), prev_kv: true, ..Default::default() };
        clients::execute(world, world.any_gateway(), Op::Put(put)).await;
        world.sleep(APPLYING).await;
        (world.history().newest(), world.cluster.newest_values())
    };
    let (revision, earlier) = overwrite("first").await;
    let (_, mut lagging) = overwrite("later").await;
    lagging.extend(earlier.into_iter().filter(|(row, _)| row.starts_with(b"k/")));
    if let Ok(snapshot) = export(world, lagging).await
        && !world.history().may_be_compacted(revision)
    {
        compare(world, &snapshot);
    }
}

fn gateway(world: &World) -> Gateway {
    world.gateways[world.any_gateway()].borrow().clone().expect("the gateways have started")
}

/// A boundary among the rows of keys, or between the kinds of rows.
fn boundary(world: &World) -> Bytes {
    match world.between(0, 4) {
        0 => "k/".into(),
        1 => "l/".into(),
        2 => "s/".into(),
        _ => [&b"k/"[..], &key(world.between(0, KEYS))].concat().into(),
    }
}

fn with_lagging_region(
    current: &Values,
    earlier: &Values,
    boundary: &Bytes,
    is_left: bool,
) -> Values {
    let is_lagging = |key: &Bytes| (key < boundary) == is_left;
    let of_current = current.iter().filter(|(key, _)| !is_lagging(key));
    let of_earlier = earlier.iter().filter(|(key, _)| is_lagging(key));
    of_current.chain(of_earlier).map(|(key, value)| (key.clone(), value.clone())).collect()
}

struct Exported {
    revision: i64,
    /// The newest revision that the gateway knew before.
    known_revision: i64,
    kvs: Vec<KeyValue>,
}

/// It takes no time, so the gateway learns nothing meanwhile.
async fn export(world: &World, copy: Values) -> Result<Exported> {
    let gateway = gateway(world);
    let known_revision = gateway.heads().0.revision;
    let mut export = gateway.export_replicas(Arc::new(Replicas(copy)), &anonymous()).await?;
    let kvs = export.values.load(export.keys.next_chunk(usize::MAX).await?).await?;
    Ok(Exported { revision: export.revision, known_revision, kvs })
}

fn compare(world: &World, Exported { revision, known_revision, kvs }: &Exported) {
    world.require(revision >= known_revision, || {
        format!("a snapshot has the revision {revision}, but its gateway knew {known_revision}")
    });
    let expected = world.history().range(&ALL_KEYS.0, &ALL_KEYS.1, *revision);
    world.require(*kvs == expected, || {
        format!("the snapshot of revision {revision} has {kvs:?} instead of {expected:?}")
    });
}

struct Replicas(Values);

impl Transaction for Replicas {
    fn timestamp(&self) -> u64 {
        u64::MAX
    }

    fn get(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<Pair>>> {
        let pair = |key: Bytes| self.0.get(&key).map(|value| (key, value.clone()));
        Box::pin(ready(Ok(keys.into_iter().filter_map(pair).collect())))
    }

    fn scan(&self, options: ScanOptions) -> BoxFuture<'_, Result<Page>> {
        let found = self.0.range(options.start..options.end);
        let mut pairs: Vec<Pair> = found.map(|(key, value)| (key.clone(), value.clone())).collect();
        if options.reverse {
            pairs.reverse();
        }
        pairs.truncate(options.limit.unwrap_or(u64::MAX) as usize);
        Box::pin(ready(Ok(Page { is_last: pairs.is_empty(), pairs })))
    }

    fn commit(&self, _: Vec<Row>, _: Space) -> BoxFuture<'_, Result> {
        unreachable!("a snapshot writes nothing")
    }
}
