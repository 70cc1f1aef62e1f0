//! The two records of a key: [`Lock`] of an unfinished transaction and [`Write`] of a finished one.
//!
//! Both begin with a format byte, a kind and flags. Each record has exactly one encoding: a flag is
//! set if and only if its field is not empty. Bytes that no encoder produces are refused as corrupt
//! ([`crate::error::Error::Corrupt`]). A future format takes another format byte, so an older
//! binary stops instead of misreading it.
//!
//! Integers are big-endian; a *varint* is LEB128 in its shortest form; *bytes* have a varint length
//! prefix.

mod lock;
mod write;

use bytes::{BufMut, Bytes, BytesMut};

pub use lock::{Lock, LockKind, TTL_MS_MAX, lock_ttl};
pub use write::{Write, WriteKind};

use crate::time_stamp::TimeStamp;

/// Longer values are stored in the column family Default instead of the lock and write records.
///
/// A higher limit would save more transactions that separate write and read. But counting keys and
/// collecting garbage scan the write records, and would read all the values in them.
pub const SHORT_VALUE_BYTES_MAX: usize = 255;

/// The hash of a request that may be sent again. It marks the records of its primary key.
pub type Identity = [u8; 16];

const FORMAT: u8 = 1;

fn put_varint(out: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.put_slice(bytes);
}

/// Decodes a record; the errors say what is wrong with the bytes.
struct Decoder<'a> {
    rest: &'a [u8],
}

type Decoded<T> = Result<T, &'static str>;

impl<'a> Decoder<'a> {
    /// Checks the format byte.
    fn new(record: &'a [u8]) -> Decoded<Self> {
        match record.split_first() {
            Some((&FORMAT, rest)) => Ok(Self { rest }),
            Some(_) => Err("unknown format"),
            None => Err("empty"),
        }
    }

    fn byte(&mut self) -> Decoded<u8> {
        let (&byte, rest) = self.rest.split_first().ok_or("truncated")?;
        self.rest = rest;
        Ok(byte)
    }

    fn ts(&mut self) -> Decoded<TimeStamp> {
        let (ts, rest) = self.rest.split_first_chunk().ok_or("truncated")?;
        self.rest = rest;
        Ok(TimeStamp::new(u64::from_be_bytes(*ts)))
    }

    fn identity(&mut self) -> Decoded<Identity> {
        let (identity, rest) = self.rest.split_first_chunk().ok_or("truncated")?;
        self.rest = rest;
        Ok(*identity)
    }

    /// A timestamp whose flag is set, so it must not be zero.
    fn present_ts(&mut self) -> Decoded<TimeStamp> {
        match self.ts()? {
            TimeStamp::ZERO => Err("a flag announces a timestamp of zero"),
            ts => Ok(ts),
        }
    }

    fn varint(&mut self) -> Decoded<u64> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let part = u64::from(byte & 0x7f);
            if part << shift >> shift != part {
                return Err("integer above 64 bits");
            }
            value |= part << shift;
            if byte & 0x80 == 0 {
                let shortest = byte != 0 || shift == 0;
                return if shortest { Ok(value) } else { Err("integer not in its shortest form") };
            }
        }
        Err("integer above 64 bits")
    }

    /// The length of a list that is not empty and has items of at least one byte.
    fn count(&mut self) -> Decoded<usize> {
        match usize::try_from(self.varint()?) {
            Ok(0) => Err("a flag announces an empty list"),
            Ok(count) if count <= self.rest.len() => Ok(count),
            _ => Err("truncated"),
        }
    }

    fn bytes(&mut self) -> Decoded<Bytes> {
        let len = usize::try_from(self.varint()?).map_err(|_| "truncated")?;
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or("truncated")?;
        self.rest = rest;
        Ok(Bytes::copy_from_slice(bytes))
    }

    fn end(self) -> Decoded<()> {
        if self.rest.is_empty() { Ok(()) } else { Err("bytes behind the record") }
    }
}

fn check_flags(flags: u8, known: u8) -> Decoded<()> {
    if flags & !known == 0 { Ok(()) } else { Err("unknown flag") }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn integers_have_one_form() {
        let read = |bytes: &[u8]| Decoder { rest: bytes }.varint();
        assert_eq!(read(&[0]), Ok(0));
        assert_eq!(read(&[0x80, 1]), Ok(128));
        assert_eq!(read(&[0x80, 0]), Err("integer not in its shortest form"));
        assert_eq!(read(&[0x80]), Err("truncated"));
        assert_eq!(read(&[0xff; 10]), Err("integer above 64 bits"));
        assert_eq!(read(&[0xff; 11]), Err("integer above 64 bits"));
    }

    proptest! {
        #[test]
        fn integers_round_trip(value: u64) {
            let mut out = BytesMut::new();
            put_varint(&mut out, value);
            prop_assert_eq!(Decoder { rest: &out }.varint(), Ok(value));
        }
    }
}
