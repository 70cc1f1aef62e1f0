//! Commits with prepared answers that meet the locks of other commits, or outlast their caller.

use std::time::Duration;

use proto::errorpb;
use proto::kvrpcpb::{CheckTxnStatusResponse, Guard, LockInfo};

use super::tests::{START, commit, conflict, plan, prewritten, refused};
use super::*;
use crate::core::{Attempt, Settings};
use crate::test_script::{Script, answered, lock, locked, lost};

/// An async commit of blind writes. The first key is the primary.
fn blind(keys: &[&str]) -> Plan {
    let mut plan = Plan { async_commit: true, one_pc: true, ..plan(keys) };
    plan.mutations.iter_mut().for_each(|mutation| mutation.guard = Some(Guard::default()));
    plan.mutations.sort_by(|one, other| one.key.cmp(&other.key));
    plan
}

fn live_lock(key: &str) -> LockInfo {
    lock(key, key, START - 1, 1 << 30)
}

/// The answer of stores in which `blocking` says for each prewrite which lock it meets.
fn answer(
    command: &Command,
    blocking: impl FnOnce(&PrewriteRequest) -> Option<LockInfo>,
) -> Attempt {
    answered(match command {
        Command::Prewrite(request) => match blocking(request).and_then(locked) {
            Some(error) => refused(error),
            None => prewritten(START + 1, 0),
        },
        Command::CheckTxnStatus(_) => {
            let lock_info = Some(live_lock("p"));
            Answer::CheckTxnStatus(CheckTxnStatusResponse { lock_info, ..Default::default() })
        }
        other => panic!("unexpected {other:?}"),
    })
}

fn has(request: &PrewriteRequest, key: &str) -> bool {
    request.mutations.iter().any(|mutation| mutation.key == key)
}

/// The keys of the prewrites that may wait at their stores.
fn waiting_parts(script: &Script) -> Vec<String> {
    let keys = |command: &Command| match command {
        Command::Prewrite(request) if request.wait_timeout > 0 => {
            Some(command.keys().iter().map(|key| key.escape_ascii().to_string()).collect())
        }
        _ => None,
    };
    script.commands.iter().filter_map(keys).collect()
}

/// Three regions, and a client that has met a lock of `key`.
fn contended_at(key: &str) -> Script {
    let script = Script::new(&["g", "t"]);
    script.client.with_core(|core| core.contended.note(key.as_bytes(), Instant(0)));
    script
}

#[test]
fn a_commit_that_holds_only_lower_keys_goes_on_in_the_queue() {
    let mut script = Script::new(&["g", "t"]);
    let outcome = commit(&mut script, blind(&["x", "a"]), |command, _| {
        answer(command, |part| (has(part, "x") && part.wait_timeout == 0).then(|| live_lock("x")))
    });
    assert!(outcome.result.is_ok(), "{outcome:?}");
    assert_eq!(waiting_parts(&script), ["x"]);
    assert_eq!(script.elapsed(), Duration::ZERO);
}

#[test]
fn a_commit_that_holds_a_higher_key_fails_soon_and_then_keeps_the_order() {
    let mut script = Script::new(&["g", "t"]);
    let stores = |command: &Command, _: &mut u64| {
        answer(command, |part| (has(part, "a") && part.wait_timeout == 0).then(|| live_lock("a")))
    };
    let outcome = commit(&mut script, blind(&["x", "a", "k"]), stores);
    assert!(outcome.result.unwrap_err().is_conflict() && outcome.cleanup.is_some());
    assert!(waiting_parts(&script).is_empty() && script.elapsed() < Duration::from_millis(500));

    assert!(commit(&mut script, blind(&["x", "a", "k"]), stores).result.is_ok());
    assert_eq!(waiting_parts(&script), ["a", "k", "x"]);
}

#[test]
fn keys_that_are_never_free_at_once_are_locked_one_after_the_other() {
    let mut script = contended_at("b");
    let outcome = commit(&mut script, blind(&["a", "b", "c"]), |command, _| {
        answer(command, |part| (has(part, "b") && has(part, "c")).then(|| live_lock("b")))
    });
    assert!(outcome.result.is_ok(), "{outcome:?}");
    assert_eq!(waiting_parts(&script), ["abc", "ab", "c"]);
}

#[test]
fn a_commit_stays_in_a_queue_that_moves_and_leaves_one_that_stands() {
    for (duration_to_last_update_ms, succeeds) in [(5, true), (0, false)] {
        let mut script = contended_at("x");
        let mut waits = 0..100;
        let outcome = commit(&mut script, blind(&["a", "x"]), |command, _| {
            let lock = LockInfo { duration_to_last_update_ms, ..live_lock("x") };
            answer(command, |part| (has(part, "x") && waits.next().is_some()).then_some(lock))
        });
        assert_eq!(outcome.result.is_ok(), succeeds, "{outcome:?}");
    }
}

#[test]
fn a_commit_that_has_only_waited_has_nothing_to_roll_back() {
    let outcome = commit(&mut contended_at("a"), blind(&["x", "a"]), |command, _| {
        answer(command, |_| Some(live_lock("a")))
    });
    assert!(matches!(outcome.result, Err(Error::Locked { .. })), "{outcome:?}");
    assert_eq!(outcome.cleanup, None);
}

/// Only an outcome with a rollback makes a request look for another copy of itself.
#[test]
fn a_conflict_below_the_primary_is_not_taken_for_its_answer() {
    let mut script = contended_at("a");
    let outcome = commit(&mut script, blind(&["x", "a"]), |_, _| answered(refused(conflict())));
    assert_eq!(script.commands.len(), 1);
    assert!(outcome.result.is_err() && outcome.cleanup.is_some(), "{outcome:?}");
}

const PATIENCE: Duration = Duration::from_millis(300);

fn impatient() -> Script {
    let mut script = Script::new(&[]);
    let patience = Some(PATIENCE);
    script.client = script.client.with_settings(Settings { patience, ..Settings::default() });
    script
}

fn busy() -> Attempt {
    let server_is_busy = Some(errorpb::ServerIsBusy::default());
    let message = "too much to do".to_owned();
    Attempt::RegionError(Box::new(errorpb::Error { message, server_is_busy, ..Default::default() }))
}

#[test]
fn a_refused_commit_ends_with_the_patience_of_its_caller_and_names_the_cause() {
    let mut script = impatient();
    let error = commit(&mut script, blind(&["a"]), |_, _| busy()).result.unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("too much to do"), "{error}");
    assert_eq!(script.elapsed(), PATIENCE);
}

#[test]
fn a_commit_that_may_have_arrived_is_finished_after_its_caller_has_left() {
    let mut script = impatient();
    let client = script.client.clone();
    let outcome = commit(&mut script, blind(&["a"]), |_, _| match client.now().since(Instant(0)) {
        Duration::ZERO => lost(),
        elapsed if elapsed < 3 * PATIENCE => busy(),
        _ => answered(prewritten(0, START + 1)),
    });
    assert_eq!(outcome.result, Ok(START + 1));
}
