//! Reads the changes of raw data in passes, with `Client::raw_changes`.
//!
//! # Guarantees
//! 1. Whoever applies all pages in order has, after each page, for every key a state that it really
//!    had. When a pass is complete, that is a state at some instant of the pass. A pass that has
//!    deferred a rescan is not complete, and the next one goes on with that.
//! 2. Within a pass no key is in two pages, so a pass ends however much is written.
//! 3. Between passes the feed has one cursor for each region. A pass reads only the regions that
//!    the stores name as written.
//! 4. A complete pass has a [*moment*](RawFeed::moment) if all its pages are from the snapshots of
//!    its `cut`. The pages so far then add up to exactly the data at that timestamp. A region that
//!    is found unchanged after the timestamp needs no snapshot, because it has no page.
//!
//! A value that expires is no change until a store removes it; its entry has the time. Cursors do
//! not notice every break in history, so the caller starts a new feed after one.
//!
//! `pass` decides what to ask, and this file keeps the requests in flight.

mod cut;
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

use self::cut::{Cut, Cutter};
pub use self::pass::RawPage;
pub(crate) use self::pass::Span;
use self::pass::{Pass, ReadId, Wanted};
use crate::cluster::{Cluster, RawChangesRequest};
use crate::format::KeyRange;

type Answer = client::Result<RawChanges>;
type Source<'a> = Rc<dyn Fn(RawChangesRequest) -> LocalBoxFuture<'a, Answer> + 'a>;

/// The changes of the raw keys with one prefix, in all column families.
pub struct RawFeed<'a> {
    source: Source<'a>,
    cutter: Cutter<'a>,
    /// Whether the stores are asked for snapshots, for which they hold writes.
    pub(crate) seeks_moments: bool,
    moment: Option<u64>,
    /// The spans after the last pass. They are adjacent, and in order.
    spans: Rc<[Span]>,
    has_deferred: bool,
    running: Option<RunningPass<'a>>,
}

impl<'a> RawFeed<'a> {
    /// The first passes return everything, unless `skip_to_present` was called.
    pub fn new(cluster: &'a dyn Cluster, prefix: Bytes) -> RawFeed<'a> {
        let stores = || cluster.changed_ranges(&prefix);
        let cutter = Cutter::new(stores, Box::new(|| cluster.timestamp()));
        RawFeed::of_prefix(Rc::new(|request| cluster.raw_changes(request)), cutter, prefix)
    }

    fn of_prefix(source: Source<'a>, cutter: Cutter<'a>, prefix: Bytes) -> RawFeed<'a> {
        let ScanOptions { start, end, .. } = ScanOptions::prefix(prefix);
        let spans = [Span { start, end, cursor: Bytes::new() }].into();
        RawFeed {
            source,
            cutter,
            seeks_moments: true,
            moment: None,
            spans,
            has_deferred: false,
            running: None,
        }
    }

    /// Lets the first pass read its regions concurrently; otherwise it finds them one after the
    /// other. The keys ascend, and need not be the current starts of regions.
    pub fn split_at(self, keys: Vec<Bytes>) -> RawFeed<'a> {
        let mut spans = self.spans.to_vec();
        for key in keys.into_iter().filter(|key| key.len() <= KEY_BYTES_MAX) {
            let is_split =
                |last: &mut Span| last.start < key && (last.end.is_empty() || key < last.end);
            if let Some(last) = spans.pop_if(is_split) {
                spans.push(Span { end: key.clone(), ..last.clone() });
                spans.push(Span { start: key, ..last });
            }
        }
        self.resume(spans)
    }

    /// Goes on from the [`RawFeed::spans`] of an earlier feed of the same keys.
    pub(crate) fn resume(self, spans: Vec<Span>) -> RawFeed<'a> {
        RawFeed { spans: spans.into(), ..self }
    }

    /// The cursors after the last pass.
    pub(crate) fn spans(&self) -> Rc<[Span]> {
        Rc::clone(&self.spans)
    }

    /// Whether the last pass has left rescans to the next one.
    pub fn has_deferred(&self) -> bool {
        self.has_deferred
    }

    /// The timestamp whose data the pages add up to, after a pass that has one. A running pass may
    /// still lose it.
    pub fn moment(&self) -> Option<u64> {
        self.moment
    }

    /// Takes cursors for all keys without reading them: the caller scans them afterwards itself.
    /// If the call fails or is dropped, the feed is unchanged.
    pub async fn skip_to_present(&mut self) -> client::Result<()> {
        let mut spans = self.spans.to_vec();
        // The first pass makes the stores note changes. Its cursors may lie just before their
        // notes begin, which would cause a rescan. Neither pass has a page.
        for _ in 0..2 {
            let mut running =
                RunningPass::new(Pass::new(&spans, &[KeyRange::default()], Wanted::Cursors));
            running.next_page(&self.source).await?;
            spans = running.pass.next_spans();
        }
        self.spans = spans.into();
        self.running = None;
        Ok(())
    }

    /// The next non-empty page of the current pass; `None` when the pass has ended. The call after
    /// that begins a new pass. Dropping the future, or an error, loses nothing: the next call goes
    /// on.
    pub async fn next(&mut self) -> client::Result<Option<RawPage>> {
        let running = match &mut self.running {
            Some(running) => running,
            none => {
                self.moment = None;
                // After a pass that has deferred rescans, this one probably does so too.
                let wants_snapshots = self.seeks_moments && !self.has_deferred;
                let Cut { timestamp, written, snapshots } =
                    self.cutter.cut(wants_snapshots).await?;
                self.moment = Some(timestamp);
                let pass = Pass::new(&self.spans, &written, Wanted::Changes);
                none.insert(RunningPass::new(pass.with_snapshots(snapshots)))
            }
        };
        let page = running.next_page(&self.source).await?;
        if running.pass.has_deferred || running.pass.has_current_data {
            self.moment = None;
        }
        if page.is_none() {
            self.spans = running.pass.next_spans().into();
            self.has_deferred = running.pass.has_deferred;
            self.running = None;
        }
        Ok(page)
    }
}

/// A pass with its requests in flight.
struct RunningPass<'a> {
    pass: Pass,
    in_flight: FuturesUnordered<LocalBoxFuture<'a, (ReadId, Answer)>>,
}

impl<'a> RunningPass<'a> {
    fn new(pass: Pass) -> RunningPass<'a> {
        RunningPass { pass, in_flight: FuturesUnordered::new() }
    }

    async fn next_page(&mut self, source: &Source<'a>) -> client::Result<Option<RawPage>> {
        loop {
            while let Some((id, request)) = self.pass.start_read() {
                let answer = source(request);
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
                None => return Ok(None),
            }
        }
    }
}
