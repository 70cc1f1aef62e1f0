//! The region cache: which region holds a key, and which peer presumably leads it.
//!
//! A *route* is a region as a server described it, plus the presumed leader. A route is *stale*
//! when a failed attempt suggested that it is outdated. A stale route stays usable, because the
//! scheduler that could refresh it may be unreachable.
//!
//! Invariants:
//! 1. Routes do not overlap.
//! 2. `by_id` and `by_start` contain the same routes.
//! 3. A route is never replaced by an older description of the same keys. Epochs of regions that
//!    share a key are comparable: after a split all parts have a higher version than the whole had,
//!    and after a merge the target has a higher version than either region had.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use proto::ids::{RegionId, StoreId};
use proto::metapb::{Peer, Region, RegionEpoch};

use super::time::Instant;

/// A stale route is refreshed at most once in this time, however many calls use it.
const REFRESH_INTERVAL: Duration = Duration::from_millis(50);

/// Most routes in the cache; each takes a few hundred bytes.
const ROUTES_MAX: usize = 64 << 10;

/// The empty key, with a valid pointer. That of `Bytes::new` dangles, which makes `memcmp` slow on
/// some processors.
const FIRST_KEY: Bytes = Bytes::from_static(b"-".split_at(0).0);

/// A region and its presumed leader.
#[derive(Clone, Debug, PartialEq)]
pub struct Route {
    /// The region as last described by a store or the scheduler.
    pub region: Region,
    /// The epoch of `region`, which is always present.
    pub epoch: RegionEpoch,
    /// The presumed leader, to be tried first.
    pub leader: Option<Peer>,
    stale: bool,
    refreshed_at: Option<Instant>,
}

impl Route {
    /// The region's id.
    pub fn id(&self) -> RegionId {
        RegionId::from(self.region.id)
    }

    /// Whether `key` lies in the region.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.region.contains(key)
    }

    /// Whether the caller should refresh the route at the scheduler before it uses it. True for one
    /// caller per `REFRESH_INTERVAL` while the route is stale.
    pub fn wants_refresh(&mut self, now: Instant) -> bool {
        let recently = self.refreshed_at.is_some_and(|at| now.since(at) < REFRESH_INTERVAL);
        if !self.stale || recently {
            return false;
        }
        self.refreshed_at = Some(now);
        true
    }
}

/// Routes by key range and by region id.
#[derive(Debug, Default)]
pub struct RegionCache {
    by_start: BTreeMap<Bytes, Route>,
    by_id: BTreeMap<RegionId, Bytes>,
    /// Start key of the route that was evicted last.
    last_evicted: Bytes,
}

impl RegionCache {
    /// The route of the region that contains `key`.
    pub fn locate(&mut self, key: &[u8]) -> Option<&mut Route> {
        let (_, route) = self
            .by_start
            .range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
            .next_back()?;
        route.contains(key).then_some(route)
    }

    /// The route of the region that contains the keys just below `end`; an empty `end` is +inf.
    pub fn locate_before(&mut self, end: &[u8]) -> Option<&mut Route> {
        let bound = match end {
            [] => Bound::Unbounded,
            _ => Bound::Excluded(end),
        };
        let (_, route) =
            self.by_start.range_mut::<[u8], _>((Bound::Unbounded, bound)).next_back()?;
        let reaches = match (&route.region.end_key[..], end) {
            ([], _) => true,
            (_, []) => false,
            (region_end, end) => region_end >= end,
        };
        reaches.then_some(route)
    }

    /// The route of a region, by its id.
    pub fn get_mut(&mut self, id: RegionId) -> Option<&mut Route> {
        let start = self.by_id.get(&id)?;
        self.by_start.get_mut(start)
    }

    /// All routes in key order.
    pub fn iter(&self) -> impl Iterator<Item = &Route> {
        self.by_start.values()
    }

    /// Inserts a region and removes all routes that overlap with it. Without `leader` the known
    /// leader is kept if it is still a peer.
    ///
    /// Returns false and changes nothing if the description is older than a route of the same
    /// region, not newer than a route of another region with a common key, or has no id, epoch or
    /// peer.
    pub fn insert(&mut self, region: Region, leader: Option<Peer>) -> bool {
        let Some(epoch) = region.region_epoch else { return false };
        let id = RegionId::from(region.id);
        let empty_range = !region.end_key.is_empty() && region.end_key <= region.start_key;
        if region.id == 0 || region.peers.is_empty() || empty_range {
            return false;
        }
        let mut replaced = self.overlapping(&region.start_key, &region.end_key);
        if let Some(start) = self.by_id.get(&id)
            && !replaced.contains(start)
        {
            replaced.push(start.clone());
        }
        if replaced.iter().any(|start| !is_newer(id, epoch, &self.by_start[start])) {
            return false;
        }
        let mut leader = leader.filter(|leader| region.peers.iter().any(|p| p.id == leader.id));
        let mut refreshed_at = None;
        for start in replaced {
            let Some(old) = self.remove(&start) else { continue };
            if old.id() != id {
                continue;
            }
            refreshed_at = old.refreshed_at;
            if leader.is_none() {
                leader = old.leader.filter(|l| region.peers.iter().any(|p| p.id == l.id));
            }
        }
        self.evict_if_full();
        let start = if region.start_key.is_empty() { FIRST_KEY } else { region.start_key.clone() };
        self.by_id.insert(id, start.clone());
        self.by_start.insert(start, Route { region, epoch, leader, stale: false, refreshed_at });
        true
    }

    /// Other cached regions that `region` would take keys from if it were inserted.
    pub fn predecessors(&self, region: &Region) -> Vec<RegionId> {
        let id = RegionId::from(region.id);
        let epoch = region.region_epoch.unwrap_or_default();
        let shared = self.overlapping(&region.start_key, &region.end_key);
        let routes = shared.iter().map(|start| &self.by_start[start]);
        routes.filter(|old| old.id() != id && is_newer(id, epoch, old)).map(Route::id).collect()
    }

    fn remove(&mut self, start: &Bytes) -> Option<Route> {
        let old = self.by_start.remove(start)?;
        self.by_id.remove(&old.id());
        Some(old)
    }

    /// Evicts one route if the cache is full, in rotation by key: the next one after the last
    /// evicted.
    fn evict_if_full(&mut self) {
        if self.by_start.len() < ROUTES_MAX {
            return;
        }
        let after_last = (Bound::Excluded(&self.last_evicted[..]), Bound::Unbounded);
        let next = self.by_start.range::<[u8], _>(after_last).next();
        let evicted = next.or_else(|| self.by_start.first_key_value()).map(|(key, _)| key.clone());
        if let Some(evicted) = evicted {
            self.remove(&evicted);
            self.last_evicted = evicted;
        }
    }

    /// Sets the presumed leader. Returns false if it is no peer of the region as cached.
    pub fn set_leader(&mut self, id: RegionId, leader: Peer) -> bool {
        let Some(route) = self.get_mut(id) else { return false };
        match route.region.peers.iter().find(|peer| peer.id == leader.id) {
            Some(peer) => {
                route.leader = Some(*peer);
                true
            }
            None => false,
        }
    }

    /// Clears the presumed leader if it is on `store`.
    pub fn unset_leader(&mut self, id: RegionId, store: StoreId) {
        if let Some(route) = self.get_mut(id)
            && route.leader.is_some_and(|leader| leader.store_id == store.get())
        {
            route.leader = None;
        }
    }

    /// Marks the region's route as stale: it is refreshed before its next use if the scheduler
    /// responds.
    pub fn mark_stale(&mut self, id: RegionId) {
        if let Some(route) = self.get_mut(id) {
            route.stale = true;
        }
    }

    /// Start keys of the routes that share a key with [start, end).
    fn overlapping(&self, start: &[u8], end: &[u8]) -> Vec<Bytes> {
        let from = self
            .by_start
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(start)))
            .next_back()
            .filter(|(_, route)| route.contains(start))
            .map(|(key, _)| key.clone());
        let after = self
            .by_start
            .range::<[u8], _>((Bound::Excluded(start), Bound::Unbounded))
            .map(|(key, _)| key.clone())
            .take_while(|key| end.is_empty() || &key[..] < end);
        from.into_iter().chain(after).collect()
    }
}

/// Whether a description may replace `known`, which has the same id or a common key. A region that
/// takes over keys gets a higher version than their former region had. So two regions with a common
/// key and equal versions contradict each other, and the first one is kept.
fn is_newer(id: RegionId, epoch: RegionEpoch, known: &Route) -> bool {
    if known.id() == id {
        epoch.version >= known.epoch.version && epoch.conf_ver >= known.epoch.conf_ver
    } else {
        epoch.version > known.epoch.version
    }
}

#[cfg(test)]
mod tests;
