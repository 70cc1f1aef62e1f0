//! I8 and I9 on disk: the regions of a store do not overlap, destroyed peers do not reappear, and
//! at the end of a run no data is left that belongs to no region.

use super::{Failure, Sent};
use crate::model::ClusterModel;
use engine::{Cf, Engine, KeyRange, Snapshot};
use prost::Message;
use proto::flotillapb::{PeerState, RegionLocalState};
use proto::metapb;
use raftstore::keys::{self, Key};
use std::collections::{BTreeMap, BTreeSet};

/// The local records on a disk.
#[derive(Clone, Debug, Default)]
pub struct DiskContents {
    pub regions: BTreeMap<u64, RegionLocalState>,
    /// The regions that have a hard state.
    pub hard_states: BTreeSet<u64>,
    pub logs: BTreeSet<u64>,
    pub apply_states: BTreeSet<u64>,
    pub sessions: BTreeSet<u64>,
    pub pending: BTreeSet<u64>,
}

pub fn read_records(engine: &dyn Engine) -> DiskContents {
    let snapshot = engine.snapshot();
    let mut records = DiskContents::default();
    let mut iter = snapshot.iter(Cf::Raft, KeyRange::all());
    let mut more = iter.seek_to_first().unwrap_or(false);
    while more {
        match Key::decode(Cf::Raft, iter.key()) {
            Ok(Key::RegionState(id)) => {
                if let Ok(state) = RegionLocalState::decode(iter.value()) {
                    records.regions.insert(id.get(), state);
                }
            }
            Ok(Key::HardState(id)) => {
                records.hard_states.insert(id.get());
            }
            Ok(Key::LogEntry(id, _)) => {
                records.logs.insert(id.get());
                // Skips the rest of this log.
                let next = keys::log_range_all(id).upper;
                let Some(next) = next else { break };
                more = iter.seek(&next).unwrap_or(false);
                continue;
            }
            Ok(Key::ApplyState(id)) => {
                records.apply_states.insert(id.get());
            }
            Ok(Key::Session(id, _)) => {
                records.sessions.insert(id.get());
            }
            Ok(Key::PendingSnapshot(id)) => {
                records.pending.insert(id.get());
            }
            _ => {}
        }
        more = iter.next().unwrap_or(false);
    }
    records
}

/// Reads only the region states, which is faster.
pub fn region_states(engine: &dyn Engine) -> BTreeMap<u64, RegionLocalState> {
    let snapshot = engine.snapshot();
    let mut states = BTreeMap::new();
    let mut iter = snapshot.iter(Cf::Raft, keys::region_state_range());
    let mut more = iter.seek_to_first().unwrap_or(false);
    while more {
        if let (Ok(Key::RegionState(id)), Ok(state)) =
            (Key::decode(Cf::Raft, iter.key()), RegionLocalState::decode(iter.value()))
        {
            states.insert(id.get(), state);
        }
        more = iter.next().unwrap_or(false);
    }
    states
}

pub fn is_tombstone(state: &RegionLocalState) -> bool {
    state.state() == PeerState::Tombstone
}

pub fn overlap(left: &metapb::Region, right: &metapb::Region) -> bool {
    let before = |end: &[u8], start: &[u8]| !end.is_empty() && end <= start;
    !before(&left.end_key, &right.start_key) && !before(&right.end_key, &left.start_key)
}

/// Ids of destroyed peers, by store and region.
#[derive(Debug, Default)]
pub struct Disks {
    tombstones: BTreeMap<(usize, u64), u64>,
}

impl Disks {
    /// Checks a store's regions: they do not overlap (I8), and no peer is older than its region's
    /// tombstone (I9).
    pub fn check_regions(
        &mut self,
        store: usize,
        states: &BTreeMap<u64, RegionLocalState>,
    ) -> Result<(), Failure> {
        let mut live_regions: Vec<&metapb::Region> = Vec::new();
        for (id, state) in states {
            let peer = state.peer.as_ref().map_or(0, |peer| peer.id);
            if is_tombstone(state) {
                let known = self.tombstones.entry((store, *id)).or_default();
                *known = peer.max(*known);
                continue;
            }
            if self.tombstones.get(&(store, *id)).is_some_and(|dead| *dead >= peer) {
                let what = format!(
                    "destroyed peer {peer} of region {id} exists again on store \
                     {}",
                    store + 1
                );
                return Err(Failure::new("I9 destroyed peers stay destroyed", what));
            }
            if let Some(region) = state.region.as_ref().filter(|region| !region.peers.is_empty()) {
                live_regions.push(region);
            }
        }
        live_regions.sort_by(|a, b| a.start_key.cmp(&b.start_key));
        match live_regions.windows(2).find(|pair| overlap(pair[0], pair[1])) {
            None => Ok(()),
            Some(pair) => {
                let what = format!("on store {}: {:?} and {:?}", store + 1, pair[0], pair[1]);
                Err(Failure::new("I8 regions on a store are disjoint", what))
            }
        }
    }

    /// Tombstones that were not synced may be lost in a crash.
    pub fn crashed(&mut self, store: usize) {
        self.tombstones.retain(|(other, _), _| *other != store);
    }

    /// Checks that the sender of a message is not destroyed (I9). A message that waited for the log
    /// may leave after the destruction of its peer, and must not be passed in.
    pub fn sent(&self, sent: Sent<'_>) -> Result<(), Failure> {
        match self.tombstones.get(&(sent.store, sent.region)) {
            Some(dead) if sent.message.from <= *dead => {
                let what = format!(
                    "peer {} of region {} sends messages from store {}, where peer {dead} was \
                     destroyed",
                    sent.message.from,
                    sent.region,
                    sent.store + 1
                );
                Err(Failure::new("I9 destroyed peers stay destroyed", what))
            }
            _ => Ok(()),
        }
    }
}

/// Checks that a disk contains exactly the peers and data that the model expects, at the end of a
/// run.
pub fn check_orphans(
    cluster_model: &ClusterModel,
    store: usize,
    id: u64,
    engine: &dyn Engine,
) -> Result<(), Failure> {
    let fail =
        |what: String| Err(Failure::new("I9 no leftovers", format!("store {}: {what}", store + 1)));
    let records = read_records(engine);
    let here =
        |region: &metapb::Region| region.peers.iter().find(|peer| peer.store_id == id).copied();
    let live_regions = cluster_model.live_regions();
    let members: BTreeMap<u64, metapb::Peer> =
        live_regions.iter().filter_map(|region| Some((region.id, here(region)?))).collect();
    for (region, state) in &records.regions {
        let peer = state.peer.as_ref().map_or(0, |peer| peer.id);
        let member = members.get(region).map_or(0, |member| member.id);
        if !is_tombstone(state) && member == 0 {
            return fail(format!(
                "peer {peer} of region {region} is not a member, but still \
                 exists"
            ));
        }
        if !is_tombstone(state) && peer != member {
            return fail(format!("peer {peer} of region {region} exists instead of peer {member}"));
        }
    }
    if let Some(region) = members.keys().find(|id| records.regions.get(id).is_none_or(is_tombstone))
    {
        return fail(format!("the peer of region {region} is missing"));
    }
    let records = [
        ("hard state", &records.hard_states),
        ("log", &records.logs),
        ("apply state", &records.apply_states),
        ("session", &records.sessions),
        ("pending snapshot", &records.pending),
    ];
    for (what, found) in records {
        if let Some(region) = found.iter().find(|id| !members.contains_key(id)) {
            return fail(format!("there is still a {what} of region {region}"));
        }
    }
    let ranges: Vec<(Cf, KeyRange)> = live_regions
        .iter()
        .filter(|region| members.contains_key(&region.id))
        .flat_map(|region| keys::data_ranges(region))
        .collect();
    match orphan_key(engine.snapshot().as_ref(), &ranges) {
        None => Ok(()),
        Some((cf, key)) => fail(format!(
            "the key {key:?} in {cf} belongs to no region of this \
             store"
        )),
    }
}

fn orphan_key(snapshot: &dyn Snapshot, ranges: &[(Cf, KeyRange)]) -> Option<(Cf, Vec<u8>)> {
    for cf in Cf::ALL.into_iter().filter(|cf| *cf != Cf::Raft) {
        let mut iter = snapshot.iter(cf, KeyRange::all());
        let mut more = iter.seek_to_first().unwrap_or(false);
        while more {
            let held = |range: &(Cf, KeyRange)| range.0 == cf && range.1.contains(iter.key());
            // A key that cannot be decoded belongs to no region either.
            if !ranges.iter().any(held) || Key::decode(cf, iter.key()).is_err() {
                return Some((cf, iter.key().to_vec()));
            }
            more = iter.next().unwrap_or(false);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::assert_fails;
    use bytes::Bytes;
    use engine::WriteBatch;
    use engine::mem::MemEngine;
    use proto::codec;
    use proto::eraftpb::{Message as RaftMessage, MessageType};
    use proto::ids::RegionId;
    use raftstore::keys::Family;

    fn region(id: u64, start: &'static str, end: &'static str, peer: u64) -> metapb::Region {
        metapb::Region {
            id,
            start_key: Bytes::from(start),
            end_key: Bytes::from(end),
            region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version: 1 }),
            peers: vec![metapb::Peer { id: peer, store_id: 1, ..Default::default() }],
        }
    }

    fn state(region: metapb::Region, state: PeerState) -> RegionLocalState {
        let peer = region.peers.first().copied();
        let region = Some(region);
        RegionLocalState { state: state.into(), region, peer, ..Default::default() }
    }

    #[test]
    fn overlaps_and_revived_peers_are_detected() {
        let mut disks = Disks::default();
        let mut states = BTreeMap::new();
        states.insert(1, state(region(1, "", "m", 11), PeerState::Normal));
        states.insert(2, state(region(2, "m", "", 21), PeerState::Normal));
        assert_eq!(disks.check_regions(0, &states), Ok(()));
        states.insert(2, state(region(2, "l", "", 21), PeerState::Normal));
        assert_fails(disks.check_regions(0, &states), "I8 regions on a store are disjoint");
        states.insert(2, state(region(2, "l", "", 21), PeerState::Tombstone));
        assert_eq!(disks.check_regions(0, &states), Ok(()));
        states.insert(2, state(region(2, "m", "", 21), PeerState::Normal));
        assert_fails(disks.check_regions(0, &states), "I9 destroyed peers stay destroyed");
        states.insert(2, state(region(2, "m", "", 22), PeerState::Normal));
        assert_eq!(disks.check_regions(0, &states), Ok(()), "a newer peer is valid");
        let mut message = RaftMessage { from: 21, term: 7, ..Default::default() };
        message.set_msg_type(MessageType::MsgRequestVote);
        assert_fails(
            disks.sent(Sent { region: 2, store: 0, message: &message }),
            "I9 destroyed peers stay destroyed",
        );
        message.from = 22;
        assert_eq!(disks.sent(Sent { region: 2, store: 0, message: &message }), Ok(()));
    }

    #[test]
    fn leftovers_are_detected() {
        let mut away = region(2, "m", "", 21);
        away.peers[0].store_id = 2;
        let cluster_model =
            ClusterModel::new(&[region(1, "", "m", 11), away], &region(9, "", "", 91));
        let engine = MemEngine::new();
        let write = |fill: &dyn Fn(&mut WriteBatch)| {
            let mut batch = WriteBatch::new();
            fill(&mut batch);
            engine.write(&batch).unwrap();
        };
        let put = |key: Key, value: Vec<u8>| {
            write(&|batch| {
                batch.put(key.cf(), key.encode(), value.clone());
            });
        };
        let check = || check_orphans(&cluster_model, 0, 1, &engine);
        assert_fails(check(), "is missing");
        let id = RegionId::from(1);
        let normal = state(region(1, "", "m", 11), PeerState::Normal);
        put(Key::RegionState(id), normal.encode_to_vec());
        let raw = Family::Raw(keys::RawCf::Default);
        put(Key::Data(raw, Bytes::from_static(b"a")), b"1".to_vec());
        put(Key::Data(Family::Lock, codec::encode(b"a")), b"1".to_vec());
        assert_eq!(check(), Ok(()));
        for foreign in
            [Key::Data(raw, Bytes::from_static(b"x")), Key::Data(Family::Lock, codec::encode(b"x"))]
        {
            put(foreign.clone(), b"1".to_vec());
            assert_fails(check(), "belongs to no region of this store");
            write(&|batch| {
                batch.delete(foreign.cf(), foreign.encode());
            });
            assert_eq!(check(), Ok(()));
        }
        let hard_state = Key::HardState(RegionId::from(2));
        put(hard_state.clone(), vec![]);
        assert_fails(check(), "there is still a hard state of region 2");
        write(&|batch| {
            batch.delete(Cf::Raft, hard_state.encode());
        });
        let zombie = state(region(2, "m", "", 20), PeerState::Normal);
        put(Key::RegionState(RegionId::from(2)), zombie.encode_to_vec());
        assert_fails(check(), "peer 20 of region 2 is not a member");
    }
}
