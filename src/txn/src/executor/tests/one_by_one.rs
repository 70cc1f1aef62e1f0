//! Tests of single behaviours.

use engine::KeyRange;

use super::*;
use crate::command::{DeleteRange, Prewrite};
use crate::executor::waiting::WAIT_MAX;
use crate::tests::{prewrite, put};

#[test]
fn the_reply_follows_the_application() {
    let mut lab = Lab::new();
    let callback = lab.submit(lock(1, "a", 0));
    let run = lab.due.pop_front().unwrap();
    lab.carry_out(run);
    assert!(matches!(lab.due[0], Effect::Write { .. }));
    assert_eq!(lab.answer(callback), None);
    lab.settle();
    assert_eq!(lab.reply(callback), Some(locked()));
    assert!(lab.executor.is_empty());
}

#[test]
fn commands_of_one_key_run_one_after_the_other_and_of_others_at_once() {
    let mut lab = Lab::new();
    lab.submit(lock(1, "a", 0));
    lab.submit(release(1, "a"));
    lab.submit(lock(2, "b", 0));
    assert_eq!(lab.due.len(), 2, "the second one waits for the first");
    lab.settle();
    assert_eq!(lab.answers.len(), 3);
    assert_eq!(lab.locks, BTreeMap::from([(key("b"), ts(2))]));
    assert!(lab.executor.is_empty());
}

#[test]
fn a_released_lock_wakes_the_oldest_and_the_others_wait_for_it() {
    let mut lab = Lab::new();
    lab.run(lock(1, "a", 0));
    let [young, old] = [30, 20].map(|start_ts| lab.submit(lock(start_ts, "a", 1_000)));
    lab.settle();
    assert_eq!(lab.executor.waiting_len(), 2);
    let holders = |lab: &Lab| lab.detected.iter().map(|wait| wait.holder).collect::<Vec<_>>();
    assert_eq!(holders(&lab), vec![ts(1), ts(1)]);
    lab.run(release(1, "a"));
    assert_eq!(lab.reply(old), Some(locked()));
    assert_eq!(lab.answer(young), None);
    assert_eq!(holders(&lab), vec![ts(20)]);
    lab.run(release(20, "a"));
    assert_eq!(lab.reply(young), Some(locked()));
    assert!(lab.executor.is_empty() && lab.detected.is_empty());
}

#[test]
fn a_woken_command_that_fails_wakes_the_next() {
    let mut lab = Lab::new();
    lab.run(lock(1, "a", 0));
    let [first, second] = [10, 20].map(|start_ts| lab.submit(lock(start_ts, "a", 1_000)));
    lab.settle();
    lab.submit(release(1, "a"));
    while lab.answer(first).is_none() {
        let effect = lab.due.pop_front().unwrap();
        match effect {
            Effect::Run { id, command, .. } if command.start_ts() == ts(10) => {
                let effects = lab.executor.on_failed(id, "not here");
                lab.take(effects);
            }
            effect => lab.carry_out(effect),
        }
    }
    assert_eq!(lab.answer(first), Some(&CommandResult::StoreError("not here")));
    lab.settle();
    assert_eq!(lab.reply(second), Some(locked()));
}

#[test]
fn a_woken_command_that_waits_at_another_key_wakes_the_next() {
    let mut lab = Lab::new();
    for command in [lock(1, "a", 0), lock(2, "b", 0)] {
        lab.run(command);
    }
    let [both, one] = [lock(10, "ab", 1_000), lock(20, "a", 1_000)].map(|lock| lab.submit(lock));
    lab.settle();
    lab.run(release(1, "a"));
    assert_eq!(lab.answer(both), None, "it waits for b now");
    assert_eq!(lab.reply(one), Some(locked()), "a is free");
    for command in [release(20, "a"), release(2, "b")] {
        lab.run(command);
    }
    assert_eq!(lab.reply(both), Some(locked()));
    assert!(lab.executor.is_empty() && lab.detected.is_empty());
}

#[test]
fn a_woken_command_waits_again_if_an_earlier_one_took_the_lock() {
    let mut lab = Lab::new();
    lab.run(lock(1, "a", 0));
    let woken = lab.run(lock(10, "a", 1_000));
    lab.submit(release(1, "a"));
    let earlier = lab.run(lock(50, "a", 0));
    assert_eq!(lab.reply(earlier), Some(locked()));
    assert_eq!(lab.answer(woken), None);
    assert_eq!(lab.detected[0].holder, ts(50));
    lab.run(release(50, "a"));
    assert_eq!(lab.reply(woken), Some(locked()));
}

#[test]
fn a_request_of_the_transaction_that_took_the_lock_does_not_wait_for_itself() {
    let mut lab = Lab::new();
    lab.run(lock(1, "a", 0));
    let twice = [lab.submit(lock(10, "a", 1_000)), lab.submit(lock(10, "a", 1_000))];
    lab.settle();
    lab.run(release(1, "a"));
    assert_eq!(twice.map(|callback| lab.reply(callback)), [Some(locked()), Some(locked())]);
    assert!(lab.executor.is_empty() && lab.detected.is_empty());
}

#[test]
fn a_wait_ends_at_its_deadline_which_waking_does_not_move() {
    let mut lab = Lab::new();
    lab.run(lock(1, "a", 0));
    let waits = lab.run(lock(10, "a", 60_000));
    assert_eq!(lab.executor.next_deadline(), Some(WAIT_MAX), "clients do not wait longer");
    lab.pass(1_000);
    lab.submit(release(1, "a"));
    lab.run(lock(2, "a", 0));
    assert_eq!(lab.executor.next_deadline(), Some(WAIT_MAX), "it waits again, until then");
    lab.pass(499);
    assert_eq!(lab.answer(waits), None);
    lab.pass(1);
    let Some(Reply::PessimisticLock(Err(errors))) = lab.reply(waits) else { panic!("no error") };
    assert!(matches!(errors[..], [KeyError::LockedAnew { since_ms: 500, .. }]), "{errors:?}");
    assert!(lab.executor.is_empty() && lab.detected.is_empty());
}

#[test]
fn a_wait_that_times_out_tells_when_another_waiter_has_got_the_lock() {
    let mut lab = Lab::new();
    lab.run(lock(1, "a", 0));
    let [_, early, late] =
        [(2, 900), (3, 100), (4, 900)].map(|(ts, ms)| lab.submit(lock(ts, "a", ms)));
    lab.settle();
    lab.pass(700);
    assert_eq!(lab.reply(early), Some(locked_reply()));
    lab.run(release(1, "a"));
    lab.pass(200);
    let Some(Reply::PessimisticLock(Err(mut errors))) = lab.reply(late) else { panic!("no error") };
    let lock = crate::wire::key_error(errors.remove(0)).locked.unwrap();
    assert_eq!(lock.duration_to_last_update_ms, 200);
}

#[test]
fn losing_the_leadership_ends_its_waits() {
    let mut lab = Lab::new();
    lab.run(lock(1, "a", 0));
    let waits = lab.run(lock(10, "a", 1_000));
    assert_eq!(lab.executor.waited_leaderships(), vec![lab.leadership]);
    let effects = lab.executor.on_leadership_lost(Leadership { term: 9, ..lab.leadership });
    lab.take(effects);
    assert_eq!(lab.answer(waits), None, "another leadership");
    let effects = lab.executor.on_leadership_lost(lab.leadership);
    lab.take(effects);
    assert_eq!(lab.answer(waits), Some(&CommandResult::Unavailable(Unavailable::LeadershipLost)));
    assert!(lab.executor.is_empty() && lab.detected.is_empty());
}

#[test]
fn a_failed_write_returns_the_error_and_releases_everything() {
    let mut lab = Lab::new();
    let callback = lab.submit(lock(1, "a", 0));
    let run = lab.due.pop_front().unwrap();
    lab.carry_out(run);
    lab.leadership.term += 1;
    lab.settle();
    assert_eq!(lab.answer(callback), Some(&CommandResult::WriteFailed("stale")));
    assert!(lab.executor.is_empty() && lab.locks.is_empty());
}

#[test]
fn a_deadlock_ends_the_wait_unless_it_is_already_over() {
    let mut lab = Lab::new();
    for command in [lock(1, "a", 0), lock(2, "b", 0)] {
        lab.run(command);
    }
    let [one, two] = [lock(1, "b", 1_000), lock(2, "a", 1_000)].map(|command| lab.submit(command));
    lab.settle();
    let mut detector = deadlock::Detector::default();
    let found: Vec<_> =
        lab.detected.clone().iter().filter_map(|wait| detector.detect(wait, lab.now)).collect();
    assert_eq!(found.len(), 1);
    let effects = lab.executor.on_deadlock(&found[0]);
    lab.take(effects);
    assert_eq!((lab.answer(one).is_some(), lab.answer(two).is_some()), (false, true));
    let Some(Reply::PessimisticLock(Err(mut errors))) = lab.reply(two) else { panic!("no error") };
    let chain = crate::wire::key_error(errors.remove(0)).deadlock.unwrap().wait_chain;
    let chain: Vec<_> =
        chain.iter().map(|wait| (wait.txn, wait.wait_for_txn, wait.key[0])).collect();
    assert_eq!(chain, [(1, 2, b'b'), (2, 1, b'a')]);
    let effects = lab.executor.on_deadlock(&found[0]);
    assert_eq!(effects, vec![]);
    lab.run(release(2, "b"));
    assert_eq!(lab.reply(one), Some(locked()));
}

#[test]
fn a_new_leadership_fetches_one_timestamp_for_all_commands() {
    let mut lab = Lab::new();
    let callbacks = [lab.submit(lock(1, "a", 0)), lab.submit(lock(2, "b", 0))];
    for _ in 0..2 {
        let Some(Effect::Run { id, .. }) = lab.due.pop_front() else { panic!() };
        let effects = lab.executor.on_max_ts_unsynced(id, lab.leadership);
        lab.take(effects);
    }
    assert_eq!(lab.due, [Effect::FetchTimestamp(lab.leadership)]);
    lab.settle();
    assert!(
        lab.concurrency.is_max_ts_synced(lab.leadership) && lab.concurrency.max_ts() == ts(1_000)
    );
    assert_eq!(callbacks.map(|callback| lab.reply(callback)), [Some(locked()), Some(locked())]);
}

#[test]
fn without_a_timestamp_the_command_is_refused() {
    let mut lab = Lab::new();
    let callback = lab.submit(lock(1, "a", 0));
    let Some(Effect::Run { id, .. }) = lab.due.pop_front() else { panic!() };
    let effects = lab.executor.on_max_ts_unsynced(id, lab.leadership);
    lab.take(effects);
    let effects = lab.executor.on_timestamp(lab.leadership, None);
    lab.take(effects);
    assert_eq!(lab.answer(callback), Some(&CommandResult::Unavailable(Unavailable::NoTimestamp)));
    assert!(!lab.concurrency.is_max_ts_synced(lab.leadership));
}

#[test]
fn latches_are_released_between_batches() {
    let mut lab = Lab::new();
    let callback = lab.submit(release(1, "a"));
    let other = lab.submit(lock(2, "a", 0));
    let Some(Effect::Run { id, .. }) = lab.due.pop_front() else { panic!() };
    let Outcome::Done(mut done) = Outcome::from(released()) else { panic!() };
    done.next = Next::Continue(release_batch(1, "ab"));
    let effects = lab.executor.on_processed(id, lab.leadership, Outcome::Done(done), lab.now);
    lab.take(effects);
    assert_eq!(lab.answer(callback), None);
    assert_eq!(lab.due.len(), 1, "the other one has its turn first");
    lab.settle();
    assert_eq!(lab.reply(other), Some(locked()));
    assert_eq!(lab.reply(callback), Some(released()));
    assert!(lab.executor.is_empty());
}

#[test]
fn commands_and_waiters_have_separate_limits() {
    let limits = Limits { commands_max: 2, bytes_max: 25, waiters_max: 1 };
    let mut lab = Lab::with(limits);
    lab.run(lock(1, "a", 0));
    let waits = lab.run(lock(10, "a", 1_000));
    let in_vain = lab.run(lock(20, "a", 1_000));
    assert_eq!(lab.reply(in_vain), Some(locked_reply()), "no room to wait");
    let callbacks = ["b", "c", "d"].map(|name| lab.submit(lock(30, name, 0)));
    assert_eq!(
        lab.answer(callbacks[2]),
        Some(&CommandResult::Unavailable(Unavailable::Overloaded))
    );
    lab.settle();
    lab.run(release(1, "a"));
    assert_eq!(lab.reply(waits), Some(locked()));
    let large = lab.executor.submit((), lock(40, "e", 0), 1_000, 100);
    assert!(matches!(large[..], [Effect::Run { .. }]), "one alone may be larger");
    let full = lab.executor.submit((), lock(40, "f", 0), 1, 101);
    let result = CommandResult::Unavailable(Unavailable::Overloaded);
    assert_eq!(full, vec![Effect::Reply { callback: 101, result }]);
}

#[test]
fn memory_locks_exist_until_the_write_is_applied_or_has_failed() {
    for is_applied in [true, false] {
        let mut lab = Lab::new();
        let prewrite =
            Command::Prewrite(Prewrite { try_one_pc: true, ..prewrite(&[("a", put("v"))], 5) });
        lab.submit(prewrite);
        let Some(Effect::Run { id, .. }) = lab.due.pop_front() else { panic!() };
        let lock = Lock::new(LockKind::Put, "a".into(), ts(5), 1);
        lab.concurrency.insert_memory_lock(&key("a"), lock.clone());
        let mut modifies = Modifies::new();
        modifies.put_lock(&key("a"), &lock);
        let outcome = Done::new(modifies, locked()).into();
        let effects = lab.executor.on_processed(id, lab.leadership, outcome, lab.now);
        lab.take(effects);
        assert!(lab.concurrency.memory_lock(&key("a")).is_some(), "not applied yet");
        if !is_applied {
            lab.leadership.term += 1;
        }
        lab.settle();
        assert!(lab.concurrency.has_no_memory_locks() && lab.executor.is_empty());
    }
}

#[test]
fn a_safe_point_is_replicated_even_if_nothing_else_changes() {
    let mut lab = Lab::new();
    lab.submit(release(1, "a"));
    let Some(Effect::Run { id, .. }) = lab.due.pop_front() else { panic!() };
    let Outcome::Done(mut done) = Outcome::from(released()) else { panic!() };
    done.safe_point = ts(7);
    let effects = lab.executor.on_processed(id, lab.leadership, Outcome::Done(done), lab.now);
    assert!(matches!(effects[..], [Effect::Write { safe_point, .. }] if safe_point == ts(7)));
}

/// A commit in the range would otherwise refer to values that are deleted before it is written.
#[test]
fn a_range_is_deleted_between_the_commands_in_it() {
    let mut executor = Executor::<u64, StoreError, ()>::new(Arc::default(), Limits::default());
    let submit = |executor: &mut Executor<u64, StoreError, ()>, command, callback| {
        executor.submit((), command, 1, callback)
    };
    let first = submit(&mut executor, release(1, "a"), 1);
    let [Effect::Run { id: first, .. }] = first[..] else { panic!("{first:?}") };
    let delete = Command::DeleteRange(DeleteRange { range: KeyRange::all() });
    assert_eq!(submit(&mut executor, delete, 2), []);
    assert_eq!(submit(&mut executor, release(2, "b"), 3), []);
    let effects = executor.on_failed(first, "refused");
    let [Effect::Reply { callback: 1, .. }, Effect::Run { id: delete, .. }] = effects[..] else {
        panic!("{effects:?}")
    };
    let effects = executor.on_failed(delete, "refused");
    let [Effect::Reply { callback: 2, .. }, Effect::Run { id: last, .. }] = effects[..] else {
        panic!("{effects:?}")
    };
    executor.on_failed(last, "refused");
    assert!(executor.is_empty());
}

/// Processes the command that `effects` start as one that writes nothing.
fn write_nothing(
    executor: &mut Executor<u64, StoreError, ()>,
    effects: &[TestEffect],
    term: u64,
    next: Next,
) -> Vec<TestEffect> {
    let [Effect::Run { id, .. }] = effects[..] else { panic!("{effects:?}") };
    let leadership = Leadership { region: RegionId::new(1), term, version: 1 };
    let done = Done {
        modifies: Modifies::new(),
        next,
        released: Vec::new(),
        safe_point: TimeStamp::ZERO,
        memory_locks: Vec::new(),
    };
    executor.on_processed(id, leadership, Outcome::Done(done), Duration::ZERO)
}

#[test]
fn a_command_that_writes_nothing_frees_its_latches_and_replies_only_as_the_leader() {
    let mut executor = Executor::<u64, StoreError, ()>::new(Arc::default(), Limits::default());
    let first = executor.submit((), release(1, "a"), 1, 1);
    assert_eq!(executor.submit((), release(2, "a"), 1, 2), []);
    let effects = write_nothing(&mut executor, &first, 5, Next::Reply(released()));
    let [Effect::ReplyIfLeader { leadership, callback: 1, .. }, Effect::Run { .. }] = effects[..]
    else {
        panic!("{effects:?}")
    };
    assert_eq!(leadership.term, 5);
}

#[test]
fn a_later_term_does_not_confirm_a_batch_that_wrote_nothing() {
    let mut executor = Executor::<u64, StoreError, ()>::new(Arc::default(), Limits::default());
    let first = executor.submit((), release(1, "a"), 1, 1);
    let second = write_nothing(&mut executor, &first, 5, Next::Continue(release_batch(1, "b")));
    let effects = write_nothing(&mut executor, &second, 7, Next::Reply(released()));
    let result = CommandResult::Unavailable(Unavailable::LeadershipLost);
    assert_eq!(effects, [Effect::Reply { callback: 1, result }]);
}
