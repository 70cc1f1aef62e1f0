//! Reads the changes of raw data in passes, by the protocol in `docs/reference/watch-protocol.md`.
//!
//! # Guarantees
//! 1. Whoever applies all pages in order has, after each page, for every key a state that it really
//!    had. When a pass is complete, that is a state at some instant of the pass.
//! 2. Within a pass no key is in two pages, so a pass ends however much is written.
//! 3. Between passes the feed has one cursor for each region.
//!
//! A value that expires is no change until a store removes it; its entry has the time. Cursors do
//! not notice every break in history, so the caller starts a new feed after one.
//!
//! `pass` decides what to ask, and this file keeps the requests in flight.

mod pass;
#[cfg(test)]
mod tests;

use std::rc::Rc;

use bytes::Bytes;
use client::{RawChanges, ScanOptions};
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use proto::limits::KEY_BYTES_MAX;

pub use self::pass::RawPage;
use self::pass::{Pass, ReadId, Span, Wanted};
use crate::cluster::{Cluster, RawChangesRequest};

type Answer = client::Result<RawChanges>;
type Source<'a> = Rc<dyn Fn(RawChangesRequest) -> LocalBoxFuture<'a, Answer> + 'a>;

/// The changes of the raw keys with one prefix, in all column families.
pub struct RawFeed<'a> {
    source: Source<'a>,
    pass: Pass,
    in_flight: FuturesUnordered<LocalBoxFuture<'a, (ReadId, Answer)>>,
}

impl<'a> RawFeed<'a> {
    /// The first pass returns everything, unless `skip_to_present` was called.
    pub fn new(cluster: &'a dyn Cluster, prefix: Bytes) -> RawFeed<'a> {
        RawFeed::of_prefix(Rc::new(|request| cluster.raw_changes(request)), prefix)
    }

    /// Lets the first pass read its regions concurrently; otherwise it finds them one after the
    /// other. The keys ascend, and need not be the current starts of regions.
    pub fn split_at(self, keys: Vec<Bytes>) -> RawFeed<'a> {
        let mut spans = self.pass.spans();
        for key in keys.into_iter().filter(|key| key.len() <= KEY_BYTES_MAX) {
            let is_split =
                |last: &mut Span| last.start < key && (last.end.is_empty() || key < last.end);
            if let Some(last) = spans.pop_if(is_split) {
                spans.push(Span { end: key.clone(), ..last.clone() });
                spans.push(Span { start: key, ..last });
            }
        }
        RawFeed::of_spans(self.source, spans, Wanted::Changes)
    }

    fn of_prefix(source: Source<'a>, prefix: Bytes) -> RawFeed<'a> {
        let ScanOptions { start, end, .. } = ScanOptions::prefix(prefix);
        let all_keys = Span { start, end, cursor: Bytes::new() };
        RawFeed::of_spans(source, vec![all_keys], Wanted::Changes)
    }

    fn of_spans(source: Source<'a>, spans: Vec<Span>, wanted: Wanted) -> RawFeed<'a> {
        RawFeed { source, pass: Pass::new(spans, wanted), in_flight: FuturesUnordered::new() }
    }

    /// Takes cursors for all keys without reading them: the caller scans them afterwards itself.
    /// If the call fails or is dropped, the feed is unchanged.
    pub async fn skip_to_present(&mut self) -> client::Result<()> {
        let source = Rc::clone(&self.source);
        let mut cursors = RawFeed::of_spans(source, self.pass.spans(), Wanted::Cursors);
        // The first pass makes the stores note changes. Its cursors may lie just before their
        // notes begin, which would cause a rescan. Neither pass has a page.
        cursors.next().await?;
        cursors.next().await?;
        *self = RawFeed::of_spans(cursors.source, cursors.pass.spans(), Wanted::Changes);
        Ok(())
    }

    /// The next non-empty page of the current pass; `None` when the pass is complete. The call
    /// after that begins a new pass. Dropping the future, or an error, loses nothing: the next call
    /// goes on.
    pub async fn next(&mut self) -> client::Result<Option<RawPage>> {
        loop {
            while let Some((id, request)) = self.pass.start_read() {
                let answer = (self.source)(request);
                self.in_flight.push(answer.map(move |answer| (id, answer)).boxed_local());
            }
            match self.in_flight.next().await {
                Some((id, Ok(answer))) => {
                    if let Some(page) = self.pass.on_answer(id, answer) {
                        return Ok(Some(page));
                    }
                }
                Some((_, Err(error))) => {
                    // Otherwise later calls would report the same outage, once for each request.
                    self.in_flight.clear();
                    self.pass.repeat_started_reads();
                    return Err(error);
                }
                None => {
                    self.pass = self.pass.successor();
                    return Ok(None);
                }
            }
        }
    }
}
