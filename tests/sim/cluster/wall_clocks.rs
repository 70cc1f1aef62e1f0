//! The wall clocks of the processes, and the cluster's time that is made of them.
//!
//! In a group of scheduler nodes, each clock is wrong from the start, by up to an hour. Clocks of
//! nodes also *jump* by up to an hour, and have brief *errors* of more than a year. The
//! stores' clocks are right, but among three or more, the first store shares the clock of the first
//! node. None of this may make a value expire early or late.

use super::Cluster;
use crate::scheduler::SCHEDULER_REGION;
use crate::time::Nanos;
use proto::pdpb::ClusterTime;
use raftstore::Instant;
use raftstore::cluster_clock::TimeBounds;
use scheduler::clock::{Delays, Reading};

const START_UNIX_MS: u64 = 1_700_000_000_000;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const ERROR_MS_MIN: u64 = 365 * DAY_MS;
/// No clock shows a later time, except during an error.
pub(super) const PLAUSIBLE_MS_MAX: u64 = START_UNIX_MS + ERROR_MS_MIN / 2;
/// No delay of a message, and no pause of a process, moves the end of a value by more than this.
const EXPIRY_SLACK_MS: u64 = 30_000;

/// Election timeouts for which an error lasts. That is enough for a failover.
const ERROR_ELECTIONS: u64 = 3;
const STEP_ELECTIONS: u64 = 4;
const GAP_ELECTIONS: u64 = 2;

impl Cluster {
    /// A process's wall clock in Unix milliseconds, including injected jumps and errors.
    pub(super) fn wall_ms(&self, place: usize) -> u64 {
        let owner = if place == 0 && self.shares_wall_clock { self.store_count } else { place };
        let process = &self.processes[owner];
        let wall_ms = self.true_ms().saturating_add_signed(process.jump_ms);
        match self.now() < process.clock_error_until {
            // Each error has its own size, so that two in a row are not one that lasts.
            true => wall_ms + ERROR_MS_MIN + process.jumps * DAY_MS,
            false => wall_ms,
        }
    }

    fn true_ms(&self) -> u64 {
        START_UNIX_MS + self.now().0 / 1_000_000
    }

    pub(super) fn monotonic_time(&self, place: usize) -> Instant {
        self.processes[place].clock.read(self.now())
    }

    fn clock_reading(&self, node: usize) -> Reading {
        Reading {
            wall_ms: self.wall_ms(node),
            monotonic_ms: self.monotonic_time(node).ns() / 1_000_000,
        }
    }

    /// Gives each of several scheduler nodes an error that follows from the origin of its clock.
    pub(super) fn misadjust_scheduler_clocks(&mut self) {
        if self.config.schedulers == 1 {
            return;
        }
        for node in self.scheduler_nodes() {
            let random_ms = self.clock_reading(node).monotonic_ms % (2 * HOUR_MS);
            self.processes[node].jump_ms = random_ms.cast_signed() - HOUR_MS.cast_signed();
        }
    }

    pub(super) fn begin_clock_error(&mut self, node: usize) {
        let until = self.now() + self.config.election_timeout().times(ERROR_ELECTIONS);
        self.processes[node].clock_error_until = until;
        self.processes[node].jumps += 1;
    }

    /// Moves the wall clocks of all machines, so that the cluster's time follows.
    pub fn move_all_clocks(&mut self, minutes: i64) {
        self.invariants.expiry.is_void = true;
        for process in &mut self.processes {
            process.jump_ms += minutes * 60_000;
            process.jumps += 1;
        }
    }

    pub(crate) fn clock_delays(&self) -> Delays {
        let election_ms = self.config.election_timeout().0 / Nanos::millis(1).0;
        Delays { step_ms: STEP_ELECTIONS * election_ms, gap_ms: GAP_ELECTIONS * election_ms }
    }

    /// Lets a node read its clocks; returns the time for its next step.
    pub(super) fn read_scheduler_clock(&mut self, node: usize) -> u64 {
        let reading = self.clock_reading(node);
        let now_ms = self.processes[node].scheduler_node.read_clock(reading);
        now_ms - now_ms % self.config.scheduler_step_ms
    }

    /// The time of a node, for checks.
    pub(super) fn scheduler_ms(&self, node: usize) -> u64 {
        self.processes[node].scheduler_node.time_ms(self.clock_reading(node))
    }

    /// Lets a leading node tell its time to the others that it reaches.
    pub(super) fn tell_time_to_nodes(&mut self, leader: usize) {
        let Some(time_ms) = self.processes[leader].scheduler_node.cluster_time_ms() else { return };
        for node in self.scheduler_nodes().filter(|node| *node != leader) {
            if !self.processes[node].paused && !self.network.is_cut(leader, node) {
                self.read_scheduler_clock(node);
                self.processes[node].scheduler_node.observe_cluster_time(time_ms);
            }
        }
    }

    /// Handles the answer to a heartbeat that the store has sent at `sent`.
    pub(super) fn on_cluster_time(&mut self, store: usize, told: ClusterTime, sent: Instant) {
        if let Some(running) = &self.processes[store].running {
            running.cluster_clock.set(told, sent, self.monotonic_time(store));
        }
        self.check_expiry(store);
        // The stores of a simulated cluster register after it has regions. Until three have, the
        // first one would be no minority.
        let leader = self.leader_of(SCHEDULER_REGION);
        let core = leader.and_then(|node| self.processes[node].scheduler_node.core());
        self.shares_wall_clock |= core.is_some_and(|(_, core)| core.stores().count() >= 3);
    }

    /// The time by which values expire at a store, if it knows one.
    pub(super) fn expiry_time(&self, store: usize) -> Option<TimeBounds> {
        self.processes[store].running.as_ref()?.cluster_clock.at(self.monotonic_time(store))
    }

    pub(super) fn check_expiry(&mut self, store: usize) {
        let Some(time) = self.expiry_time(store) else { return };
        let drift_ms = self.now().0 / 1_000_000 * 2 * self.config.drift_ppm_max / 1_000_000;
        let true_ms = self.true_ms();
        self.invariants.expiry.observe(store, time, true_ms, EXPIRY_SLACK_MS + drift_ms);
    }

    /// Whether every running store knows the time, without a doubt.
    pub fn stores_know_the_time(&self) -> bool {
        let knows = |store| self.expiry_time(store).is_some_and(|at| at.earliest == at.latest);
        (0..self.store_count).filter(|store| self.processes[*store].is_up()).all(knows)
    }
}
