//! Invalid transactional requests get a final error in the field that the published client reads.
//! The crate `txn` tests every field and limit.

use super::*;

/// The reason of a final error, which no client retries.
fn reason(error: Option<&KeyError>) -> &str {
    let error = error.expect("refused");
    assert!(error.locked.is_none() && error.retryable.is_empty(), "{error:?}");
    &error.abort
}

macro_rules! assert_rejected {
    ($store:ident.$method:ident($request:expr), $field:literal) => {{
        let response = $store.service.$method(Request::new($request)).await.unwrap().into_inner();
        assert_eq!(response.region_error, None);
        let words = reason(assert_rejected!(@error response, $method)).to_owned();
        assert!(words.starts_with(concat!($field, ": ")), "{words}");
    }};
    (@error $response:ident, kv_prewrite) => { $response.errors.first() };
    (@error $response:ident, kv_pessimistic_lock) => { $response.errors.first() };
    (@error $response:ident, kv_pessimistic_rollback) => { $response.errors.first() };
    (@error $response:ident, kv_scan) => { $response.pairs[0].error.as_deref() };
    (@error $response:ident, kv_batch_get) => { $response.pairs[0].error.as_deref() };
    (@error $response:ident, $method:ident) => { $response.error.as_ref() };
}

#[tokio::test]
async fn every_request_type_reports_invalid_fields() {
    let store = Store::new();
    let unknown = Mutation { op: 77, key: bytes("a"), ..Default::default() };
    assert_rejected!(store.kv_prewrite(prewrite(at(5), vec![unknown.clone()])), "mutations.op");
    let lock = PessimisticLockRequest { mutations: vec![unknown], ..lock_request(at(5), "a", 0) };
    assert_rejected!(store.kv_pessimistic_lock(lock), "mutations.op");
    let keys = keys(&["a"]);
    let rollback = PessimisticRollbackRequest { keys: keys.clone(), ..Default::default() };
    assert_rejected!(store.kv_pessimistic_rollback(rollback), "start_version");
    assert_rejected!(store.kv_commit(commit(at(5), at(5), &["a"])), "commit_version");
    let rollback = BatchRollbackRequest { keys: keys.clone(), ..Default::default() };
    assert_rejected!(store.kv_batch_rollback(rollback), "start_version");
    let resolve = ResolveLockRequest { commit_version: at(1), ..Default::default() };
    assert_rejected!(store.kv_resolve_lock(resolve), "start_version");
    assert_rejected!(store.kv_txn_heart_beat(TxnHeartBeatRequest::default()), "primary_lock");
    assert_rejected!(store.kv_check_txn_status(CheckTxnStatusRequest::default()), "lock_ts");
    let check = CheckSecondaryLocksRequest { keys, ..Default::default() };
    assert_rejected!(store.kv_check_secondary_locks(check), "start_version");
    let context = Some(Context { isolation_level: 9, ..Context::default() });
    let get = GetRequest { context: context.clone(), ..Default::default() };
    assert_rejected!(store.kv_get(get), "context.isolation_level");
    let get = BatchGetRequest { context, version: 5, ..Default::default() };
    assert_rejected!(store.kv_batch_get(get), "context.isolation_level");
    let scan = ScanRequest { sample_step: 2, version: 5, ..Default::default() };
    assert_rejected!(store.kv_scan(scan), "sample_step");
    assert_eq!(store.counters.requests_refused.get(), 12);
    assert_eq!(store.counters.txn_commands.get(), 0, "no command was started");
}

#[tokio::test]
async fn an_unknown_api_version_is_rejected() {
    let store = Store::new();
    let context = Some(Context { api_version: 9, ..Context::default() });
    let request = CommitRequest { context, ..commit(at(5), at(6), &["a"]) };
    let words = "context.api_version 9 is unknown: it is one of 0 (V1), 1 (V1TTL), 2 (V2)";
    assert_eq!(reason(store.commit(request).await.error.as_ref()), words);
}

#[tokio::test]
async fn timestamps_from_the_far_future_do_not_raise_commit_timestamps() {
    let store = Store::new();
    let far = u64::MAX - 1;
    let check = CheckTxnStatusRequest {
        primary_key: bytes("a"),
        lock_ts: at(5),
        current_ts: far,
        ..Default::default()
    };
    assert_rejected!(store.kv_check_txn_status(check), "timestamp");
    let get = GetRequest { key: bytes("a"), version: far, ..Default::default() };
    assert_rejected!(store.kv_get(get), "timestamp");
    let lock = PessimisticLockRequest { for_update_ts: far, ..lock_request(at(5), "a", 0) };
    assert_rejected!(store.kv_pessimistic_lock(lock), "timestamp");
    let mut request = prewrite(at(5), vec![put("a", "1")]);
    request.try_one_pc = true;
    let response = store.prewrite(request).await;
    assert!(response.one_pc_commit_ts > at(5) && response.one_pc_commit_ts < far, "{response:?}");
}
