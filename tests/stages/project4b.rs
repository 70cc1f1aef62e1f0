//! Stage 4b: get, prewrite, commit. TinyKV's scenarios by name, as gRPC requests.
#![expect(non_snake_case, reason = "TinyKV's names")]

use crate::project4::{Store, b};
use proto::kvrpcpb::{
    CommitRequest, CommitResponse, GetRequest, GetResponse, Mutation, Op, PrewriteRequest,
    PrewriteResponse,
};
use txn::record::{Lock, LockKind, Write, WriteKind};

fn get(store: &Store, key: u8, version: u64) -> GetResponse {
    store.run(GetRequest { key: b(&[key]), version, ..Default::default() })
}

#[track_caller]
fn assert_value(store: &Store, version: u64, value: u8) {
    let expected = GetResponse { value: b(&[value]), ..GetResponse::default() };
    assert_eq!(get(store, 99, version), expected, "at {version}");
}

#[track_caller]
fn assert_not_found(store: &Store, version: u64) {
    let expected = GetResponse { not_found: true, ..GetResponse::default() };
    assert_eq!(get(store, 99, version), expected, "at {version}");
}

#[test]
fn TestGetValue4B() {
    let store = Store::new();
    store.committed(&[99], &[42], 50, 54);
    assert_value(&store, u64::MAX, 42);
}

#[test]
fn TestGetValueTs4B() {
    let store = Store::new();
    store.committed(&[99], &[42], 50, 54);
    assert_value(&store, 100, 42);
}

#[test]
fn TestGetEmpty4B() {
    assert_not_found(&Store::new(), 100);
}

#[test]
fn TestGetNone4B() {
    let store = Store::new();
    store.committed(&[98], &[42], 50, 54);
    store.committed(&[100], &[42], 50, 54);
    store.committed(&[99, 0], &[42], 50, 54);
    assert_not_found(&store, 100);
}

#[test]
fn TestGetVersions4B() {
    let store = Store::new();
    for (value, start, commit) in [(42, 50, 54), (43, 60, 66), (44, 120, 122)] {
        store.committed(&[99], &[value], start, commit);
    }
    for version in [40, 50, 53] {
        assert_not_found(&store, version);
    }
    for (version, value) in
        [(54, 42), (60, 42), (65, 42), (66, 43), (121, 43), (122, 44), (500, 44)]
    {
        assert_value(&store, version, value);
    }
}

#[test]
fn TestGetDeleted4B() {
    let store = Store::new();
    store.committed(&[99], &[42], 50, 54);
    store.deleted(&[99], 60, 66);
    store.committed(&[99], &[44], 120, 122);
    assert_value(&store, 54, 42);
    assert_value(&store, 65, 42);
    assert_not_found(&store, 66);
    assert_not_found(&store, 121);
    assert_value(&store, 122, 44);
}

#[test]
fn TestGetLocked4B() {
    let store = Store::new();
    store.committed(&[99], &[42], 50, 54);
    store.locked(&[99], &[99], 200, 0);
    assert_value(&store, 55, 42);
    let locked = get(&store, 99, 300).error.unwrap().locked.unwrap();
    assert_eq!((locked.key, locked.primary_lock, locked.lock_version), (b(&[99]), b(&[99]), 200));
}

fn mutation(key: u8, value: &[u8], op: Op) -> Mutation {
    Mutation { op: op.into(), key: b(&[key]), value: b(value), ..Mutation::default() }
}

fn put(key: u8, value: u8) -> Mutation {
    mutation(key, &[value], Op::Put)
}

fn prewrite(store: &Store, start_version: u64, mutations: Vec<Mutation>) -> PrewriteResponse {
    store.run(PrewriteRequest {
        mutations,
        primary_lock: b(&[1]),
        start_version,
        lock_ttl: 1000,
        ..PrewriteRequest::default()
    })
}

#[track_caller]
fn assert_locked(store: &Store, key: u8, value: u8, start_ts: u64) {
    let expected = Lock {
        // TinyKV puts every value in the family of long values; short ones are in the lock.
        short_value: Some(b(&[value])),
        ..Lock::new(LockKind::Put, b(&[1]), start_ts.into(), 1000)
    };
    assert_eq!(store.lock(&[key]), Some(expected));
}

#[test]
fn TestEmptyPrewrite4B() {
    let store = Store::new();
    assert_eq!(prewrite(&store, 100, vec![]), PrewriteResponse::default());
    assert_eq!(store.lens(), [0, 0, 0]);
}

#[test]
fn TestSinglePrewrite4B() {
    let store = Store::new();
    assert_eq!(prewrite(&store, 100, vec![put(3, 42)]), PrewriteResponse::default());
    assert_eq!(store.lens(), [0, 1, 0]);
    assert_locked(&store, 3, 42, 100);
    // A long value goes into that family here too.
    let long = mutation(4, &[42; 300], Op::Put);
    assert_eq!(prewrite(&store, 100, vec![long]), PrewriteResponse::default());
    assert_eq!(store.lens(), [1, 2, 0]);
}

#[test]
fn TestPrewriteLocked4B() {
    let store = Store::new();
    prewrite(&store, 100, vec![put(3, 42)]);
    let second = prewrite(&store, 101, vec![put(3, 53)]);
    assert_eq!(second.errors.len(), 1);
    assert_eq!(second.errors[0].locked.as_ref().unwrap().lock_version, 100);
    assert_locked(&store, 3, 42, 100);
    assert_eq!(store.lens(), [0, 1, 0]);
}

#[test]
fn TestPrewriteWritten4B() {
    let store = Store::new();
    store.committed(&[3], &[5], 80, 101);
    let refused = prewrite(&store, 100, vec![put(3, 42)]);
    assert_eq!(refused.errors.len(), 1);
    let conflict = refused.errors[0].conflict.as_ref().unwrap();
    assert_eq!((conflict.start_ts, conflict.conflict_ts), (100, 80));
    assert_eq!(
        (conflict.conflict_commit_ts, &conflict.key[..], &conflict.primary[..]),
        (101, &[3u8][..], &[1u8][..])
    );
    assert_eq!(store.lens(), [0, 0, 1]);
}

#[test]
fn TestPrewriteWrittenNoConflict4B() {
    let store = Store::new();
    store.committed(&[3], &[5], 80, 90);
    assert_eq!(prewrite(&store, 100, vec![put(3, 42)]), PrewriteResponse::default());
    assert_locked(&store, 3, 42, 100);
}

#[test]
fn TestMultiplePrewrites4B() {
    let store = Store::new();
    assert_eq!(prewrite(&store, 100, vec![put(3, 42)]), PrewriteResponse::default());
    assert_eq!(prewrite(&store, 101, vec![put(4, 53)]), PrewriteResponse::default());
    assert_locked(&store, 3, 42, 100);
    assert_locked(&store, 4, 53, 101);
}

#[test]
fn TestPrewriteOverwrite4B() {
    let store = Store::new();
    assert_eq!(prewrite(&store, 100, vec![put(3, 42), put(3, 45)]), PrewriteResponse::default());
    assert_locked(&store, 3, 45, 100);
}

#[test]
fn TestPrewriteMultiple4B() {
    let store = Store::new();
    let del = mutation(4, &[], Op::Del);
    let mutations = vec![put(3, 42), put(4, 43), put(5, 44), del, put(4, 1)];
    assert_eq!(prewrite(&store, 100, mutations), PrewriteResponse::default());
    for (key, value) in [(3, 42), (4, 1), (5, 44)] {
        assert_locked(&store, key, value, 100);
    }
    assert_eq!(store.lens(), [0, 3, 0]);
}

fn commit(store: &Store, keys: &[u8], start_version: u64, commit_version: u64) -> CommitResponse {
    let keys = keys.iter().map(|key| b(&[*key])).collect();
    store.run(CommitRequest { keys, start_version, commit_version, ..CommitRequest::default() })
}

#[track_caller]
fn assert_committed(response: CommitResponse, commit_version: u64) {
    assert_eq!(response, CommitResponse { commit_version, ..CommitResponse::default() });
}

#[test]
fn TestEmptyCommit4B() {
    let store = Store::new();
    assert_committed(commit(&store, &[], 100, 110), 110);
    assert_eq!(store.lens(), [0, 0, 0]);
}

#[test]
fn TestSingleCommit4B() {
    let store = Store::new();
    prewrite(&store, 100, vec![put(3, 42)]);
    assert_committed(commit(&store, &[3], 100, 110), 110);
    assert_eq!(store.lens(), [0, 0, 1]);
    let expected = Write::new(WriteKind::Put, 100.into(), Some(b(&[42])));
    assert_eq!(store.write(&[3], 110), Some(expected));
}

#[test]
fn TestCommitOverwrite4B() {
    let store = Store::new();
    store.committed(&[3], &[15], 80, 84);
    prewrite(&store, 100, vec![put(3, 42)]);
    assert_committed(commit(&store, &[3], 100, 110), 110);
    assert_eq!(store.lens(), [0, 0, 2]);
    assert_eq!(get(&store, 3, 109).value[..], [15]);
    assert_eq!(get(&store, 3, 110).value[..], [42]);
}

#[test]
fn TestCommitMultipleKeys4B() {
    let store = Store::new();
    prewrite(&store, 100, vec![put(3, 42), mutation(4, &[], Op::Del), put(7, 1)]);
    prewrite(&store, 102, vec![put(5, 44)]);
    assert_committed(commit(&store, &[3, 4], 100, 110), 110);
    assert_eq!(store.lens(), [0, 2, 2]);
    assert_eq!(store.write(&[4], 110).unwrap().kind, WriteKind::Delete);
    assert!(store.lock(&[5]).is_some() && store.lock(&[7]).is_some());
}

#[test]
fn TestRecommitKey4B() {
    let store = Store::new();
    store.committed(&[3], &[42], 100, 110);
    assert_committed(commit(&store, &[3], 100, 110), 110);
    assert_eq!(store.lens(), [0, 0, 1]);
}

#[test]
fn TestCommitConflictRollback4B() {
    let store = Store::new();
    store.rolled_back(&[3], 100);
    let error = commit(&store, &[3], 100, 110).error.unwrap();
    assert!(!error.retryable.is_empty());
    assert_eq!(store.lens(), [0, 0, 1]);
}

#[test]
fn TestCommitConflictRace4B() {
    let store = Store::new();
    store.locked(&[3], &[3], 90, 1000);
    let error = commit(&store, &[3], 100, 110).error.unwrap();
    assert!(!error.retryable.is_empty());
    assert_eq!(store.lens(), [0, 1, 0]);
}

#[test]
fn TestCommitConflictRepeat4B() {
    let store = Store::new();
    prewrite(&store, 100, vec![put(3, 42)]);
    for _ in 0..2 {
        assert_committed(commit(&store, &[3], 100, 110), 110);
    }
    assert_eq!(store.lens(), [0, 0, 1]);
}

/// Here TinyKV and TiKV disagree: TinyKV answers without an error though nothing was committed. A
/// client would believe that its transaction had committed; TiKV answers `TxnLockNotFound`, a
/// retryable error, and so does Flotilla.
#[test]
fn TestCommitMissingPrewrite4B() {
    let store = Store::new();
    let error = commit(&store, &[3], 100, 110).error.unwrap();
    assert!(!error.retryable.is_empty());
    assert_eq!(store.lens(), [0, 0, 0]);
}
