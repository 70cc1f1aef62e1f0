//! The requests of the simulated clients, and the work that the leaders measure of them.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use proto::internalpb::Work;
use proto::internalpb::work::Focus;
use proto::{codec, metapb};

use super::{Model, SeededRng};

/// The steps from one measurement to the next, and to the first of a new leader or range.
const MEASUREMENT_STEPS: u64 = 100;
pub(super) const FIRST_MEASUREMENT_STEPS: u64 = 30;
/// The keys that each of the first regions has.
pub(super) const KEYS_PER_REGION: u64 = 1000;

/// The work of a request at each peer, and the further work at the leader.
pub(super) const GET: (u64, u64) = (0, 2000);
pub(super) const PUT: (u64, u64) = (3100, 2000);

/// The work of each key in a second.
#[derive(Debug, Default)]
pub(super) struct Workload {
    work: BTreeMap<Bytes, (u64, u64)>,
    /// Requests go through the keys in order, so no region has a halving key.
    pub(super) is_ascending: bool,
    /// The stores have no time to spare, and a fixed number of clients waits for them. So any
    /// instruction stalls all clients for a moment, and the next measurements are far off.
    pub(super) is_saturating: bool,
}

pub(super) fn key(number: u64) -> Bytes {
    let text = format!("{:06}{:03}", number / KEYS_PER_REGION, number % KEYS_PER_REGION);
    codec::encode(text.as_bytes())
}

impl Workload {
    /// Adds requests of a kind. `rates` gives the number of each key and its requests per second.
    pub(super) fn with(
        mut self,
        kind: (u64, u64),
        rates: impl Iterator<Item = (u64, u64)>,
    ) -> Self {
        for (number, rate) in rates {
            let work = self.work.entry(key(number)).or_default();
            *work = (work.0 + kind.0 * rate, work.1 + kind.1 * rate);
        }
        self
    }

    fn of(&self, region: &metapb::Region) -> Work {
        let end = match region.end_key.is_empty() {
            true => Bound::Unbounded,
            false => Bound::Excluded(region.end_key.clone()),
        };
        let keys = || self.work.range((Bound::Included(region.start_key.clone()), end.clone()));
        let of_each_peer: u64 = keys().map(|(_, work)| work.0).sum();
        let of_leader: u64 = keys().map(|(_, work)| work.1).sum();
        let total = of_each_peer + of_leader;

        let mut below = 0;
        let mut middle = None;
        for (key, (at_peer, at_leader)) in keys() {
            if (total..=3 * total).contains(&(4 * below))
                && (middle.is_none() || 2 * below <= total)
            {
                middle = Some(Focus::HalvingKey(key.clone()));
            }
            below += at_peer + at_leader;
        }
        let busiest = keys().max_by_key(|(_, work)| work.0 + work.1).map(|(key, _)| key.clone());
        let focus = match self.is_ascending {
            true => busiest.map(Focus::MovingKey),
            false => middle,
        };
        Work { of_each_peer, of_leader, focus }
    }
}

impl Model {
    /// The measurement of a region, if one is due. It is off by up to a tenth, or by up to half if
    /// an instruction has disturbed saturated stores.
    pub(super) fn measure_work(&mut self, id: u64) -> Option<Work> {
        let region = self.regions.get_mut(&id).filter(|region| region.work_step <= self.steps)?;
        region.work_step = self.steps + MEASUREMENT_STEPS;
        let is_disturbed =
            self.workload.is_saturating && self.steps < self.instruction_step + MEASUREMENT_STEPS;
        let error = if is_disturbed { 50 } else { 10 };
        let percent = 100 - error + SeededRng::new(self.steps << 32 | id).below(2 * error + 1);
        let mut work = self.workload.of(&region.meta);
        work.of_each_peer = work.of_each_peer * percent / 100;
        work.of_leader = work.of_leader * percent / 100;
        Some(work)
    }

    /// The true work of the busiest live store over the mean.
    pub(super) fn busiest_over_mean(&self) -> f64 {
        let mut by_store: BTreeMap<u64, u64> = BTreeMap::new();
        for region in self.regions.values() {
            let work = self.workload.of(&region.meta);
            for peer in region.meta.peers.iter().filter(|peer| self.is_alive(peer)) {
                let leading = if peer.id == region.leader { work.of_leader } else { 0 };
                *by_store.entry(peer.store_id).or_default() += work.of_each_peer + leading;
            }
        }
        let total: u64 = by_store.values().sum();
        (by_store.values().max().unwrap() * self.alive.len() as u64) as f64 / total as f64
    }
}
