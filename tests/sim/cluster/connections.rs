//! Decides when the connection of a raw client breaks.
//!
//! An attempt has no time limit but the deadline of its call. So a store that leaves a request
//! unanswered, while the other peers name no successor, shows as a call that does not end.

use super::Cluster;
use super::call_state::{Awaited, Connection, Waiter};
use crate::event::Event;
use client::core::silence::{DEAD_AFTER, SHORT_SILENCE_MIN};
use std::time::Duration;

/// The interval at which the connection of an unanswered attempt is checked.
pub(super) const CHECK_INTERVAL: Duration = SHORT_SILENCE_MIN;

impl Cluster {
    pub(super) fn connect(&self, store: usize) -> Connection {
        Connection { store, incarnation: self.processes[store].incarnation, opened_at: self.now() }
    }

    /// Whether an attempt went to a machine without power, which refuses no connection.
    pub(super) fn has_vanished(&self, attempt: u64) -> bool {
        self.connection_of(attempt).is_some_and(|open| self.processes[open.store].has_lost_power)
    }

    /// Checks the connection of an unanswered attempt. Returns false if the attempt has to end.
    pub(super) fn keeps_waiting(&mut self, attempt: u64) -> bool {
        if self.connection_of(attempt).is_none_or(|connection| self.is_broken(connection)) {
            return false;
        }
        let interval = self.calls.clock.virtual_span(CHECK_INTERVAL);
        self.queue.after(interval, Event::AttemptTimeout { attempt });
        true
    }

    /// Returns `None` unless a raw client still waits for the reply of a store.
    fn connection_of(&self, attempt: u64) -> Option<&Connection> {
        match self.calls.waiting.get(&attempt)? {
            waiter @ Waiter { awaited: Awaited::Attempt(connection), .. } => {
                self.calls.is_awaited(waiter).then_some(connection)
            }
            _ => None,
        }
    }

    fn is_broken(&self, connection: &Connection) -> bool {
        let process = &self.processes[connection.store];
        if process.is_up() {
            return process.incarnation != connection.incarnation;
        }
        let dead_at = connection.opened_at + self.calls.clock.virtual_span(DEAD_AFTER);
        !process.has_lost_power || self.now() >= dead_at
    }
}
