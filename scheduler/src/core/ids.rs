//! Allocates ids for stores, regions, peers and clients from one sequence, without repetition.
//!
//! Ids come from a window whose end is persisted. After a restart, allocation continues at that end
//! and skips the rest of the window.
//!
//! A scheduler that was restored from a backup has an older window than those it had handed out ids
//! from. So ids that stores and regions turn out to have are skipped, too.

use std::ops::Range;

use super::record::{Change, Record};

/// Number of ids in a window.
pub const ID_WINDOW: u64 = 1000;
/// The window is extended when fewer ids than this are left.
const LOW: u64 = 200;
/// The first id is 1, because 0 means "none" on the wire.
const FIRST: u64 = 1;
/// Reports of larger ids are faulty.
pub(super) const USED_MAX: u64 = 1 << 62;

/// Invariant: an id is handed out only once `durable_end` is greater.
#[derive(Debug)]
pub(super) struct IdAllocator {
    next: u64,
    durable_end: u64,
    /// The largest end in any change decided so far; at least `durable_end`.
    decided_end: u64,
}

impl IdAllocator {
    pub(super) fn new() -> Self {
        Self { next: FIRST, durable_end: FIRST, decided_end: FIRST }
    }

    /// Applies a persisted window.
    pub(super) fn apply(&mut self, end: u64) {
        self.durable_end = self.durable_end.max(end);
        self.decided_end = self.decided_end.max(end);
    }

    pub(super) fn durable_end(&self) -> u64 {
        self.durable_end
    }

    /// Skips the rest of the window after a restart: the previous leader may have used it.
    pub(super) fn skip_window(&mut self) {
        self.next = self.next.max(self.durable_end);
    }

    /// Skips the ids up to one that is in use.
    pub(super) fn skip_used(&mut self, id: u64) {
        if id <= USED_MAX {
            self.next = self.next.max(id + 1);
        }
    }

    /// Allocates ids from the persisted window; `None` if too few are left.
    pub(super) fn try_take(&mut self, count: u64) -> Option<Range<u64>> {
        let end = self.next.checked_add(count)?;
        if end > self.durable_end {
            return None;
        }
        Some(std::mem::replace(&mut self.next, end)..end)
    }

    /// Allocates ids that may be handed out once `change` is committed and applied.
    pub(super) fn take(&mut self, count: u64, change: &mut Change) -> Range<u64> {
        let end = self.next + count;
        if end > self.decided_end {
            self.extend_to(end + ID_WINDOW, change);
        }
        std::mem::replace(&mut self.next, end)..end
    }

    /// Extends the window if few ids are left.
    pub(super) fn maintain(&mut self, change: &mut Change) {
        if self.decided_end.saturating_sub(self.next) < LOW {
            self.extend_to(self.next + ID_WINDOW, change);
        }
    }

    fn extend_to(&mut self, end: u64, change: &mut Change) {
        assert!(end > self.decided_end, "an id window never shrinks");
        self.decided_end = end;
        change.put(Record::IdWindow(end));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(ids: &mut IdAllocator, change: Change) -> u64 {
        let mut end = 0;
        for record in change.puts {
            let Record::IdWindow(window) = record else { panic!("{record:?}") };
            ids.apply(window);
            end = window;
        }
        end
    }

    #[test]
    fn nothing_is_handed_out_beyond_the_durable_window() {
        let mut ids = IdAllocator::new();
        assert_eq!(ids.try_take(1), None);
        let mut change = Change::default();
        assert_eq!(ids.take(3, &mut change), 1..4);
        assert_eq!(ids.try_take(1), None, "the window is decided, not yet durable");
        assert_eq!(commit(&mut ids, change), 4 + ID_WINDOW);
        assert_eq!(ids.try_take(ID_WINDOW), Some(4..4 + ID_WINDOW));
        assert_eq!(ids.try_take(1), None);
        assert_eq!(ids.try_take(u64::MAX), None);
    }

    #[test]
    fn ids_in_use_are_skipped_whatever_the_window_says() {
        let mut ids = IdAllocator::new();
        let mut change = Change::default();
        ids.maintain(&mut change);
        commit(&mut ids, change);
        ids.skip_used(5000);
        ids.skip_used(7);
        ids.skip_used(u64::MAX);
        assert_eq!(ids.try_take(1), None, "the window does not reach so far");
        let mut change = Change::default();
        ids.maintain(&mut change);
        assert_eq!(commit(&mut ids, change), 5001 + ID_WINDOW);
        assert_eq!(ids.try_take(1), Some(5001..5002));
    }

    #[test]
    fn a_restart_begins_where_the_durable_window_ended() {
        let mut before = IdAllocator::new();
        let mut change = Change::default();
        let used = before.take(10, &mut change);
        let end = commit(&mut before, change);

        let mut after = IdAllocator::new();
        after.apply(end);
        after.skip_window();
        let mut change = Change::default();
        assert!(after.take(1, &mut change).start >= used.end);
        assert!(!change.is_empty());
    }

    #[test]
    fn the_window_is_extended_ahead_of_need_and_only_then() {
        let mut ids = IdAllocator::new();
        let mut change = Change::default();
        ids.maintain(&mut change);
        commit(&mut ids, change);
        let mut change = Change::default();
        ids.maintain(&mut change);
        assert!(change.is_empty());
        ids.try_take(ID_WINDOW - LOW + 1).unwrap();
        ids.maintain(&mut change);
        assert!(!change.is_empty());
    }
}
