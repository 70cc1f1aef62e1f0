//! The next record while its requests are executed. Its view has their changes already.

use bytes::Bytes;

use super::record::{event_weight, row_weight, rows_of};
use super::view::View;
use crate::api::{Event, KeyValue};
use crate::core::error::{Error, Result};
use crate::core::store::Row;

pub(crate) struct Draft {
    pub(crate) view: View,
    pub(crate) events: Vec<Event>,
    /// Changes of rows that do not follow from the events.
    pub(crate) rows: Vec<Row>,
    /// Whether this gateway becomes the keeper of the leases that it grants or renews.
    pub(crate) keeps_leases: bool,
    /// Whether the record belongs to a large deletion, and so takes no other events.
    pub(crate) has_deletion: bool,
    change_weight_max: u64,
    /// A request that can work in steps ends one at this weight.
    step_weight: u64,
    /// The revision before the running request.
    revision_before: i64,
    /// The weight of the log before the running request.
    weight_before: u64,
}

/// The state of a draft between two requests.
pub(crate) struct Savepoint(View, usize, usize);

impl Draft {
    pub(crate) fn new(mut view: View, change_weight_max: u64) -> Draft {
        view.add_layer();
        let revision_before = view.head.revision;
        let weight_before = view.head.log_weight;
        let (events, rows) = Default::default();
        let step_weight = change_weight_max / 2;
        Draft {
            has_deletion: view.head.is_deleting,
            view,
            events,
            rows,
            keeps_leases: false,
            change_weight_max,
            step_weight,
            revision_before,
            weight_before,
        }
    }

    /// Begins a request. All its events have one new revision.
    pub(crate) fn begin(&mut self) -> Savepoint {
        self.revision_before = self.view.head.revision;
        self.weight_before = self.view.head.log_weight;
        Savepoint(self.view.clone(), self.events.len(), self.rows.len())
    }

    pub(crate) fn roll_back(&mut self, Savepoint(view, events, rows): Savepoint) {
        self.view = view;
        self.events.truncate(events);
        self.rows.truncate(rows);
    }

    /// Makes the steps small enough for the reserve of a full disk.
    pub(crate) fn shorten_steps(&mut self) {
        const RESERVE_STEP_WEIGHT: u64 = 512 << 10;
        self.limit_steps(RESERVE_STEP_WEIGHT);
    }

    pub(crate) fn limit_steps(&mut self, weight: u64) {
        self.step_weight = self.step_weight.min(weight);
    }

    /// Whether the running request has used the weight of one step.
    pub(crate) fn is_step_full(&self) -> bool {
        self.view.head.log_weight - self.weight_before >= self.step_weight
    }

    pub(crate) fn put(
        &mut self,
        (key, value, lease): (Bytes, Bytes, i64),
        previous: Option<KeyValue>,
    ) -> Result {
        let mod_revision = self.revision_before + 1;
        let (create_revision, version) = previous
            .as_ref()
            .map_or((mod_revision, 1), |old| (old.create_revision, old.version + 1));
        let kv = KeyValue { key, create_revision, mod_revision, version, value, lease };
        self.count(&kv, 1);
        self.add_event(Event { is_delete: false, kv: Some(kv), prev_kv: previous })
    }

    pub(crate) fn delete(&mut self, previous: KeyValue) -> Result {
        let key = previous.key.clone();
        let mod_revision = self.revision_before + 1;
        let kv = KeyValue { key, mod_revision, ..KeyValue::default() };
        self.add_event(Event { is_delete: true, kv: Some(kv), prev_kv: Some(previous) })
    }

    /// Adds a key to the totals of the head, or with the `sign` -1 takes it from them.
    pub(crate) fn count(&mut self, kv: &KeyValue, sign: i64) {
        let head = &mut self.view.head;
        let bytes = (kv.key.len() + kv.value.len()) as i64;
        head.keys = head.keys.saturating_add_signed(sign);
        head.bytes = head.bytes.saturating_add_signed(sign * bytes);
    }

    fn add_event(&mut self, event: Event) -> Result {
        event.prev_kv.iter().for_each(|previous| self.count(previous, -1));
        self.view.head.revision = event.revision();
        self.view.head.log_weight += event_weight(&event);
        rows_of(&event).for_each(|row| self.view.set(row));
        self.events.push(event);
        if self.view.head.log_weight - self.weight_before <= self.change_weight_max {
            return Ok(());
        }
        Err(Error::TooManyChanges { mib: self.change_weight_max >> 20 })
    }

    pub(crate) fn set(&mut self, row: Row) {
        self.view.head.log_weight += row_weight(&row);
        self.view.set(row.clone());
        self.rows.push(row);
    }
}
