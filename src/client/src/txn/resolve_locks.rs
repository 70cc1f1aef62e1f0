//! Resolves locks of old transactions, one page at a time, so that old versions can be
//! garbage-collected: scans one region for locks, then resolves each as a conflicting writer would.
//!
//! Locks of live transactions are kept and reported, unless the transaction is older than
//! `end_alive`. So are locks that cannot be resolved, for example because they name no valid
//! primary. The caller continues from page to page.

use bytes::Bytes;
use proto::keys::successor;
use proto::kvrpcpb::{LockInfo, ScanLockRequest};

use super::resolver::{ResolveFor, resolve};
use crate::client::Client;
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

impl Client {
    /// Reads one page of the locks of the transactions that have started up to a timestamp, without
    /// resolving them. Also returns the key at which the next page begins, if there is one.
    #[doc(hidden)]
    pub async fn lock_page(
        &self,
        from: Bytes,
        up_to: u64,
    ) -> Result<(Vec<LockInfo>, Option<Bytes>)> {
        let scan = Command::ScanLock(ScanLockRequest {
            max_version: up_to,
            start_key: from,
            limit: LOCKS_MAX,
            ..ScanLockRequest::default()
        });
        let (sent, locks) = match self.execute_page(scan).await? {
            (Command::ScanLock(sent), Answer::ScanLock(answer)) => (sent, answer.locks),
            (_, other) => return Err(other.unexpected()),
        };
        let next = match locks.last() {
            Some(last) if locks.len() >= LOCKS_MAX as usize => Some(successor(&last.key)),
            _ => Some(sent.end_key).filter(|end| !end.is_empty()),
        };
        Ok((locks, next))
    }

    /// Resolves one page of the locks of old transactions. Garbage collection needs this before it
    /// can remove old versions.
    ///
    /// A lock that cannot be resolved, for example because it names no valid primary, is left alone
    /// and reported.
    pub async fn resolve_lock_page(
        &self,
        ResolveLocksOptions { from, up_to, end_alive }: ResolveLocksOptions,
    ) -> Result<(ResolveLocksReport, Option<StuckLock>)> {
        let deadline = self.deadline();
        let (locks, rest) = self.lock_page(from, up_to).await?;
        let count = locks.len();
        let (too_old, others) = locks.into_iter().partition(|lock| lock.lock_version <= end_alive);
        let mut batches: Vec<(Vec<LockInfo>, _)> =
            vec![(others, ResolveFor::Writer), (too_old, ResolveFor::Collector)];
        let mut kept = Vec::new();
        let mut stuck = Vec::new();
        while let Some((mut locks, caller)) = batches.pop() {
            let error = match resolve(self, locks.clone(), caller, deadline).await {
                Ok(resolution) => {
                    kept.extend(resolution.live.map(|lock| lock.lock_version));
                    continue;
                }
                Err(error) if is_final(&error) => error,
                Err(error) => return Err(error),
            };
            // Each transaction is tried alone, until the one that is stuck is found.
            locks.sort_by_key(|lock| lock.lock_version);
            let txns = Vec::from_iter(locks.chunk_by(|a, b| a.lock_version == b.lock_version));
            match &txns[..] {
                [[lock, ..]] => {
                    let start_ts = lock.lock_version;
                    // The reason may be temporary, so the record with the outcome is kept for now.
                    kept.extend((start_ts > end_alive).then_some(start_ts));
                    stuck.push(StuckLock { start_ts, key: lock.key.clone(), error });
                }
                _ => batches.extend(txns.iter().map(|locks| (locks.to_vec(), caller))),
            }
        }
        let report = ResolveLocksReport { locks: count, alive: kept.into_iter().min(), rest };
        Ok((report, stuck.into_iter().min_by_key(|lock| lock.start_ts)))
    }
}

/// Whether another attempt would fail in the same way.
fn is_final(error: &Error) -> bool {
    matches!(error, Error::Malformed(_) | Error::Refused(_) | Error::RolledBack(_))
}

#[cfg(test)]
mod tests {
    use proto::kvrpcpb::{
        CheckTxnStatusResponse, KeyError, PrimaryMismatch, ResolveLockResponse, ScanLockResponse,
    };

    use super::*;
    use crate::test_script::{Script, answered, lock};

    fn page(from: &'static str, end_alive: u64) -> ResolveLocksOptions {
        ResolveLocksOptions { from: from.into(), up_to: 900, end_alive }
    }

    /// One region has an expired lock and a live one.
    fn resolve_page(script: &mut Script, wanted: ResolveLocksOptions) -> ResolveLocksReport {
        let client = script.client.clone();
        let report = script.run(client.resolve_lock_page(wanted), |command, _| match command {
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
        let mut script = Script::new(&["m"]);
        let report = resolve_page(&mut script, page("", 0));
        assert_eq!(
            report,
            ResolveLocksReport { locks: 2, alive: Some(600), rest: Some("m".into()) }
        );
        let resolved = |command: &Command| match command {
            Command::ResolveLock { request, .. } => Some(request.start_version),
            _ => None,
        };
        assert_eq!(script.commands.iter().filter_map(resolved).collect::<Vec<_>>(), [500]);
        assert_eq!(resolve_page(&mut script, page("m", 0)), ResolveLocksReport::default());
    }

    #[test]
    fn a_live_transaction_that_is_too_old_is_rolled_back() {
        let mut script = Script::new(&["m"]);
        let report = resolve_page(&mut script, page("", 600));
        assert_eq!((report.locks, report.alive), (2, None));
    }

    #[test]
    fn a_lock_without_a_valid_primary_does_not_stop_the_others() {
        assert_eq!(resolve_beside_a_stuck_lock(0), Some(500), "the reason may be temporary");
        assert_eq!(resolve_beside_a_stuck_lock(500), None);
    }

    /// Returns the start of the oldest transaction that has to be kept.
    fn resolve_beside_a_stuck_lock(end_alive: u64) -> Option<u64> {
        let mut script = Script::new(&[]);
        let client = script.client.clone();
        let report =
            script.run(client.resolve_lock_page(page("", end_alive)), |command, _| match command {
                Command::ScanLock(_) => {
                    let locks = vec![lock("a", "x", 500, 1), lock("b", "b", 600, 1)];
                    answered(Answer::ScanLock(ScanLockResponse { locks, ..Default::default() }))
                }
                Command::CheckTxnStatus(asked) => {
                    let mismatch = PrimaryMismatch { lock_info: Some(lock("x", "y", 500, 1)) };
                    let error =
                        KeyError { primary_mismatch: Some(mismatch), ..KeyError::default() };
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
