//! Validation of request fields: keys, values, timestamps, counts, and features that are not
//! supported.

use std::fmt;

use bytes::Bytes;
use engine::KeyRange;
use proto::codec;
use proto::kvrpcpb::{self, Context, IsolationLevel};
use proto::limits::{KEY_BYTES_MAX, WRITE_BYTES_MAX};

use crate::key::Key;
use crate::key_error::{Assertion, KeyError};
use crate::mvcc::ReadView;
use crate::time_stamp::TimeStamp;

/// Maximum number of keys in a request that changes them. TiKV's clients divide transactions by
/// size only: Java's sends up to 32768 short keys at once, and Rust's rolls back all keys of a
/// region.
pub(super) const KEYS_MAX: usize = 128 << 10;

/// Names the invalid field and the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidRequest(String);

impl InvalidRequest {
    pub fn new(field: &str, why: impl fmt::Display) -> Self {
        Self(format!("{field}: {why}"))
    }

    /// The refusal of a number that its enumeration does not have.
    pub(super) fn unknown(field: &str, number: i32) -> Self {
        Self::new(field, format_args!("unknown: {number}"))
    }

    pub(super) fn not_served(field: &str) -> Self {
        Self::new(field, "not served")
    }
}

impl fmt::Display for InvalidRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<InvalidRequest> for KeyError {
    fn from(refusal: InvalidRequest) -> Self {
        Self::Abort(refusal.0)
    }
}

type Validated<T> = Result<T, InvalidRequest>;

/// Refuses an unsupported field that is set.
pub(super) fn unset(field: &str, is_set: bool) -> Validated<()> {
    if is_set { Err(InvalidRequest::not_served(field)) } else { Ok(()) }
}

/// The refusal of an operation that the protocol files of this project do not declare.
pub(super) fn unknown_op(op: i32) -> InvalidRequest {
    match op {
        7 => InvalidRequest::not_served("mutations.op SharedLock"),
        8 => InvalidRequest::not_served("mutations.op SharedPessimisticLock"),
        _ => InvalidRequest::unknown("mutations.op", op),
    }
}

pub(super) fn key(field: &str, user_key: &[u8]) -> Validated<Key> {
    user_key_bytes(field, user_key)?;
    Ok(Key::from_user(user_key))
}

/// Checks the length of a user key.
pub(super) fn user_key_bytes(field: &str, user_key: &[u8]) -> Validated<()> {
    match user_key.len() {
        0 => Err(InvalidRequest::new(field, "empty")),
        // SurrealDB looks for TiKV's name of the error in the text.
        len if len > KEY_BYTES_MAX => Err(InvalidRequest::new(
            field,
            format_args!("{len} bytes; the limit is {KEY_BYTES_MAX} (KeyTooLarge)"),
        )),
        _ => Ok(()),
    }
}

pub(super) fn write_keys(field: &str, user_keys: &[Bytes]) -> Validated<Vec<Key>> {
    count(field, user_keys.len(), KEYS_MAX)?;
    user_keys.iter().map(|user_key| key(field, user_key)).collect()
}

pub(super) fn count(field: &str, len: usize, max: usize) -> Validated<()> {
    if len > max {
        return Err(InvalidRequest::new(field, format_args!("{len} of them; the limit is {max}")));
    }
    Ok(())
}

pub(super) fn write_bytes(field: &str, len: usize) -> Validated<()> {
    if len > WRITE_BYTES_MAX {
        return Err(InvalidRequest::new(
            field,
            format_args!("{len} bytes; the limit is {WRITE_BYTES_MAX}"),
        ));
    }
    Ok(())
}

/// A start timestamp that the scheduler can have handed out.
pub(super) fn start_ts(field: &str, ts: u64) -> Validated<TimeStamp> {
    match ts {
        0 => Err(InvalidRequest::new(field, "zero")),
        ts => optional_ts(field, ts),
    }
}

/// A commit timestamp; it must be above `start`.
pub(super) fn commit_ts(field: &str, start: TimeStamp, ts: u64) -> Validated<TimeStamp> {
    if ts <= start.get() || ts == u64::MAX {
        let why = format!("{ts} is not a timestamp after the start of transaction {start}");
        return Err(InvalidRequest::new(field, why));
    }
    Ok(TimeStamp::new(ts))
}

/// Zero, or a timestamp other than [`TimeStamp::MAX`].
pub(super) fn optional_ts(field: &str, ts: u64) -> Validated<TimeStamp> {
    if ts == u64::MAX {
        return Err(InvalidRequest::new(field, "the greatest number is not a timestamp"));
    }
    Ok(TimeStamp::new(ts))
}

pub(super) fn view(context: Option<&Context>, version: u64) -> Validated<ReadView> {
    let view = ReadView::at(TimeStamp::new(version));
    let Some(context) = context else { return Ok(view) };
    let ignores_locks = match IsolationLevel::try_from(context.isolation_level) {
        Ok(IsolationLevel::Si) => false,
        Ok(IsolationLevel::Rc) => true,
        Ok(level) => {
            return Err(InvalidRequest::not_served(&format!("context.isolation_level {level:?}")));
        }
        Err(_) => return Err(InvalidRequest::new("context.isolation_level", "unknown")),
    };
    let set = |txns: &[u64]| txns.iter().copied().map(TimeStamp::new).collect();
    Ok(ReadView {
        bypass_locks: set(&context.resolved_locks),
        committed_locks: set(&context.committed_locks),
        ignores_locks,
        ..view
    })
}

/// The range of encoded keys between two user keys of any length; an empty key means no bound.
pub(super) fn range(lower: &[u8], upper: &[u8]) -> KeyRange {
    let bound = |key: &[u8]| (!key.is_empty()).then(|| codec::encode(key));
    KeyRange { lower: bound(lower).unwrap_or_default(), upper: bound(upper) }
}

pub(super) fn assertion(assertion: i32) -> Validated<Assertion> {
    match kvrpcpb::Assertion::try_from(assertion) {
        Ok(kvrpcpb::Assertion::None) => Ok(Assertion::None),
        Ok(kvrpcpb::Assertion::Exist) => Ok(Assertion::Exist),
        Ok(kvrpcpb::Assertion::NotExist) => Ok(Assertion::NotExist),
        Err(_) => Err(InvalidRequest::unknown("mutations.assertion", assertion)),
    }
}
