//! Promises of the scheduler while it runs, whichever node leads:
//!
//! - Timestamps lie below the end of the persisted window, because the next leader begins above it.
//! - A brief error of a wall clock does not reach that window.
//! - Every key belongs to a known region, also between a split and its report.
//! - A store counts as silent only for time that has really passed. A jump of the wall clock may
//!   add at most [`STEP_MS_MAX`].
//! - A peer is promoted to voter only when it has its region's data.

use super::Failure;
use crate::time::Nanos;
use std::collections::BTreeMap;

/// Largest effect of one clock jump. The scheduler limits each step of its time to this.
pub const STEP_MS_MAX: u64 = 2000;

/// The state of a serving scheduler node.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    pub term: u64,
    pub at: Nanos,
    /// Number of clock jumps so far.
    pub jumps: u64,
    /// Milliseconds since the last heartbeat of each store, as the node believes.
    pub silent_ms: BTreeMap<u64, u64>,
}

/// The last observation of each node, and the first failure.
#[derive(Debug, Default)]
pub struct Scheduling {
    last_observations: BTreeMap<usize, Observation>,
    broken: Option<Failure>,
}

impl Scheduling {
    /// Returns the first failure.
    pub fn check(&self) -> Result<(), Failure> {
        self.broken.clone().map_or(Ok(()), Err)
    }

    fn fail(&mut self, invariant: &'static str, what: String) {
        self.broken.get_or_insert(Failure::new(invariant, what));
    }

    /// Checks a timestamp against the end of the persisted window.
    pub fn check_timestamp(&mut self, node: usize, physical_ms: u64, window_end_ms: u64) {
        if physical_ms >= window_end_ms {
            let what = format!(
                "node {node} allocates a timestamp at {physical_ms} ms, but the persisted window \
                 ends at {window_end_ms} ms"
            );
            self.fail("I13 timestamps lie in a persisted window", what);
        }
    }

    /// Checks the end of the persisted window against the latest time of any lasting clock.
    pub fn check_window(&mut self, node: usize, window_end_ms: u64, plausible_ms: u64) {
        if window_end_ms > plausible_ms {
            let what = format!("the timestamp window of node {node} ends at {window_end_ms} ms");
            self.fail("a brief error of a clock leaves no trace", what);
        }
    }

    /// Checks the promotion of a peer to voter.
    pub fn check_promotion(&mut self, region: u64, peer: u64, has_data: bool) {
        if !has_data {
            let what = format!(
                "peer {peer} of region {region} is promoted to voter, but has no \
                 data"
            );
            self.fail("only peers with data are promoted", what);
        }
    }

    /// Reports a key that belongs to no known region.
    pub fn unknown_key(&mut self, node: usize, key: &[u8]) {
        let what =
            format!("node {node} knows no region of key {:?}", key.escape_ascii().to_string());
        self.fail("the scheduler has a region for every key", what);
    }

    /// Compares a node with its previous observation.
    pub fn observe(&mut self, node: usize, observation: Observation) {
        let before = self.last_observations.remove(&node).unwrap_or_default();
        let passed_ms = observation.at.saturating_sub(before.at).0 / 1_000_000;
        // Clocks run up to 10 % fast, and milliseconds are rounded.
        let passed_ms =
            passed_ms + passed_ms / 5 + 5 + STEP_MS_MAX * (observation.jumps - before.jumps);
        for (store, silent_ms) in &observation.silent_ms {
            let same = observation.term == before.term;
            let was_ms = before.silent_ms.get(store).filter(|_| same).copied().unwrap_or_default();
            if *silent_ms > was_ms + passed_ms {
                let what = format!(
                    "node {node} counts {silent_ms} ms since the last heartbeat of store {store}; \
                     it counted {was_ms} ms at most {passed_ms} ms ago"
                );
                self.fail("clock jumps do not make stores silent", what);
            }
        }
        self.last_observations.insert(node, observation);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;

    fn after(act: impl FnOnce(&mut Scheduling)) -> Result<(), Failure> {
        let mut checker = Scheduling::default();
        act(&mut checker);
        checker.check()
    }

    #[test]
    fn a_timestamp_beyond_the_window_is_detected() {
        assert_eq!(after(|checker| checker.check_timestamp(5, 99, 100)), Ok(()));
        assert_fails(
            after(|checker| checker.check_timestamp(5, 100, 100)),
            "I13 timestamps lie in a persisted window",
        );
    }

    #[test]
    fn an_unknown_key_and_a_voter_without_data_are_detected() {
        assert_fails(after(|checker| checker.unknown_key(5, b"k")), "a region for every key");
        assert_eq!(after(|checker| checker.check_promotion(2, 21, true)), Ok(()));
        assert_fails(
            after(|checker| checker.check_promotion(2, 21, false)),
            "only peers with data are promoted",
        );
    }

    #[test]
    fn silence_caused_by_a_clock_jump_is_detected() {
        let observation = |at_ms, jumps, silent_ms| Observation {
            term: 7,
            at: Nanos::millis(at_ms),
            jumps,
            silent_ms: [(1, silent_ms)].into(),
        };
        let seen = |second| {
            after(|checker| {
                checker.observe(5, observation(1000, 0, 100));
                checker.observe(5, second);
            })
        };
        assert_eq!(seen(observation(1500, 0, 600)), Ok(()));
        assert_eq!(seen(observation(1500, 0, 30)), Ok(()), "a new heartbeat");
        assert_fails(seen(observation(1500, 0, 5600)), "clock jumps do not make stores silent");
        assert_eq!(seen(observation(1500, 1, 2600)), Ok(()), "a jump counts for a limited time");
        assert_fails(seen(observation(1500, 1, 5600)), "clock jumps do not make stores silent");
    }
}
