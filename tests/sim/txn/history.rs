//! The history of all transactions, in the form that the checkers need.

use super::keys::Keys;
use super::operation::{TxnOp, Used, list};
use crate::checkers::{Moment, lists, replay};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;

/// Numbers of transactions by outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnCounts {
    /// Transactions that committed writes.
    pub committed: u64,
    /// Transactions that failed without effect.
    pub failed: u64,
    /// Failures because of a write conflict, a deadlock, or an expired lock.
    pub conflicts: u64,
    /// Transactions whose outcome is unknown.
    pub unknown: u64,
    /// Reads of all keys at one timestamp.
    pub surveys: u64,
    /// Pairs with both keys off in a read of all keys, where write skew is allowed.
    pub skews: u64,
    /// Clients that crashed, by the last request they had sent.
    pub crashes: BTreeMap<&'static str, u64>,
    /// Completed rounds of garbage collection.
    pub collections: u64,
    /// Requests refused because they were below the GC safe point.
    pub too_old: u64,
    /// Ranges that were destroyed.
    pub destroyed: u64,
    /// Requests that another client library could have sent.
    pub probes: u64,
    /// Changes that watchers have delivered.
    pub watched: u64,
}

#[derive(Debug, Default)]
pub struct TxnHistory {
    /// Every transaction that got a start timestamp.
    pub transactions: Vec<replay::Transaction>,
    /// Transactions that read or changed lists.
    pub lists: Vec<lists::Transaction>,
    pub counts: TxnCounts,
    /// The keys that a backup drill may have destroyed or lost under running transactions.
    pub destroyed: Vec<Range<Bytes>>,
    pub used: Used,
}

impl TxnHistory {
    /// Adds a finished transaction. `now` is its end if the client was not told of one.
    pub fn close(
        &mut self,
        process: u64,
        op: &TxnOp,
        mut record: replay::Transaction,
        now: Moment,
        keys: &Keys,
    ) {
        let end = match record.end {
            replay::End::Committed(_) => lists::End::Committed,
            replay::End::Failed => lists::End::Failed,
            replay::End::Unknown => lists::End::Unknown,
        };
        match end {
            lists::End::Committed => self.counts.committed += u64::from(!record.writes.is_empty()),
            lists::End::Failed => self.counts.failed += 1,
            lists::End::Unknown => self.counts.unknown += 1,
        }
        if matches!(op, TxnOp::Fill(_)) {
            // These keys may be destroyed at any time, even before the commit.
            record.writes.clear();
        }
        let name = |key: &Bytes| String::from_utf8_lossy(key).into_owned();
        let reads = record.reads.iter().filter(|read| keys.lists.contains(&read.key));
        let reads = reads.map(|read| lists::Step::Read(name(&read.key), list(read.value.as_ref())));
        let appends: &[(Bytes, u64)] = match op {
            TxnOp::Lists { appends, .. } => appends,
            _ => &[],
        };
        let appends = appends.iter().map(|(key, token)| lists::Step::Append(name(key), *token));
        let steps: Vec<lists::Step> = reads.chain(appends).collect();
        if !steps.is_empty() {
            let began = record.began;
            self.lists.push(lists::Transaction { process, began, ended: now, end, steps });
        }
        self.transactions.push(record);
    }

    /// Runs the checkers.
    pub fn check(&self, versions: &replay::Versions) -> Result<(), String> {
        replay::check(&self.transactions, versions).map_err(|violation| {
            let told = violation.operations.iter().filter_map(|at| self.transactions.get(*at));
            let told: Vec<String> = told.map(|one| format!("\n    {one:?}")).collect();
            violation.what + &told.concat()
        })?;
        lists::check(&self.lists)
    }
}
