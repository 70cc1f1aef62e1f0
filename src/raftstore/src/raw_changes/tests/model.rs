//! Random histories, in which every answer to every earlier cursor must be right.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::replicas::{NOW, Reader, Replicas};
use crate::command::RegionWrite;
use crate::keys::RawCf;
use crate::raw_changes::followed::QUERY_PERIOD;
use crate::raw_value::UnixMs;

#[derive(Clone, Copy, Debug)]
enum Action {
    Write,
    WriteBySnapshot,
    Split,
    Merge,
    Restart,
    FollowPrefix,
    FollowNothing,
    TakeCursor,
    Read,
}

/// An action, and the arguments from which it takes those that it needs.
#[derive(Clone, Debug)]
struct Step {
    action: Action,
    store: usize,
    cf: RawCf,
    key: Bytes,
    end: Bytes,
    mutation: u8,
    limit: u32,
}

fn key() -> impl Strategy<Value = Bytes> {
    vec(select(vec![0, 1, 2, u8::MAX]), 0..3).prop_map(Bytes::from)
}

prop_compose! {
    fn step()(
        action in prop_oneof![
            30 => Just(Action::Write),
            1 => Just(Action::WriteBySnapshot),
            4 => Just(Action::Split),
            2 => Just(Action::Merge),
            1 => Just(Action::Restart),
            2 => Just(Action::FollowPrefix),
            2 => Just(Action::FollowNothing),
            4 => Just(Action::TakeCursor),
            6 => Just(Action::Read),
        ],
        store in 0..2_usize,
        cf in select(RawCf::ALL.to_vec()),
        key in key(),
        end in key(),
        mutation in 0..10_u8,
        limit in 1..5_u32,
    ) -> Step {
        Step { action, store, cf, key, end, mutation, limit }
    }
}

fn mutation(step: Step, value: Bytes) -> RegionWrite {
    let Step { cf, key, end, .. } = step;
    let later = UnixMs(NOW.0 + 1);
    match step.mutation {
        0 => RegionWrite::Delete { cf: cf.into(), key },
        1 => RegionWrite::DeleteRange { cf: cf.into(), start: key, end },
        2 => RegionWrite::Append { cf, key, value, now: NOW },
        3 => RegionWrite::PutExpiring { cf, key, value, expires_at: NOW },
        4 => RegionWrite::PutExpiring { cf, key, value, expires_at: later },
        5 => RegionWrite::DeleteExpired { cf, key, now: later },
        6 => RegionWrite::CompareAndSwap {
            cf,
            key,
            expected: None,
            value,
            expires_at: None,
            now: NOW,
        },
        _ => RegionWrite::Put { cf: cf.into(), key, value },
    }
}

fn run(steps: Vec<Step>, bytes_max: usize) {
    let mut replicas = Replicas::new(bytes_max);
    let mut readers = Vec::new();
    for (number, step) in steps.into_iter().enumerate() {
        let Step { action, store, cf, key, limit, .. } = step.clone();
        let mutation = mutation(step, number.to_string().into());
        let now = QUERY_PERIOD * number as u32;
        match action {
            Action::Write => replicas.write(&key, vec![mutation]),
            Action::WriteBySnapshot => replicas.write_by_snapshot(store, &key, mutation),
            Action::Split => replicas.split(key),
            Action::Merge => replicas.merge(&key),
            Action::Restart => replicas.restart(store, bytes_max),
            Action::FollowPrefix => replicas.stores[store].notes.follow(&[key], now),
            Action::FollowNothing => replicas.stores[store].notes.follow(&[], now),
            Action::TakeCursor => readers.push(Reader::new(replicas.view(store), key)),
            Action::Read => {
                let view = replicas.view(store);
                // The notes get ahead of the snapshot, as they do during a long read.
                replicas.write(&key, vec![mutation]);
                for reader in &readers {
                    reader.check(&view, cf, limit);
                }
            }
        }
        assert!(replicas.stores[store].notes.size_bytes() <= bytes_max);
    }
}

proptest! {
    #[test]
    fn pages_bring_any_earlier_copy_up_to_date(
        steps in vec(step(), 1..100),
        bytes_max in select(vec![0, 1_000, 4_000, 1 << 20]),
    ) {
        run(steps, bytes_max);
    }
}
