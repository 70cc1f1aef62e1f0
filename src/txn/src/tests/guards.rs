//! Guarded mutations, the identity of a commit, and reads that a commit in one phase validates.

use super::*;
use crate::key_error::ConflictReason;
use crate::record::WriteKind;

const IDENTITY: [u8; 16] = [7; 16];

/// A commit in one phase whose guards require nothing.
fn guarded(changes: &[(&str, MutationOp)], start_ts: u64) -> Prewrite {
    with_guard(changes, start_ts, Guard::default())
}

fn with_guard(changes: &[(&str, MutationOp)], start_ts: u64, guard: Guard) -> Prewrite {
    let mut request = Prewrite { try_one_pc: true, ..prewrite(changes, start_ts) };
    request.mutations.iter_mut().for_each(|mutation| mutation.guard = Some(guard));
    request
}

fn two_phases(request: Prewrite) -> Prewrite {
    Prewrite { try_one_pc: false, ..request }
}

/// A copy of one request, which adds 1 to `n`.
fn copy(start_ts: u64) -> Prewrite {
    let mut request = guarded(&[("n", MutationOp::Add(1))], start_ts);
    request.checks.identity = Some((IDENTITY, 5.into()));
    request
}

/// Writes a key, and has read `keys` at timestamp 5.
fn after_reading(keys: ReadKeys, written: &str, start_ts: u64) -> Prewrite {
    let mut request = guarded(&[(written, put("new"))], start_ts);
    request.checks.reads = vec![ReadRange { keys, after: 5.into() }];
    request
}

fn a_to_c() -> ReadKeys {
    ReadKeys::Range(KeyRange::new(k("a").encoded().clone(), k("c").encoded().clone()))
}

impl Store {
    #[track_caller]
    fn commit_ts_of(&self, request: Prewrite) -> u64 {
        self.prewrite(request).unwrap().one_pc_commit_ts.get()
    }

    #[track_caller]
    fn refusal_of(&self, request: Prewrite) -> KeyError {
        self.prewrite(request).unwrap_err().remove(0)
    }

    /// Runs a prewrite with reads for the first time, and returns its second run.
    #[track_caller]
    fn first_run(&self, request: Prewrite) -> Command {
        let command = Command::Prewrite(request);
        let Outcome::Repeat(Repeat::Validating { commit_ts }) = self.decide(&command) else {
            panic!("it does not validate")
        };
        command.validating_at(commit_ts)
    }

    fn last_run(&self, command: &Command) -> Result<PrewriteReply, Vec<KeyError>> {
        let Outcome::Done(done) = self.decide(command) else { panic!("it is not done") };
        let Next::Reply(Reply::Prewrite(reply)) = self.apply(command, done) else { panic!() };
        reply
    }
}

#[test]
fn a_blind_write_follows_a_later_commit() {
    let store = Store::new();
    store.write(&[("k", put("1"))], 20, 30);
    let reply = store.prewrite(two_phases(guarded(&[("k", put("2"))], 10))).unwrap();
    assert_eq!(reply.follows, 30.into());
    assert_eq!(store.prewrite(two_phases(guarded(&[("k", put("2"))], 10))), Ok(reply));
    assert!(matches!(store.commit(&["k"], 10, 30), Err(KeyError::CommitTsExpired { .. })));
    store.commit(&["k"], 10, 31).unwrap();
    assert_eq!(store.get("k", 31).as_deref(), Some("2"));
}

#[test]
fn queued_adds_do_not_run_ahead_of_the_scheduler() {
    let store = Store::new();
    let add = |start_ts| guarded(&[("n", MutationOp::Add(2))], start_ts);
    assert_eq!(store.commit_ts_of(add(11)), 12);
    assert_eq!(store.decide(&Command::Prewrite(add(10))), Outcome::Repeat(Repeat::AfterTimestamp));
    store.concurrency.update_max_ts(12.into());
    assert_eq!(store.commit_ts_of(add(10)), 13);
    assert_eq!([11, 10].map(|repeated| store.commit_ts_of(add(repeated))), [12, 13]);
    assert_eq!(store.get("n", 20).as_deref(), Some("4"));
}

#[test]
fn nothing_is_added_to_text_or_beyond_64_bits() {
    let store = Store::new();
    store.write(&[("text", put("many")), ("full", put(&i64::MAX.to_string()))], 1, 2);
    for (key, reason) in [("text", "not a decimal integer"), ("full", "exceeds 64 bits")] {
        let refusal = store.refusal_of(guarded(&[("a", put("1")), (key, MutationOp::Add(1))], 10));
        assert!(matches!(&refusal, KeyError::NotACounter(why) if why.contains(reason)), "{key}");
    }
    assert_eq!(store.get("a", 20), None);
}

#[test]
fn a_condition_compares_the_version_of_the_value() {
    let store = Store::new();
    store.write(&[("k", put("1")), ("gone", put("1"))], 1, 2);
    store.write(&[("k", MutationOp::Lock), ("gone", MutationOp::Delete)], 3, 4);
    let expecting = |key, version: u64, start_ts| {
        let guard = Guard { version: Some(version.into()), unchanged_since: None };
        with_guard(&[(key, put("2"))], start_ts, guard)
    };
    for (key, wanted, actual) in [("k", 0, 2), ("k", 4, 2), ("gone", 2, 0), ("gone", 4, 0)] {
        let KeyError::AssertionFailed { existing_commit_ts, .. } =
            store.refusal_of(expecting(key, wanted, 10))
        else {
            panic!("{key} has the version {wanted}")
        };
        assert_eq!(existing_commit_ts, actual.into());
    }
    assert_eq!(store.commit_ts_of(expecting("k", 2, 10)), 11);
    assert_eq!(store.commit_ts_of(expecting("gone", 0, 12)), 13);
}

#[test]
fn a_key_that_was_read_must_be_unchanged_and_its_snapshot_kept() {
    let store = Store::new();
    store.write(&[("k", MutationOp::Delete)], 3, 4);
    let since = |at: u64| {
        with_guard(
            &[("k", put("2"))],
            10,
            Guard { unchanged_since: Some(at.into()), version: None },
        )
    };
    assert!(matches!(store.refusal_of(since(3)), KeyError::Conflict { .. }));
    store.safe_point.set(5.into());
    assert!(matches!(store.refusal_of(since(4)), KeyError::BelowSafePoint(_)));
    assert_eq!(store.commit_ts_of(since(5)), 11);
}

#[test]
fn a_rolled_back_prewrite_stays_out_after_later_rollbacks() {
    let store = Store::new();
    let request = two_phases(guarded(&[("a", put("1")), ("b", put("1"))], 10));
    store.prewrite(request.clone()).unwrap();
    store.rollback(&["a", "b"], 10).unwrap();
    store.rollback(&["a", "b"], 20).unwrap();
    let secondary = Prewrite { mutations: request.mutations[1..].to_vec(), ..request };
    let reason = ConflictReason::SelfRolledBack;
    assert!(
        matches!(store.refusal_of(secondary), KeyError::Conflict { reason: r, .. } if r == reason)
    );
}

#[test]
fn a_copy_waits_for_another_and_then_finds_its_commit() {
    let store = Store::new();
    store.prewrite(two_phases(copy(10))).unwrap();
    let mut stale = copy(11);
    stale.mutations.insert(0, guarded(&[("a", MutationOp::Add(1))], 11).mutations.remove(0));
    store.write(&[("a", put("text"))], 1, 2);
    assert!(matches!(store.refusal_of(stale.clone()), KeyError::Locked { .. }));
    store.commit(&["n"], 10, 12).unwrap();
    store.write(&[("n", put("7"))], 13, 14);
    for request in [stale, copy(20)] {
        assert_eq!(store.prewrite(request).unwrap().committed_before, 12.into());
    }
    assert_eq!(store.get("n", 30).as_deref(), Some("7"));
}

#[test]
fn a_copy_takes_the_place_of_one_that_was_rolled_back() {
    let store = Store::new();
    store.prewrite(two_phases(copy(10))).unwrap();
    store.rollback(&["n"], 10).unwrap();
    assert_eq!(store.commit_ts_of(copy(20)), 21);
    assert_eq!(store.write_at("n", 21).unwrap().identity, Some(IDENTITY));
    assert_eq!(store.commit_ts_of(copy(20)), 21, "its own record is no other copy");
}

#[test]
fn a_search_without_a_copy_has_one_answer_beside_rollbacks_and_other_locks() {
    let store = Store::new();
    let impossible = Guard { version: Some(TimeStamp::MAX), unchanged_since: None };
    let mut search = two_phases(with_guard(&[("n", MutationOp::Lock)], 10, impossible));
    search.checks = copy(10).checks;
    store.rollback(&["n"], 10).unwrap();
    store.prewrite(prewrite(&[("n", put("1"))], 20)).unwrap();
    assert!(matches!(store.refusal_of(search), KeyError::AssertionFailed { .. }));
}

#[test]
fn a_copy_is_refused_once_the_record_of_another_may_be_collected() {
    let store = Store::new();
    store.safe_point.set(6.into());
    assert!(matches!(store.refusal_of(copy(10)), KeyError::BelowSafePoint(_)));
}

#[test]
fn only_versions_in_what_was_read_are_conflicts() {
    let store = Store::new();
    store.write(&[("a", put("1")), ("b", put("1"))], 1, 2);
    store.write(&[("a", MutationOp::Lock), ("c", put("1"))], 6, 7);
    store.rollback(&["b"], 8).unwrap();
    assert_eq!(store.commit_ts_of(after_reading(a_to_c(), "x", 10)), 11);
    assert_eq!(store.concurrency.max_ts(), 10.into(), "the commit timestamp may be unissued");
    store.write(&[("bb", MutationOp::Delete)], 12, 13);
    for keys in [a_to_c(), ReadKeys::One(k("bb"))] {
        let refusal = store.refusal_of(after_reading(keys, "y", 20));
        assert!(matches!(refusal, KeyError::Conflict { key, .. } if key == "bb"));
    }
    assert_eq!((store.lock("y"), store.get("y", 30)), (None, None));
}

#[test]
fn a_deletion_of_a_range_conflicts_only_with_keys_that_it_would_leave() {
    let store = Store::new();
    store.write(&[("a", put("1"))], 6, 7);
    let deletion = |op, start_ts| {
        let mut request = guarded(&[("a", op)], start_ts);
        request.checks.reads = vec![ReadRange { keys: a_to_c(), after: 5.into() }];
        request
    };
    assert!(matches!(store.refusal_of(deletion(MutationOp::Lock, 9)), KeyError::Conflict { .. }));
    assert_eq!(store.commit_ts_of(deletion(MutationOp::Delete, 10)), 11);
    store.write(&[("b", put("1"))], 12, 13);
    let refusal = store.refusal_of(deletion(MutationOp::Delete, 20));
    assert!(matches!(refusal, KeyError::Conflict { key, .. } if key == "b"));
}

#[test]
fn a_commit_between_the_two_runs_is_seen() {
    let store = Store::new();
    let second_run = store.first_run(after_reading(ReadKeys::One(k("a")), "b", 10));
    let blind = Command::Prewrite(guarded(&[("a", put("1"))], 9));
    store.last_run(&blind).unwrap();
    assert!(matches!(store.last_run(&second_run).unwrap_err()[..], [KeyError::Conflict { .. }]));
    assert!(store.concurrency.locks.borrow().is_empty());
}

#[test]
fn of_two_commits_that_read_each_others_keys_one_needs_two_phases() {
    let store = Store::new();
    let first = store.first_run(after_reading(ReadKeys::One(k("a")), "b", 10));
    let second = Command::Prewrite(after_reading(ReadKeys::One(k("b")), "a", 11));
    assert_eq!(store.last_run(&second).unwrap().one_pc_commit_ts, TimeStamp::ZERO);
    let lock = store.lock("a").unwrap();
    assert_eq!((lock.use_async_commit, lock.min_commit_ts), (false, TimeStamp::ZERO));
    assert_eq!(store.last_run(&first).unwrap().one_pc_commit_ts, TimeStamp::ZERO);
}

#[test]
fn reads_that_the_store_cannot_check_at_once_leave_only_locks() {
    let locked = Store::new();
    locked.prewrite(prewrite(&[("b", put("1"))], 6)).unwrap();
    let crowded = Store::new();
    (0..9).for_each(|n| crowded.write(&[(&format!("b{n}"), put("1"))], 1, 2));
    let mut split = Store::new();
    split.range.lower = k("b").encoded().clone();
    for store in [locked, crowded, split] {
        assert_eq!(store.commit_ts_of(after_reading(a_to_c(), "x", 10)), 0);
        assert_eq!(
            store.lock("x").map(|lock| WriteKind::of_lock(lock.kind)),
            Some(Some(WriteKind::Put))
        );
    }
}

#[test]
fn a_scan_returns_versions_if_it_is_asked_to() {
    let store = Store::new();
    store.write(&[("a", put("1")), ("b", put("1"))], 1, 2);
    store.write(&[("a", MutationOp::Lock), ("b", put("2"))], 3, 4);
    store.write(&[("b", put("3"))], 11, 12);
    for (reverse, need_commit_ts, expected) in
        [(false, true, [2, 4]), (true, true, [4, 2]), (false, false, [0, 0])]
    {
        let view = ReadView::at(10.into());
        let range = KeyRange::all();
        let scan = Scan { range, limit: 2, key_only: reverse, reverse, need_commit_ts, view };
        let Reply::Scan(Ok(pairs)) = store.read(Read::Scan(scan)) else { panic!() };
        let versions = pairs.into_iter().map(|(_, value)| value.unwrap().commit_ts.get());
        assert_eq!(Vec::from_iter(versions), expected);
    }
}
