//! Which other stores are alive. Any message from a store counts, also a ping.
//!
//! | state | begins | effect |
//! |---|---|---|
//! | suspected | its connection fails, or half an election timeout without a message | pings |
//! | failed | see below | its leaders are replaced; leaders do not wait for it |
//!
//! A store has failed when it was suspected for one lease and the promise to it has ended, or after
//! an election timeout without a message.
//!
//! A failed connection does not prove that a process has ended: it may still serve reads. So each
//! message renews a *promise* to its store, which lasts as long as a lease that rests on the
//! message could. Leases rest only on pings, for which [`crate::store_leases`] keeps a [`Contact`]
//! of its own with each process. So a store fails at about the time when its support is withdrawn.
//!
//! The promise counts in time. Waiting for an answer counts in ticks, so that a pause of this
//! process is not taken for a failure of another.

use std::collections::BTreeMap;

use proto::ids::StoreId;

use crate::config::Config;
use crate::time::Instant;

/// The most stores that are remembered. Clusters are smaller; a hostile sender could name more.
pub(crate) const STORES_MAX: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Live,
    Suspected { since_tick: u64 },
    Failed,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Contact {
    tick: u64,
    promised_until: Instant,
    state: State,
}

impl Contact {
    pub(crate) fn new(tick: u64, promised_until: Instant) -> Contact {
        Contact { tick, promised_until, state: State::Live }
    }

    /// Notes a message. No later message shortens a promise.
    pub(crate) fn renew(&mut self, tick: u64, promised_until: Instant) {
        *self = Contact::new(tick, self.promised_until.max(promised_until));
    }

    pub(crate) fn suspect(&mut self, tick: u64) {
        if self.is_live() {
            self.state = State::Suspected { since_tick: tick };
        }
    }

    pub(crate) fn tick(&mut self, tick: u64, now: Instant, config: &Config) {
        self.state = self.next_state(tick, now, config);
    }

    pub(crate) fn is_live(&self) -> bool {
        self.state == State::Live
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.state == State::Failed
    }

    pub(crate) fn has_promise_ended(&self, now: Instant) -> bool {
        now >= self.promised_until
    }

    fn next_state(&self, tick: u64, now: Instant, config: &Config) -> State {
        let timeout_ticks = u64::from(config.election_timeout_ticks);
        match self.state {
            _ if tick >= self.tick + timeout_ticks => State::Failed,
            State::Live if tick >= self.tick + timeout_ticks.div_ceil(2) => {
                State::Suspected { since_tick: tick }
            }
            State::Suspected { since_tick } => {
                let unanswered = tick - since_tick > config.lease_ms.div_ceil(config.tick_ms);
                match unanswered && self.has_promise_ended(now) {
                    true => State::Failed,
                    false => self.state,
                }
            }
            state => state,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct StoreLiveness {
    stores: BTreeMap<StoreId, Contact>,
}

impl StoreLiveness {
    /// Notes a message from `store`.
    pub(crate) fn record_contact(&mut self, store: StoreId, tick: u64, promised_until: Instant) {
        if let Some(contact) = self.stores.get_mut(&store) {
            contact.renew(tick, promised_until);
        } else if self.stores.len() < STORES_MAX {
            self.stores.insert(store, Contact::new(tick, promised_until));
        }
    }

    /// The connection to `store` was closed, or cannot be made.
    pub(crate) fn suspect(&mut self, store: StoreId, tick: u64) {
        if let Some(contact) = self.stores.get_mut(&store) {
            contact.suspect(tick);
        }
    }

    /// Returns the stores that have failed with this tick.
    pub(crate) fn tick(&mut self, tick: u64, now: Instant, config: &Config) -> Vec<StoreId> {
        let mut failed = Vec::new();
        for (store, contact) in &mut self.stores {
            let had_failed = contact.has_failed();
            contact.tick(tick, now, config);
            if contact.has_failed() && !had_failed {
                failed.push(*store);
            }
        }
        failed
    }

    fn state(&self, store: StoreId) -> State {
        self.stores.get(&store).map_or(State::Failed, |contact| contact.state)
    }

    pub(crate) fn is_suspected(&self, store: StoreId) -> bool {
        matches!(self.state(store), State::Suspected { .. })
    }

    /// A store that was never heard from counts as failed.
    pub(crate) fn has_failed(&self, store: StoreId) -> bool {
        self.state(store) == State::Failed
    }

    /// The stores that have not failed.
    pub(crate) fn live(&self) -> impl Iterator<Item = StoreId> + '_ {
        self.stores.keys().copied().filter(|store| !self.has_failed(*store))
    }

    /// The tick of the last message from a store; 0 if there was none.
    pub(crate) fn last_contact_tick(&self, store: StoreId) -> u64 {
        self.stores.get(&store).map_or(0, |contact| contact.tick)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const STORE: StoreId = StoreId::new(2);

    fn config() -> Config {
        Config { lease_ms: 100, ..Config::new(1, StoreId::new(1)) }
    }

    fn tick(liveness: &mut StoreLiveness, tick: u64, now_ms: u64) -> Vec<StoreId> {
        liveness.tick(tick, Instant::from_ms(now_ms), &config())
    }

    #[test]
    fn silence_is_reported_once_and_ends_with_a_message() {
        let mut liveness = StoreLiveness::default();
        assert!(liveness.has_failed(STORE), "never heard from");
        liveness.record_contact(STORE, 6, Instant::ZERO);
        assert_eq!(tick(&mut liveness, 17, 0), []);
        assert_eq!(tick(&mut liveness, 18, 0), [STORE]);
        assert_eq!(tick(&mut liveness, 19, 0), [], "reported already");
        assert!(liveness.has_failed(STORE));
        liveness.record_contact(STORE, 20, Instant::ZERO);
        assert!(!liveness.has_failed(STORE));
        assert_eq!(liveness.last_contact_tick(STORE), 20);
    }

    #[test]
    fn a_store_does_not_fail_before_the_longest_promise_has_ended() {
        let mut liveness = StoreLiveness::default();
        for lease_ms in [300, 100] {
            let promise = config().with_drift(Duration::from_millis(lease_ms));
            liveness.record_contact(STORE, 0, Instant::ZERO + promise);
        }
        liveness.suspect(STORE, 0);
        assert_eq!(tick(&mut liveness, 7, 366), [], "its clock is 10 % slow, this one 10 % fast");
        assert_eq!(tick(&mut liveness, 8, 367), [STORE]);
    }

    #[test]
    fn a_pause_of_this_process_does_not_count_as_waiting_for_an_answer() {
        let mut liveness = StoreLiveness::default();
        liveness.record_contact(STORE, 0, Instant::ZERO);
        liveness.suspect(STORE, 0);
        assert_eq!(tick(&mut liveness, 1, 60_000), []);
    }

    #[test]
    fn the_number_of_stores_is_bounded() {
        let mut liveness = StoreLiveness::default();
        for id in 1..10_000 {
            liveness.record_contact(StoreId::from(id), 1, Instant::ZERO);
        }
        assert_eq!(liveness.stores.len(), STORES_MAX);
    }
}
