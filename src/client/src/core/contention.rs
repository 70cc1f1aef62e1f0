//! The keys at which commits of this client have lately waited for a lock.
//!
//! A commit of such a key takes its locks in the order of the keys from the start. If it first
//! tried all at once, it would mostly get some, and hold up the others until it gives them back.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::Mutation;

use super::time::Instant;

/// A key counts as contended for this long after the last wait.
const MEMORY: Duration = Duration::from_secs(2);
/// Further keys are noted when some of these are forgotten.
const KEYS_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct ContendedKeys {
    /// When each key is forgotten.
    ends: BTreeMap<Bytes, Instant>,
    /// When the last key is forgotten.
    last_end: Instant,
}

impl ContendedKeys {
    pub(crate) fn note(&mut self, key: &[u8], now: Instant) {
        if self.ends.len() >= KEYS_MAX {
            self.ends.retain(|_, end| *end > now);
        }
        if self.ends.len() < KEYS_MAX {
            self.last_end = now + MEMORY;
            // The key is copied, because it may be a slice of a large message.
            self.ends.insert(Bytes::copy_from_slice(key), self.last_end);
        }
    }

    /// Notes another wait at those of the keys that are contended.
    pub(crate) fn renew(&mut self, mutations: &[Mutation], now: Instant) {
        for mutation in mutations {
            if let Some(end) = self.ends.get_mut(&mutation.key) {
                *end = now + MEMORY;
                self.last_end = *end;
            }
        }
    }

    pub(crate) fn has_any_of(&self, mutations: &[Mutation], now: Instant) -> bool {
        let is_contended = |it: &Mutation| self.ends.get(&it.key).is_some_and(|end| *end > now);
        self.last_end > now && mutations.iter().any(is_contended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writes(key: &'static str) -> [Mutation; 1] {
        [Mutation { key: key.into(), ..Mutation::default() }]
    }

    #[test]
    fn a_key_is_forgotten_unless_commits_go_on_waiting_for_it() {
        let mut keys = ContendedKeys::default();
        let after = |times| Instant(0) + MEMORY / 2 * times;
        keys.note(b"a", after(0));
        keys.note(b"b", after(0));
        keys.renew(&writes("b"), after(1));
        keys.renew(&writes("c"), after(1));
        let contended = |now| ["a", "b", "c"].map(|key| keys.has_any_of(&writes(key), now));
        assert_eq!(contended(after(1)), [true, true, false]);
        assert_eq!(contended(after(2)), [false, true, false]);
        assert_eq!(contended(after(3)), [false; 3]);
    }

    #[test]
    fn forgotten_keys_make_room() {
        let mut keys = ContendedKeys::default();
        (0..2 * KEYS_MAX).for_each(|number| keys.note(&number.to_be_bytes(), Instant(0)));
        assert_eq!(keys.ends.len(), KEYS_MAX);
        keys.note(b"a", Instant(0) + MEMORY);
        assert!(keys.has_any_of(&writes("a"), Instant(0) + MEMORY));
    }
}
