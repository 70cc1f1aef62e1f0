//! The wall clocks of the processes, and the time that scheduler nodes make of them.
//!
//! The clocks differ by hours, so most new leaders have a wrong one. They also *jump* by up to an
//! hour, and have brief *errors* of more than a year, which must reach no timestamp.

use super::Cluster;
use crate::time::Nanos;
use scheduler::clock::{Delays, Reading};

const START_UNIX_MS: u64 = 1_700_000_000_000;
const DAY_MS: u64 = 24 * 3_600_000;
const ERROR_MS_MIN: u64 = 365 * DAY_MS;
/// No clock shows a later time, except during an error.
pub(super) const PLAUSIBLE_MS_MAX: u64 = START_UNIX_MS + ERROR_MS_MIN / 2;

/// Election timeouts for which an error lasts. That is enough for a failover.
const ERROR_ELECTIONS: u64 = 3;
const CONFIRMED_STEP_ELECTIONS: u64 = 4;
const STEP_ELECTIONS: u64 = 6;
const GAP_ELECTIONS: u64 = 2;

impl Cluster {
    /// A process's wall clock in Unix milliseconds, including injected jumps and errors.
    pub(super) fn wall_ms(&self, node: usize) -> u64 {
        self.clock_reading(node).wall_ms
    }

    fn clock_reading(&self, node: usize) -> Reading {
        let process = &self.processes[node];
        let monotonic_ms = process.clock.read(self.now()).ns() / 1_000_000;
        let mut wall_ms = (START_UNIX_MS + monotonic_ms).saturating_add_signed(process.jump_ms);
        if self.now() < process.clock_error_until {
            // Each error has its own size, so that two in a row are not one that lasts.
            wall_ms += ERROR_MS_MIN + process.jumps * DAY_MS;
        }
        Reading { wall_ms, monotonic_ms }
    }

    pub(super) fn begin_clock_error(&mut self, node: usize) {
        let until = self.now() + self.config.election_timeout().times(ERROR_ELECTIONS);
        self.processes[node].clock_error_until = until;
        self.processes[node].jumps += 1;
    }

    pub(crate) fn clock_delays(&self) -> Delays {
        let election_ms = self.config.election_timeout().0 / Nanos::millis(1).0;
        Delays {
            step_ms: STEP_ELECTIONS * election_ms,
            confirmed_step_ms: CONFIRMED_STEP_ELECTIONS * election_ms,
            gap_ms: GAP_ELECTIONS * election_ms,
        }
    }

    /// Lets a node read its clocks; returns the time for its next step.
    pub(super) fn read_scheduler_clock(&mut self, node: usize) -> u64 {
        let reading = self.clock_reading(node);
        self.processes[node].scheduler_node.read_clock(reading)
    }

    /// The time of a node, for checks.
    pub(super) fn scheduler_ms(&self, node: usize) -> u64 {
        self.processes[node].scheduler_node.time_ms(self.clock_reading(node))
    }
}
