//! Watches: [`Watch`] for the history of transactional data, [`RawWatch`] for the state of raw
//! data. Both read when a store tells of a write ([`wakeups`]), and now and then without one.
//!
//! Tests: `tests/processes/watch.rs`.

pub(crate) mod changed_ranges;
pub(crate) mod feed;
mod raw;
mod round;
mod signal;
mod wakeups;

use std::collections::VecDeque;

use futures::future::BoxFuture;

pub(crate) use self::raw::RawWatch;
use self::round::Rounds;
pub use self::signal::WriteSignal;
use self::wakeups::Wakeups;
use crate::client::Client;
use crate::core::Instant;
use crate::core::arguments::check_bound;
use crate::core::breaks::check_watch;
use crate::error::{Error, Result};
use crate::key_range::KeyRange;
use crate::readers::{Reader, ReaderKind};
use crate::watch::feed::{Change, Feed};

/// A batch ends with the commit timestamp at which it has this many changes.
const BATCH_CHANGES: usize = 1024;

/// What a round gives back: the feed for the next one, and the changes.
type EndedRound = (Rounds, Feed, Result<Vec<Change>>);

impl Client {
    /// Watches transactional data for the commits above the timestamp `after`, which is that of a
    /// snapshot, from [`Client::timestamp`], or the [`Watch::cursor`] of an earlier watch.
    /// [`crate::Database::watch`] offers it as a stream.
    pub fn watch(&self, range: KeyRange, after: u64) -> Watch {
        let now = self.now();
        Watch {
            feed: Feed::new(&range, after, now),
            rounds: Some(Rounds {
                client: self.clone(),
                range: range.clone(),
                changed: self.changed_ranges(range.clone()),
            }),
            round: None,
            wakeups: Wakeups::new(self, &range, false),
            undelivered: VecDeque::new(),
            cursor: after,
            is_checked: false,
            checks_breaks: true,
            is_break_check_due: true,
            reported_at: now,
            _reader: self.shared.readers.add(ReaderKind::Snapshot, after),
            client: self.clone(),
            range,
        }
    }
}

/// Delivers every put and delete that is committed in a range, once and in commit order. While it
/// lives, garbage collection keeps the changes from its last batch on, as for a
/// [`crate::Transaction`]: from half their life time on. So a safe point that somebody moves to the
/// present may end it.
///
/// A recovery, a restore and [`Client::destroy_range`] change keys in a way that their versions do
/// not tell. They end the watches of those keys with an [error](Error::is_history_break).
pub struct Watch {
    client: Client,
    range: KeyRange,
    feed: Feed,
    /// A running round has taken this, and gives it back.
    rounds: Option<Rounds>,
    round: Option<BoxFuture<'static, EndedRound>>,
    wakeups: Wakeups,
    undelivered: VecDeque<Change>,
    cursor: u64,
    /// Whether the range and the first cursor were found valid.
    is_checked: bool,
    checks_breaks: bool,
    /// Whether the cursor has yet to be checked against the breaks: at first, and after each round.
    is_break_check_due: bool,
    /// When a lock was last reported as an error.
    reported_at: Instant,
    _reader: Reader,
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").field("feed", &self.feed).finish_non_exhaustive()
    }
}

impl Watch {
    /// The timestamp up to which all changes were delivered. A watch from it delivers the rest.
    pub fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Sets about how much memory the changes of one round of reads may take; by default 64 MiB.
    /// The changes of one commit timestamp are always read together.
    pub fn set_memory_limit(&mut self, bytes: usize) {
        self.feed.bytes_max = bytes.clamp(1, usize::MAX / 4);
    }

    /// Makes [`Watch::next`] return no changes, and leave the cursor where it is, if those up to
    /// the present exceed the memory limit. This is for a caller that has a cheaper way to read a
    /// backlog: to deliver it in commit order, a watch scans its regions once for each fill of the
    /// memory.
    pub fn stop_when_behind(&mut self, stops: bool) {
        self.feed.stops_when_full = stops;
    }

    /// Whether the last round of reads has left changes that were committed before it.
    pub fn is_behind(&self) -> bool {
        self.feed.is_behind()
    }

    /// The changes that are in memory, and that [`Watch::next`] has not returned yet.
    pub fn undelivered(&self) -> impl Iterator<Item = &Change> {
        self.undelivered.iter()
    }

    /// Makes the watch deliver the data of etcd's API in its range too, or fail if it may not.
    #[doc(hidden)]
    pub fn include_gateway_rows(&mut self) {
        self.feed.shared_prefix_bytes = None;
    }

    /// Makes each round ask the stores which ranges have changed, as with many regions.
    #[doc(hidden)]
    pub fn always_ask_stores(&mut self) {
        self.feed.regions_read_at_once = 0;
    }

    /// Lets the watch go on past breaks in history. The caller must check [`Client::breaks`].
    pub fn ignore_breaks(&mut self) {
        self.checks_breaks = false;
    }

    /// Lets the next round of reads begin without waiting for a write or the idle interval. A round
    /// that a dropped [`Watch::next`] has begun is finished and delivered before it.
    pub fn read_now(&mut self) {
        self.wakeups.repeat();
    }

    /// Waits until the cursor has moved, and returns the changes up to it, which may be none. They
    /// are sorted by commit timestamp, transaction and key, and each transaction is whole, as far
    /// as it lies in the range. Dropping the future loses nothing.
    ///
    /// # Errors
    /// If a region or a lock holds the watch back for the client's time budget, the error names the
    /// region and [is retryable](Error::is_retryable): the next call goes on. [`Error::TooOld`]
    /// means that changes after the cursor may have been garbage-collected, and
    /// [`Error::HistoryBreak`] names a break in history.
    pub async fn next(&mut self) -> Result<Vec<Change>> {
        self.check().await?;
        // Only now is the caller done with the last batch. Like a transaction, the watch gets a
        // barrier when its timestamp has half the life time of versions.
        if let Some(age) = self.feed.age_of(self.cursor, self.client.now()) {
            self._reader =
                self.client.shared.readers.add_aged(ReaderKind::Transaction, self.cursor, age);
        }
        Box::pin(self.check_breaks()).await?;
        while self.cursor == self.feed.cursor() {
            self.report_hold()?;
            Box::pin(self.run_round()).await?;
            Box::pin(self.check_breaks()).await?;
            if self.feed.stops_when_full && self.feed.is_behind() {
                break;
            }
        }
        let last = self.undelivered.get(BATCH_CHANGES - 1);
        self.cursor = last.map_or(self.feed.cursor(), |last| last.commit_ts);
        let count = self.undelivered.partition_point(|change| change.commit_ts <= self.cursor);
        Ok(self.undelivered.drain(..count).collect())
    }

    async fn check(&mut self) -> Result<()> {
        if !self.is_checked {
            check_bound(&self.range.start).and(check_bound(&self.range.end))?;
            self.client.check_not_ahead("after", self.cursor).await?;
            self.is_checked = true;
        }
        Ok(())
    }

    async fn check_breaks(&mut self) -> Result<()> {
        if self.checks_breaks && self.is_break_check_due {
            self.client.revision_after_read().await?;
            let breaks = self.client.breaks().await?;
            check_watch(&breaks, self.cursor, &self.range.start, &self.range.end)?;
            self.is_break_check_due = false;
        }
        Ok(())
    }

    /// Fails once in each time budget for which a lock holds the cursor.
    fn report_hold(&mut self) -> Result<()> {
        let now = self.client.now();
        let budget = self.client.settings.budget;
        match self.feed.held(now) {
            Some((time, reason)) if time.min(now.since(self.reported_at)) >= budget => {
                self.reported_at = now;
                Err(Error::Timeout { budget, last: reason.to_owned() })
            }
            _ => Ok(()),
        }
    }

    async fn run_round(&mut self) -> Result<()> {
        if self.round.is_none() {
            let (earliest, latest) = self.feed.next_round();
            self.wakeups.wait(earliest, latest).await;
            let mut rounds = self.rounds.take().expect("no round is running");
            let mut feed = self.feed.clone();
            self.round = Some(Box::pin(async move {
                let changes = rounds.run(&mut feed).await;
                (rounds, feed, changes)
            }));
        }
        let (rounds, mut feed, changes) = self.round.as_mut().expect("a round has begun").await;
        self.round = None;
        self.rounds = Some(rounds);
        // The limits may have been set during the round.
        feed.bytes_max = self.feed.bytes_max;
        feed.stops_when_full = self.feed.stops_when_full;
        self.feed = feed;
        self.is_break_check_due = true;
        // The write that has started a round which fails is still to be read.
        self.undelivered = changes.inspect_err(|_| self.wakeups.repeat())?.into();
        Ok(())
    }
}
