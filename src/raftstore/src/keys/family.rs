//! The families of a region's data, and where the engine stores each.
//!
//! Raw data share [`Cf::Raw`]; the first byte of a key tells its column family in the raw protocol.
//! Transactional data have a column family for each kind, and commands contain their engine keys
//! unchanged:
//!
//! ```text
//! Raw(cf)   Cf::Raw       tag user-key                  any bytes; encoded by API V2 clients
//! Default   Cf::Default   encoded-key start-timestamp   long values
//! Lock      Cf::Lock      encoded-key                   locks of open transactions
//! Write     Cf::Write     encoded-key commit-timestamp  commit records
//! ```
//! An encoded key is a memcomparable encoding ([`proto::codec`]), a timestamp is eight bytes. A
//! transactional key belongs to the region that contains its encoding ([`Family::position`]). So
//! all versions of a key, and its lock, are in the same region, whatever the boundaries are.

use bytes::{BufMut, Bytes, BytesMut};
use engine::{Cf, KeyRange};
use proto::boundary::round_up;
use proto::limits::KEY_BYTES_MAX;
use proto::{codec, metapb};

/// The column families of the raw protocol. [`engine::Cf::Raw`] holds them all, separated by the
/// first byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum RawCf {
    /// The family with the name `default`, or with an empty name.
    #[default]
    Default = 0,
    Lock = 1,
    Write = 2,
}

impl RawCf {
    /// All raw families, in key order.
    pub const ALL: [RawCf; 3] = [RawCf::Default, RawCf::Lock, RawCf::Write];

    /// The first byte of its keys, and its number in a replicated command.
    pub const fn tag(self) -> u8 {
        self as u8
    }

    pub const fn from_tag(tag: u8) -> Option<RawCf> {
        match tag {
            0 => Some(RawCf::Default),
            1 => Some(RawCf::Lock),
            2 => Some(RawCf::Write),
            _ => None,
        }
    }

    /// The family for a column family name of the raw protocol.
    pub fn from_name(name: &str) -> Option<RawCf> {
        match name {
            "" | "default" => Some(RawCf::Default),
            "lock" => Some(RawCf::Lock),
            "write" => Some(RawCf::Write),
            _ => None,
        }
    }
}

/// Returns the engine key of a raw user key.
pub fn raw(cf: RawCf, key: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(1 + key.len());
    bytes.put_u8(cf.tag());
    bytes.put_slice(key);
    bytes.freeze()
}

/// Returns the user key inside an engine key of [`engine::Cf::Raw`].
///
/// # Panics
/// If `key` is empty: no such key is ever written.
pub fn raw_user_key(key: &[u8]) -> &[u8] {
    &key[1..]
}

/// All user keys of `cf` in `[start, end)`; an empty `end` is the end of the key space.
pub fn raw_range(cf: RawCf, start: &[u8], end: &[u8]) -> KeyRange {
    let (lower, upper) = raw_bounds(cf, start, end);
    KeyRange { lower, upper: Some(upper) }
}

/// The bounds of [`raw_range`].
pub fn raw_bounds(cf: RawCf, start: &[u8], end: &[u8]) -> (Bytes, Bytes) {
    let upper = if end.is_empty() { Bytes::copy_from_slice(&[cf.tag() + 1]) } else { raw(cf, end) };
    (raw(cf, start), upper)
}

/// Size of the timestamp after an encoded key.
pub const TIMESTAMP_BYTES: usize = 8;

/// Maximum length of a transactional key.
pub const TXN_KEY_BYTES_MAX: usize = codec::encoded_len(KEY_BYTES_MAX) + TIMESTAMP_BYTES;

/// Greater than every transactional key. The engine can only delete up to a key, not to the end of
/// a column family.
static TXN_KEYS_END: [u8; TXN_KEY_BYTES_MAX + 1] = [u8::MAX; TXN_KEY_BYTES_MAX + 1];

/// A family of a region's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    Raw(RawCf),
    /// Long values of transactions.
    Default,
    /// Locks of transactions.
    Lock,
    /// Commit records of transactions.
    Write,
}

impl From<RawCf> for Family {
    fn from(cf: RawCf) -> Family {
        Family::Raw(cf)
    }
}

impl Family {
    /// All families, in the order of their numbers.
    pub const ALL: [Family; 6] = [
        Family::Raw(RawCf::Default),
        Family::Raw(RawCf::Lock),
        Family::Raw(RawCf::Write),
        Family::Default,
        Family::Lock,
        Family::Write,
    ];

    /// Its number in a replicated command. Never change one.
    pub const fn number(self) -> u8 {
        match self {
            Family::Raw(cf) => cf.tag(),
            Family::Default => 3,
            Family::Lock => 4,
            Family::Write => 5,
        }
    }

    pub const fn from_number(number: u8) -> Option<Family> {
        match number {
            3 => Some(Family::Default),
            4 => Some(Family::Lock),
            5 => Some(Family::Write),
            tag => match RawCf::from_tag(tag) {
                Some(cf) => Some(Family::Raw(cf)),
                None => None,
            },
        }
    }

    /// The transactional family that the engine stores in `cf`.
    pub const fn transactional(cf: Cf) -> Option<Family> {
        match cf {
            Cf::Default => Some(Family::Default),
            Cf::Lock => Some(Family::Lock),
            Cf::Write => Some(Family::Write),
            Cf::Raw | Cf::Raft => None,
        }
    }

    pub const fn cf(self) -> Cf {
        match self {
            Family::Raw(_) => Cf::Raw,
            Family::Default => Cf::Default,
            Family::Lock => Cf::Lock,
            Family::Write => Cf::Write,
        }
    }

    pub fn engine_key(self, key: &Bytes) -> Bytes {
        match self {
            Family::Raw(cf) => raw(cf, key),
            Family::Default | Family::Lock | Family::Write => key.clone(),
        }
    }

    /// The bounds of this family's engine keys between two region boundaries; an empty `end` is the
    /// end of the key space.
    pub fn bounds(self, start: &Bytes, end: &Bytes) -> (Bytes, Bytes) {
        match self {
            Family::Raw(cf) => raw_bounds(cf, start, end),
            _ if end.is_empty() => (round_up(start), Bytes::from_static(&TXN_KEYS_END)),
            Family::Default | Family::Lock | Family::Write => (round_up(start), round_up(end)),
        }
    }

    /// The part of a key of this family that is compared with region boundaries: all but the
    /// timestamp.
    pub fn position(self, key: &[u8]) -> &[u8] {
        match self {
            Family::Raw(_) | Family::Lock => key,
            Family::Default | Family::Write => codec::encoded_prefix(key).unwrap_or(key),
        }
    }

    /// The range of [`Family::bounds`].
    pub fn range(self, start: &Bytes, end: &Bytes) -> KeyRange {
        let (lower, upper) = self.bounds(start, end);
        KeyRange { lower, upper: Some(upper) }
    }

    /// Whether `key` has the format of this family.
    pub fn is_well_formed(self, key: &[u8]) -> bool {
        let timestamp = match self {
            Family::Raw(_) => return true,
            Family::Lock => 0,
            Family::Default | Family::Write => TIMESTAMP_BYTES,
        };
        key.len() <= TXN_KEY_BYTES_MAX
            && codec::decode_prefix(key).is_ok_and(|(_, rest)| rest.len() == timestamp)
    }

    /// Maximum length of a key, without the byte that [`Family::engine_key`] adds.
    pub const fn key_bytes_max(self) -> usize {
        match self {
            Family::Raw(_) => KEY_BYTES_MAX,
            Family::Default | Family::Lock | Family::Write => TXN_KEY_BYTES_MAX,
        }
    }
}

/// The encoded keys of a region's transactions.
pub fn txn_range(region: &metapb::Region) -> KeyRange {
    let upper = (!region.end_key.is_empty()).then(|| round_up(&region.end_key));
    KeyRange { lower: round_up(&region.start_key), upper }
}

/// The [`Family::position`] of an engine key.
pub fn position(cf: Cf, key: &[u8]) -> &[u8] {
    Family::transactional(cf).map_or_else(|| region_key(cf, key), |family| family.position(key))
}

/// Converts an engine key to the key in its family.
///
/// # Panics
/// If `key` is empty: no such key is ever written.
pub fn region_key(cf: Cf, key: &[u8]) -> &[u8] {
    match cf {
        Cf::Raw => raw_user_key(key),
        Cf::Default | Cf::Lock | Cf::Write => key,
        Cf::Raft => panic!("a local record belongs to no range"),
    }
}
