//! Tests of reads that take too long for a network thread. Here that is every read of more than one
//! key, as its slice is empty.

use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use proto::tikvpb::batch_commands_request::request::Cmd;
use proto::tikvpb::{BatchCommandsRequest, batch_commands_request as request};

use super::*;
use crate::config::MemoryShares;
use crate::kv::response_queue::ResponseCmd;

fn long_reads() -> Arc<LongReads> {
    let slice = Duration::ZERO;
    let turn = Duration::ZERO;
    let memory_wait = Duration::ZERO;
    let limits = Limits { slice, turn, running_max: 1, memory_wait };
    Arc::new(LongReads::new(limits, Default::default()).unwrap())
}

impl Store {
    /// A store that finishes only reads of one key on the network thread.
    pub(super) fn with_long_reads() -> Store {
        Store::with(&long_reads())
    }

    fn with(long_reads: &Arc<LongReads>) -> Store {
        Store::start(WallClockOracle, long_reads.clone())
    }
}

async fn store_with_rows(long_reads: &Arc<LongReads>, count: usize) -> Store {
    let store = Store::with(long_reads);
    for number in 0..count {
        store.put(&format!("k{number:03}"), &number.to_string()).await;
    }
    store
}

fn message(commands: Vec<(u64, Cmd)>) -> BatchCommandsRequest {
    let (request_ids, requests) =
        commands.into_iter().map(|(id, cmd)| (id, request::Request { cmd: Some(cmd) })).unzip();
    BatchCommandsRequest { requests, request_ids }
}

fn scan_all() -> RawScanRequest {
    RawScanRequest { limit: 1000, ..Default::default() }
}

#[tokio::test]
async fn long_reads_return_what_short_ones_do() {
    let long = store_with_rows(&long_reads(), 50).await;
    let short = Store::new();
    for (key, value) in long.scan(scan_all()).await {
        short.put(&key, &value).await;
    }
    let reverse = RawScanRequest { reverse: true, limit: 7, ..scan_all() };
    assert_eq!(long.scan(reverse.clone()).await, short.scan(reverse).await);
    let range = |start: &str| KeyRange { start_key: bytes(start), end_key: Bytes::new() };
    let ranges = vec![range("k010"), range("k03"), range("z")];
    let scans = RawBatchScanRequest { ranges: ranges.clone(), each_limit: 4, ..Default::default() };
    let sums = RawChecksumRequest { ranges, ..Default::default() };
    let keys = ["k049", "none", "k000"].map(bytes).into();
    let gets = RawBatchGetRequest { keys, ..Default::default() };
    let ask = async |store: &Store| {
        let scans = store.service.raw_batch_scan(Request::new(scans.clone())).await.unwrap();
        let sums = store.service.raw_checksum(Request::new(sums.clone())).await.unwrap();
        let gets = store.service.raw_batch_get(Request::new(gets.clone())).await.unwrap();
        (scans.into_inner(), sums.into_inner(), gets.into_inner())
    };
    let answers = ask(&long).await;
    assert_eq!(answers, ask(&short).await);
    assert_eq!(answers.0.kvs.len(), 8);
    assert_eq!(long.counters.long_reads.get(), 5);
    assert_eq!(short.counters.long_reads.get(), 0);
}

#[tokio::test]
async fn other_requests_are_served_while_a_long_read_waits() {
    let long_reads = long_reads();
    let store = store_with_rows(&long_reads, 100).await;
    let turn = long_reads.run_queue().begin();
    let get = Cmd::RawGet(RawGetRequest { key: bytes("k001"), ..Default::default() });
    let requests = [Ok(message(vec![(1, Cmd::RawScan(scan_all())), (2, get)]))];
    let mut responses = store.stream(ClientKind::Tikv, stream::iter(requests));
    assert_eq!(responses.next().await.unwrap().unwrap().request_ids, [2]);
    store.put("k001", "changed").await;
    drop(turn);
    let mut scanned = responses.next().await.unwrap().unwrap();
    assert_eq!(scanned.request_ids, [1]);
    let Some(ResponseCmd::RawScan(scanned)) = scanned.responses.remove(0).cmd else {
        panic!("{scanned:?}");
    };
    assert_eq!(scanned.kvs.len(), 100);
    assert_eq!(text(&scanned.kvs[1].value), "1", "the snapshot is from before the write");
}

#[tokio::test]
async fn a_long_read_whose_client_has_gone_does_not_run() {
    let long_reads = long_reads();
    let store = store_with_rows(&long_reads, 100).await;
    let turn = long_reads.run_queue().begin();
    let users = Arc::strong_count(long_reads.run_queue());
    let dropped = store.service.raw_scan(Request::new(scan_all())).now_or_never();
    assert!(dropped.is_none(), "it waits for its turn");
    assert_eq!(store.counters.long_reads.get(), 1);
    drop(turn);
    while Arc::strong_count(long_reads.run_queue()) >= users {
        tokio::task::yield_now().await;
    }
    assert!(long_reads.run_queue().asked() <= 2, "it has no use for further turns");
}

#[tokio::test]
async fn a_long_read_ends_when_its_client_goes() {
    let long_reads = long_reads();
    let store = store_with_rows(&long_reads, 100).await;
    let queue = long_reads.run_queue();
    let first = long_reads.run_queue().begin();
    let sums = RawChecksumRequest { ranges: vec![KeyRange::default(); 100], ..Default::default() };
    let mut call = store.service.raw_checksum(Request::new(sums));
    assert!((&mut call).now_or_never().is_none());
    let users = Arc::strong_count(queue);
    while queue.asked() < 2 {
        tokio::task::yield_now().await;
    }
    // The read has one turn, and then waits behind this one.
    drop(first);
    let second = queue.begin();
    let asked = queue.asked();
    drop(call);
    drop(second);
    while Arc::strong_count(queue) >= users - 1 {
        tokio::task::yield_now().await;
    }
    assert!(queue.asked() <= asked + 1, "{} turns after {asked}", queue.asked());
}

#[tokio::test]
async fn reads_that_wait_for_memory_leave_the_threads_to_others() {
    let store = store_with_rows(&long_reads(), 3).await;
    let shares = MemoryShares { calls: 0, ..MemoryShares::new(0) };
    let starved = store.handlers.clone().with_memory(shares);
    let mut held = starved.memory_for(&origin(ClientKind::Tikv));
    assert!(held.try_grow_result(1 << 20));
    let starved = Service::new(starved);
    let mut waiting: Vec<_> = (0..40).map(|_| starved.raw_scan(Request::new(scan_all()))).collect();
    assert!(waiting.iter_mut().all(|scan| scan.now_or_never().is_none()));
    let other = tokio::time::timeout(Duration::from_secs(60), store.scan(scan_all()));
    assert_eq!(other.await.expect("the other caller gets a thread").len(), 3);
    drop(held);
    for scan in waiting {
        assert_eq!(scanned(scan.await.unwrap()).await.kvs.len(), 3);
    }
}

#[tokio::test]
async fn a_response_without_memory_is_refused_until_others_are_sent() {
    let store = store_with_rows(&long_reads(), 0).await;
    let shares = MemoryShares { calls: 8 << 20, ..MemoryShares::new(0) };
    let store = store.with_handlers(|handlers| handlers.with_memory(shares));
    let value = "x".repeat(2 << 20);
    for key in ["a", "b", "c"] {
        store.put(key, &value).await;
    }
    let scan = || {
        let requests = [Ok(message(vec![(1, Cmd::RawScan(scan_all()))]))];
        store.stream(ClientKind::TikvGo, stream::iter(requests))
    };
    let response = async |responses: &mut BatchStream<_>| {
        let mut message = responses.next().await.unwrap().unwrap();
        match message.responses.remove(0).cmd {
            Some(ResponseCmd::RawScan(response)) => response,
            other => panic!("{other:?}"),
        }
    };
    let mut first = scan();
    assert_eq!(response(&mut first).await.kvs.len(), 3, "a single one may exceed the limit");
    let mut unary = store.service.raw_scan(Request::new(scan_all()));
    assert!((&mut unary).now_or_never().is_none());
    let refused = response(&mut scan()).await.region_error.expect("an error");
    assert!(refused.server_is_busy.expect("the client waits").backoff_ms > 0);
    assert!(first.next().await.is_none(), "the first one has been sent");
    let rows = scanned(unary.await.unwrap()).await.kvs.len();
    assert_eq!(rows, 3, "a client that would not retry has waited");
    assert_eq!(response(&mut scan()).await.kvs.len(), 3);
}
