//! Snapshots from one engine to another, with every kind of failure on the way.

use std::io::ErrorKind;
use std::sync::Arc;

use bytes::Bytes;
use engine::mem::MemEngine;
use engine::{Cf, Engine, KeyRange, WriteBatch};
use prost::Message;
use proto::flotillapb;
use proto::flotillapb::snapshot_chunk::{Data, Footer, Part};
use proto::ids::{PeerId, RegionId};
use proto::raft_serverpb::RaftMessage;
use proto::{codec, eraftpb, metapb};
use raft::{ConfState, LogIndex, Term};

use super::*;
use crate::apply::{ApplyState, SnapshotMeta, SnapshotReady};
use crate::command::{ClientId, WriteResult};
use crate::keys::{self, Key, RawCf};

mod installation;
mod invalid_content;

const REGION: u64 = 2;
const HASH: u64 = 0xfeed;
const SAFE_POINT: u64 = 77;

fn region() -> metapb::Region {
    let peer = |id| metapb::Peer { id, store_id: id, ..Default::default() };
    metapb::Region {
        id: REGION,
        start_key: Bytes::from_static(b"b"),
        end_key: Bytes::from_static(b"y"),
        region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version: 1 }),
        peers: vec![peer(1), peer(2), peer(3)],
    }
}

fn meta() -> SnapshotMeta {
    SnapshotMeta {
        index: LogIndex(90),
        term: Term(7),
        conf_state: ConfState::simple([1, 2, 3], []),
        region: region(),
        state_hash: HASH,
        gc_safe_point: SAFE_POINT,
        merging: None,
        term_starts: Vec::new(),
    }
}

/// An engine with data of the region, of its neighbours, and with another region's sessions.
fn sender(keys_count: u32, value: &[u8]) -> MemEngine {
    let engine = MemEngine::new();
    let mut batch = WriteBatch::new();
    let mut put = |cf, key: &[u8]| {
        batch.put(Cf::Raw, keys::raw(cf, key), Bytes::copy_from_slice(value));
    };
    for number in 0..keys_count {
        put(RawCf::Default, format!("k{number:08}").as_bytes());
    }
    put(RawCf::Lock, b"k");
    put(RawCf::Write, b"x");
    put(RawCf::Default, b"a");
    put(RawCf::Default, b"y");
    for user in [&b"a"[..], b"k", b"y"] {
        let lock = codec::encode(user);
        let version = Bytes::from([&lock[..], &[0xff; 8]].concat());
        batch.put(Cf::Lock, lock, Bytes::copy_from_slice(value));
        batch.put(Cf::Write, version.clone(), Bytes::copy_from_slice(value));
        batch.put(Cf::Default, version, Bytes::copy_from_slice(value));
    }
    for (region, client) in [(REGION, 1), (REGION, 2), (REGION + 1, 1)] {
        batch.put(Cf::Raft, Key::Session(region.into(), ClientId(client)).encode(), session());
    }
    engine.write(&batch).expect("write");
    engine
}

/// The apply state of the snapshot's region at an index.
fn stood(index: u64) -> ApplyState {
    let state = ApplyState::initial(LogIndex(index), Term(7));
    ApplyState { state_hash: HASH, gc_safe_point: SAFE_POINT, ..state }
}

fn session() -> Vec<u8> {
    let record = flotillapb::SessionRecord {
        sequence: 3,
        reply: Some(WriteResult::Applied.into()),
        last_used_index: 70,
    };
    record.encode_to_vec()
}

fn ready(engine: &MemEngine) -> SnapshotReady {
    SnapshotReady {
        region: REGION.into(),
        to: PeerId::from(3),
        meta: meta(),
        summary: Default::default(),
        engine: engine.snapshot(),
    }
}

fn parts(engine: &MemEngine) -> Vec<Part> {
    let mut source = SnapshotSource::new(ready(engine));
    std::iter::from_fn(|| source.next_part().expect("engine")).collect()
}

fn header() -> RaftMessage {
    let metadata = eraftpb::SnapshotMetadata { index: 90, term: 7, ..Default::default() };
    let snapshot = eraftpb::Snapshot { data: encode_meta(&meta()), metadata: Some(metadata) };
    RaftMessage {
        region_id: REGION,
        message: Some(Box::new(eraftpb::Message {
            snapshot: Some(Box::new(snapshot)),
            ..Default::default()
        })),
        ..Default::default()
    }
}

fn receive(files: &MemFiles, parts: Vec<Part>) -> Result<ReceivedSnapshot, ReceiveError> {
    let files: Arc<dyn SnapshotFiles> = Arc::new(files.clone());
    let mut receiver = SnapshotReceiver::begin(files, ReceiveLimits::default(), &header())?;
    for part in parts {
        if let Some(received) = receiver.take(part)? {
            return Ok(received.claim());
        }
    }
    panic!("the stream ended without a footer");
}

fn dump(engine: &dyn Engine) -> Vec<(Cf, Bytes, Bytes)> {
    let snapshot = engine.snapshot();
    let mut pairs = Vec::new();
    for cf in Cf::ALL {
        let mut iter = snapshot.iter(cf, KeyRange::all());
        let mut more = iter.seek_to_first().expect("engine");
        while more {
            let copy = Bytes::copy_from_slice;
            pairs.push((cf, copy(iter.key()), copy(iter.value())));
            more = iter.next().expect("engine");
        }
    }
    pairs
}

/// A follower's engine with old data of the region and the durable marker of `file`.
fn follower(file: ReceivedSnapshot) -> (MemEngine, SnapshotInstall) {
    let engine = MemEngine::new();
    let mut batch = WriteBatch::new();
    for key in ["a", "b", "old", "x", "y"] {
        batch.put(Cf::Raw, keys::raw(RawCf::Default, key.as_bytes()), "old");
        batch.put(Cf::Raw, keys::raw(RawCf::Lock, key.as_bytes()), "old");
        batch.put(Cf::Lock, codec::encode(key.as_bytes()), "old");
    }
    batch.put(Cf::Raft, Key::Session(REGION.into(), ClientId(9)).encode(), "old session");
    batch.put(Cf::Raft, Key::Session((REGION + 1).into(), ClientId(9)).encode(), "neighbour's");
    let peer = meta().region.peers[0];
    let merged = Vec::new();
    let install = SnapshotInstall { region: REGION.into(), peer, meta: meta(), file, merged };
    put_marker(&install, &mut batch);
    engine.write(&batch).expect("write");
    engine.sync().expect("sync");
    (engine, install)
}

fn value(engine: &dyn Engine, cf: RawCf, key: &str) -> Option<Bytes> {
    engine.get(Cf::Raw, &keys::raw(cf, key.as_bytes())).expect("get")
}

fn check_installed(engine: &dyn Engine) {
    let region = RegionId::from(REGION);
    for key in ["b", "old", "x"] {
        assert_eq!(value(engine, RawCf::Default, key), None, "{key} is not in the snapshot");
    }
    for key in ["a", "y"] {
        let neighbour = value(engine, RawCf::Default, key);
        assert_eq!(neighbour.as_deref(), Some(&b"old"[..]), "{key} is a neighbour's");
    }
    assert_eq!(value(engine, RawCf::Default, "k00000002").as_deref(), Some(&b"new"[..]));
    assert_eq!(value(engine, RawCf::Write, "x").as_deref(), Some(&b"new"[..]));
    let lock = |user: &str| engine.get(Cf::Lock, &codec::encode(user.as_bytes())).expect("get");
    assert_eq!(lock("k").as_deref(), Some(&b"new"[..]));
    assert_eq!((lock("old"), lock("x")), (None, None), "not in the snapshot");
    for user in ["a", "y"] {
        assert_eq!(lock(user).as_deref(), Some(&b"old"[..]), "{user} is a neighbour's");
    }
    for cf in [Cf::Default, Cf::Write] {
        let version = |user| [&codec::encode(user)[..], &[0xff; 8]].concat();
        assert_eq!(engine.get(cf, &version(b"k")).expect("get").as_deref(), Some(&b"new"[..]));
        assert_eq!(engine.get(cf, &version(b"a")).expect("get"), None);
    }
    let get = |key: Key| engine.get(Cf::Raft, &key.encode()).expect("get");
    assert!(get(Key::Session(region, ClientId(1))).is_some());
    assert_eq!(get(Key::Session(region, ClientId(9))), None);
    assert!(get(Key::Session((REGION + 1).into(), ClientId(9))).is_some());
    assert_eq!(get(Key::PendingSnapshot(region)), None);
    assert!(get(Key::RegionState(region)).is_some());
    let state = get(Key::ApplyState(region)).and_then(|bytes| ApplyState::decode(&bytes));
    let expected = stood(90);
    assert_eq!(state, Some(expected));
}

#[test]
fn a_received_snapshot_equals_the_sent_one() {
    let files = MemFiles::new();
    let received = receive(&files, parts(&sender(5, b"new"))).expect("received");
    assert_eq!(received.pairs, 1 + 2 + 5 + 2 + 3, "apply state, sessions, data");
    let (engine, install) = follower(received);
    let state = super::install(&engine, &files, &install).expect("installed");
    assert_eq!((state.applied_index, state.truncated_index), (LogIndex(90), LogIndex(90)));
    check_installed(&engine);
    check_installed(&engine.crash(0));
    assert_eq!(files.list().expect("list"), []);
}

#[test]
fn content_is_divided_into_chunks_of_bounded_size() {
    let engine = sender(300, &[b'v'; 9000]);
    let parts = parts(&engine);
    let sizes: Vec<usize> = parts
        .iter()
        .filter_map(|part| match part {
            Part::Data(data) => Some(data.data.len()),
            _ => None,
        })
        .collect();
    let (last, full) = sizes.split_last().expect("chunks");
    assert!(full.len() >= 5 && full.iter().all(|size| *size == SNAPSHOT_CHUNK_BYTES));
    assert!((1..=SNAPSHOT_CHUNK_BYTES).contains(last));
    let files = MemFiles::new();
    let received = receive(&files, parts).expect("received");
    assert_eq!(received.pairs, 1 + 2 + 300 + 2 + 3);
}

#[test]
fn a_value_may_be_larger_than_a_chunk() {
    let engine = sender(1, &[b'v'; 3 << 20]);
    let files = MemFiles::new();
    assert_eq!(receive(&files, parts(&engine)).expect("received").pairs, 1 + 2 + 1 + 2 + 3);
}

#[test]
fn an_invalid_stream_is_refused_and_leaves_no_file() {
    let good = parts(&sender(200, &[b'v'; 9000]));
    assert!(good.len() > 4);
    let edit = |change: &dyn Fn(&mut Vec<Part>)| {
        let files = MemFiles::new();
        let mut parts = good.clone();
        change(&mut parts);
        let error = receive(&files, parts).expect_err("must be refused");
        assert_eq!(files.list().expect("list"), [], "{error}");
        error
    };
    let data = |part: &mut Part, change: &dyn Fn(&mut Data)| match part {
        Part::Data(data) => change(data),
        _ => panic!("not a chunk"),
    };
    let last = good.len() - 1;

    let swapped = edit(&|parts| parts.swap(0, 1));
    assert!(matches!(swapped, ReceiveError::Order { expected: 0, found: 1 }));
    let missing = edit(&|parts| drop(parts.remove(1)));
    assert!(matches!(missing, ReceiveError::Order { expected: 1, found: 2 }));
    let damaged = edit(&|parts| {
        data(&mut parts[1], &|data| {
            let mut bytes = data.data.to_vec();
            bytes[77] ^= 1;
            data.data = bytes.into();
        });
    });
    assert!(matches!(damaged, ReceiveError::ChunkDamaged(1)));
    let empty = edit(&|parts| data(&mut parts[0], &|data| data.data = Bytes::new()));
    assert!(matches!(empty, ReceiveError::ChunkSize(0)));
    let long = edit(&|parts| data(&mut parts[0], &|data| data.data = vec![0; 2 << 20].into()));
    assert!(matches!(long, ReceiveError::ChunkSize(_)));
    let early = edit(&|parts| drop(parts.drain(1..last)));
    assert!(matches!(early, ReceiveError::Footer));
    let wrong = edit(&|parts| {
        let Some(Part::Footer(footer)) = parts.last_mut() else { panic!("no footer") };
        footer.crc32 ^= 1;
    });
    assert!(matches!(wrong, ReceiveError::Footer));
    let header_again = edit(&|parts| parts[1] = Part::Header(Default::default()));
    assert!(matches!(header_again, ReceiveError::OutOfPlace));
}

#[test]
fn an_interrupted_stream_leaves_no_file() {
    let files = MemFiles::new();
    let shared: Arc<dyn SnapshotFiles> = Arc::new(files.clone());
    let mut receiver =
        SnapshotReceiver::begin(shared, ReceiveLimits::default(), &header()).expect("begin");
    let first = parts(&sender(5, b"new")).remove(0);
    assert!(receiver.take(first).expect("chunk").is_none());
    assert_eq!(files.list().expect("list").len(), 1);
    drop(receiver);
    assert_eq!(files.list().expect("list"), []);
}

#[test]
fn a_complete_snapshot_that_nobody_takes_leaves_no_file() {
    let files = MemFiles::new();
    let shared: Arc<dyn SnapshotFiles> = Arc::new(files.clone());
    let mut receiver =
        SnapshotReceiver::begin(shared, ReceiveLimits::default(), &header()).expect("begin");
    let stream = parts(&sender(5, b"new")).into_iter();
    let complete = stream.filter_map(|part| receiver.take(part).expect("valid")).last();
    drop(receiver);
    assert_eq!(files.list().expect("list").len(), 1);
    drop(complete.expect("the footer ends it"));
    assert_eq!(files.list().expect("list"), []);
}

/// Builds a stream with valid checksums and invalid content.
fn forged(content: &[u8]) -> Vec<Part> {
    let crc32 = crc32fast::hash(content);
    let data = Data { sequence: 0, data: Bytes::copy_from_slice(content), crc32 };
    vec![Part::Data(data), Part::Footer(Footer { chunks: 1, bytes: content.len() as u64, crc32 })]
}

fn content(records: &[(Cf, Bytes, &[u8])]) -> Vec<u8> {
    let mut out = bytes::BytesMut::new();
    for (cf, key, value) in records {
        records::put(&mut out, *cf, key, value);
    }
    out.to_vec()
}

fn state_record(index: u64) -> (Cf, Bytes, Vec<u8>) {
    let state = stood(index);
    (Cf::Raft, Key::ApplyState(REGION.into()).encode(), state.encode())
}

#[test]
fn content_that_does_not_belong_is_refused() {
    let (cf, key, state) = state_record(90);
    let first = (cf, key, &state[..]);
    let raw = |tag, key: &[u8]| (Cf::Raw, keys::raw(tag, key), &b"v"[..]);
    let d = RawCf::Default;
    let refuse = |records: &[(Cf, Bytes, &[u8])]| {
        let error = receive(&MemFiles::new(), forged(&content(records)));
        error.expect_err("must be refused").to_string()
    };
    let misplaced = "out of place";
    assert!(refuse(&[first.clone(), raw(d, b"a")]).contains(misplaced), "before the region");
    assert!(refuse(&[first.clone(), raw(d, b"y")]).contains(misplaced), "after the region");
    assert!(refuse(&[first.clone(), raw(d, b"l"), raw(d, b"k")]).contains(misplaced), "order");
    assert!(refuse(&[first.clone(), raw(d, b"k"), raw(d, b"k")]).contains(misplaced), "twice");
    let lock = |user: &[u8]| (Cf::Lock, codec::encode(user), &b"v"[..]);
    assert!(refuse(&[first.clone(), lock(b"y")]).contains(misplaced), "a lock after the region");
    assert!(refuse(&[first.clone(), lock(b"l"), lock(b"k")]).contains(misplaced), "locks' order");
    assert!(refuse(&[first.clone(), lock(b"k"), raw(d, b"k")]).contains(misplaced), "families");
    let record = session();
    let of =
        |client| (Cf::Raft, Key::Session(REGION.into(), ClientId(client)).encode(), &record[..]);
    assert!(refuse(&[first.clone(), raw(d, b"k"), of(1)]).contains(misplaced), "sessions late");
    let broken = (Cf::Raft, of(1).1, &b"s"[..]);
    assert!(refuse(&[first.clone(), broken]).contains("session"), "an unreadable session");
    let too_many: Vec<_> = [first.clone()].into_iter().chain((0..=4096).map(of)).collect();
    assert!(refuse(&too_many).contains("more than 4096 sessions"));
    let ident = (Cf::Raft, Key::StoreIdent.encode(), &b"evil"[..]);
    assert!(refuse(&[first.clone(), ident]).contains(misplaced), "a record of the store");
    let other = (Cf::Raft, Key::Session(9.into(), ClientId(1)).encode(), &b"s"[..]);
    assert!(refuse(&[first.clone(), other]).contains(misplaced), "another region's session");

    let wrong_state = "apply state";
    assert!(refuse(&[raw(d, b"k")]).contains(wrong_state), "no apply state");
    let (cf, key, later) = state_record(91);
    assert!(refuse(&[(cf, key, &later[..])]).contains(wrong_state), "another index");

    let mut truncated = content(&[first.clone(), raw(d, b"k")]);
    truncated.pop();
    let error = receive(&MemFiles::new(), forged(&truncated)).expect_err("must be refused");
    assert!(error.to_string().contains("inside a record"), "{error}");
    let mut huge = content(&[first]);
    huge.extend_from_slice(&[3, 0xff, 0xff, 0xff, 0xff]);
    let error = receive(&MemFiles::new(), forged(&huge)).expect_err("must be refused");
    assert!(error.to_string().contains("malformed record"), "{error}");
}

#[test]
fn a_header_must_announce_one_snapshot() {
    let begin = |message: &RaftMessage| {
        let files: Arc<dyn SnapshotFiles> = Arc::new(MemFiles::new());
        SnapshotReceiver::begin(files, ReceiveLimits::default(), message).map(|_| ())
    };
    assert!(begin(&header()).is_ok());
    assert!(matches!(begin(&RaftMessage::default()), Err(ReceiveError::Header(_))));
    let other = RaftMessage { region_id: REGION + 1, ..header() };
    assert!(matches!(begin(&other), Err(ReceiveError::Header("the region ids differ"))));
    let change = |change: &dyn Fn(&mut eraftpb::Snapshot)| {
        let mut message = header();
        let raft = message.message.as_mut().expect("a message");
        change(raft.snapshot.as_mut().expect("a snapshot"));
        begin(&message).expect_err("must be refused")
    };
    let index = change(&|s| s.metadata.as_mut().expect("metadata").index = 91);
    assert!(matches!(index, ReceiveError::Header("the positions differ")));
    let garbage = change(&|s| s.data = Bytes::from_static(b"\xff\xff"));
    assert!(matches!(garbage, ReceiveError::Meta(MetaError::Malformed(_))));
    let empty = change(&|s| s.data = Bytes::new());
    assert!(matches!(empty, ReceiveError::Meta(MetaError::Version(0))));
}

#[test]
fn more_than_the_limit_is_refused() {
    let files: Arc<dyn SnapshotFiles> = Arc::new(MemFiles::new());
    let limits = ReceiveLimits { content_bytes_max: 10 };
    let mut receiver = SnapshotReceiver::begin(files, limits, &header()).expect("begin");
    let error = receiver.take(parts(&sender(5, b"new")).remove(0)).expect_err("too much");
    assert!(matches!(error, ReceiveError::TooLarge(10)));
}

#[test]
fn a_disk_error_ends_the_stream_and_leaves_no_file() {
    for at in 0..6 {
        let files = MemFiles::new();
        let shared: Arc<dyn SnapshotFiles> = Arc::new(files.clone());
        let mut stream = parts(&sender(5, b"new")).into_iter();
        let chunk = stream.next().expect("chunk");
        let footer = stream.next().expect("footer");
        let fail = |step| {
            if step == at {
                files.fail_next(ErrorKind::StorageFull);
            }
        };
        fail(0);
        let begun = SnapshotReceiver::begin(shared, ReceiveLimits::default(), &header());
        let Ok(mut receiver) = begun else { continue };
        fail(1);
        let taken = receiver.take(chunk);
        fail(2);
        let finished = receiver.take(footer);
        let error = taken.as_ref().err().or(finished.as_ref().err());
        let failed = matches!(error, Some(ReceiveError::Io(error)) if error.kind() == ErrorKind::StorageFull);
        assert!(if at < 3 { failed } else { error.is_none() }, "step {at}: {error:?}");
        drop(receiver);
        assert_eq!(files.list().expect("list").is_empty(), failed);
    }
}

#[test]
fn a_damaged_file_is_never_installed() {
    let files = MemFiles::new();
    let received = receive(&files, parts(&sender(5, b"new"))).expect("received");
    let size = files.size_bytes(received.id).expect("a file");
    let id = received.id;
    let (engine, install) = follower(received);
    let before = dump(&engine);
    for offset in 0..size {
        files.damage(id, offset);
        let error = super::install(&engine, &files, &install).expect_err("must be refused");
        assert!(matches!(error, InstallError::File { .. }), "byte {offset}: {error}");
        files.damage(id, offset);
    }
    let whole = files.clone();
    for length in 0..size {
        let truncated = whole.crash(false);
        truncated.truncate(id, length);
        let error = super::install(&engine, &truncated, &install).expect_err("must be refused");
        assert!(matches!(error, InstallError::File { .. }), "{length} bytes: {error}");
    }
    assert_eq!(dump(&engine), before, "nothing was touched");
    super::install(&engine, &files, &install).expect("undamaged again");
    check_installed(&engine);
}
