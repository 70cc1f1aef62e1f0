//! What the source cluster has held, to which its backups are compared.

use std::collections::BTreeMap;

use backup::format::{Header, Section};
use backup::verify::Verified;
use bytes::Bytes;

use crate::checkers::replay::{Change, Versions};

/// The prefix of the keys that are written and then destroyed. Transactional clients ignore them.
pub(super) const DESTROYED_PREFIX: &str = "ad0/";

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

/// What the versions of the cluster's model do not tell.
#[derive(Default)]
pub(super) struct History {
    /// Each raw key is written with one value, and never removed.
    pub(super) raw: BTreeMap<Bytes, RawWrite>,
    /// Each destroyed key, with a timestamp from after its destruction.
    pub(super) destroyed: BTreeMap<Bytes, u64>,
}

pub(super) struct RawWrite {
    pub(super) value: Bytes,
    /// The latest timestamp that any client had when the write was acknowledged.
    pub(super) acknowledged_at: Option<u64>,
}

impl History {
    /// Describes how a backup differs from what the cluster had at its time.
    pub(super) fn compare(&self, backup: &Contents, versions: &Versions) -> Option<String> {
        let Header { created, timestamp, prefix, .. } = &backup.header;
        let mut expected = Data::new();
        for (key, history) in versions {
            let last_write = history.range(..=timestamp).rfind(|(_, it)| it.change != Change::Lock);
            if let Some((_, version)) = last_write
                && let Change::Put(value) = &version.change
            {
                expected.insert((Section::Transactional, key.clone()), value.clone());
            }
        }
        for (key, write) in &self.raw {
            // A save may have the writes that were not acknowledged before it began.
            let key = (Section::Raw, key.clone());
            if write.acknowledged_at.is_some_and(|at| at < *created)
                || backup.data.contains_key(&key)
            {
                expected.insert(key, write.value.clone());
            }
        }
        // Destroying a key also changes earlier snapshots, so only later ones are certain.
        let is_certain = |key: &Bytes| {
            !key.starts_with(DESTROYED_PREFIX.as_bytes())
                || self.destroyed.get(key).is_some_and(|gone_at| gone_at <= timestamp)
        };
        expected.retain(|(_, key), _| key.starts_with(prefix) && is_certain(key));
        let mut found = backup.data.clone();
        found.retain(|(_, key), _| is_certain(key));
        difference(&found, &expected)
    }
}
