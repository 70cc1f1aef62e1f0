//! Acquires pessimistic locks. They are taken at a new timestamp (`for_update_ts`), so they see the
//! latest committed versions.
//!
//! If a key has a version newer than that timestamp, the locks are requested again at a later one.
//! So a key may have been written after the transaction began, and a value that was read from the
//! snapshot may be outdated. Once the locks are held, the keys that were read are therefore
//! validated ([`super::validation`]), and a change fails the acquisition with a conflict.
//!
//! If the keys lie in several regions, the primary is locked first: without its lock, other clients
//! take the transaction's other locks for abandoned ones.
//!
//! Either all keys get locked or the acquisition fails; then `release` is the command that removes
//! the locks already taken.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::codec::encode;
use proto::kvrpcpb::{Mutation, Op, PessimisticLockRequest};

use super::execution::Execution;
use super::machine::{Machine, Next, Task, TaskId, TaskOutput};
use super::read_set::ReadSet;
use super::validation::Validation;
use crate::core::state::{Core, Settings};
use crate::core::time::Instant;
use crate::core::txn_command::{Answer, Command};
use crate::error::{Error, Result};

/// Keys to lock, for which transaction, and how.
#[derive(Clone, Debug)]
pub struct LockRequest {
    /// Start timestamp of the transaction.
    pub start_ts: u64,
    /// Primary key of the transaction.
    pub primary: Bytes,
    /// Keys to lock, without duplicates.
    pub keys: Vec<Bytes>,
    /// Those of `keys` that the transaction has read at `start_ts`. They must not have changed.
    pub read: Vec<Bytes>,
    /// Return the values of the keys.
    pub values: bool,
    /// Time to live of the locks in milliseconds, counted from `start_ts`.
    pub lock_ttl_ms: u64,
    /// Whether the transaction has locked no key before.
    pub first: bool,
}

/// The result of a successful acquisition.
#[derive(Debug, PartialEq)]
pub struct Acquired {
    /// Timestamp at which the keys were locked.
    pub for_update_ts: u64,
    /// Values of the keys that exist, if they were requested.
    pub values: BTreeMap<Bytes, Bytes>,
}

/// The outcome of an acquisition.
#[derive(Debug)]
pub struct AcquireOutcome {
    /// Success if all keys are locked.
    pub result: Result<Acquired>,
    /// After a failure: the command that releases the locks already taken.
    pub release: Option<Command>,
}

/// State machine that acquires pessimistic locks.
#[derive(Debug)]
pub struct Acquire {
    request: LockRequest,
    settings: Settings,
    deadline: Instant,
    stage: Stage,
    /// Timestamp of the last request for locks; 0 before the first one.
    for_update_ts: u64,
    /// Keys to lock once the primary is locked.
    remaining: Vec<Bytes>,
    /// Values of the keys locked so far.
    values: BTreeMap<Bytes, Bytes>,
}

#[derive(Debug)]
enum Stage {
    Timestamp(Option<TaskId>),
    Lock(Box<Execution>),
    Validate(Box<Execution>, Validation),
    Done(Result<Acquired>),
}

impl Acquire {
    /// Acquires the locks until `deadline`.
    pub fn new(request: LockRequest, settings: &Settings, deadline: Instant) -> Acquire {
        Acquire {
            request,
            settings: *settings,
            deadline,
            stage: Stage::Timestamp(None),
            for_update_ts: 0,
            remaining: Vec::new(),
            values: BTreeMap::new(),
        }
    }

    /// The command that releases all locks requested so far; `None` if there are none.
    pub fn release(&self) -> Option<Command> {
        let LockRequest { keys, start_ts, .. } = &self.request;
        let release = || Command::pessimistic_rollback(keys.clone(), *start_ts, self.for_update_ts);
        (self.for_update_ts > 0).then(release)
    }

    fn on_timestamp(&mut self, core: &mut Core, now: Instant, for_update_ts: u64) {
        self.for_update_ts = for_update_ts;
        self.values.clear();
        let LockRequest { keys, primary, first, .. } = &self.request;
        let keys = match *first && keys.contains(primary) && !in_one_region(core, keys) {
            true => {
                self.remaining = keys.iter().filter(|key| *key != primary).cloned().collect();
                vec![primary.clone()]
            }
            false => {
                self.remaining.clear();
                keys.clone()
            }
        };
        self.lock(now, &keys);
    }

    fn lock(&mut self, now: Instant, keys: &[Bytes]) {
        let for_update_ts = self.for_update_ts;
        let mutation = |key: &Bytes| Mutation {
            op: Op::PessimisticLock as i32,
            key: key.clone(),
            ..Mutation::default()
        };
        // The locks get no `min_commit_ts`. The prewrite would keep it, and readers could then push
        // a commit that validates its reads.
        let request = PessimisticLockRequest {
            mutations: keys.iter().map(mutation).collect(),
            primary_lock: self.request.primary.clone(),
            start_version: self.request.start_ts,
            lock_ttl: self.request.lock_ttl_ms,
            for_update_ts,
            is_first_lock: self.request.first && keys.len() == 1,
            return_values: self.request.values,
            ..PessimisticLockRequest::default()
        };
        let mut command = Command::PessimisticLock(request);
        command.limit_lock_wait(self.deadline.since(now));
        let execution = Execution::new([command], 0, &self.settings, self.deadline);
        self.stage = Stage::Lock(Box::new(execution));
    }

    fn on_executed(&mut self, now: Instant) {
        match std::mem::replace(&mut self.stage, Stage::Timestamp(None)) {
            Stage::Lock(execution) => self.on_locked(now, execution.finish().result),
            Stage::Validate(execution, mut validation) => {
                match execution.finish().result.and_then(|pages| validation.on_pages(pages)) {
                    Ok(()) => self.validate(validation),
                    Err(error) => self.stage = Stage::Done(Err(error)),
                }
            }
            other => panic!("{other:?} has no execution"),
        }
    }

    fn on_locked(&mut self, now: Instant, result: Result<Vec<(Command, Answer)>>) {
        match result.and_then(|answers| values(&self.request, answers)) {
            Err(Error::Conflict(_)) if now < self.deadline => self.stage = Stage::Timestamp(None),
            Err(error) => self.stage = Stage::Done(Err(error)),
            Ok(values) => {
                self.values.extend(values);
                if !self.remaining.is_empty() {
                    let keys = std::mem::take(&mut self.remaining);
                    return self.lock(now, &keys);
                }
                let mut reads = ReadSet::default();
                self.request.read.iter().for_each(|key| reads.add_key(key));
                let start_ts = self.request.start_ts;
                self.validate(Validation::new(reads.since(start_ts), start_ts, self.for_update_ts));
            }
        }
    }

    fn validate(&mut self, validation: Validation) {
        self.stage = match validation.next_pages(&self.settings, self.deadline) {
            Some(execution) => Stage::Validate(Box::new(execution), validation),
            None => {
                let values = std::mem::take(&mut self.values);
                Stage::Done(Ok(Acquired { for_update_ts: self.for_update_ts, values }))
            }
        };
    }
}

/// Whether all keys are known to lie in one region.
fn in_one_region(core: &mut Core, keys: &[Bytes]) -> bool {
    let first = keys.first().and_then(|key| core.regions.locate(&encode(key)));
    first.is_some_and(|route| keys.iter().all(|key| route.contains(&encode(key))))
}

/// The returned values by key.
fn values(
    request: &LockRequest,
    answers: Vec<(Command, Answer)>,
) -> Result<BTreeMap<Bytes, Bytes>> {
    let mut found = BTreeMap::new();
    if !request.values {
        return Ok(found);
    }
    for (command, answer) in answers {
        let (Command::PessimisticLock(request), Answer::PessimisticLock(answer)) =
            (command, answer)
        else {
            panic!("only locks were requested");
        };
        if answer.values.len() != request.mutations.len() {
            let came = answer.values.len();
            let asked = request.mutations.len();
            return Err(Error::Malformed(format!("{came} values for {asked} locked keys")));
        }
        let absent = |at: usize, value: &Bytes| match answer.not_founds.get(at) {
            Some(absent) => *absent,
            None => value.is_empty(),
        };
        for (at, (mutation, value)) in request.mutations.iter().zip(&answer.values).enumerate() {
            if !absent(at, value) {
                found.insert(mutation.key.clone(), value.clone());
            }
        }
    }
    Ok(found)
}

impl Machine for Acquire {
    type Output = AcquireOutcome;

    fn next(&mut self, core: &mut Core, now: Instant) -> Next {
        loop {
            match &mut self.stage {
                Stage::Timestamp(Some(_)) => return Next::Idle(None),
                Stage::Timestamp(asked) => {
                    let id = core.task_id();
                    *asked = Some(id);
                    return Next::Start(id, Task::Timestamp);
                }
                Stage::Lock(execution) | Stage::Validate(execution, _) => {
                    match execution.next(core, now) {
                        Next::Done => self.on_executed(now),
                        other => return other,
                    }
                }
                Stage::Done(_) => return Next::Done,
            }
        }
    }

    fn on_task(&mut self, core: &mut Core, now: Instant, id: TaskId, result: Result<TaskOutput>) {
        match &mut self.stage {
            Stage::Timestamp(asked) if *asked == Some(id) => match result {
                Ok(TaskOutput::Timestamp(for_update_ts)) => {
                    self.on_timestamp(core, now, for_update_ts);
                }
                Ok(other) => panic!("{other:?} is no timestamp"),
                Err(error) => self.stage = Stage::Done(Err(error)),
            },
            Stage::Lock(execution) | Stage::Validate(execution, _) => {
                execution.on_task(core, now, id, result);
            }
            Stage::Timestamp(_) | Stage::Done(_) => {}
        }
    }

    fn finish(self) -> AcquireOutcome {
        let release = self.release();
        let Stage::Done(result) = self.stage else { panic!("finish was called before Done") };
        AcquireOutcome { release: release.filter(|_| result.is_err()), result }
    }
}

#[cfg(test)]
mod tests {
    use proto::kvrpcpb::{PessimisticLockResponse, WriteConflict};

    use super::*;
    use crate::test_driver::{TestDriver, answered};

    const START: u64 = 900 << 18;

    fn request(keys: &[&'static str]) -> LockRequest {
        LockRequest {
            start_ts: START,
            primary: keys[0].into(),
            keys: keys.iter().map(|key| Bytes::from(*key)).collect(),
            read: Vec::new(),
            values: true,
            lock_ttl_ms: 20_000,
            first: true,
        }
    }

    /// Keys and timestamps of the requests for locks.
    fn requested(driver: &TestDriver) -> Vec<(Vec<Bytes>, u64)> {
        let keys = |command: &Command| match command {
            Command::PessimisticLock(r) => {
                (r.mutations.iter().map(|m| m.key.clone()).collect(), r.for_update_ts)
            }
            other => panic!("unexpected {other:?}"),
        };
        driver.commands.iter().map(keys).collect()
    }

    fn locked(command: &Command) -> Result<TaskOutput> {
        let values = command.keys().into_iter().cloned().collect();
        answered(Answer::PessimisticLock(PessimisticLockResponse { values, ..Default::default() }))
    }

    fn acquire(
        driver: &mut TestDriver,
        request: LockRequest,
        mut answer: impl FnMut(&Command) -> Result<TaskOutput>,
    ) -> AcquireOutcome {
        let acquire = Acquire::new(request, &Settings::default(), driver.deadline());
        driver.drive(acquire, |command, _| answer(command))
    }

    #[test]
    fn the_primary_is_locked_before_keys_in_other_regions() {
        let mut driver = TestDriver::new(&["c", "m"]);
        let outcome = acquire(&mut driver, request(&["k", "a", "x"]), locked);
        let for_update_ts = driver.timestamp;
        let values = ["a", "k", "x"].map(|key| (Bytes::from(key), Bytes::from(key)));
        assert_eq!(outcome.result, Ok(Acquired { for_update_ts, values: values.into() }));
        let requests = requested(&driver);
        assert_eq!(requests[0], (vec!["k".into()], for_update_ts));
        assert_eq!(requests.len(), 3, "{requests:?}");
    }

    #[test]
    fn keys_in_one_region_are_locked_with_one_request() {
        let mut driver = TestDriver::new(&["m"]);
        acquire(&mut driver, request(&["k", "a"]), locked).result.unwrap();
        assert_eq!(requested(&driver).len(), 1);
    }

    #[test]
    fn all_keys_are_locked_again_after_a_conflict_and_released_after_a_failure() {
        let mut driver = TestDriver::new(&["m"]);
        let mut conflicts = 1;
        let outcome = acquire(&mut driver, request(&["k", "x"]), |command| {
            let error = match command {
                Command::PessimisticLock(r) if r.mutations[0].key == "k" => return locked(command),
                _ if conflicts > 0 => {
                    conflicts -= 1;
                    let conflict = Some(WriteConflict::default());
                    proto::kvrpcpb::KeyError { conflict, ..Default::default() }
                }
                _ => {
                    let abort = "the transaction has been rolled back".to_owned();
                    proto::kvrpcpb::KeyError { abort, ..Default::default() }
                }
            };
            let errors = vec![error];
            answered(Answer::PessimisticLock(PessimisticLockResponse {
                errors,
                ..Default::default()
            }))
        });
        assert!(matches!(outcome.result, Err(Error::RolledBack(_))), "{:?}", outcome.result);
        let keys: Vec<Vec<Bytes>> = requested(&driver).into_iter().map(|(keys, _)| keys).collect();
        assert_eq!(keys, [["k"], ["x"], ["k"], ["x"]].map(|keys| keys.map(Bytes::from).to_vec()));
        let all = vec!["k".into(), "x".into()];
        assert_eq!(
            outcome.release,
            Some(Command::pessimistic_rollback(all, START, driver.timestamp))
        );
    }
}
