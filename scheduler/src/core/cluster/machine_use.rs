//! Whether a store would gain anything by giving work to another store on its own machine.
//!
//! Requests to one store share its system calls and the wake-ups of its threads. Once they are
//! spread, each store has smaller batches, and all together need more processor time. That pays if
//! it brings further processors into use. On a machine whose processors are all in use, it only
//! lowers the rate.
//!
//! Regions that carry load are not merged. So splits that were made while the machine had idle
//! processors stay if it fills up later, and cost some of the rate.

use proto::internalpb::Machine;

/// The processor time that spreading adds to a request, at most.
const ADDED_MICROSECONDS: u64 = 50;
/// Beyond the idle processors, spreading may take this fraction (1/n) of the machine.
const TOLERATED_SHARE: u64 = 10;
/// How long a machine counts as full after a report of too little idle processor time. The work of
/// the regions is reported later than the use of the processors. Without this delay, a pause of the
/// load would look like a busy store on an idle machine, and work would be moved.
const FULL_MS: u64 = 30_000;

/// What the scheduler knows about the machine of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MachineUse {
    id: Option<u64>,
    full_until_ms: u64,
}

impl MachineUse {
    pub(super) fn observe(&mut self, report: Machine, requests_per_second: u64, now_ms: u64) {
        self.id = Some(report.id);
        // Spreading at most doubles what the requests cost now.
        let added_millicores = (requests_per_second.saturating_mul(ADDED_MICROSECONDS) / 1000)
            .min(report.own_millicores.into());
        let tolerated_millicores = u64::from(report.all_millicores) / TOLERATED_SHARE;
        if added_millicores > u64::from(report.idle_millicores) + tolerated_millicores {
            self.full_until_ms = now_ms + FULL_MS;
        }
    }

    /// Whether the machine lacks the processor time that spreading this store's work would add.
    pub(crate) fn is_full(&self, now_ms: u64) -> bool {
        now_ms < self.full_until_ms
    }

    /// Whether the two stores compete for a machine that is full.
    pub(crate) fn competes_with(&self, other: &MachineUse, now_ms: u64) -> bool {
        self.is_full(now_ms) && self.id == other.id
    }
}
