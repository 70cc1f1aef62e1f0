//! Converts the ranges of requests and responses.

use bytes::Bytes;
use client::{KeyRange, Keys};
use proto::keys::prefix_end;
use proto::keyspb::Range;
use proto::limits::KEY_BYTES_MAX;
use tonic::Status;

pub(crate) fn keys_of(range: Range) -> Result<Keys, Status> {
    match range {
        Range { key: Some(key), prefix: None, start: None, end: None } if key.is_empty() => {
            Err(Status::invalid_argument("invalid key: it must not be empty"))
        }
        Range { key: Some(key), prefix: None, start: None, end: None } => Ok(Keys::One(key)),
        Range { key: None, prefix: Some(prefix), start: None, end: None } => {
            Ok(Keys::Range(KeyRange::prefix(prefix)))
        }
        Range { key: None, prefix: None, start, end } if start.is_some() || end.is_some() => {
            Ok(Keys::Range(
                match (first_key_from(start.unwrap_or_default()), end.and_then(first_key_from)) {
                    (Some(start), Some(end)) => (start..end).into(),
                    (Some(start), None) => (start..).into(),
                    (None, _) => (..Bytes::new()).into(),
                },
            ))
        }
        _ => Err(Status::invalid_argument(
            "a range has either a key, or a prefix, or a start and an end or one of these two",
        )),
    }
}

/// Shortens a bound that is longer than any key, such as the longest key with a zero byte, by which
/// a client says how far it has read. `None` if no key lies at or behind it.
fn first_key_from(bound: Bytes) -> Option<Bytes> {
    match bound.get(..=KEY_BYTES_MAX) {
        None => Some(bound),
        Some(_) => Some(prefix_end(&bound[..KEY_BYTES_MAX])).filter(|next| !next.is_empty()),
    }
}

pub(crate) fn key_range(range: Range) -> Result<KeyRange, Status> {
    Ok(match keys_of(range)? {
        Keys::One(key) => KeyRange::key(key),
        Keys::Range(range) => range,
    })
}

pub(crate) fn range_message(keys: Keys) -> Range {
    match keys {
        Keys::One(key) => Range { key: Some(key), ..Range::default() },
        Keys::Range(KeyRange { start, end }) => {
            Range { start: Some(start), end: (!end.is_empty()).then_some(end), ..Range::default() }
        }
    }
}
