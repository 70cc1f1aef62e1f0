//! Queries about the cluster's state that involve no requests.
//!
//! Regions are identified by their ids, and in tests with few regions also by their position among
//! the live regions in key order.

use super::Cluster;
use crate::invariants::log_matching::Position;
use crate::invariants::state_machine::content_hash;
use crate::layout::{store_id, store_index};
use crate::model::ClusterModel;
use crate::network::NetworkCounts;
use bytes::Bytes;
use engine::{Cf, Engine, Iter};
use prost::Message;
use proto::ids::RegionId;
use proto::{eraftpb, flotillapb, metapb};
use raftstore::RegionStatus;
use raftstore::apply::ApplyState;
use raftstore::keys::{self, Key, RawCf};
use raftstore::msg::RequestHeader;
use std::rc::Rc;

/// Progress of a region on one store, read from its disk including unsynced writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreView {
    pub term: u64,
    pub commit: u64,
    pub apply: ApplyState,
    /// First and last index of the log; 0 if it is empty.
    pub log: (u64, u64),
}

impl Cluster {
    /// The expected state, computed from the committed entries.
    pub fn model(&self) -> &ClusterModel {
        &self.model
    }

    /// Live regions in key order.
    pub fn regions(&self) -> Vec<Rc<metapb::Region>> {
        self.model.live_regions()
    }

    /// Id of the region at a position, or 0.
    pub fn region_at(&self, place: usize) -> u64 {
        self.regions().get(place).map_or(0, |region| region.id)
    }

    /// The store that leads the region at a position.
    pub fn leader(&self, place: usize) -> Option<usize> {
        self.leader_of(self.region_at(place))
    }

    /// The store that leads a region; if several claim to, the one with the highest term.
    pub fn leader_of(&self, region: u64) -> Option<usize> {
        let leads = (0..self.processes.len()).filter_map(|store| {
            let node = self.status(store, region)?.raft;
            (node.role == raft::Role::Leader).then_some((node.term, store))
        });
        leads.max().map(|(_, store)| store)
    }

    /// A region's peer on a store, if the process is running.
    pub fn status(&self, store: usize, region: u64) -> Option<RegionStatus> {
        self.processes[store].running.as_ref()?.store.region_status(RegionId::from(region))
    }

    /// All regions on a store, if the process is running.
    pub(super) fn statuses(&self, store: usize) -> Vec<RegionStatus> {
        let running = self.processes[store].running.as_ref();
        running.map_or(Vec::new(), |running| running.store.status().regions)
    }

    /// The stores that have a peer of the region.
    pub(super) fn stores_of(region: &metapb::Region) -> impl Iterator<Item = usize> {
        region.peers.iter().map(|peer| store_index(peer.store_id))
    }

    /// The region's peer on a store.
    pub fn peer_on(region: &metapb::Region, store: usize) -> Option<metapb::Peer> {
        let id = store_id(store).get();
        region.peers.iter().find(|peer| peer.store_id == id).copied()
    }

    /// A request header with the region's id and epoch.
    pub(crate) fn header(&self, region: &metapb::Region) -> RequestHeader {
        RequestHeader::new(RegionId::from(region.id), region.region_epoch.unwrap_or_default())
    }

    /// Term of a log entry on a store.
    pub(super) fn term_at(&self, store: usize, region: u64, index: u64) -> Option<u64> {
        let key = Key::LogEntry(RegionId::from(region), raft::LogIndex(index)).encode();
        let stored = self.processes[store].engine.get(Cf::Raft, &key).ok().flatten()?;
        eraftpb::Entry::decode(stored).ok().map(|entry| entry.term)
    }

    pub fn view(&self, store: usize, region: u64) -> StoreView {
        let id = RegionId::from(region);
        let engine = &self.processes[store].engine;
        let get = |key: Key| engine.get(Cf::Raft, &key.encode()).ok().flatten();
        let hard = get(Key::HardState(id)).and_then(|bytes| eraftpb::HardState::decode(bytes).ok());
        let hard = hard.unwrap_or_default();
        let apply = self.apply_state(store, region);
        let log = self.log_bounds(store, id);
        StoreView { term: hard.term, commit: hard.commit, apply, log }
    }

    pub(super) fn apply_state(&self, store: usize, region: u64) -> ApplyState {
        let key = Key::ApplyState(RegionId::from(region)).encode();
        let stored = self.processes[store].engine.get(Cf::Raft, &key).ok().flatten();
        stored.and_then(|bytes| ApplyState::decode(&bytes)).unwrap_or_default()
    }

    /// Index of the snapshot that is being installed, or 0.
    pub fn pending_snapshot(&self, store: usize, region: u64) -> u64 {
        let key = Key::PendingSnapshot(RegionId::from(region)).encode();
        let marker = self.processes[store].engine.get(Cf::Raft, &key).ok().flatten();
        let marker = marker.and_then(|bytes| flotillapb::PendingSnapshot::decode(bytes).ok());
        marker.and_then(|marker| marker.meta).map_or(0, |meta| meta.index)
    }

    fn log_bounds(&self, store: usize, region: RegionId) -> (u64, u64) {
        let snapshot = self.processes[store].engine.snapshot();
        let mut iter = snapshot.iter(Cf::Raft, keys::log_range_all(region));
        let index_at = |iter: &dyn Iter| match Key::decode(Cf::Raft, iter.key()) {
            Ok(Key::LogEntry(_, index)) => index.0,
            _ => 0,
        };
        if !iter.seek_to_first().unwrap_or(false) {
            return (0, 0);
        }
        let first = index_at(iter.as_ref());
        let last = if iter.seek_to_last().unwrap_or(false) { index_at(iter.as_ref()) } else { 0 };
        (first, last)
    }

    /// The log of a region on a store's disk.
    pub fn log(&self, store: usize, region: u64) -> Vec<Position> {
        let snapshot = self.processes[store].engine.snapshot();
        let mut iter = snapshot.iter(Cf::Raft, keys::log_range_all(RegionId::from(region)));
        let mut log = Vec::new();
        let mut more = iter.seek_to_first().unwrap_or(false);
        while more {
            if let Ok(wire) = eraftpb::Entry::decode(iter.value())
                && let Ok(entry) = raft::wire::entry_from_proto(wire)
            {
                let content = content_hash(&entry);
                log.push(Position { index: entry.index.0, term: entry.term.0, content });
            }
            more = iter.next().unwrap_or(false);
        }
        log
    }

    /// Whether some log contains a membership change that no store has applied.
    pub(crate) fn has_pending_change(&self, region: &metapb::Region) -> bool {
        let applied = self.model.region(region.id).map_or(0, |model| model.applied);
        Self::stores_of(region).any(|store| {
            let range = keys::log_range(
                RegionId::from(region.id),
                raft::LogIndex(applied + 1),
                raft::LogIndex(u64::MAX),
            );
            let snapshot = self.processes[store].engine.snapshot();
            let mut iter = snapshot.iter(Cf::Raft, range);
            let mut more = iter.seek_to_first().unwrap_or(false);
            while more {
                let entry = eraftpb::Entry::decode(iter.value());
                if entry.is_ok_and(|entry| entry.entry_type() != eraftpb::EntryType::EntryNormal) {
                    return true;
                }
                more = iter.next().unwrap_or(false);
            }
            false
        })
    }

    /// Describes the progress of every region on every store, for error messages.
    pub fn describe(&self) -> String {
        use std::fmt::Write;
        let mut text = String::new();
        for region in self.regions() {
            let leader = self.leader_of(region.id);
            let leader = leader.map_or("nobody".to_owned(), |at| format!("s{}", at + 1));
            let applied = self.model.region(region.id).map_or(0, |model| model.applied);
            let epoch = region.region_epoch.unwrap_or_default();
            let conf_ver = epoch.conf_ver;
            let version = epoch.version;
            let _ = write!(text, "r{} ({conf_ver},{version}) ", region.id);
            let _ = write!(text, "at {applied} led by {leader}:");
            for peer in &region.peers {
                let store = store_index(peer.store_id);
                let view = self.view(store, region.id);
                let up = if self.processes[store].is_up() { "" } else { " down" };
                let role = peer.role().as_str_name();
                let _ = write!(
                    text,
                    " s{}{up} {role} {} term {} commit {} applied {} log {:?};",
                    store + 1,
                    peer.id,
                    view.term,
                    view.commit,
                    view.apply.applied_index,
                    view.log,
                );
            }
        }
        for (store, state) in self.unexpected_peers() {
            let region = state.region.unwrap_or_default();
            let peer = state.peer.map(|peer| peer.id);
            let epoch = region.region_epoch.unwrap_or_default();
            let _ = write!(
                text,
                " s{} still has peer {} of r{} ({},{});",
                store + 1,
                peer.unwrap_or_default(),
                region.id,
                epoch.conf_ver,
                epoch.version
            );
        }
        let _ = write!(text, " {} open calls", self.open_calls());
        text
    }

    pub fn network_counts(&self) -> NetworkCounts {
        self.network.counts
    }

    /// The client data on a store's disk.
    pub fn data(&self, store: usize) -> Vec<(Bytes, Bytes)> {
        scan(self.processes[store].engine.as_ref(), self.cf, b"", b"")
    }
}

/// Reads the pairs of `[start, end)` in one column family; an empty end is unbounded.
pub(super) fn scan(
    engine: &dyn Engine,
    cf: RawCf,
    start: &[u8],
    end: &[u8],
) -> Vec<(Bytes, Bytes)> {
    let snapshot = engine.snapshot();
    let mut iter = snapshot.iter(Cf::Raw, keys::raw_range(cf, start, end));
    let mut pairs = Vec::new();
    let mut more = iter.seek_to_first().unwrap_or(false);
    while more {
        let key = Bytes::copy_from_slice(keys::raw_user_key(iter.key()));
        pairs.push((key, Bytes::copy_from_slice(iter.value())));
        more = iter.next().unwrap_or(false);
    }
    pairs
}
