//! The events that were committed, and what the clients know about them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use etcd::api::{Event, KeyValue};

pub(super) type Verdict = Result<(), String>;

#[derive(Default)]
pub(super) struct History {
    /// The versions of each key by their revision; `None` is a deletion.
    versions: BTreeMap<Bytes, BTreeMap<i64, Option<KeyValue>>>,
    /// The events of each revision, and the time of their commit.
    events: BTreeMap<i64, (Vec<Event>, Duration)>,
    /// The revision of the import, if there was one.
    imported: i64,
    /// The revisions that an answer has claimed for its request.
    claimed: BTreeSet<i64>,
    /// The highest revision that a client has seen in an answer.
    pub(super) seen: i64,
    /// The highest revision up to which a watcher has been sent all events.
    pub(super) watched: i64,
    /// A revision that got further events after somebody had seen it.
    torn: Option<i64>,
    /// The highest revision whose compaction was acknowledged, and the highest requested one.
    pub(super) compacted_at_least: i64,
    pub(super) compacted_at_most: i64,
    pub(super) compacts_by_age: bool,
    /// The values of writes that were refused, which no key may get.
    pub(super) refused: BTreeSet<Bytes>,
    /// For each lease the time before which its keys must not be deleted.
    pub(super) guaranteed_until: BTreeMap<i64, Duration>,
}

impl History {
    pub(super) fn newest(&self) -> i64 {
        self.events.keys().next_back().copied().unwrap_or(self.imported.max(1))
    }

    pub(super) fn may_be_compacted(&self, revision: i64) -> bool {
        revision < self.compacted_at_most || self.compacts_by_age
    }

    pub(super) fn import(&mut self, kvs: Vec<KeyValue>, revision: i64) {
        self.imported = revision;
        self.compacted_at_least = revision;
        self.compacted_at_most = revision;
        for kv in kvs {
            self.versions.entry(kv.key.clone()).or_default().insert(revision, Some(kv));
        }
    }

    pub(super) fn append(&mut self, events: Vec<Event>, now: Duration) {
        for event in events {
            let revision = event.revision();
            let kv = event.kv.clone().expect("it has a key");
            if revision <= self.seen.max(self.watched) {
                self.torn = Some(revision);
            }
            let versions = self.versions.entry(kv.key.clone()).or_default();
            versions.insert(revision, (!event.is_delete).then_some(kv));
            self.events.entry(revision).or_insert((Vec::new(), now)).0.push(event);
        }
    }

    /// The keys of [start, end) at a revision.
    pub(super) fn range(&self, start: &Bytes, end: &Bytes, revision: i64) -> Vec<KeyValue> {
        let inside = self.versions.iter().filter(|(key, _)| (start..end).contains(key));
        inside.filter_map(|(_, all)| all.range(..=revision).next_back()?.1.clone()).collect()
    }

    pub(super) fn get(&self, key: &Bytes, revision: i64) -> Option<KeyValue> {
        self.versions.get(key)?.range(..=revision).next_back()?.1.clone()
    }

    /// The events of the revisions from `first` to `last`.
    pub(super) fn events(&self, first: i64, last: i64) -> impl Iterator<Item = &Event> {
        self.events.range(first..(last + 1).max(first)).flat_map(|(_, (events, _))| events)
    }

    /// Checks that a request, and no other one, has made a revision out of these events.
    pub(super) fn claim(&mut self, revision: i64, expected: &[Event]) -> Verdict {
        let found: Vec<&Event> = self.events(revision, revision).collect();
        if !found.iter().copied().eq(expected) {
            return Err(format!("the revision {revision} has {found:?} in place of {expected:?}"));
        }
        match self.claimed.insert(revision) {
            true => Ok(()),
            false => Err(format!("two requests got the revision {revision}")),
        }
    }

    /// Checks that revisions have no gaps and build on each other, that no write took effect twice
    /// or after a refusal, and that no lease ended early.
    pub(super) fn check_end(&self) -> Verdict {
        if let Some(revision) = self.torn {
            return Err(format!("the revision {revision} was seen before it had all its events"));
        }
        let mut values = self.refused.clone();
        let first = self.imported.max(1) + 1;
        for (expected, (&revision, (events, time))) in (first..).zip(&self.events) {
            for event in events {
                let kv = event.kv.as_ref().expect("it has a key");
                let lease = event.prev_kv.as_ref().filter(|_| event.is_delete).map(|old| old.lease);
                let guarantee = lease.and_then(|lease| self.guaranteed_until.get(&lease));
                let fault = if revision != expected {
                    "follows a gap"
                } else if event.prev_kv != self.get(&kv.key, revision - 1) {
                    "has another previous value than its key had"
                } else if !kv.value.is_empty() && !values.insert(kv.value.clone()) {
                    "has a value that was written before, or refused"
                } else if guarantee.is_some_and(|until| time < until) {
                    "ends a lease too early"
                } else {
                    continue;
                };
                return Err(format!("{event:?}, committed at {time:?}, {fault}"));
            }
        }
        let last = self.versions.values().filter_map(|all| all.values().next_back()?.as_ref());
        last.into_iter()
            .find(|kv| kv.lease != 0)
            .map_or(Ok(()), |kv| Err(format!("{kv:?} never expires")))
    }

    /// The number of revisions, and of the keys that were deleted with their lease.
    pub(super) fn totals(&self) -> (u64, u64) {
        // The keys of locks have no value.
        let is_leased = |old: &KeyValue| old.lease != 0 && !old.value.is_empty();
        let had_lease = |event: &&Event| event.prev_kv.as_ref().is_some_and(is_leased);
        let expired =
            self.events(0, self.newest()).filter(|event| event.is_delete).filter(had_lease);
        (self.events.len() as u64, expired.count() as u64)
    }
}
