//! Tests of transactional requests.

mod attribution;
mod client_faults;
mod disk_full;
mod histories;
mod invalid_requests;
mod locks;
mod mvcc;
mod stream;
mod two_phase;
mod unavailable;
mod uncached;
mod whole_reads;

use super::*;

/// Physical part of the first timestamp; all timestamps of a test are close together.
const BASE_MS: u64 = 1_000;

/// The timestamp `ms` milliseconds after `BASE_MS`.
fn at(ms: u64) -> u64 {
    (BASE_MS + ms) << 18
}

fn put(key: &str, value: &str) -> Mutation {
    let key = bytes(key);
    let value = bytes(value);
    Mutation { op: Op::Put as i32, key, value, assertion: 0, guard: None }
}

fn prewrite(start_version: u64, mutations: Vec<Mutation>) -> PrewriteRequest {
    let primary_lock = mutations[0].key.clone();
    PrewriteRequest {
        mutations,
        primary_lock,
        start_version,
        lock_ttl: 3_000,
        ..Default::default()
    }
}

fn keys(names: &[&str]) -> Vec<Bytes> {
    names.iter().map(|name| bytes(name)).collect()
}

fn commit(start_version: u64, commit_version: u64, names: &[&str]) -> CommitRequest {
    CommitRequest { start_version, commit_version, keys: keys(names), ..Default::default() }
}

/// Requests a pessimistic lock of one key for the transaction that started at `start_version`.
fn lock_request(start_version: u64, name: &str, wait_timeout: i64) -> PessimisticLockRequest {
    let op = Op::PessimisticLock as i32;
    let mutation = Mutation { op, key: bytes(name), ..Default::default() };
    PessimisticLockRequest {
        mutations: vec![mutation],
        primary_lock: bytes(name),
        start_version,
        lock_ttl: 20_000,
        for_update_ts: start_version,
        wait_timeout,
        ..Default::default()
    }
}

impl Store {
    async fn prewrite(&self, request: PrewriteRequest) -> PrewriteResponse {
        self.service.kv_prewrite(Request::new(request)).await.unwrap().into_inner()
    }

    async fn commit(&self, request: CommitRequest) -> CommitResponse {
        self.service.kv_commit(Request::new(request)).await.unwrap().into_inner()
    }

    /// Prewrites and commits rows in one transaction.
    async fn write(&self, start: u64, end: u64, rows: &[(&str, &str)]) {
        let mutations = rows.iter().map(|(key, value)| put(key, value)).collect();
        assert_eq!(self.prewrite(prewrite(start, mutations)).await, PrewriteResponse::default());
        let names: Vec<_> = rows.iter().map(|(key, _)| *key).collect();
        let committed = self.commit(commit(start, end, &names)).await;
        assert_eq!((committed.error, committed.region_error), (None, None));
    }

    async fn read(&self, name: &str, version: u64) -> GetResponse {
        let request = GetRequest { key: bytes(name), version, ..Default::default() };
        self.service.kv_get(Request::new(request)).await.unwrap().into_inner()
    }

    async fn value(&self, name: &str, version: u64) -> Option<String> {
        let GetResponse { region_error, error, value, not_found, .. } =
            self.read(name, version).await;
        assert_eq!((region_error, error), (None, None));
        (!not_found).then(|| text(&value))
    }

    async fn lock(&self, request: PessimisticLockRequest) -> PessimisticLockResponse {
        self.service.kv_pessimistic_lock(Request::new(request)).await.unwrap().into_inner()
    }
}
