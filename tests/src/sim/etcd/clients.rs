//! The clients of the gateways. Each computes from the history what its answer has to be.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd::api::compare::Target;
use etcd::api::watch_request::Kind;
use etcd::api::{
    Answer, Compare, DeleteRequest, DeleteResponse, Empty, Event, Header, KeyValue, Op, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
    WatchCreate, WatchRequest, WatchResponse,
};
use etcd::core::{Error, Gateway, Request, Result};
use futures::StreamExt;
use futures::future::{Either, select};
use security::{Rights, Role};

use super::history::{History, Verdict};
use super::world::World;

/// The keys that have no lease. They sort before those of leases.
pub(super) const KEYS: u64 = 10;
const ALL_KEYS: (Bytes, Bytes) = (Bytes::from_static(b"a"), Bytes::from_static(b"z"));
const LEASE_SECONDS: i64 = 2;

pub(super) fn key(number: u64) -> Bytes {
    format!("key-{number:02}").into()
}

pub(super) fn rights() -> Rights {
    Rights::of(Role::Client)
}

fn put(world: &World, key: Bytes, lease: i64) -> Op {
    let value = format!("value {}", world.unique()).into();
    Op::Put(PutRequest { key, value, lease, prev_kv: true, ..Default::default() })
}

fn range((key, range_end): (Bytes, Bytes), limit: u64, revision: i64) -> Op {
    Op::Range(RangeRequest {
        key,
        range_end,
        limit: limit.cast_signed(),
        revision,
        ..Default::default()
    })
}

fn random_op(world: &World) -> Op {
    let first = world.between(0, KEYS - 1);
    let end = if world.chance(500) { Bytes::new() } else { key(world.between(first, KEYS)) };
    let (bounds, seen) = ((key(first), end), world.history().seen);
    let old = (seen - world.between(0, 60).cast_signed()).max(1);
    let delete = |(key, range_end)| Op::Delete(DeleteRequest { key, range_end, prev_kv: true });
    match world.between(0, 9) {
        0..=2 => put(world, bounds.0, 0),
        3 => delete(bounds),
        4..=5 => range(bounds, world.between(0, 3), 0),
        6 => range(if world.chance(500) { ALL_KEYS } else { bounds }, 0, old),
        _ => {
            let mod_revision = world.history().get(&bounds.0, seen).map_or(0, |kv| kv.mod_revision);
            let target = Target::ModRevision.into();
            let compare = Compare { target, key: key(first), mod_revision, ..Default::default() };
            let other = (key((first + 1) % KEYS), Bytes::new());
            let ops = |ops: Vec<Op>| ops.into_iter().map(|op| RequestOp { op: Some(op) }).collect();
            let read = range(ALL_KEYS, 4, if world.chance(200) { seen } else { 0 });
            let success = ops(vec![put(world, key(first), 0), delete(other), read]);
            Op::Txn(TxnRequest {
                compare: vec![compare],
                success,
                failure: ops(vec![range(bounds, 0, 0)]),
            })
        }
    }
}

/// Executes an operation on the state of a revision.
struct Model<'a> {
    history: &'a History,
    before: i64,
    events: Vec<Event>,
}

impl Model<'_> {
    fn header(&self) -> Option<Header> {
        Header::at(self.before + i64::from(!self.events.is_empty()))
    }

    fn read(&self, key: &Bytes, range_end: &Bytes, revision: i64) -> Vec<KeyValue> {
        let end = if range_end.is_empty() { &[key, &b"\0"[..]].concat().into() } else { range_end };
        if revision > 0 {
            return self.history.range(key, end, revision);
        }
        let mut kvs = self.history.range(key, end, self.before);
        for event in self.events.iter().filter(|event| (&key[..]..&end[..]).contains(&event.key()))
        {
            kvs.retain(|kv| kv.key != event.key());
            kvs.extend(event.kv.clone().filter(|_| !event.is_delete));
        }
        kvs.sort_by(|a, b| a.key.cmp(&b.key));
        kvs
    }

    fn execute(&mut self, op: &Op) -> Answer {
        let mod_revision = self.before + 1;
        match op {
            Op::Range(range) => {
                let mut kvs = self.read(&range.key, &range.range_end, range.revision);
                let count = kvs.len() as i64;
                let more = range.limit > 0 && count > range.limit;
                kvs.truncate(if more { range.limit } else { count } as usize);
                Answer::Range(RangeResponse { header: self.header(), kvs, more, count })
            }
            Op::Put(PutRequest { key, value, lease, .. }) => {
                let prev_kv = self.history.get(key, self.before);
                let create_revision =
                    prev_kv.as_ref().map_or(mod_revision, |kv| kv.create_revision);
                let version = prev_kv.as_ref().map_or(0, |kv| kv.version) + 1;
                let (key, value, lease) = (key.clone(), value.clone(), *lease);
                let kv =
                    Some(KeyValue { key, create_revision, mod_revision, version, value, lease });
                self.events.push(Event { is_delete: false, kv, prev_kv: prev_kv.clone() });
                Answer::Put(PutResponse { header: self.header(), prev_kv })
            }
            Op::Delete(delete) => {
                let prev_kvs = self.read(&delete.key, &delete.range_end, 0);
                for old in &prev_kvs {
                    let kv =
                        Some(KeyValue { key: old.key.clone(), mod_revision, ..Default::default() });
                    self.events.push(Event { is_delete: true, kv, prev_kv: Some(old.clone()) });
                }
                let deleted = prev_kvs.len() as i64;
                Answer::Delete(DeleteResponse { header: self.header(), deleted, prev_kvs })
            }
            Op::Txn(txn) => {
                let found = self.history.get(&txn.compare[0].key, self.before).unwrap_or_default();
                let succeeded = found.mod_revision == txn.compare[0].mod_revision;
                let ops = if succeeded { &txn.success } else { &txn.failure }
                    .iter()
                    .flat_map(|own| &own.op);
                let responses =
                    ops.map(|op| ResponseOp { answer: Some(self.execute(op)) }).collect();
                Answer::Txn(TxnResponse { header: self.header(), succeeded, responses })
            }
        }
    }
}

/// Checks an answer to a request that was sent when the revision `seen` was known.
fn check_answer(history: &mut History, op: &Op, seen: i64, answer: &Answer) -> Verdict {
    let (header, has_written) = match answer {
        Answer::Range(range) => (range.header, false),
        Answer::Put(put) => (put.header, true),
        Answer::Delete(delete) => (delete.header, delete.deleted > 0),
        Answer::Txn(txn) => (txn.header, txn.succeeded),
    };
    let revision = header.unwrap_or_default().revision;
    let before = revision - i64::from(has_written);
    if before < seen || revision > history.newest() {
        return Err(format!("{op:?} saw the revision {before}, after another answer had {seen}"));
    }
    let mut model = Model { history, before, events: Vec::new() };
    let (expected, events) = (model.execute(op), model.events);
    if expected != *answer {
        return Err(format!("{op:?} got {answer:?} in place of {expected:?}"));
    }
    history.seen = history.seen.max(revision);
    if has_written { history.claim(revision, &events) } else { Ok(()) }
}

/// The operation itself and those that run if its condition holds.
fn parts(op: &Op) -> Vec<&Op> {
    match op {
        Op::Txn(txn) => txn.success.iter().flat_map(|own| &own.op).collect(),
        _ => vec![op],
    }
}

/// Sends an operation and checks its outcome. Returns whether it has succeeded.
async fn execute(world: &World, number: usize, op: Op) -> bool {
    let (seen, compacted) = {
        let history = world.history();
        (history.seen, history.compacted_at_least)
    };
    let sent = op.clone();
    let outcome = world.call(number, async |gateway| gateway.execute(sent, &rights()).await).await;
    let (mut history, mut counts) = (world.history(), world.counts.borrow_mut());
    let old = parts(&op).into_iter().find_map(|part| match part {
        Op::Range(range) if range.revision > 0 => Some(range.revision),
        _ => None,
    });
    match &outcome {
        Ok(answer) => {
            counts.answers += 1;
            counts.old_reads += u64::from(old.is_some());
            world.check(check_answer(&mut history, &op, seen, answer));
            let is_compacted = matches!(op, Op::Range(_)) && old.is_some_and(|old| old < compacted);
            world.require(!is_compacted, || format!("{op:?} read below the compacted {compacted}"));
        }
        Err(Error::Timeout) => counts.unknown_writes += u64::from(op.may_write()),
        Err(error) => {
            let is_expected = match error {
                Error::Compacted => old.is_some_and(|old| history.may_be_compacted(old)),
                Error::LeaseNotFound => matches!(&op, Op::Put(put) if put.lease != 0),
                other => matches!(other, Error::Cluster(_)),
            };
            world.require(is_expected, || format!("{op:?} fails with {error}"));
            for part in parts(&op) {
                if let Op::Put(put) = part {
                    history.refused.insert(put.value.clone());
                }
            }
        }
    }
    outcome.is_ok()
}

pub(super) async fn use_keys(world: Rc<World>) {
    let pause_ms = world.between(20, 150);
    while !world.is_ending.get() {
        world.sleep_ms(0, pause_ms).await;
        if !world.chance(15) {
            execute(&world, world.any_gateway(), random_op(&world)).await;
            continue;
        }
        let revision = world.history().seen - world.between(0, 40).cast_signed();
        let at_most = world.history().compacted_at_most.max(revision);
        world.history().compacted_at_most = at_most;
        let compact = async move |gateway: Gateway| gateway.compact(revision, &rights()).await;
        if world.call(world.any_gateway(), compact).await.is_ok() {
            let mut history = world.history();
            history.compacted_at_least = history.compacted_at_least.max(revision);
        }
    }
}

/// Writes through one gateway without a pause. Returns the time of the slowest write.
pub(super) async fn write_until(world: &World, number: usize, end: Duration) -> Duration {
    let mut slowest = Duration::ZERO;
    while world.now() < end {
        let began = world.now();
        if !execute(world, number, put(world, key(0), 0)).await {
            return Duration::MAX;
        }
        slowest = slowest.max(world.now() - began);
    }
    slowest
}

pub(super) async fn put_once(world: Rc<World>, key: Bytes) {
    execute(&world, world.any_gateway(), put(&world, key, 0)).await;
}

pub(super) async fn read_all(world: &World, number: usize) -> bool {
    let newest = world.history().newest();
    world.history().seen = newest;
    execute(world, number, range(ALL_KEYS, 0, 0)).await
}

/// Grants a lease, attaches keys and renews it for a while. Then revokes or abandons it.
pub(super) async fn use_leases(world: Rc<World>) {
    let change = async |id, request: Request| -> Result<i64> {
        let (began, call) = (world.now(), async |gateway: Gateway| gateway.write(request).await);
        let ttl = world.call(world.any_gateway(), call).await?.ttl;
        if ttl > 0 {
            let until = began + Duration::from_secs(ttl.unsigned_abs()) - Duration::from_millis(1);
            world.history().guaranteed_until.insert(id, until);
        }
        Ok(ttl)
    };
    while !world.is_ending.get() {
        world.sleep_ms(10, 500).await;
        let id = world.unique().cast_signed() * if world.chance(500) { 1 } else { -1 };
        if change(id, Request::Grant { id, ttl: LEASE_SECONDS }).await.is_err() {
            continue;
        }
        for _ in 0..world.between(1, 12) {
            let key = format!("leased-{:02}", world.between(0, 20)).into();
            execute(&world, world.any_gateway(), put(&world, key, id)).await;
        }
        while world.chance(700) && !world.is_ending.get() {
            // Some renewals race with the expiry.
            world.sleep_ms(300, 2_600).await;
            let until = world.history().guaranteed_until[&id];
            let is_gone = change(id, Request::Renew { id }).await == Ok(0);
            world
                .require(!is_gone || world.now() >= until, || format!("the lease {id} ends early"));
        }
        if world.chance(400) {
            world.history().guaranteed_until.remove(&id);
            // If it fails, the lease expires.
            let _ = change(id, Request::Revoke { id, rights: rights() }).await;
        }
    }
}

/// What a watcher has been sent, over all its streams.
struct Watched {
    bounds: (Bytes, Bytes),
    /// The first revision of which not all events have come; 0 before the watcher is created.
    next: i64,
    fragments: Vec<Event>,
}

impl Watched {
    fn on_response(&mut self, world: &World, response: WatchResponse) -> Verdict {
        let (history, revision) = (world.history(), response.header.unwrap_or_default().revision);
        if response.created {
            self.next = if self.next == 0 { revision + 1 } else { self.next };
            return Ok(());
        } else if response.canceled {
            let next = std::mem::take(&mut self.next);
            let is_compacted = next < response.compact_revision;
            return if is_compacted {
                Ok(())
            } else {
                Err(format!("{response:?} ends a watch at {next}"))
            };
        }
        self.fragments.extend(response.events);
        if response.fragment {
            return Ok(());
        }
        let (found, (start, end)) = (std::mem::take(&mut self.fragments), &self.bounds);
        let inside = |event: &&Event| (&start[..]..&end[..]).contains(&event.key());
        let mut expected: Vec<Event> =
            history.events(self.next, revision).filter(inside).cloned().collect();
        // A watch from the compacted revision has no values from before it.
        for (expected, found) in expected.iter_mut().zip(&found) {
            let may_lack = found.revision() == self.next && history.may_be_compacted(self.next - 1);
            expected.prev_kv.take_if(|_| may_lack && found.prev_kv.is_none());
        }
        if revision + 1 < self.next || revision > history.newest() || found != expected {
            let next = self.next;
            return Err(format!(
                "a watch from {next} to {revision} has {found:?}, not {expected:?}"
            ));
        }
        world.counts.borrow_mut().watched_events += found.len() as u64;
        self.next = revision + 1;
        Ok(())
    }
}

/// Watches through one gateway after another, and resumes where it has stopped.
pub(super) async fn watch(world: Rc<World>) {
    let bounds = if world.chance(500) { ALL_KEYS } else { (key(2), key(world.between(3, KEYS))) };
    let mut watched = Watched { bounds, next: 0, fragments: Vec::new() };
    while !world.is_ending.get() {
        world.sleep_ms(1, 1_500).await;
        let number = world.any_gateway();
        let Some(gateway) = world.gateways[number].borrow().clone() else { continue };
        watched.fragments.clear();
        if world.chance(200) {
            watched.next = (world.history().seen - world.between(0, 200).cast_signed()).max(0);
        } else if world.chance(200) {
            // This is the oldest revision whose events are kept.
            watched.next = world.history().compacted_at_least;
        }
        let ((key, range_end), start_revision) = (watched.bounds.clone(), watched.next);
        let (prev_kv, progress_notify, fragment) = (true, true, world.chance(500));
        let create = WatchCreate {
            key,
            range_end,
            start_revision,
            prev_kv,
            progress_notify,
            fragment,
            ..Default::default()
        };
        let (requests, received) = futures::channel::mpsc::unbounded();
        let request = |kind| drop(requests.unbounded_send(Ok(WatchRequest { kind: Some(kind) })));
        request(Kind::Create(create));
        let (sender, mut responses) = tokio::sync::mpsc::channel(1);
        world.executor.spawn(number, async move {
            // The client notices the end of the stream.
            let interval = Duration::from_millis(300);
            let _ = etcd::core::watch(&gateway, &rights(), interval, received, &sender).await;
        });
        let mut end = world.executor.clock.sleep(Duration::from_millis(world.between(100, 4_000)));
        while let Either::Left((Some(response), _)) =
            select(Box::pin(responses.recv()), &mut end).await
        {
            let is_canceled = response.canceled;
            world.check(watched.on_response(&world, response));
            if is_canceled {
                break;
            } else if world.chance(100) {
                request(Kind::Progress(Empty {}));
            } else if world.chance(10) {
                world.sleep_ms(10, 2_000).await;
            }
        }
    }
}

/// Watches a key that nobody writes, and counts how often the gateway wakes the stream.
pub(super) fn watch_in_vain(world: &World, wakeups: Rc<Cell<i64>>) {
    let Some(gateway) = world.gateways[0].borrow().clone() else { return };
    let kind = Some(Kind::Create(WatchCreate { key: "unused".into(), ..Default::default() }));
    let requests = futures::stream::once(std::future::ready(Ok(WatchRequest { kind })));
    let counting = futures::stream::poll_fn(move |_| {
        wakeups.update(|count| count + 1);
        std::task::Poll::Pending
    });
    world.executor.spawn(0, async move {
        let ((sender, _responses), rights) = (tokio::sync::mpsc::channel(1), rights());
        let (never, requests) = (Duration::from_secs(3_600), requests.chain(counting));
        drop(etcd::core::watch(&gateway, &rights, never, requests, &sender).await);
    });
}
