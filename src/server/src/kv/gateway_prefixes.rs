//! The prefixes that gateways have registered, as far as a store knows.
//!
//! The scheduler's checkpoint brings them every second, and they outlast a restart with it. A key
//! far from all prefixes is told by its first eight bytes, without a lock.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use parking_lot::RwLock;
use proto::flotillapb::Registrations;
use proto::gateway_rows::{DEFAULT_PREFIX, is_row, overlaps_rows};

pub(crate) struct GatewayPrefixes {
    /// The lowest and the highest [`head`] of a key under any prefix that was ever reserved.
    lowest_head: AtomicU64,
    highest_head: AtomicU64,
    registered: RwLock<Registered>,
}

#[derive(Default)]
struct Registered {
    revision: u64,
    prefixes: Vec<Bytes>,
}

/// The first eight bytes of a key, as a number that sorts like them.
fn head(key: &[u8], padding: u8) -> u64 {
    u64::from_be_bytes(match key.first_chunk() {
        Some(bytes) => *bytes,
        None => std::array::from_fn(|at| key.get(at).copied().unwrap_or(padding)),
    })
}

impl Default for GatewayPrefixes {
    fn default() -> GatewayPrefixes {
        GatewayPrefixes {
            lowest_head: head(DEFAULT_PREFIX.as_bytes(), 0).into(),
            highest_head: head(DEFAULT_PREFIX.as_bytes(), u8::MAX).into(),
            registered: RwLock::default(),
        }
    }
}

impl GatewayPrefixes {
    /// Takes the scheduler's record, unless a later one is known.
    pub(crate) fn update(&self, record: &Registrations) {
        let mut known = self.registered.write();
        if record.revision < known.revision {
            return;
        }
        let prefixes = Vec::from_iter(record.gateways.iter().map(|one| one.prefix.clone()));
        for prefix in &prefixes {
            self.lowest_head.fetch_min(head(prefix, 0), Relaxed);
            self.highest_head.fetch_max(head(prefix, u8::MAX), Relaxed);
        }
        *known = Registered { revision: record.revision, prefixes };
    }

    /// False only if the key lies under no reserved prefix.
    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        (self.lowest_head.load(Relaxed)..=self.highest_head.load(Relaxed)).contains(&head(key, 0))
    }

    /// The registered prefix of which this key is a row.
    pub(super) fn of_row(&self, key: &[u8]) -> Option<Bytes> {
        if !self.may_contain(key) {
            return None;
        }
        self.registered.read().prefixes.iter().find(|prefix| is_row(prefix, key)).cloned()
    }

    /// The reserved prefix with which a key begins: the default one, or one that is registered.
    pub(super) fn reserved_for(&self, key: &[u8]) -> Option<Bytes> {
        if key.starts_with(DEFAULT_PREFIX.as_bytes()) {
            return Some(DEFAULT_PREFIX.into());
        }
        self.registered.read().prefixes.iter().find(|prefix| key.starts_with(prefix)).cloned()
    }

    /// The registered prefixes that have rows in a range, and that `is_wanted` accepts.
    pub(super) fn with_rows_in(
        &self,
        (start, end): (&[u8], &[u8]),
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Vec<Bytes> {
        let is_below = !end.is_empty() && head(end, 0) < self.lowest_head.load(Relaxed);
        if is_below || head(start, 0) > self.highest_head.load(Relaxed) {
            return Vec::new();
        }
        let is_found = |prefix: &&Bytes| is_wanted(prefix) && overlaps_rows(prefix, start, end);
        self.registered.read().prefixes.iter().filter(is_found).cloned().collect()
    }
}
