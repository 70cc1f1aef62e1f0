//! A nearly full disk: requests that add data are refused, unless the reserve serves them.

use proto::kvrpcpb::DiskFullOpt;

use super::*;
use crate::disk_space::FreeSpace;

#[tokio::test]
async fn a_nearly_full_disk_refuses_only_new_data() {
    let store = Store::new();
    store.put("raw", "1").await;
    store.write(at(1), at(2), &[("old", "1")]).await;
    store.prewrite(prewrite(at(3), vec![put("begun", "2")])).await;
    store.handlers.disk_space.set_usage(raftstore::DiskUsage::Low);

    let request = RawPutRequest { key: bytes("raw"), value: bytes("2"), ..Default::default() };
    let refused = store.service.raw_put(Request::new(request)).await.unwrap().into_inner();
    let error = refused.region_error.expect("refused");
    assert!(error.disk_full.is_some() && error.message.contains("disk full"), "{error:?}");
    let refused = store.prewrite(prewrite(at(4), vec![put("new", "3")])).await;
    assert!(refused.region_error.is_some_and(|error| error.disk_full.is_some()));

    assert_eq!(store.get("raw").await.as_deref(), Some("1"), "reads go on");
    let request = RawDeleteRequest { key: bytes("raw"), ..Default::default() };
    let deleted = store.service.raw_delete(Request::new(request)).await.unwrap().into_inner();
    assert_eq!((deleted, store.get("raw").await), (RawDeleteResponse::default(), None));
    let committed = store.commit(commit(at(3), at(5), &["begun"])).await;
    assert_eq!((committed.error, committed.region_error), (None, None), "transactions end");
    let delete = Mutation { op: Op::Del as i32, ..put("old", "") };
    assert_eq!(store.prewrite(prewrite(at(6), vec![delete])).await, PrewriteResponse::default());
    store.commit(commit(at(6), at(7), &["old"])).await;
    assert_eq!(store.value("old", at(8)).await, None);
    assert_eq!(store.value("begun", at(8)).await.as_deref(), Some("2"));

    store.handlers.disk_space.set_usage(raftstore::DiskUsage::Normal);
    store.put("raw", "2").await;
}

fn delete(key: &str) -> Mutation {
    Mutation { op: Op::Del as i32, ..put(key, "") }
}

impl Store {
    /// A store with a counter and a row of 10,000 bytes, which is then short of space.
    async fn nearly_full() -> Store {
        let store = Store::new();
        store.write(at(1), at(2), &[("count", "1"), ("row", &"x".repeat(10_000))]).await;
        store.handlers.disk_space.set_usage(raftstore::DiskUsage::Low);
        store.set_free_mib(40);
        store
    }

    fn set_free_mib(&self, mib: u64) {
        let space = FreeSpace { available_bytes: mib << 20, reserve_bytes: 64 << 20 };
        self.handlers.disk_space.reserve.set_own_space(space);
    }

    async fn has_space_for(&self, request: PrewriteRequest) -> bool {
        let response = self.prewrite(request).await;
        assert_eq!(response.errors, []);
        assert!(response.region_error.iter().all(|error| error.disk_full.is_some()));
        response.region_error.is_none()
    }
}

#[tokio::test]
async fn only_transactions_that_mostly_delete_get_the_reserve() {
    for try_one_pc in [false, true] {
        let store = Store::nearly_full().await;
        let cases = [
            (vec![put("count", "0")], false),
            (vec![put("count", "0"), delete("missing")], false),
            (vec![put("moved", "1"), delete("count")], false),
            (vec![put("row", &"y".repeat(9_000)), delete("count")], false),
            (vec![put("count", "0"), put("new", "1"), delete("row")], true),
        ];
        for (ms, (mutations, expected)) in (3..).zip(cases) {
            assert_eq!(store.value("count", at(ms)).await.as_deref(), Some("1"));
            let request = PrewriteRequest { try_one_pc, ..prewrite(at(ms), mutations) };
            assert_eq!(store.has_space_for(request).await, expected, "{ms}");
        }
    }
}

#[tokio::test]
async fn a_deletion_pays_once_for_the_other_prewrites_of_its_transaction() {
    let store = Store::nearly_full().await;
    let part = |ms, key| prewrite(at(ms), vec![put(key, &"y".repeat(5_000))]);
    assert!(!store.has_space_for(part(3, "first")).await);
    assert!(store.has_space_for(prewrite(at(3), vec![delete("row")])).await);
    assert!(!store.has_space_for(part(4, "first")).await, "it is another transaction");
    assert!(store.has_space_for(part(3, "first")).await);
    assert!(store.has_space_for(part(3, "first")).await, "a repetition costs nothing");
    assert!(!store.has_space_for(part(3, "second")).await);
}

#[tokio::test]
async fn each_option_has_its_floor_and_pure_deletions_have_none() {
    let store = Store::nearly_full().await;
    let cases = [
        (17, DiskFullOpt::AllowedOnAlmostFull, true),
        (16, DiskFullOpt::AllowedOnAlmostFull, false),
        (9, DiskFullOpt::AllowedOnAlreadyFull, true),
        (8, DiskFullOpt::AllowedOnAlreadyFull, false),
    ];
    for (mib, option, expected) in cases {
        store.set_free_mib(mib);
        let mut request = prewrite(at(mib), vec![put(&mib.to_string(), "1")]);
        request.context.get_or_insert_default().set_disk_full_opt(option);
        let context = request.context.clone();
        assert_eq!(store.has_space_for(request).await, expected, "{mib}");
        let raw =
            RawPutRequest { context, key: bytes("raw"), value: bytes("1"), ..Default::default() };
        let response = store.service.raw_put(Request::new(raw)).await.unwrap().into_inner();
        assert_eq!(response.region_error.is_none(), expected, "{mib}");
    }
    assert!(!store.has_space_for(prewrite(at(20), vec![put("count", "0"), delete("row")])).await);
    assert!(store.has_space_for(prewrite(at(21), vec![delete("row")])).await);
}
