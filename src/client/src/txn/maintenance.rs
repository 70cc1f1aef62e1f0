//! Maintenance and diagnosis of transactional data: resolving the locks of old transactions,
//! destroying ranges, and reading all versions of a key.

use bytes::Bytes;
use proto::flotillapb::{ChangesRequest, ChangesResponse};
use proto::kvrpcpb::{
    DeleteRangeRequest, LockInfo, MvccGetByKeyRequest, MvccInfo, ScanLockRequest,
};

use super::resolve_locks::{ResolveLocks, ResolveLocksOptions, ResolveLocksReport, StuckLock};
use crate::client::Client;
use crate::core::arguments::{check_bound, check_key};
use crate::core::{Reply, Request};
use crate::error::{Error, Result};
use crate::txn::{Answer, Command, Execution};

/// The most locks of a page of [`Client::lock_page`].
const PAGE_LOCKS_MAX: u32 = 256;

impl Client {
    /// Reads one page of the locks of the transactions that have started up to a timestamp, without
    /// resolving them. Also returns the key at which the next page begins, if there is one.
    #[doc(hidden)]
    pub async fn lock_page(
        &self,
        from: Bytes,
        up_to: u64,
    ) -> Result<(Vec<LockInfo>, Option<Bytes>)> {
        let driver: &Client = self;
        let settings = &driver.settings;
        let scan = ScanLockRequest {
            max_version: up_to,
            start_key: from,
            limit: PAGE_LOCKS_MAX,
            ..ScanLockRequest::default()
        };
        let deadline = driver.deadline();
        let scan = Execution::new([Command::ScanLock(scan)], 0, settings, deadline);
        let done = driver.drive(scan, settings, deadline).await.result?.pop();
        let Some((Command::ScanLock(sent), Answer::ScanLock(answer))) = done else {
            return Err(Error::Malformed(format!("{done:?} is no answer to a scan of locks")));
        };
        // A short page may have ended at a limit of bytes, so only an empty one ends a region.
        let next = match answer.locks.last() {
            Some(last) => Some([&last.key[..], &[0]].concat().into()),
            None => Some(sent.end_key).filter(|end| !end.is_empty()),
        };
        Ok((answer.locks, next))
    }

    /// Sends one call of `Changes` to the region in which its range begins. The page's `next_key`
    /// is empty only at the end of the range. `proto/proto/flotilla.proto` describes the
    /// call. Its context needs no region.
    pub async fn changes_page(&self, request: ChangesRequest) -> Result<ChangesResponse> {
        let driver: &Client = self;
        let settings = &driver.settings;
        let end_key = request.end_key.clone();
        let deadline = driver.deadline();
        let read = Execution::new([Command::Changes(request)], 0, settings, deadline);
        let done = driver.drive(read, settings, deadline).await.result?.pop();
        let Some((Command::Changes(sent), Answer::Changes(mut page))) = done else {
            return Err(Error::Malformed(format!("{done:?} is no page of changes")));
        };
        if page.next_key.is_empty() && sent.end_key != end_key {
            page.next_key = sent.end_key;
        }
        Ok(page)
    }

    /// Resolves one page of the locks of old transactions. Garbage collection needs this before it
    /// can remove old versions.
    ///
    /// A lock that cannot be resolved, for example because it names no valid primary, is left alone
    /// and reported.
    pub async fn resolve_lock_page(
        &self,
        wanted: ResolveLocksOptions,
    ) -> Result<(ResolveLocksReport, Option<StuckLock>)> {
        let driver: &Client = self;
        let settings = &driver.settings;
        let deadline = driver.deadline();
        let machine = ResolveLocks::new(wanted, settings, deadline);
        driver.drive(machine, settings, deadline).await
    }

    /// Removes all transactional data in [start, end), including locks and old versions; an empty
    /// `end` is +inf. Running transactions are ignored, and it cannot be undone. Works region by
    /// region: after an error a part may have been removed. Watches and earlier snapshots of the
    /// range [fail](Error::is_history_break).
    pub async fn destroy_range(
        &self,
        start: impl Into<Bytes>,
        end: impl Into<Bytes>,
    ) -> Result<()> {
        let driver: &Client = self;
        let settings = &driver.settings;
        let mut start_key = start.into();
        let end_key = end.into();
        check_bound(&start_key)?;
        check_bound(&end_key)?;
        while end_key.is_empty() || start_key < end_key {
            let part = DeleteRangeRequest {
                start_key: start_key.clone(),
                end_key: end_key.clone(),
                ..DeleteRangeRequest::default()
            };
            let deadline = driver.deadline();
            let part = Execution::new([Command::DeleteRange(part)], 0, settings, deadline);
            let outcome = driver.drive(part, settings, deadline).await;
            driver.doubt_revision();
            let done = outcome.result?;
            let Some((Command::DeleteRange(done), Answer::DeleteRange(_))) = done.first() else {
                return Err(Error::Malformed(format!("{done:?} is no answer to a range deletion")));
            };
            if done.end_key.is_empty() {
                break;
            }
            start_key = done.end_key.clone();
        }
        Ok(())
    }

    /// Reads the lock and the versions of a key, the newest first, as many as fit into one
    /// response. With `below` it returns only versions older than that timestamp, and no lock; call
    /// it repeatedly until no version is returned.
    pub async fn mvcc(&self, key: impl Into<Bytes>, below: Option<u64>) -> Result<MvccInfo> {
        let key = key.into();
        check_key(&key)?;
        let request = MvccGetByKeyRequest { context: None, key, below: below.unwrap_or_default() };
        let command = Request::Txn(Box::new(Command::Mvcc(request)));
        let answer = match self.run_single(command).await? {
            Reply::Txn(answer) => *answer,
            other => return Err(other.unexpected()),
        };
        match answer {
            Answer::Mvcc(answer) if !answer.error.is_empty() => Err(Error::Refused(answer.error)),
            Answer::Mvcc(answer) => Ok(answer.info.unwrap_or_default()),
            other => Err(Error::Malformed(format!("{other:?} is no answer to this request"))),
        }
    }
}
