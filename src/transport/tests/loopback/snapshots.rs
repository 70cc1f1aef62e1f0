//! Snapshots: valid ones arrive, each in its turn; invalid ones are refused and leave no file.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use engine::mem::MemEngine;
use engine::{Cf, Engine, WriteBatch};
use futures::stream;
use proto::eraftpb;
use proto::flotillapb::SnapshotChunk;
use proto::flotillapb::snapshot_chunk::{Data, Header, Part};
use proto::flotillapb::transport_client::TransportClient;
use proto::ids::{PeerId, RegionId};
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::raft_serverpb::RaftMessage;
use raft::{ConfState, LogIndex, Term};
use raftstore::apply::{SnapshotMeta, SnapshotReady};
use raftstore::keys::{self, RawCf};
use raftstore::msg::SnapshotSend;
use raftstore::snapshot::{SnapshotSource, encode_meta};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use tonic::{Code, Status};

use crate::harness::{RECEIVER, SENDER, Sender, Server, count, eventually, identity};

const REGION: u64 = 5;

fn peer(store_id: u64) -> Peer {
    Peer { id: 10 + store_id, store_id, ..Peer::default() }
}

/// A snapshot of a few megabytes.
fn snapshot() -> SnapshotSend {
    let engine = MemEngine::new();
    let mut batch = WriteBatch::new();
    for number in 0..3000 {
        let key = format!("key{number:06}");
        batch.put(Cf::Raw, keys::raw(RawCf::Default, key.as_bytes()), vec![7; 1000]);
    }
    engine.write(&batch).unwrap();
    let region = Region {
        id: REGION,
        region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
        peers: vec![peer(SENDER), peer(RECEIVER)],
        ..Region::default()
    };
    let meta = SnapshotMeta {
        index: LogIndex(90),
        term: Term(7),
        conf_state: ConfState::simple([10 + SENDER, 10 + RECEIVER], []),
        region,
        state_hash: 1,
        gc_safe_point: 0,
        merging: None,
        term_starts: Vec::new(),
    };
    let metadata = eraftpb::SnapshotMetadata { index: 90, term: 7, ..Default::default() };
    let data = encode_meta(&meta);
    let raft = eraftpb::Message {
        snapshot: Some(Box::new(eraftpb::Snapshot { data, metadata: Some(metadata) })),
        ..eraftpb::Message::default()
    };
    let message = RaftMessage {
        region_id: REGION,
        from_peer: Some(peer(SENDER)),
        to_peer: Some(peer(RECEIVER)),
        message: Some(Box::new(raft)),
        ..RaftMessage::default()
    };
    let to = PeerId::from(10 + RECEIVER);
    let source = SnapshotReady {
        region: RegionId::from(REGION),
        to,
        meta,
        summary: Default::default(),
        engine: engine.snapshot(),
    };
    SnapshotSend { region: RegionId::from(REGION), to: peer(RECEIVER), message, source }
}

/// All parts of a valid stream.
fn parts(cluster_id: u64) -> Vec<Part> {
    let SnapshotSend { message, source, .. } = snapshot();
    let header =
        Header { cluster_id, from_store_id: SENDER, to_store_id: RECEIVER, message: Some(message) };
    let mut source = SnapshotSource::new(source);
    let mut parts = vec![Part::Header(header)];
    parts.extend(std::iter::from_fn(|| source.next_part().unwrap()));
    assert!(parts.len() > 4, "several chunks");
    parts
}

fn data(part: &mut Part) -> &mut Data {
    let Part::Data(data) = part else { panic!("not a data chunk") };
    data
}

async fn send(server: &Server, parts: Vec<Part>) -> Result<(), Status> {
    let mut client = TransportClient::connect(format!("http://{}", server.address)).await.unwrap();
    let chunks = parts.into_iter().map(|part| SnapshotChunk { part: Some(part) });
    client.snapshot(stream::iter(chunks.collect::<Vec<_>>())).await.map(|_| ())
}

#[tokio::test]
async fn a_snapshot_arrives_whole_and_with_its_message() {
    let server = Server::start(identity(7, RECEIVER));
    let sender = Sender::start(identity(7, SENDER));
    sender.resolve_to(&server);
    assert!(sender.transport.stream_snapshot(snapshot()).await);
    let arrived = server.inbox.snapshots.lock().clone();
    let [(message, file)] = &arrived[..] else { panic!("{arrived:?}") };
    assert_eq!((message.region_id, file.id.index), (REGION, LogIndex(90)));
    assert!(file.content_bytes > 3_000_000, "{file:?}");
    assert_eq!(server.snapshot_files(), 1);
    assert_eq!(count(&sender.counters, "snapshots_sent"), 1);
}

#[tokio::test]
async fn a_snapshot_to_an_unknown_store_fails() {
    let sender = Sender::start(identity(7, SENDER));
    assert!(!sender.transport.stream_snapshot(snapshot()).await);
    assert_eq!(count(&sender.counters, "snapshots_failed"), 1);
}

#[tokio::test]
async fn an_invalid_stream_is_refused_and_leaves_no_file() {
    let server = Server::start(identity(7, RECEIVER));
    type Change = fn(&mut Vec<Part>);
    let changes: [(&str, Code, Change); 7] = [
        ("a flipped bit", Code::InvalidArgument, |parts| {
            let chunk = data(&mut parts[2]);
            let mut bytes = chunk.data.to_vec();
            bytes[100] ^= 1;
            chunk.data = Bytes::from(bytes);
        }),
        ("a missing chunk", Code::InvalidArgument, |parts| drop(parts.remove(2))),
        ("a repeated chunk", Code::InvalidArgument, |parts| {
            let chunk = parts[2].clone();
            parts.insert(2, chunk);
        }),
        ("a chunk beyond the limit", Code::InvalidArgument, |parts| {
            data(&mut parts[1]).data = Bytes::from(vec![0; (1 << 20) + 1]);
        }),
        ("an early end", Code::Aborted, |parts| parts.truncate(3)),
        ("no header", Code::InvalidArgument, |parts| drop(parts.remove(0))),
        ("another cluster", Code::FailedPrecondition, |parts| *parts = self::parts(8)),
    ];
    for (what, code, change) in changes {
        let mut parts = parts(7);
        change(&mut parts);
        let status = send(&server, parts).await.expect_err(what);
        assert_eq!(status.code(), code, "{what}: {}", status.message());
    }
    assert!(server.inbox.snapshots.lock().is_empty());
    assert_eq!(server.snapshot_files(), 0, "refused streams leave no file");
    send(&server, parts(7)).await.unwrap();
    assert_eq!(server.inbox.snapshots.lock().len(), 1, "a good one still passes");
}

/// Begins a stream that sends its header and then nothing more.
async fn begin_stalled(server: &Server, header: &Part) -> JoinHandle<Result<(), Status>> {
    let mut client = TransportClient::connect(format!("http://{}", server.address)).await.unwrap();
    let header = SnapshotChunk { part: Some(header.clone()) };
    let chunks = stream::iter([header]).chain(stream::pending());
    tokio::spawn(async move { client.snapshot(chunks).await.map(|_| ()) })
}

#[tokio::test]
async fn a_snapshot_waits_for_a_slot_and_is_read_only_once() {
    let server = Server::start(identity(7, RECEIVER));
    let slow = begin_stalled(&server, &parts(7)[0]).await;
    eventually("the slow stream has started", || server.snapshot_files() == 1).await;
    let sender = Sender::start(identity(7, SENDER));
    sender.resolve_to(&server);
    let transport = sender.transport.clone();
    let second = tokio::spawn(async move { transport.stream_snapshot(snapshot()).await });
    eventually("the second stream waits", || server.slots.waiting() == 1).await;
    assert_eq!(count(&server.counters, "snapshot_bytes_received"), 0);

    slow.abort();
    assert!(second.await.unwrap());
    let received = count(&server.counters, "snapshot_bytes_received");
    assert_eq!(count(&sender.counters, "snapshot_bytes_sent"), received);
}

#[tokio::test]
async fn a_snapshot_is_refused_if_too_many_wait() {
    let server = Server::start(identity(7, RECEIVER));
    let parts = parts(7);
    let mut slow = vec![begin_stalled(&server, &parts[0]).await];
    eventually("the first stream has started", || server.snapshot_files() == 1).await;
    for _ in 0..16 {
        slow.push(begin_stalled(&server, &parts[0]).await);
    }
    eventually("the others wait", || server.slots.waiting() == 16).await;
    let status = send(&server, parts.clone()).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted);

    slow.iter().for_each(JoinHandle::abort);
    let have_ended = || server.slots.waiting() + server.slots.taken() == 0;
    eventually("the slow streams have ended", || have_ended() && server.snapshot_files() == 0)
        .await;
    send(&server, parts).await.unwrap();
}

#[tokio::test]
async fn a_call_that_ends_while_the_file_is_verified_leaves_no_file() {
    let server = Server::start(identity(7, RECEIVER));
    let mut client = TransportClient::connect(format!("http://{}", server.address)).await.unwrap();
    let files = server.files.clone();
    let chunks = parts(7).into_iter().map(|part| SnapshotChunk { part: Some(part) });
    let chunks = stream::iter(chunks.collect::<Vec<_>>());
    let reading = files.reading.lock().await;
    let call = tokio::spawn(async move { client.snapshot(chunks).await.map(|_| ()) });
    eventually("the file is verified", || files.reads.load(Ordering::SeqCst) == 1).await;
    call.abort();
    eventually("the call has ended", || server.slots.taken() == 0).await;
    assert_eq!(server.snapshot_files(), 1);
    drop(reading);
    eventually("the file is removed", || server.snapshot_files() == 0).await;
    assert!(server.inbox.snapshots.lock().is_empty());
}

#[tokio::test]
async fn both_sides_limit_their_rate() {
    // Only a lower bound is checked: the limit applies to what exceeds the burst of 4 MiB.
    let rate = 8 << 20;
    for (sends, takes) in [(rate, 0), (0, rate)] {
        let server = Server::with_rate_limit(identity(7, RECEIVER), takes);
        let sender = Sender::with_rate_limit(identity(7, SENDER), sends);
        sender.resolve_to(&server);
        let start = tokio::time::Instant::now();
        for _ in 0..2 {
            assert!(sender.transport.stream_snapshot(snapshot()).await);
        }
        let arrived = server.inbox.snapshots.lock().clone();
        let bytes: u64 = arrived.iter().map(|(_, file)| file.content_bytes).sum();
        let least_ms = (bytes - (4 << 20)) * 1000 / rate;
        let took_ms = start.elapsed().as_millis() as u64;
        assert!(
            took_ms >= least_ms,
            "{bytes} bytes in {took_ms} ms, sending {sends}, taking {takes}"
        );
    }
}
