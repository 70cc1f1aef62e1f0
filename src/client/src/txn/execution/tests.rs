//! Reads and writes that meet locks, with prepared answers.

use proto::flotillapb::{ChangesRequest, ChangesResponse};
use proto::kvrpcpb::{
    Action, BatchGetResponse, CheckSecondaryLocksResponse, CheckTxnStatusResponse, GetResponse,
    KeyError, KvPair, Mutation, PessimisticLockRequest, PessimisticLockResponse,
    PessimisticRollbackResponse, PrewriteRequest, PrewriteResponse, ResolveLockResponse,
    TxnNotFound,
};

use super::*;
use crate::core::txn_status::TxnStatus;
use crate::core::{Attempt, Settings};
use crate::test_script::{Script, answered, lock, locked, lost, unsent};

const ALIVE_MS: u64 = 1 << 40;
const READER: Role = Role::Reader { at: 900 << 18 };

type Answers = Result<Vec<(Command, Answer)>>;

fn execute(
    script: &mut Script,
    role: Role,
    command: Command,
    answer: impl FnMut(&Command, &mut u64) -> Attempt,
) -> Answers {
    let mut execution = Execution::new(&script.client, role, script.client.deadline());
    script.run(execution.run(vec![command]), answer)
}

fn read(script: &mut Script, answer: impl FnMut(&Command, &mut u64) -> Attempt) -> Answers {
    execute(script, READER, Command::get("k".into(), 900 << 18), answer)
}

fn names(script: &Script) -> Vec<&'static str> {
    let name = |command: &Command| match command {
        Command::Get(_) => "get",
        Command::BatchGet(_) => "batch_get",
        Command::CheckTxnStatus(_) => "status",
        Command::CheckSecondaryLocks(_) => "secondaries",
        Command::ResolveLock { .. } => "resolve",
        Command::PessimisticRollback(_) => "release",
        other => panic!("unexpected {other:?}"),
    };
    script.commands.iter().map(name).collect()
}

/// A store with one lock until it is resolved. `status` and `secondaries` return the state of its
/// transaction.
fn store(
    lock: LockInfo,
    status: impl Fn(&proto::kvrpcpb::CheckTxnStatusRequest) -> CheckTxnStatusResponse,
    secondaries: impl Fn(&[Bytes]) -> CheckSecondaryLocksResponse,
) -> impl FnMut(&Command, &mut u64) -> Attempt {
    let mut resolved = false;
    move |command, _| {
        answered(match command {
            Command::Get(_) if resolved => {
                Answer::Get(GetResponse { value: "v".into(), ..Default::default() })
            }
            Command::Get(_) => {
                Answer::Get(GetResponse { error: locked(lock.clone()), ..Default::default() })
            }
            Command::CheckTxnStatus(r) => Answer::CheckTxnStatus(status(r)),
            Command::CheckSecondaryLocks(r) => Answer::CheckSecondaryLocks(secondaries(&r.keys)),
            Command::ResolveLock { .. } => {
                resolved = true;
                Answer::ResolveLock(ResolveLockResponse::default())
            }
            Command::PessimisticRollback(_) => {
                resolved = true;
                Answer::PessimisticRollback(PessimisticRollbackResponse::default())
            }
            other => panic!("unexpected {other:?}"),
        })
    }
}

fn no_secondaries(_: &[Bytes]) -> CheckSecondaryLocksResponse {
    panic!("no secondaries should be checked")
}

fn committed(commit_version: u64) -> CheckTxnStatusResponse {
    CheckTxnStatusResponse { commit_version, ..CheckTxnStatusResponse::default() }
}

fn alive(lock: LockInfo) -> CheckTxnStatusResponse {
    let lock_ttl = lock.lock_ttl;
    let lock_info = Some(lock);
    CheckTxnStatusResponse { lock_ttl, lock_info, ..CheckTxnStatusResponse::default() }
}

#[test]
fn a_lock_of_a_committed_transaction_is_resolved_and_its_status_cached() {
    let mut script = Script::new(&["m"]);
    for round in 0..2 {
        let outcome =
            read(&mut script, store(lock("k", "p", 5, 10), |_| committed(70), no_secondaries));
        assert!(matches!(&outcome.unwrap()[0].1, Answer::Get(r) if r.value == "v"));
        let expected: &[&str] = match round {
            0 => &["get", "status", "resolve", "get"],
            _ => &["get", "resolve", "get"],
        };
        assert_eq!(names(&script), expected);
        let Command::ResolveLock { request, .. } = &script.commands[expected.len() - 2] else {
            panic!("a resolve command");
        };
        assert_eq!((request.start_version, request.commit_version), (5, 70));
        assert_eq!(request.keys, ["k"], "a small transaction: only the locks that were met");
        script.commands.clear();
    }
    assert_eq!(script.elapsed(), Duration::ZERO, "there is no wait for expired locks");
}

#[test]
fn the_outdated_primary_of_a_pessimistic_lock_decides_nothing() {
    let mut script = Script::new(&[]);
    let lock_type = proto::kvrpcpb::Op::PessimisticLock as i32;
    let left = LockInfo { lock_type, ..lock("a", "old", 5, 10) };
    let written = lock("k", "p", 5, 10);
    let client = script.client.clone();
    let locks = vec![left, written.clone()];
    let resolving = resolve(&client, locks, ResolveFor::Collector, client.deadline());
    let store =
        store(written, |r| committed(if r.primary_key == "p" { 70 } else { 0 }), no_secondaries);
    script.run(resolving, store).unwrap();
    let is_commit = |command: &Command| matches!(command, Command::ResolveLock { request, .. } if request.commit_version == 70);
    assert!(script.commands.iter().any(is_commit), "{:?}", script.commands);
}

#[test]
fn all_locks_of_a_large_transaction_in_a_region_are_resolved() {
    let mut script = Script::new(&[]);
    let large = LockInfo { txn_size: 100, ..lock("k", "p", 5, 10) };
    let rolled_back = |_: &_| CheckTxnStatusResponse::default();
    read(&mut script, store(large, rolled_back, no_secondaries)).unwrap();
    let Command::ResolveLock { at, request } = &script.commands[2] else { panic!("resolved") };
    assert_eq!((&at[..], request.keys.len(), request.commit_version), (&b"k"[..], 0, 0));
}

#[test]
fn a_read_waits_for_a_live_lock_until_the_deadline() {
    let mut script = Script::new(&[]);
    let live = lock("k", "p", 5, ALIVE_MS);
    let outcome = read(&mut script, store(live.clone(), |_| alive(live.clone()), no_secondaries));
    let error = outcome.unwrap_err();
    assert!(matches!(&error, Error::Locked { holder_ts: 5, key, .. } if key == "k"), "{error}");
    assert_eq!(script.elapsed(), Settings::default().budget);
    assert!(script.commands.len() < 1_000, "no backoff: {}", script.commands.len());
    assert!(!names(&script).contains(&"resolve"), "live locks are not resolved");
}

#[test]
fn a_timeout_while_a_live_lock_is_checked_again_names_the_lock() {
    // A check that starts just before the deadline gets no response at all.
    for failure in [lost(), unsent()] {
        let live = lock("k", "p", 5, ALIVE_MS);
        let mut store = store(live.clone(), |_| alive(live.clone()), no_secondaries);
        let mut checks = 0;
        let outcome = read(&mut Script::new(&[]), |command, timestamp| {
            checks += usize::from(matches!(command, Command::CheckTxnStatus(_)));
            match checks {
                0 | 1 => store(command, timestamp),
                _ => failure.clone(),
            }
        });
        let error = outcome.unwrap_err();
        assert!(matches!(error, Error::Locked { holder_ts: 5, .. }), "{error}");
    }
}

/// Runs a prewrite with start timestamp 900 that meets a live lock of `holder` on `k`. Returns its
/// error and the time until then. `is_lost`: an earlier attempt got no response.
fn prewrite_against(holder: u64, keys: &[&'static str], is_lost: bool) -> (Error, Duration) {
    let mut script = Script::new(&["b"]);
    let put = |key: &&'static str| Mutation { key: (*key).into(), ..Mutation::default() };
    let command = Command::Prewrite(PrewriteRequest {
        start_version: 900 << 18,
        mutations: keys.iter().map(put).collect(),
        use_async_commit: true,
        ..PrewriteRequest::default()
    });
    let live = lock("k", "p", holder << 18, ALIVE_MS);
    let mut losses = is_lost.then(lost).into_iter();
    let outcome = execute(&mut script, Role::Writer, command, |command, _| {
        if let Some(loss) = losses.next() {
            return loss;
        }
        answered(match command {
            Command::Prewrite(r) => {
                let met = r.mutations.iter().any(|mutation| mutation.key == "k");
                let errors = if met { locked(live.clone()).into_iter().collect() } else { vec![] };
                Answer::Prewrite(PrewriteResponse { errors, ..Default::default() })
            }
            Command::CheckTxnStatus(_) => Answer::CheckTxnStatus(alive(live.clone())),
            other => panic!("unexpected {other:?}"),
        })
    });
    (outcome.unwrap_err(), script.elapsed())
}

#[test]
fn a_prewrite_that_holds_locks_does_not_wait_long() {
    let (error, waited) = prewrite_against(899, &["a", "k"], false);
    assert!(error.is_conflict() && error.to_string().contains("\"k\""), "{error}");
    assert!(waited >= WAIT_FOR_OLDER_MAX && waited < WAIT_FOR_YOUNGER_MAX / 2, "{waited:?}");
    let (error, waited) = prewrite_against(901, &["a", "k"], false);
    assert!(error.is_conflict(), "{error}");
    assert!(waited >= WAIT_FOR_YOUNGER_MAX && waited < WAIT_FOR_YOUNGER_MAX * 2, "{waited:?}");
    let (error, waited) = prewrite_against(899, &["k"], false);
    assert!(matches!(error, Error::Locked { .. }), "{error}");
    assert_eq!(waited, Settings::default().budget / 10 * 9);
}

/// Validates a read of `k` for the start timestamp 900, and meets a live lock of `holder`. Returns
/// the error and the time until then.
fn validation_against(holder: u64) -> (Error, Duration) {
    let mut script = Script::new(&[]);
    let live = lock("k", "p", holder << 18, ALIVE_MS);
    let role = Role::Validator { start_ts: 900 << 18, at: 950 << 18 };
    let read = Command::Changes(ChangesRequest::default());
    let outcome = execute(&mut script, role, read, |command, _| {
        answered(match command {
            Command::Changes(_) => {
                Answer::Changes(ChangesResponse { locks: vec![live.clone()], ..Default::default() })
            }
            Command::CheckTxnStatus(_) => Answer::CheckTxnStatus(alive(live.clone())),
            other => panic!("unexpected {other:?}"),
        })
    });
    (outcome.unwrap_err(), script.elapsed())
}

#[test]
fn a_validation_waits_only_for_younger_transactions() {
    let (error, waited) = validation_against(899);
    assert!(error.is_conflict(), "{error}");
    assert_eq!(waited, Duration::ZERO);
    let (error, waited) = validation_against(901);
    assert!(error.is_conflict(), "{error}");
    assert!(waited >= WAIT_FOR_YOUNGER_MAX, "{waited:?}");
}

/// The lost attempt may have committed, and the lock may belong to a later transaction.
#[test]
fn a_prewrite_that_may_have_committed_is_not_aborted() {
    let (error, waited) = prewrite_against(899, &["a", "k"], true);
    assert!(matches!(error, Error::Undetermined(_)), "{error}");
    assert_eq!(waited, Settings::default().budget);
}

#[test]
fn lock_waits_in_stores_end_before_the_deadline() {
    let mut script = Script::new(&[]);
    let command = Command::PessimisticLock(PessimisticLockRequest {
        mutations: vec![Mutation { key: "k".into(), ..Mutation::default() }],
        ..PessimisticLockRequest::default()
    });
    let live = lock("k", "p", 5, ALIVE_MS);
    _ = execute(&mut script, Role::Writer, command, |command, _| {
        answered(match command {
            Command::PessimisticLock(_) => Answer::PessimisticLock(PessimisticLockResponse {
                errors: locked(live.clone()).into_iter().collect(),
                ..Default::default()
            }),
            Command::CheckTxnStatus(_) => Answer::CheckTxnStatus(alive(live.clone())),
            other => panic!("unexpected {other:?}"),
        })
    });
    let wait = |command: &Command| match command {
        Command::PessimisticLock(r) => Some(r.wait_timeout),
        _ => None,
    };
    let waits: Vec<i64> = script.commands.iter().filter_map(wait).collect();
    assert_eq!(waits.first(), Some(&1_000));
    assert!(waits.is_sorted_by(|a, b| a >= b) && waits.last() < Some(&60), "{waits:?}");
}

#[test]
fn a_reader_ignores_locks_that_will_commit_above_it() {
    let mut script = Script::new(&[]);
    let live = lock("k", "p", 5, ALIVE_MS);
    let outcome = read(&mut script, |command, _| {
        answered(match command {
            Command::Get(r) => match &r.context {
                Some(context) if context.resolved_locks == [5] => {
                    Answer::Get(GetResponse { not_found: true, ..Default::default() })
                }
                _ => Answer::Get(GetResponse { error: locked(live.clone()), ..Default::default() }),
            },
            Command::CheckTxnStatus(r) => {
                assert_eq!(r.caller_start_ts, 900 << 18);
                let action = Action::MinCommitTsPushed as i32;
                Answer::CheckTxnStatus(CheckTxnStatusResponse { action, ..alive(live.clone()) })
            }
            other => panic!("unexpected {other:?}"),
        })
    });
    assert!(outcome.is_ok());
    assert_eq!((names(&script), script.elapsed()), (vec!["get", "status", "get"], Duration::ZERO));
}

#[test]
fn a_missing_primary_is_rolled_back_only_after_the_lock_has_expired() {
    let not_found = |r: &proto::kvrpcpb::CheckTxnStatusRequest| match r.rollback_if_not_exist {
        true => CheckTxnStatusResponse {
            action: Action::LockNotExistRollback as i32,
            ..Default::default()
        },
        false => {
            let txn_not_found = Some(TxnNotFound { start_ts: 5, primary_key: "p".into() });
            let error = Some(KeyError { txn_not_found, ..KeyError::default() });
            CheckTxnStatusResponse { error, ..Default::default() }
        }
    };
    let mut script = Script::new(&[]);
    read(&mut script, store(lock("k", "p", 5, 10), not_found, no_secondaries)).unwrap();
    assert_eq!(names(&script), ["get", "status", "status", "resolve", "get"]);
    let mut script = Script::new(&[]);
    let young = lock("k", "p", 5, ALIVE_MS);
    let outcome = read(&mut script, store(young, not_found, no_secondaries));
    assert!(matches!(outcome, Err(Error::Locked { .. })));
}

#[test]
fn an_expired_async_commit_is_decided_by_all_its_locks() {
    let primary = LockInfo {
        use_async_commit: true,
        min_commit_ts: 40,
        secondaries: vec!["k".into(), "x".into()],
        ..lock("p", "p", 5, 10)
    };
    let met = LockInfo { use_async_commit: true, min_commit_ts: 50, ..lock("k", "p", 5, 10) };
    let all_locked = |keys: &[Bytes]| {
        let there = |key: &Bytes| LockInfo {
            min_commit_ts: if key == "x" { 60 } else { 50 },
            use_async_commit: true,
            key: key.clone(),
            ..lock("", "p", 5, 10)
        };
        let locks = keys.iter().map(there).collect();
        CheckSecondaryLocksResponse { locks, ..Default::default() }
    };
    let one_missing = |keys: &[Bytes]| match keys.iter().any(|key| key == "x") {
        true => CheckSecondaryLocksResponse::default(),
        false => all_locked(keys),
    };
    let one_committed = |keys: &[Bytes]| match keys.iter().any(|key| key == "x") {
        true => CheckSecondaryLocksResponse { commit_ts: 99, ..Default::default() },
        false => all_locked(keys),
    };
    type Secondaries<'a> = &'a dyn Fn(&[Bytes]) -> CheckSecondaryLocksResponse;
    let cases: [(Secondaries<'_>, u64); 3] =
        [(&all_locked, 60), (&one_missing, 0), (&one_committed, 99)];
    for (secondaries, commit_ts) in cases {
        let mut script = Script::new(&["m"]);
        let store = store(met.clone(), |_| alive(primary.clone()), secondaries);
        read(&mut script, store).unwrap();
        let mut resolved: Vec<Bytes> = Vec::new();
        for command in &script.commands {
            if let Command::ResolveLock { request, .. } = command {
                assert_eq!(request.commit_version, commit_ts);
                resolved.extend(request.keys.iter().cloned());
            }
        }
        resolved.sort();
        assert_eq!(resolved, ["k", "p", "x"], "the locks in all regions");
    }
}

#[test]
fn a_commit_that_is_collected_before_its_status_is_asked_is_no_error() {
    let mut script = Script::new(&[]);
    let client = script.client.clone();
    let met = lock("k", "p", 5, 10);
    // Another call learns of the commit while this one waits for its answer.
    let rolled_back = |_: &_| {
        client.with_core(|core| core.txn_statuses.insert(5, TxnStatus::Committed(70)));
        CheckTxnStatusResponse::default()
    };
    read(&mut script, store(met, rolled_back, no_secondaries)).unwrap();
    assert_eq!(client.with_core(|core| core.txn_statuses.get(5)), Some(TxnStatus::Committed(70)));
}

#[test]
fn a_live_async_commit_is_not_resolved() {
    let live = LockInfo { use_async_commit: true, ..lock("k", "p", 5, ALIVE_MS) };
    let mut script = Script::new(&[]);
    let outcome = read(&mut script, store(live.clone(), |_| alive(live.clone()), no_secondaries));
    assert!(matches!(outcome, Err(Error::Locked { .. })));
}

#[test]
fn a_pessimistic_lock_does_not_tell_the_status_of_its_transaction() {
    let pessimistic = LockInfo {
        lock_type: proto::kvrpcpb::Op::PessimisticLock as i32,
        lock_for_update_ts: 8,
        ..lock("k", "p", 5, 10)
    };
    let gone = |_: &_| CheckTxnStatusResponse {
        action: Action::TtlExpirePessimisticRollback as i32,
        ..Default::default()
    };
    let mut script = Script::new(&[]);
    read(&mut script, store(pessimistic, gone, no_secondaries)).unwrap();
    assert_eq!(names(&script), ["get", "status", "release", "get"]);
    assert_eq!(
        script.client.with_core(|core| core.txn_statuses.get(5)),
        None,
        "it may still lock, and commit, elsewhere"
    );
}

/// Reads `a` and `k`, of which `k` is locked at first. The store reports the lock in the pair of
/// `k`, or instead of all pairs. Returns the keys that were read, and the keys of the last read
/// command.
fn read_two(replaces_all_pairs: bool) -> (Vec<Bytes>, Vec<Bytes>) {
    let mut script = Script::new(&[]);
    let command = Command::batch_get(vec!["a".into(), "k".into()], 900 << 18);
    let mut resolved = false;
    let outcome = execute(&mut script, READER, command, |command, _| {
        answered(match command {
            Command::BatchGet(r) => {
                let error = locked(lock("k", "p", 5, 10)).filter(|_| !resolved);
                let row = |key: &Bytes| match error.clone().filter(|_| key == "k") {
                    None => KvPair { key: key.clone(), value: "v".into(), ..KvPair::default() },
                    error => KvPair {
                        key: key.clone(),
                        error: error.map(Box::new),
                        ..Default::default()
                    },
                };
                let mut pairs: Vec<KvPair> = r.keys.iter().map(row).collect();
                let error = error.clone().filter(|_| replaces_all_pairs);
                pairs.retain(|pair| error.is_none() || pair.error.is_some());
                Answer::BatchGet(BatchGetResponse { pairs, error, ..Default::default() })
            }
            Command::CheckTxnStatus(_) => Answer::CheckTxnStatus(committed(70)),
            Command::ResolveLock { .. } => {
                resolved = true;
                Answer::ResolveLock(ResolveLockResponse::default())
            }
            other => panic!("unexpected {other:?}"),
        })
    });
    let mut keys: Vec<Bytes> = Vec::new();
    for (_, answer) in outcome.unwrap() {
        let Answer::BatchGet(answer) = answer else { panic!("values") };
        keys.extend(answer.pairs.into_iter().map(|pair| pair.key));
    }
    let Some(Command::BatchGet(last)) = script.commands.last() else { panic!("a read") };
    (keys, last.keys.clone())
}

#[test]
fn only_the_locked_keys_of_a_batch_are_read_again() {
    assert_eq!(read_two(false), (vec!["a".into(), "k".into()], vec!["k".into()]));
}

#[test]
fn a_lock_that_replaces_all_pairs_makes_all_keys_read_again() {
    let both: Vec<Bytes> = vec!["a".into(), "k".into()];
    assert_eq!(read_two(true), (both.clone(), both));
}

#[test]
fn a_lock_that_cannot_be_resolved_causes_a_backoff() {
    let mut script = Script::new(&[]);
    let outcome = read(&mut script, |command, _| {
        answered(match command {
            Command::Get(_) => Answer::Get(GetResponse {
                error: locked(lock("k", "p", 5, 10)),
                ..Default::default()
            }),
            Command::CheckTxnStatus(_) => Answer::CheckTxnStatus(committed(70)),
            Command::ResolveLock { .. } => Answer::ResolveLock(ResolveLockResponse::default()),
            other => panic!("unexpected {other:?}"),
        })
    });
    assert!(matches!(outcome, Err(Error::Locked { .. } | Error::Timeout { .. })));
    assert!(script.commands.len() < 1_000, "no backoff: {}", script.commands.len());
}

#[test]
fn values_too_large_for_one_response_are_read_one_by_one() {
    let mut script = Script::new(&[]);
    let command = Command::batch_get(vec!["a".into(), "b".into(), "k".into()], 900 << 18);
    let outcome = execute(&mut script, READER, command, |command, _| {
        answered(match command {
            Command::BatchGet(_) => {
                let abort = "KvBatchGet: the result exceeds 4 bytes (REPLY_BYTES_MAX)".to_owned();
                let abort_cause = proto::errorpb::Cause::ReplyTooLarge.into();
                let error = Some(KeyError { abort, abort_cause, ..KeyError::default() });
                let pair = KvPair { error: error.clone().map(Box::new), ..KvPair::default() };
                Answer::BatchGet(BatchGetResponse {
                    pairs: vec![pair],
                    error,
                    ..Default::default()
                })
            }
            Command::Get(r) => {
                Answer::Get(GetResponse { value: r.key.clone(), ..Default::default() })
            }
            other => panic!("unexpected {other:?}"),
        })
    });
    let answers = outcome.unwrap();
    let keys: BTreeSet<Bytes> = answers.iter().flat_map(|(c, _)| c.keys()).cloned().collect();
    assert_eq!((answers.len(), keys.len()), (3, 3));
}

#[test]
fn a_timeout_after_a_live_lock_is_reported_as_locked() {
    let mut script = Script::new(&[]);
    let live = lock("k", "p", 5, ALIVE_MS);
    let mut attempts = 0;
    let outcome = read(&mut script, |command, _| match command {
        Command::Get(_) if attempts == 1 => unsent(),
        Command::Get(_) => {
            attempts += 1;
            answered(Answer::Get(GetResponse { error: locked(live.clone()), ..Default::default() }))
        }
        _ => answered(Answer::CheckTxnStatus(alive(live.clone()))),
    });
    assert!(matches!(outcome, Err(Error::Locked { holder_ts: 5, .. })));
}

#[test]
fn a_lost_async_prewrite_is_undetermined_even_if_a_lock_blocks_the_next_attempt() {
    for is_lost in [false, true] {
        let prewrite = Command::Prewrite(PrewriteRequest {
            mutations: vec![Mutation { key: "k".into(), ..Mutation::default() }],
            use_async_commit: true,
            ..PrewriteRequest::default()
        });
        let mut losses = is_lost.then(lost).into_iter();
        let outcome =
            execute(&mut Script::new(&[]), Role::Writer, prewrite, |command, _| match command {
                Command::Prewrite(_) => losses.next().unwrap_or_else(|| {
                    let errors = locked(lock("k", "p", 5, ALIVE_MS)).into_iter().collect();
                    answered(Answer::Prewrite(PrewriteResponse { errors, ..Default::default() }))
                }),
                _ => unsent(),
            });
        let error = outcome.unwrap_err();
        assert_eq!(matches!(error, Error::Undetermined(_)), is_lost, "{error}");
    }
}

/// Once all keys of an async commit are prewritten, other clients take it for committed.
#[test]
fn prewrites_are_not_completed_while_a_lock_is_still_being_resolved() {
    let mut script = Script::new(&["m"]);
    let mutations = ["a", "x"].map(|key| Mutation { key: key.into(), ..Mutation::default() });
    let prewrite = Command::Prewrite(PrewriteRequest {
        mutations: mutations.to_vec(),
        use_async_commit: true,
        ..PrewriteRequest::default()
    });
    let mut prewrites = 0;
    let outcome = execute(&mut script, Role::Writer, prewrite, |command, _| match command {
        Command::Prewrite(request) => {
            prewrites += 1;
            let key = str::from_utf8(&request.mutations[0].key).expect("a letter");
            let first_error =
                locked(lock(key, key, prewrites, ALIVE_MS)).filter(|_| prewrites <= 2);
            let errors = first_error.into_iter().collect();
            answered(Answer::Prewrite(PrewriteResponse { errors, ..PrewriteResponse::default() }))
        }
        Command::CheckTxnStatus(request) if request.lock_ts == 1 => {
            answered(Answer::CheckTxnStatus(committed(7)))
        }
        Command::ResolveLock { .. } => answered(Answer::ResolveLock(Default::default())),
        _ => unsent(),
    });
    assert!(outcome.unwrap_err().is_retryable());
    assert_eq!(prewrites, 2, "the failed transaction holds no lock");
}
