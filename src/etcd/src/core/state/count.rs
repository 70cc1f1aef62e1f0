//! Carries the number of keys in a range from one view to later ones.
//!
//! Kubernetes counts the same ranges again and again, and each of its lists begins with a count.
//! The records in memory tell which keys were created and deleted since the last count, so only the
//! first one has to scan the range.

use std::sync::Arc;

use parking_lot::Mutex;

use super::cache::Cache;
use super::record::Head;
use super::view::View;
use crate::core::keys::RequestedKeys;

/// The count of a range in one view.
pub(crate) struct RangeCount {
    cache: Arc<Mutex<Cache>>,
    head: Head,
    range: RequestedKeys,
    /// The number of keys, if it follows from an earlier count.
    pub(crate) carried: Option<i64>,
}

impl RangeCount {
    /// Returns `None` for the view of a draft, whose changes are in no record.
    pub(crate) fn of(view: &View, range: RequestedKeys) -> Option<RangeCount> {
        if view.is_of_draft() {
            return None;
        }
        let carried = carry(view, &range);
        Some(RangeCount { cache: Arc::clone(&view.cache), head: view.head, range, carried })
    }

    pub(crate) fn remember(&self, count: i64) {
        self.cache.lock().last_counts.put(self.range.rows(), (self.head, count));
    }
}

fn carry(view: &View, range: &RequestedKeys) -> Option<i64> {
    let (counted_at, mut count) = *view.cache.lock().last_counts.get(&range.rows())?;
    if !view.knows(&counted_at) {
        return None;
    }
    for record in view.records_after(&counted_at) {
        // An import adds keys without events.
        if record.head.is_importing() || record.skips_revisions() {
            return None;
        }
        for event in record.events_in(range) {
            if event.is_delete {
                count -= 1;
            } else if event.prev_kv.is_none() {
                count += 1;
            }
        }
    }
    Some(count)
}
