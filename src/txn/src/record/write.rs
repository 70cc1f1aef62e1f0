//! The write record of a key: a commit at `commit_ts`, or a rollback at `start_ts`.
//!
//! ```text
//! format(1)  kind(1)  flags(1)  start_ts(8)  [identity: 16]
//!   [put, delete: short value, the rest]  [lock only, rollback: last change (8)]
//! ```
//! Kinds: `P` put, `D` delete, `L` lock only, `R` rollback. Flags from the lowest bit: short value
//! or last change, protected rollback, overlapped rollback, identity. Earlier versions read the
//! last change as a short value of a record that is no version, and ignore it.
//!
//! A *protected* rollback is never collapsed into a later one. An *overlapped* rollback has no
//! record of its own, because another transaction committed at the very timestamp at which the
//! rolled-back one had started; a flag on that commit record stands for it.

use bytes::{BufMut, Bytes, BytesMut};

use super::{Decoded, Decoder, FORMAT, Identity, LockKind, check_flags};
use crate::error::Error;
use crate::time_stamp::TimeStamp;

/// A short value, or the last change.
const PAYLOAD: u8 = 1;
const PROTECTED: u8 = 1 << 1;
const OVERLAPPED_ROLLBACK: u8 = 1 << 2;
const IDENTITY: u8 = 1 << 3;
const FLAGS: u8 = PAYLOAD | PROTECTED | OVERLAPPED_ROLLBACK | IDENTITY;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    Put,
    Delete,
    /// The key was locked and not changed. The record is no version.
    Lock,
    /// The transaction was rolled back. The record is no version.
    Rollback,
}

impl WriteKind {
    const fn code(self) -> u8 {
        match self {
            Self::Put => b'P',
            Self::Delete => b'D',
            Self::Lock => b'L',
            Self::Rollback => b'R',
        }
    }

    const fn from_code(code: u8) -> Decoded<Self> {
        match code {
            b'P' => Ok(Self::Put),
            b'D' => Ok(Self::Delete),
            b'L' => Ok(Self::Lock),
            b'R' => Ok(Self::Rollback),
            _ => Err("unknown kind"),
        }
    }

    /// The kind of record that committing a lock writes. `None`: a pessimistic lock cannot be
    /// committed.
    pub const fn of_lock(kind: LockKind) -> Option<Self> {
        match kind {
            LockKind::Put => Some(Self::Put),
            LockKind::Delete => Some(Self::Delete),
            LockKind::Lock => Some(Self::Lock),
            LockKind::Pessimistic => None,
        }
    }

    /// Whether readers see the record: a put or a delete.
    pub const fn is_version(self) -> bool {
        matches!(self, Self::Put | Self::Delete)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub kind: WriteKind,
    pub start_ts: TimeStamp,
    /// The value of a [`WriteKind::Put`], if it is short.
    pub short_value: Option<Bytes>,
    /// On a record that is no version: the commit timestamp of the newest version below it, or zero
    /// if there is none. `None`: unknown. A key with many locks is read at the cost of a few.
    pub last_change: Option<TimeStamp>,
    /// A rollback that must not be collapsed.
    pub is_protected: bool,
    /// On a commit record: the transaction that started at this record's timestamp was rolled back
    /// on this key.
    pub has_overlapped_rollback: bool,
    /// On the commit record of a primary key: the request that it has carried out.
    pub identity: Option<Identity>,
}

impl Write {
    pub const fn new(kind: WriteKind, start_ts: TimeStamp, short_value: Option<Bytes>) -> Self {
        Self {
            kind,
            start_ts,
            short_value,
            last_change: None,
            is_protected: false,
            has_overlapped_rollback: false,
            identity: None,
        }
    }

    pub fn rollback(start_ts: TimeStamp, is_protected: bool) -> Self {
        Self { is_protected, ..Self::new(WriteKind::Rollback, start_ts, None) }
    }

    fn flags(&self) -> u8 {
        let mut flags = 0;
        let mut set = |on: bool, flag: u8| flags |= if on { flag } else { 0 };
        set(self.short_value.is_some() || self.last_change.is_some(), PAYLOAD);
        set(self.is_protected, PROTECTED);
        set(self.has_overlapped_rollback, OVERLAPPED_ROLLBACK);
        set(self.identity.is_some(), IDENTITY);
        flags
    }

    pub fn encode(&self) -> Bytes {
        let value = self.short_value.as_deref().unwrap_or_default();
        let identity = self.identity.as_slice().as_flattened();
        let mut out = BytesMut::with_capacity(11 + identity.len() + value.len());
        out.put_slice(&[FORMAT, self.kind.code(), self.flags()]);
        out.put_u64(self.start_ts.get());
        out.put_slice(identity);
        out.put_slice(value);
        if let Some(last_change) = self.last_change {
            out.put_u64(last_change.get());
        }
        out.freeze()
    }

    pub fn decode(record: &[u8]) -> Result<Self, Error> {
        Self::read(record).map_err(|why| Error::corrupt("a write record", record, why))
    }

    fn read(record: &[u8]) -> Decoded<Self> {
        let mut from = Decoder::new(record)?;
        let kind = WriteKind::from_code(from.byte()?)?;
        let flags = from.byte()?;
        check_flags(flags, FLAGS)?;
        let mut write = Self::new(kind, from.ts()?, None);
        write.is_protected = flags & PROTECTED != 0;
        write.has_overlapped_rollback = flags & OVERLAPPED_ROLLBACK != 0;
        if flags & IDENTITY != 0 {
            write.identity = Some(from.identity()?);
        }
        if flags & PAYLOAD != 0 && !kind.is_version() {
            write.last_change = Some(from.ts()?);
        } else if flags & PAYLOAD != 0 {
            write.short_value = Some(Bytes::copy_from_slice(from.rest));
            from.rest = &[];
        }
        from.end()?;
        Ok(write)
    }
}

#[cfg(test)]
mod tests {
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    fn any_kind() -> impl Strategy<Value = WriteKind> {
        prop_oneof![
            Just(WriteKind::Put),
            Just(WriteKind::Delete),
            Just(WriteKind::Lock),
            Just(WriteKind::Rollback)
        ]
    }

    prop_compose! {
        fn any_write()(
            kind in any_kind(),
            start_ts: u64,
            value in option::of(any::<Vec<u8>>()),
            last_change in option::of(any::<u64>()),
            (is_protected, has_overlapped_rollback) in any::<(bool, bool)>(),
            identity: Option<Identity>,
        ) -> Write {
            let short_value = value.map(Bytes::from).filter(|_| kind.is_version());
            let last_change = last_change.map(TimeStamp::new).filter(|_| !kind.is_version());
            Write {
                identity,
                last_change,
                is_protected,
                has_overlapped_rollback,
                ..Write::new(kind, start_ts.into(), short_value)
            }
        }
    }

    proptest! {
        #[test]
        fn round_trip(write in any_write()) {
            prop_assert_eq!(Write::decode(&write.encode()), Ok(write));
        }

        #[test]
        fn a_truncated_record_is_refused(write in any_write(), cut in 0usize..11) {
            let why = if cut == 0 { "empty" } else { "truncated" };
            prop_assert_eq!(Write::read(&write.encode()[..cut]), Err(why));
        }

        #[test]
        fn bytes_decode_to_their_own_encoding_or_to_an_error(mut bytes: Vec<u8>, flags in 0u8..16) {
            for (at, byte) in [FORMAT, b'P', flags].into_iter().enumerate().take(bytes.len()) {
                bytes[at] = byte;
            }
            if let Ok(write) = Write::decode(&bytes) {
                prop_assert_eq!(&write.encode()[..], &bytes[..]);
            }
        }
    }

    #[test]
    fn the_encoding_is_stable() {
        let put = Write::new(WriteKind::Put, 8.into(), Some(Bytes::from_static(b"v")));
        assert_eq!(&put.encode()[..], b"\x01P\x01\0\0\0\0\0\0\0\x08v");
        let put = Write { identity: Some(*b"0123456789abcdef"), ..put };
        assert_eq!(&put.encode()[..], b"\x01P\x09\0\0\0\0\0\0\0\x080123456789abcdefv");
        let rollback = Write::rollback(9.into(), true);
        assert_eq!(&rollback.encode()[..], b"\x01R\x02\0\0\0\0\0\0\0\x09");
        let lock =
            Write { last_change: Some(7.into()), ..Write::new(WriteKind::Lock, 8.into(), None) };
        assert_eq!(&lock.encode()[..], b"\x01L\x01\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\x07");
    }

    #[test]
    fn unknown_bytes_are_refused() {
        let record = Write::new(WriteKind::Delete, 8.into(), None).encode();
        for (at, byte, why) in [
            (0, 0, "unknown format"),
            (1, b'S', "unknown kind"),
            (2, 0x10, "unknown flag"),
            (2, 0x80, "unknown flag"),
        ] {
            let mut wrong = record.to_vec();
            wrong[at] = byte;
            assert_eq!(
                Write::decode(&wrong),
                Err(Error::corrupt("a write record", &wrong, why)),
                "byte {at} = {byte}"
            );
        }
        assert_eq!(Write::read(&[&record[..], b"x"].concat()), Err("bytes behind the record"));
    }
}
