//! Chained commits, which only stores of version 0.1.4 serve. Later stores refuse them, and these
//! types remain for the programs that name them.
//!
//! A *chain* is a sequence of one-phase commits in one region, of which each takes effect only if
//! the previous one does. So a client can have several under way that build on each other.

use bytes::Bytes;

/// Identifies a transaction. The key keeps clients with different prefixes apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnName {
    /// Its primary key.
    pub primary: Bytes,
    /// Its start timestamp.
    pub start_ts: u64,
}

/// The place of a commit in its chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Chain {
    /// It depends on no other commit.
    First,
    /// It depends on the commit of this transaction.
    After(TxnName),
}

/// A chained commit on its way into the log of its region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChainLink {
    /// The transaction that commits.
    pub name: TxnName,
    /// The timestamp that the store has chosen for it.
    pub commit_ts: u64,
    /// What it depends on.
    pub chain: Chain,
}
