//! The executor without a store: the test executes the effects.
//!
//! Two commands have a simplified meaning here: `PessimisticLock` locks all its keys or waits for
//! the first that is locked; `Commit` releases the locks of its keys.

mod one_by_one;
mod random;

use std::collections::{BTreeMap, VecDeque};

use engine::Op;
use proto::ids::RegionId;

use super::*;
use crate::command::{
    Commit, CommitReply, LockWait, NextBatch, PessimisticLock, PessimisticLockReply, ReleasedLock,
    Report, ResolveLock, ResolveStep, WaitTimeout,
};
use crate::record::{Lock, LockKind};

type StoreError = &'static str;
type TestEffect = Effect<u64, StoreError, ()>;

struct Lab {
    executor: Executor<u64, StoreError, ()>,
    concurrency: Arc<ConcurrencyManager>,
    leadership: Leadership,
    now: Duration,
    /// Applied locks and their holders.
    locks: BTreeMap<Key, TimeStamp>,
    /// Effects that the test must still execute.
    due: VecDeque<TestEffect>,
    /// The results of commands, by callback.
    answers: BTreeMap<u64, CommandResult<StoreError>>,
    /// Waits that were reported as started and not as ended.
    detected: Vec<deadlock::WaitForEdge>,
    callbacks: u64,
    /// Latched keys of commands that are being processed or written.
    latched: BTreeMap<CommandId, Vec<Key>>,
}

fn key(name: &str) -> Key {
    Key::from_user(name.as_bytes())
}

fn ts(ts: u64) -> TimeStamp {
    TimeStamp::new(ts)
}

fn keys(names: &str) -> Vec<Key> {
    names.chars().map(|name| key(&name.to_string())).collect()
}

/// Locks these keys (one letter each) for the transaction `start_ts`. Waits up to `wait_ms`.
fn lock(start_ts: u64, names: &str, wait_ms: u64) -> Command {
    Command::PessimisticLock(PessimisticLock {
        keys: keys(names).into_iter().map(|key| (key, false)).collect(),
        primary: "p".into(),
        start_ts: ts(start_ts),
        ttl_ms: 1,
        for_update_ts: ts(start_ts),
        min_commit_ts: TimeStamp::ZERO,
        wait: Some(WaitTimeout::Millis(wait_ms)),
        report: Report::Nothing,
        lock_only_if_exists: false,
        tag: "".into(),
    })
}

/// Releases the transaction's locks on these keys (one letter each).
fn release(start_ts: u64, names: &str) -> Command {
    let keys = keys(names);
    Command::Commit(Commit { keys, start_ts: ts(start_ts), commit_ts: ts(start_ts + 1) })
}

/// Like [`release`], as the next batch of a command.
fn release_batch(start_ts: u64, names: &str) -> NextBatch {
    let txn_status = BTreeMap::from([(ts(start_ts), ts(start_ts + 1))]);
    NextBatch::ResolveLock(ResolveLock { txn_status, step: ResolveStep::Keys(keys(names)) })
}

fn locked() -> Reply {
    Reply::PessimisticLock(Ok(PessimisticLockReply::Nothing))
}

fn released() -> Reply {
    Reply::Commit(Ok(CommitReply { commit_ts: TimeStamp::ZERO }))
}

/// The reply after a wait has timed out.
fn locked_reply() -> Reply {
    let lock = Box::new(Lock::new(LockKind::Pessimistic, "a".into(), ts(1), 1));
    Reply::PessimisticLock(Err(vec![KeyError::Locked { key: "a".into(), lock }]))
}

impl Lab {
    fn new() -> Lab {
        Lab::with(Limits::default())
    }

    fn with(limits: Limits) -> Lab {
        let concurrency = Arc::new(ConcurrencyManager::new());
        Lab {
            executor: Executor::new(concurrency.clone(), limits),
            concurrency,
            leadership: Leadership { region: RegionId::new(1), term: 1, version: 1 },
            now: Duration::ZERO,
            locks: BTreeMap::new(),
            due: VecDeque::new(),
            answers: BTreeMap::new(),
            detected: Vec::new(),
            callbacks: 0,
            latched: BTreeMap::new(),
        }
    }

    fn submit(&mut self, command: Command) -> u64 {
        self.callbacks += 1;
        let effects = self.executor.submit((), command, 10, self.callbacks);
        self.take(effects);
        self.callbacks
    }

    /// Submits a command and executes all effects.
    fn run(&mut self, command: Command) -> u64 {
        let callback = self.submit(command);
        self.settle();
        callback
    }

    /// Executes all effects successfully.
    fn settle(&mut self) {
        while let Some(effect) = self.due.pop_front() {
            self.carry_out(effect);
        }
    }

    fn carry_out(&mut self, effect: TestEffect) {
        let effects = match effect {
            Effect::Run { id, command, .. } => {
                let outcome = self.process(&command);
                self.executor.on_processed(id, self.leadership, outcome, self.now)
            }
            Effect::Write { id, leadership, modifies, .. } => {
                let result = if leadership == self.leadership { Ok(()) } else { Err("stale") };
                if result.is_ok() {
                    self.apply(&modifies);
                }
                self.executor.on_written(id, result)
            }
            Effect::FetchTimestamp(leadership) => {
                self.executor.on_timestamp(leadership, Some(ts(1_000)))
            }
            Effect::Reply { .. }
            | Effect::ReplyIfLeader { .. }
            | Effect::TickDue
            | Effect::WaitStarted(_)
            | Effect::WaitEnded(_) => unreachable!(),
        };
        self.take(effects);
    }

    fn process(&self, command: &Command) -> Outcome {
        let mut modifies = Modifies::new();
        if let Command::PessimisticLock(command) = command {
            let PessimisticLock { keys, start_ts, wait, .. } = command;
            let lock = |start_ts| Lock::new(LockKind::Pessimistic, "p".into(), start_ts, 1);
            for (key, _) in keys {
                let holder = self.locks.get(key).copied().filter(|holder| holder != start_ts);
                if let (Some(holder), Some(timeout)) = (holder, *wait) {
                    let key = key.clone();
                    let lock = lock(holder);
                    let start_ts = *start_ts;
                    let tag = command.tag.clone();
                    let locked_reply = locked_reply();
                    return Outcome::Wait(LockWait {
                        key,
                        lock,
                        start_ts,
                        tag,
                        timeout,
                        locked_reply,
                    });
                }
                modifies.put_lock(key, &lock(*start_ts));
            }
            return Done::new(modifies, locked()).into();
        }
        let (keys, start_ts, commit_ts) = match command {
            Command::Commit(Commit { keys, start_ts, commit_ts }) => (keys, start_ts, commit_ts),
            Command::ResolveLock(ResolveLock { txn_status, step: ResolveStep::Keys(keys) }) => {
                let (start_ts, commit_ts) = txn_status.first_key_value().expect("one transaction");
                (keys, start_ts, commit_ts)
            }
            _ => unreachable!("not used here"),
        };
        let start_ts = *start_ts;
        let commit_ts = *commit_ts;
        let held = keys.iter().filter(|key| self.locks.get(key) == Some(&start_ts));
        let gone: Vec<_> =
            held.map(|key| ReleasedLock { key: key.clone(), start_ts, commit_ts }).collect();
        gone.iter().for_each(|released| modifies.delete_lock(&released.key));
        Done::new(modifies, released()).releasing(gone).into()
    }

    fn apply(&mut self, modifies: &Modifies) {
        for modify in modifies.as_slice() {
            match modify {
                Op::Put { key, value, .. } => {
                    let holder = Lock::decode(value).unwrap().start_ts;
                    self.locks.insert(Key::from_encoded(key.clone()).unwrap(), holder);
                }
                Op::Delete { key, .. } => {
                    self.locks.remove(&Key::from_encoded(key.clone()).unwrap());
                }
                Op::DeleteRange { .. } => panic!("a range among the changes of keys"),
            }
        }
    }

    /// Records replies and waits, and queues effects for the store. Checks that latches exclude
    /// each other.
    fn take(&mut self, effects: Vec<TestEffect>) {
        for effect in effects {
            match effect {
                Effect::Reply { callback, result }
                | Effect::ReplyIfLeader { callback, result, .. } => {
                    let before = self.answers.insert(callback, result);
                    assert!(before.is_none(), "callback {callback} is answered twice");
                }
                Effect::TickDue => {}
                Effect::WaitStarted(wait) => self.detected.push(wait),
                Effect::WaitEnded(wait) => {
                    let at = self.detected.iter().position(|known| *known == wait);
                    self.detected.remove(at.expect("was detected"));
                }
                Effect::Run { .. } | Effect::Write { .. } | Effect::FetchTimestamp(_) => {
                    self.due.push_back(effect);
                }
            }
        }
        self.check_latches();
    }

    fn check_latches(&mut self) {
        self.latched.clear();
        for effect in &self.due {
            let (id, keys) = match effect {
                Effect::Run { id, command, .. } => (*id, command.latch_keys()),
                Effect::Write { id, .. } => (*id, self.executor.tasks[id].keys.clone()),
                _ => continue,
            };
            let others = self.latched.values().flatten();
            let shared = others.filter(|key| keys.contains(key)).count();
            assert_eq!(shared, 0, "two commands have one latch");
            self.latched.insert(id, keys);
        }
    }

    fn pass(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
        let effects = self.executor.tick(self.now);
        self.take(effects);
    }

    fn answer(&self, callback: u64) -> Option<&CommandResult<StoreError>> {
        self.answers.get(&callback)
    }

    fn reply(&self, callback: u64) -> Option<Reply> {
        match self.answer(callback)? {
            CommandResult::Reply(reply) => Some(reply.clone()),
            other => panic!("{other:?}"),
        }
    }
}
