//! What the requests to a region cost its stores. The leader measures it, in the unit of
//! `src/raftstore/src/work.rs`: the cost of writing one byte.

use bytes::Bytes;
use proto::boundary::BOUNDARY_BYTES_MAX;
use proto::internalpb::Work;
use proto::internalpb::work::Focus;
use proto::metapb;

/// The largest accepted work, so that sums cannot overflow. It is that of ten thousand cores.
const WORK_MAX: u64 = 1 << 40;

/// The remembered work of a region halves in this time.
const MEMORY_HALF_LIFE_MS: f64 = 120_000.0;

/// The work of a region in a second.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RegionWork {
    /// The work of each peer, the leader included.
    pub(crate) of_each_peer: u64,
    /// The further work of the leader.
    pub(crate) of_leader: u64,
    /// Where the work lies. It is boxed, because only busy regions have one.
    pub(crate) focus: Option<Box<Focus>>,
    /// Whether the work was measured for the present range of the region.
    pub(crate) is_measured: bool,
    /// The highest work that has lasted for two measurements. It fades with time.
    remembered: WorkRates,
}

/// Work in a second, divided as in [`RegionWork`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WorkRates {
    pub(crate) of_each_peer: u64,
    pub(crate) of_leader: u64,
}

impl WorkRates {
    /// All that the leader's store does for the region.
    pub(crate) fn at_leader(self) -> u64 {
        self.of_each_peer + self.of_leader
    }

    fn combine(self, other: WorkRates, operation: impl Fn(u64, u64) -> u64) -> WorkRates {
        WorkRates {
            of_each_peer: operation(self.of_each_peer, other.of_each_peer),
            of_leader: operation(self.of_leader, other.of_leader),
        }
    }
}

impl RegionWork {
    /// Takes a measurement from the network. A focus outside of the region is dropped.
    pub(super) fn measured(work: Work, region: &metapb::Region) -> RegionWork {
        let is_inside = |focus: &Focus| match focus {
            Focus::HalvingKey(key) if *key == region.start_key => false,
            Focus::HalvingKey(key) | Focus::MovingKey(key) => {
                key.len() <= BOUNDARY_BYTES_MAX && region.contains(key)
            }
        };
        RegionWork {
            of_each_peer: work.of_each_peer.min(WORK_MAX),
            of_leader: work.of_leader.min(WORK_MAX),
            focus: work.focus.filter(is_inside).map(Box::new),
            is_measured: true,
            remembered: WorkRates::default(),
        }
    }

    /// Averages a measurement with the earlier estimate for the same range, because a moment in
    /// which the clients were stalled says little. Work that has doubled or halved counts at once.
    pub(super) fn average_with(&mut self, earlier: &RegionWork) {
        let less = self.at_leader().min(earlier.at_leader());
        let more = self.at_leader().max(earlier.at_leader());
        if earlier.is_measured && more < 2 * less {
            self.of_each_peer = self.of_each_peer.midpoint(earlier.of_each_peer);
            self.of_leader = self.of_leader.midpoint(earlier.of_leader);
        }
    }

    /// Keeps the earlier estimate for the same range, because a report has no measurement.
    pub(super) fn keep_estimate(&mut self, earlier: &RegionWork) {
        *self = RegionWork { remembered: self.remembered, ..earlier.clone() };
    }

    /// Makes the estimate for a region that takes the place of others. Of the parts of a split, the
    /// first to report gets all the work, so the sums of the stores stay as they were.
    pub(super) fn take_over<'a>(&mut self, replaced: impl Iterator<Item = &'a RegionWork>) {
        *self = RegionWork { remembered: self.remembered, ..RegionWork::default() };
        for work in replaced {
            self.of_each_peer = (self.of_each_peer + work.of_each_peer).min(WORK_MAX);
            self.of_leader = (self.of_leader + work.of_leader).min(WORK_MAX);
        }
    }

    /// Updates the remembered work from the earlier estimates for the parts of the same range. Each
    /// comes with its age in milliseconds.
    pub(super) fn remember<'a>(&mut self, parts: impl Iterator<Item = (&'a RegionWork, u64)>) {
        let mut faded = WorkRates::default();
        let mut last_measured = WorkRates::default();
        for (part, age_ms) in parts {
            let factor = (-(age_ms as f64) / MEMORY_HALF_LIFE_MS).exp2();
            let add_faded =
                |sum: u64, work: u64| (sum + (work as f64 * factor) as u64).min(WORK_MAX);
            faded = faded.combine(part.remembered, add_faded);
            last_measured = last_measured.combine(part.measured_rates(), u64::saturating_add);
        }
        let lasting = self.measured_rates().combine(last_measured, u64::min);
        self.remembered = faded.combine(lasting, u64::max);
    }

    /// The work that the region has now, or would have if a load of the last minutes returned.
    pub(crate) fn recent(&self) -> WorkRates {
        self.rates().combine(self.remembered, u64::max)
    }

    fn rates(&self) -> WorkRates {
        WorkRates { of_each_peer: self.of_each_peer, of_leader: self.of_leader }
    }

    fn measured_rates(&self) -> WorkRates {
        if self.is_measured { self.rates() } else { WorkRates::default() }
    }

    /// The boundary at which a split would divide the work about equally.
    pub(crate) fn halving_key(&self) -> Option<&Bytes> {
        match self.focus.as_deref()? {
            Focus::HalvingKey(key) => Some(key),
            Focus::MovingKey(_) => None,
        }
    }

    /// All that the leader's store does for the region.
    pub(crate) fn at_leader(&self) -> u64 {
        self.rates().at_leader()
    }
}
