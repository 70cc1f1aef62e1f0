//! A real cluster, reached through the client library and the scheduler's admin service.

use std::time::Duration;

use admin::placement::{self, Divider};
use admin::{Admin, Deadline, SystemClock, revocation};
use async_trait::async_trait;
use bytes::Bytes;
use client::{
    Barrier, Change, Client, Entry, EntryScanner, RawCf, RawChanges, ScanOptions, Settings,
    TxnOptions,
};
use futures::FutureExt;
use proto::flotillapb::{
    ChangesRequest, ChangesResponse, GcResponse, HistoryRequest, HistoryResponse,
    ListRegionsRequest, gc_request,
};

use crate::cluster::{ChangedRanges, Cluster, Pages, RawChangesRequest, Snapshot, Watch};
use crate::format::KeyRange;

/// The memory for the changes of one round of a watch.
const WATCH_BYTES: usize = 24 << 20;

/// The connections to a cluster.
pub struct Connection {
    client: Client,
    admin: Admin,
    time_limit: Duration,
}

impl Connection {
    /// `time_limit` is the time for all attempts of one call.
    pub fn new(client: &Client, admin: Admin, time_limit: Duration) -> Connection {
        let client = client.with_settings(Settings { budget: time_limit, ..Settings::default() });
        Connection { client, admin: admin.with_time_limit(time_limit), time_limit }
    }
}

#[async_trait(?Send)]
impl Cluster for Connection {
    fn id(&self) -> u64 {
        self.client.cluster_id()
    }

    fn time_limit(&self) -> Duration {
        self.time_limit
    }

    async fn timestamp(&self) -> client::Result<u64> {
        self.client.timestamp().await
    }

    async fn gc(&self, change: Option<gc_request::Change>) -> Result<GcResponse, admin::Error> {
        self.admin.gc(change).await
    }

    async fn history(&self, request: HistoryRequest) -> Result<HistoryResponse, admin::Error> {
        self.admin.history(request).await
    }

    async fn revoke(&self, names: Vec<String>) -> Result<(), admin::Error> {
        revocation::revoke(&self.admin, names).await
    }

    async fn await_revocations(&self, count: u64) -> Result<(), admin::Error> {
        let deadline = Deadline::after(&SystemClock, self.time_limit);
        revocation::await_stores(&self.admin, count, deadline).await
    }

    async fn approximate_bytes(&self, prefix: &Bytes) -> Result<u64, admin::Error> {
        let range = ScanOptions::prefix(prefix.clone());
        let filter =
            ListRegionsRequest { start_key: range.start, end_key: range.end, ..Default::default() };
        Ok(self.admin.regions(filter).await?.iter().map(|view| view.approximate_bytes).sum())
    }

    async fn region_starts(&self) -> client::Result<Vec<Bytes>> {
        Ok(self.client.regions().await?.into_iter().map(|(region, _)| region.start_key).collect())
    }

    async fn divider(&self) -> Result<Option<Divider>, admin::Error> {
        Divider::for_cluster(&self.admin).await
    }

    async fn place(&self, divider: Divider, boundaries: &[Bytes]) -> Result<(), admin::Error> {
        placement::place(&self.admin, divider, boundaries).await
    }

    fn snapshot(&self, timestamp: u64) -> Box<dyn Snapshot> {
        let mut snapshot = self.client.snapshot(timestamp);
        snapshot.ignore_breaks();
        snapshot.include_gateway_rows();
        Box::new(ClientSnapshot { snapshot, barrier: None })
    }

    fn scan_raw(&self, cf: RawCf, options: ScanOptions) -> Box<dyn Pages> {
        Box::new(self.client.scan_entries(cf, options))
    }

    async fn raw_changes(&self, request: RawChangesRequest) -> client::Result<RawChanges> {
        let RawChangesRequest { cf, start, end, limit, query } = request;
        // The time limit is short, like that of a watch.
        let client = self.client.with_settings(Settings::default());
        let call = async move { client.raw_changes(cf, start, end, limit, query).await };
        // In a task, the call goes on while the caller does not poll. Dropping `answer` ends it.
        let (task, answer) = call.remote_handle();
        tokio::spawn(task);
        answer.await
    }

    async fn changes_page(&self, request: ChangesRequest) -> client::Result<ChangesResponse> {
        self.client.changes_page(request).await
    }

    fn changed_ranges(&self, prefix: &Bytes) -> Box<dyn ChangedRanges> {
        Box::new(self.client.changed_ranges(KeyRange::prefix(prefix)))
    }

    fn watch(&self, prefix: &Bytes, after: u64) -> Box<dyn Watch> {
        // The long time limit of a save would delay the warning that the backup falls behind.
        let client = self.client.with_settings(Settings::default());
        let mut watch = client.watch(KeyRange::prefix(prefix), after);
        watch.ignore_breaks();
        watch.include_gateway_rows();
        watch.set_memory_limit(WATCH_BYTES);
        Box::new(watch)
    }

    async fn put_raw(&self, cf: RawCf, entries: &[Entry]) -> client::Result<usize> {
        self.client.put_entries(cf, entries).await
    }

    async fn commit(&self, entries: &[Entry]) -> client::Result<()> {
        let mut txn = self.client.begin(TxnOptions::snapshot_isolation()).await?;
        for entry in entries {
            txn.write(entry.key.clone(), Some(entry.value.clone())).await?;
        }
        txn.commit().await.map(drop)
    }

    async fn delete_raw(&self, cf: RawCf, keys: &[Bytes]) -> client::Result<()> {
        self.client.delete_keys(cf, keys).await
    }

    async fn commit_deletion(&self, keys: &[Bytes]) -> client::Result<()> {
        let mut txn = self.client.begin(TxnOptions::snapshot_isolation()).await?;
        for key in keys {
            txn.delete(key).await?;
        }
        txn.commit().await.map(drop)
    }

    async fn finish_commits(&self) {
        self.client.wait_for_background_tasks(self.time_limit).await;
    }
}

struct ClientSnapshot {
    snapshot: client::Snapshot,
    barrier: Option<Barrier>,
}

#[async_trait(?Send)]
impl Snapshot for ClientSnapshot {
    async fn hold(&mut self, name: String) -> client::Result<()> {
        self.barrier = Some(self.snapshot.hold(name).await?);
        Ok(())
    }

    async fn release(&mut self) {
        if let Some(barrier) = self.barrier.take() {
            barrier.release().await;
        }
    }

    fn scan(&self, options: ScanOptions) -> Box<dyn Pages + '_> {
        Box::new(self.snapshot.scan(options))
    }
}

#[async_trait(?Send)]
impl Pages for EntryScanner {
    async fn next(&mut self) -> client::Result<Option<Vec<Entry>>> {
        self.next_page().await
    }
}

#[async_trait(?Send)]
impl Pages for client::database::Scan<'_> {
    async fn next(&mut self) -> client::Result<Option<Vec<Entry>>> {
        let entry = |(key, value)| Entry { key, value, expires_at_ms: 0 };
        Ok(self.next_page().await?.map(|pairs| pairs.into_iter().map(entry).collect()))
    }
}

#[async_trait(?Send)]
impl ChangedRanges for client::ChangedRanges {
    async fn with_commits(&mut self, after: u64, up_to: u64) -> client::Result<Vec<KeyRange>> {
        client::ChangedRanges::with_commits(self, after, up_to).await
    }

    async fn with_raw_writes(&mut self) -> client::Result<Vec<KeyRange>> {
        client::ChangedRanges::with_raw_writes(self).await
    }

    async fn hold_raw_writes(&mut self, reader: u64) -> client::Result<(Vec<KeyRange>, Vec<u64>)> {
        client::ChangedRanges::hold_raw_writes(self, reader).await
    }

    fn release_raw_writes(&mut self, reader: u64) {
        client::ChangedRanges::release_raw_writes(self, reader);
    }
}

#[async_trait(?Send)]
impl Watch for client::Watch {
    fn cursor(&self) -> u64 {
        client::Watch::cursor(self)
    }

    fn read_now(&mut self) {
        client::Watch::read_now(self);
    }

    fn stop_when_behind(&mut self, stops: bool) {
        client::Watch::stop_when_behind(self, stops);
    }

    fn is_behind(&self) -> bool {
        client::Watch::is_behind(self)
    }

    async fn next(&mut self) -> client::Result<Vec<Change>> {
        client::Watch::next(self).await
    }
}
