//! The callers of the transactions that hold locks in this store.
//!
//! A transaction is remembered when it writes or renews a lock, and forgotten when one of its locks
//! is released. A commit in one phase writes no lock, and so costs nothing here. After a restart or
//! a change of leader, the holder is unknown until it next writes or renews a lock in this store.

use std::collections::BTreeMap;

use engine::{Cf, Op};
use parking_lot::Mutex;
use txn::TimeStamp;
use txn::command::{Command, Done};

use super::names::CallerName;

/// Beyond this number the oldest transaction is forgotten. Those whose locks were released under
/// another leader end that way.
const TRANSACTIONS_MAX: usize = 32 * 1024;

/// The callers by the start timestamps of their transactions.
#[derive(Debug, Default)]
pub(crate) struct LockHolders(Mutex<BTreeMap<TimeStamp, CallerName>>);

impl LockHolders {
    pub(crate) fn of(&self, start_ts: TimeStamp) -> Option<CallerName> {
        self.0.lock().get(&start_ts).cloned()
    }

    /// Notes the locks that a command of `caller` writes and releases.
    pub(crate) fn update(&self, command: &Command, done: &Done, caller: Option<&CallerName>) {
        for of_transaction in done.released.chunk_by(|one, next| one.start_ts == next.start_ts) {
            self.0.lock().remove(&of_transaction[0].start_ts);
        }
        // Other commands rewrite the locks of transactions that are not their caller's.
        let is_of_holder = matches!(
            command,
            Command::Prewrite(_) | Command::PessimisticLock(_) | Command::TxnHeartBeat(_)
        );
        let is_lock = |op: &Op| matches!(op, Op::Put { cf: Cf::Lock, .. });
        if let Some(caller) = caller
            && is_of_holder
            && done.modifies.as_slice().iter().any(is_lock)
        {
            self.remember(command.start_ts(), caller);
        }
    }

    fn remember(&self, start_ts: TimeStamp, caller: &CallerName) {
        let mut holders = self.0.lock();
        holders.entry(start_ts).or_insert_with(|| caller.clone());
        if holders.len() > TRANSACTIONS_MAX {
            holders.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_transaction_is_forgotten_beyond_the_limit() {
        let holders = LockHolders::default();
        for start_ts in 0..=TRANSACTIONS_MAX as u64 {
            holders.remember(start_ts.into(), &CallerName::ThisStore);
        }
        assert_eq!(holders.of(0.into()), None);
        assert_eq!(holders.of(1.into()), Some(CallerName::ThisStore));
    }
}
