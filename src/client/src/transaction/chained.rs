//! Commits that are sent before the outcome of the previous one is known ([`proto::chain`]).
//!
//! A chained commit is a single request, which resolves no lock and waits for no disk space. If it
//! does not succeed, its caller awaits the previous commit, and then repeats the same writes at the
//! same start timestamp in an ordinary transaction. Stores recognize that repetition.
//!
//! Stores after version 0.1.4 refuse every chained commit, so there the caller always repeats it.

use std::sync::Arc;
use std::time::Duration;

use proto::chain::Chain;
use proto::kvrpcpb::{CommitChain, Mutation, Op, PrewriteRequest};

use super::commit_ttl;
use super::full_disk::WaitLimit;
use crate::client::Client;
use crate::core::txn::{Answer, Command, Task, TaskOutput};
use crate::core::{Pair, Request};
use crate::error::Error;

/// A small transaction in one region.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct ChainedCommit {
    /// The first pair is the primary key, and must not exist.
    pub pairs: Vec<Pair>,
    /// A timestamp from [`Client::reserve_timestamps`], which is less than a second old.
    pub start_ts: u64,
    /// The commit may have any timestamp from this one on.
    pub commit_ts_min: u64,
    pub chain: Chain,
}

/// How a [`ChainedCommit`] has ended.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChainedOutcome {
    /// It is committed at this timestamp, and so are all before it in its chain.
    Committed(u64),
    /// It has written nothing, and never will.
    Refused,
    /// It may be committed now or later, but only if the previous commit is.
    Undetermined,
}

impl ChainedCommit {
    /// The request to the region of the primary key.
    pub fn into_prewrite(self) -> PrewriteRequest {
        let put = |(key, value)| Mutation { op: Op::Put as i32, key, value, ..Mutation::default() };
        let mut mutations: Vec<Mutation> = self.pairs.into_iter().map(put).collect();
        let primary = mutations.first_mut().expect("a chained commit has a primary key");
        primary.op = Op::Insert as i32;
        let chain = match self.chain {
            Chain::First => CommitChain::default(),
            Chain::After(previous) => CommitChain {
                previous_primary: previous.primary,
                previous_start_version: previous.start_ts,
            },
        };
        PrewriteRequest {
            primary_lock: primary.key.clone(),
            start_version: self.start_ts,
            min_commit_ts: self.commit_ts_min.max(self.start_ts.saturating_add(1)),
            // Readers may meet its locks in the leader's memory.
            lock_ttl: commit_ttl(0).as_millis() as u64,
            txn_size: mutations.len() as u64,
            mutations,
            try_one_pc: true,
            // This makes a store refuse the request if it would ignore the previous commit.
            skip_constraint_check: chain.previous_start_version != 0,
            chain: Some(Box::new(chain)),
            ..PrewriteRequest::default()
        }
    }
}

#[doc(hidden)]
impl Client {
    /// Sends a chained commit, again if its region has another leader.
    pub async fn commit_chained(&self, commit: ChainedCommit) -> ChainedOutcome {
        let Client { driver, settings } = self;
        let _limit = WaitLimit::set(self, commit.start_ts, Duration::ZERO);
        let request = Request::Txn(Box::new(Command::Prewrite(commit.into_prewrite())));
        let task = Task::Run(Arc::new(request));
        let is_undetermined = match driver.task(task, settings, driver.deadline(settings)).await {
            Ok(TaskOutput::Answer { answer, lost }) => match *answer {
                Answer::Prewrite(response) if response.one_pc_commit_ts > 0 => {
                    return ChainedOutcome::Committed(response.one_pc_commit_ts);
                }
                _ => lost,
            },
            Ok(TaskOutput::Regroup { lost }) => lost,
            Ok(other) => panic!("{other:?} is no result of a command"),
            Err(error) => matches!(error, Error::Undetermined(_) | Error::Malformed(_)),
        };
        if is_undetermined { ChainedOutcome::Undetermined } else { ChainedOutcome::Refused }
    }
}
