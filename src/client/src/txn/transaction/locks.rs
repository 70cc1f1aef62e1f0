//! The locks of a pessimistic transaction, which it takes as it goes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Mode, Transaction};
use crate::error::Result;
use crate::transport::TaskHandle;
use crate::txn::Command;
use crate::txn::acquire::{Acquired, LockRequest, acquire};
use crate::txn::commit::PessimisticLocks;
use crate::txn::heart_beat::{PrimaryLock, ttl_ms};

/// The locks of a transaction that has at least one.
#[derive(Debug)]
pub(super) struct HeldLocks {
    pub(super) primary: Bytes,
    pub(super) locks: PessimisticLocks,
    /// The keys that were read before, and were found unchanged when they were locked.
    pub(super) validated: BTreeSet<Bytes>,
    /// The timestamp at which the first key was locked.
    pub(super) first_locked_at: u64,
    /// It keeps the locks alive until it is dropped.
    pub(super) heartbeats: TaskHandle<()>,
}

impl HeldLocks {
    /// Releases all locks. They may be newer than `for_update_ts`, because a failed request may
    /// have renewed them.
    pub(super) fn release(self, start_ts: u64) -> Command {
        Command::pessimistic_rollback(self.locks.keys.into_iter().collect(), start_ts, u64::MAX)
    }
}

impl Transaction {
    /// The primary key of the pessimistic locks, and the latest timestamp at which one was taken.
    #[doc(hidden)]
    pub fn pessimistic_primary(&self) -> Option<(&Bytes, u64)> {
        self.held.as_ref().map(|held| (&held.primary, held.locks.for_update_ts))
    }

    pub(super) fn holds_lock(&self, key: &Bytes) -> bool {
        self.held.as_ref().is_some_and(|held| held.locks.keys.contains(key))
    }

    pub(super) async fn lock_if_pessimistic(&mut self, keys: &[Bytes]) -> Result<()> {
        if self.options.mode != Mode::Pessimistic {
            return Ok(());
        }
        let unlocked = Vec::from_iter(keys.iter().filter(|key| !self.holds_lock(key)).cloned());
        self.acquire(&unlocked, false).await.map(drop)
    }

    /// Takes pessimistic locks, and returns the values of their keys if they are wanted.
    pub(super) async fn acquire(
        &mut self,
        keys: &[Bytes],
        returns_values: bool,
    ) -> Result<BTreeMap<Bytes, Bytes>> {
        let Some(request) = self.lock_request(keys, returns_values) else {
            return Ok(BTreeMap::new());
        };
        // The primary may be locked long before the other keys are.
        let first_heartbeats = request.is_first.then(|| self.start_heartbeats(&request.primary));
        let deadline = self.snapshot.deadline();
        let outcome = Box::pin(acquire(self.snapshot.client(), &request, deadline)).await;
        self.has_lock_conflicted = outcome.as_ref().is_err_and(|error| error.is_conflict());
        let Acquired { for_update_ts, values } = outcome?;

        if let Some(heartbeats) = first_heartbeats {
            self.held = Some(HeldLocks {
                primary: request.primary,
                locks: PessimisticLocks { keys: BTreeSet::new(), for_update_ts },
                validated: BTreeSet::new(),
                first_locked_at: for_update_ts,
                heartbeats,
            });
            // Its locks hold the safe point back now. Unlike a barrier, they let an administrator
            // end the transaction.
            self.snapshot.reader.leave();
        }
        let held = self.held.as_mut().expect("the first lock has set it");
        held.locks.keys.extend(request.new_keys);
        held.locks.for_update_ts = for_update_ts;
        held.validated.extend(request.read);
        Ok(values)
    }

    /// Returns `None` if there are no keys.
    fn lock_request(&self, keys: &[Bytes], returns_values: bool) -> Option<LockRequest> {
        let keys = Vec::from_iter(BTreeSet::from_iter(keys.iter().cloned()));
        let first_key = keys.first()?;
        let held = self.held.as_ref();
        let reads = self.reads.lock();
        let is_validated = |key: &Bytes| held.is_some_and(|held| held.validated.contains(key));
        let read = keys.iter().filter(|key| reads.contains(key) && !is_validated(key));
        let client = self.snapshot.client();
        Some(LockRequest {
            start_ts: self.start_ts(),
            primary: held.map_or(first_key, |held| &held.primary).clone(),
            new_keys: keys.iter().filter(|key| !self.holds_lock(key)).cloned().collect(),
            read: read.cloned().collect(),
            returns_values,
            lock_ttl_ms: ttl_ms(client.now().since(self.began), client.settings.lock_ttl),
            is_first: held.is_none(),
            keys,
        })
    }

    fn start_heartbeats(&self, primary: &Bytes) -> TaskHandle<()> {
        let client = self.snapshot.client().clone();
        let ttl = client.settings.lock_ttl;
        let lock = PrimaryLock { key: primary.clone(), start_ts: self.start_ts(), ttl };
        let heartbeats = async move { lock.keep_alive(&client).await };
        self.snapshot.client().transport().spawn_owned(heartbeats)
    }
}
