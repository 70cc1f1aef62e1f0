//! Commits for programs that handle a full disk themselves.

use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::{Assertion, AssertionLevel, DiskFullOpt, Mutation, Op, PrewriteRequest};

use super::Transaction;
use crate::client::Client;
use crate::core::arguments::check_key;
use crate::error::{Error, Result};
use crate::txn::Command;

/// The outcome of [`Transaction::commit_if_space`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the transaction may not have been committed"]
pub struct SpaceOutcome(std::result::Result<u64, Bytes>);

impl SpaceOutcome {
    /// The commit timestamp, or `None` if nothing was applied for lack of space.
    pub fn commit_ts(&self) -> Option<u64> {
        self.0.as_ref().ok().copied()
    }

    /// A key whose region has no space, or `None` if the transaction is committed.
    pub fn refused_key(&self) -> Option<&Bytes> {
        self.0.as_ref().err()
    }
}

impl Transaction {
    /// Lets the commit use the space that stores keep for emptying a full disk. A transaction that
    /// mostly deletes needs no option; this is for writes that free space in another way.
    pub fn set_disk_full_opt(&mut self, option: DiskFullOpt) {
        self.disk_full_opt = option;
    }

    /// Like [`Transaction::commit`], but waits only for `wait` if a disk is full, and tells that
    /// from other failures. A second is enough for a leader to move to a store that has space.
    pub async fn commit_if_space(mut self, wait: Duration) -> Result<SpaceOutcome> {
        let limit = WaitLimit::set(self.snapshot.client(), self.start_ts(), wait);
        match (self.finish().await, limit.refused_key()) {
            (Ok(commit_ts), _) => Ok(SpaceOutcome(Ok(commit_ts))),
            (Err(Error::Refused(_)), Some(key)) => Ok(SpaceOutcome(Err(key))),
            (Err(error), _) => Err(error),
        }
    }
}

impl Client {
    /// Whether the region of a transactional key accepts new data now, or within `wait`. Nothing is
    /// written, but the caller needs the right to write the key.
    pub async fn has_space_for(&self, key: impl Into<Bytes>, wait: Duration) -> Result<bool> {
        self.has_space_at(key.into(), self.timestamp().await?, wait).await
    }

    /// Like [`Client::has_space_for`], with a timestamp of any age at which nobody writes.
    #[doc(hidden)]
    pub async fn has_space_at(&self, key: Bytes, start_ts: u64, wait: Duration) -> Result<bool> {
        check_key(&key)?;
        // The key must both exist and not exist, which a store checks after the space.
        let impossible = Mutation {
            guard: None,
            op: Op::Insert as i32,
            assertion: Assertion::Exist as i32,
            key: key.clone(),
            value: Bytes::from_static(b"?"),
        };
        let prewrite = PrewriteRequest {
            mutations: vec![impossible],
            primary_lock: key,
            start_version: start_ts,
            try_one_pc: true,
            assertion_level: AssertionLevel::Strict as i32,
            ..PrewriteRequest::default()
        };
        let limit = WaitLimit::set(self, start_ts, wait);
        let outcome = self.execute(Command::Prewrite(prewrite)).await;
        if limit.refused_key().is_some() {
            return Ok(false);
        }
        match outcome {
            Err(Error::Refused(_) | Error::AlreadyExists { .. } | Error::Conflict(_)) => Ok(true),
            Err(Error::TooOld(_)) => Ok(true),
            outcome => outcome.map(|_| true),
        }
    }
}

/// Limits the wait of a transaction for space, until it is dropped.
struct WaitLimit {
    client: Client,
    start_ts: u64,
}

impl WaitLimit {
    fn set(client: &Client, start_ts: u64, wait: Duration) -> WaitLimit {
        client.with_core(|core| core.space_waits.insert(start_ts, wait));
        WaitLimit { client: client.clone(), start_ts }
    }

    fn refused_key(self) -> Option<Bytes> {
        self.client.with_core(|core| core.space_waits.remove(self.start_ts))
    }
}

impl Drop for WaitLimit {
    fn drop(&mut self) {
        self.client.with_core(|core| core.space_waits.remove(self.start_ts));
    }
}
