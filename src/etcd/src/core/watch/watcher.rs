//! One watcher: picks its events from a step, and packs them into responses.

use prost::Message;

use super::step::Step;
use crate::api::watch_create::Filter;
use crate::api::{Event, Header, WatchCreate, WatchResponse};
use crate::core::error::Result;
use crate::core::keys::RequestedKeys;
use crate::core::state::record::Record;
use crate::core::state::stored::StoredEvent;

pub(super) struct Watcher {
    pub(super) range: RequestedKeys,
    pub(super) request: WatchCreate,
    /// The compacted revision at its creation. As in etcd, no value before it is sent.
    pub(super) compacted: i64,
    /// Whether nothing was sent since the last regular progress response.
    pub(super) is_quiet: bool,
}

impl Watcher {
    /// Returns the responses with this watcher's events of a step, from the revision `next` on.
    pub(super) fn take(
        &mut self,
        id: i64,
        next: i64,
        step: &Step,
        part_bytes: usize,
    ) -> Result<Vec<WatchResponse>> {
        let mut responses = WatcherResponses {
            watch_id: id,
            part_bytes,
            may_fragment: self.request.fragment,
            list: Vec::new(),
            last_bytes: 0,
        };
        for record in &step.records {
            for event in self.events_to_send(record, next) {
                responses.add(step.with_values(event)?);
            }
        }
        if !responses.list.is_empty() {
            self.is_quiet = false;
        }
        Ok(responses.list)
    }

    fn filters_out(&self, event: &StoredEvent) -> bool {
        let filter = if event.is_delete { Filter::Nodelete } else { Filter::Noput };
        self.request.filters.contains(&filter.into())
    }

    /// The watcher's events of a record from the revision `next` on, before blobs are loaded.
    pub(super) fn events_to_send(&self, record: &Record, next: i64) -> Vec<StoredEvent> {
        let mut events = Vec::new();
        for event in record.events_in(&self.range) {
            if event.revision() < next || self.filters_out(event) {
                continue;
            }
            let has_previous = self.request.prev_kv && event.revision() > self.compacted;
            let prev_kv = if has_previous { record.value_before(event) } else { None };
            events.push(StoredEvent { is_delete: event.is_delete, kv: event.kv.clone(), prev_kv });
        }
        events
    }
}

/// Packs the events of one watcher into responses of about `part_bytes`.
struct WatcherResponses {
    watch_id: i64,
    part_bytes: usize,
    /// Whether the client joins fragments. Otherwise a response ends only between two revisions.
    may_fragment: bool,
    list: Vec<WatchResponse>,
    /// The size of the events in the last response.
    last_bytes: usize,
}

impl WatcherResponses {
    fn add(&mut self, event: Event) {
        let header = Header::at(event.revision());
        let is_full = self.last_bytes >= self.part_bytes;
        match self.list.last_mut() {
            None => self.begin_response(),
            Some(last) if is_full && last.header != header => self.begin_response(),
            Some(last) if is_full && self.may_fragment => {
                last.fragment = true;
                self.begin_response();
            }
            Some(_) => {}
        }
        self.last_bytes += event.encoded_len();
        let last = self.list.last_mut().expect("there is a response");
        last.header = header;
        last.events.push(event);
    }

    fn begin_response(&mut self) {
        self.list.push(WatchResponse { watch_id: self.watch_id, ..WatchResponse::default() });
        self.last_bytes = 0;
    }
}
