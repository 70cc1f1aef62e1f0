//! The peers of a store, and which of them must be visited.
//!
//! Invariant: a visit begins with [`Peer::begin_visit`] and ends with [`Agenda::end_visit`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use proto::ids::{RegionId, StoreId};
use proto::metapb;

use super::environment::Environment;
use super::overload::UnappliedEntries;
use super::session_expiry::RegionSessions;
use crate::peer::{ElectionKind, Peer};
use crate::time::NEVER;

/// A peer, and what the store knows of it without a visit.
#[derive(Debug)]
pub(super) struct PeerSlot {
    pub(super) peer: Peer,
    /// Every change of this must also be counted with [`Peers::count_unapplied`].
    pub(super) unapplied: UnappliedEntries,
    pub(super) sessions: RegionSessions,
    /// Every change of this must also be counted with [`Peers::count_kept_log`].
    pub(super) kept_log_bytes: u64,
    /// The following are as of the end of the last visit.
    timer_tick: u64,
    is_idle: bool,
    /// The region whose stores are pinged for this peer.
    shared: Option<Arc<metapb::Region>>,
}

impl PeerSlot {
    /// Has the stores of `region` pinged, instead of those that were for this peer.
    fn share(&mut self, region: Option<Arc<metapb::Region>>, env: &mut Environment) {
        let here = env.config.store_id;
        let before = std::mem::replace(&mut self.shared, region);
        other_stores(self.shared.as_deref(), here)
            .for_each(|store| env.support.share_region(store));
        other_stores(before.as_deref(), here).for_each(|store| env.support.unshare_region(store));
    }

    fn send_notices(&mut self, env: &mut Environment) {
        for (store, notice) in self.peer.take_notices() {
            env.support.notify(store, notice);
        }
    }
}

fn other_stores(region: Option<&metapb::Region>, here: StoreId) -> impl Iterator<Item = StoreId> {
    let peers = region.into_iter().flat_map(|region| &region.peers);
    peers.map(|peer| StoreId::from(peer.store_id)).filter(move |store| *store != here)
}

/// The peers to be visited: in the next round, after the next log write, or at a later tick.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    /// Peers that have something for the next `StoreReady`; may hold duplicates.
    dirty: Vec<RegionId>,
    /// Peers that wait for a log write; may hold duplicates.
    awaiting_write: Vec<RegionId>,
    /// Leaders that want to read old entries, in the order in which they asked. Each is here once.
    awaiting_reads: VecDeque<RegionId>,
    /// Peers that want to campaign, in the order in which they asked.
    awaiting_turn: BTreeMap<ElectionKind, VecDeque<RegionId>>,
    /// The tick at which each peer is due, unless that is never.
    timers: BTreeSet<(u64, RegionId)>,
    idle_count: usize,
}

impl Agenda {
    /// Notes what the peer waits for, and whether it has something for the next `StoreReady`.
    pub(super) fn end_visit(
        &mut self,
        region: RegionId,
        slot: &mut PeerSlot,
        env: &mut Environment,
    ) {
        let timer_tick = slot.peer.end_visit(&env.context());
        self.set_timer(region, slot, timer_tick);
        self.idle_count -= usize::from(slot.is_idle);
        slot.is_idle = slot.peer.is_idle();
        self.idle_count += usize::from(slot.is_idle);
        let current = slot.peer.shared_region();
        if !slot.shared.as_ref().is_some_and(|shared| Arc::ptr_eq(shared, current)) {
            slot.share(Some(current.clone()), env);
        }
        slot.send_notices(env);
        if slot.peer.awaits_log_write() {
            self.awaiting_write.push(region);
        }
        if slot.peer.requests_log_reads() {
            self.awaiting_reads.push_back(region);
        }
        if let Some(kind) = slot.peer.take_turn_request() {
            self.awaiting_turn.entry(kind).or_default().push_back(region);
        }
        if slot.peer.is_dirty() {
            self.dirty.push(region);
        }
    }

    /// Ends the last visit of a peer that was taken from the store.
    pub(super) fn forget(&mut self, region: RegionId, slot: &mut PeerSlot, env: &mut Environment) {
        self.set_timer(region, slot, NEVER);
        self.idle_count -= usize::from(slot.is_idle);
        slot.send_notices(env);
        slot.share(None, env);
    }

    fn set_timer(&mut self, region: RegionId, slot: &mut PeerSlot, tick: u64) {
        let before = std::mem::replace(&mut slot.timer_tick, tick);
        if before != tick {
            self.timers.remove(&(before, region));
            self.timers.extend((tick != NEVER).then_some((tick, region)));
        }
    }

    /// The peers whose timers are due at `tick` or before.
    pub(super) fn due_by(&self, tick: u64) -> Vec<RegionId> {
        self.timers.iter().take_while(|(at, _)| *at <= tick).map(|(_, region)| *region).collect()
    }

    pub(super) fn idle_count(&self) -> usize {
        self.idle_count
    }

    pub(super) fn mark(&mut self, region: RegionId) {
        self.dirty.push(region);
    }

    /// The peers for the next `StoreReady`, each once. They are in order of region ids, and so are
    /// their writes in the engine.
    pub(super) fn take(&mut self) -> Vec<RegionId> {
        take_sorted(&mut self.dirty)
    }

    /// Takes back the list that [`Agenda::take`] has returned, so that a round allocates none.
    pub(super) fn reuse(&mut self, mut list: Vec<RegionId>) {
        list.clear();
        list.append(&mut self.dirty);
        self.dirty = list;
    }

    /// Takes the next leader that wants to read old entries.
    pub(super) fn next_awaiting_reads(&mut self) -> Option<RegionId> {
        self.awaiting_reads.pop_front()
    }

    pub(super) fn is_turn_awaited(&self) -> bool {
        self.awaiting_turn.values().any(|queue| !queue.is_empty())
    }

    /// Takes the next peer that wants to campaign.
    pub(super) fn next_awaiting_turn(&mut self, kind: ElectionKind) -> Option<RegionId> {
        self.awaiting_turn.get_mut(&kind)?.pop_front()
    }

    /// The peers that must be told that a log write is durable.
    pub(super) fn take_awaiting_write(&mut self) -> Vec<RegionId> {
        take_sorted(&mut self.awaiting_write)
    }
}

fn take_sorted(regions: &mut Vec<RegionId>) -> Vec<RegionId> {
    let mut regions = std::mem::take(regions);
    regions.sort_unstable();
    regions.dedup();
    regions
}

#[derive(Debug, Default)]
pub(super) struct Peers {
    /// The slots are boxed, so that the map itself is small enough to stay in the processor's
    /// cache.
    // A hash map takes 10 % less time in the example `spread`; a whole cluster is not faster.
    slots: BTreeMap<RegionId, Box<PeerSlot>>,
    /// The bytes of the unapplied entries of all slots.
    unapplied_bytes: u64,
    /// The bytes of the logs that all slots keep for peers that lag.
    kept_log_bytes: u64,
}

impl Peers {
    pub(super) fn insert(&mut self, region: RegionId, peer: Peer) {
        let slot = PeerSlot {
            peer,
            unapplied: UnappliedEntries::default(),
            sessions: RegionSessions::default(),
            kept_log_bytes: 0,
            timer_tick: NEVER,
            is_idle: false,
            shared: None,
        };
        let replaced = self.slots.insert(region, Box::new(slot));
        assert!(replaced.is_none(), "region {region} has a peer here already");
    }

    pub(super) fn remove(&mut self, region: RegionId) -> Option<Box<PeerSlot>> {
        let slot = self.slots.remove(&region)?;
        self.unapplied_bytes -= slot.unapplied.bytes();
        self.kept_log_bytes -= slot.kept_log_bytes;
        Some(slot)
    }

    /// The applier was given `added` bytes of entries, and has applied `applied` bytes, according
    /// to a peer's [`PeerSlot::unapplied`].
    pub(super) fn count_unapplied(&mut self, added: u64, applied: u64) {
        self.unapplied_bytes = self.unapplied_bytes + added - applied;
    }

    /// Bytes of entries that the applier was given and has not reported as applied.
    pub(super) fn unapplied_bytes(&self) -> u64 {
        self.unapplied_bytes
    }

    /// A peer's [`PeerSlot::kept_log_bytes`] have changed.
    pub(super) fn count_kept_log(&mut self, before: u64, after: u64) {
        self.kept_log_bytes = self.kept_log_bytes - before + after;
    }

    pub(super) fn kept_log_bytes(&self) -> u64 {
        self.kept_log_bytes
    }

    pub(super) fn contains(&self, region: RegionId) -> bool {
        self.slots.contains_key(&region)
    }

    /// A peer as it was at its last visit.
    pub(super) fn get(&self, region: RegionId) -> Option<&Peer> {
        self.slots.get(&region).map(|slot| &slot.peer)
    }

    /// A peer as it was at its last visit, for changes that need no timer and no output.
    pub(super) fn get_mut(&mut self, region: RegionId) -> Option<&mut Peer> {
        self.slots.get_mut(&region).map(|slot| &mut slot.peer)
    }

    /// A peer to be visited.
    pub(super) fn slot(&mut self, region: RegionId) -> Option<&mut PeerSlot> {
        self.slots.get_mut(&region).map(Box::as_mut)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (RegionId, &Peer)> {
        self.slots.iter().map(|(region, slot)| (*region, &slot.peer))
    }

    /// Looks at all peers, so it is for rare events only.
    pub(super) fn regions_where(&self, holds: impl Fn(&Peer) -> bool) -> Vec<RegionId> {
        self.iter().filter(|(_, peer)| holds(peer)).map(|(region, _)| region).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Peer> {
        self.slots.values().map(|slot| &slot.peer)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Peer> {
        self.slots.values_mut().map(|slot| &mut slot.peer)
    }
}
