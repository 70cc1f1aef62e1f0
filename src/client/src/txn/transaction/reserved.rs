//! Transactions whose timestamps were fetched ahead, so that a commit is one call.
//!
//! Such a transaction is not ordered after the commits that were acknowledged before it began. Its
//! caller has to provide that order, as the gateway for etcd's API does with its log.

use std::ops::Range;
use std::time::Duration;

use super::{Transaction, TxnOptions};
use crate::client::Client;
use crate::core::Instant;
use crate::error::Result;

#[doc(hidden)]
impl Client {
    /// Allocates consecutive timestamps, at least one.
    pub async fn reserve_timestamps(&self, count: u16) -> Result<Range<u64>> {
        let count = count.max(1);
        let last = self.last_of_timestamps(count, self.settings.budget).await?;
        Ok(last - u64::from(count) + 1..last.saturating_add(1))
    }

    /// Begins a transaction at a timestamp that was allocated `age` ago, and at which no other
    /// transaction writes.
    pub fn begin_reserved(&self, start_ts: u64, age: Duration, options: TxnOptions) -> Transaction {
        let mut txn = self.begin_at(start_ts, options);
        let age_ns = u64::try_from(age.as_nanos()).unwrap_or(u64::MAX);
        txn.began = Instant(txn.began.0.saturating_sub(age_ns));
        txn
    }
}

#[doc(hidden)]
impl Transaction {
    /// Lets the commit have any timestamp from that of an earlier commit on.
    pub fn commit_not_before(&mut self, commit_ts: u64) {
        self.lower_bound = Some(commit_ts.saturating_sub(1));
    }
}
