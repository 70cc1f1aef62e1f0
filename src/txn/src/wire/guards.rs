//! The extensions of KvPrewrite for guarded mutations.

use proto::counter;
use proto::kvrpcpb::{self, Op, PrewriteRequest};

use super::validation::{InvalidRequest, KEYS_MAX, count, range, unset};
use crate::command::{Checks, Guard, ReadKeys, ReadRange, WaitTimeout};
use crate::key::Key;
use crate::time_stamp::TimeStamp;

/// Also refuses guards beside the features of other transactions.
pub(super) fn checks(request: &PrewriteRequest) -> Result<Checks, InvalidRequest> {
    let has_guard = |mutation: &kvrpcpb::Mutation| mutation.guard.is_some();
    if !request.mutations.iter().any(has_guard) {
        unset("identity without guards", request.identity.is_some())?;
        unset("reads without guards", !request.reads.is_empty())?;
        unset("wait_timeout without guards", request.wait_timeout != 0)?;
        return Ok(Checks::default());
    }
    unset("mutations with and without guards", !request.mutations.iter().all(has_guard))?;
    unset("for_update_ts with guards", request.for_update_ts != 0)?;
    unset("reads with use_async_commit", !request.reads.is_empty() && request.use_async_commit)?;
    for mutation in &request.mutations {
        let checks_absence = matches!(mutation.op(), Op::Insert | Op::CheckNotExists);
        unset("another check beside a guard", checks_absence || mutation.assertion != 0)?;
    }
    count("reads", request.reads.len(), KEYS_MAX)?;
    Ok(Checks {
        identity: match &request.identity {
            Some(kvrpcpb::Identity { hash, after }) => {
                let hash = hash[..].try_into();
                let hash =
                    hash.map_err(|_| InvalidRequest::new("identity.hash", "not 16 bytes"))?;
                Some((hash, TimeStamp::new(*after)))
            }
            None => None,
        },
        reads: request.reads.iter().map(read_range).collect(),
        validating_at: None,
        wait: (request.wait_timeout > 0).then_some(WaitTimeout::Millis(request.wait_timeout)),
    })
}

fn read_range(kvrpcpb::ReadRange { start_key, end_key, after }: &kvrpcpb::ReadRange) -> ReadRange {
    let keys = match end_key.strip_prefix(&start_key[..]) {
        Some([0]) => ReadKeys::One(Key::from_user(start_key)),
        _ => ReadKeys::Range(range(start_key, end_key)),
    };
    ReadRange { keys, after: TimeStamp::new(*after) }
}

pub(super) fn guard(kvrpcpb::Guard { unchanged_since, version }: kvrpcpb::Guard) -> Guard {
    Guard {
        unchanged_since: unchanged_since.map(TimeStamp::new),
        version: version.map(TimeStamp::new),
    }
}

/// What an add adds.
pub(super) fn amount(add: &kvrpcpb::Mutation) -> Result<i64, InvalidRequest> {
    unset("mutations.op Add without a guard", add.guard.is_none())?;
    counter::parse(&add.value).map_err(|error| InvalidRequest::new("mutations.value", error))
}
