//! Decides whether a leader accepts a chained commit ([`proto::chain`]).
//!
//! The writes that a leader queues in one term, for one version of its region, enter the log in
//! that order. If one is committed, so are those before it. If it is then applied with that
//! version, so were they. Thus a commit may follow one that was only queued, and neither the log
//! nor the followers need to know of chains.
//!
//! # Invariant
//! When queued writes are dropped within their term and version, the whole queue is dropped, and
//! all chains are forgotten.
//!
//! Tests: `tests/store/chains.rs`.

use std::collections::VecDeque;

use proto::chain::{Chain, ChainLink, TxnName};
use raft::Term;

use crate::error::RegionError;

/// A region remembers this many chains. The client of an older one has to begin a new chain.
const CHAINS_MAX: usize = 8;

/// The last commit of a chain.
#[derive(Debug)]
struct ChainEnd {
    name: TxnName,
    commit_ts: u64,
    term: Term,
    version: u64,
}

#[derive(Debug, Default)]
pub(super) struct Chains {
    /// The chain that was extended last is at the back.
    ends: VecDeque<ChainEnd>,
}

impl Chains {
    /// Makes a commit the end of its chain. Unless this fails, the caller must queue its write.
    pub(super) fn extend(
        &mut self,
        link: ChainLink,
        term: Term,
        version: u64,
    ) -> Result<(), RegionError> {
        let ChainLink { name, commit_ts, chain } = link;
        self.ends.retain(|end| end.term == term && end.version == version);
        if let Chain::After(previous) = chain {
            let precedes = |end: &ChainEnd| end.name == previous && end.commit_ts <= commit_ts;
            let index = self.ends.iter().position(precedes).ok_or(RegionError::ChainBroken)?;
            self.ends.remove(index);
        }
        if self.ends.len() == CHAINS_MAX {
            self.ends.pop_front();
        }
        self.ends.push_back(ChainEnd { name, commit_ts, term, version });
        Ok(())
    }

    pub(super) fn forget(&mut self) {
        self.ends = VecDeque::new();
    }
}
