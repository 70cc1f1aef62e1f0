//! Compares random logs with a plain map. However the log is divided into calls, wherever the power
//! fails, and also if the rest is applied to a snapshot in another engine, the data, results and
//! state hash are the same.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::raw_value;
use crate::snapshot::{
    MemFiles, ReceiveLimits, SnapshotFiles, SnapshotInstall, SnapshotReceiver, SnapshotSource,
    encode_meta, install, put_marker,
};

/// Values and, for raw ones, when they expire.
type Pairs = BTreeMap<(Family, Vec<u8>), (Vec<u8>, Option<UnixMs>)>;

/// The expected content of a region.
#[derive(Clone, Debug, Default)]
struct Model {
    data: Pairs,
    sessions: BTreeMap<ClientId, (u64, WriteResult)>,
}

impl Model {
    fn request(&mut self, request: &Request) -> WriteResult {
        match request {
            Request::OpenSession { client } => {
                self.sessions.entry(*client).or_insert((0, WriteResult::Applied));
                WriteResult::Applied
            }
            Request::Mutate { mutations, session: None } => self.mutate(mutations),
            Request::Mutate { mutations, session: Some(Session { client, sequence }) } => {
                match self.sessions.get(client).cloned() {
                    None => WriteResult::SessionExpired { client: *client },
                    Some((last, _)) if *sequence < last => WriteResult::StaleSequence { last },
                    Some((last, result)) if *sequence == last => result,
                    Some(_) => {
                        let result = self.mutate(mutations);
                        self.sessions.insert(*client, (*sequence, result.clone()));
                        result
                    }
                }
            }
        }
    }

    fn mutate(&mut self, mutations: &[RegionWrite]) -> WriteResult {
        let before = self.data.clone();
        let mut result = WriteResult::Applied;
        for mutation in mutations {
            match mutation {
                RegionWrite::Put { cf, key, value } => {
                    self.data.insert((*cf, key.to_vec()), (value.to_vec(), None));
                }
                RegionWrite::PutExpiring { cf, key, value, expires_at } => {
                    let place = (Family::Raw(*cf), key.to_vec());
                    self.data.insert(place, (value.to_vec(), Some(*expires_at)));
                }
                RegionWrite::Delete { cf, key } => {
                    self.data.remove(&(*cf, key.to_vec()));
                }
                RegionWrite::DeleteRange { cf, start, end } => {
                    let gone = |key: &[u8]| key >= &start[..] && (end.is_empty() || key < &end[..]);
                    self.data.retain(|(in_cf, key), _| in_cf != cf || !gone(key));
                }
                RegionWrite::RaiseSafePoint { .. } => {}
                RegionWrite::DeleteExpired { cf, key, now } => self.expire(*cf, key, *now),
                RegionWrite::Append { cf, key, value, now } => {
                    self.expire(*cf, key, *now);
                    let (old, _) = self.data.entry((Family::Raw(*cf), key.to_vec())).or_default();
                    old.extend_from_slice(value);
                    result = WriteResult::Appended { value_bytes: old.len() as u64 };
                }
                RegionWrite::CompareAndSwap { cf, key, expected, value, expires_at, now } => {
                    let place = (Family::Raw(*cf), key.to_vec());
                    let alive = |at: &Option<UnixMs>| at.is_none_or(|at| at > *now);
                    let old = self.data.get(&place).filter(|(_, at)| alive(at));
                    let previous = old.map(|(value, _)| Bytes::from(value.clone()));
                    let swapped = previous == *expected;
                    result = WriteResult::Swapped { swapped, previous };
                    if !swapped {
                        self.data = before;
                        return result;
                    }
                    self.data.insert(place, (value.to_vec(), *expires_at));
                }
            }
        }
        result
    }

    fn expire(&mut self, cf: RawCf, key: &[u8], now: UnixMs) {
        let place = (Family::Raw(cf), key.to_vec());
        if self.data.get(&place).is_some_and(|(_, at)| at.is_some_and(|at| at <= now)) {
            self.data.remove(&place);
        }
    }
}

fn raw_cf() -> impl Strategy<Value = RawCf> {
    prop_oneof![4 => Just(RawCf::Default), 1 => Just(RawCf::Lock)]
}

fn key() -> impl Strategy<Value = Bytes> {
    // The keys are inside the region, which is [b, y).
    vec(b'c'..b'f', 1..3).prop_map(Bytes::from)
}

/// A family and a key in its format.
fn place() -> impl Strategy<Value = (Family, Bytes)> {
    let raw = (raw_cf(), key()).prop_map(|(cf, key)| (Family::Raw(cf), key));
    let families = vec![Family::Default, Family::Lock, Family::Write];
    let txn = (proptest::sample::select(families), key(), 0..3u64);
    let txn = txn.prop_map(|(family, key, timestamp)| {
        let mut key = proto::codec::encode(&key).to_vec();
        if family != Family::Lock {
            key.extend_from_slice(&(!timestamp).to_be_bytes());
        }
        (family, Bytes::from(key))
    });
    prop_oneof![3 => raw, 1 => txn]
}

fn value() -> impl Strategy<Value = Bytes> {
    vec(b'0'..=b'9', 0..4).prop_map(Bytes::from)
}

fn time() -> impl Strategy<Value = UnixMs> {
    (0..9_u64).prop_map(UnixMs)
}

/// Few different values, so that some comparisons succeed.
fn expected() -> impl Strategy<Value = Option<Bytes>> {
    proptest::option::of(vec(b'0'..=b'1', 0..2).prop_map(Bytes::from))
}

fn mutation() -> impl Strategy<Value = RegionWrite> {
    let bound = prop_oneof![key(), Just(Bytes::new())];
    prop_oneof![
        3 => (place(), value())
            .prop_map(|((cf, key), value)| RegionWrite::Put { cf, key, value }),
        1 => place().prop_map(|(cf, key)| RegionWrite::Delete { cf, key }),
        1 => (place(), bound.clone(), bound)
            .prop_map(|((cf, _), start, end)| RegionWrite::DeleteRange { cf, start, end }),
        3 => (raw_cf(), key(), value(), time())
            .prop_map(|(cf, key, value, now)| RegionWrite::Append { cf, key, value, now }),
        2 => (raw_cf(), key(), value(), time()).prop_map(|(cf, key, value, expires_at)| {
            RegionWrite::PutExpiring { cf, key, value, expires_at }
        }),
        1 => (raw_cf(), key(), time())
            .prop_map(|(cf, key, now)| RegionWrite::DeleteExpired { cf, key, now }),
        2 => (raw_cf(), key(), [expected(), expected()], proptest::option::of(time()), time())
            .prop_map(|(cf, key, [expected, value], expires_at, now)| {
                let value = value.unwrap_or_default();
                RegionWrite::CompareAndSwap { cf, key, expected, value, expires_at, now }
            }),
    ]
}

fn request() -> impl Strategy<Value = Request> {
    let session = (1..4u64, 1..6u64)
        .prop_map(|(client, sequence)| Session { client: ClientId(client), sequence });
    prop_oneof![
        5 => (vec(mutation(), 0..4), proptest::option::of(session))
            .prop_map(|(mutations, session)| Request::Mutate { mutations, session }),
        1 => (1..4u64).prop_map(|client| Request::OpenSession { client: ClientId(client) }),
    ]
}

/// The next event for the applier.
#[derive(Clone, Debug)]
enum Step {
    /// Applies this many entries at once.
    Apply(usize),
    /// The power fails; this many unsynced batches survive.
    Crash(usize),
    /// Everything written so far is synced.
    Sync,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1..5usize).prop_map(Step::Apply),
        1 => (0..4usize).prop_map(Step::Crash),
        1 => Just(Step::Sync),
    ]
}

fn entry_of(index: usize, requests: Vec<Request>) -> Entry {
    Entry {
        index: LogIndex(START + 1 + index as u64),
        term: Term(6),
        data: Command::Write { epoch: EPOCH, requests }.encode(),
        ..Entry::default()
    }
}

fn data(engine: &dyn Engine) -> Pairs {
    let snapshot = engine.snapshot();
    let mut found = BTreeMap::new();
    for (cf, range) in keys::data_ranges(&region(REGION, "b", "y")) {
        let mut iter = snapshot.iter(cf, range);
        let mut more = iter.seek_to_first().expect("engine");
        while more {
            let Ok(Key::Data(family, key)) = Key::decode(cf, iter.key()) else {
                panic!("a key of data")
            };
            let raw = raw_value::decode_slice(iter.value()).expect("a stored form");
            found.insert((family, key.to_vec()), (raw.value.to_vec(), raw.expires_at));
            more = iter.next().expect("engine");
        }
    }
    found
}

/// Installs a snapshot of `fixture` in a new engine and registers the region there.
pub(super) fn move_elsewhere(fixture: &mut Fixture) -> Fixture {
    let ask = ApplyTask::Snapshot { region: REGION.into(), to: PeerId::from(3) };
    let mut output = fixture.applier.handle(vec![ask]).expect("apply");
    let ready = output.snapshots.pop().expect("a snapshot");
    let meta = ready.meta.clone();
    let files = MemFiles::new();
    let shared: Arc<dyn SnapshotFiles> = Arc::new(files.clone());
    let metadata = proto::eraftpb::SnapshotMetadata {
        index: meta.index.0,
        term: meta.term.0,
        ..Default::default()
    };
    let snapshot = proto::eraftpb::Snapshot { data: encode_meta(&meta), metadata: Some(metadata) };
    let message = proto::raft_serverpb::RaftMessage {
        region_id: REGION,
        message: Some(Box::new(proto::eraftpb::Message {
            snapshot: Some(Box::new(snapshot)),
            ..Default::default()
        })),
        ..Default::default()
    };
    let mut receiver =
        SnapshotReceiver::begin(shared, ReceiveLimits::default(), &message).expect("begin");
    let mut source = SnapshotSource::new(ready);
    let file = loop {
        let part = source.next_part().expect("engine").expect("a footer ends it");
        if let Some(file) = receiver.take(part).expect("taken") {
            break file.claim();
        }
    };
    let engine = Arc::new(MemEngine::new());
    let peer = meta.region.peers[0];
    let merged = Vec::new();
    let what = SnapshotInstall { region: REGION.into(), peer, meta, file, merged };
    let mut marker = WriteBatch::new();
    put_marker(&what, &mut marker);
    engine.write(&marker).expect("write");
    let state = install(engine.as_ref(), &files, &what).expect("installed");
    let mut moved = Fixture { applier: Applier::new(engine.clone()), engine, next: 0 };
    moved.register(region(REGION, "b", "y"), state).expect("register");
    moved.next = state.applied_index.0 + 1;
    moved
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn the_applier_behaves_like_a_map_with_sessions(
        log in vec(vec(request(), 1..4), 1..30),
        steps in vec(step(), 1..40),
        moved_at in 0..30usize,
    ) {
        let mut model = Model::default();
        let expected: Vec<Vec<WriteResult>> = log
            .iter()
            .map(|requests| requests.iter().map(|request| model.request(request)).collect())
            .collect();
        let entries: Vec<Entry> =
            log.iter().cloned().enumerate().map(|(at, requests)| entry_of(at, requests)).collect();

        let mut fixture = Fixture::new();
        fixture.engine.sync().expect("sync");
        let mut elsewhere = None;
        // The last step applies all remaining entries.
        for step in steps.into_iter().chain([Step::Apply(usize::MAX)]) {
            match step {
                Step::Crash(keep) => fixture = fixture.crash(keep),
                Step::Sync => fixture.engine.sync().expect("sync"),
                Step::Apply(count) => {
                    let from = (fixture.next - START - 1) as usize;
                    let to = from.saturating_add(count).min(entries.len());
                    if elsewhere.is_none() && from >= moved_at {
                        elsewhere = Some(move_elsewhere(&mut fixture));
                    }
                    apply_and_check(&mut fixture, &entries[from..to], &expected[from..to])?;
                }
            }
        }
        prop_assert_eq!(data(fixture.engine.as_ref()), model.data.clone());

        let mut elsewhere = elsewhere.unwrap_or_else(|| move_elsewhere(&mut fixture));
        let from = (elsewhere.next - START - 1) as usize;
        apply_and_check(&mut elsewhere, &entries[from..], &expected[from..])?;
        prop_assert_eq!(data(elsewhere.engine.as_ref()), model.data);
        let here = fixture.state();
        let there = elsewhere.state();
        prop_assert_eq!(
            (here.applied_index, here.applied_term, here.state_hash),
            (there.applied_index, there.applied_term, there.state_hash)
        );
    }
}

fn apply_and_check(
    fixture: &mut Fixture,
    entries: &[Entry],
    expected: &[Vec<WriteResult>],
) -> Result<(), TestCaseError> {
    if entries.is_empty() {
        return Ok(());
    }
    let mut outcomes = Vec::new();
    let mut proposals = Vec::new();
    for (entry, results) in entries.iter().zip(expected) {
        let (replies, receivers): (Vec<_>, Vec<_>) = results.iter().map(|_| reply()).unzip();
        proposals.push(Proposal { index: entry.index, term: entry.term, replies });
        outcomes.extend(receivers);
    }
    let output = fixture.handle(entries.to_vec(), proposals);
    fixture.next += entries.len() as u64;
    output.replies.into_iter().for_each(|(reply, outcome)| reply.send(outcome));
    let answered: Vec<_> = outcomes.iter().map(|outcome| outcome.try_recv()).collect();
    let expected: Vec<_> = expected.iter().flatten().map(|r| Ok(Ok(r.clone()))).collect();
    prop_assert_eq!(answered, expected);
    Ok(())
}
