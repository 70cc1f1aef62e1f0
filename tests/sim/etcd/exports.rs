//! Counts how an export reads its large values: by a scan if they are neighbours in the log, and by
//! their keys if a scan is wasteful. Every export is also compared with the history.

use std::rc::Rc;

use etcd::core::Gateway;

use super::clients::{ALL_KEYS, anonymous, execute, put};
use super::index::{self, put_all, start_on_stored_keys};
use super::world::{BLOB_BYTES_MIN, World};
use crate::executor::lock;

/// What an export has read of the blobs.
#[derive(Debug)]
struct Reads {
    gets: u64,
    bytes: usize,
}

/// Every second value is a blob.
pub(super) fn prepare(world: &mut World) {
    index::prepare_large(world);
    world.limits.blob_bytes_min = BLOB_BYTES_MIN;
    world.has_large_values = true;
}

pub(super) async fn phases(world: Rc<World>) {
    start_on_stored_keys(&world).await;
    let adjacent = export(&world, 1).await;
    world.require(adjacent.gets == 0, || format!("neighbouring blobs take {adjacent:?}"));

    // One of these values is a blob, and many replaced ones will follow it.
    for key in ["early-1", "early-2"] {
        execute(&world, 0, put(&world, key.into(), 0)).await;
    }
    for _ in 0..4 {
        put_all(&world).await;
    }
    let once = export(&world, 1).await;
    let twice = export(&world, 2).await;
    let of_second_group = twice.bytes - once.bytes;
    world.require(2 * of_second_group <= once.bytes, || {
        format!("a wasteful scan is repeated: one group takes {once:?}, and two take {twice:?}")
    });
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

/// Reads all values as one group, as many times as there are `groups`.
async fn export(world: &World, groups: u32) -> Reads {
    let before = reads_so_far(world);
    let read_all = async move |gateway: Gateway| {
        let mut export = gateway.export(&anonymous()).await?;
        let keys = export.keys.next_chunk(usize::MAX).await?;
        let mut kvs = Vec::new();
        for _ in 0..groups {
            kvs = export.values.load(keys.clone()).await?;
        }
        Ok((export.revision, kvs))
    };
    let expected = |revision| world.history().range(&ALL_KEYS.0, &ALL_KEYS.1, revision);
    let is_right = world.call(0, read_all).await.map(|(revision, kvs)| kvs == expected(revision));
    world.require(is_right == Ok(true), || format!("an export equals the history: {is_right:?}"));
    let after = reads_so_far(world);
    Reads { gets: after.gets - before.gets, bytes: after.bytes - before.bytes }
}

fn reads_so_far(world: &World) -> Reads {
    let state = lock(&world.cluster.state);
    Reads { gets: state.blob_gets, bytes: state.read_bytes.get(&b'b').copied().unwrap_or(0) }
}
