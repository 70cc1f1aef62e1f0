//! Carries the barriers of garbage collection and the pauses of balancers in a checkpoint.
//!
//! Its message has no fields for them, so they travel as two more items of its settings. They are
//! taken out again before those become a record.

use prost::Message;
use proto::barriers::{FOLLOWER_PREFIX, MARK_TIMESTAMP, READER_PREFIX};
use proto::flotillapb::pauses::Pause;
use proto::flotillapb::{Barriers, ConfigItem, Pauses, Settings};

use crate::core::record::{Change, Record};

const BARRIERS_ITEM: &str = "checkpoint.barriers";
const PAUSES_ITEM: &str = "checkpoint.pauses";

/// What operators and clients have set to hold the cluster's own work back.
#[derive(Debug, Default)]
pub(super) struct Holds {
    barriers: Barriers,
    pauses: Pauses,
}

impl Holds {
    /// Readers renew their barriers by themselves. Those of backups, and the marks of restores,
    /// follow from other records of a checkpoint.
    pub(super) fn new(mut barriers: Barriers, pauses: impl Iterator<Item = Pause>) -> Holds {
        barriers.barriers.retain(|barrier| {
            !barrier.name.starts_with(READER_PREFIX)
                && !barrier.name.starts_with(FOLLOWER_PREFIX)
                && barrier.timestamp != MARK_TIMESTAMP
        });
        Holds { barriers, pauses: Pauses { pauses: pauses.collect() } }
    }

    pub(super) fn add_to(&self, settings: &mut Settings) {
        let barriers = (BARRIERS_ITEM, self.barriers.encode_to_vec());
        let pauses = (PAUSES_ITEM, self.pauses.encode_to_vec());
        for (name, encoded) in [barriers, pauses] {
            // A scheduler of the previous release may have put one into the record.
            settings.items.retain(|item| item.name != name);
            if !encoded.is_empty() {
                let value = hex::encode(encoded);
                settings.items.push(ConfigItem { name: name.into(), value, ..Default::default() });
            }
        }
    }

    /// Adds them to the change of a recovery, which may have set other barriers already.
    pub(super) fn put_into(mut self, change: &mut Change) {
        for record in change.puts.extract_if(.., |record| matches!(record, Record::Barriers(_))) {
            if let Record::Barriers(others) = record {
                self.barriers.barriers.extend(others.barriers);
            }
        }
        change.put(Record::Barriers(self.barriers));
        change.put(Record::Pauses(self.pauses));
    }

    pub(super) fn take_from(settings: &mut Settings) -> Holds {
        Holds { barriers: take(settings, BARRIERS_ITEM), pauses: take(settings, PAUSES_ITEM) }
    }
}

/// An unreadable item counts as empty, so that it does not prevent a recovery.
fn take<M: Message + Default>(settings: &mut Settings, name: &str) -> M {
    let item = settings.items.extract_if(.., |item| item.name == name).last();
    let encoded = item.and_then(|item| hex::decode(item.value).ok()).unwrap_or_default();
    M::decode(&encoded[..]).unwrap_or_default()
}
