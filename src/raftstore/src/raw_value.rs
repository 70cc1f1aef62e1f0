//! The stored form of raw values, with or without an expiry: what [`engine::Cf::Raw`] holds.
//!
//! # Layout
//! ```text
//! value                           an ordinary value, unchanged
//! value  expiry u64  0x01  MARK   a value that expires: milliseconds since 1970, big-endian
//! value              0x00  MARK   an ordinary value that ends with MARK itself
//! ```
//! `MARK` is eight fixed bytes. *A stored form is marked if and only if it ends with `MARK`*: an
//! ordinary value that ends with it is stored in the marked form, so client data cannot be mistaken
//! for a mark. All other values need no extra bytes and no copy.
//!
//! # Which clock decides
//! A read compares the expiry with the cluster's time ([`crate::cluster_clock`]), once for each
//! request. Applied entries use no clock: where the expiry matters (compare-and-swap, append,
//! removal), the command contains the proposer's reading of that time.

use bytes::{BufMut, Bytes, BytesMut};

/// The mark is part of the storage format: never change it.
const MARK: [u8; 8] = *b"\xf7ttl\x00\x9b\xc4\xe1";
const KIND_ORDINARY: u8 = 0;
const KIND_EXPIRING: u8 = 1;

/// Maximum number of bytes that the stored form adds to a value.
pub const OVERHEAD_BYTES_MAX: usize = 8 + 1 + MARK.len();

/// Wall-clock time: milliseconds since 1970, UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixMs(pub u64);

impl UnixMs {
    /// The end of time, at which only values without an expiry are alive.
    pub const MAX: UnixMs = UnixMs(u64::MAX);

    /// The expiry of a value written now that lives for `ttl_seconds`; `None` for 0, which means
    /// forever.
    pub fn after_seconds(self, ttl_seconds: u64) -> Option<UnixMs> {
        (ttl_seconds > 0).then(|| UnixMs(self.0.saturating_add(ttl_seconds.saturating_mul(1000))))
    }
}

/// A value and its expiry; `V` is [`Bytes`] or a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RawValue<V> {
    pub value: V,
    /// `None` if the value does not expire.
    pub expires_at: Option<UnixMs>,
}

impl<V> RawValue<V> {
    /// The value, unless it has expired by `now`.
    pub fn alive(self, now: UnixMs) -> Option<RawValue<V>> {
        (!self.is_expired(now)).then_some(self)
    }

    pub fn is_expired(&self, now: UnixMs) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }

    /// Remaining seconds, rounded up; 0 if the value does not expire.
    pub fn ttl_seconds(&self, now: UnixMs) -> u64 {
        self.expires_at.map_or(0, |at| at.0.saturating_sub(now.0).div_ceil(1000))
    }
}

/// A stored form that this version did not write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a stored raw value has an unknown format")]
pub struct MalformedValue;

impl From<MalformedValue> for engine::Error {
    fn from(error: MalformedValue) -> engine::Error {
        engine::Error::Corruption { action: "read a raw value", detail: error.to_string() }
    }
}

pub fn encode(value: Bytes, expires_at: Option<UnixMs>) -> Bytes {
    if expires_at.is_none() && !value.ends_with(&MARK) {
        return value;
    }
    let mut stored = BytesMut::with_capacity(value.len() + OVERHEAD_BYTES_MAX);
    stored.put_slice(&value);
    match expires_at {
        Some(UnixMs(at)) => {
            stored.put_u64(at);
            stored.put_u8(KIND_EXPIRING);
        }
        None => stored.put_u8(KIND_ORDINARY),
    }
    stored.put_slice(&MARK);
    stored.freeze()
}

/// The value shares the memory of `stored`.
pub fn decode(stored: Bytes) -> Result<RawValue<Bytes>, MalformedValue> {
    let RawValue { value, expires_at } = decode_slice(&stored)?;
    let length = value.len();
    Ok(RawValue { value: stored.slice(..length), expires_at })
}

/// Decodes like [`decode`], from a borrowed slice.
pub fn decode_slice(stored: &[u8]) -> Result<RawValue<&[u8]>, MalformedValue> {
    let Some(marked) = stored.strip_suffix(&MARK) else {
        return Ok(RawValue { value: stored, expires_at: None });
    };
    match marked.split_last().ok_or(MalformedValue)? {
        // Only a value that ends with `MARK` is marked without an expiry: each pair of value and
        // expiry has one stored form.
        (&KIND_ORDINARY, value) if value.ends_with(&MARK) => {
            Ok(RawValue { value, expires_at: None })
        }
        (&KIND_EXPIRING, rest) => {
            let (value, at) = rest.split_last_chunk::<8>().ok_or(MalformedValue)?;
            Ok(RawValue { value, expires_at: Some(UnixMs(u64::from_be_bytes(*at))) })
        }
        _ => Err(MalformedValue),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Values that often look like stored forms.
    fn value() -> impl Strategy<Value = Vec<u8>> {
        let part = prop_oneof![
            Just(MARK.to_vec()),
            Just(vec![KIND_ORDINARY]),
            Just(vec![KIND_EXPIRING]),
            proptest::collection::vec(any::<u8>(), 0..9),
        ];
        proptest::collection::vec(part, 0..5).prop_map(|parts| parts.concat())
    }

    proptest! {
        #[test]
        fn every_value_survives_a_round_trip(value in value(), at in any::<Option<u64>>()) {
            let expires_at = at.map(UnixMs);
            let value = Bytes::from(value);
            let stored = encode(value.clone(), expires_at);
            prop_assert!(stored.len() <= value.len() + OVERHEAD_BYTES_MAX);
            prop_assert_eq!(decode(stored), Ok(RawValue { value, expires_at }));
        }

        #[test]
        fn decode_accepts_only_what_encode_yields(stored in value()) {
            let stored = Bytes::from(stored);
            if let Ok(RawValue { value, expires_at }) = decode(stored.clone()) {
                prop_assert_eq!(encode(value, expires_at), stored);
            }
        }
    }

    #[test]
    fn an_ordinary_value_is_stored_as_it_is_without_a_copy() {
        let value = Bytes::from_static(b"value");
        let stored = encode(value.clone(), None);
        assert_eq!((stored.as_ptr(), stored.len()), (value.as_ptr(), 5));
        assert_eq!(decode(stored).unwrap().value.as_ptr(), value.as_ptr());
    }

    #[test]
    fn the_form_on_disk_is_pinned() {
        let stored = encode(Bytes::from_static(b"v"), Some(UnixMs(0x0102)));
        assert_eq!(&stored[..], b"v\0\0\0\0\0\0\x01\x02\x01\xf7ttl\x00\x9b\xc4\xe1");
        let forged = encode(Bytes::from_static(&MARK), None);
        assert_eq!(&forged[..], [&MARK[..], &[0], &MARK].concat());
        for malformed in
            [&MARK[..], &[&[KIND_EXPIRING][..], &MARK].concat(), &[&[7][..], &MARK].concat()]
        {
            assert_eq!(decode_slice(malformed), Err(MalformedValue));
        }
    }

    #[test]
    fn a_value_expires_at_its_time_and_its_ttl_is_rounded_up() {
        let now = UnixMs(10_000);
        assert_eq!(now.after_seconds(0), None);
        assert_eq!(now.after_seconds(u64::MAX), Some(UnixMs(u64::MAX)));
        let value = RawValue { value: (), expires_at: now.after_seconds(2) };
        assert!(value.alive(UnixMs(11_999)).is_some() && value.alive(UnixMs(12_000)).is_none());
        assert_eq!(value.ttl_seconds(UnixMs(10_001)), 2);
        assert_eq!(value.ttl_seconds(UnixMs(11_999)), 1);
        let stays = RawValue { value: (), expires_at: None };
        assert!(stays.alive(UnixMs(u64::MAX)).is_some());
        assert_eq!(stays.ttl_seconds(now), 0);
    }
}
