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
//! Either all keys get locked, or none stays locked. A store may grant a lock long after it was
//! requested. So when an acquisition fails, or its future is dropped, the locks are released at
//! once, and again when no request is in flight any more.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::codec::encode;
use proto::kvrpcpb::{Mutation, Op, PessimisticLockRequest};

use super::execution::{Execution, Role};
use super::read_set::ReadSet;
use super::validation::Validation;
use crate::client::Client;
use crate::core::state::Core;
use crate::core::time::Instant;
use crate::core::txn_command::{Answer, Command};
use crate::error::{Error, Result};

/// Keys to lock, for which transaction, and how.
#[derive(Clone, Debug)]
pub(super) struct LockRequest {
    pub(super) start_ts: u64,
    pub(super) primary: Bytes,
    /// The keys to lock, without duplicates.
    pub(super) keys: Vec<Bytes>,
    /// Those of `keys` that the transaction does not hold yet. A failure releases them.
    pub(super) new_keys: Vec<Bytes>,
    /// Those of `keys` that the transaction has read at `start_ts`. They must not have changed.
    pub(super) read: Vec<Bytes>,
    pub(super) returns_values: bool,
    /// The time to live of the locks, counted from `start_ts`.
    pub(super) lock_ttl_ms: u64,
    /// Whether the transaction has locked no key before.
    pub(super) is_first: bool,
}

/// The result of a successful acquisition.
#[derive(Debug, PartialEq)]
pub(super) struct Acquired {
    /// The timestamp at which the keys were locked.
    pub(super) for_update_ts: u64,
    /// The values of the keys that exist, if they were requested.
    pub(super) values: BTreeMap<Bytes, Bytes>,
}

/// Locks all keys of the request.
pub(super) async fn acquire(
    client: &Client,
    request: &LockRequest,
    deadline: Instant,
) -> Result<Acquired> {
    let mut acquisition = Acquisition { client, request, deadline, unconfirmed: None };
    let acquired = loop {
        let for_update_ts = client.timestamp_before(deadline).await?;
        match acquisition.lock_all(for_update_ts).await {
            Ok(values) => break Acquired { for_update_ts, values },
            Err(Error::Conflict(_)) if client.now() < deadline => acquisition.settle().await,
            Err(error) => return Err(error),
        }
    };

    let mut reads = ReadSet::default();
    request.read.iter().for_each(|key| reads.add_key(key));
    let reads = reads.since(request.start_ts);
    let validation = Validation { reads: &reads, changes: &[], start_ts: request.start_ts };
    validation.run(client, acquired.for_update_ts, deadline).await?;

    acquisition.unconfirmed = None;
    Ok(acquired)
}

/// Releases its unconfirmed locks when it is dropped.
struct Acquisition<'a> {
    client: &'a Client,
    request: &'a LockRequest,
    deadline: Instant,
    /// The last request for locks, with its timestamp.
    unconfirmed: Option<(Execution, u64)>,
}

impl Acquisition<'_> {
    /// Returns the values, if they are wanted.
    async fn lock_all(&mut self, for_update_ts: u64) -> Result<BTreeMap<Bytes, Bytes>> {
        let LockRequest { keys, primary, is_first, returns_values, .. } = self.request;
        let answers = if *is_first && !self.client.with_core(|core| in_one_region(core, keys)) {
            let mut answers = self.lock(vec![primary.clone()], for_update_ts).await?;
            let others = keys.iter().filter(|key| *key != primary).cloned().collect();
            answers.extend(self.lock(others, for_update_ts).await?);
            answers
        } else {
            self.lock(keys.clone(), for_update_ts).await?
        };
        if *returns_values { values_of(answers) } else { Ok(BTreeMap::new()) }
    }

    async fn lock(
        &mut self,
        keys: Vec<Bytes>,
        for_update_ts: u64,
    ) -> Result<Vec<(Command, Answer)>> {
        let mutation =
            |key| Mutation { op: Op::PessimisticLock as i32, key, ..Mutation::default() };
        // The locks get no `min_commit_ts`. The prewrite would keep it, and readers could then push
        // a commit that validates its reads.
        let command = Command::PessimisticLock(PessimisticLockRequest {
            is_first_lock: self.request.is_first && keys.len() == 1,
            mutations: keys.into_iter().map(mutation).collect(),
            primary_lock: self.request.primary.clone(),
            start_version: self.request.start_ts,
            lock_ttl: self.request.lock_ttl_ms,
            for_update_ts,
            return_values: self.request.returns_values,
            ..PessimisticLockRequest::default()
        });
        let execution = Execution::new(self.client, Role::Writer, self.deadline);
        let (execution, _) = self.unconfirmed.insert((execution, for_update_ts));
        execution.run(vec![command]).await
    }

    /// Waits for the other parts of a request that has failed.
    async fn settle(&mut self) {
        if let Some((execution, _)) = &mut self.unconfirmed {
            execution.fan_out.drain().await;
        }
    }
}

impl Drop for Acquisition<'_> {
    fn drop(&mut self) {
        let Some((mut execution, for_update_ts)) = self.unconfirmed.take() else { return };
        let LockRequest { new_keys, start_ts, .. } = self.request;
        let release = Command::pessimistic_rollback(new_keys.clone(), *start_ts, for_update_ts);
        let client = self.client.clone();
        // After an error, other clients release the locks when they have expired.
        self.client.shared.background.start(async move {
            _ = client.execute(release.clone()).await;
            if execution.fan_out.has_running_parts() {
                execution.fan_out.drain().await;
                _ = client.execute(release).await;
            }
        });
    }
}

/// Whether all keys are known to lie in one region.
fn in_one_region(core: &mut Core, keys: &[Bytes]) -> bool {
    let first = keys.first().and_then(|key| core.regions.locate(&encode(key)));
    first.is_some_and(|route| keys.iter().all(|key| route.contains(&encode(key))))
}

/// The returned values by key.
fn values_of(answers: Vec<(Command, Answer)>) -> Result<BTreeMap<Bytes, Bytes>> {
    let mut found = BTreeMap::new();
    for (command, answer) in answers {
        let (Command::PessimisticLock(request), Answer::PessimisticLock(answer)) =
            (command, &answer)
        else {
            return Err(answer.unexpected());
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

#[cfg(test)]
mod tests {
    use proto::kvrpcpb::{KeyError, PessimisticLockResponse, WriteConflict};

    use super::*;
    use crate::core::Attempt;
    use crate::test_script::{Script, answered};

    const START: u64 = 900 << 18;

    /// Locks the keys, of which the first is the primary, and waits for the background.
    fn lock_keys(
        script: &mut Script,
        keys: &[&'static str],
        mut answer: impl FnMut(&Command) -> Attempt,
    ) -> Result<Acquired> {
        let keys = Vec::from_iter(keys.iter().map(|key| Bytes::from(*key)));
        let request = LockRequest {
            start_ts: START,
            primary: keys[0].clone(),
            new_keys: keys.clone(),
            keys,
            read: Vec::new(),
            returns_values: true,
            lock_ttl_ms: 20_000,
            is_first: true,
        };
        let client = script.client.clone();
        let acquiring = async {
            let outcome = acquire(&client, &request, client.deadline()).await;
            client.shared.background.until_idle().await;
            outcome
        };
        script.run(acquiring, |command, _| match command {
            Command::PessimisticRollback(_) => {
                answered(Answer::PessimisticRollback(Default::default()))
            }
            _ => answer(command),
        })
    }

    fn granted(command: &Command) -> Attempt {
        let values = command.keys().into_iter().cloned().collect();
        answered(Answer::PessimisticLock(PessimisticLockResponse { values, ..Default::default() }))
    }

    #[test]
    fn the_primary_is_locked_before_keys_in_other_regions() {
        let mut script = Script::new(&["c", "m"]);
        let outcome = lock_keys(&mut script, &["k", "a", "x"], granted);
        let values = ["a", "k", "x"].map(|key| (Bytes::from(key), Bytes::from(key))).into();
        assert_eq!(outcome, Ok(Acquired { for_update_ts: script.timestamp, values }));
        assert_eq!(script.commands[0].keys(), ["k"]);
        assert_eq!(script.commands.len(), 3, "{:?}", script.commands);
    }

    #[test]
    fn keys_in_one_region_are_locked_with_one_request() {
        let mut script = Script::new(&["m"]);
        lock_keys(&mut script, &["k", "a"], granted).unwrap();
        assert_eq!(script.commands.len(), 1);
    }

    #[test]
    fn all_keys_are_locked_again_after_a_conflict_and_released_after_a_failure() {
        let mut script = Script::new(&["m"]);
        let conflict = KeyError { conflict: Some(WriteConflict::default()), ..Default::default() };
        let abort = KeyError { abort: "it has been rolled back".to_owned(), ..Default::default() };
        let mut refusals = [conflict, abort].into_iter();
        let outcome = lock_keys(&mut script, &["k", "x"], |command| {
            if command.keys() == ["k"] {
                return granted(command);
            }
            let errors = vec![refusals.next().unwrap()];
            answered(Answer::PessimisticLock(PessimisticLockResponse {
                errors,
                ..Default::default()
            }))
        });
        assert!(matches!(outcome, Err(Error::RolledBack(_))), "{outcome:?}");
        let (requests, releases) = script.commands.split_at(4);
        assert_eq!(Vec::from_iter(requests.iter().flat_map(Command::keys)), ["k", "x", "k", "x"]);
        let release = |key: &'static str| {
            Command::pessimistic_rollback(vec![key.into()], START, script.timestamp)
        };
        assert_eq!(releases, ["x", "k"].map(release));
    }
}
