//! Extends the time to live of a transaction's primary lock, and with it of the transaction. The
//! age of the transaction is computed from the scheduler's timestamps.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::TxnHeartBeatRequest;

use crate::client::Client;
use crate::core::txn_command::Command;
use crate::error::Result;
use crate::timestamp::physical_ms;

/// Locks are kept alive for at most this long. Then their transaction has presumably been
/// forgotten.
const TXN_LIFETIME_MAX: Duration = Duration::from_secs(60 * 60);

/// The lock that heartbeats extend.
pub(super) struct PrimaryLock {
    pub(super) key: Bytes,
    pub(super) start_ts: u64,
    /// How long it lives from now on without a heartbeat.
    pub(super) ttl: Duration,
}

impl PrimaryLock {
    /// Sends heartbeats until the future is dropped. Most transactions end before the first.
    pub(super) async fn keep_alive(&self, client: &Client) {
        let began = client.now();
        let mut pause = self.ttl / 2;
        while client.now().since(began) < TXN_LIFETIME_MAX {
            client.transport().sleep(pause).await;
            pause = match Box::pin(self.extend(client)).await {
                Ok(()) => client.settings.lock_ttl / 2,
                // The primary may not be locked yet.
                Err(_) => self.ttl / 4,
            };
        }
    }

    /// Runs `work`, and keeps the lock alive meanwhile.
    pub(super) async fn keep_alive_during<T>(
        &self,
        client: &Client,
        work: impl Future<Output = T>,
    ) -> T {
        let heartbeats = async {
            self.keep_alive(client).await;
            pending().await
        };
        tokio::select! {
            biased;
            output = work => output,
            never = heartbeats => never,
        }
    }

    async fn extend(&self, client: &Client) -> Result<()> {
        let now_ms = physical_ms(client.timestamp().await?);
        let age = Duration::from_millis(now_ms.saturating_sub(physical_ms(self.start_ts)));
        let heartbeat = TxnHeartBeatRequest {
            primary_lock: self.key.clone(),
            start_version: self.start_ts,
            advise_lock_ttl: ttl_ms(age, client.settings.lock_ttl),
            ..TxnHeartBeatRequest::default()
        };
        client.execute(Command::TxnHeartBeat(heartbeat)).await.map(drop)
    }
}

/// The time to live of a lock counts from the start of its transaction. This is that of a lock
/// which lives for `ttl` from now on, in a transaction of this `age`.
pub(super) fn ttl_ms(age: Duration, ttl: Duration) -> u64 {
    u64::try_from(age.saturating_add(ttl).as_millis()).unwrap_or(u64::MAX)
}
