//! The clients of a world with breaks, and the ledger in which they compare their answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use etcd::api::watch_request::Kind;
use etcd::api::{
    Answer, DeleteRequest, KeyValue, Op, PutRequest, RangeRequest, WatchCreate, WatchRequest,
    WatchResponse,
};
use etcd::core::{Error, Gateway, Request, Result};
use futures::future::{Either, select};
use tokio::sync::mpsc;

use super::Drill;
use crate::etcd::clients::{KEYS, anonymous, key};
use crate::etcd::history::Verdict;

/// As the start and the end of a range, this names all keys.
const ALL: Bytes = Bytes::from_static(b"\0");
/// The keys below this number are never deleted, and have no lease.
pub(super) const LASTING_KEYS: u64 = KEYS / 2;
const REVISION_LIMIT: i64 = 100_000_000_000_000;

/// All keys at one revision.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Listing {
    pub(super) revision: i64,
    pub(super) kvs: Vec<KeyValue>,
}

/// What a client knows when it sends a request.
#[derive(Clone, Default)]
pub(super) struct Knowledge {
    /// The highest revision of an answer.
    seen: i64,
    /// For each key the revision of its last acknowledged write since the last loss.
    written: BTreeMap<Bytes, i64>,
    /// The number of operations that may have lost data.
    losses: u64,
    /// The `begin` of an open break that concerns the gateways.
    pub(super) open_break: Option<u64>,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) known: Knowledge,
    states: BTreeMap<i64, Vec<KeyValue>>,
    /// The revisions that writes have got.
    claimed: BTreeSet<i64>,
}

impl Ledger {
    pub(super) fn note_loss(&mut self) {
        self.known.losses += 1;
        self.known.written.clear();
    }

    fn on_answer(&mut self, before: &Knowledge, revision: i64) -> Verdict {
        self.known.seen = self.known.seen.max(revision);
        if before.open_break.is_some() && before.open_break == self.known.open_break {
            return Err("a gateway serves during a break".to_owned());
        }
        if !(before.seen..REVISION_LIMIT).contains(&revision) {
            return Err(format!("the revision {revision} comes after {}", before.seen));
        }
        Ok(())
    }

    fn on_write(&mut self, before: &Knowledge, key: Bytes, revision: i64) -> Verdict {
        if revision == before.seen || !self.claimed.insert(revision) {
            return Err(format!("the revision {revision} is given twice"));
        }
        if before.losses == self.known.losses {
            let written = self.known.written.entry(key).or_default();
            *written = revision.max(*written);
        }
        self.on_answer(before, revision)
    }

    fn on_list(&mut self, before: &Knowledge, listing: &Listing) -> Verdict {
        let is_lost = |(written, revision): &(&Bytes, &i64)| {
            let found = listing.kvs.iter().find(|kv| kv.key == **written);
            found.map_or(**written < key(LASTING_KEYS), |kv| kv.mod_revision < **revision)
        };
        if before.losses == self.known.losses
            && let Some(lost) = before.written.iter().find(is_lost)
        {
            return Err(format!("{listing:?} lacks the write {lost:?}"));
        }
        self.on_answer(before, listing.revision)?;
        self.on_state(listing)
    }

    fn on_state(&mut self, listing: &Listing) -> Verdict {
        let known = self.states.entry(listing.revision).or_insert_with(|| listing.kvs.clone());
        if *known != listing.kvs {
            return Err(format!("one client has {listing:?}, and another {known:?}"));
        }
        Ok(())
    }
}

pub(super) fn all_keys() -> RangeRequest {
    RangeRequest { key: ALL, range_end: ALL, ..Default::default() }
}

impl Drill {
    pub(super) async fn execute(&self, number: usize, op: Op) -> Result<Answer> {
        let world = &self.world;
        let outcome =
            world.call(number, async |gateway| gateway.execute(op, &anonymous()).await).await;
        let is_unreadable = matches!(outcome, Err(Error::Damaged(_)));
        world.require(!is_unreadable || world.is_damaged.get(), || format!("{outcome:?}"));
        outcome
    }

    /// Checks an answer, unless it may come from damaged rows.
    fn record(&self, check: impl FnOnce(&mut Ledger) -> Verdict) {
        if !self.world.is_damaged.get() {
            self.world.check(check(&mut self.ledger.borrow_mut()));
        }
    }

    pub(super) async fn list(&self, number: usize) -> Result<Listing> {
        let before = self.ledger.borrow().known.clone();
        let Answer::Range(found) = self.execute(number, Op::Range(all_keys())).await? else {
            unreachable!("a range has its own answer")
        };
        let listing =
            Listing { revision: found.header.unwrap_or_default().revision, kvs: found.kvs };
        self.record(|ledger| ledger.on_list(&before, &listing));
        Ok(listing)
    }

    pub(super) async fn read_keys(self) {
        while !self.world.is_ending.get() {
            // The ledger checks the answers, and the drill that there are some.
            let _ = self.list(self.world.any_gateway()).await;
            self.world.sleep_ms(1, 150).await;
        }
    }

    pub(super) async fn write_keys(self) {
        while !self.world.is_ending.get() {
            self.write_key().await;
            self.world.sleep_ms(1, 150).await;
        }
    }

    /// Puts or deletes a key. Some puts have a lease that nobody renews.
    pub(super) async fn write_key(&self) {
        let world = &self.world;
        let number = world.between(0, KEYS - 1);
        let mut lease = 0;
        if number >= LASTING_KEYS && world.chance(400) {
            lease = world.unique().cast_signed();
            let grant = Request::Grant { id: lease, ttl: 2 };
            // If the grant fails, so does the put.
            let _ =
                world.call(world.any_gateway(), async |own: Gateway| own.write(grant).await).await;
        }
        let op = if number >= LASTING_KEYS && world.chance(300) {
            Op::Delete(DeleteRequest { key: key(number), ..Default::default() })
        } else {
            let value = world.unique_value();
            Op::Put(PutRequest { key: key(number), value, lease, ..Default::default() })
        };
        self.write(world.any_gateway(), key(number), op).await;
    }

    pub(super) async fn put_lasting_key(&self, gateway: usize) {
        let value = self.world.unique_value();
        let put = Op::Put(PutRequest { key: key(0), value, ..Default::default() });
        self.write(gateway, key(0), put).await;
    }

    /// Sends an operation that changes one key, and records its answer.
    async fn write(&self, gateway: usize, key: Bytes, op: Op) {
        let before = self.ledger.borrow().known.clone();
        let header = match self.execute(gateway, op).await {
            Ok(Answer::Put(put)) => put.header,
            Ok(Answer::Delete(delete)) if delete.deleted > 0 => delete.header,
            _ => return,
        };
        let revision = header.unwrap_or_default().revision;
        self.record(|ledger| ledger.on_write(&before, key, revision));
    }

    /// Watches all keys through some gateway. The stream ends at once if that is down.
    pub(super) fn watch_from(&self, start_revision: i64) -> mpsc::Receiver<WatchResponse> {
        let (sender, responses) = mpsc::channel(1);
        let number = self.world.any_gateway();
        let Some(gateway) = self.world.gateways[number].borrow().clone() else { return responses };
        let create = WatchCreate {
            key: ALL,
            range_end: ALL,
            start_revision,
            prev_kv: true,
            progress_notify: true,
            ..Default::default()
        };
        let requests =
            futures::stream::iter([Ok(WatchRequest { kind: Some(Kind::Create(create)) })]);
        self.world.executor.spawn(number, async move {
            let interval = Duration::from_millis(300);
            // The client notices the end of the stream.
            let _ =
                etcd::core::watch(&gateway, &anonymous(), interval, requests, &sender, |_| true)
                    .await;
        });
        responses
    }

    /// Keeps a copy of all keys as Kubernetes does: it lists again only if its watch is cancelled.
    pub(super) async fn mirror_keys(self) {
        let world = &self.world;
        while !world.is_ending.get() {
            world.sleep_ms(1, 300).await;
            let Ok(mut mirror) = self.list(world.any_gateway()).await else { continue };
            while !world.is_ending.get() && self.follow(&mut mirror).await {
                world.sleep_ms(1, 500).await;
            }
        }
    }

    /// Applies the events of one stream. Returns whether the watch may be resumed.
    async fn follow(&self, mirror: &mut Listing) -> bool {
        let world = &self.world;
        let mut responses = self.watch_from(mirror.revision + 1);
        let mut end = world.executor.clock.sleep(Duration::from_millis(world.between(100, 6_000)));
        while let Either::Left((Some(response), _)) =
            select(Box::pin(responses.recv()), &mut end).await
        {
            if response.canceled {
                let is_compacted = response.compact_revision > mirror.revision;
                world.require(is_compacted, || format!("{response:?} ends a watch of {mirror:?}"));
                world.counts.borrow_mut().cancelled_watches += 1;
                return false;
            } else if response.created {
                continue;
            }
            for event in response.events {
                mirror.kvs.retain(|kv| kv.key != event.key());
                mirror.kvs.extend(event.kv.filter(|_| !event.is_delete));
            }
            mirror.kvs.sort_by(|a, b| a.key.cmp(&b.key));
            mirror.revision = response.header.unwrap_or_default().revision;
            self.record(|ledger| ledger.on_state(mirror));
        }
        true
    }
}
