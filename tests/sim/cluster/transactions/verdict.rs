//! Checks at the end of a run: nothing is left over, and clients were told what the stores hold.

use crate::cluster::Cluster;
use crate::invariants::Failure;
use crate::txn::history::TxnCounts;
use engine::{Cf, Engine};
use txn::Key;
use txn::command::{Command, Outcome};
use txn::record::{Lock, Write, WriteKind};

impl Cluster {
    pub fn txn_counts(&self) -> &TxnCounts {
        &self.txns.history.counts
    }

    pub fn has_transactions(&self) -> bool {
        !self.txns.clients.is_empty()
    }

    /// Whether no store has a pending command, a latch or a memory lock. Only meaningful when all
    /// clients are idle.
    pub fn has_no_pending_command(&self) -> bool {
        let machines = self.processes.iter().filter_map(|process| process.running.as_ref());
        let mut nodes = machines.map(|running| &running.txn);
        nodes.all(|node| node.executor.is_empty() && node.concurrency.has_no_memory_locks())
    }

    /// A status check may roll back a transaction only if its lock TTL had expired.
    pub(super) fn check_lifetime(&mut self, store: usize, command: &Command, outcome: &Outcome) {
        let (Command::CheckTxnStatus(check), Outcome::Done(done)) = (command, outcome) else {
            return;
        };
        if done.released.is_empty() {
            return;
        }
        let engine = &self.processes[store].engine;
        let lock = engine.get(Cf::Lock, check.primary.encoded()).ok().flatten();
        let lock = lock.and_then(|record| Lock::decode(&record).ok());
        let lock = lock.filter(|lock| lock.start_ts == check.start_ts);
        if lock.is_some_and(|lock| !lock.is_expired(check.current_ts)) {
            let what = format!("transaction {} was declared dead while it lived", check.start_ts);
            let failure = Failure::new("I12 live transactions are not rolled back", what);
            self.txns.violation.get_or_insert(failure);
        }
    }

    /// Reports the first violation found in a store since the last call.
    pub(crate) fn check_stores(&mut self) -> Result<(), Failure> {
        self.txns.violation.take().map_or(Ok(()), Err)
    }

    /// What the last rounds of garbage collection should have removed: a lock that can be resolved,
    /// or a second version of a key without a lock at or below the safe point.
    pub(super) fn garbage_left(&self, safe_point: u64) -> Option<String> {
        let data = self.model.data();
        let unresolvable = self.unresolvable_locks();
        let mut last = None;
        for ((cf, key), record) in &data {
            match cf {
                Cf::Lock => {
                    let lock = Lock::decode(record).ok();
                    if lock.is_none_or(|lock| !unresolvable.contains(&lock.start_ts)) {
                        return Some(format!("{key:?} is still locked"));
                    }
                }
                Cf::Write => {
                    let (key, ts) = Key::split(key).ok()?;
                    let is_rollback =
                        Write::decode(record).is_ok_and(|write| write.kind == WriteKind::Rollback);
                    if ts.get() > safe_point || is_rollback {
                        continue;
                    }
                    if last.as_ref() == Some(&key) {
                        return Some(format!("{key:?} has versions that nobody can read"));
                    }
                    last = Some(key);
                }
                _ => {}
            }
        }
        None
    }

    /// Checks that garbage collection has left nothing in its last round.
    pub fn check_collected(&self) -> Result<(), Failure> {
        match self.garbage_left(self.txns.collector.resolved) {
            Some(what) => Err(Failure::new("I14 garbage is collected", what)),
            None => Ok(()),
        }
    }

    /// Checks all transactions of the run.
    pub fn check_transactions(&self) -> Result<(), Failure> {
        self.check_collected()?;
        let mut versions = self.model.versions().for_checker();
        versions.retain(|key, _| !self.txns.keys.is_destroyed(key));
        for watcher in &self.txns.watchers {
            let judged = watcher.check(&versions, |key| self.txns.keys.is_destroyed(key));
            judged.map_err(|what| Failure::new(super::watches::PROPERTY, what))?;
        }
        let judged = self.txns.history.check(&versions);
        judged.map_err(|what| Failure::new("I12 snapshot isolation", what))
    }
}
