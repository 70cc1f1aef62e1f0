//! Calls for tools: one page of changes, the destruction of a range, and all versions of a key.

use bytes::Bytes;
use proto::flotillapb::{ChangesRequest, ChangesResponse};
use proto::kvrpcpb::{DeleteRangeRequest, MvccGetByKeyRequest, MvccInfo};

use crate::client::Client;
use crate::core::arguments::{check_bound, check_key};
use crate::error::{Error, Result};
use crate::txn::{Answer, Command};

impl Client {
    /// Sends one call of `Changes` to the region in which its range begins. The page's `next_key`
    /// is empty only at the end of the range. `proto/proto/flotilla.proto` describes the
    /// call. Its context needs no region.
    pub async fn changes_page(&self, request: ChangesRequest) -> Result<ChangesResponse> {
        let end_key = request.end_key.clone();
        let (sent, mut page) = match self.execute_page(Command::Changes(request)).await? {
            (Command::Changes(sent), Answer::Changes(page)) => (sent, page),
            (_, other) => return Err(other.unexpected()),
        };
        if page.next_key.is_empty() && sent.end_key != end_key {
            page.next_key = sent.end_key;
        }
        Ok(page)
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
            let outcome = self.execute_page(Command::DeleteRange(part)).await;
            self.doubt_revision();
            match outcome? {
                (Command::DeleteRange(done), _) if done.end_key.is_empty() => break,
                (Command::DeleteRange(done), _) => start_key = done.end_key,
                (_, other) => return Err(other.unexpected()),
            }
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
        match self.command_for_key(Command::Mvcc(request), self.deadline()).await? {
            Answer::Mvcc(answer) if !answer.error.is_empty() => Err(Error::Refused(answer.error)),
            Answer::Mvcc(answer) => Ok(answer.info.unwrap_or_default()),
            other => Err(other.unexpected()),
        }
    }
}
