//! A watcher: runs the rounds of the client library's watch, and records what they deliver.
//!
//! It stops at random, also within a round, and resumes from nothing but its cursor. Now and then,
//! and when its cursor is too old or before a break in history, it starts anew with other keys.

use crate::checkers::replay::{self, Versions};
use crate::library::{ClientProcess, IoEvent, IoRequest, IoRequests, RequestId};
use crate::rng::Rng;
use crate::time::Nanos;
use bytes::Bytes;
use client::core::breaks::check_watch;
use client::core::{Instant, Settings};
use client::region::Transport;
use client::watch::feed::{Change, Feed, Round};
use client::{Error, Result};
use proto::coverage::{Coverage, Question};
use proto::flotillapb::HistoryBreaks;
use std::time::Duration;

/// The other rounds read all regions, as those of a watch over few regions do.
const ASKING_PER_MILLE: u64 = 800;

/// What a watcher uses but does not own.
pub struct WatchContext<'a> {
    pub now: Instant,
    pub rng: &'a mut Rng,
    /// The keys among which ranges begin and end.
    pub keys: &'a [Bytes],
    /// The latest timestamp that the scheduler has handed out.
    pub latest_ts: u64,
    /// The record of breaks as of that timestamp.
    pub breaks: &'a HistoryBreaks,
    /// The highest safe point of garbage collection so far.
    pub safe_point: u64,
    /// Mean pause between two rounds.
    pub pause: Nanos,
}

/// What was delivered for a range from one start on, over all stops.
#[derive(Debug)]
struct Delivery {
    range: (Bytes, Bytes),
    after: u64,
    cursor: u64,
    changes: Vec<Change>,
}

impl Delivery {
    fn contains(&self, key: &Bytes) -> bool {
        let (start, end) = &self.range;
        key >= start && (end.is_empty() || key < end)
    }
}

/// The result of a job of a watcher.
enum Ended {
    Timestamp(Result<u64>),
    Round(Box<Feed>, Result<Vec<Change>>),
}

#[derive(Debug)]
pub struct Watcher {
    /// It has one job during a round, and none during a pause.
    process: ClientProcess<Ended>,
    settings: Settings,
    /// The number of the current round or pause; events for earlier ones are dropped.
    pub step: u64,
    feed: Option<Feed>,
    /// What the watcher knows about the stores.
    pub coverage: Coverage,
    /// The timestamp of a round that is about to ask the stores.
    present: Option<u64>,
    /// The last one is the current.
    deliveries: Vec<Delivery>,
}

impl Watcher {
    pub fn new(settings: Settings) -> Watcher {
        Watcher {
            process: ClientProcess::new(0),
            settings,
            step: 0,
            feed: None,
            coverage: Coverage::default(),
            present: None,
            deliveries: Vec::new(),
        }
    }

    /// The cursor, unless one of these keys lies in the range.
    pub fn cursor_without(&self, keys: &[Bytes]) -> Option<u64> {
        let Some(current) = self.deliveries.last() else { return Some(0) };
        (!keys.iter().any(|key| current.contains(key))).then_some(current.cursor)
    }

    /// Whether the current watch has followed a key from `before` until beyond `after`.
    pub fn spans(&self, key: &Bytes, before: u64, after: u64) -> bool {
        self.deliveries.last().is_some_and(|current| {
            current.contains(key) && current.after <= before && after < current.cursor
        })
    }

    pub fn delivered(&self) -> u64 {
        self.deliveries.iter().map(|delivery| delivery.changes.len() as u64).sum()
    }

    /// Ends the current round or pause.
    pub fn interrupt(&mut self) {
        self.step += 1;
        self.process.cancel_jobs();
    }

    /// Handles an event of the current step. Without a round, any event begins one.
    pub fn on_event(
        &mut self,
        (request, io_event): (Option<RequestId>, IoEvent),
        may_stop: bool,
        context: &mut WatchContext<'_>,
    ) -> std::result::Result<IoRequests, String> {
        if may_stop && context.rng.chance(10) {
            self.feed = None;
            self.process = ClientProcess::new(self.step);
            if context.rng.chance(200) {
                self.start_anew(context);
            }
            return Ok(self.pause(context.rng.between(1, 20), context));
        }
        if self.process.is_idle() {
            let feed = self.feed(context);
            let budget = self.settings.budget;
            if context.rng.chance(ASKING_PER_MILLE) {
                self.feed = Some(feed);
                self.process.start(async move |driver| {
                    Ended::Timestamp(driver.transport.timestamp(budget).await)
                });
            } else {
                self.start(Round::new(feed, budget));
            }
        }
        self.process.deliver(request, io_event);
        let Some((_, ended)) = self.process.run(context.now).pop() else {
            return Ok(self.process.take_requests());
        };
        let (feed, changes) = match ended {
            Ended::Round(feed, changes) => (*feed, changes),
            Ended::Timestamp(Ok(present)) => {
                self.present = Some(present);
                return Ok(Vec::new());
            }
            Ended::Timestamp(Err(_)) => return Ok(self.pause(1, context)),
        };
        let pauses = u64::from(!feed.is_behind() || changes.is_err());
        self.on_round(feed, changes, context)?;
        Ok(self.pause(pauses, context))
    }

    /// The question for the stores, if the round has come to that.
    pub fn question(&self) -> Option<Question> {
        let feed = self.feed.as_ref()?;
        Some(Question::Commits { after: feed.cursor(), up_to: feed.reach(self.present?) })
    }

    /// Takes the ranges to which no store has attested. The next event begins to read them.
    pub fn on_ranges_found(&mut self, ranges: Vec<(Bytes, Bytes)>) {
        let (feed, present) = self.feed.take().zip(self.present.take()).expect("it has asked");
        self.start(Round::of_ranges(feed, self.settings.budget, present, ranges));
    }

    fn start(&mut self, round: Round) {
        let settings = self.settings;
        self.process.start(async move |driver| {
            let (feed, changes) = driver.drive(round, &settings, driver.deadline(&settings)).await;
            Ended::Round(Box::new(feed), changes)
        });
    }

    fn on_round(
        &mut self,
        feed: Feed,
        changes: Result<Vec<Change>>,
        context: &mut WatchContext<'_>,
    ) -> std::result::Result<(), String> {
        let current = self.deliveries.last_mut().expect("it has started");
        let cursor = feed.cursor();
        self.feed = Some(feed);
        let (start, end) = &current.range;
        let checked = check_watch(context.breaks, current.cursor, start, end);
        match changes {
            Ok(_) if checked.is_err() => self.start_anew(context),
            Ok(changes) if cursor >= current.cursor => {
                current.changes.extend(changes);
                current.cursor = cursor;
            }
            Err(Error::TooOld(_)) if cursor < context.safe_point => self.start_anew(context),
            Err(error) if error.is_retryable() && cursor == current.cursor => {}
            other => {
                return Err(format!(
                    "a round from {} to {cursor} ends with {other:?}",
                    current.cursor
                ));
            }
        }
        Ok(())
    }

    fn feed(&mut self, context: &mut WatchContext<'_>) -> Feed {
        if self.deliveries.is_empty() {
            self.start_anew(context);
        }
        let Delivery { range, cursor, .. } = self.deliveries.last().expect("it has started");
        self.feed.take().unwrap_or_else(|| {
            self.coverage = Coverage::new(range.0.clone(), range.1.clone());
            let mut feed = Feed::new(range.clone(), *cursor, context.now);
            feed.bytes_max = *context.rng.pick(&[300, 3000, feed.bytes_max]);
            feed
        })
    }

    /// Starts at the present, at the safe point, or in between.
    fn start_anew(&mut self, context: &mut WatchContext<'_>) {
        let WatchContext { rng, keys, latest_ts, safe_point, .. } = context;
        let mut bounds = [rng.pick(keys).clone(), rng.pick(keys).clone()];
        bounds.sort();
        let [start, end] = bounds.map(|key| if rng.chance(600) { Bytes::new() } else { key });
        let between = rng.between(*safe_point.min(latest_ts), *latest_ts);
        let after = *rng.pick(&[*latest_ts, *safe_point, between]);
        self.deliveries.push(Delivery {
            range: (start, end),
            after,
            cursor: after,
            changes: Vec::new(),
        });
        self.feed = None;
    }

    fn pause(&mut self, times: u64, context: &mut WatchContext<'_>) -> IoRequests {
        self.interrupt();
        let pause = Duration::from_nanos(context.rng.around(context.pause).times(times).0);
        vec![(None, IoRequest::Sleep(context.now + pause))]
    }

    /// Checks that exactly the versions of each range and period were delivered, in their order.
    pub fn check(
        &self,
        versions: &Versions,
        is_destroyed: impl Fn(&Bytes) -> bool,
    ) -> std::result::Result<(), String> {
        for delivery in &self.deliveries {
            let Delivery { range, after, cursor, changes } = delivery;
            let mut expected = Vec::new();
            for (key, history) in versions.iter().filter(|(key, _)| delivery.contains(key)) {
                for (&commit_ts, version) in history.range(after + 1..cursor + 1) {
                    let value = match &version.change {
                        replay::Change::Put(value) => Some(value.clone()),
                        replay::Change::Delete => None,
                        replay::Change::Lock => continue,
                    };
                    let start_ts = version.start_ts;
                    let key = key.clone();
                    expected.push(Change { commit_ts, start_ts, key, value });
                }
            }
            expected.sort();
            let found: Vec<_> =
                changes.iter().filter(|change| !is_destroyed(&change.key)).collect();
            let differs = |at: &usize| expected.get(*at) != found.get(*at).copied();
            if let Some(at) = (0..expected.len().max(found.len())).find(differs) {
                let expected = expected.get(at);
                let found = found.get(at);
                return Err(format!(
                    "the watch of {range:?} from {after} to {cursor} has {found:?} in place of \
                     {expected:?}"
                ));
            }
        }
        Ok(())
    }
}
