//! Encoded keys, and where the data of a key is stored.
//!
//! | column family | key | value |
//! |---|---|---|
//! | [`engine::Cf::Lock`] | `encode(user key)` | [`crate::record::Lock`] |
//! | [`engine::Cf::Write`] | `encode(user key) ++ BE(!commit_ts)` | [`crate::record::Write`] |
//! | [`engine::Cf::Default`] | `encode(user key) ++ BE(!start_ts)` | longer values |
//!
//! The encoding is memcomparable ([`proto::codec`]): no encoded key is a prefix of another, so a
//! timestamp can follow, and the versions of a key are adjacent, newest first. Region boundaries
//! are encoded keys, too.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use proto::codec;

use crate::error::Error;
use crate::time_stamp::TimeStamp;

/// Size of the timestamp suffix.
const TS_BYTES: usize = engine::VERSION_BYTES;

/// A user key in its memcomparable encoding.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Bytes);

impl Key {
    pub fn from_user(user_key: &[u8]) -> Self {
        Self(codec::encode(user_key))
    }

    /// Checks and wraps a key of the Lock column family.
    pub fn from_encoded(encoded: Bytes) -> Result<Self, Error> {
        // Decoding allocates, so it serves only to name the fault.
        if codec::encoded_prefix(&encoded).map(<[u8]>::len) != Some(encoded.len()) {
            codec::decode(&encoded).map_err(|error| Error::corrupt("a key", &encoded, error))?;
        }
        Ok(Self(encoded))
    }

    pub fn encoded(&self) -> &Bytes {
        &self.0
    }

    /// Decodes the user key.
    pub fn to_user(&self) -> Bytes {
        codec::decode(&self.0).expect("a Key is made of an encoding only")
    }

    /// Length of the user key. The last byte of an encoding is `0xff` less the padding.
    pub fn user_len(&self) -> usize {
        let padding = self.0.last().map_or(0, |marker| usize::from(u8::MAX - marker));
        self.0.len() / 9 * 8 - padding
    }

    /// Whether this is the encoding of `user_key`.
    pub fn is_of(&self, user_key: &[u8]) -> bool {
        self.0.len() == codec::encoded_len(user_key.len()) && self.to_user() == user_key
    }

    /// This key with the suffix of `ts`, as in the column families Write and Default.
    pub fn at(&self, ts: TimeStamp) -> Bytes {
        let mut versioned = BytesMut::with_capacity(self.0.len() + TS_BYTES);
        versioned.put_slice(&self.0);
        versioned.put_u64(!ts.get());
        versioned.freeze()
    }

    /// The timestamp of a key with suffix, if it is a version of this key.
    pub fn version_of(&self, versioned: &[u8]) -> Option<TimeStamp> {
        let suffix = versioned.strip_prefix(&self.0[..])?;
        Some(TimeStamp::new(!u64::from_be_bytes(suffix.try_into().ok()?)))
    }

    /// Splits a key of the column families Write and Default into key and timestamp.
    pub fn split(versioned: &[u8]) -> Result<(Self, TimeStamp), Error> {
        let (encoded, ts) = Self::split_borrowed(versioned)?;
        Ok((Self::from_encoded(Bytes::copy_from_slice(encoded))?, ts))
    }

    /// Like [`Key::split`], but neither copies nor checks the encoding.
    pub(crate) fn split_borrowed(versioned: &[u8]) -> Result<(&[u8], TimeStamp), Error> {
        let Some((encoded, suffix)) = versioned.split_last_chunk::<TS_BYTES>() else {
            return Err(Error::corrupt("a version's key", versioned, "shorter than a timestamp"));
        };
        Ok((encoded, TimeStamp::new(!u64::from_be_bytes(*suffix))))
    }

    /// The first possible encoded key after all versions of this key.
    pub fn successor(&self) -> Bytes {
        // Versions have eight more bytes than this key. Nine bytes 0xff sort after all of them and
        // before every other key, because no encoding is a prefix of another.
        let mut after = BytesMut::with_capacity(self.0.len() + TS_BYTES + 1);
        after.put_slice(&self.0);
        after.put_bytes(0xff, TS_BYTES + 1);
        after.freeze()
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.to_user().escape_ascii())
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn versions_sort_newest_first_within_their_key() {
        let key = Key::from_user(b"k");
        let old = key.at(TimeStamp::new(5));
        let new = key.at(TimeStamp::new(9));
        assert!(key.encoded() < &new && new < old && old < key.successor());
        assert!(key.at(TimeStamp::ZERO) < key.successor());
        assert_eq!(key.version_of(&new), Some(TimeStamp::new(9)));
        assert_eq!(Key::from_user(b"j").version_of(&new), None);
        assert_eq!(key.version_of(key.encoded()), None);
    }

    #[test]
    fn invalid_keys_are_an_error() {
        let refused = Key::from_encoded(Bytes::from_static(b"k"));
        assert!(matches!(refused, Err(Error::Corrupt { what: "a key", .. })), "{refused:?}");
        let refused = Key::split(b"1234567");
        assert!(
            matches!(refused, Err(Error::Corrupt { what: "a version's key", .. })),
            "{refused:?}"
        );
        let refused = Key::split(b"k12345678");
        assert!(matches!(refused, Err(Error::Corrupt { what: "a key", .. })), "{refused:?}");
    }

    proptest! {
        #[test]
        fn a_version_splits_into_what_it_was_made_of(user_key: Vec<u8>, ts: u64) {
            let key = Key::from_user(&user_key);
            prop_assert_eq!(&key.to_user()[..], &user_key[..]);
            prop_assert!(key.is_of(&user_key));
            prop_assert_eq!(Key::split(&key.at(ts.into())).unwrap(), (key.clone(), ts.into()));
            prop_assert_eq!(Key::from_encoded(key.encoded().clone()).unwrap(), key);
        }

        #[test]
        fn the_successor_is_between_the_key_and_the_next(
            a in proptest::collection::vec(0u8..3, 0..20),
            b in proptest::collection::vec(0u8..3, 0..20),
        ) {
            let a = Key::from_user(&a);
            let b = Key::from_user(&b);
            if a < b {
                prop_assert!(a.successor() < *b.encoded());
            }
        }
    }
}
