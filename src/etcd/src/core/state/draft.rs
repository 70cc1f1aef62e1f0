//! The next record while its requests are executed. Its view has their changes already.

use bytes::Bytes;

use super::record::{event_weight, row_weight, rows_of, value_row};
use super::stored::{BlobId, StoredEvent, StoredKv};
use super::view::View;
use crate::core::error::{Error, Result};
use crate::core::limits::Limits;
use crate::core::store::Row;

pub(crate) struct Draft {
    pub(crate) view: View,
    pub(crate) events: Vec<StoredEvent>,
    /// Changes of rows that do not follow from the events.
    pub(crate) rows: Vec<Row>,
    /// Whether the record belongs to a large deletion, and so takes no other events.
    pub(crate) has_deletion: bool,
    /// Values of this size or more become blobs.
    blob_bytes_min: usize,
    piece_bytes_max: usize,
    change_weight_max: u64,
    /// A request that can work in steps ends one at this weight.
    step_weight: u64,
    /// The revision before the running request.
    revision_before: i64,
    /// The weight of the log before the running request.
    weight_before: u64,
}

/// How far a request has come that works in steps, one in each record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    Finished,
    /// The step is full, and a later record has to do the rest.
    Unfinished,
}

/// The state of a draft between two requests.
pub(crate) struct Savepoint {
    view: View,
    event_count: usize,
    row_count: usize,
}

impl Draft {
    pub(crate) fn new(mut view: View, limits: &Limits) -> Draft {
        let Limits { change_weight_max, blob_bytes_min, piece_bytes_max, .. } = *limits;
        view.begin_draft();
        Draft {
            events: Vec::new(),
            rows: Vec::new(),
            blob_bytes_min,
            piece_bytes_max,
            has_deletion: view.head.is_deleting,
            change_weight_max,
            step_weight: change_weight_max / 2,
            revision_before: view.head.revision,
            weight_before: view.head.log_weight,
            view,
        }
    }

    /// Begins a request. All its events have one new revision.
    pub(crate) fn begin(&mut self) -> Savepoint {
        self.revision_before = self.view.head.revision;
        self.weight_before = self.view.head.log_weight;
        Savepoint {
            view: self.view.clone(),
            event_count: self.events.len(),
            row_count: self.rows.len(),
        }
    }

    pub(crate) fn roll_back(&mut self, savepoint: Savepoint) {
        self.view = savepoint.view;
        self.events.truncate(savepoint.event_count);
        self.rows.truncate(savepoint.row_count);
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
        key: Bytes,
        value: Bytes,
        lease: i64,
        previous: Option<StoredKv>,
    ) -> Result {
        let mod_revision = self.revision_before + 1;
        let create_revision = previous.as_ref().map_or(mod_revision, |old| old.create_revision);
        let version = previous.as_ref().map_or(1, |old| old.version + 1);
        let kv = StoredKv { key, create_revision, mod_revision, version, value, lease, blob: None };
        let kv = if kv.value.len() < self.blob_bytes_min { kv } else { self.move_to_blob(kv) };
        self.add_to_totals(&kv);
        self.add_event(StoredEvent { is_delete: false, kv, prev_kv: previous })
    }

    /// Writes the row of a key without an event. It keeps its value, if one row can hold that.
    pub(crate) fn import(&mut self, mut kv: StoredKv) {
        if kv.value.len() > self.piece_bytes_max {
            self.view.head.log_weight += kv.value.len() as u64;
            kv = self.move_to_blob(kv);
        }
        self.add_to_totals(&kv);
        self.set(value_row(&kv.key, Some(&kv)));
    }

    /// Returns the version with the id of a new blob in place of its value.
    fn move_to_blob(&mut self, kv: StoredKv) -> StoredKv {
        let View { head, drafted_blobs, .. } = &mut self.view;
        let id = BlobId::new(head.position(), drafted_blobs.size(), &kv.value);
        let id = id.cut(self.piece_bytes_max);
        if id.has_pieces() {
            head.mark_pieces();
        }
        let without_value = kv.with_blob(id);
        head.mark_blobs();
        // The weight of the event counts the value, but not this further copy of the key.
        head.log_weight += kv.key.len() as u64;
        drafted_blobs.insert_mut(id, kv);
        without_value
    }

    pub(crate) fn delete(&mut self, previous: StoredKv) -> Result {
        let key = previous.key.clone();
        let mod_revision = self.revision_before + 1;
        let kv = StoredKv { key, mod_revision, ..StoredKv::default() };
        self.add_event(StoredEvent { is_delete: true, kv, prev_kv: Some(previous) })
    }

    /// Counts a key in the head's number and size of all keys.
    fn add_to_totals(&mut self, kv: &StoredKv) {
        let head = &mut self.view.head;
        head.keys = head.keys.saturating_add(1);
        head.bytes = head.bytes.saturating_add(kv.data_bytes());
    }

    fn remove_from_totals(&mut self, kv: &StoredKv) {
        let head = &mut self.view.head;
        head.keys = head.keys.saturating_sub(1);
        head.bytes = head.bytes.saturating_sub(kv.data_bytes());
    }

    fn add_event(&mut self, event: StoredEvent) -> Result {
        if let Some(previous) = &event.prev_kv {
            self.remove_from_totals(previous);
        }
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
