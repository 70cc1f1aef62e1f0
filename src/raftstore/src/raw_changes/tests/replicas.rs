//! Two stores that apply the same entries, and a reader that keeps a copy of a range.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::mem::MemEngine;
use engine::{Cf, Engine, Snapshot, WriteBatch};
use proto::kvrpcpb::{RawChangesPage, RawChangesQuery};
use proto::metapb::{Peer, Region, RegionEpoch};
use raft::{Entry, LogIndex};

use crate::apply::{Applier, ApplyState, ApplyTask, Effect};
use crate::command::{Command, Epoch, NewRegion, RegionWrite, Request};
use crate::keys::{self, Key, RawCf};
use crate::raw_changes::{ChangeNotes, PageRequest, read_page};
use crate::raw_value::{self, RawValue, UnixMs};
use crate::records::{INITIAL_INDEX, INITIAL_TERM};

pub(super) const NOW: UnixMs = UnixMs(1_000);

pub(super) type Data = BTreeMap<Bytes, (Bytes, Option<UnixMs>)>;

pub(super) struct Replica {
    pub(super) engine: Arc<MemEngine>,
    pub(super) notes: ChangeNotes,
    applier: Applier,
}

pub(super) struct Replicas {
    pub(super) stores: [Replica; 2],
    /// The regions by their start keys.
    regions: BTreeMap<Bytes, Region>,
    last_id: u64,
}

fn epoch(region: &Region) -> Epoch {
    Epoch::from(&region.region_epoch.unwrap())
}

impl Replicas {
    /// Both stores follow all keys.
    pub(super) fn new(bytes_max: usize) -> Replicas {
        let region = Region {
            id: 1,
            region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
            peers: vec![Peer { id: 1, store_id: 1, ..Peer::default() }],
            ..Region::default()
        };
        let stores = std::array::from_fn(|_| {
            let engine = Arc::new(MemEngine::new());
            let mut batch = WriteBatch::new();
            let state = ApplyState::initial(INITIAL_INDEX, INITIAL_TERM);
            batch.put(Cf::Raft, Key::ApplyState(1.into()).encode(), state.encode());
            engine.write(&batch).unwrap();
            Replica { applier: Applier::new(engine.clone()), engine, notes: ChangeNotes::new(0) }
        });
        let mut replicas =
            Replicas { stores, regions: [(Bytes::new(), region)].into(), last_id: 1 };
        replicas.restart(0, bytes_max);
        replicas.restart(1, bytes_max);
        replicas
    }

    pub(super) fn restart(&mut self, store: usize, bytes_max: usize) {
        let notes = ChangeNotes::new(bytes_max);
        notes.follow(&[Bytes::new()], Duration::ZERO);
        self.replace_applier(store, notes);
    }

    /// The store's data change without its applier, as they do by a Raft snapshot.
    pub(super) fn write_by_snapshot(&mut self, store: usize, key: &[u8], mutation: RegionWrite) {
        let notes = self.stores[store].notes.clone();
        self.replace_applier(store, ChangeNotes::new(0));
        self.write(key, vec![mutation]);
        self.replace_applier(store, notes);
    }

    fn replace_applier(&mut self, store: usize, notes: ChangeNotes) {
        let replica = &mut self.stores[store];
        replica.applier = Applier::new(replica.engine.clone()).with_change_notes(notes.clone());
        replica.notes = notes;
        for region in self.regions.values().cloned() {
            let stored = replica.engine.get(Cf::Raft, &Key::ApplyState(region.id.into()).encode());
            let state = ApplyState::decode(&stored.unwrap().unwrap()).unwrap();
            let peer = region.peers[0].id.into();
            replica.applier.handle(vec![ApplyTask::Register { region, peer, state }]).unwrap();
        }
    }

    pub(super) fn region(&self, key: &[u8]) -> Region {
        self.regions.values().find(|region| region.contains(key)).unwrap().clone()
    }

    fn apply(&mut self, region: &Region, command: Command) -> LogIndex {
        let region = region.id.into();
        let index = self.stores[0].applier.state(region).unwrap().applied_index.next();
        let entry = Entry { index, term: INITIAL_TERM, data: command.encode(), ..Entry::default() };
        for replica in &mut self.stores {
            let entries = vec![entry.clone()];
            let task = ApplyTask::Committed { region, entries, proposals: Vec::new() };
            let results = replica.applier.handle(vec![task]).unwrap().results;
            for effect in results.into_iter().flat_map(|result| result.effects) {
                let changed = match effect {
                    Effect::Split { regions, .. } => regions,
                    Effect::Frozen { region, .. } | Effect::Merged { region, .. } => vec![region],
                    other => panic!("{other:?}"),
                };
                self.regions.extend(changed.into_iter().map(|new| (new.start_key.clone(), new)));
            }
        }
        index
    }

    /// Applies one request in the region of `key`.
    pub(super) fn write(&mut self, key: &[u8], mutations: Vec<RegionWrite>) {
        let region = self.region(key);
        let requests = vec![Request::Mutate { mutations, session: None }];
        self.apply(&region, Command::Write { epoch: epoch(&region), requests });
    }

    pub(super) fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        let key = key.into();
        let cf = RawCf::Default.into();
        self.write(&key, vec![RegionWrite::Put { cf, key: key.clone(), value: value.into() }]);
    }

    pub(super) fn split(&mut self, key: impl Into<Bytes>) {
        let key = key.into();
        let region = self.region(&key);
        if region.start_key != key {
            self.last_id += 1;
            let new = NewRegion { region: self.last_id.into(), peers: vec![self.last_id.into()] };
            let epoch = epoch(&region);
            self.apply(&region, Command::Split { epoch, keys: vec![key], regions: vec![new] });
        }
    }

    /// Merges the region of `key` with its right neighbour, if it has one.
    pub(super) fn merge(&mut self, key: &[u8]) {
        let target = self.region(key);
        if target.end_key.is_empty() {
            return;
        }
        let source = self.region(&target.end_key);
        let prepare = Command::PrepareMerge { epoch: epoch(&source), target: target.clone() };
        let index = self.apply(&source, prepare);
        let source = self.regions.remove(&target.end_key).unwrap();
        let epoch = epoch(&target);
        self.apply(&target, Command::CommitMerge { epoch, source, index, term: INITIAL_TERM });
    }

    pub(super) fn view(&self, store: usize) -> View {
        let Replica { engine, notes, .. } = &self.stores[store];
        let regions = self.regions.values().cloned().collect();
        View { snapshot: engine.snapshot(), notes: notes.clone(), regions }
    }
}

/// A store's data at one moment, and its notes, which go on changing.
pub(super) struct View {
    snapshot: Arc<dyn Snapshot>,
    notes: ChangeNotes,
    regions: Vec<Region>,
}

fn owned(found: RawValue<&[u8]>) -> (Bytes, Option<UnixMs>) {
    (Bytes::copy_from_slice(found.value), found.expires_at)
}

impl View {
    fn region(&self, key: &[u8]) -> &Region {
        self.regions.iter().find(|region| region.contains(key)).unwrap()
    }

    pub(super) fn page(&self, request: &PageRequest) -> (RawChangesPage, Data) {
        let mut pairs = Data::new();
        let mut add = |key: &[u8], found: RawValue<&[u8]>| {
            assert!(pairs.keys().next_back().is_none_or(|last| &last[..] < key), "keys ascend");
            pairs.insert(Bytes::copy_from_slice(key), owned(found));
        };
        let region = self.region(&request.start);
        let page = read_page(&self.notes, &*self.snapshot, region, request, NOW, &mut add);
        (page.unwrap(), pairs)
    }

    fn data(&self, cf: RawCf, start: &[u8], end: &[u8]) -> Data {
        let mut data = Data::new();
        let mut iter = self.snapshot.iter(Cf::Raw, keys::raw_range(cf, start, end));
        iter.seek_to_first().unwrap();
        while iter.valid() {
            if let Some(found) = raw_value::decode_slice(iter.value()).unwrap().alive(NOW) {
                data.insert(Bytes::copy_from_slice(&iter.key()[1..]), owned(found));
            }
            iter.next().unwrap();
        }
        data
    }
}

/// What it has taken to bring a copy up to date.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Cost {
    pub(super) keys: usize,
    pub(super) rescan_pages: usize,
}

/// Has a cursor for the keys from a start to the end of its region, and their state at that time.
pub(super) struct Reader {
    pub(super) request: PageRequest,
    base: View,
}

impl Reader {
    pub(super) fn new(base: View, start: impl Into<Bytes>) -> Reader {
        let start = start.into();
        let end = base.region(&start).end_key.clone();
        let query = RawChangesQuery { cursor_only: true, ..RawChangesQuery::default() };
        let mut request = PageRequest { cf: RawCf::Default, start, end, limit: 1_000, query };
        request.query =
            RawChangesQuery { since: base.page(&request).0.cursor, ..RawChangesQuery::default() };
        Reader { request, base }
    }

    /// Checks that each page turns the old state of its keys into that of `view`.
    pub(super) fn check(&self, view: &View, cf: RawCf, limit: u32) -> Cost {
        let mut cost = Cost::default();
        let mut request = PageRequest { cf, limit, ..self.request.clone() };
        loop {
            let (page, pairs) = view.page(&request);
            let start = &request.start;
            let ends = [&page.next_key, &view.region(start).end_key, &request.end];
            let end = ends.into_iter().filter(|end| !end.is_empty()).min().cloned();
            let end = end.unwrap_or_default();
            assert!(pairs.len() + page.deleted_keys.len() <= limit as usize);
            cost.keys += pairs.len() + page.deleted_keys.len();
            cost.rescan_pages += usize::from(!page.has_only_changes);
            let mut copy = self.base.data(cf, start, &end);
            copy.retain(|key, _| page.has_only_changes && !page.deleted_keys.contains(key));
            for range in &page.deleted_ranges {
                let is_open = range.end_key.is_empty();
                assert!(range.start_key >= start, "{page:?}");
                assert!(end.is_empty() || (!is_open && range.end_key <= end), "{page:?}");
                copy.retain(|key, _| range.start_key > key || (!is_open && range.end_key <= key));
            }
            copy.extend(pairs);
            assert_eq!(copy, view.data(cf, start, &end), "{request:?} {page:?}");
            for cf in RawCf::ALL {
                if page.unchanged_families & (1 << cf.tag()) != 0 {
                    assert_eq!(self.base.data(cf, start, &end), view.data(cf, start, &end));
                }
            }
            if end == request.end {
                return cost;
            }
            request.start = end;
        }
    }
}
