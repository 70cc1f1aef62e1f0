//! Resolves one lock on behalf of another client. A store does that for a restricted client, which
//! may not ask the lock's primary itself.

use bytes::Bytes;
use proto::kvrpcpb::{CheckTxnStatusRequest, CheckTxnStatusResponse};

use super::resolver::{ResolveFor, resolve};
use crate::client::Client;
use crate::core::txn_status::TxnStatus;
use crate::error::Result;
use crate::txn::{Answer, Command};

/// What [`Client::resolve_lock`] has found out about the transaction of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockStatus {
    /// It has committed at this timestamp.
    Committed(u64),
    /// It is rolled back.
    RolledBack,
    /// Its pessimistic lock was abandoned, and is released. That does not tell its outcome.
    Released,
    /// It is alive, and will commit above the reader's timestamp.
    Pushed,
    /// It is alive, and the caller has to wait.
    Alive {
        /// Its time to live, counted from its start.
        ttl_ms: u64,
    },
    /// The key has neither its lock nor its commit.
    Unknown,
}

impl Client {
    /// Resolves the lock of the transaction `start_ts` on a key, as a reader at `reader_ts` would,
    /// or else a writer. A live transaction is not ended.
    #[doc(hidden)]
    pub async fn resolve_lock(
        &self,
        key: Bytes,
        start_ts: u64,
        reader_ts: Option<u64>,
    ) -> Result<LockStatus> {
        let found = self.look_up_lock(key, start_ts).await?;
        if found.commit_version > 0 {
            return Ok(LockStatus::Committed(found.commit_version));
        }
        let secondary = found.error.and_then(|error| error.primary_mismatch?.lock_info);
        // A rollback record tells nothing: the transaction may have gone on without this key.
        let Some(lock) = found.lock_info.or(secondary) else { return Ok(LockStatus::Unknown) };

        let caller = reader_ts.map_or(ResolveFor::Writer, |at| ResolveFor::Reader { at });
        let resolution = resolve(self, vec![lock], caller, self.deadline()).await?;
        if let Some(live) = resolution.live {
            return Ok(LockStatus::Alive { ttl_ms: live.lock_ttl });
        }
        Ok(match self.with_core(|core| core.txn_statuses.get(start_ts)) {
            Some(TxnStatus::Committed(commit_ts)) => LockStatus::Committed(commit_ts),
            Some(TxnStatus::RolledBack) => LockStatus::RolledBack,
            None if resolution.pushed.is_empty() => LockStatus::Released,
            None => LockStatus::Pushed,
        })
    }

    /// Returns the lock or the record of a transaction on any of its keys. Without timestamps and
    /// with these flags, the check changes nothing.
    async fn look_up_lock(&self, key: Bytes, start_ts: u64) -> Result<CheckTxnStatusResponse> {
        let check = Command::CheckTxnStatus(CheckTxnStatusRequest {
            primary_key: key,
            lock_ts: start_ts,
            verify_is_primary: true,
            resolving_pessimistic_lock: true,
            ..CheckTxnStatusRequest::default()
        });
        match self.command_for_key(check, self.deadline()).await? {
            Answer::CheckTxnStatus(found) => Ok(found),
            other => Err(other.unexpected()),
        }
    }
}
