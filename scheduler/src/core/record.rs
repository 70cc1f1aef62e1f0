//! The persisted records of the scheduler and their encoding.
//!
//! A key is a tag byte, followed by a big-endian id for stores and regions. Values are big-endian
//! `u64`s or protobuf messages. The state in memory is a function of the records: a running
//! scheduler and a recovering one apply them with the same code.

use bytes::{BufMut, Bytes, BytesMut};
use engine::{Cf, WriteBatch};
use prost::Message;
use proto::ids::{RegionId, StoreId};
use proto::internalpb::NodeRecords;
use proto::{flotillapb, metapb, old_records};

/// The format of the records; data with a later one are rejected. Formats 1 to 3 have the same
/// layout, and only tell which releases may lead.
pub const FORMAT: u64 = 3;

/// Key of a record. Tags are never renumbered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// `00` → u64: version of the layout.
    Format,
    /// `01` → u64: the cluster's id.
    ClusterId,
    /// `02` → u64: end of the persisted id window; ids from here on must not be handed out.
    IdWindow,
    /// `03` → u64: Unix milliseconds; end of the persisted timestamp window. The physical part of
    /// every timestamp handed out is below it.
    TimestampWindow,
    /// `04` → u64: the garbage collection safe point.
    SafePoint,
    /// `05` → `flotilla.InitialPlan`: the first regions.
    Plan,
    /// `06` → `flotilla.Settings`: changed settings, the version, and the revoked names.
    Settings,
    /// `07` → `flotilla.Pauses`: paused balancers.
    Pauses,
    /// `08` → `flotilla.Barriers`: barriers that hold the safe point back.
    Barriers,
    /// `09` → `flotilla.GcProgress`: up to where locks are resolved and old versions may be
    /// collected.
    GcProgress,
    /// `10 id` → `metapb.Store`.
    Store(StoreId),
    /// `11 id` → `metapb.Region`: the region as last reported. A cache of what the stores know, so
    /// that clients find regions at once after a restart.
    Region(RegionId),
    /// `20` → u64: the last term whose leader had the stores' checkpoints.
    ReportsTerm,
    /// `21` → `flotilla.HistoryBreaks`: the breaks in history.
    Breaks,
    /// `22` → `flotilla.Registrations`: continuous backups and gateways.
    Registrations,
    /// `23` → `internalpb.NodeRecords`: the nodes.
    Nodes,
}

impl Key {
    pub fn encode(self) -> Bytes {
        let (tag, id) = match self {
            Self::Format => (0x00, None),
            Self::ClusterId => (0x01, None),
            Self::IdWindow => (0x02, None),
            Self::TimestampWindow => (0x03, None),
            Self::SafePoint => (0x04, None),
            Self::Plan => (0x05, None),
            Self::Settings => (0x06, None),
            Self::Pauses => (0x07, None),
            Self::Barriers => (0x08, None),
            Self::GcProgress => (0x09, None),
            Self::Store(id) => (0x10, Some(id.get())),
            Self::Region(id) => (0x11, Some(id.get())),
            Self::ReportsTerm => (0x20, None),
            Self::Breaks => (0x21, None),
            Self::Registrations => (0x22, None),
            Self::Nodes => (0x23, None),
        };
        let mut key = BytesMut::with_capacity(9);
        key.put_u8(tag);
        if let Some(id) = id {
            key.put_u64(id);
        }
        key.freeze()
    }
}

/// A record, with its value.
#[derive(Clone, Debug, PartialEq)]
pub enum Record {
    Format(u64),
    ClusterId(u64),
    IdWindow(u64),
    TimestampWindow(u64),
    SafePoint(u64),
    Plan(flotillapb::InitialPlan),
    Settings(flotillapb::Settings),
    Pauses(flotillapb::Pauses),
    Barriers(flotillapb::Barriers),
    GcProgress(flotillapb::GcProgress),
    Store(metapb::Store),
    Region(metapb::Region),
    ReportsTerm(u64),
    Breaks(flotillapb::HistoryBreaks),
    Registrations(flotillapb::Registrations),
    Nodes(NodeRecords),
}

/// Data that cannot be decoded as a record.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("record {key}: {reason}")]
pub struct RecordError {
    /// The key, in hexadecimal.
    pub key: String,
    pub reason: String,
}

impl Record {
    pub fn key(&self) -> Key {
        match self {
            Self::Format(_) => Key::Format,
            Self::ClusterId(_) => Key::ClusterId,
            Self::IdWindow(_) => Key::IdWindow,
            Self::TimestampWindow(_) => Key::TimestampWindow,
            Self::SafePoint(_) => Key::SafePoint,
            Self::Plan(_) => Key::Plan,
            Self::Settings(_) => Key::Settings,
            Self::Pauses(_) => Key::Pauses,
            Self::Barriers(_) => Key::Barriers,
            Self::GcProgress(_) => Key::GcProgress,
            Self::Store(store) => Key::Store(store.id.into()),
            Self::Region(region) => Key::Region(region.id.into()),
            Self::ReportsTerm(_) => Key::ReportsTerm,
            Self::Breaks(_) => Key::Breaks,
            Self::Registrations(_) => Key::Registrations,
            Self::Nodes(_) => Key::Nodes,
        }
    }

    fn value(&self) -> Bytes {
        match self {
            Self::Format(value)
            | Self::ClusterId(value)
            | Self::IdWindow(value)
            | Self::ReportsTerm(value)
            | Self::TimestampWindow(value)
            | Self::SafePoint(value) => Bytes::copy_from_slice(&value.to_be_bytes()),
            Self::Plan(plan) => plan.encode_to_vec().into(),
            Self::Settings(settings) => settings.encode_to_vec().into(),
            Self::Pauses(pauses) => pauses.encode_to_vec().into(),
            Self::Barriers(barriers) => barriers.encode_to_vec().into(),
            Self::GcProgress(progress) => progress.encode_to_vec().into(),
            Self::Store(store) => store.encode_to_vec().into(),
            Self::Region(region) => region.encode_to_vec().into(),
            Self::Breaks(breaks) => breaks.encode_to_vec().into(),
            Self::Registrations(registrations) => registrations.encode_to_vec().into(),
            Self::Nodes(nodes) => nodes.encode_to_vec().into(),
        }
    }

    /// Decodes a record.
    pub fn decode(key: &[u8], value: &[u8]) -> Result<Self, RecordError> {
        let record = match key.first() {
            Some(0x00) => Self::Format(number(key, value)?),
            Some(0x01) => Self::ClusterId(number(key, value)?),
            Some(0x02) => Self::IdWindow(number(key, value)?),
            Some(0x03) => Self::TimestampWindow(number(key, value)?),
            Some(0x04) => Self::SafePoint(number(key, value)?),
            Some(0x05) => Self::Plan(message(key, value)?),
            Some(0x06) => {
                let mut settings = message(key, value)?;
                old_records::read_settings(&mut settings);
                Self::Settings(settings)
            }
            Some(0x07) => Self::Pauses(message(key, value)?),
            Some(0x08) => Self::Barriers(message(key, value)?),
            Some(0x09) => Self::GcProgress(message(key, value)?),
            Some(0x10) => Self::Store(message(key, value)?),
            Some(0x11) => Self::Region(message(key, value)?),
            Some(0x20) => Self::ReportsTerm(number(key, value)?),
            Some(0x21) => Self::Breaks(message(key, value)?),
            Some(0x22) => Self::Registrations(message(key, value)?),
            Some(0x23) => Self::Nodes(message(key, value)?),
            _ => return Err(error(key, "unknown kind of record")),
        };
        if record.key().encode() != key {
            return Err(error(key, "the key does not belong to its value"));
        }
        Ok(record)
    }
}

fn error(key: &[u8], reason: impl ToString) -> RecordError {
    let key = hex::encode(key);
    RecordError { key, reason: reason.to_string() }
}

fn number(key: &[u8], value: &[u8]) -> Result<u64, RecordError> {
    let value = value.try_into().map_err(|_| error(key, "the value is not 8 bytes long"))?;
    Ok(u64::from_be_bytes(value))
}

fn message<M: Message + Default>(key: &[u8], value: &[u8]) -> Result<M, RecordError> {
    M::decode(value).map_err(|reason| error(key, reason))
}

/// Records to write and regions to delete, atomically.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use = "a change that is not committed and applied never happened"]
pub struct Change {
    pub(super) puts: Vec<Record>,
    pub(super) removals: Vec<RegionId>,
    /// Whether the records come from checkpoints and keep their revisions.
    pub(super) has_revisions: bool,
}

impl Change {
    pub(crate) fn put(&mut self, record: Record) {
        self.puts.push(record);
    }

    /// Whether nothing has to be persisted.
    pub fn is_empty(&self) -> bool {
        self.puts.is_empty() && self.removals.is_empty()
    }

    /// The change as one atomic write.
    pub fn batch(&self, cf: Cf) -> WriteBatch {
        let mut batch = WriteBatch::default();
        for id in &self.removals {
            batch.delete(cf, Key::Region(*id).encode());
        }
        for record in &self.puts {
            batch.put(cf, record.key().encode(), record.value());
        }
        batch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_record_comes_back_from_its_own_bytes() {
        let region = metapb::Region { id: 258, ..Default::default() };
        let records = [
            Record::Format(1),
            Record::ClusterId(u64::MAX),
            Record::IdWindow(2),
            Record::TimestampWindow(3),
            Record::SafePoint(4),
            Record::Plan(flotillapb::InitialPlan { regions: vec![region.clone()] }),
            Record::Settings(flotillapb::Settings {
                items: vec![Default::default()],
                revision: 1,
                revoked_names: vec!["shop".into()],
                version: Some(flotillapb::VersionRecord {
                    active: "0.1.5".into(),
                    ..Default::default()
                }),
            }),
            Record::Pauses(flotillapb::Pauses { pauses: vec![Default::default()] }),
            Record::Barriers(flotillapb::Barriers { barriers: vec![Default::default()] }),
            Record::GcProgress(flotillapb::GcProgress {
                resolved: 5,
                held_by: 6,
                at_ms: 7,
                stuck: 8,
            }),
            Record::Store(metapb::Store { id: 7, address: "a:1".into(), ..Default::default() }),
            Record::Region(region),
            Record::ReportsTerm(9),
            Record::Breaks(flotillapb::HistoryBreaks { revision: 10, breaks: Vec::new() }),
            Record::Registrations(flotillapb::Registrations { revision: 11, ..Default::default() }),
            Record::Nodes(NodeRecords { voters_min: 5, ..Default::default() }),
        ];
        for record in &records {
            let key = record.key().encode();
            assert_eq!(Record::decode(&key, &record.value()).as_ref(), Ok(record));
        }
        assert_eq!(records[11].key().encode(), &[0x11, 0, 0, 0, 0, 0, 0, 1, 2][..]);
    }

    #[test]
    fn bytes_of_another_kind_are_refused_by_name() {
        assert_eq!(Record::decode(b"\x01", b"123").unwrap_err().key, "01");
        for key in [&b""[..], b"\x7f"] {
            assert_eq!(Record::decode(key, b"").unwrap_err().reason, "unknown kind of record");
        }
        let store = metapb::Store { id: 7, ..Default::default() }.encode_to_vec();
        let other_key = Key::Store(8.into()).encode();
        let error = Record::decode(&other_key, &store).unwrap_err();
        assert_eq!(error.reason, "the key does not belong to its value");
    }
}
