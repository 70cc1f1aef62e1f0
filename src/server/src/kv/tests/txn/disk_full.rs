//! A nearly full disk: requests that add data are refused, and nothing else.

use super::*;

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
