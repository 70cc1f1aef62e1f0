//! Checks a request, and folds its mutations into one guarded mutation for each key.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::counter::{self, CounterError};
use proto::key_set::KeySet;
use proto::kvrpcpb::{Guard, Identity, Mutation, Op, PrewriteRequest, ReadRange};
use proto::limits::WRITE_BYTES_MAX;

use crate::core::Instant;
use crate::core::arguments::{check_bound, check_key, check_value};
use crate::core::txn_command::{ABSENT, Command};
use crate::error::{Error, Result};
use crate::key_range::KeyRange;
use crate::txn::commit::Plan;
use crate::txn::read_set::ReadSet;

/// A commit has at most this many keys, with those of its deleted ranges. The same limit holds for
/// its mutations and for its reads.
pub const KEYS_MAX: usize = 10_000;

/// What a caller wants to commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The snapshot of `reads`. All copies of a request with an `identity` are sent after it.
    pub at: Option<u64>,
    /// These must be unchanged since `at`.
    pub reads: Vec<KeyRange>,
    /// The version that each key must have; 0 if it must be absent.
    pub conditions: Vec<(Bytes, u64)>,
    /// They apply in this order.
    pub writes: Vec<Write>,
    /// A hash of the request, if it may be sent again.
    pub identity: Option<[u8; 16]>,
}

/// One mutation of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Sets a key to a value.
    Put(Bytes, Bytes),
    /// Removes a key.
    Delete(Bytes),
    /// Removes all keys of a range.
    DeleteRange(KeyRange),
    /// Adds an amount to the counter at a key.
    Add(Bytes, i64),
}

/// What all mutations of one key amount to.
#[derive(Clone, Debug)]
enum Change {
    Put(Bytes),
    Delete,
    Add(i64),
    /// The key is only locked.
    Nothing,
}

/// A valid request.
#[derive(Debug)]
pub(super) struct Prepared {
    at: Option<u64>,
    identity: Option<[u8; 16]>,
    /// It depends only on the request, so all copies have the same one.
    primary: Bytes,
    changes: BTreeMap<Bytes, Change>,
    versions: BTreeMap<Bytes, u64>,
    cleared: KeySet,
    reads: ReadSet,
    bytes: usize,
}

impl Prepared {
    /// Fails if the request is invalid or exceeds a limit.
    pub(super) fn new(request: Request) -> Result<Prepared> {
        let Request { at, reads, conditions, writes, identity } = request;
        for (unit, size) in [("mutations", writes.len()), ("reads", reads.len())] {
            check_size(unit, size, KEYS_MAX)?;
        }
        check_size("conditions", conditions.len(), KEYS_MAX)?;
        if at.is_none() && (identity.is_some() || !reads.is_empty()) {
            return Err(Error::invalid("at", "a commit with reads or an id needs it"));
        }
        let primary = match writes.first() {
            None => return Err(Error::invalid("mutations", "there must be at least one")),
            Some(Write::Put(key, _) | Write::Delete(key) | Write::Add(key, _)) => key.clone(),
            Some(Write::DeleteRange(range)) => range.start.clone().max(Bytes::from_static(&[0])),
        };
        let mut prepared = Prepared {
            at,
            identity,
            primary,
            changes: BTreeMap::new(),
            versions: BTreeMap::new(),
            cleared: KeySet::default(),
            reads: ReadSet::default(),
            bytes: 0,
        };
        writes.into_iter().try_for_each(|write| prepared.fold(write))?;
        for range in reads {
            prepared.count_range(&range)?;
            prepared.reads.add_range(&range.start, &range.end);
        }
        for (key, version) in conditions {
            prepared.count_key(&key)?;
            if prepared.versions.insert(key.clone(), version).is_some_and(|other| other != version)
            {
                let reason = format!("two versions of the key \"{}\"", key.escape_ascii());
                return Err(Error::invalid("conditions", reason));
            }
            prepared.changes.entry(key).or_insert(Change::Nothing);
        }
        check_size("keys", prepared.changes.len(), KEYS_MAX)?;
        check_size("bytes", prepared.bytes, WRITE_BYTES_MAX)?;
        Ok(prepared)
    }

    fn count_key(&mut self, key: &Bytes) -> Result<()> {
        self.bytes += key.len();
        check_key(key)
    }

    fn count_range(&mut self, range: &KeyRange) -> Result<()> {
        // The range of one key counts like that key.
        self.bytes += range.start.len().max(range.end.len());
        check_bound(&range.start).and(check_bound(&range.end))
    }

    fn fold(&mut self, write: Write) -> Result<()> {
        let (key, change) = match write {
            Write::Put(key, value) => {
                check_value(&value)?;
                self.bytes += value.len();
                (key, Change::Put(value))
            }
            Write::Delete(key) => (key, Change::Delete),
            Write::Add(key, amount) => {
                let sum = self.after_add(&key, amount).map_err(|error| {
                    Error::invalid("add", format!("key \"{}\": {error}", key.escape_ascii()))
                })?;
                (key, sum)
            }
            Write::DeleteRange(range) => {
                self.count_range(&range)?;
                // The attempt deletes those of these keys that exist.
                let end = (!range.end.is_empty()).then(|| range.end.clone());
                let is_inside = |key: &&Bytes| end.as_ref().is_none_or(|end| *key < end);
                let inside = self.changes.range(range.start.clone()..).map(|(key, _)| key);
                for key in Vec::from_iter(inside.take_while(is_inside).cloned()) {
                    self.changes.remove(&key);
                }
                self.cleared.insert(&range.start, &range.end);
                return Ok(());
            }
        };
        self.count_key(&key)?;
        self.changes.insert(key, change);
        Ok(())
    }

    fn after_add(&self, key: &Bytes, amount: i64) -> std::result::Result<Change, CounterError> {
        match self.changes.get(key) {
            Some(Change::Put(value)) => counter::add(Some(value), amount).map(Change::Put),
            Some(Change::Add(earlier)) => counter::sum(*earlier, amount).map(Change::Add),
            None | Some(Change::Nothing) if !self.cleared.contains(key) => Ok(Change::Add(amount)),
            _ => counter::add(None, amount).map(Change::Put),
        }
    }

    /// The snapshot that the request has named.
    pub(super) fn at(&self) -> Option<u64> {
        self.at
    }

    /// The ranges that are deleted. Each attempt lists their keys.
    pub(super) fn cleared(&self) -> impl Iterator<Item = KeyRange> {
        self.cleared.ranges().map(|range| KeyRange { start: range.start_key, end: range.end_key })
    }

    /// The keys whose history since [`Prepared::at`] the commit relies on.
    pub(super) fn relied_on(&self) -> ReadSet {
        let mut keys = self.reads.clone();
        if self.identity.is_some() {
            keys.add_key(&self.primary);
        }
        keys
    }

    fn identity(&self) -> Option<Identity> {
        let hash = Bytes::copy_from_slice(&self.identity?);
        Some(Identity { hash, after: self.at? })
    }

    /// Whether an attempt has failed for a reason of its own, and not one of the request.
    pub(super) fn may_retry(&self, error: &Error) -> bool {
        match error {
            Error::Conflict(conflict) => !self.is_unchanged_since_at(&conflict.key),
            other => other.is_conflict(),
        }
    }

    /// Whether a key must be unchanged since `at`. With an identity that holds for a key that must
    /// be absent, or a delayed copy could succeed after another one was told that the key exists.
    fn is_unchanged_since_at(&self, key: &Bytes) -> bool {
        self.reads.contains(key)
            || (self.identity.is_some() && self.versions.get(key) == Some(&ABSENT))
    }

    /// The plan of an attempt, for which `start_ts` was fetched. `listed` has the keys that the
    /// ranges of [`Prepared::cleared`] have at that timestamp.
    pub(super) fn plan(&self, start_ts: u64, began: Instant, listed: Vec<Bytes>) -> Result<Plan> {
        let mut changes = self.changes.clone();
        let listed_bytes: usize = listed.iter().map(Bytes::len).sum();
        for key in listed {
            let change = changes.entry(key).or_insert(Change::Nothing);
            if matches!(change, Change::Nothing) {
                *change = Change::Delete;
            }
        }
        check_size("keys", changes.len(), KEYS_MAX)?;
        check_size("bytes", self.bytes + listed_bytes, WRITE_BYTES_MAX)?;
        changes.entry(self.primary.clone()).or_insert(Change::Nothing);
        let mut unguarded = self.reads.clone();
        changes.keys().for_each(|key| unguarded.remove_lone_key(key));
        let mut reads = self.at.map(|at| unguarded.since(at)).unwrap_or_default();
        let listed_range =
            |KeyRange { start, end }| ReadRange { start_key: start, end_key: end, after: start_ts };
        reads.extend(self.cleared().map(listed_range));
        let mutation = |(key, change)| self.mutation(key, change, start_ts);
        let mutations = changes.into_iter().map(mutation).collect();
        let plan = Plan::new(start_ts, began, self.primary.clone(), mutations);
        // The start timestamp is new, so it is above all commits that were acknowledged before.
        Ok(Plan { reads, identity: self.identity(), lower_bound: Some(start_ts), ..plan })
    }

    fn mutation(&self, key: Bytes, change: Change, start_ts: u64) -> Mutation {
        let version = self.versions.get(&key).copied();
        let unchanged_since = match self.is_unchanged_since_at(&key) {
            true => self.at,
            // A store could otherwise take a delayed prewrite of this attempt after refusing it.
            false => (version == Some(ABSENT)).then_some(start_ts),
        };
        let (op, value) = match change {
            Change::Put(value) => (Op::Put, value),
            Change::Delete => (Op::Del, Bytes::new()),
            Change::Add(amount) => (Op::Add, amount.to_string().into()),
            Change::Nothing => (Op::Lock, Bytes::new()),
        };
        let guard = Some(Guard { unchanged_since, version });
        Mutation { op: op as i32, key, value, guard, ..Mutation::default() }
    }

    /// A prewrite that only looks for another copy, because its guard can never hold.
    pub(super) fn search(&self, start_ts: u64) -> Option<Command> {
        let guard = Some(Guard { unchanged_since: None, version: Some(u64::MAX) });
        let key = self.primary.clone();
        Some(Command::Prewrite(PrewriteRequest {
            mutations: vec![Mutation { op: Op::Lock as i32, key, guard, ..Mutation::default() }],
            primary_lock: self.primary.clone(),
            start_version: start_ts,
            identity: Some(self.identity()?),
            ..PrewriteRequest::default()
        }))
    }
}

fn check_size(unit: &'static str, size: usize, limit: usize) -> Result<()> {
    if size > limit { Err(Error::TooLarge { unit, size, limit }) } else { Ok(()) }
}
