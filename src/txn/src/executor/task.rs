//! The state of a pending command.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::{Cf, Op};

use super::{CommandId, Effect};
use crate::command::{Command, Next, ReleasedLock, Reply};
use crate::concurrency::Leadership;
use crate::key::Key;
use crate::modify::Modifies;
use crate::record::Lock;

#[derive(Debug)]
pub(super) struct Task<T, H> {
    pub(super) target: Arc<H>,
    pub(super) command: Arc<Command>,
    /// Keys to latch.
    pub(super) keys: Vec<Key>,
    /// Size of the request.
    pub(super) bytes: usize,
    pub(super) callback: T,
    pub(super) stage: Stage,
    /// The leadership of the last snapshot, if the command has written nothing since.
    pub(super) unconfirmed: Option<Leadership>,
    /// The key at which the command waited for a lock and was woken. When it ends, the next command
    /// there must be woken.
    pub(super) woken_at: Option<Key>,
    /// Deadline for all its lock waits; set when the first one begins.
    pub(super) wait_until: Option<Duration>,
    /// When the lock that it waits for last went to another transaction.
    pub(super) holder_changed_at: Option<Duration>,
    /// How often it has waited for a timestamp above the records that it follows.
    pub(super) timestamp_waits: u8,
}

/// Every stage from `Running` to `Writing` holds the latches.
#[derive(Debug)]
pub(super) enum Stage {
    /// The command is queued for its latches.
    Latching,
    /// The command is being processed.
    Running,
    /// The command waits for a timestamp of the scheduler.
    Syncing,
    /// The changes are being replicated; the fields say what follows them.
    Writing(Next, LockChanges, (Leadership, Modifies)),
    /// The command waits for a lock, and gets this reply if the wait times out.
    Waiting(Reply),
}

impl<T, H> Task<T, H> {
    pub(super) fn new(target: H, command: Command, bytes: usize, callback: T) -> Task<T, H> {
        let keys = command.latch_keys();
        Task {
            target: Arc::new(target),
            command: Arc::new(command),
            keys,
            bytes,
            callback,
            stage: Stage::Latching,
            unconfirmed: None,
            woken_at: None,
            wait_until: None,
            holder_changed_at: None,
            timestamp_waits: 0,
        }
    }

    pub(super) fn run<E>(&self, id: CommandId) -> Effect<T, E, H> {
        Effect::Run { id, target: self.target.clone(), command: self.command.clone() }
    }

    pub(super) fn continue_with(&mut self, command: Command) {
        self.keys = command.latch_keys();
        self.command = Arc::new(command);
    }
}

/// The effects of a command on locks that other commands wait for.
#[derive(Debug, Default)]
pub(super) struct LockChanges {
    /// Keys whose locks were removed.
    pub(super) released: BTreeSet<Key>,
    /// The new locks by their keys.
    pub(super) locked: BTreeMap<Key, Lock>,
}

impl LockChanges {
    /// Considers only `watched` keys. No command can start waiting at the others before this one
    /// ends, because it holds their latches.
    pub(super) fn new(
        modifies: &Modifies,
        released: Vec<ReleasedLock>,
        watched: impl Fn(&Key) -> bool,
    ) -> LockChanges {
        let locked = modifies.as_slice().iter().filter_map(|modify| match modify {
            Op::Put { cf: Cf::Lock, key, value } => {
                let key = Key::from_encoded(key.clone()).ok().filter(&watched)?;
                Some((key, Lock::decode(value).ok()?))
            }
            _ => None,
        });
        LockChanges {
            locked: locked.collect(),
            released: released.into_iter().map(|released| released.key).filter(&watched).collect(),
        }
    }
}
