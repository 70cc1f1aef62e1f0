//! Holds raw writes for a few round trips, so that a backup finds a moment without any.
//!
//! No backup depends on a hold for its correctness: it checks afterwards that nothing was written
//! (`backup::raw_feed`). So a hold may be refused or end at any time.
//!
//! The holds of all readers share one *window*, which ends with the last release or after
//! [`WINDOW_MAX`]. A rest follows in which holds are refused, so no client can stop the writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::KeyRange;
use parking_lot::Mutex;
use raftstore::command::{RegionWrite, Request};
use tokio::time::Instant;

/// The promise is 100 ms. The difference is for a timer that is late.
const WINDOW_MAX: Duration = Duration::from_millis(80);
/// The rest is this many times as long as its window.
const REST_FACTOR: u32 = 4;
/// The most holds in a window. Each write is compared with all of them.
const HOLDS_MAX: usize = 16;

type Proposal = Box<dyn FnOnce() + Send>;

struct Window {
    began: Instant,
    /// The keys of each reader.
    holds: Vec<(u64, KeyRange)>,
    /// The oldest is first.
    waiting: Vec<Proposal>,
}

#[derive(Default)]
struct State {
    window: Option<Window>,
    rests_until: Option<Instant>,
}

/// The holds of one store.
#[derive(Default)]
pub(crate) struct RawHolds {
    /// Whether there is a window. If not, a write takes no lock.
    is_holding: AtomicBool,
    state: Mutex<State>,
}

impl RawHolds {
    /// Holds the writes of these keys, unless the store rests.
    pub(crate) fn hold(self: &Arc<Self>, reader: u64, keys: KeyRange) {
        let now = Instant::now();
        if self.hold_at(now, reader, keys) {
            let holds = Arc::clone(self);
            tokio::spawn(async move {
                tokio::time::sleep_until(now + WINDOW_MAX).await;
                holds.expire(Instant::now());
            });
        }
    }

    /// Returns whether a window has begun.
    fn hold_at(&self, now: Instant, reader: u64, keys: KeyRange) -> bool {
        let mut state = self.state.lock();
        if state.rests_until.is_some_and(|end| now < end) {
            return false;
        }
        let is_new = state.window.is_none();
        let new_window = || Window { began: now, holds: Vec::new(), waiting: Vec::new() };
        let window = state.window.get_or_insert_with(new_window);
        window.holds.retain(|(holder, _)| *holder != reader);
        if window.holds.len() < HOLDS_MAX {
            window.holds.push((reader, keys));
        }
        self.is_holding.store(true, Ordering::Relaxed);
        is_new
    }

    fn expire(&self, now: Instant) {
        self.end_window_if(now, |window| now >= window.began + WINDOW_MAX);
    }

    pub(crate) fn release(&self, reader: u64) {
        self.end_window_if(Instant::now(), |window| {
            window.holds.retain(|(holder, _)| *holder != reader);
            window.holds.is_empty()
        });
    }

    /// Passes a raw write to `propose`, at once or when its keys are no longer held.
    pub(crate) fn admit(&self, request: Request, propose: impl FnOnce(Request) + Send + 'static) {
        if self.is_held(&request) {
            return self.propose_later(move || propose(request));
        }
        propose(request);
    }

    fn is_held(&self, request: &Request) -> bool {
        self.is_holding.load(Ordering::Relaxed)
            && self.state.lock().window.as_ref().is_some_and(|window| {
                let is_held = |one| window.holds.iter().any(|(_, keys)| changes(one, keys));
                matches!(request, Request::Mutate { mutations, .. } if mutations.iter().any(is_held))
            })
    }

    /// Runs `propose` when the window has ended.
    fn propose_later(&self, propose: impl FnOnce() + Send + 'static) {
        match &mut self.state.lock().window {
            Some(window) => window.waiting.push(Box::new(propose)),
            None => propose(),
        }
    }

    fn end_window_if(&self, now: Instant, has_ended: impl FnOnce(&mut Window) -> bool) {
        let mut state = self.state.lock();
        let Some(window) = state.window.take_if(has_ended) else { return };
        // A process that was paused must not rest for a multiple of that time.
        let rest = (now - window.began).min(WINDOW_MAX) * REST_FACTOR;
        state.rests_until = Some(now + rest);
        // Later writes wait for the lock, so that they do not overtake these.
        window.waiting.into_iter().for_each(|propose| propose());
        self.is_holding.store(false, Ordering::Relaxed);
    }
}

fn changes(mutation: &RegionWrite, keys: &KeyRange) -> bool {
    match mutation {
        RegionWrite::DeleteRange { start, end, .. } => {
            keys.overlaps(&KeyRange { start: start.clone(), end: end.clone() })
        }
        other => other.first_key().is_some_and(|key| keys.contains(key)),
    }
}

#[cfg(test)]
mod tests {
    use raftstore::keys::RawCf;

    use super::*;

    fn is_held(holds: &RawHolds, key: &'static str) -> bool {
        let delete = RegionWrite::Delete { cf: RawCf::Default.into(), key: key.into() };
        holds.is_held(&Request::Mutate { mutations: vec![delete], session: None })
    }

    /// Returns whether the write has been proposed.
    fn write(holds: &RawHolds) -> impl Fn() -> bool + use<> {
        let (sender, receiver) = std::sync::mpsc::channel();
        holds.propose_later(move || sender.send(()).expect("the test waits"));
        move || receiver.try_recv().is_ok()
    }

    #[test]
    fn writes_of_the_range_wait_for_the_last_release() {
        let holds = RawHolds::default();
        holds.hold_at(Instant::now(), 1, KeyRange::prefix("a"));
        holds.hold_at(Instant::now(), 2, KeyRange::prefix("c"));
        assert_eq!(["a1", "b1", "c1"].map(|key| is_held(&holds, key)), [true, false, true]);
        let is_proposed = write(&holds);
        holds.release(1);
        assert!(!is_proposed());
        holds.release(2);
        assert!(is_proposed() && !is_held(&holds, "c1"));
    }

    #[test]
    fn readers_that_never_release_hold_writes_only_briefly_and_rarely() {
        let holds = RawHolds::default();
        let start = Instant::now();
        let held_at = |elapsed_ms: &u64| {
            let now = start + Duration::from_millis(*elapsed_ms);
            holds.expire(now);
            holds.hold_at(now, elapsed_ms % 3, KeyRange::default());
            is_held(&holds, "a")
        };
        assert!((0..800).filter(held_at).eq((0..80).chain(400..480)));
    }

    #[tokio::test]
    async fn a_timer_ends_the_hold_of_a_reader_that_has_gone() {
        let holds = Arc::new(RawHolds::default());
        holds.hold(1, KeyRange::default());
        let is_proposed = write(&holds);
        assert!(!is_proposed());
        // The timers of one thread fire in their order, however late they are.
        tokio::time::sleep(Duration::from_millis(100)).await;
        tokio::task::yield_now().await;
        assert!(is_proposed());
    }
}
