//! The stream that scans and watches return.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::stream::{BoxStream, Stream, StreamExt};

use crate::error::Result;

/// A [`Stream`] of results. It needs no pinning, and [`Results::next`] needs no other crate.
#[must_use = "nothing is read until the stream is polled"]
pub struct Results<'a, T>(BoxStream<'a, Result<T>>);

impl<'a, T> Results<'a, T> {
    pub(super) fn new(stream: impl Stream<Item = Result<T>> + Send + 'a) -> Results<'a, T> {
        Results(stream.fuse().boxed())
    }

    /// Waits for the next result, or returns `None` at the end. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<Result<T>> {
        self.0.next().await
    }
}

impl<T> Stream for Results<'_, T> {
    type Item = Result<T>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<T>>> {
        self.0.poll_next_unpin(context)
    }
}

impl<T> fmt::Debug for Results<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Results").finish_non_exhaustive()
    }
}
