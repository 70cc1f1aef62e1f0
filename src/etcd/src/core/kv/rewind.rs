//! Takes the rows of a range back to an old revision that the index cannot tell: each key gets what
//! its first later event has replaced. That reads the whole log after the revision.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::core::error::Result;
use crate::core::keys::RequestedKeys;
use crate::core::state::record::value_row;
use crate::core::state::stored::{StoredEvent, StoredKv};
use crate::core::state::view::View;

/// The revision of a read, if it is older than the read's view.
pub(super) struct OldRevision {
    pub(super) revision: i64,
    range: RequestedKeys,
    /// The number of keys, from the first one on, whose values may matter.
    values_max: usize,
    rewound: Option<Rewound>,
}

pub(super) struct Rewound {
    /// Its rows of the range are those of the old revision.
    pub(super) view: View,
    /// How many more keys the range has now. It is not counted for a single key.
    pub(super) added_keys: i64,
}

impl OldRevision {
    pub(super) fn new(revision: i64, range: RequestedKeys, values_max: usize) -> Box<OldRevision> {
        Box::new(OldRevision { revision, range, values_max, rewound: None })
    }

    /// Only the first call reads the log.
    pub(super) async fn rewind(&mut self, view: &View) -> Result<&Rewound> {
        let rewound = match self.rewound.take() {
            Some(rewound) => rewound,
            None => Box::pin(self.undo_log(view)).await?,
        };
        Ok(self.rewound.insert(rewound))
    }

    async fn undo_log(&self, view: &View) -> Result<Rewound> {
        let mut rewind = Rewind::new(view, self.values_max);
        let mut added_keys = 0;
        let mut history = view.history(self.revision + 1).await?;
        while let Some(record) = history.next().await? {
            for event in record.events_in(&self.range).filter(|own| own.revision() > self.revision)
            {
                added_keys += i64::from(!event.is_delete) - i64::from(event.prev_kv.is_some());
                rewind.undo(event)?;
            }
            if self.range.is_one_key() && !rewind.restored.is_empty() {
                break;
            }
        }
        Ok(Rewound { view: rewind.view, added_keys })
    }
}

/// A view on its way back to a revision.
struct Rewind {
    view: View,
    /// The keys that are back at that revision.
    restored: BTreeSet<Vec<u8>>,
    /// Only the first of them keep their values in memory: as many as the request can read.
    held: BTreeMap<Vec<u8>, HeldValue>,
    held_max: usize,
    /// The size of all held values.
    held_bytes: usize,
}

struct HeldValue {
    bytes: usize,
    /// The revisions, version and lease of the key, which stay when its value is dropped.
    metadata: StoredKv,
}

impl Rewind {
    fn new(view: &View, held_max: usize) -> Rewind {
        let mut view = view.clone();
        view.add_layer();
        Rewind { view, restored: BTreeSet::new(), held: BTreeMap::new(), held_max, held_bytes: 0 }
    }

    /// Restores what an event has replaced. The events must come in the order of the log.
    fn undo(&mut self, event: &StoredEvent) -> Result {
        let is_first_of_key = self.restored.insert(event.key().to_vec());
        if !is_first_of_key {
            return Ok(());
        }
        self.view.set(value_row(event.key(), event.prev_kv.as_ref()));
        if let Some(previous) = &event.prev_kv {
            self.hold_value(previous)?;
        }
        if self.held.len() > self.held_max {
            self.drop_last_value();
        }
        self.view.meter.check_size(self.held_bytes)
    }

    fn hold_value(&mut self, kv: &StoredKv) -> Result {
        let bytes = kv.value.len();
        let metadata = StoredKv { key: Bytes::new(), value: Bytes::new(), ..*kv };
        self.held.insert(kv.key.to_vec(), HeldValue { bytes, metadata });
        self.held_bytes += bytes;
        self.view.meter.keep(bytes)
    }

    fn drop_last_value(&mut self) {
        let (key, last) = self.held.pop_last().expect("it is not empty");
        self.view.set(value_row(&key, Some(&last.metadata)));
        self.held_bytes -= last.bytes;
        self.view.meter.discard(last.bytes);
    }
}

/// The view of a draft at one of the draft's own revisions. `events` are all of the draft's.
pub(super) fn rewind_draft(view: &View, events: &[StoredEvent], revision: i64) -> View {
    let mut view = view.clone();
    for event in events.iter().rev().take_while(|event| event.revision() > revision) {
        view.set(value_row(event.key(), event.prev_kv.as_ref()));
    }
    view
}
