//! The port of a node: it passes calls to the API's handlers, which run in the node's process.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::txn::request::{Request, Write};
use client::{Client, Error, KeyRange, Settings, TxnOptions};
use futures::channel::oneshot;
use futures::future::{BoxFuture, Either, select};
use proto::keyspb::ReadRequest;

use super::history::{Reply, Scan};
use super::messages::{commit_request, is_expected, range, reply_of, timestamp_of};
use super::world::{NODES, World};

const PAGE_ROWS_MAX: u64 = 6;

/// A node as one call sees it. It has no gateways, and memory without limit.
pub(super) struct Node {
    pub(super) client: Client,
    pub(super) time_left: Option<Duration>,
}

impl api::Server for Node {
    async fn client(&self) -> client::Result<Client> {
        Ok(self.client.clone())
    }

    fn check_cluster_id(&self) {}

    async fn gateway_prefixes(&self) -> client::Result<Vec<Bytes>> {
        Ok(Vec::new())
    }

    fn time_left(&self) -> Option<Duration> {
        self.time_left
    }

    fn try_cover_result(&self, _: usize) -> bool {
        true
    }

    async fn reserve_result(&self, _: usize) {}

    fn hold_result_memory(&self) -> Box<dyn Send> {
        Box::new(())
    }

    fn watch_memory(&self) -> api::WatchMemory {
        Box::new(|_| true)
    }

    fn stopping(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
}

pub(super) fn any_node(world: &World) -> usize {
    world.between(0, NODES as u64 - 1) as usize
}

/// Runs a handler on a node. There is no result if the node crashes. A node may notice that its
/// caller has left, and then drops the handler.
pub(super) fn call<T: 'static>(
    world: &World,
    node: usize,
    handler: impl AsyncFnOnce(Node) -> T + 'static,
) -> oneshot::Receiver<T> {
    let client = world.clients.borrow()[node].clone();
    let has_faults = world.has_faults.get();
    let time_left = (has_faults && world.chance(200)).then(|| world.time_up_to(&[100, 2000]));
    let notices_leaving = world.chance(300);
    let (mut sender, result) = oneshot::channel();
    world.spawn_on(node, async move {
        let handling = Box::pin(handler(Node { client, time_left }));
        let output = match select(handling, sender.cancellation()).await {
            Either::Left((output, _)) => output,
            Either::Right(_) if notices_leaving => return,
            Either::Right(((), handling)) => handling.await,
        };
        // The caller may have stopped waiting.
        _ = sender.send(output);
    });
    result
}

/// Has a node run a new copy of a request. `adjust` may change the settings of that call.
pub(super) fn commit(
    world: &Rc<World>,
    node: usize,
    number: usize,
    adjust: impl FnOnce(&mut Node) + 'static,
) -> oneshot::Receiver<Reply> {
    let (copy, request, is_ordinary) = world.history.borrow_mut().add_copy(number);
    let shared = Rc::clone(world);
    call(world, node, async move |mut node| {
        adjust(&mut node);
        let relayed_for = Some(copy.address());
        node.client = node.client.with_settings(Settings { relayed_for, ..node.client.settings() });
        let reply = match is_ordinary {
            true => match commit_ordinary(&shared, &node.client, request).await {
                Ok(version) => Reply::Committed(version),
                Err(Error::Undetermined(_)) => Reply::Unknown,
                Err(error @ (Error::Refused(_) | Error::Malformed(_))) => {
                    Reply::Unexpected(error.to_string())
                }
                Err(_) => Reply::Failed,
            },
            false => reply_of(api::commit(&node, commit_request(request)).await),
        };
        shared.history.borrow_mut().end_copy(copy, reply.clone());
        reply
    })
}

/// Commits the puts of a request as an optimistic transaction without guards.
async fn commit_ordinary(world: &World, client: &Client, request: Request) -> client::Result<u64> {
    let async_commit = world.chance(500);
    let one_pc = world.chance(500);
    let options = TxnOptions { async_commit, one_pc, ..TxnOptions::snapshot_isolation() };
    let mut txn = client.begin(options).await?;
    for write in request.writes {
        let Write::Put(key, value) = write else { panic!("{write:?} is no put") };
        txn.put(key, value).await?;
    }
    txn.commit().await
}

/// Reads all keys at a new snapshot, in either direction, and each page at any node. The keys are
/// named one by one or as a range. Returns `None` after a failure.
pub(super) async fn scan(world: &World) -> Option<Scan> {
    let is_by_key = world.chance(300);
    let reverse = !is_by_key && world.chance(300);
    let key = |key: &Bytes| proto::keyspb::Range { key: Some(key.clone()), ..Default::default() };
    let mut ranges = match is_by_key {
        true => world.keys.iter().map(key).collect(),
        false => vec![range(KeyRange::default())],
    };
    let mut at = String::new();
    let mut rows = Vec::new();
    while !ranges.is_empty() {
        let limit = world.between(1, PAGE_ROWS_MAX) as u32;
        let request = ReadRequest { ranges, at: at.clone(), limit, reverse, keys_only: false };
        let page = call(world, any_node(world), async |node| api::read(&node, request).await);
        let page = page.await.ok()?.inspect_err(|status| {
            if !is_expected(status) {
                world.violate("a read fails only for a fault", status.to_string());
            }
        });
        let page = page.ok()?;
        if at.is_empty() {
            at = page.at;
        }
        rows.extend(page.rows);
        ranges = page.rest;
    }
    if reverse {
        rows.reverse();
    }
    Some(Scan { range: KeyRange::default(), at: timestamp_of(&at), rows })
}
