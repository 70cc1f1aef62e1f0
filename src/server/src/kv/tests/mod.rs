//! Tests of the key-value services over an in-memory standalone engine.

mod expiry;
mod invalid_requests;
mod long_reads;
mod raw;
mod stream;
mod txn;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use engine::mem::MemEngine;
use proto::kvrpcpb::*;
use proto::tikvpb::tikv_server::Tikv;
use raftstore::cluster_clock::TimeBounds;
use raftstore::raw_value::UnixMs;
use tonic::Request;

use super::KvHandlers;
use super::long_reads::{Limits, LongReads};
use super::origin::{ClientKind, Origin};
use super::service::Service;
use super::service::batch_stream::BatchStream;
use super::txn::deadlock_detection::LocalDeadlockDetection;
use super::txn::scheduler_timestamps::{TimestampOracle, WallClockOracle};
use crate::backend::standalone::StandaloneBackend;
use crate::counters::Counters;

thread_local! {
    /// The time of a test. Requests are parsed, and lease reads run, on the test's thread.
    static NOW: Cell<Option<TimeBounds>> = Cell::new(Some(TimeBounds::exactly(UnixMs(1_000_000))));
}

fn advance(ms: u64) {
    NOW.set(NOW.get().map(|now| TimeBounds::exactly(UnixMs(now.earliest.0 + ms))));
}

/// A service with its own engine.
struct Store {
    service: Service,
    handlers: KvHandlers,
    engine: Arc<MemEngine>,
    counters: Arc<Counters>,
    /// The time by which lock waits end, in milliseconds. It stands still unless a test moves it.
    wait_clock_ms: Arc<AtomicU64>,
}

impl Store {
    fn new() -> Store {
        Store::with_oracle(WallClockOracle)
    }

    fn with_oracle(oracle: impl TimestampOracle) -> Store {
        Store::start(
            oracle,
            Arc::new(LongReads::new(Limits::default(), Default::default()).unwrap()),
        )
    }

    fn start(oracle: impl TimestampOracle, long_reads: Arc<LongReads>) -> Store {
        let engine = Arc::new(MemEngine::new());
        let mut backend = StandaloneBackend::new(engine.clone()).unwrap();
        backend.expiry_time = || NOW.get();
        let backend = Arc::new(backend);
        let counters = Arc::new(Counters::default());
        let oracle = Arc::new(oracle);
        let detection = Arc::new(LocalDeadlockDetection::new());
        let wait_clock_ms = Arc::new(AtomicU64::new(1_000));
        let clock = wait_clock_ms.clone();
        let clock = Box::new(move || Duration::from_millis(clock.load(Ordering::Relaxed)));
        let handlers =
            KvHandlers::start_with(backend, oracle, detection, counters.clone(), clock, long_reads)
                .unwrap();
        let service = Service::new(handlers.clone());
        Store { service, handlers, engine, counters, wait_clock_ms }
    }

    fn with_handlers(self, change: impl FnOnce(KvHandlers) -> KvHandlers) -> Store {
        let handlers = change(self.handlers);
        Store { service: Service::new(handlers.clone()), handlers, ..self }
    }

    fn stream<I>(&self, client: ClientKind, requests: I) -> BatchStream<I> {
        BatchStream::new(self.handlers.clone(), origin(client), requests)
    }

    async fn put(&self, key: &str, value: &str) {
        let key = bytes(key);
        let value = bytes(value);
        let request = RawPutRequest { key, value, ..Default::default() };
        let response = self.service.raw_put(Request::new(request)).await.unwrap().into_inner();
        assert_eq!(response, RawPutResponse::default());
    }

    async fn get(&self, key: &str) -> Option<String> {
        let request = RawGetRequest { key: bytes(key), ..Default::default() };
        let response = self.service.raw_get(Request::new(request)).await.unwrap().into_inner();
        assert_eq!((response.region_error, response.error), (None, String::new()));
        (!response.not_found).then(|| text(&response.value))
    }

    async fn scan(&self, request: RawScanRequest) -> Vec<(String, String)> {
        let response = scanned(self.service.raw_scan(Request::new(request)).await.unwrap()).await;
        assert_eq!(response.region_error, None);
        rows(response.kvs)
    }
}

fn origin(client: ClientKind) -> Origin {
    Origin { client, caller: None, may_forward_support: false, shares_connection: false }
}

/// Decodes the body that replaces the response to a unary scan.
async fn scanned(response: tonic::Response<RawScanResponse>) -> RawScanResponse {
    let body = response.extensions().get::<Arc<parking_lot::Mutex<tonic::body::Body>>>();
    let body = axum::body::Body::new(std::mem::take(&mut *body.unwrap().lock()));
    let frame = axum::body::to_bytes(body, usize::MAX).await.unwrap();
    prost::Message::decode(frame.slice(5..)).unwrap()
}

/// A call of the client library of this project.
fn own_call<R>(request: R) -> Request<R> {
    let mut call = Request::new(request);
    call.metadata_mut().insert(proto::CLIENT_METADATA_KEY, "1".parse().unwrap());
    call
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn rows(pairs: Vec<KvPair>) -> Vec<(String, String)> {
    assert!(pairs.iter().all(|pair| pair.error.is_none()));
    pairs.into_iter().map(|pair| (text(&pair.key), text(&pair.value))).collect()
}

fn pairs(rows: &[(&str, &str)]) -> Vec<KvPair> {
    let pair = |(key, value): &(&str, &str)| KvPair {
        key: bytes(key),
        value: bytes(value),
        ..Default::default()
    };
    rows.iter().map(pair).collect()
}

fn owned(rows: &[(&str, &str)]) -> Vec<(String, String)> {
    rows.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}
