//! A watcher: runs a [`Watch`] of the client library, and records what it delivers.
//!
//! It drops calls of the watch at random. It also stops, even within a round, and resumes from
//! nothing but its cursor. Now and then, and when its cursor is too old or before a break in
//! history, it starts anew with other keys.

use crate::checkers::replay::{self, Versions};
use crate::library::{ClientProcess, IoEvent, IoRequest, IoRequests, RequestId, Surroundings};
use crate::rng::Rng;
use crate::time::Nanos;
use bytes::Bytes;
use client::core::{Instant, Settings};
use client::{Change, Error, KeyRange, Result, Watch};
use std::time::Duration;

/// The other watches read all regions, as any watch over few regions does.
const ASKING_PER_MILLE: u64 = 800;

/// What a watcher uses but does not own.
pub struct WatchContext<'a> {
    pub now: Instant,
    pub rng: &'a mut Rng,
    /// The keys among which ranges begin and end.
    pub keys: &'a [Bytes],
    /// The latest timestamp that the scheduler has handed out.
    pub latest_ts: u64,
    /// The highest safe point of garbage collection so far.
    pub safe_point: u64,
    /// Mean pause between two rounds.
    pub pause: Nanos,
    pub surroundings: Surroundings,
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

/// The watch after one call, and what that has returned unless it was dropped.
type Called = (Box<Watch>, Option<Result<Vec<Change>>>);

#[derive(Debug, Default)]
pub struct Watcher {
    /// Its job is a pause and one call of the watch. A watcher that has stopped has no process.
    process: Option<ClientProcess<Called>>,
    /// The number of its stops; events from before the last one are dropped.
    pub life: u64,
    /// The last one is the current.
    deliveries: Vec<Delivery>,
}

impl Watcher {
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

    /// Ends the process, which loses all but the cursor.
    pub fn stop(&mut self) {
        self.life += 1;
        self.process = None;
    }

    /// Handles an event of the current life. The first one resumes the watch.
    pub fn on_event(
        &mut self,
        (request, io_event): (Option<RequestId>, IoEvent),
        may_stop: bool,
        context: &mut WatchContext<'_>,
    ) -> std::result::Result<IoRequests, String> {
        if may_stop && request.is_some() && context.rng.chance(10) {
            if context.rng.chance(200) {
                self.start_anew(context);
            }
            return Ok(self.stop_for(context.rng.between(1, 20), context));
        }
        let mut process = self.process.take().unwrap_or_else(|| self.resume(context));
        process.deliver(request, io_event);
        while let Some((_, (watch, result))) = process.run(context.now).pop() {
            let is_behind = watch.is_behind() && result.as_ref().is_some_and(Result::is_ok);
            if !self.on_result(watch.cursor(), result, context.safe_point)? {
                self.start_anew(context);
                return Ok(self.stop_for(1, context));
            }
            let pause = if is_behind { Nanos::ZERO } else { context.rng.around(context.pause) };
            call_after(pause, &mut process, watch, context.rng);
        }
        Ok(self.process.insert(process).take_requests())
    }

    fn stop_for(&mut self, pauses: u64, context: &mut WatchContext<'_>) -> IoRequests {
        self.stop();
        let pause = Duration::from_nanos(context.rng.around(context.pause).times(pauses).0);
        vec![(None, IoRequest::Sleep(context.now + pause))]
    }

    /// Starts a process that watches from the cursor.
    fn resume(&mut self, context: &mut WatchContext<'_>) -> ClientProcess<Called> {
        if self.deliveries.is_empty() {
            self.start_anew(context);
        }
        let mut process = ClientProcess::new(context.rng.below(u64::MAX), Settings::default());
        process.port.set_surroundings(context.surroundings);
        // This sets the clock of the process.
        process.run(context.now);
        let Delivery { range, cursor, .. } = self.deliveries.last().expect("it has started");
        let (start, end) = range.clone();
        let mut watch = Box::new(process.client.watch(KeyRange { start, end }, *cursor));
        if let Some(bytes) = context.rng.pick(&[Some(300), Some(3000), None]) {
            watch.set_memory_limit(*bytes);
        }
        if context.rng.chance(ASKING_PER_MILLE) {
            watch.always_ask_stores();
        }
        call_after(Nanos::ZERO, &mut process, watch, context.rng);
        process
    }

    /// Records what a call has returned. Returns whether the watch can go on.
    fn on_result(
        &mut self,
        cursor: u64,
        result: Option<Result<Vec<Change>>>,
        safe_point: u64,
    ) -> std::result::Result<bool, String> {
        let current = self.deliveries.last_mut().expect("it has started");
        match result {
            Some(Ok(changes)) if cursor > current.cursor => {
                current.changes.extend(changes);
                current.cursor = cursor;
            }
            Some(Err(Error::HistoryBreak(_))) => return Ok(false),
            Some(Err(Error::TooOld(_))) if cursor < safe_point => return Ok(false),
            Some(Err(error)) if error.is_retryable() && cursor == current.cursor => {}
            None if cursor == current.cursor => {}
            other => {
                let before = current.cursor;
                return Err(format!("a call from {before} to {cursor} ends with {other:?}"));
            }
        }
        Ok(true)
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

/// Calls the watch after a pause. Some calls are dropped within the time of a few messages.
fn call_after(
    pause: Nanos,
    process: &mut ClientProcess<Called>,
    mut watch: Box<Watch>,
    rng: &mut Rng,
) {
    let dropped_after = rng.chance(100).then(|| Duration::from_micros(rng.between(1, 2000)));
    process.start(async move |client| {
        client.transport().sleep(Duration::from_nanos(pause.0)).await;
        watch.read_now();
        let result = match dropped_after {
            Some(time) => client.transport().within(time, Box::pin(watch.next())).await,
            None => Some(watch.next().await),
        };
        (watch, result)
    });
}
