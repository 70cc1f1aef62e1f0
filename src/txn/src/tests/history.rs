//! MvccGet returns all records of a key in replies of bounded size.

use super::*;
use crate::read::MvccGet;
use crate::record::{LockKind, WriteKind};
use crate::reply::{HISTORY_BYTES_MAX, History};

impl Store {
    fn history(&self, key: &str, below: u64) -> History {
        match self.read(Read::Mvcc(MvccGet { key: k(key), below: below.into() })) {
            Reply::Mvcc(history) => *history,
            other => panic!("{other:?}"),
        }
    }
}

fn kinds(history: &History) -> Vec<(u64, WriteKind)> {
    history.records.iter().map(|(ts, write)| (ts.get(), write.kind)).collect()
}

#[test]
fn all_records_are_returned_newest_first() {
    let store = Store::new();
    let long = "v".repeat(300);
    store.write(&[("k", put("short"))], 10, 15);
    store.write(&[("k", put(&long))], 20, 25);
    store.rollback(&["k"], 30).unwrap();
    store.write(&[("k", MutationOp::Delete)], 40, 45);
    store.write(&[("k", MutationOp::Lock)], 50, 55);
    store.write(&[("other", put("not ours"))], 50, 56);
    store.prewrite(prewrite(&[("k", put(&long)), ("z", put("z"))], 60)).unwrap();
    let history = store.history("k", 0);
    let expected = [
        (55, WriteKind::Lock),
        (45, WriteKind::Delete),
        (30, WriteKind::Rollback),
        (25, WriteKind::Put),
        (15, WriteKind::Put),
    ];
    assert_eq!(kinds(&history), expected);
    assert_eq!(history.records[4].1.short_value.as_deref(), Some(&b"short"[..]));
    let lock = history.lock.as_ref().expect("it is locked");
    assert_eq!((lock.kind, lock.start_ts), (LockKind::Put, 60.into()));
    assert_eq!(history.values, [(60.into(), bytes(&long)), (20.into(), bytes(&long))]);

    let older = store.history("k", 45);
    assert_eq!(kinds(&older), expected[2..], "below, not at");
    assert_eq!(older.lock, None, "it was told before");
    assert_eq!(store.history("nobody", 0), History::default());
}

#[test]
fn mvcc_get_neither_waits_nor_raises_max_ts() {
    let store = Store::new();
    store.prewrite(prewrite(&[("k", put("v"))], 10)).unwrap();
    assert!(store.history("k", 0).lock.is_some(), "it does not wait");
    assert_eq!(store.concurrency.max_ts.get(), TimeStamp::ZERO, "and nobody commits later for it");
}

#[test]
fn a_long_history_is_split_into_bounded_replies() {
    let store = Store::new();
    let value = "v".repeat(HISTORY_BYTES_MAX / 3);
    for n in 1..=7 {
        store.write(&[("k", put(&value))], n * 10, n * 10 + 5);
    }
    let huge = "v".repeat(2 * HISTORY_BYTES_MAX);
    store.write(&[("k", put(&huge))], 80, 85);
    let mut below = 0;
    let mut seen = Vec::new();
    let mut answers = 0;
    loop {
        let history = store.history("k", below);
        let Some((last, _)) = history.records.last() else { break };
        assert!(history.records.len() <= 2, "each is a third, and what counts beside it");
        below = last.get();
        answers += 1;
        seen.extend(kinds(&history).into_iter().map(|(ts, _)| ts));
    }
    assert_eq!(seen, [85, 75, 65, 55, 45, 35, 25, 15]);
    assert_eq!(answers, 5, "the largest comes alone");
}
