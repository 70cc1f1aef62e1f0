//! Requests whose data are not in memory leave the network thread, and have the same results.

use super::*;

fn hops(store: &Store) -> (u64, u64) {
    (store.counters.disk_reads.get(), store.counters.long_reads.get())
}

#[tokio::test]
async fn short_requests_take_no_turn_behind_long_ones() {
    let store = Store::with_long_reads();
    store.put("raw", "1").await;
    let _turn = store.handlers.long_reads.run_queue().begin();
    store.engine.miss_cache_every(1);
    assert_eq!(store.get("raw").await.as_deref(), Some("1"));
    store.write(at(2), at(3), &[("a", "2"), ("b", "3")]).await;
    assert_eq!(store.value("b", at(4)).await.as_deref(), Some("3"));
    assert_eq!(hops(&store), (4, 0));
}

#[tokio::test]
async fn a_miss_at_any_step_of_a_command_changes_no_result() {
    for period in 1..12 {
        let store = Store::new();
        store.engine.miss_cache_every(period);
        store.write(at(2), at(5), &[("a", "1"), ("c", "2")]).await;
        let late = store.prewrite(prewrite(at(3), vec![put("b", "3"), put("c", "4")])).await;
        assert!(late.errors[0].conflict.is_some(), "{late:?}");
        let rows = vec![put("a", "5"), put("b", "6"), put("c", "7")];
        let done =
            store.prewrite(PrewriteRequest { try_one_pc: true, ..prewrite(at(6), rows) }).await;
        assert_eq!(store.value("b", done.one_pc_commit_ts).await.as_deref(), Some("6"));
        assert_eq!(store.value("c", at(5)).await.as_deref(), Some("2"));
    }
}

#[tokio::test]
async fn large_requests_go_on_in_turns() {
    let store = Store::new();
    store.engine.miss_cache_every(1);
    let names = Vec::from_iter((0..2500).map(|number| format!("{number:04}")));
    let values = Vec::from_iter(names.iter().map(|name| name.repeat(100)));
    let rows = Vec::from_iter(names.iter().zip(&values).map(|(k, v)| (k.as_str(), v.as_str())));
    store.write(at(2), at(3), &rows).await;
    assert!(store.handlers.long_reads.run_queue().asked() > 2500, "each wait ends a turn");

    for reverse in [false, true] {
        let scan = ScanRequest { limit: 9999, version: at(4), reverse, ..Default::default() };
        let mut found = store.service.kv_scan(Request::new(scan)).await.unwrap().into_inner().pairs;
        if reverse {
            found.reverse();
        }
        assert!(found.iter().map(|pair| text(&pair.value)).eq(values.iter().cloned()));
    }
    assert_eq!(store.counters.long_reads.get(), 2);
}

#[tokio::test]
async fn a_scan_that_must_not_fill_the_cache_takes_no_disk_thread() {
    let store = Store::new();
    store.put("raw", "1").await;
    store.engine.miss_cache_every(1);
    let context = Some(Context { not_fill_cache: true, ..Default::default() });
    let found = store.scan(RawScanRequest { context, limit: 9, ..Default::default() }).await;
    assert_eq!((found.len(), hops(&store)), (1, (0, 1)));
}
