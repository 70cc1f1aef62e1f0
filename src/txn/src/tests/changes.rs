//! Reads of changes, from scans and from the cache. Pages and the cache are tiny in tests.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::read::Changes;
use crate::reply::{Change, ChangePage};

fn page(store: &Store, start: &[u8], (after, up_to): (u64, u64)) -> Result<ChangePage, KeyError> {
    let range = KeyRange::starting_at(Key::from_user(start).encoded().clone());
    let mut read =
        Read::Changes(Changes::new(range, (after.into(), up_to.into()), BTreeSet::new()));
    read.prepare(&store.concurrency).unwrap();
    let recent = store.concurrency.recent_commits.clone();
    match read.read(&store.snapshot().with_recent_commits(recent, LEADERSHIP)).unwrap() {
        Reply::Changes(page) => page,
        other => panic!("{other:?}"),
    }
}

/// Reads all pages as a client does. Returns the changes and the resolved timestamp.
fn round(store: &Store, after: u64, mut up_to: u64) -> (Vec<Change>, u64) {
    let mut changes = Vec::new();
    let mut key = Some(Bytes::new());
    while let Some(start) = key {
        let page = page(store, &start, (after, up_to)).unwrap();
        changes.extend(page.changes);
        up_to = page.resolved.get();
        key = page.next_key;
    }
    changes.retain(|change| change.commit_ts.get() <= up_to);
    changes.sort();
    (changes, up_to)
}

fn change(key: &str, value: Option<&str>, start_ts: u64, commit_ts: u64) -> Change {
    let start_ts = start_ts.into();
    let commit_ts = commit_ts.into();
    Change { commit_ts, start_ts, key: bytes(key), value: value.map(bytes) }
}

#[test]
fn a_lock_lowers_the_resolved_timestamp_of_a_scan_and_of_the_cache() {
    for is_cached in [false, true] {
        let store = Store::new();
        if is_cached {
            assert_eq!([round(&store, 0, 1), round(&store, 0, 1)], [(vec![], 1), (vec![], 1)]);
        }
        store.write(&[("a", put("1")), ("b", MutationOp::Lock)], 10, 11);
        store.lock_pessimistically(pessimistic_lock("p", 5, 12)).unwrap();
        let pushed = Prewrite { min_commit_ts: 25.into(), ..prewrite(&[("m", put("2"))], 15) };
        store.prewrite(pushed).unwrap();
        store.write(&[("z", MutationOp::Delete)], 26, 27);
        assert_eq!(round(&store, 1, 30), (vec![change("a", Some("1"), 10, 11)], 24));
        let held = page(&store, b"", (26, 30)).unwrap();
        assert_eq!((held.resolved.get(), &held.locks[0].0, held.changes.len()), (26, &k("m"), 0));
        store.commit(&["m"], 15, 25).unwrap();
        let rest = vec![change("m", Some("2"), 15, 25), change("z", None, 26, 27)];
        assert_eq!(round(&store, 24, 30), (rest, 30));
    }
}

#[test]
fn a_commit_in_one_phase_that_is_not_applied_yet_holds_the_changes_back() {
    let store = Store::new();
    let command =
        Command::Prewrite(Prewrite { try_one_pc: true, ..prewrite(&[("k", put("v"))], 10) });
    let Outcome::Done(done) = store.decide(&command) else { panic!("there is no lock") };
    assert_eq!(round(&store, 0, 20), (vec![], 10));
    store.apply(&command, done);
    assert_eq!(round(&store, 10, 20), (vec![change("k", Some("v"), 10, 11)], 20));
}

#[test]
fn a_cursor_may_lie_at_the_safe_point_and_not_below() {
    let store = Store::new();
    store.write(&[("k", put("old"))], 1, 2);
    store.write(&[("k", MutationOp::Delete)], 3, 4);
    store.write(&[("k", put("new"))], 4, 5);
    store.run(Command::Gc(Gc::new(4.into(), vec![k("k")])));
    assert_eq!(round(&store, 4, 9), (vec![change("k", Some("new"), 4, 5)], 9));
    assert!(
        matches!(page(&store, b"", (3, 9)), Err(KeyError::BelowSafePoint(why)) if why.contains("safe point"))
    );
}

#[test]
fn a_covered_range_is_not_scanned_again() {
    let store = Store::new();
    for n in 0..100 {
        store.write(&[(&format!("k{n}"), put("v"))], 2 * n + 1, 2 * n + 2);
    }
    let is_one_page = || page(&store, b"", (200, 300)).unwrap().next_key.is_none();
    assert!(!is_one_page());
    round(&store, 200, 300);
    assert!(is_one_page());
    store.run(Command::DeleteRange(DeleteRange { range: KeyRange::prefix("k1") }));
    assert!(!is_one_page(), "the cache may have changes that are destroyed");
}

proptest! {
    /// Transactions of any size are locked, committed and rolled back while a watcher reads.
    #[test]
    fn rounds_deliver_every_version_once(
        steps in prop::collection::vec((0..10_u8, 0..60_u64, 1..12_u64, 0..5_usize), 1..200),
        keys in prop::sample::select(vec![2_u64, 60]),
    ) {
        let store = Store::new();
        let mut open = Vec::new();
        let mut committed = Vec::new();
        let mut delivered = Vec::new();
        let mut cursor = 0;
        let mut now = 0;
        for (kind, first, count, size) in steps {
            now += 2;
            if kind < 4 {
                let value = [0, 1, 100, 300, 5000].map(|bytes| "v".repeat(bytes))[size].clone();
                let value = (size > 0).then_some(value);
                let names: BTreeSet<_> = (first..first + count).map(|n| format!("k{}", n % keys)).collect();
                let op = value.as_deref().map_or(MutationOp::Delete, put);
                let changes: Vec<_> = names.iter().map(|name| (&name[..], op.clone())).collect();
                if store.prewrite(prewrite(&changes, now)).is_ok() {
                    open.push((now, names, value));
                }
            } else if kind < 9 && !open.is_empty() {
                let (start_ts, names, value) = open.swap_remove(first as usize % open.len());
                store.resolve(start_ts, if kind < 8 { now } else { 0 }).unwrap();
                let changes = names.iter().map(|name| change(name, value.as_deref(), start_ts, now));
                committed.extend(changes.filter(|_| kind < 8));
            } else {
                let (changes, resolved) = round(&store, cursor, now);
                delivered.extend(changes);
                cursor = resolved;
            }
        }
        open.into_iter().for_each(|(start_ts, ..)| store.resolve(start_ts, 0).unwrap());
        while cursor < now {
            let (changes, resolved) = round(&store, cursor, now);
            prop_assert!(resolved > cursor);
            delivered.extend(changes);
            cursor = resolved;
        }
        committed.sort();
        prop_assert_eq!(delivered, committed);
    }
}
