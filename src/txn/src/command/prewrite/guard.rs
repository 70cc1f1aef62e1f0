//! Checks a *guarded* mutation: one that says itself what it requires of its key.
//!
//! An optimistic mutation conflicts with every record above the start timestamp. A guarded one
//! *follows* the newest record instead, as if a pessimistic lock had been taken there: its lock has
//! that timestamp as `for_update_ts`. So blind writes and adds never conflict.
//!
//! **A guard that has failed never holds again** for the same request. So a delayed copy of a
//! prewrite cannot succeed after another copy was refused. That is why a key that must be absent
//! must also be unchanged: it could be deleted again.
//!
//! **Identity.** Copies of one commit run as different transactions, perhaps on different nodes.
//! They have the same primary key, whose lock and commit record carry the [`Identity`]. The
//! prewrite of the primary looks for it first, so that only one copy takes effect.

use bytes::Bytes;
use proto::counter;

use super::check::CheckResult;
use super::{Guard, KeyCheck, MutationOp, Prewrite, TxnWrite};
use crate::command::pessimistic_lock::below_safe_point;
use crate::error::Error;
use crate::key::Key;
use crate::key_error::{Assertion, ConflictReason, KeyError};
use crate::mvcc::{MvccReader, TxnRecord};
use crate::record::{Identity, Write, WriteKind};
use crate::reply::{PrewriteReply, Reply};
use crate::time_stamp::TimeStamp;

impl Prewrite {
    /// The reply if another copy of this commit has taken effect, or still may.
    pub(super) fn find_copy(&self, reader: &mut MvccReader<'_>) -> Result<Option<Reply>, Error> {
        let Some((identity, after)) = self.checks.identity else { return Ok(None) };
        let mut keys = self.mutations.iter().map(|mutation| &mutation.key);
        let Some(primary) = keys.find(|key| key.is_of(&self.primary)) else { return Ok(None) };
        let reply = match commit_of(reader, primary, identity, after)? {
            Some((_, write)) if write.start_ts == self.start_ts => return Ok(None),
            Some((committed_before, _)) => {
                Ok(PrewriteReply { committed_before, ..PrewriteReply::default() })
            }
            None if after < reader.safe_point() => Err(too_old(after, reader)),
            None => match reader.lock(primary)? {
                Some(lock) if lock.identity == Some(identity) && lock.start_ts != self.start_ts => {
                    Err(KeyError::Locked { key: self.primary.clone(), lock: Box::new(lock) })
                }
                _ => return Ok(None),
            },
        };
        Ok(Some(Reply::Prewrite(reply.map_err(|error| vec![error]))))
    }

    pub(super) fn check_guarded(
        &self,
        reader: &mut MvccReader<'_>,
        mutation: &TxnWrite,
        guard: Guard,
    ) -> CheckResult<KeyCheck> {
        let key = &mutation.key;
        // A caller cannot know a version above the start timestamp. The client names one to look
        // for a copy, and must get the same refusal whatever else the key has.
        if guard.version > Some(self.start_ts) {
            let newest = reader.version_at(key, TimeStamp::MAX)?;
            return Ok(Err(self.wrong_version(key, put_of(newest.as_ref()))));
        }
        let lock = reader.lock(key)?;
        if let Some(own) = lock.as_ref().filter(|lock| lock.start_ts == self.start_ts) {
            let min_commit_ts = own.use_async_commit.then_some(own.min_commit_ts);
            let min_commit_ts = min_commit_ts.unwrap_or_default();
            return Ok(Ok(KeyCheck::Locked { min_commit_ts, follows: own.for_update_ts }));
        }
        let newest = reader.seek_write(key, TimeStamp::MAX)?.map(|(ts, _)| ts).unwrap_or_default();
        let own_record = match newest >= self.start_ts {
            true => reader.txn_record(key, self.start_ts)?,
            false => TxnRecord::None { overlapped: None },
        };
        let error = match (own_record, lock) {
            (TxnRecord::Committed { commit_ts, .. }, _) => {
                return Ok(Ok(KeyCheck::Committed { commit_ts }));
            }
            _ if self.start_ts <= reader.safe_point() => {
                below_safe_point(self.start_ts, reader.safe_point())
            }
            (TxnRecord::RolledBack { .. }, _) => {
                let rollback = Write::rollback(self.start_ts, true);
                self.conflict(key, self.start_ts, &rollback, ConflictReason::SelfRolledBack)
            }
            (TxnRecord::None { .. }, Some(lock)) => {
                KeyError::Locked { key: key.to_user(), lock: Box::new(lock) }
            }
            (TxnRecord::None { .. }, None) => {
                let follows = newest.max(self.start_ts);
                let sum = self.check_newest_version(reader, mutation, guard)?;
                return Ok(sum.map(|sum| KeyCheck::Follows { follows, sum }));
            }
        };
        Ok(Err(error))
    }

    /// Checks the guard of an unlocked key. For an add, it returns the new value.
    fn check_newest_version(
        &self,
        reader: &mut MvccReader<'_>,
        TxnWrite { key, op, .. }: &TxnWrite,
        guard: Guard,
    ) -> CheckResult<Option<Bytes>> {
        if guard == Guard::default() && !matches!(op, MutationOp::Add(_)) {
            return Ok(Ok(None));
        }
        let newest = reader.version_at(key, TimeStamp::MAX)?;
        let present = put_of(newest.as_ref());
        let version = present.map(|(commit_ts, _)| *commit_ts).unwrap_or_default();
        if guard.version.is_some_and(|wanted| wanted != version) {
            return Ok(Err(self.wrong_version(key, present)));
        }
        if let Some(since) = guard.unchanged_since
            && let Err(error) = self.check_unchanged(reader, key, newest.as_ref(), since)
        {
            return Ok(Err(error));
        }
        let MutationOp::Add(amount) = *op else { return Ok(Ok(None)) };
        let value = match present {
            Some((_, write)) => reader.value_of(key, write)?,
            None => None,
        };
        let sum = counter::add(value.as_deref(), amount);
        Ok(sum.map(Some).map_err(|error| KeyError::NotACounter(format!("key {key}: {error}"))))
    }

    fn wrong_version(&self, key: &Key, present: Option<&(TimeStamp, Write)>) -> KeyError {
        KeyError::AssertionFailed {
            start_ts: self.start_ts,
            key: key.to_user(),
            assertion: Assertion::None,
            existing_start_ts: present.map(|(_, write)| write.start_ts).unwrap_or_default(),
            existing_commit_ts: present.map(|(commit_ts, _)| *commit_ts).unwrap_or_default(),
        }
    }

    /// Fails if `newest`, the newest version of a key, is above `since`.
    pub(super) fn check_unchanged(
        &self,
        reader: &MvccReader<'_>,
        key: &Key,
        newest: Option<&(TimeStamp, Write)>,
        since: TimeStamp,
    ) -> Result<(), KeyError> {
        match newest {
            // A deletion below the safe point may have left no record.
            _ if since < reader.safe_point() => Err(too_old(since, reader)),
            Some((commit_ts, write)) if *commit_ts > since => {
                Err(self.conflict(key, *commit_ts, write, ConflictReason::Optimistic))
            }
            _ => Ok(()),
        }
    }
}

/// Returns `None` for a deletion.
fn put_of(version: Option<&(TimeStamp, Write)>) -> Option<&(TimeStamp, Write)> {
    version.filter(|(_, write)| write.kind == WriteKind::Put)
}

/// The commit record above `after` that has this identity.
fn commit_of(
    reader: &mut MvccReader<'_>,
    primary: &Key,
    identity: Identity,
    after: TimeStamp,
) -> Result<Option<(TimeStamp, Write)>, Error> {
    let mut found = reader.seek_write(primary, TimeStamp::MAX)?;
    while let Some((commit_ts, write)) = found.filter(|(commit_ts, _)| *commit_ts > after) {
        if write.identity == Some(identity) {
            return Ok(Some((commit_ts, write)));
        }
        found = reader.next_write(primary)?;
    }
    Ok(None)
}

pub(super) fn too_old(snapshot: TimeStamp, reader: &MvccReader<'_>) -> KeyError {
    KeyError::BelowSafePoint(format!(
        "the snapshot {snapshot} is below the safe point {} of garbage collection",
        reader.safe_point()
    ))
}
