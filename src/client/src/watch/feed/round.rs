//! One round of a watch:
//! 1. Get a timestamp. The caller may do that, and ask the stores which ranges have changed.
//! 2. Read the changes up to it from the regions in parallel, page by page. Each page may lower the
//!    round's *resolved timestamp*, and so does a lack of memory. Later pages read only up to it.
//! 3. If locks have held the cursor for long, resolve them or push their transactions above the
//!    timestamp, and read again.
//! 4. Return the changes up to the resolved timestamp, sorted.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::codec::encode;
use proto::flotillapb::{ChangesRequest, ChangesResponse, KeyChange};
use proto::kvrpcpb::LockInfo;

use super::{Change, Feed, Found};
use crate::core::request::Request;
use crate::core::state::Core;
use crate::core::time::Instant;
use crate::error::{Error, Result};
use crate::txn::key_error::{KeyErrorKind, classify_key_error, still_locked};
use crate::txn::region_fanout::{MissingRegions, end_within};
use crate::txn::{Answer, Command, Machine, Next, Resolver, Task, TaskId, TaskOutput};

/// How often one round resolves locks. A page names only the oldest ones.
const CHECKS_MAX: u32 = 16;

/// A round of a watch. Its output is the feed for the next round, and the changes.
#[derive(Debug)]
pub struct Round {
    feed: Feed,
    budget: Duration,
    stage: Stage,
    /// The ranges to read, in descending order.
    ranges: Vec<(Bytes, Bytes)>,
    /// The scheduler's timestamp.
    present: u64,
    /// The round reads no further than this.
    up_to: u64,
    /// Transactions that will commit above `up_to`.
    pushed: BTreeSet<u64>,
    checks: u32,
    /// Why the locks could not be resolved.
    check_failure: Option<Error>,
    pages: Pages,
}

#[derive(Debug)]
enum Stage {
    Timestamp { is_asked: bool },
    Read,
    Resolve(Box<Resolver>),
    Done(Result<Vec<Change>>),
}

/// One reading of the whole range.
#[derive(Debug, Default)]
struct Pages {
    /// The ranges that are left to read; each may span regions.
    unread: Vec<(Bytes, Bytes)>,
    running: BTreeMap<TaskId, (ChangesRequest, Instant)>,
    /// The region lookup in flight.
    lookup: Option<TaskId>,
    resolved: u64,
    /// The locks of the page that has determined `resolved`.
    locks: Vec<LockInfo>,
    changes: Vec<Change>,
    bytes: usize,
    /// The number and the size of the changes that the last shrinking has left.
    kept: (usize, usize),
}

impl Round {
    /// Each task of the round needs a budget of its own, because a backlog may have any size.
    pub fn new(feed: Feed, budget: Duration) -> Round {
        let Feed { start, end, .. } = &feed;
        let is_empty = !end.is_empty() && start >= end;
        Round {
            ranges: Vec::from_iter((!is_empty).then(|| (start.clone(), end.clone()))),
            feed,
            budget,
            stage: Stage::Timestamp { is_asked: false },
            present: 0,
            up_to: 0,
            pushed: BTreeSet::new(),
            checks: 0,
            check_failure: None,
            pages: Pages::default(),
        }
    }

    /// A round that reads only some ranges `[start, end)`, which ascend. The stores must have
    /// attested to the other keys, from the cursor up to [`Feed::reach`] of the timestamp
    /// `present`.
    pub fn of_ranges(
        feed: Feed,
        budget: Duration,
        present: u64,
        mut ranges: Vec<(Bytes, Bytes)>,
    ) -> Round {
        ranges.reverse();
        let mut round = Round { ranges, ..Round::new(feed, budget) };
        round.on_timestamp(present);
        round
    }

    fn on_timestamp(&mut self, present: u64) {
        self.present = present.max(self.feed.cursor);
        self.up_to = self.feed.reach(present);
        self.read();
    }

    fn read(&mut self) {
        let unread = self.ranges.clone();
        self.pages = Pages { unread, resolved: self.up_to, ..Pages::default() };
        self.stage = Stage::Read;
    }

    /// The next request for a page, or for its region.
    fn next_page(&mut self, core: &mut Core, now: Instant) -> Option<(TaskId, Task)> {
        let pages = &mut self.pages;
        let after = self.feed.cursor;
        let is_busy = pages.lookup.is_some() || pages.running.len() >= self.feed.pages_max;
        if is_busy || pages.resolved == after {
            return None;
        }
        let (start_key, end) = pages.unread.pop()?;
        let id = core.task_id();
        let end_key = match end_within(&start_key, &end, &mut core.regions) {
            Ok(end_key) => end_key,
            Err(MissingRegions(lookup)) => {
                pages.unread.push((start_key, end));
                pages.lookup = Some(id);
                return Some((id, lookup));
            }
        };
        if end_key != end {
            pages.unread.push((end_key.clone(), end));
        }
        let page = ChangesRequest {
            context: None,
            start_key,
            end_key,
            after,
            up_to: pages.resolved,
            is_validation: false,
            shared_prefix_bytes: self.feed.shared_prefix_bytes,
        };
        pages.running.insert(id, (page.clone(), now));
        let mut command = Command::Changes(page);
        command.ignore_locks_of(&self.pushed);
        Some((id, Task::Run(Arc::new(Request::Txn(Box::new(command))))))
    }

    fn on_read(
        &mut self,
        core: &mut Core,
        now: Instant,
        id: TaskId,
        result: Result<TaskOutput>,
    ) -> Result<()> {
        if self.pages.lookup.take_if(|lookup| *lookup == id).is_some() {
            return result.map(drop);
        }
        // Other tasks belong to a resolver that has failed.
        let Some((request, sent)) = self.pages.running.remove(&id) else { return Ok(()) };
        self.feed.on_page_time(now.since(sent));
        let mut named = |why: &str| holds_back(core, &request.start_key, why);
        match result {
            Ok(TaskOutput::Answer { answer, .. }) => match *answer {
                Answer::Changes(page) => self.on_page(request, page),
                other => Err(Error::Malformed(format!("{other:?} instead of changes"))),
            },
            // The region was split.
            Ok(_) => {
                self.pages.unread.push((request.start_key, request.end_key));
                Ok(())
            }
            Err(Error::Timeout { budget, last }) => {
                Err(Error::Timeout { budget, last: named(&last) })
            }
            Err(Error::Unreachable(reason)) => Err(Error::Unreachable(named(&reason))),
            Err(error) => Err(error),
        }
    }

    fn on_page(&mut self, request: ChangesRequest, page: ChangesResponse) -> Result<()> {
        if let Some(error) = page.error {
            return Err(match classify_key_error(error) {
                KeyErrorKind::Fatal(Error::RolledBack(reason)) => Error::Refused(reason),
                KeyErrorKind::Fatal(error) => error,
                other => Error::Malformed(format!("{other:?} instead of changes")),
            });
        }
        let is_in_period = |change: &KeyChange| change.commit_ts > request.after;
        if !(request.after..=request.up_to).contains(&page.resolved)
            || !page.changes.iter().all(is_in_period)
            || (!page.next_key.is_empty() && page.next_key <= request.start_key)
        {
            return Err(Error::Malformed("a page of changes outside of its request".to_owned()));
        }
        let pages = &mut self.pages;
        if !page.next_key.is_empty() {
            pages.unread.push((page.next_key, request.end_key));
        }
        if page.resolved < pages.resolved {
            pages.resolved = page.resolved;
            pages.locks = page.locks;
        }
        for KeyChange { key, value, start_ts, commit_ts } in page.changes {
            let change = Change { commit_ts, start_ts, key, value };
            pages.bytes += change.size_bytes();
            pages.changes.push(change);
        }
        if pages.bytes > self.feed.bytes_max && self.feed.stops_when_full {
            *pages = Pages { resolved: self.feed.cursor, ..Pages::default() };
        } else if pages.bytes > self.feed.bytes_max.max(pages.kept.1 + pages.kept.1 / 4) {
            pages.shrink(self.feed.bytes_max * 3 / 4);
        }
        Ok(())
    }

    fn on_all_pages(&mut self, core: &mut Core, now: Instant) {
        let is_due = self.feed.hold.as_ref().is_some_and(|hold| now >= hold.check_at);
        if is_due && !self.pages.locks.is_empty() && self.checks < CHECKS_MAX {
            self.checks += 1;
            let resolver = Resolver::new(self.pages.locks.clone(), self.up_to, self.budget);
            self.stage = Stage::Resolve(Box::new(resolver));
            return;
        }
        let Pages { mut changes, resolved, locks, .. } = take(&mut self.pages);
        changes.retain(|change| change.commit_ts <= resolved);
        changes.sort_unstable();
        let held_by = locks.first().map(|lock| {
            let why = self.check_failure.as_ref().map(|error| format!(", and stays so: {error}"));
            holds_back(
                core,
                &lock.key,
                &format!("{}{}", still_locked(lock), why.unwrap_or_default()),
            )
        });
        let present = self.present;
        let has_checked_locks = self.checks > 0;
        self.feed.on_round(Found { present, resolved, held_by, has_checked_locks }, &changes, now);
        self.stage = Stage::Done(Ok(changes));
    }

    fn on_resolved(&mut self, resolver: Resolver) {
        match resolver.finish() {
            Ok(resolution) => {
                self.pushed.extend(resolution.pushed);
                if resolution.live.is_some() {
                    self.checks = CHECKS_MAX;
                }
            }
            Err(error) => (self.check_failure, self.checks) = (Some(error), CHECKS_MAX),
        }
        self.read();
    }
}

impl Pages {
    /// Lowers the resolved timestamp so that about `bytes` stay. The rest is left to later rounds.
    fn shrink(&mut self, bytes: usize) {
        let mut timestamps: Vec<u64> = self.changes.iter().map(|change| change.commit_ts).collect();
        let last_kept = (self.changes.len() - 1) * bytes / self.bytes;
        let (_, &mut last, _) = timestamps.select_nth_unstable(last_kept);
        if last < self.resolved {
            self.resolved = last;
            self.locks = Vec::new();
        }
        let resolved = self.resolved;
        let mut at = 0;
        self.changes.retain_mut(|change| {
            at += 1;
            let stays = change.commit_ts <= resolved;
            // A change that is not copied keeps its whole response in memory.
            if stays && at > self.kept.0 {
                change.key = Bytes::copy_from_slice(&change.key);
                change.value = change.value.as_deref().map(Bytes::copy_from_slice);
            }
            stays
        });
        self.bytes = self.changes.iter().map(Change::size_bytes).sum();
        self.kept = (self.changes.len(), self.bytes);
    }
}

/// Names the region of `key` as the cause.
fn holds_back(core: &mut Core, key: &[u8], why: &str) -> String {
    match core.regions.locate(&encode(key)) {
        Some(route) => format!("region {} holds the watch back: {why}", route.id()),
        None => format!("the key \"{}\" holds the watch back: {why}", key.escape_ascii()),
    }
}

impl Machine for Round {
    type Output = (Feed, Result<Vec<Change>>);

    fn next(&mut self, core: &mut Core, now: Instant) -> Next {
        loop {
            match &mut self.stage {
                Stage::Timestamp { is_asked: true } => return Next::Idle(None),
                Stage::Timestamp { is_asked } => {
                    *is_asked = true;
                    return Next::Start(core.task_id(), Task::Timestamp);
                }
                Stage::Read => match self.next_page(core, now) {
                    Some((id, task)) => return Next::Start(id, task),
                    None if self.pages.running.is_empty() && self.pages.lookup.is_none() => {
                        self.on_all_pages(core, now)
                    }
                    None => return Next::Idle(None),
                },
                Stage::Resolve(resolver) => match resolver.next(core, now) {
                    Next::Done => {
                        if let Stage::Resolve(ended) =
                            std::mem::replace(&mut self.stage, Stage::Read)
                        {
                            self.on_resolved(*ended);
                        }
                    }
                    next => return next,
                },
                Stage::Done(_) => return Next::Done,
            }
        }
    }

    fn on_task(&mut self, core: &mut Core, now: Instant, id: TaskId, result: Result<TaskOutput>) {
        let outcome = match (&mut self.stage, result) {
            (Stage::Timestamp { .. }, Ok(TaskOutput::Timestamp(present))) => {
                return self.on_timestamp(present);
            }
            (Stage::Timestamp { .. }, other) => Err(other.expect_err("a timestamp or an error")),
            (Stage::Resolve(resolver), result) if resolver.owns(id) => {
                return resolver.on_task(core, now, id, result);
            }
            (Stage::Read, result) => self.on_read(core, now, id, result),
            _ => Ok(()),
        };
        if let Err(error) = outcome {
            self.feed.pages_max = 1;
            self.stage = Stage::Done(Err(error));
        }
    }

    fn finish(self) -> Self::Output {
        let Stage::Done(changes) = self.stage else { panic!("the round has not ended") };
        (self.feed, changes)
    }
}
