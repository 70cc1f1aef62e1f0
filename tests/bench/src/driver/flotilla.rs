//! Drivers for Flotilla and the echo that use the client library.

use bytes::Bytes;
use client::{
    Client, Database, KeyRange, Mode, Mutation, Pair, ScanOptions, Snapshot, Transaction,
    TxnOptions,
};
use futures::{StreamExt, stream};

use super::{Change, Changes, Driver, SCAN_ROWS};
use crate::error::{Error, Result};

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

    async fn transact(
        &self,
        body: impl AsyncFnOnce(&mut Transaction) -> client::Result<()> + Clone,
    ) -> Result {
        let outcome = Database::from(self.client.clone()).transact_with(self.options, body).await;
        outcome.map_err(|error| error.downcast().unwrap_or_else(Error::Client))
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
        self.transact(async |txn| {
            for (key, value) in &pairs {
                txn.write(key.clone(), Some(value.clone())).await?;
            }
            Ok(())
        })
        .await
    }

    async fn first_rows(&self, start: Bytes, end: Bytes, limit: u64) -> Result<Vec<Pair>> {
        let options = ScanOptions { limit: Some(limit), ..ScanOptions::range(start, end) };
        Ok(self.snapshot().await?.scan(options).collect().await?)
    }

    async fn delete(&self, keys: Vec<Bytes>) -> Result {
        self.transact(async |txn| {
            for key in &keys {
                txn.write(key.clone(), None).await?;
            }
            Ok(())
        })
        .await
    }

    async fn watch(&self, range: KeyRange) -> Result<Changes> {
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
        self.transact(async |txn| {
            let found = match txn.mode() {
                Mode::Pessimistic => txn.batch_get_for_update(keys.clone()).await?,
                _ => txn.batch_get(keys.clone()).await?,
            };
            for key in &keys {
                let old = found.iter().find(|pair| pair.0 == key).map(|pair| &pair.1);
                txn.write(key.clone(), Some(change(old).map_err(client::Error::abort)?)).await?;
            }
            Ok(())
        })
        .await
    }
}
