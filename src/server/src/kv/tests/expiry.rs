//! TTLs, compare-and-swap and checksums.

use super::*;

impl Store {
    async fn put_for(&self, key: &str, value: &str, ttl: u64) {
        let key = bytes(key);
        let value = bytes(value);
        let request = RawPutRequest { key, value, ttl, ..Default::default() };
        let response = self.service.raw_put(Request::new(request)).await.unwrap().into_inner();
        assert_eq!(response, RawPutResponse::default());
    }

    /// The remaining seconds, 0 without a TTL; `None` if the key is absent.
    async fn ttl(&self, key: &str) -> Option<u64> {
        let request = RawGetKeyTtlRequest { key: bytes(key), ..Default::default() };
        let found = self.service.raw_get_key_ttl(Request::new(request)).await.unwrap().into_inner();
        assert_eq!((found.region_error, found.error), (None, String::new()));
        (!found.not_found).then_some(found.ttl)
    }

    /// Whether the value was swapped, and the previous value.
    async fn swap(
        &self,
        key: &str,
        expected: Option<&str>,
        value: &str,
        ttl: u64,
    ) -> (bool, Option<String>) {
        let request = RawCasRequest {
            key: bytes(key),
            value: bytes(value),
            previous_not_exist: expected.is_none(),
            previous_value: bytes(expected.unwrap_or_default()),
            ttl,
            ..Default::default()
        };
        let answer = self.service.raw_compare_and_swap(Request::new(request)).await.unwrap();
        let answer = answer.into_inner();
        assert_eq!((answer.region_error, answer.error), (None, String::new()));
        (answer.succeed, (!answer.previous_not_exist).then(|| text(&answer.previous_value)))
    }

    async fn checksum(&self, ranges: &[(&str, &str)]) -> (u64, u64, u64) {
        let range =
            |(start, end): &(&str, &str)| KeyRange { start_key: bytes(start), end_key: bytes(end) };
        let ranges = ranges.iter().map(range).collect();
        let request = RawChecksumRequest { ranges, ..Default::default() };
        let sum = self.service.raw_checksum(Request::new(request)).await.unwrap().into_inner();
        assert_eq!((sum.region_error, sum.error), (None, String::new()));
        (sum.checksum, sum.total_kvs, sum.total_bytes)
    }
}

#[tokio::test]
async fn a_value_is_visible_until_its_ttl_expires() {
    let store = Store::new();
    store.put_for("k", "v", 10).await;
    assert_eq!((store.get("k").await.as_deref(), store.ttl("k").await), (Some("v"), Some(10)));
    advance(9_001);
    assert_eq!((store.get("k").await.as_deref(), store.ttl("k").await), (Some("v"), Some(1)));
    advance(998);
    assert_eq!(store.get("k").await.as_deref(), Some("v"), "a millisecond before it expires");
    advance(1);
    assert_eq!((store.get("k").await, store.ttl("k").await), (None, None));
}

#[tokio::test]
async fn a_later_put_replaces_the_ttl() {
    let store = Store::new();
    store.put_for("k", "v", 10).await;
    store.put("k", "w").await;
    assert_eq!(store.ttl("k").await, Some(0), "a put without one clears it");
    store.put_for("k", "x", 20).await;
    assert_eq!(store.ttl("k").await, Some(20));
    advance(20_000);
    store.put("k", "y").await;
    assert_eq!((store.get("k").await.as_deref(), store.ttl("k").await), (Some("y"), Some(0)));
}

#[tokio::test]
async fn batch_puts_take_one_ttl_per_pair_or_one_for_all() {
    let store = Store::new();
    let put = async |ttls: Vec<u64>| {
        let pairs = pairs(&[("a", "1"), ("b", "2"), ("c", "3")]);
        let request = RawBatchPutRequest { pairs, ttls, ..Default::default() };
        store.service.raw_batch_put(Request::new(request)).await.unwrap();
        [store.ttl("a").await, store.ttl("b").await, store.ttl("c").await]
    };
    assert_eq!(put(vec![5, 0, 7]).await, [Some(5), Some(0), Some(7)]);
    assert_eq!(put(vec![9]).await, [Some(9); 3]);
    assert_eq!(put(vec![]).await, [Some(0); 3]);
    assert_eq!(put(vec![5, 0, 7]).await, [Some(5), Some(0), Some(7)]);
    advance(5_000);
    let keys = ["a", "b", "c"].map(bytes).to_vec();
    let request = RawBatchGetRequest { keys, ..Default::default() };
    let found = store.service.raw_batch_get(Request::new(request)).await.unwrap().into_inner();
    assert_eq!(rows(found.pairs), owned(&[("b", "2"), ("c", "3")]));
}

#[tokio::test]
async fn scans_skip_expired_values_and_do_not_count_them() {
    let store = Store::new();
    for (key, ttl) in [("a", 0), ("b", 5), ("c", 9), ("d", 5), ("e", 0)] {
        store.put_for(key, key, ttl).await;
    }
    advance(5_000);
    let scan = RawScanRequest { limit: 2, ..Default::default() };
    assert_eq!(store.scan(scan.clone()).await, owned(&[("a", "a"), ("c", "c")]));
    let down = RawScanRequest { reverse: true, ..scan.clone() };
    assert_eq!(store.scan(down).await, owned(&[("e", "e"), ("c", "c")]));
    let keys = RawScanRequest { key_only: true, limit: 9, ..scan };
    assert_eq!(store.scan(keys).await, owned(&[("a", ""), ("c", ""), ("e", "")]));
}

#[tokio::test]
async fn a_value_that_looks_like_an_encoded_one_is_returned_unchanged() {
    let store = Store::new();
    let stored = raftstore::raw_value::encode(bytes("v"), Some(UnixMs(1)));
    let key = bytes("k");
    let value = stored;
    let request = RawPutRequest { key, value: value.clone(), ..Default::default() };
    store.service.raw_put(Request::new(request)).await.unwrap();
    let request = RawGetRequest { key: bytes("k"), ..Default::default() };
    let response = store.service.raw_get(Request::new(request)).await.unwrap().into_inner();
    assert_eq!(response.value, value);
    assert_eq!(store.ttl("k").await, Some(0));
}

#[tokio::test]
async fn compare_and_swap_returns_the_previous_value() {
    let store = Store::new();
    assert_eq!(store.swap("k", Some("x"), "1", 0).await, (false, None));
    assert_eq!(store.get("k").await, None);
    assert_eq!(store.swap("k", None, "1", 0).await, (true, None));
    assert_eq!(store.swap("k", None, "2", 0).await, (false, Some("1".to_owned())));
    assert_eq!(store.swap("k", Some("1"), "", 0).await, (true, Some("1".to_owned())));
    // An empty value is a value.
    assert_eq!(store.swap("k", None, "2", 0).await, (false, Some(String::new())));
    assert_eq!(store.swap("k", Some(""), "2", 0).await, (true, Some(String::new())));
    assert_eq!(store.get("k").await.as_deref(), Some("2"));
}

#[tokio::test]
async fn compare_and_swap_treats_expired_values_as_absent_and_sets_a_ttl() {
    let store = Store::new();
    store.put_for("k", "old", 5).await;
    advance(5_000);
    assert_eq!(store.swap("k", Some("old"), "new", 0).await, (false, None));
    assert_eq!(store.swap("k", None, "new", 8).await, (true, None));
    assert_eq!((store.get("k").await.as_deref(), store.ttl("k").await), (Some("new"), Some(8)));
    assert_eq!(store.swap("k", Some("new"), "newer", 0).await, (true, Some("new".to_owned())));
    assert_eq!(store.ttl("k").await, Some(0));
}

#[tokio::test]
async fn checksums_do_not_depend_on_how_ranges_are_split() {
    let store = Store::new();
    assert_eq!(store.checksum(&[("", "")]).await, (0, 0, 0));
    for (key, value) in [("a", "1"), ("b", "22"), ("c", "333")] {
        store.put(key, value).await;
    }
    let whole = store.checksum(&[("", "")]).await;
    assert_eq!((whole.1, whole.2), (3, 9));
    let left = store.checksum(&[("", "b")]).await;
    let right = store.checksum(&[("b", "z")]).await;
    assert_eq!((left.0 ^ right.0, left.1 + right.1), (whole.0, 3));
    assert_eq!(store.checksum(&[("", "b"), ("b", "")]).await, whole);
    store.put_for("d", "4", 5).await;
    assert_ne!(store.checksum(&[("", "")]).await.0, whole.0);
    advance(5_000);
    assert_eq!(store.checksum(&[("", "")]).await, whole, "expired values do not count");
    let request = RawChecksumRequest { algorithm: 7, ..Default::default() };
    let refused = store.service.raw_checksum(Request::new(request)).await.unwrap().into_inner();
    assert_eq!(refused.error, "algorithm is missing or of an unknown kind");
}

#[tokio::test]
async fn a_compare_and_swap_can_delete() {
    let store = Store::new();
    store.put("k", "v").await;
    let delete = async |previous_value: &str| {
        let request = RawCasRequest {
            key: bytes("k"),
            value: bytes("ignored"),
            previous_value: bytes(previous_value),
            delete: true,
            ..Default::default()
        };
        let response = store.service.raw_compare_and_swap(Request::new(request)).await.unwrap();
        response.into_inner().succeed
    };
    assert!(!delete("other").await);
    assert_eq!(store.get("k").await.as_deref(), Some("v"));
    assert!(delete("v").await);
    assert_eq!((store.get("k").await, store.ttl("k").await), (None, None));
    assert_eq!(store.swap("k", None, "new", 0).await, (true, None), "the key is absent");
}

#[tokio::test]
async fn a_value_that_is_written_before_an_announced_step_outlives_it() {
    let store = Store::new();
    store.put_for("old", "v", 10).await;
    let earliest = NOW.get().unwrap().earliest;
    NOW.set(Some(TimeBounds { earliest, latest: UnixMs(earliest.0 + 60_000) }));
    store.put_for("new", "v", 10).await;
    assert_eq!(store.swap("old", None, "w", 0).await, (false, Some("v".to_owned())));
    assert_eq!(store.ttl("old").await, Some(10));
    advance(60_000);
    assert_eq!((store.ttl("old").await, store.ttl("new").await), (None, Some(10)));
}
