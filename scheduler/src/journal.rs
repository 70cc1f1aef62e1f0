//! Stores the scheduler's records as the data of one replicated region.
//!
//! The members of a scheduler form a small cluster of their own, with one store each and one
//! region, [`REGION`], which spans the whole key space and never splits or merges. A
//! [`Change`] becomes one atomic raw write to that region ([`request`]). A new leader reads the
//! records back in [`Page`]s, so that it can serve timestamps before it has all regions.
//!
//! # Invariants
//! 1. A write carries the term in which it was decided ([`header`]), so it cannot enter the log in
//!    another term.
//! 2. A page must be read with a read permit of that same term: then it shows every committed
//!    write, and no other leader can commit in the meantime.
//!
//! The server and the simulator both use this mapping. The tests of [`crate::leadership`] use it,
//! too.

use bytes::Bytes;
use engine::{Cf, Engine, KeyRange, Op};
use proto::flotillapb::Settings;
use proto::ids::{RegionId, StoreId};
use proto::metapb;
use raft::Term;
use raftstore::RequestHeader;
use raftstore::command::{RegionWrite, Request};
use raftstore::keys::{self, RawCf};
use raftstore::raw_value;

use crate::core::{Change, Key, Record, RecordError};

pub const REGION: RegionId = RegionId::new(1);
/// The region's first epoch. Reads and writes depend only on `version`, which never changes.
const EPOCH: metapb::RegionEpoch = metapb::RegionEpoch { conf_ver: 1, version: 1 };
/// The raw column family that holds the records.
const DATA: RawCf = RawCf::Default;
/// Holds [`EXTENSION_KEYS`]: earlier versions refuse unknown records in [`DATA`].
const EXTENSION: RawCf = RawCf::Write;
const EXTENSION_KEYS: [Key; 4] = [Key::ReportsTerm, Key::Breaks, Key::Registrations, Key::Nodes];

/// Why the records cannot be read. A retry does not help.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    #[error("scheduler state cannot be read: {0}")]
    Engine(#[from] engine::Error),
    /// The data was not written by a scheduler of this version.
    #[error("scheduler state cannot be read: {0}")]
    Record(#[from] RecordError),
}

/// The region with one voter on each of `members`, identical on every member; a peer's id equals
/// its store's.
pub fn region(members: &[StoreId]) -> metapb::Region {
    let peer = |store: &StoreId| metapb::Peer {
        id: store.get(),
        store_id: store.get(),
        ..metapb::Peer::default()
    };
    metapb::Region {
        id: REGION.get(),
        region_epoch: Some(EPOCH),
        peers: members.iter().map(peer).collect(),
        ..metapb::Region::default()
    }
}

/// Header of a request to the region by the leader of `term`.
pub fn header(term: Term) -> RequestHeader {
    RequestHeader { term: Some(term), ..RequestHeader::new(REGION, EPOCH) }
}

/// A change as one replicated write.
pub fn request(change: &Change) -> Request {
    let batch = change.batch(Cf::Raw);
    let cf = DATA.into();
    let extensions = EXTENSION_KEYS.map(Key::encode);
    let mutation = |op: &Op| match op.clone() {
        Op::Put { key, value, .. } if extensions.contains(&key) => {
            RegionWrite::Put { cf: EXTENSION.into(), key, value }
        }
        Op::Put { key, value, .. } => RegionWrite::Put { cf, key, value },
        Op::Delete { key, .. } => RegionWrite::Delete { cf, key },
        Op::DeleteRange { start, end, .. } => RegionWrite::DeleteRange { cf, start, end },
    };
    Request::Mutate { mutations: batch.ops().iter().map(mutation).collect(), session: None }
}

/// Some of the records.
#[derive(Debug, Default)]
pub struct Page {
    pub records: Vec<Record>,
    /// The first region that is left for the next page, if there is one.
    pub next_region: Option<RegionId>,
}

/// Reads all records.
pub fn load(engine: &dyn Engine) -> Result<Vec<Record>, JournalError> {
    Ok(load_first_page(engine, usize::MAX)?.records)
}

/// Reads the first `regions_max` regions, and all records that are no regions.
pub fn load_first_page(engine: &dyn Engine, regions_max: usize) -> Result<Page, JournalError> {
    let snapshot = engine.snapshot();
    let first_region = RegionId::default();
    let below_regions = KeyRange::new(row(Bytes::new()), region_row(first_region));
    let above_regions = KeyRange::new(end_of_regions(), Bytes::from(vec![DATA.tag() + 1]));
    let Page { records: regions, next_region } =
        read_regions(&*snapshot, first_region, regions_max)?;
    let mut records = read(&*snapshot, below_regions, usize::MAX)?;
    records.extend(regions);
    records.extend(read(&*snapshot, above_regions, usize::MAX)?);
    for key in EXTENSION_KEYS.map(Key::encode) {
        if let Some(value) = snapshot.get(Cf::Raw, &keys::raw(EXTENSION, &key))? {
            let stored = raw_value::decode_slice(&value).map_err(engine::Error::from)?;
            records.push(Record::decode(&key, stored.value)?);
        }
    }
    Ok(Page { records, next_region })
}

/// Reads up to `regions_max` regions, from the [`Page::next_region`] of the last page on.
pub fn load_next_page(
    engine: &dyn Engine,
    from: RegionId,
    regions_max: usize,
) -> Result<Page, JournalError> {
    read_regions(&*engine.snapshot(), from, regions_max)
}

fn read_regions(
    snapshot: &dyn engine::Snapshot,
    from: RegionId,
    count: usize,
) -> Result<Page, JournalError> {
    let rows = KeyRange::new(region_row(from), end_of_regions());
    let mut records = read(snapshot, rows, count.saturating_add(1))?;
    let next_region = match records.split_off(records.len().min(count)).pop() {
        Some(Record::Region(next)) => Some(next.id.into()),
        _ => None,
    };
    Ok(Page { records, next_region })
}

fn region_row(region: RegionId) -> Bytes {
    row(Key::Region(region).encode())
}

/// The least row above those of all regions.
fn end_of_regions() -> Bytes {
    [&region_row(RegionId::new(u64::MAX))[..], &[0]].concat().into()
}

/// The stores in this member's copy of the records, which may be outdated.
pub fn stores(engine: &dyn Engine) -> Result<Vec<metapb::Store>, JournalError> {
    let first = row(Key::Store(StoreId::new(0)).encode());
    let end = row(Key::Store(StoreId::new(u64::MAX)).encode());
    let mut stores = Vec::new();
    for record in read(&*engine.snapshot(), KeyRange::new(first, end), usize::MAX)? {
        if let Record::Store(store) = record {
            stores.push(store);
        }
    }
    Ok(stores)
}

fn read(
    snapshot: &dyn engine::Snapshot,
    rows: KeyRange,
    count: usize,
) -> Result<Vec<Record>, JournalError> {
    let mut rows = snapshot.iter(Cf::Raw, rows);
    let mut records = Vec::new();
    let mut valid = rows.seek_to_first()?;
    while valid && records.len() < count {
        let stored = raw_value::decode_slice(rows.value()).map_err(engine::Error::from)?;
        records.push(Record::decode(&rows.key()[1..], stored.value)?);
        valid = rows.next()?;
    }
    Ok(records)
}

/// The cluster id, if there is one yet. Only a recovery changes it, so any member may return it.
pub fn cluster_id(engine: &dyn Engine) -> Result<Option<u64>, JournalError> {
    match read_one(engine, Key::ClusterId)? {
        Some(Record::ClusterId(id)) => Ok(Some(id)),
        _ => Ok(None),
    }
}

/// The settings in this member's copy of the records, which may be outdated.
pub fn settings(engine: &dyn Engine) -> Result<Settings, JournalError> {
    match read_one(engine, Key::Settings)? {
        Some(Record::Settings(settings)) => Ok(settings),
        _ => Ok(Settings::default()),
    }
}

fn read_one(engine: &dyn Engine, key: Key) -> Result<Option<Record>, JournalError> {
    let key = key.encode();
    let Some(value) = engine.get(Cf::Raw, &row(key.clone()))? else { return Ok(None) };
    let stored = raw_value::decode_slice(&value).map_err(engine::Error::from)?;
    Ok(Some(Record::decode(&key, stored.value)?))
}

/// The key of a record in the engine.
fn row(key: Bytes) -> Bytes {
    keys::raw(DATA, &key)
}

#[cfg(test)]
mod tests {
    use engine::mem::MemEngine;

    use super::*;
    use crate::core::{Config, Scheduler};

    /// Applies a write as a store does.
    fn apply(engine: &MemEngine, request: Request) {
        let Request::Mutate { mutations, session: None } = request else { panic!("{request:?}") };
        let mut batch = engine::WriteBatch::new();
        for mutation in mutations {
            match mutation {
                RegionWrite::Put { cf, key, value } => {
                    batch.put(Cf::Raw, cf.engine_key(&key), value);
                }
                RegionWrite::Delete { cf, key } => {
                    batch.delete(Cf::Raw, cf.engine_key(&key));
                }
                other => panic!("{other:?}"),
            }
        }
        engine.write(&batch).unwrap();
    }

    #[test]
    fn what_was_requested_is_what_is_loaded_and_other_families_are_not() {
        let engine = MemEngine::new();
        assert!(load(&engine).unwrap().is_empty());
        assert_eq!(cluster_id(&engine).unwrap(), None);
        let (_, change) = Scheduler::open(Config::default(), vec![], 7, 1_000).unwrap();
        apply(&engine, request(&change));
        let mut foreign = engine::WriteBatch::new();
        foreign.put(Cf::Raw, keys::raw(RawCf::Lock, b"x"), "y");
        engine.write(&foreign).unwrap();
        let records = load(&engine).unwrap();
        assert_eq!(request(&change), {
            let (_, again) = Scheduler::open(Config::default(), vec![], 7, 1_000).unwrap();
            request(&again)
        });
        assert!(records.contains(&Record::ClusterId(7)) && records.len() >= 3, "{records:?}");
        assert_eq!(cluster_id(&engine).unwrap(), Some(7));
        let (reopened, _) = Scheduler::open(Config::default(), records, 9, 2_000).unwrap();
        assert_eq!(reopened.cluster_id(), 7);
    }

    #[test]
    fn the_first_page_has_all_records_but_the_later_regions() {
        let engine = MemEngine::new();
        let record = |id| Record::Region(metapb::Region { id, ..metapb::Region::default() });
        let others = [Record::ClusterId(7), Record::ReportsTerm(9)];
        let regions = [1, 2, 300, 400, u64::MAX].map(record);
        let mut change = Change::default();
        others.iter().chain(&regions).for_each(|record| change.put(record.clone()));
        apply(&engine, request(&change));

        let first = load_first_page(&engine, 2).unwrap();
        assert_eq!(first.records, [&others[..1], &regions[..2], &others[1..]].concat());
        let second = load_next_page(&engine, first.next_region.unwrap(), 2).unwrap();
        assert_eq!(second.records, regions[2..4]);
        let last = load_next_page(&engine, second.next_region.unwrap(), 1).unwrap();
        assert_eq!((&last.records[..], last.next_region), (&regions[4..], None));
    }

    #[test]
    fn an_invalid_record_is_refused_with_its_key() {
        let engine = MemEngine::new();
        let mut batch = engine::WriteBatch::new();
        batch.put(Cf::Raw, row(Bytes::from_static(b"\x7f")), "?");
        engine.write(&batch).unwrap();
        assert!(load(&engine).unwrap_err().to_string().contains("record 7f"));
    }

    #[test]
    fn every_member_derives_the_same_region() {
        let members: Vec<StoreId> = (1..=3).map(StoreId::new).collect();
        let region = region(&members);
        assert_eq!((region.start_key.len(), region.end_key.len()), (0, 0));
        let homes: Vec<_> = region.peers.iter().map(|peer| (peer.id, peer.store_id)).collect();
        assert_eq!(homes, [(1, 1), (2, 2), (3, 3)]);
        let header = header(Term(6));
        assert_eq!((header.region, header.term), (REGION, Some(Term(6))));
        assert_eq!(Some(header.epoch), region.region_epoch);
    }
}
