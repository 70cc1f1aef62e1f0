//! Tests of the crash model and of injected failures.

use super::*;
use crate::KeyRange;

fn put(key: &str, value: &str) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(Cf::Raw, key.to_owned(), value.to_owned());
    batch
}

/// All pairs of a column family as `k=v k=v`.
fn dump(engine: &dyn Engine, cf: Cf) -> String {
    let snapshot = engine.snapshot();
    let mut iter = snapshot.iter(cf, KeyRange::all());
    let mut pairs = Vec::new();
    let mut valid = iter.seek_to_first().expect("memory does not fail");
    while valid {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        pairs.push(format!("{}={}", text(iter.key()), text(iter.value())));
        valid = iter.next().expect("memory does not fail");
    }
    pairs.join(" ")
}

fn raw(engine: &MemEngine) -> String {
    dump(engine, Cf::Raw)
}

/// `a` is durable, `b` and `c` are not.
fn with_one_synced_and_two_unsynced_writes() -> MemEngine {
    let engine = MemEngine::new();
    engine.write(&put("a", "1")).expect("write");
    engine.sync().expect("sync");
    engine.write(&put("b", "2")).expect("write");
    engine.write(&put("c", "3")).expect("write");
    engine
}

#[test]
fn a_crash_leaves_a_prefix_with_all_synced_batches() {
    for (keep, expected) in
        [(0, "a=1"), (1, "a=1 b=2"), (2, "a=1 b=2 c=3"), (usize::MAX, "a=1 b=2 c=3")]
    {
        assert_eq!(raw(&with_one_synced_and_two_unsynced_writes().crash(keep)), expected);
    }
}

#[test]
fn a_batch_survives_in_all_families_or_in_none() {
    let engine = MemEngine::new();
    let mut batch = put("a", "1");
    batch.put(Cf::Raft, "applied", "7");
    engine.write(&batch).expect("write");
    for (keep, expected) in [(0, ("", "")), (1, ("a=1", "applied=7"))] {
        let after = engine.crash(keep);
        assert_eq!((&*dump(&after, Cf::Raw), &*dump(&after, Cf::Raft)), expected);
    }
}

#[test]
fn a_sync_covers_what_was_written_when_it_began() {
    let engine = MemEngine::new();
    engine.write(&put("a", "1")).expect("write");
    let first = engine.begin_sync().expect("begin");
    engine.write(&put("b", "2")).expect("write");
    let second = engine.begin_sync().expect("begin");
    engine.write(&put("c", "3")).expect("write");
    assert_eq!(raw(&engine.clone_durable()), "");
    engine.finish_sync(second).expect("finish");
    assert_eq!(
        (raw(&engine.clone_durable()), engine.unsynced_batches()),
        ("a=1 b=2".to_owned(), 1)
    );
    engine.finish_sync(first).expect("an older sync that ends later takes nothing back");
    assert_eq!((raw(&engine.clone_durable()), engine.counters().syncs), ("a=1 b=2".to_owned(), 2));
}

#[test]
fn after_a_crash_only_the_new_engine_accepts_writes() {
    let engine = with_one_synced_and_two_unsynced_writes();
    let new = engine.crash(1);
    assert!(matches!(engine.write(&put("x", "y")), Err(Error::Poisoned(_))));
    assert!(matches!(engine.sync(), Err(Error::Poisoned(_))));
    new.write(&put("d", "4")).expect("write");
    assert_eq!(raw(&new.crash(0)), "a=1 b=2", "what a restart found on the disk is durable");
}

#[test]
fn a_restart_of_the_process_loses_nothing() {
    assert_eq!(raw(&with_one_synced_and_two_unsynced_writes().reopen()), "a=1 b=2 c=3");
}

#[test]
fn a_failed_sync_is_never_retried() {
    let engine = with_one_synced_and_two_unsynced_writes();
    engine.fail_next_sync("no space");
    let Err(Error::Io { detail, .. }) = engine.sync() else { panic!("the sync must fail") };
    assert_eq!(detail, "no space");
    assert!(matches!(engine.sync(), Err(Error::Poisoned(reason)) if reason.contains("no space")));
    assert!(matches!(engine.write(&put("d", "4")), Err(Error::Poisoned(_))));
    let ingest = engine.ingest(Cf::Raw, &mut std::iter::once(Ok(("e".into(), "5".into()))));
    assert!(matches!(ingest, Err(Error::Poisoned(_))));
    assert_eq!(raw(&engine), "a=1 b=2 c=3", "reads still see what is visible");
    assert_eq!(raw(&engine.crash(0)), "a=1", "and nothing of it was promised");
}

#[test]
fn a_failed_write_is_invisible_but_may_be_on_the_disk() {
    for (keep, expected) in [(2, "a=1 b=2 c=3"), (3, "a=1 b=2 c=3 d=4")] {
        let engine = with_one_synced_and_two_unsynced_writes();
        engine.fail_next_write("broken");
        assert!(matches!(engine.write(&put("d", "4")), Err(Error::Io { .. })));
        assert!(matches!(engine.write(&put("d", "4")), Err(Error::Poisoned(_))));
        assert_eq!(engine.get(Cf::Raw, b"d"), Ok(None));
        assert_eq!(raw(&engine.crash(keep)), expected);
    }
}

#[test]
fn a_failed_sync_of_an_overlapping_pair_fails_the_other_too() {
    let engine = with_one_synced_and_two_unsynced_writes();
    let first = engine.begin_sync().expect("begin");
    let second = engine.begin_sync().expect("begin");
    engine.fail_next_sync("lost");
    assert!(matches!(engine.finish_sync(first), Err(Error::Io { .. })));
    assert!(matches!(engine.finish_sync(second), Err(Error::Poisoned(_))));
}

#[test]
fn ingested_pairs_are_durable_and_newer_than_earlier_batches() {
    let engine = with_one_synced_and_two_unsynced_writes();
    let pairs = [("b", "new"), ("d", "4")].map(|(k, v)| Ok((k.into(), v.into())));
    engine.ingest(Cf::Raw, &mut pairs.into_iter()).expect("ingest");
    assert_eq!(raw(&engine), "a=1 b=new c=3 d=4");
    assert_eq!(raw(&engine.clone_durable()), "a=1 b=new d=4");
    assert_eq!(raw(&engine.crash(1)), "a=1 b=new d=4");
}

#[test]
fn unsorted_keys_are_refused_without_poisoning() {
    let engine = with_one_synced_and_two_unsynced_writes();
    for keys in [["b", "a"], ["b", "b"]] {
        let mut pairs = keys.into_iter().map(|key| Ok((key.into(), Bytes::new())));
        assert_eq!(engine.ingest(Cf::Raw, &mut pairs), Err(Error::Unsorted { position: 1 }));
    }
    assert_eq!((raw(&engine), engine.poison()), ("a=1 b=2 c=3".to_owned(), None));
}

#[test]
fn a_failing_source_ends_the_ingest_without_poisoning() {
    let engine = with_one_synced_and_two_unsynced_writes();
    let broken = Error::Corruption { action: "read a snapshot file", detail: "crc".into() };
    let mut pairs = [Ok(("b".into(), "new".into())), Err(broken.clone())].into_iter();
    assert_eq!(engine.ingest(Cf::Raw, &mut pairs), Err(broken));
    assert_eq!((raw(&engine), engine.poison()), ("a=1 b=2 c=3".to_owned(), None));
}

#[test]
fn snapshots_are_unaffected_by_later_writes_and_outlive_the_engine() {
    let engine = with_one_synced_and_two_unsynced_writes();
    let snapshot = engine.snapshot();
    let mut batch = WriteBatch::new();
    batch.delete_range(Cf::Raw, "a", "z");
    engine.write(&batch).expect("write");
    drop(engine);
    assert_eq!(snapshot.get(Cf::Raw, b"b"), Ok(Some("2".into())));
}

#[test]
fn an_empty_batch_is_not_a_write() {
    let engine = MemEngine::new();
    engine.write(&WriteBatch::new()).expect("write");
    assert_eq!((engine.unsynced_batches(), engine.counters().writes), (0, 0));
}

/// The keys `a` and `z`, and ten deleted keys `m0` to `m9` between them.
fn with_ten_tombstones() -> MemEngine {
    let engine = MemEngine::new();
    let mut batch = put("a", "1");
    batch.put(Cf::Raw, "z", "2");
    (0..10).for_each(|number| batch.delete(Cf::Raw, format!("m{number}")));
    engine.write(&batch).expect("write");
    engine
}

#[test]
fn an_iterator_pays_for_the_tombstones_that_it_passes_within_its_range() {
    type Movements = fn(&mut dyn crate::Iter) -> Result<bool>;
    let cases: [(KeyRange, Movements, u64); 8] = [
        (KeyRange::all(), |iter| iter.seek_to_first(), 0),
        (KeyRange::all(), |iter| iter.seek_to_first().and_then(|_| iter.next()), 10),
        (KeyRange::all(), |iter| iter.seek_to_last().and_then(|_| iter.prev()), 10),
        (KeyRange::all(), |iter| iter.seek(b"m7"), 3),
        (KeyRange::all(), |iter| iter.seek_for_prev(b"m7"), 8),
        (KeyRange::prefix("m7"), |iter| iter.seek(b"a"), 1),
        (KeyRange::new("m2", "m6"), |iter| iter.seek_to_last(), 4),
        (KeyRange::new("m6", "m2"), |iter| iter.seek_to_first(), 0),
    ];
    let engine = with_ten_tombstones();
    for (number, (range, movements, tombstones)) in cases.into_iter().enumerate() {
        let before = engine.read_cost();
        movements(&mut *engine.snapshot().iter(Cf::Raw, range)).expect("no limit");
        let cost = engine.read_cost() - before;
        assert_eq!(cost.tombstones, tombstones, "case {number}");
        assert!((1..=2).contains(&(cost.steps - tombstones)), "case {number}");
    }
}

#[test]
fn a_movement_over_too_many_tombstones_is_interrupted() {
    let snapshot = with_ten_tombstones().snapshot();
    let seek = |limit| snapshot.iter_interruptible(Cf::Raw, KeyRange::all(), limit).seek(b"b");
    assert_eq!([seek(9), seek(10), seek(0)], [Err(Error::Interrupted), Ok(true), Ok(true)]);
}

#[test]
fn tombstones_outlast_a_restart_but_not_a_put_a_range_deletion_or_a_compaction() {
    let engine = with_ten_tombstones().reopen();
    assert_eq!(engine.tombstones(Cf::Raw), 10);
    let mut batch = put("m0", "again");
    batch.delete_range(Cf::Raw, "m7", "n");
    engine.write(&batch).expect("write");
    assert_eq!(engine.tombstones(Cf::Raw), 6);
    engine.reclaim_space().expect("reclaim");
    assert_eq!((engine.tombstones(Cf::Raw), &*raw(&engine)), (0, "a=1 m0=again z=2"));
}

mod crashes {
    //! Random sequences of writes, syncs, bulk loads and crashes, compared with a list of batches.

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Write(u8),
        BeginSync,
        FinishSync(prop::sample::Index),
        Ingest(u8),
        Crash(usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            8 => (0..20u8).prop_map(Step::Write),
            3 => Just(Step::BeginSync),
            3 => any::<prop::sample::Index>().prop_map(Step::FinishSync),
            1 => (0..20u8).prop_map(Step::Ingest),
            1 => (0..6usize).prop_map(Step::Crash),
        ]
    }

    /// The expected content of the disk: the written batches, how many of them are synced, and the
    /// loaded pairs with the number of batches before each.
    #[derive(Default)]
    struct Model {
        writes: Vec<(u8, usize)>,
        synced: usize,
        loads: Vec<(usize, u8, usize)>,
    }

    impl Model {
        fn contents(&self, batches: usize) -> String {
            let mut pairs = std::collections::BTreeMap::new();
            for position in 0..=self.writes.len() {
                // A bulk load takes precedence over all batches written before it, even lost ones.
                for (_, key, value) in self.loads.iter().filter(|(at, ..)| *at == position) {
                    pairs.insert(format!("{key:02}"), format!("load{value}"));
                }
                if let Some((key, value)) = self.writes.get(position).filter(|_| position < batches)
                {
                    pairs.insert(format!("{key:02}"), value.to_string());
                }
            }
            pairs.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(" ")
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn leave_a_prefix_with_all_synced_batches(
            steps in prop::collection::vec(step(), 1..80),
        ) {
            let mut engine = MemEngine::new();
            let mut model = Model::default();
            let mut begun: Vec<(SyncToken, usize)> = Vec::new();
            for (value, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Write(key) => {
                        let batch = put(&format!("{key:02}"), &value.to_string());
                        engine.write(&batch).expect("write");
                        model.writes.push((key, value));
                    }
                    Step::BeginSync => {
                        begun.push((engine.begin_sync().expect("begin"), model.writes.len()));
                    }
                    Step::FinishSync(_) if begun.is_empty() => {}
                    Step::FinishSync(which) => {
                        let (token, reached) = begun.swap_remove(which.index(begun.len()));
                        engine.finish_sync(token).expect("finish");
                        model.synced = model.synced.max(reached);
                    }
                    Step::Ingest(key) => {
                        let pair = (format!("{key:02}").into(), format!("load{value}").into());
                        engine.ingest(Cf::Raw, &mut std::iter::once(Ok(pair))).expect("ingest");
                        model.loads.push((model.writes.len(), key, value));
                    }
                    Step::Crash(keep) => {
                        let kept = (model.synced + keep).min(model.writes.len());
                        engine = engine.crash(keep);
                        prop_assert_eq!(raw(&engine), model.contents(kept));
                        // The next part of the test starts with the data found after the restart.
                        let found = raw(&engine);
                        model = Model::default();
                        begun.clear();
                        for pair in found.split_whitespace() {
                            let (key, value) = pair.split_once('=').expect("a pair");
                            let number = value.trim_start_matches("load").parse().expect("digits");
                            let key = key.parse().expect("digits");
                            if value.starts_with("load") {
                                model.loads.push((0, key, number));
                            } else {
                                model.writes.push((key, number));
                            }
                        }
                        // Surviving batches cannot be distinguished from loads any more, so write
                        // them again and sync.
                        for (key, value) in &model.writes {
                            let batch = put(&format!("{key:02}"), &value.to_string());
                            engine.write(&batch).expect("write");
                        }
                        engine.sync().expect("sync");
                        model.synced = model.writes.len();
                    }
                }
            }
            prop_assert_eq!(raw(&engine), model.contents(model.writes.len()));
            prop_assert_eq!(raw(&engine.clone_durable()), model.contents(model.synced));
            prop_assert_eq!(engine.unsynced_batches(), model.writes.len() - model.synced);
        }
    }
}
