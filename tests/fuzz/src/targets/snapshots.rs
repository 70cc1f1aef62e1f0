//! Snapshot streams with correct checksums: a refused one leaves no file; an accepted one is
//! refused if a chunk is changed or missing, and leaves a store that works and can be opened again.

use std::sync::Arc;

use prost::Message as _;
use proto::eraftpb::Entry;
use proto::flotillapb::snapshot_chunk::Part;
use proto::raft_serverpb::RaftMessage;
use raftstore::command::{Command, Epoch};
use raftstore::snapshot::{decode_meta, encode_meta};
use raftstore::{
    MemFiles, ReceiveLimits, ReceivedSnapshot, SnapshotFiles, SnapshotReceiver, StoreMsg,
};

use super::fixture::{self, Fixture};
use crate::random::Random;
use crate::snapshot_stream::SnapshotStream;

pub(super) fn check(input: &[u8]) -> bool {
    let Ok(stream) = SnapshotStream::decode(input) else { return false };
    if let Ok(meta) = decode_meta(stream.meta.encode_to_vec().into()) {
        assert_eq!(decode_meta(encode_meta(&meta)), Ok(meta));
    }
    let to = &fixture::state().regions[1];
    let message = stream.message(to);
    let parts = stream.parts();
    let files = MemFiles::new();
    if receive(&files, &message, parts.clone()).is_none() {
        assert_eq!(files.list().expect("a list"), []);
        return false;
    }
    let mut damaged = parts.clone();
    let at = input.len() % parts.len();
    match &mut damaged[at] {
        Part::Data(chunk) if chunk.crc32 & 1 == 0 => {
            chunk.data = [&[!chunk.data[0]], &chunk.data[1..]].concat().into();
        }
        Part::Footer(footer) => footer.crc32 ^= 1,
        _ => drop(damaged.remove(at)),
    }
    assert!(receive(&files, &message, damaged).is_none(), "a damaged stream was accepted");

    let mut fixture = Fixture::new();
    let file = receive(&fixture.files, &message, parts).expect("it was accepted before");
    fixture.send(StoreMsg::SnapshotReceived { message, file });
    // This command increments the version that the snapshot has set.
    let epoch = Epoch::from(&stream.meta.region.and_then(|r| r.region_epoch).unwrap_or_default());
    let data = Command::AbandonMerge { epoch, source: 4.into() }.encode();
    fixture.commit(to, Entry { data, ..Entry::default() });
    fixture.tick(2);
    assert!(!fixture.has_stopped, "a snapshot has stopped the store");
    let is_installed = fixture.snapshots_installed > 0;
    fixture.reopen().expect("the store opens after a snapshot");
    is_installed
}

fn receive(files: &MemFiles, message: &RaftMessage, parts: Vec<Part>) -> Option<ReceivedSnapshot> {
    let files = Arc::new(files.clone());
    let mut receiver = SnapshotReceiver::begin(files, ReceiveLimits::default(), message).ok()?;
    let last = parts.into_iter().try_fold(None, |_, part| receiver.take(part));
    Some(last.ok()??.claim())
}

pub(super) fn generate(random: &mut Random) -> Vec<u8> {
    SnapshotStream::generate(random, &fixture::state()).encode_to_vec()
}
