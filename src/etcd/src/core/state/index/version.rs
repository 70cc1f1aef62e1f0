//! What the index knows about a row: its revisions, without its value.

use bytes::Bytes;

use crate::core::error::Result;
use crate::core::keys;
use crate::core::state::record::{attachments_of, key_value};
use crate::core::state::stored::{BlobId, StoredEvent, StoredKv};

/// The revision that replaces a version which is still the newest one.
pub(crate) const NEVER: i64 = i64::MAX;

/// One version of a row, or its deletion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) create_revision: i64,
    pub(crate) mod_revision: i64,
    /// Counts the versions of a key from 1. A deletion has 0.
    pub(crate) number: i64,
    pub(crate) lease: i64,
    pub(crate) value_bytes: u32,
    pub(crate) is_blob: bool,
}

impl Version {
    pub(crate) fn of(kv: &StoredKv) -> Version {
        Version {
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            number: kv.version,
            lease: kv.lease,
            value_bytes: kv.blob.map_or(kv.value.len(), BlobId::value_bytes) as u32,
            is_blob: kv.blob.is_some(),
        }
    }

    /// The version that a stored row has. The row of an attachment has no revisions.
    pub(crate) fn of_row(row: &Bytes, value: &Bytes) -> Result<Version> {
        if !keys::is_value(row) {
            return Ok(Version::bare(0, true));
        }
        Ok(Version::of(&key_value(keys::key_of_value(row), value.clone())?))
    }

    /// A version that only tells whether its row exists.
    fn bare(mod_revision: i64, exists: bool) -> Version {
        Version { mod_revision, number: exists.into(), ..Version::default() }
    }

    pub(crate) fn exists(&self) -> bool {
        self.number > 0
    }
}

/// What an event does to one row.
pub(super) struct Change {
    pub(super) row: Bytes,
    pub(super) version: Version,
    /// Whether the row has existed before the event.
    pub(super) existed: bool,
}

/// The changes of the key's row, and of the rows that attach it to leases.
pub(super) fn changes_of(event: &StoredEvent) -> impl Iterator<Item = Change> {
    let revision = event.revision();
    let of_key = Change {
        row: keys::value(event.key()),
        version: event.written().map_or(Version::bare(revision, false), Version::of),
        existed: event.prev_kv.is_some(),
    };
    let of_leases = attachments_of(event).map(move |(row, value)| Change {
        row,
        version: Version::bare(revision, value.is_some()),
        existed: value.is_none(),
    });
    of_leases.chain([of_key])
}

/// A row with its versions.
pub(super) struct Entry {
    pub(super) row: Box<[u8]>,
    pub(super) newest: Version,
    /// The earlier versions, the oldest first.
    past: Vec<Version>,
}

/// About what the allocator adds to a small allocation.
const ALLOCATION_BYTES: usize = 16;

impl Entry {
    pub(super) fn new(row: &[u8], newest: Version) -> Entry {
        Entry { row: row.into(), newest, past: Vec::new() }
    }

    /// The version that the row had at a revision, and the revision that has replaced it.
    pub(super) fn at(&self, revision: i64) -> Option<(Version, i64)> {
        let (version, replaced_at) = if self.newest.mod_revision <= revision {
            (self.newest, NEVER)
        } else {
            let later = self.past.partition_point(|own| own.mod_revision <= revision);
            let next = self.past.get(later).unwrap_or(&self.newest);
            (self.past[later.checked_sub(1)?], next.mod_revision)
        };
        version.exists().then_some((version, replaced_at))
    }

    /// The revision of the row's first change after a revision, or [`NEVER`].
    pub(super) fn next_change(&self, revision: i64) -> i64 {
        let later = self.past.partition_point(|own| own.mod_revision <= revision);
        let next = self.past.get(later).unwrap_or(&self.newest).mod_revision;
        if next > revision { next } else { NEVER }
    }

    pub(super) fn push(&mut self, version: Version) {
        // Most keys have few versions, so the list begins with room for one.
        if self.past.len() == self.past.capacity() {
            self.past.reserve_exact(self.past.len().div_ceil(2).max(1));
        }
        self.past.push(std::mem::replace(&mut self.newest, version));
    }

    /// Drops the versions that were replaced up to `floor`. Returns the oldest revision that the
    /// entry can still tell, which is 0 if nothing was dropped.
    pub(super) fn prune(&mut self, floor: i64) -> i64 {
        let replacements = self.past.iter().chain([&self.newest]).skip(1);
        let dropped = replacements.take_while(|own| own.mod_revision <= floor).count();
        if dropped == 0 {
            return 0;
        }
        self.past.drain(..dropped);
        self.past.shrink_to_fit();
        self.past.first().unwrap_or(&self.newest).mod_revision
    }

    /// The memory that the entry takes outside of itself.
    pub(super) fn heap_bytes(&self) -> usize {
        self.row.len() + ALLOCATION_BYTES + self.past.capacity() * size_of::<Version>()
    }

    /// The part of its memory that only reads of old revisions need.
    pub(super) fn history_bytes(&self) -> usize {
        match self.newest.exists() {
            true => self.past.capacity() * size_of::<Version>(),
            false => size_of::<Entry>() + self.heap_bytes(),
        }
    }
}
