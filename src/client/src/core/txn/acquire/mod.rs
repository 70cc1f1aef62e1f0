//! Acquires pessimistic locks. They are taken at a new timestamp (`for_update_ts`), so they see the
//! latest committed versions.
//!
//! If a key has a version newer than that timestamp, the locks are requested again at a later one.
//! So a key may have been written after the transaction began, and a value that was read from the
//! snapshot may be outdated. A caller that depends on a value must lock the key and read the value
//! in the same request.
//!
//! If the keys lie in several regions, the primary is locked first: without its lock, other clients
//! take the transaction's other locks for abandoned ones.
//!
//! Either all keys get locked or the acquisition fails; then `release` is the command that removes
//! the locks already taken.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proto::codec::encode;
use proto::kvrpcpb::{Assertion, Mutation, Op, PessimisticLockRequest};

use super::super::state::{Core, Settings};
use super::super::time::Instant;
use super::super::txn_command::{Answer, Command};
use super::execution::Execution;
use super::machine::{Machine, Next, Task, TaskId, TaskOutput};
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
    /// Fail with `AlreadyExists` if a key exists.
    pub absent: bool,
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
    Done(Result<Acquired>),
}

/// Earlier name of [`LockRequest`].
pub use LockRequest as Wish;

/// Earlier name of [`AcquireOutcome`].
pub use AcquireOutcome as Ended;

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
        let assertion = if self.request.absent { Assertion::NotExist } else { Assertion::None };
        let mutation = |key: &Bytes| Mutation {
            op: Op::PessimisticLock as i32,
            key: key.clone(),
            assertion: assertion as i32,
            ..Mutation::default()
        };
        let request = PessimisticLockRequest {
            mutations: keys.iter().map(mutation).collect(),
            primary_lock: self.request.primary.clone(),
            start_version: self.request.start_ts,
            lock_ttl: self.request.lock_ttl_ms,
            for_update_ts,
            is_first_lock: self.request.first && keys.len() == 1,
            return_values: self.request.values,
            min_commit_ts: for_update_ts.saturating_add(1),
            ..PessimisticLockRequest::default()
        };
        let mut command = Command::PessimisticLock(request);
        command.limit_lock_wait(self.deadline.since(now));
        let execution = Execution::new([command], 0, &self.settings, self.deadline);
        self.stage = Stage::Lock(Box::new(execution));
    }

    fn on_locked(&mut self, now: Instant, result: Result<Vec<(Command, Answer)>>) {
        self.stage = match result.and_then(|answers| values(&self.request, answers)) {
            Err(Error::Conflict(_)) if now < self.deadline => Stage::Timestamp(None),
            Err(error) => Stage::Done(Err(error)),
            Ok(values) => {
                self.values.extend(values);
                if !self.remaining.is_empty() {
                    let keys = std::mem::take(&mut self.remaining);
                    return self.lock(now, &keys);
                }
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
            let (came, asked) = (answer.values.len(), request.mutations.len());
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
                Stage::Lock(execution) => match execution.next(core, now) {
                    Next::Done => {
                        let lock = std::mem::replace(&mut self.stage, Stage::Timestamp(None));
                        let Stage::Lock(execution) = lock else {
                            panic!("the stage has just been matched")
                        };
                        self.on_locked(now, execution.finish().result);
                    }
                    other => return other,
                },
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
            Stage::Lock(execution) => execution.on_task(core, now, id, result),
            Stage::Timestamp(_) | Stage::Done(_) => {}
        }
    }

    fn finish(self) -> AcquireOutcome {
        let release = self.release();
        let Stage::Done(result) = self.stage else { panic!("finish was called before Done") };
        AcquireOutcome { release: release.filter(|_| result.is_err()), result }
    }
}

/// Time to live of pessimistic locks; each heartbeat extends it by the same time.
pub const LOCK_TTL: Duration = Duration::from_secs(20);

#[cfg(test)]
mod tests;
