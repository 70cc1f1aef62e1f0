//! The prefixes under which gateways keep their data, whether they run or not.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use relay::Cluster;

const READ_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct GatewayPrefixes {
    cluster: Arc<Cluster>,
    /// The prefixes, for as long as a task keeps them current.
    known: Mutex<Option<Vec<Bytes>>>,
}

impl GatewayPrefixes {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Arc<GatewayPrefixes> {
        Arc::new(GatewayPrefixes { cluster, known: Mutex::default() })
    }

    /// Only the first call waits for the scheduler. From then on, they are read in the background.
    pub(crate) async fn get(self: &Arc<Self>) -> client::Result<Vec<Bytes>> {
        if let Some(prefixes) = self.known.lock().clone() {
            return Ok(prefixes);
        }
        let prefixes = Box::pin(self.read()).await?;
        if self.known.lock().replace(prefixes.clone()).is_none() {
            tokio::spawn(keep_current(Arc::downgrade(self)));
        }
        Ok(prefixes)
    }

    async fn read(&self) -> client::Result<Vec<Bytes>> {
        Ok(self.cluster.read_gateways().await?.into_iter().map(|gateway| gateway.prefix).collect())
    }
}

/// Ends when a read fails. The prefixes are then forgotten, so that no call uses outdated ones.
async fn keep_current(prefixes: Weak<GatewayPrefixes>) {
    loop {
        tokio::time::sleep(READ_INTERVAL).await;
        let Some(prefixes) = prefixes.upgrade() else { return };
        let read = prefixes.read().await.ok();
        let has_failed = read.is_none();
        *prefixes.known.lock() = read;
        if has_failed {
            return;
        }
    }
}
