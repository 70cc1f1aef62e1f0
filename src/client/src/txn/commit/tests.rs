//! Commits with prepared answers: which commit mode is used, and the outcome when responses are
//! lost.

use bytes::Bytes;
use proto::codec::encode;
use proto::errorpb;
use proto::kvrpcpb::{
    CheckTxnStatusResponse, CommitResponse, CommitTsExpired, KeyError, Mutation, Op, ReadRange,
    TxnNotFound, WriteConflict,
};

use super::plan::ASYNC_KEYS_MAX;
use super::*;
use crate::core::Attempt;
use crate::test_script::{Script, answered, lock, locked, lost, region, unsent};

pub(super) const START: u64 = 900 << 18;

pub(super) fn plan(keys: &[&str]) -> Plan {
    let mutation = |key: &&str| Mutation {
        op: Op::Put as i32,
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: "v".into(),
        ..Mutation::default()
    };
    let mutations = Vec::from_iter(keys.iter().map(mutation));
    let plan = Plan::new(START, Instant(0), mutations[0].key.clone(), mutations);
    Plan { async_commit: false, one_pc: false, ..plan }
}

pub(super) fn commit(
    script: &mut Script,
    plan: Plan,
    mut answer: impl FnMut(&Command, &mut u64) -> Attempt,
) -> CommitOutcome {
    let client = script.client.clone();
    let committing = super::commit(&client, plan, client.deadline());
    script.run(committing, |command, timestamp| match command {
        Command::TxnHeartBeat(_) => answered(Answer::TxnHeartBeat(Default::default())),
        _ => answer(command, timestamp),
    })
}

pub(super) fn prewritten(min_commit_ts: u64, one_pc_commit_ts: u64) -> Answer {
    Answer::Prewrite(PrewriteResponse { min_commit_ts, one_pc_commit_ts, ..Default::default() })
}

fn committed() -> Answer {
    Answer::Commit(CommitResponse::default())
}

pub(super) fn refused(error: KeyError) -> Answer {
    Answer::Prewrite(PrewriteResponse { errors: vec![error], ..Default::default() })
}

pub(super) fn conflict() -> KeyError {
    let conflict = WriteConflict { conflict_commit_ts: START + 5, ..Default::default() };
    KeyError { conflict: Some(conflict), ..KeyError::default() }
}

#[test]
fn two_phase_commit_waits_for_the_primary_only() {
    let mut script = Script::new(&["m"]);
    let outcome = commit(&mut script, plan(&["k", "a", "x"]), |command, _| {
        answered(match command {
            Command::Prewrite(_) => prewritten(0, 0),
            Command::Commit(_) => committed(),
            other => panic!("unexpected {other:?}"),
        })
    });
    let commit_ts = outcome.result.unwrap();
    assert_eq!(commit_ts, script.timestamp);
    assert_eq!(script.commands.len(), 3, "one prewrite for each region, one commit");
    for command in &script.commands[..2] {
        let Command::Prewrite(r) = command else { panic!("prewrites come first") };
        assert!(!r.try_one_pc && !r.use_async_commit && r.secondaries.is_empty());
        assert_eq!((r.start_version, r.min_commit_ts), (START, START + 1));
    }
    let Command::Commit(primary) = &script.commands[2] else { panic!("the commit of the primary") };
    assert_eq!((primary.keys.clone(), primary.commit_version), (vec!["k".into()], commit_ts));
    let rest = Command::commit(vec!["a".into(), "x".into()], START, commit_ts);
    assert_eq!(outcome.cleanup, Some(rest));
}

#[test]
fn a_commit_lies_above_the_record_that_it_follows() {
    let mut follows = 0;
    let outcome = commit(&mut Script::new(&[]), plan(&["a"]), |command, timestamp| {
        let Command::Prewrite(_) = command else { return answered(committed()) };
        // A commit in one phase has taken the timestamp that the scheduler gives out next.
        follows = *timestamp + 1;
        answered(Answer::Prewrite(PrewriteResponse { follows, ..Default::default() }))
    });
    assert_eq!(outcome.result.unwrap(), follows + 1);
}

#[test]
fn a_check_without_a_lock_rules_out_an_async_commit() {
    let mut plan = Plan { async_commit: true, ..plan(&["a", "x"]) };
    plan.mutations[1].op = Op::CheckNotExists as i32;
    let outcome = commit(&mut Script::new(&["m"]), plan, |command, _| match command {
        Command::Prewrite(r) => {
            assert!(!r.use_async_commit);
            answered(prewritten(0, 0))
        }
        _ => answered(committed()),
    });
    assert!(outcome.result.is_ok());
}

#[test]
fn the_primary_is_prewritten_first() {
    for primary in ["a", "k", "x"] {
        let mut script = Script::new(&["c", "m"]);
        let plan = Plan { primary: primary.into(), ..plan(&["a", "k", "x"]) };
        commit(&mut script, plan, |command, _| match command {
            Command::Prewrite(_) => answered(prewritten(0, 0)),
            _ => answered(committed()),
        });
        assert_eq!(script.commands[0].keys(), [primary]);
    }
}

#[test]
fn a_transaction_in_one_region_commits_in_one_phase() {
    let mut script = Script::new(&["m"]);
    let one_pc = |keys: &[&str]| Plan { one_pc: true, ..plan(keys) };
    let outcome = commit(&mut script, one_pc(&["a", "b"]), |command, timestamp| {
        let Command::Prewrite(r) = command else { panic!("one message is enough") };
        assert!(r.try_one_pc && r.min_commit_ts == *timestamp + 1, "above all earlier timestamps");
        answered(prewritten(0, r.min_commit_ts))
    });
    assert_eq!((outcome.result, outcome.cleanup), (Ok(script.timestamp + 1), None));
    let outcome = commit(&mut script, one_pc(&["a", "x"]), |command, _| {
        answered(match command {
            Command::Prewrite(r) => {
                assert!(!r.try_one_pc, "two regions do not commit in one phase");
                prewritten(0, 0)
            }
            _ => committed(),
        })
    });
    assert!(outcome.result.is_ok());
}

#[test]
fn an_async_commit_uses_the_largest_min_commit_ts() {
    let mut script = Script::new(&["m"]);
    let plan = Plan { async_commit: true, ..plan(&["k", "a", "x"]) };
    let outcome = commit(&mut script, plan, |command, timestamp| {
        let Command::Prewrite(r) = command else { panic!("only prewrites are awaited") };
        assert!(r.use_async_commit);
        let has_primary = r.mutations.iter().any(|m| m.key == "k");
        let expected: &[&str] = if has_primary { &["a", "x"] } else { &[] };
        assert_eq!(r.secondaries, expected);
        answered(prewritten(*timestamp + if has_primary { 5 } else { 9 }, 0))
    });
    let commit_ts = script.timestamp + 9;
    assert_eq!(outcome.result, Ok(commit_ts));
    let all = Command::commit(vec!["k".into(), "a".into(), "x".into()], START, commit_ts);
    assert_eq!(outcome.cleanup, Some(all));
}

#[test]
fn two_phase_commit_is_used_if_a_store_refuses_async_commit() {
    let mut script = Script::new(&["m"]);
    let plan = Plan { async_commit: true, ..plan(&["k", "x"]) };
    let outcome = commit(&mut script, plan, |command, _| {
        answered(match command {
            Command::Prewrite(r) => prewritten(if r.mutations[0].key == "x" { 0 } else { 7 }, 0),
            _ => committed(),
        })
    });
    assert_eq!(outcome.result, Ok(script.timestamp));
}

#[test]
fn a_transaction_with_many_keys_does_not_use_async_commit() {
    let keys: Vec<String> = (0..=ASYNC_KEYS_MAX).map(|n| format!("k{n:04}")).collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    let plan = Plan { async_commit: true, ..plan(&keys) };
    let mut script = Script::new(&[]);
    let outcome = commit(&mut script, plan, |command, _| match command {
        Command::Prewrite(r) => {
            assert!(!r.use_async_commit);
            answered(prewritten(0, 0))
        }
        _ => answered(committed()),
    });
    assert!(outcome.result.is_ok());
}

#[test]
fn a_conflict_rolls_all_keys_back() {
    let mut script = Script::new(&["m"]);
    let outcome = commit(&mut script, plan(&["k", "x"]), |command, _| match command {
        Command::Prewrite(r) if r.mutations[0].key == "x" => answered(refused(conflict())),
        Command::Prewrite(_) => answered(prewritten(0, 0)),
        other => panic!("unexpected {other:?}"),
    });
    assert!(matches!(outcome.result, Err(Error::Conflict(_))));
    assert_eq!(outcome.cleanup, Some(Command::rollback(vec!["k".into(), "x".into()], START)));
    let mut script = Script::new(&[]);
    let outcome = commit(&mut script, plan(&["k"]), |_, _| answered(refused(conflict())));
    assert_eq!(outcome.cleanup, None, "no lock was written");
}

#[test]
fn a_commit_without_a_response_is_undetermined() {
    let mut script = Script::new(&[]);
    let outcome = commit(&mut script, plan(&["k"]), |command, _| match command {
        Command::Prewrite(_) => answered(prewritten(0, 0)),
        _ => lost(),
    });
    assert!(matches!(outcome.result, Err(Error::Undetermined(_))));
    assert_eq!(outcome.cleanup, None, "a possible commit is not rolled back");
}

#[test]
fn a_prewrite_without_a_response_is_undetermined_only_if_it_can_commit() {
    for (async_commit, one_pc) in [(false, false), (true, false), (false, true)] {
        let mut script = Script::new(&[]);
        let plan = Plan { async_commit, one_pc, ..plan(&["k"]) };
        let outcome = commit(&mut script, plan, |_, _| lost());
        let error = outcome.result.unwrap_err();
        if async_commit || one_pc {
            assert!(matches!(error, Error::Undetermined(_)), "{error}");
            assert_eq!(outcome.cleanup, None);
        } else {
            assert!(error.is_retryable(), "{error}");
            assert_eq!(outcome.cleanup, Some(Command::rollback(vec!["k".into()], START)));
        }
    }
}

#[test]
fn a_transaction_below_the_safe_point_is_undetermined_only_after_a_lost_commit() {
    let too_old = || KeyError {
        abort: "transaction 5 began at or below the safe point 9".to_owned(),
        abort_cause: errorpb::Cause::BelowSafePoint.into(),
        ..KeyError::default()
    };
    for is_lost in [false, true] {
        let mut losses = is_lost.then(lost).into_iter();
        let outcome = commit(&mut Script::new(&[]), plan(&["k"]), |command, _| match command {
            Command::Prewrite(_) => answered(prewritten(0, 0)),
            _ => losses.next().unwrap_or_else(|| {
                let error = Some(too_old());
                answered(Answer::Commit(CommitResponse { error, ..Default::default() }))
            }),
        });
        match outcome.result.unwrap_err() {
            Error::Undetermined(_) if is_lost => assert_eq!(outcome.cleanup, None),
            Error::TooOld(_) if !is_lost => {}
            other => panic!("lost: {is_lost}, {other}"),
        }
    }
}

#[test]
fn a_conflict_in_another_region_decides_a_lost_async_prewrite() {
    let plan = Plan { async_commit: true, ..plan(&["k", "x"]) };
    // The part of `k` has ended with an unknown outcome before that of `x` is answered.
    let mut at_k = [lost(), Attempt::Refused("no".to_owned())].into_iter();
    let outcome = commit(&mut Script::new(&["m"]), plan, |command, _| match command {
        Command::Prewrite(r) if r.mutations[0].key == "k" => at_k.next().unwrap(),
        _ if at_k.len() > 0 => unsent(),
        _ => answered(refused(conflict())),
    });
    assert!(matches!(outcome.result, Err(Error::Conflict(_))), "{:?}", outcome.result);
    assert!(matches!(outcome.cleanup, Some(Command::BatchRollback(_))));
}

#[test]
fn a_lock_after_a_lost_one_phase_commit_is_undetermined() {
    // The first attempt may still arrive after the lock is removed, and commit.
    let mut script = Script::new(&[]);
    let plan = Plan { one_pc: true, ..plan(&["k"]) };
    let live = lock("k", "p", 5, 1 << 40);
    let mut losses = [lost()].into_iter();
    let outcome = commit(&mut script, plan, |command, _| match command {
        Command::Prewrite(_) => {
            losses.next().unwrap_or_else(|| answered(refused(locked(live.clone()).unwrap())))
        }
        Command::CheckTxnStatus(_) => {
            let lock_ttl = live.lock_ttl;
            let lock_info = Some(live.clone());
            answered(Answer::CheckTxnStatus(CheckTxnStatusResponse {
                lock_ttl,
                lock_info,
                ..Default::default()
            }))
        }
        other => panic!("unexpected {other:?}"),
    });
    assert!(matches!(outcome.result, Err(Error::Undetermined(_))));
}

#[test]
fn a_pushed_primary_is_committed_at_a_later_timestamp() {
    let mut script = Script::new(&[]);
    let mut refusals = 0;
    let outcome = commit(&mut script, plan(&["k"]), |command, timestamp| match command {
        Command::Commit(r) if refusals < 3 => {
            refusals += 1;
            // A reader has pushed the `min_commit_ts` of the primary.
            *timestamp += 100;
            let expired = CommitTsExpired {
                attempted_commit_ts: r.commit_version,
                min_commit_ts: *timestamp,
                ..Default::default()
            };
            let error = Some(KeyError { commit_ts_expired: Some(expired), ..Default::default() });
            answered(Answer::Commit(CommitResponse { error, ..Default::default() }))
        }
        Command::Commit(_) => answered(committed()),
        _ => answered(prewritten(0, 0)),
    });
    assert_eq!(outcome.result, Ok(script.timestamp));
    assert_eq!(script.commands.len(), 5);
}

#[test]
fn a_primary_that_another_client_rolled_back_is_a_definite_failure() {
    let mut script = Script::new(&[]);
    let outcome = commit(&mut script, plan(&["k", "l"]), |command, _| match command {
        Command::Commit(_) => {
            let txn_not_found = Some(TxnNotFound::default());
            let error = Some(KeyError { txn_not_found, ..KeyError::default() });
            answered(Answer::Commit(CommitResponse { error, ..Default::default() }))
        }
        _ => answered(prewritten(0, 0)),
    });
    let error = outcome.result.unwrap_err();
    assert!(matches!(error, Error::RolledBack(_)) && error.is_conflict(), "{error}");
    assert!(error.to_string().contains("primary key \"k\" expired"), "{error}");
    assert!(matches!(outcome.cleanup, Some(Command::BatchRollback(_))));
}

#[test]
fn megabytes_in_one_region_commit_in_one_phase() {
    for (keys, mib_each, prewrites) in [(["a", "b"], 2, 1), (["a", "x"], 2, 2), (["a", "b"], 4, 2)]
    {
        let mut script = Script::new(&["m"]);
        let mut plan = Plan { one_pc: true, ..plan(&keys) };
        plan.mutations.iter_mut().for_each(|own| own.value = vec![0; mib_each << 20].into());
        let mut tries_one_pc = Vec::new();
        let outcome = commit(&mut script, plan, |command, _| {
            let Command::Prewrite(r) = command else { return answered(committed()) };
            tries_one_pc.push(r.try_one_pc);
            answered(prewritten(0, if r.try_one_pc { r.min_commit_ts } else { 0 }))
        });
        assert!(outcome.result.is_ok());
        assert_eq!(tries_one_pc, vec![prewrites == 1; prewrites], "{keys:?} of {mib_each} MiB");
    }
}

#[test]
fn a_transaction_with_only_existence_checks_commits_nothing() {
    let mut script = Script::new(&[]);
    let mut plan = Plan { async_commit: true, one_pc: true, ..plan(&["k"]) };
    plan.mutations[0].op = Op::CheckNotExists as i32;
    let outcome = commit(&mut script, plan, |command, _| {
        assert!(matches!(command, Command::Prewrite(r) if !r.try_one_pc));
        answered(prewritten(0, 0))
    });
    assert_eq!((outcome.result, script.commands.len()), (Ok(START), 1));
}

/// Runs a one-phase commit whose response is lost, after which the region splits. `then` answers
/// the parts.
fn lost_and_split(mut then: impl FnMut(&Command) -> Attempt) -> CommitOutcome {
    let plan = Plan { one_pc: true, ..plan(&["k", "x"]) };
    let current_regions =
        vec![region(1, Bytes::new(), encode(b"m"), 2), region(2, encode(b"m"), Bytes::new(), 2)];
    let epoch_not_match = Some(errorpb::EpochNotMatch { current_regions });
    let split = Box::new(errorpb::Error { epoch_not_match, ..Default::default() });
    let mut attempts = [lost(), Attempt::RegionError(split)].into_iter();
    commit(&mut Script::new(&[]), plan, |command, _| match command {
        Command::Prewrite(r) if r.try_one_pc => attempts.next().unwrap(),
        part => then(part),
    })
}

#[test]
fn a_lost_one_phase_commit_is_detected_after_a_split() {
    let committed_at = START + 77;
    let outcome = lost_and_split(|_| answered(prewritten(committed_at, 0)));
    assert_eq!((outcome.result, outcome.cleanup), (Ok(committed_at), None));
}

#[test]
fn a_lost_one_phase_commit_is_undetermined_if_a_part_gets_no_response() {
    // The parts cannot commit, but the lost request may have.
    for failure in [lost(), unsent(), Attempt::Refused("no".to_owned())] {
        let outcome = lost_and_split(|command| match command {
            Command::Prewrite(r) if r.mutations[0].key == "k" => {
                answered(prewritten(START + 77, 0))
            }
            _ => failure.clone(),
        });
        assert!(matches!(outcome.result, Err(Error::Undetermined(_))), "{:?}", outcome.result);
        assert_eq!(outcome.cleanup, None, "a possible commit is not rolled back");
    }
}

#[test]
fn a_large_prewrite_locks_nothing_until_it_has_its_primary() {
    let keys = Vec::from_iter((10..40).map(|number| number.to_string()));
    let keys = Vec::from_iter(keys.iter().map(String::as_str));
    let prewritten_keys = |first_answer: Answer| {
        let mut script = Script::new(&keys);
        let mut answers = [first_answer].into_iter();
        let outcome = commit(&mut script, plan(&keys), |command, _| match command {
            Command::Prewrite(_) => answered(answers.next().unwrap_or(prewritten(0, 0))),
            _ => answered(committed()),
        });
        let prewrites = script.commands.iter().filter(|it| matches!(it, Command::Prewrite(_)));
        (prewrites.flat_map(Command::keys).count(), outcome)
    };
    let (count, outcome) = prewritten_keys(refused(conflict()));
    assert_eq!(outcome.result.unwrap_err().class(), Class::Conflict);
    assert_eq!((count, outcome.cleanup), (1, None));

    let (count, outcome) = prewritten_keys(prewritten(0, 0));
    assert_eq!((count, outcome.result.is_ok()), (keys.len(), true));
}

#[test]
fn a_large_prewrite_that_has_waited_in_vain_rolls_back_only_what_it_may_have_locked() {
    let keys = Vec::from_iter((10..40).map(|number| number.to_string()));
    let keys = Vec::from_iter(keys.iter().map(String::as_str));
    let rival = locked(lock("10", "10", START - 1, 0)).unwrap();
    let mut answers = [refused(rival), refused(conflict())].into_iter();
    let locks = PessimisticLocks { keys: ["25".into()].into(), for_update_ts: START };
    let plan = Plan { pessimistic: Some(locks), ..plan(&keys) };
    let outcome = commit(&mut Script::new(&keys), plan, |command, _| {
        answered(match command {
            Command::Prewrite(_) => answers.next().unwrap(),
            Command::CheckTxnStatus(_) => Answer::CheckTxnStatus(CheckTxnStatusResponse {
                commit_version: START + 5,
                ..Default::default()
            }),
            _ => Answer::ResolveLock(Default::default()),
        })
    });
    assert_eq!(outcome.result.unwrap_err().class(), Class::Conflict);
    assert_eq!(outcome.cleanup, Some(Command::rollback(vec!["10".into(), "25".into()], START)));
}

#[test]
fn a_slow_commit_keeps_its_primary_alive() {
    let mut script = Script::new(&[]);
    let client = script.client.clone();
    let outcome = commit(&mut script, plan(&["k"]), |command, _| match command {
        Command::Prewrite(_) => answered(prewritten(0, 0)),
        _ if client.now().since(Instant(0)) < client.settings.commit_lock_ttl => unsent(),
        _ => answered(committed()),
    });
    assert!(outcome.result.is_ok());
    let heartbeats = script.commands.iter().filter(|it| matches!(it, Command::TxnHeartBeat(_)));
    assert_eq!(heartbeats.flat_map(Command::keys).collect::<Vec<_>>(), ["k"]);
}

#[test]
fn a_commit_that_waits_for_a_lock_is_not_cut_off_by_its_deadline() {
    let mut script = Script::new(&[]);
    let client = script.client.clone();
    let last_second = client.now() + (client.settings.budget - std::time::Duration::from_secs(1));
    let live = lock("k", "p", 5, 1 << 40);
    let plan = Plan { one_pc: true, ..plan(&["k"]) };
    let outcome = commit(&mut script, plan, |command, _| match command {
        // The store needs a second for its answer.
        Command::Prewrite(_) if client.now() > last_second => lost(),
        Command::Prewrite(_) => answered(refused(locked(live.clone()).unwrap())),
        _ => answered(Answer::CheckTxnStatus(CheckTxnStatusResponse {
            lock_info: Some(live.clone()),
            ..Default::default()
        })),
    });
    assert!(matches!(outcome.result, Err(Error::Locked { .. })), "{:?}", outcome.result);
}

#[test]
fn a_store_of_the_previous_release_gets_no_lower_bound_with_reads() {
    for (lower_bound, tries_one_pc) in [(Some(START), true), (None, false)] {
        let reads = vec![ReadRange { start_key: "a".into(), end_key: "b".into(), after: START }];
        let mut plan = Plan { reads, lower_bound, one_pc: true, ..plan(&["k"]) };
        plan.mutations[0].guard = Some(Default::default());
        let mut script = Script::new(&[]);
        let client = script.client.clone();
        script.run(client.timestamp(), |_, _| unsent()).unwrap();
        commit(&mut script, plan, |_, _| answered(refused(conflict())));
        let [Command::Prewrite(sent)] = &script.commands[..] else { panic!("one prewrite") };
        assert_eq!((sent.try_one_pc, sent.min_commit_ts), (tries_one_pc, 0));
    }
}
