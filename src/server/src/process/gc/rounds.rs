//! Decides when a store asks the scheduler about garbage collection, and acts on the answer.
//!
//! Normally it does both once in each round. An operator's request needs several answers, because
//! one store resolves the old locks before all collect. So for the time of one round after a new
//! request, the store asks after short pauses and acts on every answer, until the locks are
//! resolved.

use std::time::Duration;

use txn::TimeStamp;

/// The pauses after a request begin with this, and grow with its age.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_DIVISOR: u32 = 4;

/// All times are counted from the start of the store.
pub(super) struct Rounds {
    interval: Duration,
    next_round: Duration,
    /// The last safe point that an operator has asked for.
    requested: TimeStamp,
    /// When that request was first seen, while it is urgent.
    urgent_since: Option<Duration>,
}

impl Rounds {
    pub(super) fn new(interval: Duration) -> Rounds {
        Rounds { interval, next_round: interval, requested: TimeStamp::ZERO, urgent_since: None }
    }

    /// The time until the next query.
    pub(super) fn pause(&self, now: Duration) -> Duration {
        let until_round = self.next_round.saturating_sub(now);
        let short = |since| (now.saturating_sub(since) / PAUSE_DIVISOR).max(PAUSE_MIN);
        self.urgent_since.map_or(until_round, |since| short(since).min(until_round))
    }

    /// Takes the outcome of a query: the requested and the resolved safe point, unless it has
    /// failed. Returns whether the store acts on it.
    pub(super) fn on_answer(&mut self, now: Duration, answer: Option<[TimeStamp; 2]>) -> bool {
        let is_round = now >= self.next_round;
        if is_round {
            self.next_round = now + self.interval;
        }
        if let Some([requested, _]) = answer
            && requested > self.requested
        {
            self.requested = requested;
            self.urgent_since = Some(now);
        }
        let was_urgent = self.urgent_since.is_some();
        let is_resolved = answer.is_some_and(|[requested, resolved]| resolved >= requested);
        self.urgent_since.take_if(|since| is_resolved || now >= *since + self.interval);
        is_round || was_urgent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn answer(rounds: &mut Rounds, now_ms: u64, requested: u64, resolved: u64) -> (bool, Duration) {
        let acts = rounds.on_answer(ms(now_ms), Some([requested, resolved].map(TimeStamp::new)));
        (acts, rounds.pause(ms(now_ms)))
    }

    #[test]
    fn a_request_is_followed_closely_until_its_locks_are_resolved() {
        let rounds = &mut Rounds::new(ms(2000));
        assert_eq!(answer(rounds, 500, 0, 0), (false, ms(1500)));
        assert_eq!(answer(rounds, 600, 7, 0), (true, PAUSE_MIN));
        assert_eq!(answer(rounds, 640, 7, 0), (true, ms(10)));
        assert_eq!(answer(rounds, 650, 7, 7), (true, ms(1350)));
        assert_eq!(answer(rounds, 700, 7, 7), (false, ms(1300)));
        assert_eq!(answer(rounds, 2000, 7, 7), (true, ms(2000)));
    }

    #[test]
    fn a_request_that_is_stuck_falls_back_to_the_rounds() {
        let rounds = &mut Rounds::new(ms(2000));
        answer(rounds, 2000, 7, 0);
        assert_eq!(answer(rounds, 4000, 7, 0), (true, ms(2000)));
        assert_eq!(answer(rounds, 4100, 7, 0), (false, ms(1900)));
    }
}
