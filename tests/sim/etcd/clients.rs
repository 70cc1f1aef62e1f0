//! The clients of the gateways. Each computes from the history what its answer has to be.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use etcd::api::compare::Target;
use etcd::api::link::Login;
use etcd::api::{
    Answer, Compare, DeleteRequest, DeleteResponse, Event, Header, KeyValue, Op, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseOp, SortOrder, SortTarget,
    TxnRequest, TxnResponse,
};
use etcd::core::{Error, Gateway, Identity, Request, Result};
use security::{Rights, Role};

use super::history::{History, Verdict};
use super::memory::ScarceMemory;
use super::world::World;

/// The keys that have no lease. They sort before those of leases.
pub(super) const KEYS: u64 = 10;
pub(super) const ALL_KEYS: (Bytes, Bytes) = (Bytes::from_static(b"a"), Bytes::from_static(b"z"));
const LEASE_SECONDS: i64 = 2;

pub(super) fn key(number: u64) -> Bytes {
    format!("key-{number:02}").into()
}

pub(super) fn anonymous() -> Identity {
    Identity { rights: Rights::of(Role::Client), login: Login::default() }
}

pub(super) fn put(world: &World, key: Bytes, lease: i64) -> Op {
    let value = world.unique_value();
    Op::Put(PutRequest { key, value, lease, prev_kv: true, ..Default::default() })
}

pub(super) fn range((key, range_end): (Bytes, Bytes), limit: u64, revision: i64) -> Op {
    Op::Range(RangeRequest {
        key,
        range_end,
        limit: limit.cast_signed(),
        revision,
        ..Default::default()
    })
}

/// Reads a range in any of the ways that the index answers.
fn random_range(world: &World, bounds: (Bytes, Bytes), revision: i64) -> Op {
    let (key, range_end) = if world.chance(400) { ALL_KEYS } else { bounds };
    let limit = if world.chance(400) { 0 } else { world.between(1, 3).cast_signed() };
    let mut request = RangeRequest { key, range_end, limit, revision, ..Default::default() };
    request.count_only = world.chance(200);
    request.keys_only = world.chance(200);
    if world.chance(300) {
        request.sort_order = world.between(1, 2) as i32;
        request.sort_target = world.between(0, 4) as i32;
    }
    if world.chance(100) {
        request.min_mod_revision = (world.history().seen - 10).max(0);
    }
    Op::Range(request)
}

fn random_op(world: &World) -> Op {
    let first = world.between(0, KEYS - 1);
    let end = if world.chance(500) { Bytes::new() } else { key(world.between(first, KEYS)) };
    let bounds = (key(first), end);
    let seen = world.history().seen;
    let old = (seen - world.between(0, 60).cast_signed()).max(1);
    let delete = |(key, range_end)| Op::Delete(DeleteRequest { key, range_end, prev_kv: true });
    match world.between(0, 9) {
        0..=2 => put(world, bounds.0, 0),
        3 => delete(bounds),
        4..=5 => random_range(world, bounds, 0),
        6..=7 => random_range(world, bounds, old),
        _ => {
            let mod_revision = world.history().get(&bounds.0, seen).map_or(0, |kv| kv.mod_revision);
            let target = Target::Mod.into();
            let range_end = if world.chance(200) { bounds.1.clone() } else { Bytes::new() };
            let compare =
                Compare { target, key: key(first), range_end, mod_revision, ..Default::default() };
            let other = (key((first + 1) % KEYS), Bytes::new());
            let ops = |ops: Vec<Op>| ops.into_iter().map(|op| RequestOp { op: Some(op) }).collect();
            let read =
                random_range(world, ALL_KEYS, [0, 0, seen, old][world.between(0, 3) as usize]);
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

    fn list(&self, request: &RangeRequest) -> RangeResponse {
        let mut kvs = self.read(&request.key, &request.range_end, request.revision);
        let count = kvs.len() as i64;
        kvs.retain(|kv| !request.count_only && kv.mod_revision >= request.min_mod_revision);
        kvs.sort_by(|a, b| {
            let (a, b) = if request.sort_order() == SortOrder::Descend { (b, a) } else { (a, b) };
            match request.sort_target() {
                SortTarget::Key => a.key.cmp(&b.key),
                SortTarget::Version => a.version.cmp(&b.version),
                SortTarget::Create => a.create_revision.cmp(&b.create_revision),
                SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
                SortTarget::Value => a.value.cmp(&b.value),
            }
        });
        let more = request.limit > 0 && kvs.len() as i64 > request.limit;
        if more {
            kvs.truncate(request.limit as usize);
        }
        for kv in kvs.iter_mut().filter(|_| request.keys_only) {
            kv.value.clear();
            // etcd reads only its index then, which has no leases.
            if request.sort_target() != SortTarget::Value {
                kv.lease = 0;
            }
        }
        RangeResponse { header: self.header(), kvs, more, count }
    }

    fn execute(&mut self, op: &Op) -> Answer {
        let mod_revision = self.before + 1;
        match op {
            Op::Range(range) => Answer::Range(self.list(range)),
            Op::Put(PutRequest { key, value, lease, .. }) => {
                let prev_kv = self.history.get(key, self.before);
                let create_revision =
                    prev_kv.as_ref().map_or(mod_revision, |kv| kv.create_revision);
                let version = prev_kv.as_ref().map_or(0, |kv| kv.version) + 1;
                let key = key.clone();
                let value = value.clone();
                let lease = *lease;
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
                let prev_kvs = if delete.prev_kv { prev_kvs } else { Vec::new() };
                Answer::Delete(DeleteResponse { header: self.header(), deleted, prev_kvs })
            }
            Op::Txn(txn) => {
                let Compare { key, range_end, mod_revision, .. } = &txn.compare[0];
                let found = self.read(key, range_end, 0);
                let succeeded = found.iter().all(|kv| kv.mod_revision == *mod_revision)
                    && (!found.is_empty() || *mod_revision == 0);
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
    let expected = model.execute(op);
    let events = model.events;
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
pub(super) async fn execute(world: &World, number: usize, op: Op) -> bool {
    execute_with_memory(world, number, op, if world.chance(200) { 300 } else { usize::MAX }).await
}

/// A result above `free_bytes` makes the request start again.
pub(super) async fn execute_with_memory(
    world: &World,
    number: usize,
    op: Op,
    free_bytes: usize,
) -> bool {
    let (seen, compacted) = {
        let history = world.history();
        (history.seen, history.compacted_at_least)
    };
    let sent = op.clone();
    let memory = ScarceMemory::new(free_bytes);
    let given = Arc::clone(&memory);
    let call = async |gateway: Gateway| gateway.execute_within(sent, &anonymous(), given).await;
    let outcome = world.call(number, call).await;
    let weight = world.gateways[number].borrow().as_ref().map_or(0, Gateway::index_weight);
    world.require(weight <= world.limits.index_weight, || format!("the index weighs {weight}"));
    let mut history = world.history();
    let mut counts = world.counts.borrow_mut();
    let old = parts(&op).into_iter().find_map(|part| match part {
        Op::Range(range) if range.revision > 0 => Some(range.revision),
        _ => None,
    });
    match &outcome {
        Ok(answer) => {
            counts.answers += 1;
            world.require(memory.covers(answer), || format!("{op:?} has not reserved its result"));
            counts.old_reads += u64::from(old.is_some());
            world.check(check_answer(&mut history, &op, seen, answer));
            let is_compacted = matches!(op, Op::Range(_)) && old.is_some_and(|old| old < compacted);
            world.require(!is_compacted, || format!("{op:?} read below the compacted {compacted}"));
        }
        Err(Error::Timeout) => counts.unknown_writes += u64::from(op.may_write()),
        Err(error) => {
            let is_expected = match error {
                Error::Compacted => old.is_some_and(|old| history.may_be_compacted(old)),
                Error::NoSpace => op.may_write(),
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

async fn list_in_pages(world: &World) {
    let number = world.any_gateway();
    let limit = world.between(1, 4);
    let revision = world.history().seen;
    let end = key(world.between(KEYS - 2, KEYS));
    let all = world.history().range(&key(0), &end, revision);
    for page in all.chunks(limit as usize) {
        let revision = if world.chance(300) { 0 } else { revision };
        execute(world, number, range((page[0].key.clone(), end.clone()), limit, revision)).await;
    }
}

pub(super) async fn use_keys(world: Rc<World>) {
    let pause_ms = world.between(20, 150);
    while !world.is_ending.get() {
        world.sleep_ms(0, pause_ms).await;
        if world.chance(50) {
            list_in_pages(&world).await;
        }
        if !world.chance(15) {
            execute(&world, world.any_gateway(), random_op(&world)).await;
            continue;
        }
        let revision = world.history().seen - world.between(0, 40).cast_signed();
        let at_most = world.history().compacted_at_most.max(revision);
        world.history().compacted_at_most = at_most;
        let compact = async move |gateway: Gateway| gateway.compact(revision, &anonymous()).await;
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
        let began = world.now();
        let call = async |gateway: Gateway| gateway.write(request).await;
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
            if change(id, Request::Revoke { id }).await.is_ok() {
                let is_renewed = change(id, Request::Renew { id }).await.is_ok_and(|ttl| ttl > 0);
                world.require(!is_renewed, || format!("the revoked lease {id} is renewed"));
            }
        }
    }
}
