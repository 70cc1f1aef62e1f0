//! One change of a key or range, and its conversion to and from `flotillapb`.

use bytes::Bytes;
use proto::flotillapb;
use proto::limits::VALUE_BYTES_MAX;

use super::{LimitExceeded, UnknownPart, check};
use crate::keys::{Family, RawCf};
use crate::raw_value::UnixMs;

/// One change of a region's data. Keys have the format of their family: user keys for raw data,
/// engine keys for transactional data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegionWrite {
    Put {
        cf: Family,
        key: Bytes,
        value: Bytes,
    },
    Delete {
        cf: Family,
        key: Bytes,
    },
    /// Deletes the keys of `[start, end)` that belong to the region; an empty `end` is the end of
    /// the region.
    DeleteRange {
        cf: Family,
        start: Bytes,
        end: Bytes,
    },
    /// Appends to a value; a missing key counts as an empty value.
    Append {
        cf: RawCf,
        key: Bytes,
        value: Bytes,
        /// The proposer's clock. A value that has expired by then counts as missing; otherwise the
        /// expiry stays.
        now: UnixMs,
    },
    /// Sets a raw key to a value that expires.
    PutExpiring {
        cf: RawCf,
        key: Bytes,
        value: Bytes,
        expires_at: UnixMs,
    },
    /// Sets a raw key if it has the expected value; otherwise no mutation of the request takes
    /// effect.
    CompareAndSwap {
        cf: RawCf,
        key: Bytes,
        /// The expected value; `None` if the key must not exist.
        expected: Option<Bytes>,
        /// The new value.
        value: Bytes,
        /// The expiry of the new value; `None` if it does not expire.
        expires_at: Option<UnixMs>,
        /// The proposer's clock. A value that has expired by then counts as missing. With
        /// [`UnixMs::MAX`], a value counts as missing unless its expiry is `expires_at`.
        now: UnixMs,
    },
    /// Deletes a raw key if its value has expired.
    DeleteExpired {
        cf: RawCf,
        key: Bytes,
        /// The proposer's clock.
        now: UnixMs,
    },
    /// From now on reads of transactional data at a lower timestamp are refused, because the same
    /// request or later ones may delete old versions. A lower safe point than the region's has no
    /// effect.
    RaiseSafePoint {
        safe_point: u64,
    },
}

impl RegionWrite {
    /// The family, if the mutation changes data.
    pub fn cf(&self) -> Option<Family> {
        match self {
            RegionWrite::Put { cf, .. }
            | RegionWrite::Delete { cf, .. }
            | RegionWrite::DeleteRange { cf, .. } => Some(*cf),
            RegionWrite::Append { cf, .. }
            | RegionWrite::PutExpiring { cf, .. }
            | RegionWrite::CompareAndSwap { cf, .. }
            | RegionWrite::DeleteExpired { cf, .. } => Some(Family::Raw(*cf)),
            RegionWrite::RaiseSafePoint { .. } => None,
        }
    }

    /// The [`Family::position`] of [`RegionWrite::first_key`].
    pub fn position(&self) -> Option<&[u8]> {
        Some(self.cf()?.position(self.first_key()?))
    }

    /// The key, or the start of the range; `None` if the mutation concerns the whole region.
    pub fn first_key(&self) -> Option<&Bytes> {
        match self {
            RegionWrite::Put { key, .. }
            | RegionWrite::Delete { key, .. }
            | RegionWrite::Append { key, .. }
            | RegionWrite::PutExpiring { key, .. }
            | RegionWrite::CompareAndSwap { key, .. }
            | RegionWrite::DeleteExpired { key, .. }
            | RegionWrite::DeleteRange { start: key, .. } => Some(key),
            RegionWrite::RaiseSafePoint { .. } => None,
        }
    }

    /// Size of its keys and values.
    pub fn payload_bytes(&self) -> usize {
        match self {
            RegionWrite::Put { key, value, .. }
            | RegionWrite::Append { key, value, .. }
            | RegionWrite::PutExpiring { key, value, .. } => key.len() + value.len(),
            RegionWrite::CompareAndSwap { key, expected, value, .. } => {
                key.len() + expected.as_ref().map_or(0, Bytes::len) + value.len()
            }
            RegionWrite::Delete { key, .. } | RegionWrite::DeleteExpired { key, .. } => key.len(),
            RegionWrite::DeleteRange { start, end, .. } => start.len() + end.len(),
            RegionWrite::RaiseSafePoint { .. } => 0,
        }
    }

    pub(super) fn validate(&self) -> Result<(), LimitExceeded> {
        let (keys, value): ([&[u8]; 2], &[u8]) = match self {
            RegionWrite::Put { key, value, .. }
            | RegionWrite::Append { key, value, .. }
            | RegionWrite::PutExpiring { key, value, .. }
            | RegionWrite::CompareAndSwap { key, value, .. } => ([key, &[]], value),
            RegionWrite::Delete { key, .. } | RegionWrite::DeleteExpired { key, .. } => {
                ([key, &[]], &[])
            }
            RegionWrite::DeleteRange { start, end, .. } => ([start, end], &[]),
            RegionWrite::RaiseSafePoint { .. } => ([&[], &[]], &[]),
        };
        let max = self.cf().map_or(0, Family::key_bytes_max);
        for key in keys {
            check("key size in bytes", key.len(), max)?;
        }
        check("value size in bytes", value.len(), VALUE_BYTES_MAX)
    }
}

// ---- conversion to and from flotillapb ----------------------------------------------------

impl From<RegionWrite> for flotillapb::Mutation {
    fn from(mutation: RegionWrite) -> flotillapb::Mutation {
        use flotillapb::mutation as pb;
        let number = |cf: Family| i32::from(cf.number());
        let op = match mutation {
            RegionWrite::Put { cf, key, value } => {
                pb::Op::Put(pb::Put { cf: number(cf), key, value })
            }
            RegionWrite::Delete { cf, key } => pb::Op::Delete(pb::Delete { cf: number(cf), key }),
            RegionWrite::DeleteRange { cf, start, end } => pb::Op::DeleteRange(pb::DeleteRange {
                cf: number(cf),
                start_key: start,
                end_key: end,
            }),
            RegionWrite::Append { cf, key, value, now } => {
                let cf = number(cf.into());
                pb::Op::Append(pb::Append { cf, key, value, now_ms: now.0 })
            }
            RegionWrite::PutExpiring { cf, key, value, expires_at } => {
                let cf = number(cf.into());
                let expires_at_ms = expires_at.0;
                pb::Op::PutExpiring(pb::PutExpiring { cf, key, value, expires_at_ms })
            }
            RegionWrite::CompareAndSwap { cf, key, expected, value, expires_at, now } => {
                pb::Op::CompareAndSwap(pb::CompareAndSwap {
                    cf: number(cf.into()),
                    key,
                    expected,
                    value,
                    expires_at_ms: expires_at.map(|at| at.0),
                    now_ms: now.0,
                })
            }
            RegionWrite::DeleteExpired { cf, key, now } => {
                let cf = number(cf.into());
                pb::Op::DeleteExpired(pb::DeleteExpired { cf, key, now_ms: now.0 })
            }
            RegionWrite::RaiseSafePoint { safe_point } => {
                pb::Op::RaiseSafePoint(pb::RaiseSafePoint { safe_point })
            }
        };
        flotillapb::Mutation { op: Some(op) }
    }
}

impl TryFrom<flotillapb::Mutation> for RegionWrite {
    type Error = UnknownPart;

    fn try_from(mutation: flotillapb::Mutation) -> Result<RegionWrite, UnknownPart> {
        use flotillapb::mutation::Op;
        Ok(match mutation.op.ok_or(UnknownPart::Mutation)? {
            Op::Put(put) => {
                RegionWrite::Put { cf: Family::try_from(put.cf)?, key: put.key, value: put.value }
            }
            Op::Delete(delete) => {
                RegionWrite::Delete { cf: Family::try_from(delete.cf)?, key: delete.key }
            }
            Op::DeleteRange(range) => RegionWrite::DeleteRange {
                cf: Family::try_from(range.cf)?,
                start: range.start_key,
                end: range.end_key,
            },
            Op::Append(append) => RegionWrite::Append {
                cf: RawCf::try_from(append.cf)?,
                key: append.key,
                value: append.value,
                now: UnixMs(append.now_ms),
            },
            Op::PutExpiring(put) => RegionWrite::PutExpiring {
                cf: RawCf::try_from(put.cf)?,
                key: put.key,
                value: put.value,
                expires_at: UnixMs(put.expires_at_ms),
            },
            Op::CompareAndSwap(swap) => RegionWrite::CompareAndSwap {
                cf: RawCf::try_from(swap.cf)?,
                key: swap.key,
                expected: swap.expected,
                value: swap.value,
                expires_at: swap.expires_at_ms.map(UnixMs),
                now: UnixMs(swap.now_ms),
            },
            Op::DeleteExpired(delete) => RegionWrite::DeleteExpired {
                cf: RawCf::try_from(delete.cf)?,
                key: delete.key,
                now: UnixMs(delete.now_ms),
            },
            Op::RaiseSafePoint(raise) => {
                RegionWrite::RaiseSafePoint { safe_point: raise.safe_point }
            }
        })
    }
}

impl TryFrom<i32> for Family {
    type Error = UnknownPart;

    fn try_from(number: i32) -> Result<Family, UnknownPart> {
        let known = u8::try_from(number).ok().and_then(Family::from_number);
        known.ok_or(UnknownPart::ColumnFamily(number))
    }
}

impl TryFrom<i32> for RawCf {
    type Error = UnknownPart;

    fn try_from(number: i32) -> Result<RawCf, UnknownPart> {
        let known = u8::try_from(number).ok().and_then(RawCf::from_tag);
        known.ok_or(UnknownPart::ColumnFamily(number))
    }
}
