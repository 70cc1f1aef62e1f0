//! Two-phase commit, asynchronous commit, one-phase commit, status checks and reads.

use super::*;

#[tokio::test]
async fn a_value_is_visible_from_its_commit_timestamp() {
    let store = Store::new();
    store.write(at(1), at(2), &[("a", "1"), ("b", "2")]).await;
    store.write(at(3), at(4), &[("a", "3")]).await;
    assert_eq!(store.value("a", at(1)).await, None);
    assert_eq!(store.value("a", at(2)).await.as_deref(), Some("1"));
    assert_eq!(store.value("a", at(4)).await.as_deref(), Some("3"));
    assert_eq!(store.value("a", u64::MAX).await.as_deref(), Some("3"));
    assert_eq!(store.value("c", at(9)).await, None);
    assert_eq!(store.get("a").await, None, "raw keys are separate");
}

#[tokio::test]
async fn a_conflicting_lock_is_reported_with_all_that_is_needed_to_resolve_it() {
    let store = Store::new();
    store.prewrite(prewrite(at(5), vec![put("p", "1"), put("q", "2")])).await;
    assert_eq!(store.value("q", at(4)).await, None, "the read is older than the lock");
    let locked = store.read("q", at(6)).await.error.and_then(|error| error.locked).unwrap();
    assert_eq!((text(&locked.key), text(&locked.primary_lock)), ("q".to_owned(), "p".to_owned()));
    assert_eq!((locked.lock_version, locked.lock_ttl), (at(5), 3_000));
    assert_eq!(locked.lock_type(), Op::Put);
    let request = BatchGetRequest { keys: keys(&["p", "x"]), version: at(6), ..Default::default() };
    let pairs = store.service.kv_batch_get(Request::new(request)).await.unwrap().into_inner().pairs;
    let [pair] = &pairs[..] else { panic!("{pairs:?}") };
    assert!(pair.error.as_ref().is_some_and(|error| error.locked.is_some()));
}

#[tokio::test]
async fn scans_respect_bounds_in_both_directions() {
    let store = Store::new();
    store.write(at(1), at(2), &[("a", "1"), ("b", "2"), ("c", "3")]).await;
    let service = &store.service;
    let scan = |request: ScanRequest| async move {
        let request = ScanRequest { version: at(3), ..request };
        let response = service.kv_scan(Request::new(request)).await.unwrap().into_inner();
        assert_eq!((response.region_error, response.error), (None, None));
        rows(response.pairs).into_iter().map(|(key, value)| key + &value).collect::<Vec<_>>()
    };
    let all = ScanRequest { limit: 9, ..Default::default() };
    assert_eq!(scan(all.clone()).await, ["a1", "b2", "c3"]);
    let part = ScanRequest { start_key: bytes("b"), end_key: bytes("c"), ..all.clone() };
    assert_eq!(scan(part.clone()).await, ["b2"]);
    assert_eq!(scan(ScanRequest { limit: 2, key_only: true, ..all.clone() }).await, ["a", "b"]);
    let down = ScanRequest { reverse: true, ..all };
    assert_eq!(scan(down.clone()).await, ["c3", "b2", "a1"]);
    let down = ScanRequest { start_key: bytes("c"), end_key: bytes("a"), ..down };
    assert_eq!(scan(down).await, ["b2", "a1"], "from below the start down to the end");
}

#[tokio::test]
async fn an_async_commit_timestamp_exceeds_every_read_timestamp() {
    let store = Store::new();
    assert_eq!(store.value("a", at(50)).await, None);
    let mut request = prewrite(at(5), vec![put("a", "1"), put("b", "2")]);
    request.use_async_commit = true;
    request.secondaries = keys(&["b"]);
    let response = store.prewrite(request.clone()).await;
    assert!(response.errors.is_empty() && response.min_commit_ts > at(50), "{response:?}");
    assert_eq!(store.prewrite(request).await, response, "a retry gets the same response");
    let locked = store.read("a", response.min_commit_ts).await.error.and_then(|e| e.locked);
    assert!(locked.is_some_and(|lock| lock.use_async_commit && lock.secondaries == keys(&["b"])));
    store.commit(commit(at(5), response.min_commit_ts, &["a", "b"])).await;
    assert_eq!(store.value("b", response.min_commit_ts).await.as_deref(), Some("2"));
}

#[tokio::test]
async fn a_one_phase_commit_leaves_no_lock() {
    let store = Store::new();
    let mut request = prewrite(at(5), vec![put("a", "1")]);
    request.try_one_pc = true;
    let response = store.prewrite(request).await;
    assert!(response.one_pc_commit_ts > at(5), "{response:?}");
    let scan = ScanLockRequest { max_version: u64::MAX, limit: 9, ..Default::default() };
    let locks = store.service.kv_scan_lock(Request::new(scan)).await.unwrap().into_inner();
    assert_eq!(locks, ScanLockResponse::default());
    assert_eq!(store.value("a", response.one_pc_commit_ts).await.as_deref(), Some("1"));
}

#[tokio::test]
async fn failed_prewrites_and_commits_report_the_reason() {
    let store = Store::new();
    store.write(at(5), at(8), &[("a", "1")]).await;
    let late = store.prewrite(prewrite(at(6), vec![put("a", "2")])).await;
    let conflict =
        late.errors[0].conflict.clone().expect("another transaction committed in between");
    assert_eq!((conflict.start_ts, conflict.conflict_commit_ts), (at(6), at(8)));
    let unknown = store.commit(commit(at(7), at(9), &["a"])).await;
    assert!(unknown.error.is_some());
    let request =
        BatchRollbackRequest { start_version: at(7), keys: keys(&["a"]), ..Default::default() };
    let rolled_back = store.service.kv_batch_rollback(Request::new(request)).await.unwrap();
    assert_eq!(rolled_back.into_inner(), BatchRollbackResponse::default());
    let dead = store.prewrite(prewrite(at(7), vec![put("a", "2")])).await;
    assert_eq!(dead.errors.len(), 1, "a rolled back transaction cannot prewrite");
}

#[tokio::test]
async fn check_txn_status_reports_locked_committed_and_rolled_back() {
    let store = Store::new();
    let status = |start: u64, now: u64| {
        let request = CheckTxnStatusRequest {
            primary_key: bytes("a"),
            lock_ts: start,
            caller_start_ts: now,
            current_ts: now,
            rollback_if_not_exist: true,
            verify_is_primary: true,
            ..Default::default()
        };
        let service = &store.service;
        async move {
            let response = service.kv_check_txn_status(Request::new(request)).await;
            response.unwrap().into_inner()
        }
    };
    store.prewrite(prewrite(at(5), vec![put("a", "1"), put("b", "1")])).await;
    let alive = status(at(5), at(6)).await;
    assert_eq!((alive.lock_ttl, alive.commit_version), (3_000, 0));
    let info = alive.lock_info.expect("it is locked");
    assert_eq!((text(&info.key), info.lock_version), ("a".to_owned(), at(5)));
    let heart_beat = TxnHeartBeatRequest {
        primary_lock: bytes("a"),
        start_version: at(5),
        advise_lock_ttl: 9_000,
        ..Default::default()
    };
    let heart_beat_response =
        store.service.kv_txn_heart_beat(Request::new(heart_beat)).await.unwrap();
    assert_eq!(heart_beat_response.into_inner().lock_ttl, 9_000);
    let expired = status(at(5), at(5 + 9_001)).await;
    assert_eq!(expired.action(), Action::TtlExpireRollback);
    let zeros = (expired.lock_ttl, expired.commit_version, expired.lock_info);
    assert_eq!(zeros, (0, 0, None));
    let absent = status(at(3), at(4)).await;
    assert_eq!((absent.action(), absent.error), (Action::LockNotExistRollback, None));
    store.write(at(20_000), at(20_001), &[("a", "2")]).await;
    let committed = status(at(20_000), at(20_002)).await;
    assert_eq!((committed.commit_version, committed.lock_ttl), (at(20_001), 0));
    assert_eq!(committed.lock_info, None);
}

#[tokio::test]
async fn cleanup_rolls_back_only_what_cannot_have_committed() {
    let store = Store::new();
    let cleanup = async |key: &str, start_version| {
        let request = CleanupRequest { key: bytes(key), start_version, ..Default::default() };
        store.service.kv_cleanup(Request::new(request)).await.unwrap().into_inner()
    };
    store.write(at(1), at(2), &[("a", "1")]).await;
    assert_eq!(cleanup("a", at(1)).await.commit_version, at(2));
    store.prewrite(prewrite(at(3), vec![put("a", "2")])).await;
    assert_eq!(cleanup("a", at(3)).await, CleanupResponse::default());
    assert_eq!(store.value("a", at(4)).await.as_deref(), Some("1"));
    let request =
        PrewriteRequest { use_async_commit: true, ..prewrite(at(5), vec![put("b", "1")]) };
    assert!(store.prewrite(request).await.min_commit_ts > 0);
    assert!(cleanup("b", at(5)).await.error.is_some_and(|error| error.locked.is_some()));
}

#[tokio::test]
async fn resolving_an_empty_list_of_transactions_does_nothing() {
    let store = Store::new();
    store.prewrite(prewrite(at(1), vec![put("a", "1")])).await;
    let resolved = store.service.kv_resolve_lock(Request::new(ResolveLockRequest::default())).await;
    assert_eq!(resolved.unwrap().into_inner(), ResolveLockResponse::default());
    assert_eq!(store.commit(commit(at(1), at(2), &["a"])).await.error, None);
}

#[tokio::test]
async fn all_locks_of_a_transaction_are_resolved_at_once() {
    let store = Store::new();
    let names: Vec<_> = (0..600).map(|number| format!("k{number:03}")).collect();
    let mutations = names.iter().map(|name| put(name, "v")).collect();
    store.prewrite(prewrite(at(5), mutations)).await;
    store.prewrite(prewrite(at(6), vec![put("other", "v")])).await;
    let request =
        ResolveLockRequest { start_version: at(5), commit_version: at(7), ..Default::default() };
    let resolved = store.service.kv_resolve_lock(Request::new(request)).await.unwrap();
    assert_eq!(resolved.into_inner(), ResolveLockResponse::default());
    let scan = ScanLockRequest { max_version: at(9), limit: 1_000, ..Default::default() };
    let left = store.service.kv_scan_lock(Request::new(scan)).await.unwrap().into_inner().locks;
    assert_eq!(left.iter().map(|lock| text(&lock.key)).collect::<Vec<_>>(), ["other"]);
    assert_eq!(store.value("k599", at(7)).await.as_deref(), Some("v"));
    assert!(store.counters.txn_hops.get() > 0, "batches after the first run on the worker");
}

#[tokio::test]
async fn check_secondary_locks_reports_missing_locks() {
    let store = Store::new();
    let mut request = prewrite(at(5), vec![put("a", "1"), put("b", "1")]);
    request.use_async_commit = true;
    request.secondaries = keys(&["b"]);
    store.prewrite(request).await;
    let check = |names: &[&str]| {
        let keys = keys(names);
        let request =
            CheckSecondaryLocksRequest { keys, start_version: at(5), ..Default::default() };
        let service = &store.service;
        async move {
            let response = service.kv_check_secondary_locks(Request::new(request)).await;
            response.unwrap().into_inner()
        }
    };
    assert_eq!(check(&["a", "b"]).await.locks.len(), 2);
    let missing = check(&["b", "c"]).await;
    assert_eq!((missing.locks.len(), missing.commit_ts), (0, 0), "c is not locked");
}

#[tokio::test]
async fn gets_return_the_commit_timestamp_if_the_request_needs_it() {
    let store = Store::new();
    store.write(at(1), at(2), &[("a", "1"), ("b", &"v".repeat(300))]).await;
    let lock = Mutation { op: Op::Lock as i32, key: bytes("a"), ..Default::default() };
    store.prewrite(prewrite(at(3), vec![lock])).await;
    store.commit(commit(at(3), at(4), &["a"])).await;
    for (need_commit_ts, commit_ts) in [(true, at(2)), (false, 0)] {
        for (name, commit_ts) in [("a", commit_ts), ("b", commit_ts), ("absent", 0)] {
            let key = bytes(name);
            let version = at(9);
            let get = GetRequest { key, version, need_commit_ts, ..Default::default() };
            let found = store.service.kv_get(Request::new(get)).await.unwrap().into_inner();
            assert_eq!((found.error, found.commit_ts), (None, commit_ts), "{name}");
        }
        let keys = keys(&["a", "absent", "b"]);
        let version = at(9);
        let get = BatchGetRequest { keys, version, need_commit_ts, ..Default::default() };
        let found = store.service.kv_batch_get(Request::new(get)).await.unwrap().into_inner();
        let found: Vec<_> = found.pairs.iter().map(|pair| pair.commit_ts).collect();
        assert_eq!(found, [commit_ts; 2]);
    }
}

/// Java's client divides a transaction by size only, into at most 32768 keys.
#[tokio::test]
async fn a_request_may_have_many_short_keys() {
    let store = Store::new();
    let names: Vec<_> = (0..32_768).map(|number| format!("key{number}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let rows: Vec<_> = names.iter().map(|name| (*name, "v")).collect();
    store.write(at(1), at(2), &rows).await;
    assert_eq!(store.value(names[32_767], at(3)).await.as_deref(), Some("v"));
    let request =
        BatchRollbackRequest { start_version: at(4), keys: keys(&names), ..Default::default() };
    let rolled_back = store.service.kv_batch_rollback(Request::new(request)).await.unwrap();
    assert_eq!(rolled_back.into_inner(), BatchRollbackResponse::default());
}

/// JuiceFS repeats a transaction only if the text contains TiKV's name of the error.
#[tokio::test]
async fn a_commit_without_its_lock_is_named_as_in_tikv() {
    let store = Store::new();
    let error = store.commit(commit(at(1), at(2), &["a"])).await.error.unwrap();
    assert!(error.retryable.starts_with("TxnLockNotFound: "), "{}", error.retryable);
}
