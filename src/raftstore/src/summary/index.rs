//! The summaries of a store's regions, and the indexes by which the changed ones are found.
//!
//! The applier reports summaries, and the store loop which regions it leads under which lease.
//! Readers on any thread get an [answer](super::answer) whose cost follows the changed regions.
//!
//! # Invariants
//! 1. A commit or a lock is reported before it is written to the engine, so no reader overlooks it.
//! 2. A raw write is reported after it is written, and before it is acknowledged. So a reader that
//!    is told of it finds it.
//! 3. A region is listed exactly while it has a read delegate, and with that delegate's lease.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use proto::ids::{PeerId, RegionId};
use proto::metapb;
use raft::{LogIndex, Term};

use super::{Summary, UNKNOWN_COMMIT};
use crate::store_leases::{Lease, PingNumber};
use crate::time::Instant;

/// A reader that has missed more changes of the list gets the whole list.
const LIST_CHANGES_MAX: usize = 1024;

/// What the applier reports about a region.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppliedRegion {
    pub(crate) summary: Summary,
    pub(crate) last_lock_write: LogIndex,
    pub(crate) gc_safe_point: u64,
}

/// What a region's transactions may have left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writes {
    pub newest_commit: u64,
    pub may_hold_locks: bool,
}

#[derive(Debug)]
struct Region {
    applied: AppliedRegion,
    /// The applied index at which the region was last found without locks.
    unlocked_at: LogIndex,
}

impl Region {
    fn may_hold_locks(&self) -> bool {
        self.applied.last_lock_write > self.unlocked_at
    }

    /// A reader whose cursor is below the safe point must be told that by the region.
    fn changed_at(&self) -> u64 {
        self.applied.summary.newest_commit.max(self.applied.gc_safe_point)
    }
}

/// A region that this store leads, and its places in the indexes.
#[derive(Debug)]
pub(super) struct Led {
    pub(super) region: Arc<metapb::Region>,
    peer: PeerId,
    term: Term,
    changed_at: u64,
    raw_version: u64,
    /// The version at which it was listed.
    listed_at: u64,
    lease: LeaseKey,
}

/// For each peer of a region its role, and the support on which its part in the lease rests. Leases
/// with equal keys end at the same time. The empty key stands for all that renewals do not extend.
type LeaseKey = Arc<[(i32, Backing)]>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Backing {
    Leader,
    Unbound,
    /// The address of the support. The group keeps it alive, so that it is not used again.
    Support(usize),
}

/// The regions with one [`LeaseKey`], and the lease of any of them.
#[derive(Debug)]
pub(super) struct LeaseGroup {
    lease: Lease,
    region: Arc<metapb::Region>,
    leader: PeerId,
    pub(super) members: BTreeSet<RegionId>,
}

impl LeaseGroup {
    /// Whether the pings after `last_ping` have confirmed the lease, or it lasts until `now`.
    pub(super) fn has_lease(&self, last_ping: Option<PingNumber>, now: Instant) -> bool {
        last_ping.is_some_and(|ping| self.lease.is_confirmed(&self.region, self.leader, ping))
            || now < self.lease.end(&self.region, self.leader)
    }

    pub(super) fn can_be_confirmed(&self) -> bool {
        self.lease.can_be_confirmed(&self.region, self.leader)
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    regions: BTreeMap<RegionId, Region>,
    pub(super) led: BTreeMap<RegionId, Led>,
    pub(super) by_start: BTreeMap<Bytes, RegionId>,
    pub(super) by_commit: BTreeSet<(u64, RegionId)>,
    pub(super) by_raw_version: BTreeSet<(u64, RegionId)>,
    pub(super) locked: BTreeSet<RegionId>,
    pub(super) lease_groups: BTreeMap<LeaseKey, LeaseGroup>,
    /// Rises with each change of the list of led regions, and with each raw write to one of them.
    pub(super) version: u64,
    /// The version at the start of the process.
    pub(super) first_version: u64,
    /// The regions that were added to the list or removed from it, each with its version.
    pub(super) list_changes: VecDeque<(u64, Arc<metapb::Region>)>,
    /// `list_changes` has all changes after this version.
    pub(super) list_changes_after: u64,
}

/// The index of one store. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ChangeIndex(Arc<Mutex<State>>);

impl ChangeIndex {
    /// The versions begin at a random number, so that none of another process is taken for one of
    /// this process.
    pub(crate) fn new(random: u64) -> ChangeIndex {
        let version = (random >> 1).max(1);
        let state = State {
            version,
            first_version: version,
            list_changes_after: version,
            ..State::default()
        };
        ChangeIndex(Arc::new(Mutex::new(state)))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// The summary of a region on this store.
    pub fn summary(&self, region: RegionId) -> Option<Summary> {
        self.lock().regions.get(&region).map(|known| known.applied.summary)
    }

    /// What a region may hold, if this store leads it in this term and version, and knows that.
    pub fn writes(&self, region: RegionId, term: Term, version: u64) -> Option<Writes> {
        let state = self.lock();
        let led = state.led.get(&region)?;
        let known = state.regions.get(&region)?;
        let newest_commit = known.applied.summary.newest_commit;
        let is_same_leadership =
            led.term == term && led.region.region_epoch.unwrap_or_default().version == version;
        let writes = Writes { newest_commit, may_hold_locks: known.may_hold_locks() };
        (is_same_leadership && newest_commit != UNKNOWN_COMMIT).then_some(writes)
    }

    /// Returns a version that no other call returns.
    pub(crate) fn new_version(&self) -> u64 {
        let mut state = self.lock();
        state.version += 1;
        state.version
    }

    /// Whether this store has led the region since a version, in one term and epoch.
    pub(crate) fn has_led_since(&self, region: RegionId, version: u64) -> bool {
        self.lock().led.get(&region).is_some_and(|led| led.listed_at <= version)
    }

    /// Takes the states of regions before they are written. Returns those with raw writes.
    pub(crate) fn before_write(
        &self,
        regions: impl IntoIterator<Item = (RegionId, AppliedRegion)>,
    ) -> Vec<RegionId> {
        let mut state = self.lock();
        let mut with_raw_writes = Vec::new();
        for (id, applied) in regions {
            let known =
                state.regions.entry(id).or_insert(Region { applied, unlocked_at: LogIndex(0) });
            let before = std::mem::replace(&mut known.applied, applied);
            let has_raw_writes = before.summary.last_raw_change != applied.summary.last_raw_change;
            if state.update_indexes(id) && has_raw_writes {
                with_raw_writes.push(id);
            }
        }
        with_raw_writes
    }

    /// The raw writes of these regions are in the engine now.
    pub(crate) fn after_raw_writes(&self, regions: &[RegionId]) {
        if regions.is_empty() {
            return;
        }
        let state = &mut *self.lock();
        state.version += 1;
        for id in regions {
            if let Some(led) = state.led.get_mut(id) {
                state.by_raw_version.remove(&(led.raw_version, *id));
                led.raw_version = state.version;
                state.by_raw_version.insert((led.raw_version, *id));
            }
        }
    }

    /// The applier no longer has this region, or its data were replaced.
    pub(crate) fn forget(&self, region: RegionId) {
        let mut state = self.lock();
        state.regions.remove(&region);
        state.update_indexes(region);
    }

    /// The region had no lock at this applied index.
    pub(super) fn on_unlocked(&self, region: RegionId, index: LogIndex) {
        let mut state = self.lock();
        if let Some(known) = state.regions.get_mut(&region) {
            known.unlocked_at = known.unlocked_at.max(index);
            state.update_indexes(region);
        }
    }

    /// Lists a region, without a lease so far. Its raw data count as changed.
    pub(crate) fn publish(&self, region: &Arc<metapb::Region>, peer: PeerId, term: Term) {
        let id = RegionId::from(region.id);
        let mut state = self.lock();
        state.withdraw(id);
        state.record_list_change(region.clone());
        let raw_version = state.version;
        let lease = LeaseKey::default();
        let listed_at = state.version;
        let led = Led {
            region: region.clone(),
            peer,
            term,
            changed_at: 0,
            raw_version,
            listed_at,
            lease,
        };
        state.led.insert(id, led);
        state.by_start.insert(region.start_key.clone(), id);
        state.by_raw_version.insert((raw_version, id));
        state.update_indexes(id);
        state.join_lease_group(id, &Lease::default());
    }

    pub(crate) fn set_lease(&self, region: RegionId, lease: &Lease) {
        self.lock().join_lease_group(region, lease);
    }

    pub(crate) fn withdraw(&self, region: RegionId) {
        self.lock().withdraw(region);
    }
}

impl State {
    /// Moves a region to its places in the indexes of transactions. Returns whether it is led here.
    fn update_indexes(&mut self, id: RegionId) -> bool {
        let Some(led) = self.led.get_mut(&id) else { return false };
        let known = self.regions.get(&id);
        let changed_at = known.map_or(UNKNOWN_COMMIT, Region::changed_at);
        if changed_at != led.changed_at {
            self.by_commit.remove(&(led.changed_at, id));
            led.changed_at = changed_at;
            self.by_commit.insert((changed_at, id));
        }
        if known.is_none_or(Region::may_hold_locks) {
            self.locked.insert(id);
        } else {
            self.locked.remove(&id);
        }
        true
    }

    fn withdraw(&mut self, id: RegionId) {
        self.leave_lease_group(id);
        let Some(led) = self.led.remove(&id) else { return };
        if self.by_start.get(&led.region.start_key) == Some(&id) {
            self.by_start.remove(&led.region.start_key);
        }
        self.by_commit.remove(&(led.changed_at, id));
        self.by_raw_version.remove(&(led.raw_version, id));
        self.locked.remove(&id);
        self.record_list_change(led.region);
    }

    fn record_list_change(&mut self, region: Arc<metapb::Region>) {
        self.version += 1;
        if self.list_changes.len() == LIST_CHANGES_MAX
            && let Some((dropped, _)) = self.list_changes.pop_front()
        {
            self.list_changes_after = dropped;
        }
        self.list_changes.push_back((self.version, region));
    }

    fn join_lease_group(&mut self, id: RegionId, lease: &Lease) {
        self.leave_lease_group(id);
        let Some(led) = self.led.get_mut(&id) else { return };
        // A lease has a limit during a transfer, a split or a merge.
        let (key, lease) = match lease.limit {
            Instant::MAX => (lease_key(&led.region, led.peer, lease), lease),
            _ => (LeaseKey::default(), &Lease::default()),
        };
        let group = self.lease_groups.entry(key);
        led.lease = group.key().clone();
        let group = group.or_insert_with(|| LeaseGroup {
            lease: lease.clone(),
            region: led.region.clone(),
            leader: led.peer,
            members: BTreeSet::new(),
        });
        group.members.insert(id);
    }

    fn leave_lease_group(&mut self, id: RegionId) {
        let Some(led) = self.led.get(&id) else { return };
        if let Some(group) = self.lease_groups.get_mut(&led.lease)
            && group.members.remove(&id)
            && group.members.is_empty()
        {
            self.lease_groups.remove(&led.lease);
        }
    }
}

fn lease_key(region: &metapb::Region, leader: PeerId, lease: &Lease) -> LeaseKey {
    let backing = |peer: &metapb::Peer| {
        let bound = lease.followers.iter().find(|(id, _)| id.get() == peer.id);
        match bound {
            _ if peer.id == leader.get() => Backing::Leader,
            Some((_, support)) => Backing::Support(Arc::as_ptr(support).addr()),
            None => Backing::Unbound,
        }
    };
    let mut key = Vec::from_iter(region.peers.iter().map(|peer| (peer.role, backing(peer))));
    key.sort_unstable();
    key.into()
}
