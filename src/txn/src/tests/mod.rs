//! Commands and reads over one region in memory.
//!
//! [`Store`] runs a command as the executor would: process, check that every changed key was
//! latched, apply, remove the memory locks, continue with the next batch. Tests that need something
//! in between use [`Store::decide`] and [`Store::apply`].

mod async_commit;
mod changes;
mod cost;
mod garbage;
mod guards;
mod history;
mod large_requests;
mod many_keys;
mod many_rows;
mod model;
mod optimistic;
mod pessimistic;
mod reading;
mod txn_status;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, Engine, KeyRange};
use engine::{Op, mem::MemEngine};

use crate::command::*;
use crate::concurrency::{Concurrency, Leadership};
use crate::key::Key;
use crate::key_error::{Assertion, KeyError};
use crate::mvcc::ReadView;
use crate::read::{BatchGet, Get, Read, Scan, ScanLock};
use crate::recent_commits::RecentCommits;
use crate::record::{Lock, Write};
use crate::region_snapshot::RegionSnapshot;
use crate::time_stamp::TimeStamp;

type OnMemoryLock = Box<dyn FnMut(&ConcurrencyManager)>;

/// A single-threaded [`Concurrency`].
#[derive(Default)]
struct ConcurrencyManager {
    max_ts: Cell<TimeStamp>,
    locks: RefCell<BTreeMap<Key, Lock>>,
    /// Called when a memory lock is inserted, to run a reader at that moment.
    on_memory_lock: RefCell<Option<OnMemoryLock>>,
    recent_commits: Arc<RecentCommits>,
}

impl Concurrency for ConcurrencyManager {
    fn max_ts(&self) -> TimeStamp {
        self.max_ts.get()
    }

    fn update_max_ts(&self, ts: TimeStamp) {
        assert!(!ts.is_max());
        self.max_ts.set(self.max_ts.get().max(ts));
    }

    fn insert_memory_lock(&self, key: &Key, lock: Lock) {
        self.locks.borrow_mut().insert(key.clone(), lock);
        let reader = self.on_memory_lock.borrow_mut().take();
        if let Some(mut reader) = reader {
            reader(self);
        }
    }

    fn remove_memory_lock(&self, key: &Key) {
        self.locks.borrow_mut().remove(key);
    }

    fn memory_lock(&self, key: &Key) -> Option<Lock> {
        self.locks.borrow().get(key).cloned()
    }

    fn first_memory_lock(
        &self,
        start: &[u8],
        end: &[u8],
        wanted: &mut dyn FnMut(&Key, &Lock) -> bool,
    ) -> Option<(Key, Lock)> {
        let inside =
            |key: &Key| &key.encoded()[..] >= start && (end.is_empty() || &key.encoded()[..] < end);
        let locks = self.locks.borrow();
        let found = locks.iter().find(|(key, lock)| inside(key) && wanted(key, lock))?;
        Some((found.0.clone(), found.1.clone()))
    }

    fn recent_commits(&self) -> &Arc<RecentCommits> {
        &self.recent_commits
    }
}

const LEADERSHIP: Leadership =
    Leadership { region: proto::ids::RegionId::new(1), term: 1, version: 1 };

struct Store {
    engine: MemEngine,
    concurrency: ConcurrencyManager,
    range: KeyRange,
    safe_point: Cell<TimeStamp>,
    released: RefCell<Vec<ReleasedLock>>,
    batches: Cell<usize>,
}

impl Store {
    fn new() -> Self {
        Self {
            engine: MemEngine::new(),
            concurrency: ConcurrencyManager::default(),
            range: KeyRange::all(),
            safe_point: Cell::default(),
            released: RefCell::default(),
            batches: Cell::new(0),
        }
    }

    fn snapshot(&self) -> RegionSnapshot {
        RegionSnapshot::new(self.engine.snapshot(), self.range.clone(), self.safe_point.get())
    }

    fn decide(&self, command: &Command) -> Outcome {
        command.process(&self.snapshot(), &self.concurrency).unwrap()
    }

    /// Applies what a command decided. Returns what follows.
    fn apply(&self, command: &Command, done: Done) -> Next {
        let latched = command.latch_keys();
        assert!(latched.is_sorted_by(|a, b| a < b));
        for modify in done.modifies.as_slice() {
            let (Op::Put { cf, key, .. } | Op::Delete { cf, key }) = modify else {
                panic!("a range among the changes of keys")
            };
            let key = if *cf == Cf::Lock {
                Key::from_encoded(key.clone())
            } else {
                Key::split(key).map(|k| k.0)
            };
            assert!(
                latched.contains(&key.unwrap()),
                "{command:?} changes a key that is not latched"
            );
        }
        assert!(done.modifies.deleted_range().is_none_or(|r| command.latch_range() == Some(r)));
        self.engine.write(&done.modifies.to_batch()).unwrap();
        self.concurrency.recent_commits.record(LEADERSHIP, &done.modifies);
        self.safe_point.set(self.safe_point.get().max(done.safe_point));
        done.memory_locks.iter().for_each(|key| self.concurrency.remove_memory_lock(key));
        self.released.borrow_mut().extend(done.released);
        self.batches.set(self.batches.get() + 1);
        done.next
    }

    /// Runs a command to its reply. A command that would wait gets its `locked` reply.
    fn run(&self, command: Command) -> Reply {
        let mut command = command;
        loop {
            match self.decide(&command) {
                Outcome::Wait(wait) => return wait.locked_reply,
                Outcome::Repeat(Repeat::Validating { commit_ts }) => {
                    command = command.validating_at(commit_ts);
                }
                Outcome::Repeat(Repeat::AfterTimestamp) => panic!("there is no scheduler"),
                Outcome::Done(done) => match self.apply(&command, done) {
                    Next::Reply(reply) => {
                        assert!(
                            self.concurrency.locks.borrow().is_empty(),
                            "a memory lock is left"
                        );
                        return reply;
                    }
                    Next::Continue(next) => command = next.into(),
                },
            }
        }
    }

    fn read(&self, mut read: Read) -> Reply {
        match read.prepare(&self.concurrency) {
            Err(reply) => reply,
            Ok(()) => read.read(&self.snapshot()).unwrap(),
        }
    }

    fn try_get(&self, key: &str, ts: u64) -> Result<Option<String>, KeyError> {
        let view = ReadView::at(ts.into());
        match self.read(Read::Get(Get { key: k(key), view, need_commit_ts: false })) {
            Reply::Get(reply) => reply.map(|value| value.map(|value| text(&value.bytes))),
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn get(&self, key: &str, ts: u64) -> Option<String> {
        self.try_get(key, ts).unwrap()
    }

    fn batch_get(&self, keys: &[&str], ts: u64) -> Vec<(String, Result<String, KeyError>)> {
        let view = ReadView::at(ts.into());
        let keys = keys.iter().map(|key| k(key)).collect();
        match self.read(Read::BatchGet(BatchGet { keys, view, need_commit_ts: false })) {
            Reply::BatchGet(Ok(pairs)) => rows(pairs),
            other => panic!("{other:?}"),
        }
    }

    fn scan(&self, ts: u64, reverse: bool) -> Vec<(String, Result<String, KeyError>)> {
        let range = KeyRange::all();
        let view = ReadView::at(ts.into());
        match self.read(Read::Scan(Scan {
            range,
            limit: 1000,
            key_only: false,
            reverse,
            need_commit_ts: false,
            view,
        })) {
            Reply::Scan(Ok(pairs)) => rows(pairs),
            other => panic!("{other:?}"),
        }
    }

    fn locks(&self, max_ts: u64) -> Vec<(Key, Lock)> {
        let scan = ScanLock { range: KeyRange::all(), max_ts: max_ts.into(), limit: 10_000 };
        match self.read(Read::ScanLock(scan)) {
            Reply::ScanLock(Ok(locks)) => locks,
            other => panic!("{other:?}"),
        }
    }

    fn lock(&self, key: &str) -> Option<Lock> {
        let record = self.engine.get(Cf::Lock, k(key).encoded()).unwrap();
        record.map(|record| Lock::decode(&record).unwrap())
    }

    fn write_at(&self, key: &str, ts: u64) -> Option<Write> {
        let record = self.engine.get(Cf::Write, &k(key).at(ts.into())).unwrap();
        record.map(|record| Write::decode(&record).unwrap())
    }

    fn long_value_at(&self, key: &str, ts: u64) -> Option<Bytes> {
        self.engine.get(Cf::Default, &k(key).at(ts.into())).unwrap()
    }

    fn prewrite(&self, prewrite: Prewrite) -> Result<PrewriteReply, Vec<KeyError>> {
        match self.run(Command::Prewrite(prewrite)) {
            Reply::Prewrite(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn commit(&self, keys: &[&str], start_ts: u64, commit_ts: u64) -> Result<(), KeyError> {
        let keys = keys.iter().map(|key| k(key)).collect();
        let commit = Commit { keys, start_ts: start_ts.into(), commit_ts: commit_ts.into() };
        match self.run(Command::Commit(commit)) {
            Reply::Commit(reply) => reply.map(|_| ()),
            other => panic!("{other:?}"),
        }
    }

    fn rollback(&self, keys: &[&str], start_ts: u64) -> Result<(), KeyError> {
        let keys = keys.iter().map(|key| k(key)).collect();
        match self.run(Command::BatchRollback(BatchRollback { keys, start_ts: start_ts.into() })) {
            Reply::BatchRollback(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn status(&self, check: CheckTxnStatus) -> Result<TxnStatus, KeyError> {
        match self.run(Command::CheckTxnStatus(check)) {
            Reply::CheckTxnStatus(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn secondaries(&self, keys: &[&str], start_ts: u64) -> SecondaryLocks {
        let keys = keys.iter().map(|key| k(key)).collect();
        let check = CheckSecondaryLocks { keys, start_ts: start_ts.into() };
        match self.run(Command::CheckSecondaryLocks(check)) {
            Reply::CheckSecondaryLocks(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn resolve(&self, start_ts: u64, commit_ts: u64) -> Result<(), KeyError> {
        let txn_status = BTreeMap::from([(start_ts.into(), commit_ts.into())]);
        match self.run(Command::ResolveLock(ResolveLock {
            txn_status,
            step: ResolveStep::Scan(Bytes::new()),
        })) {
            Reply::ResolveLock(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn release_pessimistic(&self, keys: &[&str], start_ts: u64, for_update_ts: u64) {
        let keys = keys.iter().map(|key| k(key)).collect();
        let start_ts = start_ts.into();
        let for_update_ts = for_update_ts.into();
        let command = PessimisticRollback { keys, start_ts, for_update_ts };
        assert_eq!(self.run(Command::PessimisticRollback(command)), Reply::PessimisticRollback);
    }

    fn lock_pessimistically(
        &self,
        lock: PessimisticLock,
    ) -> Result<PessimisticLockReply, Vec<KeyError>> {
        match self.run(Command::PessimisticLock(lock)) {
            Reply::PessimisticLock(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Prewrites and commits a transaction; the first key is the primary.
    #[track_caller]
    fn write(&self, changes: &[(&str, MutationOp)], start_ts: u64, commit_ts: u64) {
        self.prewrite(prewrite(changes, start_ts)).unwrap();
        let keys: Vec<&str> = changes.iter().map(|(key, _)| *key).collect();
        self.commit(&keys, start_ts, commit_ts).unwrap();
    }
}

fn k(key: &str) -> Key {
    Key::from_user(key.as_bytes())
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn rows(pairs: Vec<crate::reply::Pair>) -> Vec<(String, Result<String, KeyError>)> {
    pairs
        .into_iter()
        .map(|(key, value)| (text(&key), value.map(|value| text(&value.bytes))))
        .collect()
}

/// Unwraps rows without errors.
fn values(rows: Vec<(String, Result<String, KeyError>)>) -> Vec<(String, String)> {
    rows.into_iter().map(|(key, value)| (key, value.unwrap())).collect()
}

pub(crate) fn put(value: &str) -> MutationOp {
    MutationOp::Put(bytes(value))
}

fn mutation(key: &str, op: MutationOp) -> TxnWrite {
    TxnWrite {
        key: k(key),
        op,
        assertion: Assertion::None,
        pessimistic_action: PessimisticAction::SkipPessimisticCheck,
        guard: None,
    }
}

/// An optimistic prewrite; the first key is the primary.
pub(crate) fn prewrite(changes: &[(&str, MutationOp)], start_ts: u64) -> Prewrite {
    let primary = changes.first().map_or("", |(key, _)| key);
    prewrite_of(primary, changes, start_ts)
}

fn prewrite_of(primary: &str, changes: &[(&str, MutationOp)], start_ts: u64) -> Prewrite {
    Prewrite {
        mutations: changes.iter().map(|(key, op)| mutation(key, op.clone())).collect(),
        primary: bytes(primary),
        start_ts: start_ts.into(),
        ttl_ms: 100,
        txn_size: 0,
        for_update_ts: TimeStamp::ZERO,
        min_commit_ts: TimeStamp::ZERO,
        max_commit_ts: TimeStamp::ZERO,
        async_commit: None,
        try_one_pc: false,
        check_assertions: false,
        checks: Checks::default(),
    }
}

/// A status check that changes nothing if the transaction is alive or unknown.
fn check(primary: &str, start_ts: u64, current_ts: TimeStamp) -> CheckTxnStatus {
    CheckTxnStatus {
        primary: k(primary),
        start_ts: start_ts.into(),
        caller_start_ts: TimeStamp::ZERO,
        current_ts,
        rollback_if_not_exist: false,
        force_sync_commit: false,
        resolving_pessimistic_lock: false,
        verify_is_primary: true,
    }
}

/// A pessimistic lock of one key that is its own primary.
fn pessimistic_lock(key: &str, start_ts: u64, for_update_ts: u64) -> PessimisticLock {
    PessimisticLock {
        keys: vec![(k(key), false)],
        primary: bytes(key),
        start_ts: start_ts.into(),
        ttl_ms: 100,
        for_update_ts: for_update_ts.into(),
        min_commit_ts: TimeStamp::ZERO,
        wait: Some(WaitTimeout::Default),
        report: Report::Values,
        lock_only_if_exists: false,
        tag: "".into(),
    }
}

fn is_locked<T: std::fmt::Debug>(result: &Result<T, KeyError>, by: u64) -> bool {
    matches!(result, Err(KeyError::Locked { lock, .. }) if lock.start_ts == TimeStamp::new(by))
}

fn is_conflict<T>(result: &Result<T, Vec<KeyError>>) -> bool {
    matches!(result, Err(errors) if matches!(errors[..], [KeyError::Conflict { .. }]))
}

fn is_abort<T>(result: &Result<T, Vec<KeyError>>) -> bool {
    matches!(result, Err(errors) if matches!(errors[..], [KeyError::Abort(_)]))
}
