//! The data that the drill has read from a backup or from a cluster.

use std::collections::BTreeMap;

use backup::format::{Header, Section};
use backup::verify::Verified;
use bytes::Bytes;

/// The values of a backup or of a cluster.
pub(super) type Data = BTreeMap<(Section, Bytes), Bytes>;

/// A backup, as it was read from a disk.
#[derive(Clone)]
pub(super) struct Contents {
    pub(super) header: Header,
    pub(super) data: Data,
}

impl Contents {
    pub(super) fn read(backup: &Verified) -> backup::Result<Contents> {
        let mut data = Data::new();
        let mut blocks = backup.blocks();
        while let Some(block) = blocks.next_block()? {
            for entry in block.entries {
                data.insert((block.section, entry.key), entry.value);
            }
        }
        Ok(Contents { header: backup.summary.header.clone(), data })
    }
}

/// Describes the first key whose value is not the expected one.
pub(super) fn difference(found: &Data, expected: &Data) -> Option<String> {
    let key =
        found.keys().chain(expected.keys()).find(|key| found.get(key) != expected.get(key))?;
    Some(format!("{key:?} is {:?} in place of {:?}", found.get(key), expected.get(key)))
}

/// The keys of one section that have a prefix.
pub(super) fn part(data: &Data, section: Section, prefix: &[u8]) -> Data {
    let mut part = data.clone();
    part.retain(|(own, key), _| *own == section && key.starts_with(prefix));
    part
}
