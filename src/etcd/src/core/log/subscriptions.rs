//! Wakes those who wait for events of some keys. A record is matched against all ranges in one
//! pass, which costs far less than waking a task for each of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::ranges::Ranges;
use crate::core::keys::RequestedKeys;
use crate::core::observed::Observed;
use crate::core::state::record::Record;

pub(crate) struct Subscriptions {
    /// The revision of the newest view.
    revision: i64,
    last_id: u64,
    waiting: BTreeMap<u64, Subscriber>,
}

/// The last revision before the event that has ended a wait, or `None` while the wait lasts.
type LastUnchanged = Arc<Observed<Option<i64>>>;

struct Subscriber {
    ranges: Vec<Ranges>,
    unchanged_up_to: LastUnchanged,
}

/// The keys that may differ between two views.
enum Change<'a> {
    /// The keys of the events of a record.
    Events(&'a Record),
    /// The range of a large deletion, which has ended.
    Deletion(RequestedKeys),
    AnyKey,
}

impl Change<'_> {
    fn of(record: &Record) -> Change<'_> {
        if let Some(deleted) = record.ended_deletion() {
            Change::Deletion(deleted)
        } else if record.skips_revisions() {
            Change::AnyKey
        } else {
            Change::Events(record)
        }
    }

    fn concerns(&self, subscriber: &Subscriber) -> bool {
        subscriber.ranges.iter().any(|ranges| match self {
            Change::Events(record) => ranges.is_changed_by(record),
            Change::Deletion(deleted) => ranges.overlaps(deleted),
            Change::AnyKey => true,
        })
    }
}

impl Subscriptions {
    pub(crate) fn new(revision: i64) -> Subscriptions {
        Subscriptions { revision, last_id: 0, waiting: BTreeMap::new() }
    }

    /// Moves to the revision of a new view. Without a record, any key may have changed.
    pub(crate) fn advance(&mut self, revision: i64, record: Option<&Record>) {
        // The events of a large deletion count from its last record on.
        if record.is_some_and(|own| own.is_continued) && revision == self.revision {
            return;
        }
        // The revision always follows the view's, or no subscription could wait. The events of a
        // continued record do not say what has raised it.
        let record = record.filter(|own| !own.is_continued);
        let before = std::mem::replace(&mut self.revision, revision);
        let change = record.map_or(Change::AnyKey, Change::of);
        let woken = self.waiting.iter().filter(|(_, subscriber)| change.concerns(subscriber));
        for id in Vec::from_iter(woken.map(|(id, _)| *id)) {
            self.end(id, before);
        }
    }

    fn end(&mut self, id: u64, revision: i64) {
        if let Some(subscriber) = self.waiting.remove(&id) {
            subscriber.unchanged_up_to.set(Some(revision));
        }
    }
}

pub(crate) struct Subscription<'a> {
    all: &'a Mutex<Subscriptions>,
    id: u64,
    unchanged_up_to: LastUnchanged,
}

impl Subscription<'_> {
    /// Waits for events above the revision `after`. If that is not the newest, there may be some.
    pub(crate) fn new(
        all: &Mutex<Subscriptions>,
        after: i64,
        ranges: Vec<Ranges>,
    ) -> Subscription<'_> {
        let unchanged_up_to = LastUnchanged::default();
        let mut locked = all.lock();
        locked.last_id += 1;
        let id = locked.last_id;
        if locked.revision == after {
            let subscriber = Subscriber { ranges, unchanged_up_to: Arc::clone(&unchanged_up_to) };
            locked.waiting.insert(id, subscriber);
        } else {
            unchanged_up_to.set(Some(after));
        }
        Subscription { all, id, unchanged_up_to }
    }

    /// Ends when the ranges may have an event.
    pub(crate) async fn changed(&mut self) {
        self.unchanged_up_to.wait_until(Option::is_some).await;
    }

    /// Returns the revision up to which the ranges have had no event.
    pub(crate) fn end(self) -> i64 {
        let unchanged_up_to = Arc::clone(&self.unchanged_up_to);
        drop(self);
        unchanged_up_to.borrow().expect("dropping a subscription ends its wait")
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        let revision = all.revision;
        all.end(self.id, revision);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscription_waits_after_a_continued_record_has_raised_the_revision() {
        let all = Mutex::new(Subscriptions::new(7));
        let mut record = Record::default();
        record.is_continued = true;
        all.lock().advance(8, Some(&record));
        let _subscription = Subscription::new(&all, 8, Vec::new());
        assert_eq!(all.lock().waiting.len(), 1);
    }
}
