//! Who holds a lock, and which requests are recorded as slow, waiting or conflicting.

use parking_lot::Mutex;
use proto::flotillapb::ChangesRequest;
use proto::flotillapb::kv_server::Kv;
use proto::pdpb::problem_requests::Kind;
use proto::problem_requests::SLOW_US;

use super::locks::{release, start_waiting};
use super::*;
use crate::counters::now_us;
use crate::kv::sink::{self, ResponseSink};
use crate::kv::txn::scheduler_timestamps::OnTimestamp;

/// The name of the tests' requests, which come over no connection.
const CALLER: &str = "the store";

impl Store {
    /// The conflicts and waits. On a busy machine any request may be slow, so those are left out.
    fn contention(&self) -> Vec<String> {
        let rows = self.counters.problem_table.report(now_us()).into_iter();
        let rows = rows.filter(|row| row.kind() != Kind::Slow).map(|row| {
            let held = if row.holder == CALLER { ", held" } else { "" };
            format!("{} {:?} of {} at {}{held}", row.count, row.kind(), row.method, text(&row.key))
        });
        rows.collect()
    }

    fn knows_holder(&self, start_ts: u64) -> bool {
        self.counters.lock_holders.of(start_ts.into()).is_some()
    }
}

#[tokio::test]
async fn a_holder_is_named_from_its_lock_until_its_end() {
    let store = Store::new();
    store.prewrite(prewrite(at(5), vec![put("a", "1")])).await;
    assert_eq!(store.read("a", at(6)).await.error.unwrap().locked.unwrap().holder, CALLER);
    let request = Request::new(MvccGetByKeyRequest { key: bytes("a"), ..Default::default() });
    let history = store.service.mvcc_get_by_key(request).await.unwrap().into_inner().info;
    assert_eq!(history.unwrap().lock.unwrap().holder, CALLER);
    assert_eq!(store.contention(), ["1 Wait of KvGet at a, held"]);
    store.commit(commit(at(5), at(7), &["a"])).await;
    assert!(!store.knows_holder(at(5)));

    let one_phase = PrewriteRequest { try_one_pc: true, ..prewrite(at(8), vec![put("a", "2")]) };
    assert_ne!(store.prewrite(one_phase).await.one_pc_commit_ts, 0);
    assert!(!store.knows_holder(at(8)));
}

#[tokio::test]
async fn a_wait_that_ends_with_the_lock_is_recorded_with_the_earlier_holder() {
    let store = Store::new();
    store.lock(lock_request(at(5), "a", 0)).await;
    let waiting = start_waiting(&store, lock_request(at(7), "a", 0)).await;
    release(&store, at(5), "a").await;
    assert_eq!(waiting.await.unwrap(), PessimisticLockResponse::default());
    assert_eq!(store.contention(), ["1 Wait of KvPessimisticLock at a, held"]);
    assert_eq!(store.counters.request_waits.get(), 1);
    assert!(!store.knows_holder(at(5)) && store.knows_holder(at(7)));
}

/// Keeps the requests for timestamps while it has a list for them.
#[derive(Clone, Default)]
struct PausedOracle(Arc<Mutex<Option<Vec<OnTimestamp>>>>);

impl TimestampOracle for PausedOracle {
    fn timestamp(&self, then: OnTimestamp) {
        if let Some(kept) = &mut *self.0.lock() {
            return kept.push(then);
        }
        WallClockOracle.timestamp(then);
    }
}

#[tokio::test]
async fn a_wait_for_a_latch_is_recorded_with_the_shared_key() {
    let oracle = PausedOracle::default();
    let store = Store::with_oracle(oracle.clone());
    store.write(at(1), at(2), &[("a", "1")]).await;
    // The first commit in one phase keeps its latches while it waits for a timestamp.
    *oracle.0.lock() = Some(Vec::new());
    let first = PrewriteRequest { try_one_pc: true, ..prewrite(at(5), vec![put("b", "1")]) };
    let mut second = lock_request(at(6), "a", 0);
    second.mutations.extend(lock_request(at(6), "b", 0).mutations);
    let resume = async {
        let kept = oracle.0.lock().take();
        kept.into_iter().flatten().for_each(|then| WallClockOracle.timestamp(then));
    };
    futures::future::join3(store.prewrite(first), store.lock(second), resume).await;
    assert_eq!(store.contention(), ["1 Wait of KvPessimisticLock at b"]);
}

#[tokio::test]
async fn conflicts_are_recorded_at_their_key_and_the_changes_of_a_watch_are_not() {
    let store = Store::new();
    store.write(at(5), at(6), &[("b", "1")]).await;
    for start in [3, 4] {
        store.prewrite(prewrite(at(start), vec![put("a", "2"), put("b", "2")])).await;
    }
    for is_validation in [false, true] {
        let request =
            ChangesRequest { after: at(1), up_to: at(9), is_validation, ..Default::default() };
        let page = store.service.changes(Request::new(request)).await.unwrap().into_inner();
        assert_eq!(page.changes.len(), 1);
    }
    for _ in 0..2 {
        let swap = RawCasRequest {
            key: bytes("raw"),
            value: bytes("1"),
            previous_not_exist: true,
            ..Default::default()
        };
        store.service.raw_compare_and_swap(Request::new(swap)).await.unwrap();
    }
    let mut found = store.contention();
    found.sort();
    let expected = [
        "1 Conflict of Changes at b",
        "1 Conflict of RawCompareAndSwap at raw",
        "2 Conflict of KvPrewrite at b",
    ];
    assert_eq!(found, expected);
    assert_eq!(store.counters.request_conflicts.get(), 4);
}

#[tokio::test]
async fn a_slow_request_is_recorded_with_the_start_of_its_key() {
    let counters = Arc::new(Counters::default());
    let request =
        Request::new(ScanRequest { start_key: vec![b'k'; 999].into(), ..Default::default() });
    let mut kept: Option<ResponseSink<ScanResponse>> = None;
    drop(sink::unary(request, counters.clone(), |_, sink| kept = Some(sink)));
    tokio::time::sleep(Duration::from_micros(SLOW_US + 1)).await;
    kept.unwrap().send(ScanResponse::default());
    let [row] = &counters.problem_table.report(now_us())[..] else { panic!("one row") };
    assert_eq!((row.kind(), &*row.method, &*row.caller), (Kind::Slow, "KvScan", CALLER));
    assert!(row.key.starts_with(b"kkk") && row.is_key_truncated && row.longest_us >= SLOW_US);
    assert_eq!(counters.slow_requests.get(), 1);
}
