//! Finds out what the answer of a region means for its command.

use std::mem::take;

use bytes::Bytes;
use proto::kvrpcpb::{BatchGetRequest, BatchGetResponse, KeyError, KvPair, LockInfo};

use crate::error::{Error, Result};
use crate::txn::key_error::{KeyErrorKind, classify_key_error};
use crate::txn::{Answer, Command};

/// A classified answer.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it is taken apart at once")]
pub(super) enum CommandResult {
    /// The command has succeeded.
    Success(Command, Answer),
    /// The command met these locks. Contains the command to run again, and the part that was
    /// answered, if any.
    Locked(Vec<LockInfo>, Command, Option<Box<(Command, Answer)>>),
    /// The command has failed for good.
    Failed(Error),
    /// The response would be too large: the command has to be split.
    TooLarge(Command, String),
}

/// Takes the errors out of the answer to a command, and classifies it by them.
pub(super) fn classify_answer(command: Command, mut answer: Answer) -> CommandResult {
    let listed = |error: &mut Option<KeyError>| Vec::from_iter(error.take());
    let errors = match (&command, &mut answer) {
        (Command::Get(_), Answer::Get(r)) => listed(&mut r.error),
        (Command::BatchGet(_), Answer::BatchGet(r)) => match locked_pairs(&mut r.pairs) {
            // A store reports a refusal both as the error of the response and in a pair.
            Err(Error::Refused(reason)) => {
                return CommandResult::TooLarge(command, reason);
            }
            Err(error) => return CommandResult::Failed(error),
            Ok(locks) if locks.is_empty() => listed(&mut r.error),
            Ok(locks) if r.error.is_none() => return classify_batch_get(&command, locks, take(r)),
            // The store met the lock before it read anything, so no key was answered.
            Ok(locks) => return CommandResult::Locked(locks, command, None),
        },
        (Command::Scan(_), Answer::Scan(r)) => match locked_pairs(&mut r.pairs) {
            Err(error) => return CommandResult::Failed(error),
            Ok(locks) if locks.is_empty() => listed(&mut r.error),
            Ok(locks) => return CommandResult::Locked(locks, command, None),
        },
        (Command::Prewrite(_), Answer::Prewrite(r)) => take(&mut r.errors),
        (Command::PessimisticLock(_), Answer::PessimisticLock(r)) => take(&mut r.errors),
        (Command::PessimisticRollback(_), Answer::PessimisticRollback(r)) => take(&mut r.errors),
        (Command::Commit(_), Answer::Commit(r)) => listed(&mut r.error),
        (Command::BatchRollback(_), Answer::BatchRollback(r)) => listed(&mut r.error),
        (Command::TxnHeartBeat(_), Answer::TxnHeartBeat(r)) => listed(&mut r.error),
        (Command::ScanLock(_), Answer::ScanLock(r)) => listed(&mut r.error),
        (Command::Changes(_), Answer::Changes(r))
            if r.changes.is_empty() && !r.locks.is_empty() =>
        {
            return CommandResult::Locked(take(&mut r.locks), command, None);
        }
        (Command::Changes(_), Answer::Changes(r)) => listed(&mut r.error),
        (Command::DeleteRange(_), Answer::DeleteRange(r)) if r.error.is_empty() => Vec::new(),
        (Command::DeleteRange(_), Answer::DeleteRange(r)) => {
            return CommandResult::Failed(Error::Refused(take(&mut r.error)));
        }
        (_, answer) => return CommandResult::Failed(answer.unexpected()),
    };
    classify_errors(command, errors, answer)
}

/// Classifies an answer by its errors. A fatal error takes precedence over locks, since waiting for
/// them would not help.
fn classify_errors(command: Command, errors: Vec<KeyError>, answer: Answer) -> CommandResult {
    let mut locks = Vec::new();
    for error in errors {
        match classify_key_error(error) {
            KeyErrorKind::Locked(lock) => locks.push(*lock),
            KeyErrorKind::Fatal(error) => return CommandResult::Failed(error),
            KeyErrorKind::CommitTooEarly => {
                let what = "the commit timestamp is too early".to_owned();
                return CommandResult::Failed(Error::RolledBack(what));
            }
            KeyErrorKind::AnswerTooLarge(reason) => {
                return CommandResult::TooLarge(command, reason);
            }
            KeyErrorKind::NotFound => {
                let what = "its locks do not exist any more".to_owned();
                return CommandResult::Failed(Error::RolledBack(what));
            }
            KeyErrorKind::PrimaryMismatch => {
                let what = "a store has another key as the primary".to_owned();
                return CommandResult::Failed(Error::Malformed(what));
            }
        }
    }
    match locks.is_empty() {
        true => CommandResult::Success(command, answer),
        false => CommandResult::Locked(locks, command, None),
    }
}

/// Removes the locked pairs and returns their locks.
fn locked_pairs(pairs: &mut Vec<KvPair>) -> Result<Vec<LockInfo>> {
    let mut locks = Vec::new();
    let mut failure = None;
    pairs.retain_mut(|pair| {
        let Some(error) = pair.error.take() else { return true };
        match classify_key_error(*error) {
            KeyErrorKind::Locked(lock) => locks.push(*lock),
            KeyErrorKind::Fatal(error) => failure = Some(error),
            KeyErrorKind::AnswerTooLarge(reason) => failure = Some(Error::Refused(reason)),
            other => {
                failure = Some(Error::Malformed(format!("{other:?} instead of a value")));
            }
        }
        false
    });
    failure.map_or(Ok(locks), Err)
}

/// Splits a batched read so that only the locked keys are read again. The others were read at the
/// same timestamp.
fn classify_batch_get(
    command: &Command,
    locks: Vec<LockInfo>,
    answer: BatchGetResponse,
) -> CommandResult {
    let Command::BatchGet(request) = command else { panic!("{command:?} is no batched read") };
    let is_locked = |key: &&Bytes| locks.iter().any(|lock| lock.key == *key);
    let (locked, free): (Vec<&Bytes>, Vec<&Bytes>) = request.keys.iter().partition(is_locked);
    if locked.is_empty() {
        let what = "a batched read returned locks of other keys".to_owned();
        return CommandResult::Failed(Error::Malformed(what));
    }
    let part = |keys: Vec<&Bytes>| {
        let keys = keys.into_iter().cloned().collect();
        let BatchGetRequest { version, need_commit_ts, .. } = *request;
        Command::BatchGet(BatchGetRequest { context: None, keys, version, need_commit_ts })
    };
    let answered = (!free.is_empty()).then(|| Box::new((part(free), Answer::BatchGet(answer))));
    CommandResult::Locked(locks, part(locked), answered)
}
