//! The lock record of a key: the transaction that holds it, and what it writes when it commits.
//!
//! ```text
//! format(1)  kind(1)  flags(1)  start_ts(8)  ttl_ms(varint)  primary(bytes)
//!   [short value: bytes]  [for_update_ts: 8]  [min_commit_ts: 8]  [txn_size: varint]
//!   [async commit: varint count, that many bytes]  [rollbacks: varint count, timestamps of 8]
//!   [identity: 16]
//! ```
//! Kinds: `P` put, `D` delete, `L` lock only, `S` pessimistic. Flags start at the lowest bit, in
//! the order of the optional fields above.

use bytes::{BufMut, Bytes, BytesMut};

use super::{Decoded, Decoder, FORMAT, Identity, check_flags, put_bytes, put_varint};
use crate::error::Error;
use crate::key::Key;
use crate::time_stamp::TimeStamp;

const SHORT_VALUE: u8 = 1;
const FOR_UPDATE_TS: u8 = 1 << 1;
const MIN_COMMIT_TS: u8 = 1 << 2;
const TXN_SIZE: u8 = 1 << 3;
const ASYNC_COMMIT: u8 = 1 << 4;
const ROLLBACKS: u8 = 1 << 5;
const IDENTITY: u8 = 1 << 6;
const FLAGS: u8 =
    SHORT_VALUE | FOR_UPDATE_TS | MIN_COMMIT_TS | TXN_SIZE | ASYNC_COMMIT | ROLLBACKS | IDENTITY;

/// Longest TTL of a lock. Garbage collection ends transactions much earlier.
pub const TTL_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// The TTL of a lock that is written at `now`. A TTL counts from `start_ts`, so clients add the age
/// of their transaction. The lock of a client that does not, or that has waited since, still lives
/// for `life_min_ms`, or for `ttl_ms` if that is less.
pub fn lock_ttl(start_ts: TimeStamp, ttl_ms: u64, now: TimeStamp, life_min_ms: u64) -> u64 {
    let age_ms = now.physical_ms().saturating_sub(start_ts.physical_ms());
    ttl_ms.max(age_ms + ttl_ms.min(life_min_ms))
}

/// What the transaction does to the key when it commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockKind {
    Put,
    Delete,
    /// Nothing; the lock only prevents changes by others.
    Lock,
    /// Not decided yet: a pessimistic lock, taken before the prewrite. Does not block readers.
    Pessimistic,
}

impl LockKind {
    const fn code(self) -> u8 {
        match self {
            Self::Put => b'P',
            Self::Delete => b'D',
            Self::Lock => b'L',
            Self::Pessimistic => b'S',
        }
    }

    const fn from_code(code: u8) -> Decoded<Self> {
        match code {
            b'P' => Ok(Self::Put),
            b'D' => Ok(Self::Delete),
            b'L' => Ok(Self::Lock),
            b'S' => Ok(Self::Pessimistic),
            _ => Err("unknown kind"),
        }
    }
}

/// A lock, stored or held in memory ([`crate::concurrency`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    pub kind: LockKind,
    /// The user key whose state decides the transaction.
    pub primary: Bytes,
    /// Identifies the transaction.
    pub start_ts: TimeStamp,
    /// Lock TTL in milliseconds, counted from the physical part of `start_ts`.
    pub ttl_ms: u64,
    /// The value of a [`LockKind::Put`], if it is short.
    pub short_value: Option<Bytes>,
    /// Zero: optimistic transaction. Otherwise the latest timestamp at which the transaction has
    /// read the key for update, or the record that its guarded mutation follows.
    pub for_update_ts: TimeStamp,
    /// Lower bound of the commit timestamp; reads below it need not wait. Zero: no bound.
    pub min_commit_ts: TimeStamp,
    /// Number of keys of the transaction as reported by the client. Zero: unknown.
    pub txn_size: u64,
    /// Async commit: the transaction is committed as soon as all its keys are locked.
    pub use_async_commit: bool,
    /// The other keys of the transaction; only on the primary of an async commit.
    pub secondaries: Vec<Bytes>,
    /// Start timestamps of transactions that were rolled back on this key while it was locked. If
    /// this transaction commits at one of them, its record must be marked with an overlapped
    /// rollback.
    pub rollback_ts: Vec<TimeStamp>,
    /// Only on a primary key. It passes on to the commit record.
    pub identity: Option<Identity>,
}

impl Lock {
    /// The size of the keys that the lock names.
    pub(crate) fn key_bytes(&self) -> usize {
        self.primary.len() + self.secondaries.iter().map(Bytes::len).sum::<usize>()
    }

    /// The memory that this lock of `key` takes in a reply.
    pub(crate) fn reply_bytes(&self, key: &Key) -> usize {
        size_of::<Lock>() + key.user_len() + self.key_bytes()
    }

    pub const fn new(kind: LockKind, primary: Bytes, start_ts: TimeStamp, ttl_ms: u64) -> Self {
        Self {
            kind,
            primary,
            start_ts,
            ttl_ms,
            short_value: None,
            for_update_ts: TimeStamp::ZERO,
            min_commit_ts: TimeStamp::ZERO,
            txn_size: 0,
            use_async_commit: false,
            secondaries: Vec::new(),
            rollback_ts: Vec::new(),
            identity: None,
        }
    }

    pub fn is_pessimistic(&self) -> bool {
        self.kind == LockKind::Pessimistic
    }

    /// Whether the transaction is pessimistic; this lock need not be a pessimistic one.
    pub const fn is_of_pessimistic_txn(&self) -> bool {
        !self.for_update_ts.is_zero()
    }

    /// Whether the TTL has expired at `now`, a timestamp of the scheduler. At [`TimeStamp::MAX`]
    /// every lock has expired.
    pub fn is_expired(&self, now: TimeStamp) -> bool {
        let ttl_ms = self.ttl_ms.min(TTL_MS_MAX);
        now.is_max() || self.start_ts.physical_ms().saturating_add(ttl_ms) < now.physical_ms()
    }

    /// Whether a read at `ts` must wait: the transaction may still commit at or before `ts`.
    pub fn blocks_read_at(&self, ts: TimeStamp) -> bool {
        match self.kind {
            LockKind::Lock | LockKind::Pessimistic => false,
            LockKind::Put | LockKind::Delete => self.start_ts <= ts && self.min_commit_ts <= ts,
        }
    }

    /// The transaction commits above this timestamp. `None`: the lock changes no value.
    pub fn commits_above(&self) -> Option<TimeStamp> {
        let changes_value = matches!(self.kind, LockKind::Put | LockKind::Delete);
        changes_value.then(|| self.start_ts.max(self.min_commit_ts.prev()))
    }

    fn flags(&self) -> u8 {
        let mut flags = 0;
        let mut set = |on: bool, flag: u8| flags |= if on { flag } else { 0 };
        set(self.short_value.is_some(), SHORT_VALUE);
        set(!self.for_update_ts.is_zero(), FOR_UPDATE_TS);
        set(!self.min_commit_ts.is_zero(), MIN_COMMIT_TS);
        set(self.txn_size != 0, TXN_SIZE);
        set(self.use_async_commit, ASYNC_COMMIT);
        set(!self.rollback_ts.is_empty(), ROLLBACKS);
        set(self.identity.is_some(), IDENTITY);
        flags
    }

    pub fn encode(&self) -> Bytes {
        assert!(
            self.use_async_commit || self.secondaries.is_empty(),
            "only an async commit has secondaries"
        );
        let mut out = BytesMut::with_capacity(64 + self.primary.len());
        out.put_slice(&[FORMAT, self.kind.code(), self.flags()]);
        out.put_u64(self.start_ts.get());
        put_varint(&mut out, self.ttl_ms);
        put_bytes(&mut out, &self.primary);
        if let Some(value) = &self.short_value {
            put_bytes(&mut out, value);
        }
        if !self.for_update_ts.is_zero() {
            out.put_u64(self.for_update_ts.get());
        }
        if !self.min_commit_ts.is_zero() {
            out.put_u64(self.min_commit_ts.get());
        }
        if self.txn_size != 0 {
            put_varint(&mut out, self.txn_size);
        }
        if self.use_async_commit {
            put_varint(&mut out, self.secondaries.len() as u64);
            for secondary in &self.secondaries {
                put_bytes(&mut out, secondary);
            }
        }
        if !self.rollback_ts.is_empty() {
            put_varint(&mut out, self.rollback_ts.len() as u64);
            for ts in &self.rollback_ts {
                out.put_u64(ts.get());
            }
        }
        if let Some(identity) = &self.identity {
            out.put_slice(identity);
        }
        out.freeze()
    }

    pub fn decode(record: &[u8]) -> Result<Self, Error> {
        Self::read(record).map_err(|why| Error::corrupt("a lock", record, why))
    }

    fn read(record: &[u8]) -> Decoded<Self> {
        let mut from = Decoder::new(record)?;
        let kind = LockKind::from_code(from.byte()?)?;
        let flags = from.byte()?;
        check_flags(flags, FLAGS)?;
        let start_ts = from.ts()?;
        let ttl_ms = from.varint()?;
        let mut lock = Self::new(kind, from.bytes()?, start_ts, ttl_ms);
        if flags & SHORT_VALUE != 0 {
            lock.short_value = Some(from.bytes()?);
        }
        if flags & FOR_UPDATE_TS != 0 {
            lock.for_update_ts = from.present_ts()?;
        }
        if flags & MIN_COMMIT_TS != 0 {
            lock.min_commit_ts = from.present_ts()?;
        }
        if flags & TXN_SIZE != 0 {
            lock.txn_size = from.varint()?;
            if lock.txn_size == 0 {
                return Err("a flag announces a size of zero");
            }
        }
        if flags & ASYNC_COMMIT != 0 {
            lock.use_async_commit = true;
            // An async commit of one key has no secondaries.
            let count = from.varint()?;
            if count > from.rest.len() as u64 {
                return Err("truncated");
            }
            lock.secondaries = (0..count).map(|_| from.bytes()).collect::<Decoded<_>>()?;
        }
        if flags & ROLLBACKS != 0 {
            let count = from.count()?;
            lock.rollback_ts = (0..count).map(|_| from.ts()).collect::<Decoded<_>>()?;
        }
        if flags & IDENTITY != 0 {
            lock.identity = Some(from.identity()?);
        }
        from.end()?;
        Ok(lock)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    fn any_bytes() -> impl Strategy<Value = Bytes> {
        vec(any::<u8>(), 0..12).prop_map(Bytes::from)
    }

    fn any_kind() -> impl Strategy<Value = LockKind> {
        prop_oneof![
            Just(LockKind::Put),
            Just(LockKind::Delete),
            Just(LockKind::Lock),
            Just(LockKind::Pessimistic)
        ]
    }

    prop_compose! {
        fn any_lock()(
            (kind, primary, short_value) in (any_kind(), any_bytes(), option::of(any_bytes())),
            (start_ts, ttl_ms, for_update_ts) in (any::<u64>(), any::<u64>(), any::<u64>()),
            (min_commit_ts, txn_size) in (any::<u64>(), any::<u64>()),
            secondaries in option::of(vec(any_bytes(), 0..4)),
            rollbacks in vec(any::<u64>(), 0..3),
            identity: Option<Identity>,
        ) -> Lock {
            Lock {
                identity,
                short_value,
                for_update_ts: for_update_ts.into(),
                min_commit_ts: min_commit_ts.into(),
                txn_size,
                use_async_commit: secondaries.is_some(),
                secondaries: secondaries.unwrap_or_default(),
                rollback_ts: rollbacks.into_iter().map(TimeStamp::new).collect(),
                ..Lock::new(kind, primary, start_ts.into(), ttl_ms)
            }
        }
    }

    proptest! {
        #[test]
        fn round_trip(lock in any_lock()) {
            prop_assert_eq!(Lock::decode(&lock.encode()), Ok(lock));
        }

        #[test]
        fn a_truncated_or_longer_record_is_refused(lock in any_lock(), cut: prop::sample::Index) {
            let record = lock.encode();
            let why = Lock::read(&record[..cut.index(record.len())]);
            prop_assert!(matches!(why, Err("empty" | "truncated")), "{why:?}");
            let why = Lock::read(&[&record[..], b"x"].concat());
            prop_assert_eq!(why, Err("bytes behind the record"));
        }

        #[test]
        fn bytes_decode_to_their_own_encoding_or_to_an_error(mut bytes: Vec<u8>, flags in 0u8..128) {
            for (at, byte) in [FORMAT, b'P', flags].into_iter().enumerate().take(bytes.len()) {
                bytes[at] = byte;
            }
            if let Ok(lock) = Lock::decode(&bytes) {
                prop_assert_eq!(&lock.encode()[..], &bytes[..]);
            }
        }
    }

    #[test]
    fn the_encoding_is_stable() {
        let lock = Lock {
            short_value: Some(Bytes::from_static(b"v")),
            min_commit_ts: TimeStamp::new(9),
            ..Lock::new(LockKind::Put, Bytes::from_static(b"k"), TimeStamp::new(8), 300)
        };
        let bytes = b"\x01P\x05\0\0\0\0\0\0\0\x08\xac\x02\x01k\x01v\0\0\0\0\0\0\0\x09";
        assert_eq!(&lock.encode()[..], bytes);
    }

    #[test]
    fn unknown_bytes_are_refused() {
        let record = Lock::new(LockKind::Lock, Bytes::from_static(b"k"), 8.into(), 1).encode();
        for (at, byte, why) in
            [(0, 2, "unknown format"), (1, b'X', "unknown kind"), (2, 0x80, "unknown flag")]
        {
            let mut wrong = record.to_vec();
            wrong[at] = byte;
            assert_eq!(
                Lock::decode(&wrong),
                Err(Error::corrupt("a lock", &wrong, why)),
                "byte {at} = {byte}"
            );
        }
    }

    #[test]
    fn a_lock_expires_by_the_physical_part_only() {
        let start = TimeStamp::compose(1_000, 7);
        let lock = Lock::new(LockKind::Put, Bytes::from_static(b"k"), start, 100);
        assert!(!lock.is_expired(TimeStamp::compose(1_100, 200)));
        assert!(lock.is_expired(TimeStamp::compose(1_101, 0)));
        let eternal = Lock { ttl_ms: u64::MAX, ..lock };
        assert!(eternal.is_expired(TimeStamp::MAX));
    }
}
