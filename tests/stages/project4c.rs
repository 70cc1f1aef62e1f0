//! Stage 4c: rollback, status checks, resolving, scans. TinyKV's scenarios by name, as gRPC
//! requests.
#![expect(non_snake_case, reason = "TinyKV's names")]

use crate::project4::{Store, b};
use proto::kvrpcpb::{
    Action, BatchRollbackRequest, BatchRollbackResponse, CheckTxnStatusRequest,
    CheckTxnStatusResponse, ResolveLockRequest, ResolveLockResponse, ScanRequest,
};
use txn::TimeStamp;
use txn::record::WriteKind;

fn rollback(store: &Store, keys: &[u8], start_version: u64) -> BatchRollbackResponse {
    let keys = keys.iter().map(|key| b(&[*key])).collect();
    store.run(BatchRollbackRequest { keys, start_version, ..BatchRollbackRequest::default() })
}

#[track_caller]
fn assert_rolled_back(store: &Store, key: u8, start_ts: u64) {
    let record = store.write(&[key], start_ts).unwrap();
    assert_eq!((record.kind, record.start_ts), (WriteKind::Rollback, start_ts.into()));
}

#[test]
fn TestEmptyRollback4C() {
    let store = Store::new();
    assert_eq!(rollback(&store, &[], 100), BatchRollbackResponse::default());
    assert_eq!(store.lens(), [0, 0, 0]);
}

#[test]
fn TestRollback4C() {
    let store = Store::new();
    store.locked(&[3], &[1], 100, 1000);
    assert_eq!(rollback(&store, &[3], 100), BatchRollbackResponse::default());
    assert_eq!(store.lens(), [0, 0, 1]);
    assert_rolled_back(&store, 3, 100);
}

#[test]
fn TestRollbackDuplicateKeys4C() {
    let store = Store::new();
    store.locked(&[3], &[1], 100, 1000);
    store.locked(&[15], &[1], 100, 1000);
    assert_eq!(rollback(&store, &[3, 15, 3], 100), BatchRollbackResponse::default());
    assert_eq!(store.lens(), [0, 0, 2]);
    assert_rolled_back(&store, 3, 100);
    assert_rolled_back(&store, 15, 100);
}

#[test]
fn TestRollbackMissingPrewrite4C() {
    let store = Store::new();
    assert_eq!(rollback(&store, &[3], 100), BatchRollbackResponse::default());
    assert_eq!(store.lens(), [0, 0, 1]);
    assert_rolled_back(&store, 3, 100);
}

#[test]
fn TestRollbackCommitted4C() {
    let store = Store::new();
    store.committed(&[3], &[42], 100, 110);
    assert!(!rollback(&store, &[3], 100).error.unwrap().abort.is_empty());
    assert_eq!(store.lens(), [0, 0, 1]);
    assert_eq!(store.write(&[3], 110).unwrap().kind, WriteKind::Put);
}

#[test]
fn TestRollbackDuplicate4C() {
    let store = Store::new();
    store.rolled_back(&[3], 100);
    assert_eq!(rollback(&store, &[3], 100), BatchRollbackResponse::default());
    assert_eq!(store.lens(), [0, 0, 1]);
}

#[test]
fn TestRollbackOtherTxn4C() {
    let store = Store::new();
    store.locked(&[3], &[1], 80, 1000);
    assert_eq!(rollback(&store, &[3], 100), BatchRollbackResponse::default());
    assert_eq!(store.lock(&[3]).unwrap().start_ts, 80.into());
    assert_eq!(store.lens(), [0, 1, 1]);
    assert_rolled_back(&store, 3, 100);
}

/// A start timestamp with a logical part, and a time some milliseconds after it.
const START: TimeStamp = TimeStamp::compose(20, 5);

fn after(ms: u64) -> u64 {
    TimeStamp::compose(20 + ms, 1).get()
}

fn check(store: &Store, current_ts: u64) -> CheckTxnStatusResponse {
    store.run(CheckTxnStatusRequest {
        primary_key: b(&[3]),
        lock_ts: START.get(),
        current_ts,
        // TinyKV always rolls back what does not exist; in TiKV the caller says so.
        rollback_if_not_exist: true,
        ..CheckTxnStatusRequest::default()
    })
}

fn with_action(action: Action) -> CheckTxnStatusResponse {
    CheckTxnStatusResponse { action: action.into(), ..CheckTxnStatusResponse::default() }
}

#[test]
fn TestCheckTxnStatusTtlExpired4C() {
    let store = Store::new();
    store.locked(&[3], &[3], START.get(), 8);
    assert_eq!(check(&store, after(9)), with_action(Action::TtlExpireRollback));
    assert_eq!(store.lens(), [0, 0, 1]);
    assert_rolled_back(&store, 3, START.get());
}

#[test]
fn TestCheckTxnStatusTtlNotExpired4C() {
    let store = Store::new();
    store.locked(&[3], &[3], START.get(), 8);
    let response = check(&store, after(8));
    assert_eq!(
        (response.action(), response.lock_ttl, response.commit_version),
        (Action::NoAction, 8, 0)
    );
    // TiKV also tells the lock, and the published client relies on it.
    assert_eq!(response.lock_info.unwrap().lock_version, START.get());
    assert_eq!(store.lens(), [0, 1, 0]);
}

#[test]
fn TestCheckTxnStatusRolledBack4C() {
    let store = Store::new();
    store.rolled_back(&[3], START.get());
    store.locked(&[3], &[3], after(1), 8);
    assert_eq!(check(&store, after(100)), with_action(Action::NoAction));
    assert_eq!(store.lens(), [0, 1, 1]);
}

#[test]
fn TestCheckTxnStatusCommitted4C() {
    let store = Store::new();
    store.committed(&[3], &[42], START.get(), after(3));
    let expected =
        CheckTxnStatusResponse { commit_version: after(3), ..with_action(Action::NoAction) };
    assert_eq!(check(&store, after(100)), expected);
    assert_eq!(store.lens(), [0, 0, 1]);
}

#[test]
fn TestCheckTxnStatusNoLockNoWrite4C() {
    let store = Store::new();
    assert_eq!(check(&store, after(1)), with_action(Action::LockNotExistRollback));
    assert_eq!(store.lens(), [0, 0, 1]);
    assert_rolled_back(&store, 3, START.get());
}

fn resolve(store: &Store, commit_version: u64) {
    let request =
        ResolveLockRequest { start_version: 100, commit_version, ..ResolveLockRequest::default() };
    assert_eq!(store.run(request), ResolveLockResponse::default());
}

fn locked_by_two() -> Store {
    let store = Store::new();
    store.locked(&[3], &[1], 100, 1000);
    store.locked(&[7], &[1], 100, 1000);
    store.locked(&[200], &[199], 110, 1000);
    store
}

#[test]
fn TestEmptyResolve4C() {
    let store = Store::new();
    resolve(&store, 0);
    assert_eq!(store.lens(), [0, 0, 0]);
}

#[test]
fn TestResolveCommit4C() {
    let store = locked_by_two();
    resolve(&store, 120);
    assert_eq!(store.lens(), [0, 1, 2]);
    assert_eq!(store.write(&[3], 120).unwrap().kind, WriteKind::Put);
    assert_eq!(store.write(&[7], 120).unwrap().kind, WriteKind::Put);
    assert_eq!(store.lock(&[200]).unwrap().start_ts, 110.into());
}

#[test]
fn TestResolveRollback4C() {
    let store = locked_by_two();
    resolve(&store, 0);
    assert_eq!(store.lens(), [0, 1, 2]);
    assert_rolled_back(&store, 3, 100);
    assert_rolled_back(&store, 7, 100);
    assert_eq!(store.lock(&[200]).unwrap().start_ts, 110.into());
}

#[test]
fn TestResolveCommitWritten4C() {
    let store = Store::new();
    store.committed(&[3], &[42], 100, 120);
    resolve(&store, 120);
    assert_eq!(store.lens(), [0, 0, 1]);
}

#[test]
fn TestResolveRollbackWritten4C() {
    let store = Store::new();
    store.rolled_back(&[3], 100);
    resolve(&store, 0);
    assert_eq!(store.lens(), [0, 0, 1]);
}

fn scan(store: &Store, limit: u32, version: u64) -> Vec<(u8, u8)> {
    let start_key = b(&[1]);
    let response = store.run(ScanRequest { start_key, limit, version, ..ScanRequest::default() });
    assert_eq!(response.error, None);
    response.pairs.iter().map(|pair| (pair.key[0], pair.value[0])).collect()
}

/// Stores eleven keys; the value of each is its key plus ten.
fn eleven() -> Store {
    let store = Store::new();
    for key in 1..=11 {
        store.committed(&[key], &[key + 10], 80, 99);
    }
    store
}

#[test]
fn TestScanEmpty4C() {
    assert_eq!(scan(&Store::new(), 10, 100), []);
}

#[test]
fn TestScanLimitZero4C() {
    assert_eq!(scan(&eleven(), 0, 100), []);
}

#[test]
fn TestScanAll4C() {
    let expected: Vec<_> = (1..=11).map(|key| (key, key + 10)).collect();
    assert_eq!(scan(&eleven(), 10_000, 100), expected);
}

#[test]
fn TestScanLimit4C() {
    let expected: Vec<_> = (1..=6).map(|key| (key, key + 10)).collect();
    assert_eq!(scan(&eleven(), 6, 100), expected);
}

#[test]
fn TestScanDeleted4C() {
    let store = eleven();
    store.deleted(&[4], 100, 105);
    store.committed(&[5], &[77], 100, 110);
    store.rolled_back(&[6], 103);
    let keys = |version| scan(&store, 100, version).iter().map(|pair| pair.0).collect::<Vec<_>>();
    assert_eq!(keys(100), (1..=11).collect::<Vec<_>>());
    assert_eq!(keys(105), [1, 2, 3, 5, 6, 7, 8, 9, 10, 11]);
    assert_eq!(scan(&store, 100, 120)[3], (5, 77));
    // A locked key is a row with an error, and the scan goes on.
    store.locked(&[7], &[7], 115, 1000);
    let start_key = b(&[1]);
    let response =
        store.run(ScanRequest { start_key, limit: 100, version: 120, ..ScanRequest::default() });
    let errors: Vec<_> = response.pairs.iter().filter(|pair| pair.error.is_some()).collect();
    assert_eq!((response.pairs.len(), errors.len(), errors[0].key[0]), (10, 1, 7));
    assert_eq!(errors[0].error.as_ref().unwrap().locked.as_ref().unwrap().lock_version, 115);
}
