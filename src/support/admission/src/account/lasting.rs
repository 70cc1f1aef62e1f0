//! Memory that a caller holds for as long as it likes: that of connections and watchers.
//!
//! It counts in the pool for calls, but is granted from a quota of two thirds of that pool. So it
//! always leaves room for requests, and a burst of large requests never costs anybody a watcher.
//! One caller may use three quarters of what the others leave of the quota.

use super::Account;
use super::memory::Reservation;

/// Lasting memory that counts for a caller until this is dropped.
pub struct LastingMemory {
    in_quota: Reservation,
    in_pool: Reservation,
}

impl Account {
    /// An empty reservation.
    pub(crate) fn lasting_memory(&self) -> LastingMemory {
        LastingMemory { in_quota: self.lasting.count(0), in_pool: self.memory.count(0) }
    }

    /// Whether the caller could hold this many more bytes of lasting memory.
    pub(super) fn has_lasting_room_for(&self, bytes: usize) -> bool {
        self.lasting.count(0).has_room_for(bytes)
    }
}

impl LastingMemory {
    /// Counts bytes that are allocated already, whatever is free.
    pub(crate) fn count(mut self, bytes: usize) -> LastingMemory {
        self.in_quota.resize(bytes);
        self.in_pool.resize(bytes);
        self
    }

    /// Counts `bytes` from now on, unless the caller has no room for the growth.
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        let growth = bytes.saturating_sub(self.in_quota.bytes());
        let fits = growth == 0 || self.in_quota.has_room_for(growth);
        if fits {
            self.in_quota.resize(bytes);
            self.in_pool.resize(bytes);
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use security::CallerLimits;

    use crate::MemoryLimits;
    use crate::account::{Accounts, CallerId};

    const MIB: usize = 1 << 20;

    #[test]
    fn lasting_memory_leaves_room_for_requests_and_does_not_depend_on_them() {
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let accounts = Accounts::new(MemoryLimits::new(96 * MIB, MIB), log);
        let [greedy, other] = ["greedy", "other"]
            .map(|name| accounts.get(CallerId::Name(name.into()), CallerLimits::UNLIMITED));
        let mut held = greedy.lasting_memory();
        assert!(held.try_resize(48 * MIB) && !held.try_resize(48 * MIB + 1));
        assert_eq!(accounts.memory_bytes(), 48 * MIB);
        assert!(greedy.memory.count(0).try_reserve(24 * MIB));

        let _requests = other.memory.count(96 * MIB);
        let mut of_other = other.lasting_memory();
        assert!(of_other.try_resize(12 * MIB));
        assert!(held.try_resize(47 * MIB), "it may shrink although it is above its share");
    }
}
