//! The event queue. Events with equal times keep the order in which they were scheduled, so that a
//! run is deterministic.

use super::time::Nanos;
use std::collections::BTreeMap;

#[derive(Debug)]
pub struct Queue<E> {
    events: BTreeMap<(Nanos, u64), E>,
    scheduled: u64,
    now: Nanos,
}

impl<E> Default for Queue<E> {
    fn default() -> Queue<E> {
        Queue { events: BTreeMap::new(), scheduled: 0, now: Nanos::ZERO }
    }
}

impl<E> Queue<E> {
    /// Time of the last event.
    pub fn now(&self) -> Nanos {
        self.now
    }

    /// Schedules `event` at `at`, or now if that has passed.
    pub fn at(&mut self, at: Nanos, event: E) {
        self.scheduled += 1;
        self.events.insert((at.max(self.now), self.scheduled), event);
    }

    pub fn after(&mut self, delay: Nanos, event: E) {
        self.at(self.now + delay, event);
    }

    /// Removes the next event that is due by `end` and advances the time to it. Returns `None`,
    /// with the time at `end`, if there is none.
    pub fn next_until(&mut self, end: Nanos) -> Option<E> {
        let due = self.events.first_key_value().is_some_and(|((at, _), _)| *at <= end);
        if !due {
            self.now = self.now.max(end);
            return None;
        }
        let ((at, _), event) = self.events.pop_first()?;
        self.now = at;
        Some(event)
    }

    pub fn len(&self) -> usize {
        self.events.len()
    }

    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }
}
