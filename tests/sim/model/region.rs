//! The model of one region: its description, data and sessions, and their history.

use super::Failure;
use bytes::Bytes;
use engine::Cf;
use proto::flotillapb::{self, mutation::Op};
use proto::metapb;
use raftstore::keys::{self, Family};
use raftstore::raw_value::{self, RawValue, UnixMs};
use std::collections::BTreeMap;
use std::rc::Rc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionLife {
    Active,
    Merged {
        into: u64,
    },
    /// A recovery has given keys of the region to a new one.
    Replaced,
}

/// The state of a region after an entry.
#[derive(Clone, Debug)]
pub struct AppliedState {
    pub region: Rc<metapb::Region>,
    /// Digest of the region's data.
    pub digest: u64,
}

/// A prepared merge, in its source region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingMerge {
    /// The target's id, and the epoch that it must have at the commit.
    pub target: (u64, metapb::RegionEpoch),
    /// Index of the `PrepareMerge` entry.
    pub index: u64,
}

/// A column family and engine key.
pub type DataKey = (Cf, Bytes);

#[derive(Clone, Debug)]
pub struct RegionModel {
    /// The description after the last applied entry.
    pub region: Rc<metapb::Region>,
    pub data: BTreeMap<DataKey, Bytes>,
    /// Last sequence number of each client.
    pub sessions: BTreeMap<u64, u64>,
    /// Index of the last request of each client. Inherited sessions have no entry.
    pub session_uses: BTreeMap<u64, u64>,
    /// Last applied index.
    pub applied: u64,
    pub life: RegionLife,
    /// The merge, from its `PrepareMerge` until it is committed or rolled back.
    pub merging: Option<PendingMerge>,
    digest: u64,
    history: BTreeMap<u64, AppliedState>,
    /// Earlier descriptions with different peers, each with the index of the entry that replaced
    /// it.
    members: Vec<(u64, Rc<metapb::Region>)>,
}

impl RegionModel {
    /// A region without data whose last applied index is `applied`.
    pub fn new(region: metapb::Region, applied: u64) -> RegionModel {
        let region = Rc::new(region);
        let history =
            BTreeMap::from([(applied, AppliedState { region: region.clone(), digest: 0 })]);
        RegionModel {
            region,
            data: BTreeMap::new(),
            sessions: BTreeMap::new(),
            session_uses: BTreeMap::new(),
            applied,
            life: RegionLife::Active,
            merging: None,
            digest: 0,
            history,
            members: Vec::new(),
        }
    }

    /// The state after the entry at `index`.
    pub fn state_at(&self, index: u64) -> Option<&AppliedState> {
        self.history.get(&index)
    }

    /// The memberships under which the entry at `index` may have been committed: that of its own
    /// index and the two before.
    pub fn members_before(&self, index: u64) -> Vec<Rc<metapb::Region>> {
        let current = std::iter::once((u64::MAX, self.region.clone()));
        let all: Vec<_> = self.members.iter().cloned().chain(current).collect();
        // The entry that replaces a description is itself committed under it.
        let last = all.partition_point(|(end, _)| *end < index);
        let first = last.saturating_sub(2);
        all[first..=last.min(all.len() - 1)].iter().map(|(_, region)| region.clone()).collect()
    }

    pub(super) fn advance(&mut self, index: u64) {
        self.applied = index;
        self.history
            .insert(index, AppliedState { region: self.region.clone(), digest: self.digest });
    }

    /// Replaces the description, by the entry at `index`.
    pub(super) fn set_region(&mut self, index: u64, region: metapb::Region) {
        if region.peers != self.region.peers {
            self.members.push((index, self.region.clone()));
        }
        self.region = Rc::new(region);
    }

    pub(super) fn epoch(&self) -> metapb::RegionEpoch {
        self.region.region_epoch.unwrap_or_default()
    }

    /// Applies writes. Returns false if they were proposed for another version of the region.
    pub(super) fn write(
        &mut self,
        epoch: metapb::RegionEpoch,
        requests: Vec<flotillapb::Request>,
    ) -> Result<bool, Failure> {
        if epoch.version != self.epoch().version {
            return Ok(false);
        }
        for request in requests {
            let client = request.session.as_ref().map_or(0, |session| session.client_id);
            self.session_uses.insert(client, self.applied + 1);
            if request.open_session {
                self.sessions.entry(client).or_insert(0);
            } else if request.session.is_none_or(|session| self.is_fresh(session)) {
                for mutation in request.mutations {
                    self.mutate(mutation)?;
                }
            }
        }
        Ok(true)
    }

    pub(super) fn expire_sessions(&mut self, unused_since: u64) {
        if self.merging.is_none() {
            self.session_uses.retain(|_, used| *used > unused_since);
            self.sessions.retain(|client, _| self.session_uses.contains_key(client));
        }
    }

    fn is_fresh(&mut self, session: flotillapb::Session) -> bool {
        let Some(last) = self.sessions.get_mut(&session.client_id) else { return false };
        let fresh = session.sequence > *last;
        *last = session.sequence.max(*last);
        fresh
    }

    fn mutate(&mut self, mutation: flotillapb::Mutation) -> Result<(), Failure> {
        let Some(op) = mutation.op else { return Ok(()) };
        match op {
            Op::Put(put) => {
                let raw = matches!(family(put.cf), Family::Raw(_));
                let value = if raw { raw_value::encode(put.value, None) } else { put.value };
                self.set(put.cf, &put.key, Some(value))
            }
            Op::PutExpiring(put) => {
                let value = raw_value::encode(put.value, Some(UnixMs(put.expires_at_ms)));
                self.set(put.cf, &put.key, Some(value))
            }
            Op::Delete(delete) => self.set(delete.cf, &delete.key, None),
            Op::DeleteExpired(delete) => {
                let old = self.raw(delete.cf, &delete.key);
                let expired = old.is_some_and(|old| old.is_expired(UnixMs(delete.now_ms)));
                if expired { self.set(delete.cf, &delete.key, None) } else { Ok(()) }
            }
            Op::Append(append) => {
                let old = self.raw(append.cf, &append.key);
                let old = old.and_then(|old| old.alive(UnixMs(append.now_ms)));
                let expires_at = old.as_ref().and_then(|old| old.expires_at);
                let mut whole = old.map_or(Vec::new(), |old| old.value.to_vec());
                whole.extend_from_slice(&append.value);
                let value = raw_value::encode(whole.into(), expires_at);
                self.set(append.cf, &append.key, Some(value))
            }
            // A swap is always the first mutation of a request, so nothing has to be undone.
            Op::CompareAndSwap(swap) => {
                let old = self.raw(swap.cf, &swap.key);
                let old = old.and_then(|old| old.alive(UnixMs(swap.now_ms)));
                if old.map(|old| old.value) != swap.expected {
                    return Ok(());
                }
                let value = raw_value::encode(swap.value, swap.expires_at_ms.map(UnixMs));
                self.set(swap.cf, &swap.key, Some(value))
            }
            // The safe point affects only reads.
            Op::RaiseSafePoint(_) => Ok(()),
            Op::DeleteRange(range) => {
                let start = range.start_key.max(self.region.start_key.clone());
                let region_end = &self.region.end_key;
                let end = match (range.end_key.is_empty(), region_end.is_empty()) {
                    (true, _) => region_end.clone(),
                    (false, true) => range.end_key,
                    (false, false) => range.end_key.min(region_end.clone()),
                };
                let family = family(range.cf);
                let range_of = family.range(&start, &end);
                let inside = |(cf, key): &&DataKey| *cf == family.cf() && range_of.contains(key);
                let gone: Vec<DataKey> = self.data.keys().filter(inside).cloned().collect();
                gone.into_iter().for_each(|key| self.store(key, None));
                Ok(())
            }
        }
    }

    /// The raw value of a key, expired or not.
    fn raw(&self, cf: i32, key: &Bytes) -> Option<RawValue<Bytes>> {
        let stored = self.data.get(&place(cf, key))?;
        raw_value::decode(stored.clone()).ok()
    }

    fn set(&mut self, cf: i32, key: &Bytes, value: Option<Bytes>) -> Result<(), Failure> {
        if !contains(&self.region, family(cf).position(key)) {
            let what = format!("{key:?} is written outside region {:?}", self.region);
            return Err(Failure::new("I8 writes stay inside their region", what));
        }
        self.store(place(cf, key), value);
        Ok(())
    }

    fn store(&mut self, key: DataKey, value: Option<Bytes>) {
        let old = match &value {
            Some(value) => {
                self.digest = self.digest.wrapping_add(pair_hash(key.0, &key.1, value));
                self.data.insert(key.clone(), value.clone())
            }
            None => self.data.remove(&key),
        };
        if let Some(old) = old {
            self.digest = self.digest.wrapping_sub(pair_hash(key.0, &key.1, &old));
        }
    }

    /// Removes and returns the data in `[start, end)`; an empty `end` is unbounded.
    pub(super) fn take_range(&mut self, start: &[u8], end: &[u8]) -> BTreeMap<DataKey, Bytes> {
        let inside = |(cf, key): &DataKey| {
            let key = keys::position(*cf, key);
            key >= start && (end.is_empty() || key < end)
        };
        let gone: Vec<DataKey> = self.data.keys().filter(|key| inside(key)).cloned().collect();
        let mut taken = BTreeMap::new();
        for key in gone {
            if let Some(value) = self.data.get(&key).cloned() {
                taken.insert(key.clone(), value);
                self.store(key, None);
            }
        }
        taken
    }

    pub(super) fn fill(&mut self, pairs: BTreeMap<DataKey, Bytes>) {
        pairs.into_iter().for_each(|(key, value)| self.store(key, Some(value)));
    }

    /// Records the state at the current index again, after a change that no entry of this region
    /// made.
    pub(super) fn record_state(&mut self) {
        self.advance(self.applied);
    }
}

pub fn contains(region: &metapb::Region, key: &[u8]) -> bool {
    key >= &region.start_key[..] && (region.end_key.is_empty() || key < &region.end_key[..])
}

/// The stores reject invalid numbers, so the fallback is never used.
fn family(number: i32) -> Family {
    let family = u8::try_from(number).ok().and_then(Family::from_number);
    family.unwrap_or(Family::ALL[0])
}

fn place(number: i32, key: &Bytes) -> DataKey {
    let family = family(number);
    (family.cf(), family.engine_key(key))
}

/// Digest of a region's data: a sum over its pairs, so that the model can update it incrementally.
pub fn digest_of(snapshot: &dyn engine::Snapshot, region: &metapb::Region) -> u64 {
    let mut digest = 0_u64;
    for (cf, range) in keys::data_ranges(region) {
        let mut iter = snapshot.iter(cf, range);
        let mut more = iter.seek_to_first().unwrap_or(false);
        while more {
            digest = digest.wrapping_add(pair_hash(cf, iter.key(), iter.value()));
            more = iter.next().unwrap_or(false);
        }
    }
    digest
}

fn pair_hash(cf: Cf, key: &[u8], value: &[u8]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64 ^ key.len() as u64 ^ ((cf.index() as u64) << 32);
    for byte in key.iter().chain(value) {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    }
    // Plain FNV hashes would cancel out too easily in a sum.
    (hash ^ (hash >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9)
}
