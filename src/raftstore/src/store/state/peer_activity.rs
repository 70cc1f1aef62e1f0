//! Which peers are awake and which are hibernated, indexed so that no lookup iterates over all
//! peers.
//!
//! Invariants: 1. a peer is awake or hibernated, never both; 2. the indexes by store hold exactly
//! the hibernated peers.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{RegionId, StoreId};

use crate::peer::HibernateInfo;

#[derive(Debug, Default)]
pub(crate) struct PeerActivity {
    /// The peers that are ticked, with the ticks between two visits of each.
    awake: BTreeMap<RegionId, u32>,
    hibernated: BTreeMap<RegionId, Hibernated>,
    /// Hibernated peers by the store of their leader, if that is another one.
    led_by: BTreeMap<StoreId, BTreeSet<RegionId>>,
    /// Hibernated leaders by the stores that had failed when they hibernated.
    without: BTreeMap<StoreId, BTreeSet<RegionId>>,
    /// Number of hibernated regions that each other store has a peer of.
    shared: BTreeMap<StoreId, usize>,
    /// Ticks at which hibernated leaders send a region heartbeat, and other hibernated peers check
    /// that they are still members.
    reports: BTreeSet<(u64, RegionId)>,
}

#[derive(Debug)]
struct Hibernated {
    info: HibernateInfo,
    report_tick: u64,
}

fn remove(index: &mut BTreeMap<StoreId, BTreeSet<RegionId>>, store: StoreId, region: RegionId) {
    if let Some(regions) = index.get_mut(&store) {
        regions.remove(&region);
        if regions.is_empty() {
            index.remove(&store);
        }
    }
}

impl PeerActivity {
    pub(crate) fn awake(&self) -> impl ExactSizeIterator<Item = RegionId> {
        self.awake.keys().copied()
    }

    /// The awake peers, each with the ticks between two visits.
    pub(crate) fn visit_periods(&mut self) -> impl Iterator<Item = (RegionId, &mut u32)> {
        self.awake.iter_mut().map(|(region, period)| (*region, period))
    }

    /// The next visit of an awake peer is due with the next tick.
    pub(crate) fn visit_next_tick(&mut self, region: RegionId) {
        if let Some(period) = self.awake.get_mut(&region) {
            *period = 1;
        }
    }

    pub(crate) fn hibernated_count(&self) -> usize {
        self.hibernated.len()
    }

    /// Marks a peer as hibernated. Its next report is due at `report_tick`.
    pub(crate) fn hibernate(&mut self, region: RegionId, info: HibernateInfo, report_tick: u64) {
        self.forget(region);
        for store in info.others.iter() {
            *self.shared.entry(*store).or_default() += 1;
        }
        for store in info.without.iter() {
            self.without.entry(*store).or_default().insert(region);
        }
        if let Some(store) = info.leader {
            self.led_by.entry(store).or_default().insert(region);
        }
        self.reports.insert((report_tick, region));
        self.hibernated.insert(region, Hibernated { info, report_tick });
    }

    /// Marks a peer as awake.
    pub(crate) fn wake(&mut self, region: RegionId) {
        self.forget(region);
        self.awake.insert(region, 1);
    }

    /// Removes a peer.
    pub(crate) fn forget(&mut self, region: RegionId) {
        self.awake.remove(&region);
        let Some(Hibernated { info, report_tick }) = self.hibernated.remove(&region) else {
            return;
        };
        for store in info.others.iter() {
            if let Some(count) = self.shared.get_mut(store) {
                *count -= 1;
                if *count == 0 {
                    self.shared.remove(store);
                }
            }
        }
        info.without.iter().for_each(|store| remove(&mut self.without, *store, region));
        if let Some(store) = info.leader {
            remove(&mut self.led_by, store, region);
        }
        self.reports.remove(&(report_tick, region));
    }

    /// The hibernated peers whose leader is on `store`.
    pub(crate) fn led_by(&self, store: StoreId) -> Vec<RegionId> {
        self.led_by.get(&store).into_iter().flatten().copied().collect()
    }

    /// The hibernated leaders whose peer on `store` may lack entries.
    pub(crate) fn without(&self, store: StoreId) -> Vec<RegionId> {
        self.without.get(&store).into_iter().flatten().copied().collect()
    }

    /// The hibernated leaders whose region has a peer on `store`.
    pub(crate) fn led_here_with_peer_on(&self, store: StoreId) -> Vec<RegionId> {
        let has_peer = |(_, entry): &(&RegionId, &Hibernated)| {
            entry.info.leader.is_none() && entry.info.others.contains(&store)
        };
        self.hibernated.iter().filter(has_peer).map(|(region, _)| *region).collect()
    }

    /// The stores that have peers of hibernated regions of this store.
    pub(crate) fn sharing(&self) -> impl Iterator<Item = StoreId> + '_ {
        self.shared.keys().copied()
    }

    /// The hibernated peers whose report is due at `tick`. The next one is due a period later: the
    /// first period is for leaders, the second for the other peers.
    pub(crate) fn take_due_reports(
        &mut self,
        tick: u64,
        (leader_period, follower_period): (u64, u64),
    ) -> Vec<RegionId> {
        let mut due = Vec::new();
        while let Some((at, region)) = self.reports.first().copied().filter(|(at, _)| *at <= tick) {
            self.reports.remove(&(at, region));
            if let Some(entry) = self.hibernated.get_mut(&region) {
                let leads = entry.info.leader.is_none();
                entry.report_tick = tick + if leads { leader_period } else { follower_period };
                self.reports.insert((entry.report_tick, region));
            }
            due.push(region);
        }
        due
    }

    /// Makes the reports of all hibernated leaders due within `spread_ticks`.
    pub(crate) fn reschedule_reports(&mut self, tick: u64, spread_ticks: u64) {
        let led = self.hibernated.iter_mut().filter(|(_, entry)| entry.info.leader.is_none());
        for (number, (region, entry)) in led.enumerate() {
            self.reports.remove(&(entry.report_tick, *region));
            entry.report_tick = tick + 1 + number as u64 % spread_ticks.max(1);
            self.reports.insert((entry.report_tick, *region));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(leader: Option<u64>, without: &[u64]) -> HibernateInfo {
        HibernateInfo {
            leader: leader.map(StoreId::from),
            others: [2, 3].map(StoreId::from).into(),
            without: without.iter().copied().map(StoreId::from).collect(),
        }
    }

    #[test]
    fn hibernated_peers_are_indexed_by_store_until_they_wake() {
        let mut activity = PeerActivity::default();
        let (one, two) = (RegionId::from(1), RegionId::from(2));
        activity.wake(one);
        activity.hibernate(one, info(Some(2), &[]), 60);
        activity.hibernate(two, info(None, &[3]), 50);
        assert_eq!(activity.awake().len(), 0);
        assert_eq!(activity.led_by(StoreId::from(2)), [one]);
        assert_eq!(activity.without(StoreId::from(3)), [two]);
        assert_eq!(activity.sharing().count(), 2);
        let periods = (100, 1000);
        assert_eq!(activity.take_due_reports(60, periods), [two, one]);
        assert_eq!(activity.take_due_reports(159, periods), []);
        assert_eq!(activity.take_due_reports(160, periods), [two]);
        activity.reschedule_reports(161, 10);
        assert_eq!(activity.take_due_reports(162, periods), [two]);
        activity.wake(one);
        activity.forget(two);
        assert_eq!(activity.led_by(StoreId::from(2)), []);
        assert_eq!(activity.without(StoreId::from(3)), []);
        assert_eq!((activity.sharing().count(), activity.hibernated_count()), (0, 0));
        assert_eq!(activity.take_due_reports(5000, periods), []);
        assert_eq!(activity.awake().len(), 1);
    }
}
