//! Transactional reads of many rows: complete for the clients of TiKV, whatever their size.

use proto::limits::KEY_BYTES_MAX;

use super::*;

const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

/// A store with seven values of 2 MiB, and an absent key between them.
async fn large_store() -> Store {
    let store = Store::with_long_reads();
    let value = "x".repeat(2 << 20);
    for (index, name) in NAMES.into_iter().enumerate() {
        let start = at(10 * (index as u64 + 1));
        store.write(start, start + 1, &[(name, &value)]).await;
    }
    store
}

fn names(pairs: Vec<KvPair>) -> String {
    rows(pairs).into_iter().map(|(key, value)| key + &value[..value.len().min(1)]).collect()
}

#[tokio::test]
async fn scans_return_every_row() {
    let store = large_store().await;
    let scan = async |request: ScanRequest| {
        let response = store.service.kv_scan(Request::new(request)).await.unwrap().into_inner();
        assert_eq!((response.region_error, response.error), (None, None));
        names(response.pairs)
    };
    let all = ScanRequest { version: at(99), limit: u32::MAX, ..Default::default() };
    assert_eq!(scan(all.clone()).await, "axbxcxdxexfxgx");
    assert_eq!(scan(ScanRequest { limit: 5, ..all.clone() }).await, "axbxcxdxex");
    assert_eq!(scan(ScanRequest { limit: 3, ..all.clone() }).await, "axbxcx");
    assert_eq!(scan(ScanRequest { reverse: true, ..all.clone() }).await, "gxfxexdxcxbxax");
    let end_key = Bytes::from(vec![0xff; KEY_BYTES_MAX + 1]);
    let start_key = bytes("d");
    assert_eq!(scan(ScanRequest { start_key, end_key, ..all }).await, "dxexfxgx");
}

#[tokio::test]
async fn batched_gets_return_every_value_in_order() {
    let store = large_store().await;
    let keys = keys(&["g", "x", "a", "b", "a", "x", "c", "d", "a", "e"]);
    let request = BatchGetRequest { keys, version: at(99), ..Default::default() };
    let response = store.service.kv_batch_get(Request::new(request)).await.unwrap().into_inner();
    assert_eq!(names(response.pairs), "gxaxbxaxcxdxaxex");
}

#[tokio::test]
async fn our_own_client_gets_pages() {
    let store = large_store().await;
    let scan = ScanRequest { version: at(99), limit: 7, ..Default::default() };
    let page = store.service.kv_scan(own_call(scan)).await.unwrap().into_inner();
    assert_eq!(names(page.pairs), "ax");
    let get = BatchGetRequest { keys: keys(&["a", "b"]), version: at(99), ..Default::default() };
    let refused = store.service.kv_batch_get(own_call(get)).await.unwrap().into_inner();
    assert!(refused.error.unwrap().abort.contains("REPLY_BYTES_MAX"));
}

#[tokio::test]
async fn values_beyond_the_limit_of_a_caller_are_not_sent() {
    let store = Store::new();
    store.write(at(10), at(11), &[("a", "12345"), ("b", "12345")]).await;
    for (value_bytes_max, expected) in [(4, [false; 2]), (9, [true, false]), (10, [true; 2])] {
        let context = Some(Context { value_bytes_max, ..Default::default() });
        let version = at(99);
        let get =
            GetRequest { context: context.clone(), key: bytes("a"), version, ..Default::default() };
        let one = store.service.kv_get(own_call(get)).await.unwrap().into_inner();
        let get =
            BatchGetRequest { context, keys: keys(&["a", "b"]), version, ..Default::default() };
        let both = store.service.kv_batch_get(own_call(get)).await.unwrap().into_inner();
        assert_eq!([one.error.is_none(), both.error.is_none()], expected);
        for refusal in one.error.iter().chain(&both.error) {
            assert_eq!(refusal.abort_cause(), proto::errorpb::Cause::ReplyTooLarge);
        }
    }
}

#[tokio::test]
async fn lock_scans_take_any_limit() {
    let store = Store::new();
    let mutations = (0..11_000).map(|number| put(&format!("k{number:05}"), "v")).collect();
    store.prewrite(prewrite(at(5), mutations)).await;
    for (limit, expected) in [(65_536, 11_000), (0, 11_000), (10_500, 10_500), (3, 3)] {
        let scan = ScanLockRequest { max_version: at(9), limit, ..Default::default() };
        let found = store.service.kv_scan_lock(Request::new(scan)).await.unwrap().into_inner();
        assert_eq!((found.error, found.locks.len()), (None, expected), "limit {limit}");
    }
}

/// Go's client sends no keys to release the pessimistic locks of an ended transaction.
#[tokio::test]
async fn a_pessimistic_rollback_without_keys_releases_the_whole_region() {
    releases_the_whole_region(Store::new()).await;
    releases_the_whole_region(Store::with_long_reads()).await;
}

async fn releases_the_whole_region(store: Store) {
    for (start, name) in [(5, "a"), (5, "b"), (6, "c")] {
        let response = store.lock(lock_request(at(start), name, -1)).await;
        assert_eq!((response.region_error, response.errors.len()), (None, 0));
    }
    store.prewrite(prewrite(at(7), vec![put("d", "v")])).await;
    let release = async |start_version, for_update_ts| {
        let request =
            PessimisticRollbackRequest { start_version, for_update_ts, ..Default::default() };
        let response = store.service.kv_pessimistic_rollback(Request::new(request)).await.unwrap();
        assert_eq!(response.into_inner(), PessimisticRollbackResponse::default());
        let scan = ScanLockRequest { max_version: u64::MAX, ..Default::default() };
        let locks =
            store.service.kv_scan_lock(Request::new(scan)).await.unwrap().into_inner().locks;
        locks.iter().map(|lock| text(&lock.key)).collect::<String>()
    };
    assert_eq!(release(at(5), at(4)).await, "abcd", "the locks are newer");
    assert_eq!(release(at(5), u64::MAX).await, "cd");
    assert_eq!(release(at(7), u64::MAX).await, "cd", "a prewritten lock stays");
}
