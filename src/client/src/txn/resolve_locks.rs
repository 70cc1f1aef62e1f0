//! Resolves locks of old transactions, one page at a time, so that old versions can be
//! garbage-collected: scans one region for locks, then resolves each as a conflicting writer would.
//!
//! Locks of live transactions are kept and reported, unless the transaction is older than
//! `end_alive`. So are locks that cannot be resolved, for example because they name no valid
//! primary. The caller continues from page to page.

use std::time::Duration;

use bytes::Bytes;
use proto::keys::successor;
use proto::kvrpcpb::{LockInfo, ScanLockRequest};

use super::execution::{Execution, Outcome};
use super::machine::{Machine, Next, TaskId, TaskOutput};
use super::resolver::{Resolution, Resolver};
use crate::core::state::{Core, Settings};
use crate::core::time::Instant;
use crate::core::txn_command::{Answer, Command};
use crate::error::{Error, Result};

/// Most locks of one page.
const LOCKS_MAX: u32 = 256;

/// Which locks to resolve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolveLocksOptions {
    /// First key to scan; empty is the first key of the cluster.
    pub from: Bytes,
    /// Resolves locks of transactions with a start timestamp up to this one.
    pub up_to: u64,
    /// Transactions with a start timestamp up to this one are rolled back even if they are live.
    pub end_alive: u64,
}

/// The result of one page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolveLocksReport {
    /// Number of locks that were found.
    pub locks: usize,
    /// Start timestamp of the oldest transaction whose locks were kept and that must not be
    /// forgotten: it is live, or a lock cannot be resolved for now.
    pub alive: Option<u64>,
    /// First key of the next page; `None` if this was the last one.
    pub rest: Option<Bytes>,
}

/// A lock of the oldest transaction whose locks cannot be resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StuckLock {
    /// Start timestamp of its transaction.
    pub start_ts: u64,
    /// The locked key.
    pub key: Bytes,
    /// Why it cannot be resolved.
    pub error: Error,
}

/// Locks that are resolved together.
#[derive(Clone, Debug, Default)]
struct LockBatch {
    locks: Vec<LockInfo>,
    /// Whether their transactions are rolled back even if they are live.
    rollback: bool,
}

/// State machine that resolves one page of locks.
#[derive(Debug)]
pub struct ResolveLocks {
    end_alive: u64,
    budget: Duration,
    report: ResolveLocksReport,
    stuck: Option<StuckLock>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Scanning a region for locks.
    Scan(Box<Execution>),
    /// Resolving a batch; the listed ones are next.
    Resolve(Box<Resolver>, LockBatch, Vec<LockBatch>),
    Done(Result<()>),
}

impl ResolveLocks {
    /// Resolves the page that starts at `wanted.from`, until `deadline` at the latest.
    pub fn new(
        wanted: ResolveLocksOptions,
        settings: &Settings,
        deadline: Instant,
    ) -> ResolveLocks {
        let scan = Command::ScanLock(ScanLockRequest {
            max_version: wanted.up_to,
            start_key: wanted.from,
            limit: LOCKS_MAX,
            ..ScanLockRequest::default()
        });
        let scan = Execution::new([scan], 0, settings, deadline);
        ResolveLocks {
            end_alive: wanted.end_alive,
            budget: settings.budget,
            report: ResolveLocksReport::default(),
            stuck: None,
            stage: Stage::Scan(Box::new(scan)),
        }
    }

    /// Continues with the next stage after the current one has ended.
    fn advance(&mut self) {
        let ended = std::mem::replace(&mut self.stage, Stage::Done(Ok(())));
        self.stage = match ended {
            Stage::Scan(scan) => match self.on_locks(scan.finish()) {
                Ok(stage) => stage,
                Err(error) => Stage::Done(Err(error)),
            },
            Stage::Resolve(resolver, batch, mut next) => match resolver.finish() {
                Ok(Resolution { live, pushed: _ }) => {
                    let alive = live.map(|lock| lock.lock_version);
                    self.report.alive = [self.report.alive, alive].into_iter().flatten().min();
                    self.resolve(next)
                }
                Err(error) if is_final(&error) => {
                    match &batch.split()[..] {
                        [LockBatch { locks, .. }] => self.keep_stuck(&locks[0], error),
                        parts => next.extend_from_slice(parts),
                    }
                    self.resolve(next)
                }
                Err(error) => Stage::Done(Err(error)),
            },
            done @ Stage::Done(_) => done,
        };
    }

    fn on_locks(&mut self, outcome: Outcome) -> Result<Stage> {
        let answer = outcome.result?.into_iter().next();
        let Some((Command::ScanLock(asked), Answer::ScanLock(answer))) = answer else {
            let what = format!("{answer:?} is no answer to a lock scan");
            return Err(Error::Malformed(what));
        };
        let locks = answer.locks;
        self.report.locks = locks.len();
        self.report.rest = match locks.last() {
            Some(last) if locks.len() >= asked.limit as usize => Some(successor(&last.key)),
            _ => (!asked.end_key.is_empty()).then_some(asked.end_key),
        };
        let (too_old, others): (Vec<_>, Vec<_>) =
            locks.into_iter().partition(|lock| lock.lock_version <= self.end_alive);
        let others = LockBatch { locks: others, rollback: false };
        Ok(self.resolve(vec![others, LockBatch { locks: too_old, rollback: true }]))
    }

    /// Resolves the last batch first.
    fn resolve(&self, mut batches: Vec<LockBatch>) -> Stage {
        batches.retain(|batch| !batch.locks.is_empty());
        let Some(batch) = batches.pop() else { return Stage::Done(Ok(())) };
        let locks = batch.locks.clone();
        let resolver = match batch.rollback {
            true => Resolver::rollback_all(locks, self.budget),
            false => Resolver::new(locks, 0, self.budget),
        };
        Stage::Resolve(Box::new(resolver), batch, batches)
    }

    fn keep_stuck(&mut self, lock: &LockInfo, error: Error) {
        let start_ts = lock.lock_version;
        let key = lock.key.clone();
        // The reason may be temporary: until `end_alive`, the record with the outcome is kept.
        let kept = (start_ts > self.end_alive).then_some(start_ts);
        self.report.alive = [self.report.alive, kept].into_iter().flatten().min();
        if self.stuck.as_ref().is_none_or(|stuck| start_ts < stuck.start_ts) {
            self.stuck = Some(StuckLock { start_ts, key, error });
        }
    }
}

impl LockBatch {
    /// One batch for each transaction.
    fn split(mut self) -> Vec<LockBatch> {
        self.locks.sort_by_key(|lock| lock.lock_version);
        let is_one_txn = |a: &LockInfo, b: &LockInfo| a.lock_version == b.lock_version;
        let txns = self.locks.chunk_by(is_one_txn);
        txns.map(|locks| LockBatch { locks: locks.to_vec(), rollback: self.rollback }).collect()
    }
}

/// Whether another attempt would fail in the same way.
fn is_final(error: &Error) -> bool {
    matches!(error, Error::Malformed(_) | Error::Refused(_) | Error::RolledBack(_))
}

impl Machine for ResolveLocks {
    /// A lock that cannot be resolved is reported, and is no error.
    type Output = Result<(ResolveLocksReport, Option<StuckLock>)>;

    fn next(&mut self, core: &mut Core, now: Instant) -> Next {
        loop {
            let next = match &mut self.stage {
                Stage::Scan(scan) => scan.next(core, now),
                Stage::Resolve(resolver, ..) => resolver.next(core, now),
                Stage::Done(_) => return Next::Done,
            };
            match next {
                Next::Done => self.advance(),
                next => return next,
            }
        }
    }

    fn on_task(&mut self, core: &mut Core, now: Instant, id: TaskId, result: Result<TaskOutput>) {
        match &mut self.stage {
            Stage::Scan(scan) => scan.on_task(core, now, id, result),
            Stage::Resolve(resolver, ..) if resolver.owns(id) => {
                resolver.on_task(core, now, id, result);
            }
            // The task belongs to an earlier stage.
            Stage::Resolve(..) | Stage::Done(_) => {}
        }
    }

    fn finish(self) -> Self::Output {
        match self.stage {
            Stage::Done(result) => result.map(|()| (self.report, self.stuck)),
            Stage::Scan(_) | Stage::Resolve(..) => panic!("finish was called before Done"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::kvrpcpb::{
        CheckTxnStatusResponse, KeyError, PrimaryMismatch, ResolveLockResponse, ScanLockResponse,
    };

    use super::*;
    use crate::test_driver::{TestDriver, answered, lock};

    fn page(from: &'static str, end_alive: u64) -> ResolveLocksOptions {
        ResolveLocksOptions { from: from.into(), up_to: 900, end_alive }
    }

    /// One region has an expired lock and a live one.
    fn resolve_page(driver: &mut TestDriver, wanted: ResolveLocksOptions) -> ResolveLocksReport {
        let deadline = driver.deadline();
        let machine = ResolveLocks::new(wanted, &Settings::default(), deadline);
        let report = driver.drive(machine, |command, _| match command {
            Command::ScanLock(asked) if asked.start_key.is_empty() => {
                assert_eq!((&asked.end_key[..], asked.max_version), (&b"m"[..], 900));
                let locks = vec![lock("a", "a", 500, 1), lock("b", "b", 600, u64::MAX)];
                answered(Answer::ScanLock(ScanLockResponse { locks, ..Default::default() }))
            }
            Command::ScanLock(_) => answered(Answer::ScanLock(ScanLockResponse::default())),
            Command::CheckTxnStatus(asked) => {
                let is_alive = asked.lock_ts == 600 && asked.current_ts != u64::MAX;
                let lock_info = is_alive.then(|| lock("b", "b", 600, u64::MAX));
                let status = CheckTxnStatusResponse { lock_info, ..Default::default() };
                answered(Answer::CheckTxnStatus(status))
            }
            Command::ResolveLock { .. } => {
                answered(Answer::ResolveLock(ResolveLockResponse::default()))
            }
            other => panic!("{other:?}"),
        });
        let (report, stuck) = report.unwrap();
        assert!(stuck.is_none(), "{stuck:?}");
        report
    }

    #[test]
    fn expired_locks_are_resolved_and_live_ones_reported() {
        let mut driver = TestDriver::new(&["m"]);
        let report = resolve_page(&mut driver, page("", 0));
        assert_eq!(
            report,
            ResolveLocksReport { locks: 2, alive: Some(600), rest: Some("m".into()) }
        );
        let resolved = |command: &Command| match command {
            Command::ResolveLock { request, .. } => Some(request.start_version),
            _ => None,
        };
        assert_eq!(driver.commands.iter().filter_map(resolved).collect::<Vec<_>>(), [500]);
        assert_eq!(resolve_page(&mut driver, page("m", 0)), ResolveLocksReport::default());
    }

    #[test]
    fn a_live_transaction_that_is_too_old_is_rolled_back() {
        let mut driver = TestDriver::new(&["m"]);
        let report = resolve_page(&mut driver, page("", 600));
        assert_eq!((report.locks, report.alive), (2, None));
    }

    #[test]
    fn a_lock_without_a_valid_primary_does_not_stop_the_others() {
        assert_eq!(resolve_beside_a_stuck_lock(0), Some(500), "the reason may be temporary");
        assert_eq!(resolve_beside_a_stuck_lock(500), None);
    }

    /// Returns the start of the oldest transaction that has to be kept.
    fn resolve_beside_a_stuck_lock(end_alive: u64) -> Option<u64> {
        let mut driver = TestDriver::new(&[]);
        let deadline = driver.deadline();
        let machine = ResolveLocks::new(page("", end_alive), &Settings::default(), deadline);
        let report = driver.drive(machine, |command, _| match command {
            Command::ScanLock(_) => {
                let locks = vec![lock("a", "x", 500, 1), lock("b", "b", 600, 1)];
                answered(Answer::ScanLock(ScanLockResponse { locks, ..Default::default() }))
            }
            Command::CheckTxnStatus(asked) => {
                let mismatch = PrimaryMismatch { lock_info: Some(lock("x", "y", 500, 1)) };
                let error = KeyError { primary_mismatch: Some(mismatch), ..KeyError::default() };
                let error = (asked.lock_ts == 500).then_some(error);
                answered(Answer::CheckTxnStatus(CheckTxnStatusResponse {
                    error,
                    ..Default::default()
                }))
            }
            Command::ResolveLock { request, .. } => {
                assert_eq!(request.start_version, 600);
                answered(Answer::ResolveLock(ResolveLockResponse::default()))
            }
            other => panic!("{other:?}"),
        });
        let (report, stuck) = report.unwrap();
        let stuck = stuck.unwrap();
        assert_eq!((stuck.start_ts, &stuck.key[..]), (500, &b"a"[..]));
        report.alive
    }
}
