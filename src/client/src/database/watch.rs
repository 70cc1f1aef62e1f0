//! Watches as streams.

use bytes::Bytes;
use futures::stream;

use super::results::Results;
use crate::error::{Error, Result};
use crate::watch::feed::Change;
use crate::watch::{RawWatch, Watch};

/// The next commits of a [watch](super::Database::watch).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Commits {
    /// The changes in commit order. Each transaction is whole, as far as it lies in the range. The
    /// list is empty if only the cursor has moved.
    pub changes: Vec<Change>,
    /// A watch that begins after this timestamp delivers exactly the changes that follow.
    pub cursor: u64,
}

/// The newest state of a raw key, from a [watch](super::Raw::watch).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RawChange {
    /// The key.
    pub key: Bytes,
    /// The value, or `None` if the key was deleted or has expired.
    pub value: Option<Bytes>,
}

pub(super) fn commits(watch: Watch) -> Results<'static, Commits> {
    Results::new(stream::unfold(Some(watch), |watch| async move {
        let mut watch = watch?;
        let changes = watch.next().await;
        let commits = changes.map(|changes| Commits { changes, cursor: watch.cursor() });
        Some(deliver(commits, watch))
    }))
}

pub(super) fn raw_changes(watch: RawWatch) -> Results<'static, Vec<RawChange>> {
    Results::new(stream::unfold(Some(watch), |watch| async move {
        let mut watch = watch?;
        let changes = watch.next().await.map(named_changes);
        Some(deliver(changes, watch))
    }))
}

fn named_changes(changes: Vec<(Bytes, Option<Bytes>)>) -> Vec<RawChange> {
    changes.into_iter().map(|(key, value)| RawChange { key, value }).collect()
}

/// Returns the next item of a stream, and the watch if it can go on.
fn deliver<T, W>(result: Result<T>, watch: W) -> (Result<T>, Option<W>) {
    let can_go_on = result.as_ref().err().is_none_or(Error::is_retryable);
    (result, can_go_on.then_some(watch))
}
