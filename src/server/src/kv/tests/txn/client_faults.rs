//! Faulty requests and crashed clients: no such request changes data, and no lock remains for long.

use engine::Engine;
use proto::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::*;
use crate::wall_clock::unix_now;

impl Store {
    async fn locks(&self) -> Vec<LockInfo> {
        let request = ScanLockRequest { max_version: u64::MAX, limit: 9, ..Default::default() };
        self.service.kv_scan_lock(Request::new(request)).await.unwrap().into_inner().locks
    }

    /// Checks that the prewrite fails with this reason and leaves no lock.
    async fn rejects(&self, request: PrewriteRequest, reason: &str) {
        let response = self.prewrite(request).await;
        let [error] = &response.errors[..] else { panic!("{reason}: {response:?}") };
        assert!(error.abort.starts_with(reason), "{error:?} does not say {reason:?}");
        assert_eq!((response.region_error, self.locks().await), (None, Vec::new()), "{reason}");
    }
}

fn valid_request() -> PrewriteRequest {
    prewrite(at(5), vec![put("a", "1")])
}

#[tokio::test]
async fn a_prewrite_without_a_primary_is_rejected() {
    let request = PrewriteRequest { primary_lock: Bytes::new(), ..valid_request() };
    Store::new().rejects(request, "primary_lock: empty").await;
}

#[tokio::test]
async fn empty_and_oversized_keys_are_rejected() {
    let store = Store::new();
    let with = |key: Bytes| {
        let good = put("b", "2");
        PrewriteRequest {
            mutations: vec![good.clone(), Mutation { key, ..good }],
            ..valid_request()
        }
    };
    store.rejects(with(Bytes::new()), "mutations.key: empty").await;
    store.rejects(with(vec![0; KEY_BYTES_MAX + 1].into()), "mutations.key: 8193 bytes").await;
}

#[tokio::test]
async fn an_oversized_prewrite_is_rejected() {
    let store = Store::new();
    let large = Mutation { value: vec![0; VALUE_BYTES_MAX].into(), ..put("a", "") };
    let other = Mutation { key: bytes("b"), ..large.clone() };
    let request = PrewriteRequest { mutations: vec![large, other], ..valid_request() };
    store.rejects(request, "mutations: 12582914 bytes").await;
    let request = PrewriteRequest { mutations: vec![put("a", "1"); 131_073], ..valid_request() };
    store.rejects(request, "mutations: 131073").await;
}

#[tokio::test]
async fn an_unknown_mutation_type_is_rejected() {
    let unknown = Mutation { op: 77, ..put("a", "1") };
    let request = PrewriteRequest { mutations: vec![unknown], ..valid_request() };
    Store::new().rejects(request, "mutations.op: unknown: 77").await;
}

#[tokio::test]
async fn an_unsupported_flag_is_rejected() {
    let request = PrewriteRequest { skip_constraint_check: true, ..valid_request() };
    Store::new().rejects(request, "skip_constraint_check: not served").await;
}

#[tokio::test]
async fn a_start_timestamp_from_the_far_future_is_rejected() {
    let request = PrewriteRequest { start_version: u64::MAX - 1, ..valid_request() };
    Store::new().rejects(request, "timestamp: ").await;
}

/// A client whose clock is in another time zone.
#[tokio::test]
async fn timestamps_from_the_future_change_nothing() {
    let store = Store::new();
    store.write(at(1), at(2), &[("a", "1")]).await;
    let now = unix_now().0;
    let ahead = (now + 5 * 60 * 60 * 1000) << 18;
    let error = store.read("a", ahead).await.error.unwrap().abort;
    assert!(error.starts_with(&format!("timestamp: version {ahead} is ")), "{error}");
    store.rejects(prewrite(ahead, vec![put("a", "2")]), "timestamp: start_version").await;
    let request = PrewriteRequest { min_commit_ts: ahead, ..valid_request() };
    store.rejects(request, "timestamp: min_commit_ts").await;
    let request = PessimisticLockRequest { for_update_ts: ahead, ..lock_request(at(5), "a", 0) };
    let error = store.lock(request).await.errors.remove(0).abort;
    assert!(error.starts_with("timestamp: for_update_ts"), "{error}");
    store.prewrite(valid_request()).await;
    let error = store.commit(commit(at(5), ahead, &["a"])).await.error.unwrap().abort;
    assert!(error.starts_with("timestamp: commit_version"), "{error}");
    store.commit(commit(at(5), at(6), &["a"])).await;
    assert_eq!(store.value("a", u64::MAX).await.as_deref(), Some("1"), "the newest version");
    let one_phase = PrewriteRequest { try_one_pc: true, ..prewrite(at(9), vec![put("b", "1")]) };
    let committed = store.prewrite(one_phase).await.one_pc_commit_ts;
    assert!(0 < committed && committed < ahead, "no request has raised the next commit timestamp");
}

#[tokio::test]
async fn a_missing_value_is_an_error_for_its_key_only() {
    let store = Store::new();
    store.write(at(1), at(2), &[("a", &"v".repeat(300)), ("b", "1")]).await;
    let mut damage = engine::WriteBatch::new();
    damage.delete(engine::Cf::Default, ::txn::Key::from_user(b"a").at(at(1).into()));
    store.engine.write(&damage).unwrap();
    let error = store.read("a", at(3)).await.error.unwrap();
    assert!(error.abort.contains("key a"), "{error:?}");
    assert_eq!(store.counters.corrupt_keys.get(), 1);
    let scan = ScanRequest { version: at(3), limit: 9, ..Default::default() };
    let found = store.service.kv_scan(Request::new(scan)).await.unwrap().into_inner().pairs;
    assert_eq!((found.len(), found[0].error.is_some(), found[1].error.is_some()), (2, true, false));
    assert_eq!(store.counters.corrupt_keys.get(), 2);
    assert_eq!(store.value("b", at(3)).await.as_deref(), Some("1"), "the store goes on");
    store.write(at(4), at(5), &[("a", "2")]).await;
    assert_eq!(store.value("a", at(6)).await.as_deref(), Some("2"));
}

#[tokio::test]
async fn a_lock_with_a_damaged_key_is_reported_by_a_rollback_of_the_region() {
    let store = Store::new();
    store.lock(lock_request(at(5), "a", -1)).await;
    let key = ::txn::Key::from_user(b"a");
    let lock = store.engine.get(engine::Cf::Lock, key.encoded()).unwrap().unwrap();
    let mut damage = engine::WriteBatch::new();
    damage.put(engine::Cf::Lock, bytes("damaged"), lock);
    store.engine.write(&damage).unwrap();
    let request = PessimisticRollbackRequest {
        start_version: at(5),
        for_update_ts: u64::MAX,
        ..Default::default()
    };
    let call = Request::new(request);
    let response = store.service.kv_pessimistic_rollback(call).await.unwrap().into_inner();
    assert_eq!((response.region_error, response.errors.len()), (None, 1));
    assert_eq!(store.counters.corrupt_keys.get(), 1);
}

#[tokio::test]
async fn a_commit_timestamp_must_exceed_the_start_timestamp() {
    let store = Store::new();
    store.prewrite(valid_request()).await;
    for commit_version in [0, at(4), at(5)] {
        let error = store.commit(commit(at(5), commit_version, &["a"])).await.error;
        assert!(error.is_some_and(|error| error.abort.starts_with("commit_version: ")));
    }
    assert_eq!(store.locks().await.len(), 1, "it may still be committed");
    assert_eq!(store.commit(commit(at(5), at(6), &["a"])).await.error, None);
}

#[tokio::test]
async fn the_last_mutation_of_a_key_wins() {
    let store = Store::new();
    let removed = Mutation { op: Op::Del as i32, ..put("b", "") };
    let mutations = vec![put("a", "1"), put("b", "1"), put("a", "2"), removed];
    store.prewrite(prewrite(at(5), mutations)).await;
    store.commit(commit(at(5), at(6), &["a", "b", "a"])).await;
    assert_eq!(store.value("a", at(7)).await.as_deref(), Some("2"));
    assert_eq!(store.value("b", at(7)).await, None);
}

/// Once the locks have expired, the next reader checks the primary's status and resolves the locks:
/// all keys are committed or none.
#[tokio::test]
async fn locks_of_a_crashed_client_are_resolved_from_the_primary() {
    for committed in [false, true] {
        let store = Store::new();
        store.write(at(1), at(2), &[("a", "old"), ("b", "old")]).await;
        store.prewrite(prewrite(at(5), vec![put("a", "new"), put("b", "new")])).await;
        if committed {
            store.commit(commit(at(5), at(6), &["a"])).await;
        }
        let now = at(5 + 3_001);
        let lock = store.read("b", now).await.error.and_then(|error| error.locked).unwrap();
        let request = CheckTxnStatusRequest {
            primary_key: lock.primary_lock,
            lock_ts: lock.lock_version,
            caller_start_ts: now,
            current_ts: now,
            ..Default::default()
        };
        let status = store.service.kv_check_txn_status(Request::new(request)).await.unwrap();
        let status = status.into_inner();
        assert_eq!((status.lock_ttl, status.lock_info), (0, None), "the transaction has ended");
        let start_version = lock.lock_version;
        let commit_version = status.commit_version;
        let request = ResolveLockRequest { start_version, commit_version, ..Default::default() };
        let resolved = store.service.kv_resolve_lock(Request::new(request)).await.unwrap();
        assert_eq!(resolved.into_inner(), ResolveLockResponse::default());
        let value = if committed { "new" } else { "old" };
        for key in ["a", "b"] {
            assert_eq!(store.value(key, now).await.as_deref(), Some(value), "{key}, {committed}");
        }
        assert_eq!(store.locks().await, Vec::new());
        let late = store.commit(commit(at(5), now, &["a", "b"])).await;
        assert_eq!(late.error.is_none(), committed, "a late commit cannot change the outcome");
    }
}

/// A region with such a record or boundary could get no new replica.
#[tokio::test]
async fn nothing_is_stored_that_a_snapshot_would_refuse() {
    let store = Store::new();
    let long = Bytes::from(vec![b'k'; 20_000]);
    let check = CheckTxnStatusRequest {
        primary_key: long.clone(),
        lock_ts: at(1),
        rollback_if_not_exist: true,
        ..Default::default()
    };
    let cleanup = CleanupRequest { key: long.clone(), start_version: at(1), ..Default::default() };
    store.service.kv_cleanup(Request::new(cleanup)).await.unwrap();
    for _ in 0..2 {
        let status = store.service.kv_check_txn_status(Request::new(check.clone())).await.unwrap();
        assert_eq!(status.into_inner().action(), Action::LockNotExistRollback, "it has no record");
    }
    let secondaries = vec![long.slice(..7000); 1000];
    let request = PrewriteRequest {
        use_async_commit: true,
        secondaries,
        ..prewrite(at(2), vec![put("a", "")])
    };
    assert!(store.prewrite(request).await.errors[0].abort.contains("secondaries"));
    let split = SplitRegionRequest { split_keys: vec![long], ..Default::default() };
    let refused = store.service.split_region(Request::new(split)).await.unwrap();
    assert!(format!("{refused:?}").contains("KEY_BYTES_MAX"), "{refused:?}");
}
