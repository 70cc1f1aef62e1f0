//! Stored records: what is accepted is encoded to the same again, and a store with an arbitrary
//! record opens or returns an error. The first byte of the input selects the kind of record.

use bytes::Bytes;
use engine::{Cf, Engine, WriteBatch};
use raft::LogIndex;
use raftstore::apply::ApplyState;
use raftstore::keys::Key;
use raftstore::raw_value::{self, UnixMs};
use txn::TimeStamp;
use txn::record::{Lock, LockKind, Write, WriteKind};

use super::fixture::{self, Fixture};
use crate::generator::Generator;
use crate::random::Random;

/// The kinds from this one on are [`store_records`].
const STORE_RECORD: u8 = 5;

/// The records that a store reads when it opens, and their types.
fn store_records() -> [(Key, &'static str); 8] {
    let region = 2.into();
    [
        (Key::StoreIdent, "flotilla.StoreIdent"),
        (Key::Fence, "flotilla.RecoveryFence"),
        (Key::RegionState(region), "flotilla.RegionLocalState"),
        (Key::PendingSnapshot(region), "flotilla.PendingSnapshot"),
        (Key::ApplyState(region), "flotilla.ApplyState"),
        (Key::HardState(region), "eraftpb.HardState"),
        (Key::LogEntry(region, LogIndex(6)), "eraftpb.Entry"),
        (Key::Recovery(1), "flotilla.RecoveryPlan"),
    ]
}

pub(super) fn check(input: &[u8]) -> bool {
    let Some((kind, record)) = input.split_first() else { return false };
    let owned = Bytes::copy_from_slice(record);
    match *kind {
        0 => Lock::decode(record).map(|lock| assert_eq!(lock.encode(), record)).is_ok(),
        1 => Write::decode(record).map(|write| assert_eq!(write.encode(), record)).is_ok(),
        2 => {
            let plain = raw_value::decode(raw_value::encode(owned.clone(), None));
            assert_eq!(plain.map(|raw| (raw.value, raw.expires_at)), Ok((owned.clone(), None)));
            raw_value::decode(owned)
                .map(|raw| assert_eq!(raw_value::encode(raw.value, raw.expires_at), record))
                .is_ok()
        }
        3 => ApplyState::decode(record)
            .inspect(|state| assert_eq!(ApplyState::decode(&state.encode()), Some(*state)))
            .is_some(),
        4 => [1, 9]
            .into_iter()
            .filter_map(|at| record.split_at_checked(at))
            .any(|(key, value)| scheduler::core::Record::decode(key, value).is_ok()),
        kind => store_records().get(usize::from(kind - STORE_RECORD)).is_some_and(|(key, _)| {
            let fixture = Fixture::new();
            let mut batch = WriteBatch::default();
            batch.put(Cf::Raft, key.encode(), owned);
            fixture.engine.write(&batch).expect("a write");
            fixture.reopen().is_ok()
        }),
    }
}

pub(super) fn generate(random: &mut Random) -> Vec<u8> {
    let kind = random.below(usize::from(STORE_RECORD) + store_records().len()) as u8;
    let bytes = Bytes::from(random.odd_bytes());
    let number = random.odd_number();
    let timestamp = TimeStamp::new(number);
    let mut message = |name| Bytes::from(Generator::new(random, &fixture::state()).encoded(name));
    let record = match kind {
        0 => Lock {
            use_async_commit: true,
            secondaries: vec![bytes.clone()],
            rollback_ts: vec![timestamp],
            ..Lock::new(LockKind::Put, bytes, timestamp, number)
        }
        .encode(),
        1 => Write::new(WriteKind::Put, timestamp, Some(bytes)).encode(),
        2 => raw_value::encode(bytes, Some(UnixMs(number))),
        3 => message("flotilla.ApplyState"),
        4 => [&[0x11][..], &2_u64.to_be_bytes(), &message("metapb.Region")].concat().into(),
        kind => message(store_records()[usize::from(kind - STORE_RECORD)].1),
    };
    [&[kind], &record[..]].concat()
}
