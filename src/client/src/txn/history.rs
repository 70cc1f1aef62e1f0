//! Fails a commit whose transaction has read or locked keys across a break in history.
//!
//! Reads do not look for breaks, so that they need no scheduler. The commit does that for them,
//! first with the record that the client takes for current by its own clock. A commit that writes
//! checks again with each timestamp that it fetches. That costs no call, and needs no clock.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::flotillapb::HistoryBreaks;
use proto::keys::successor;

use super::read_set::ReadSet;
use crate::client::Client;
use crate::core::breaks::check_snapshot;
use crate::error::Result;

/// What a transaction has relied on.
#[derive(Debug)]
pub(crate) struct HistoryCheck {
    pub(super) client: Client,
    pub(super) start_ts: u64,
    pub(super) reads: ReadSet,
    /// The keys with a pessimistic lock, and the earliest timestamp at which one was locked.
    pub(super) locks: Option<(BTreeSet<Bytes>, u64)>,
}

impl HistoryCheck {
    pub(super) async fn before_commit(&self) -> Result<()> {
        let breaks = self.client.breaks_since(self.start_ts).await?;
        breaks.map_or(Ok(()), |breaks| self.check(&breaks))
    }

    pub(super) async fn after_timestamp(&self) -> Result<()> {
        if self.client.known_revision() <= self.start_ts {
            return Ok(());
        }
        self.check(&*Box::pin(self.client.breaks()).await?)
    }

    fn check(&self, breaks: &HistoryBreaks) -> Result<()> {
        self.reads.check_history(breaks, self.start_ts)?;
        // A lock reads the newest value, so only a later break concerns it. That removes the lock.
        let Some((keys, locked_at)) = &self.locks else { return Ok(()) };
        keys.iter().try_for_each(|key| check_snapshot(breaks, *locked_at, key, &successor(key)))
    }
}
