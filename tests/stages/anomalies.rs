//! The anomalies of isolation (Adya; Berenson and others), one test each, against the real commands
//! in one region. The simulator checks the same under faults.
//!
//! Snapshot isolation forbids dirty reads, non-repeatable reads, lost updates, fractured reads and
//! long forks. It allows write skew; a transaction prevents that by locking the keys it has read.

use bytes::Bytes;
use proto::kvrpcpb::{
    CommitRequest, GetRequest, KeyError, Mutation, Op, PrewriteRequest, PrewriteResponse,
};

use crate::project4;

/// One region, and the clock of all transactions.
#[derive(Default)]
struct Store {
    region: project4::Store,
    clock: u64,
}

/// The result of a read.
#[derive(Debug, PartialEq, Eq)]
enum Seen {
    Value(&'static str),
    Nothing,
    /// Another transaction has locked the key, so the reader has to wait.
    Waits,
}

const NAMES: [&str; 6] = ["old", "new", "one", "two", "on", "off"];

impl Store {
    /// Creates a store in which each key has one committed value.
    fn with(pairs: &[(&'static str, &'static str)]) -> Store {
        let mut store = Store::default();
        let first = store.time();
        store.write(first, pairs).expect("nobody else is there");
        store
    }

    /// Returns a new start or commit timestamp.
    fn time(&mut self) -> u64 {
        self.clock += 10;
        self.clock
    }

    fn read(&self, at: u64, key: &'static str) -> Seen {
        let answer =
            self.region.run(GetRequest { key: key.into(), version: at, ..Default::default() });
        match answer.error {
            Some(error) if error.locked.is_some() => Seen::Waits,
            Some(error) => panic!("{error:?}"),
            None if answer.not_found => Seen::Nothing,
            None => {
                let name = NAMES.iter().find(|name| name.as_bytes() == &answer.value[..]);
                Seen::Value(name.expect("written here"))
            }
        }
    }

    /// Prewrites the pairs; a key with an empty value is only locked.
    fn prewrite(
        &self,
        start: u64,
        writes: &[(&'static str, &'static str)],
    ) -> Result<(), Vec<KeyError>> {
        let mutation = |(key, value): &(&'static str, &'static str)| Mutation {
            op: if value.is_empty() { Op::Lock } else { Op::Put } as i32,
            key: Bytes::from_static(key.as_bytes()),
            value: Bytes::from_static(value.as_bytes()),
            ..Mutation::default()
        };
        let PrewriteResponse { errors, .. } = self.region.run(PrewriteRequest {
            mutations: writes.iter().map(mutation).collect(),
            primary_lock: writes[0].0.into(),
            start_version: start,
            lock_ttl: 3_000,
            ..PrewriteRequest::default()
        });
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    fn commit(&mut self, start: u64, keys: &[&'static str]) -> u64 {
        let commit_version = self.time();
        self.commit_at(start, keys, commit_version);
        commit_version
    }

    fn commit_at(&self, start_version: u64, keys: &[&'static str], commit_version: u64) {
        let keys = keys.iter().map(|key| Bytes::from_static(key.as_bytes())).collect();
        let request =
            CommitRequest { start_version, keys, commit_version, ..CommitRequest::default() };
        let answer = self.region.run(request);
        assert_eq!(answer.error, None);
    }

    /// Prewrites and commits the pairs, and returns the commit timestamp.
    fn write(
        &mut self,
        start: u64,
        writes: &[(&'static str, &'static str)],
    ) -> Result<u64, Vec<KeyError>> {
        self.prewrite(start, writes)?;
        let keys: Vec<&'static str> = writes.iter().map(|(key, _)| *key).collect();
        Ok(self.commit(start, &keys))
    }
}

fn is_conflict(outcome: &Result<u64, Vec<KeyError>>) -> bool {
    outcome.as_ref().is_err_and(|errors| errors.iter().all(|error| error.conflict.is_some()))
}

/// No reader sees an uncommitted value.
#[test]
fn dirty_read_is_forbidden() {
    let mut store = Store::with(&[("x", "old")]);
    let writer = store.time();
    let earlier = store.time();
    store.prewrite(writer, &[("x", "new")]).expect("nobody else writes");
    assert_eq!(store.read(earlier, "x"), Seen::Waits, "neither value, until the writer has ended");
    store.commit(writer, &["x"]);
    assert_eq!(store.read(earlier, "x"), Seen::Value("old"));
}

/// A transaction that reads a key twice gets the same value.
#[test]
fn non_repeatable_read_is_forbidden() {
    let mut store = Store::with(&[("x", "old")]);
    let reader = store.time();
    assert_eq!(store.read(reader, "x"), Seen::Value("old"));
    let writer = store.time();
    store.write(writer, &[("x", "new")]).expect("nobody else writes");
    assert_eq!(store.read(reader, "x"), Seen::Value("old"));
    let later = store.time();
    assert_eq!(store.read(later, "x"), Seen::Value("new"));
}

/// Of two transactions that read and then write the same key, the second to commit fails.
#[test]
fn lost_update_is_forbidden() {
    let mut store = Store::with(&[("x", "old")]);
    let one = store.time();
    let two = store.time();
    assert_eq!(
        (store.read(one, "x"), store.read(two, "x")),
        (Seen::Value("old"), Seen::Value("old"))
    );
    store.write(one, &[("x", "one")]).expect("the first committer wins");
    assert!(is_conflict(&store.write(two, &[("x", "two")])));
    let later = store.time();
    assert_eq!(store.read(later, "x"), Seen::Value("one"));
}

/// No reader sees a part of a transaction, though its keys are committed one after the other.
#[test]
fn fractured_read_is_forbidden() {
    let mut store = Store::with(&[("x", "old"), ("y", "old")]);
    let writer = store.time();
    let before = store.time();
    store.prewrite(writer, &[("x", "new"), ("y", "new")]).expect("nobody else writes");
    let commit_ts = store.commit(writer, &["x"]);
    let after = store.time();
    // Only `x` is committed so far.
    assert_eq!(store.read(after, "x"), Seen::Value("new"));
    assert_eq!(store.read(after, "y"), Seen::Waits, "never the old value beside the new one");
    store.commit_at(writer, &["y"], commit_ts);
    assert_eq!(store.read(after, "y"), Seen::Value("new"));
    assert_eq!(
        (store.read(before, "x"), store.read(before, "y")),
        (Seen::Value("old"), Seen::Value("old"))
    );
}

/// Two readers never disagree about which of two writers came first.
#[test]
fn long_fork_is_forbidden() {
    let mut store = Store::default();
    let one = store.time();
    let two = store.time();
    let x = store.write(one, &[("x", "one")]).expect("no conflict");
    let y = store.write(two, &[("y", "two")]).expect("no conflict");
    assert!(x < y);
    for reader in 1..store.clock + 10 {
        let seen = (store.read(reader, "x"), store.read(reader, "y"));
        assert_ne!(seen, (Seen::Nothing, Seen::Value("two")), "at {reader}");
    }
    let between = (x + y) / 2;
    assert_eq!(
        (store.read(between, "x"), store.read(between, "y")),
        (Seen::Value("one"), Seen::Nothing)
    );
}

/// Two transactions that each write the key that the other has read both commit. Snapshot isolation
/// allows it.
#[test]
fn write_skew_is_allowed() {
    let mut store = Store::with(&[("alice", "on"), ("bob", "on")]);
    let alice = store.time();
    let bob = store.time();
    // Each leaves because the other one is on duty.
    assert_eq!(store.read(alice, "bob"), Seen::Value("on"));
    assert_eq!(store.read(bob, "alice"), Seen::Value("on"));
    store.write(alice, &[("alice", "off")]).expect("nobody else writes this key");
    store.write(bob, &[("bob", "off")]).expect("nobody else writes this key");
    let later = store.time();
    assert_eq!(
        (store.read(later, "alice"), store.read(later, "bob")),
        (Seen::Value("off"), Seen::Value("off"))
    );
}

/// If both transactions lock the keys that they have read, the second one gets a conflict.
#[test]
fn write_skew_is_prevented_by_locking_what_was_read() {
    let mut store = Store::with(&[("alice", "on"), ("bob", "on")]);
    let alice = store.time();
    let bob = store.time();
    store.write(alice, &[("alice", "off"), ("bob", "")]).expect("the first committer wins");
    assert!(is_conflict(&store.write(bob, &[("bob", "off"), ("alice", "")])));
    let later = store.time();
    assert_eq!(store.read(later, "bob"), Seen::Value("on"));
}
