//! Drivers for Flotilla and the echo: the client library, and unary calls.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use client::{Client, Mode, Mutation, Pair, ScanOptions, Snapshot, TxnOptions, WatchRange};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use proto::errorpb;
use proto::kvrpcpb::{Context, RawGetRequest, RawPutRequest, RawScanRequest};
use proto::tikvpb::tikv_client::TikvClient;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::{Change, Changes, Driver, SCAN_ROWS};
use crate::cluster::{Cluster, Leader};
use crate::error::{Result, failed};

#[tonic::async_trait]
impl Driver for Client {
    async fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
        Ok(Client::get(self, key).await?)
    }

    async fn put(&self, key: Bytes, value: Bytes) -> Result {
        Ok(Client::put(self, key, value).await?)
    }

    async fn scan(&self, start: Bytes, end: Bytes) -> Result<usize> {
        Ok(self.first_rows(start, end, SCAN_ROWS).await?.len())
    }

    async fn write(&self, pairs: Vec<Pair>) -> Result {
        Ok(self.batch_put(pairs).await?)
    }

    async fn first_rows(&self, start: Bytes, end: Bytes, limit: u64) -> Result<Vec<Pair>> {
        let options = ScanOptions { limit: Some(limit), ..ScanOptions::range(start, end) };
        Ok(Client::scan(self, options).collect().await?)
    }

    async fn write_expiring(&self, pairs: Vec<Pair>, ttl_seconds: u64) -> Result {
        let put = |(key, value)| Mutation::PutFor { key, value, ttl_seconds };
        Ok(Client::write(self, pairs.into_iter().map(put).collect()).await?)
    }

    async fn delete(&self, keys: Vec<Bytes>) -> Result {
        Ok(self.batch_delete(keys).await?)
    }

    async fn delete_range(&self, start: Bytes, end: Bytes) -> Result {
        Ok(Client::delete_range(self, start, end).await?)
    }
}

pub(crate) struct Transactions {
    pub(crate) client: Client,
    pub(crate) options: TxnOptions,
}

impl Transactions {
    async fn snapshot(&self) -> Result<Snapshot> {
        Ok(self.client.snapshot(self.client.timestamp().await?))
    }
}

#[tonic::async_trait]
impl Driver for Transactions {
    async fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
        Ok(self.snapshot().await?.get(key).await?)
    }

    async fn scan(&self, start: Bytes, end: Bytes) -> Result<usize> {
        Ok(self.snapshot().await?.scan(ScanOptions::range(start, end)).collect().await?.len())
    }

    async fn read(&self, keys: Vec<Bytes>) -> Result<Vec<Pair>> {
        Ok(self.snapshot().await?.batch_get(keys).await?)
    }

    async fn write(&self, pairs: Vec<Pair>) -> Result {
        let transaction = self.client.run(self.options, |txn| {
            let pairs = pairs.clone();
            Box::pin(async move {
                for (key, value) in pairs {
                    txn.put(key, value).await?;
                }
                Ok(())
            })
        });
        transaction.await
    }

    async fn first_rows(&self, start: Bytes, end: Bytes, limit: u64) -> Result<Vec<Pair>> {
        let options = ScanOptions { limit: Some(limit), ..ScanOptions::range(start, end) };
        Ok(self.snapshot().await?.scan(options).collect().await?)
    }

    async fn delete(&self, keys: Vec<Bytes>) -> Result {
        let transaction = self.client.run(self.options, |txn| {
            let keys = keys.clone();
            Box::pin(async move {
                for key in keys {
                    txn.delete(key).await?;
                }
                Ok(())
            })
        });
        transaction.await
    }

    async fn watch(&self, range: WatchRange) -> Result<Changes> {
        let watch = self.client.watch(range, self.client.timestamp().await?);
        let deliveries = stream::try_unfold(watch, async |mut watch| {
            loop {
                if let count @ 1.. = watch.next().await?.len() {
                    return Ok(Some((count, watch)));
                }
            }
        });
        Ok(deliveries.boxed())
    }

    async fn update(&self, keys: Vec<Bytes>, change: Change) -> Result {
        let transaction = self.client.run(self.options, |txn| {
            let keys = keys.clone();
            Box::pin(async move {
                let found = match txn.mode() {
                    Mode::Optimistic => txn.batch_get(keys.clone()).await?,
                    Mode::Pessimistic => txn.batch_get_for_update(keys.clone()).await?,
                };
                for key in keys {
                    let old = found.iter().find(|pair| pair.0 == key).map(|pair| &pair.1);
                    txn.put(key, change(old)?).await?;
                }
                Ok(())
            })
        });
        transaction.await
    }
}

/// One gRPC call per request with generated stubs, as for etcd.
pub(crate) struct Unary {
    cluster: Cluster,
    /// A key of the region whose leader gets the calls; `None` if the server routes them.
    key: Option<Bytes>,
    route: Mutex<(TikvClient<Channel>, Option<Context>)>,
    is_rerouting: AtomicBool,
}

impl Unary {
    pub(crate) fn new(cluster: &Cluster, key: Bytes, leader: &Leader) -> Result<Self> {
        let stub = TikvClient::new(cluster.channel(&leader.address)?);
        let route = Mutex::new((stub, Some(leader.context.clone())));
        Ok(Self {
            cluster: cluster.clone(),
            key: Some(key),
            route,
            is_rerouting: AtomicBool::new(false),
        })
    }

    /// Sends calls without a context to the scheduler.
    pub(crate) fn plain(cluster: &Cluster) -> Result<Self> {
        let route = Mutex::new((TikvClient::new(cluster.channel(&cluster.scheduler)?), None));
        Ok(Self {
            cluster: cluster.clone(),
            key: None,
            route,
            is_rerouting: AtomicBool::new(false),
        })
    }

    /// Unwraps a response. After an error, one of the clients looks the leader up again.
    async fn check<R>(
        &self,
        response: std::result::Result<Response<R>, Status>,
        region_error: fn(&R) -> &Option<errorpb::Error>,
    ) -> Result<R> {
        let error = match response {
            Ok(response) => match region_error(response.get_ref()) {
                None => return Ok(response.into_inner()),
                Some(error) => failed(format!("region error: {}", error.message)),
            },
            Err(status) => status.into(),
        };
        if let Some(key) = &self.key
            && !self.is_rerouting.swap(true, Ordering::Relaxed)
        {
            let leader = Box::pin(self.cluster.leader(key)).await;
            self.is_rerouting.store(false, Ordering::Relaxed);
            let rerouted = Self::new(&self.cluster, key.clone(), &leader?)?;
            *self.route.lock() = rerouted.route.into_inner();
        }
        Err(error)
    }
}

#[tonic::async_trait]
impl Driver for Unary {
    async fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
        let (mut stub, context) = self.route.lock().clone();
        let response = stub.raw_get(RawGetRequest { context, key, ..Default::default() }).await;
        let get = self.check(response, |get| &get.region_error).await?;
        let value = (!get.not_found).then_some(get.value);
        if get.error.is_empty() { Ok(value) } else { Err(failed(get.error)) }
    }

    async fn put(&self, key: Bytes, value: Bytes) -> Result {
        let (mut stub, context) = self.route.lock().clone();
        let request = RawPutRequest { context, key, value, ..Default::default() };
        let put = self.check(stub.raw_put(request).await, |put| &put.region_error).await?;
        if put.error.is_empty() { Ok(()) } else { Err(failed(put.error)) }
    }

    async fn scan(&self, start_key: Bytes, end_key: Bytes) -> Result<usize> {
        let (mut stub, context) = self.route.lock().clone();
        let limit = SCAN_ROWS as u32;
        let request = RawScanRequest { context, start_key, end_key, limit, ..Default::default() };
        Ok(self.check(stub.raw_scan(request).await, |scan| &scan.region_error).await?.kvs.len())
    }

    /// Uses the client library: this call only loads the keys, which is not measured.
    async fn write(&self, pairs: Vec<Pair>) -> Result {
        Ok(self.cluster.client.batch_put(pairs).await?)
    }
}
