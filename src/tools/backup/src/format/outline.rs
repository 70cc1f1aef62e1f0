//! What a file of changes says before its versions: its gaps, its cleared ranges, and how current
//! its raw data are.

use std::fmt;

use bytes::{Buf, BufMut, Bytes};
use proto::escape::show;
use proto::limits::LOGICAL_BITS;

use super::KeyRange;
use super::archive::Section;
use super::frames::{put_field, take_field};
use super::pieces::Piece;

/// The longest step between two moments of raw data, in timestamps. A longer gap ends a span.
pub(crate) const STEP_MAX: u64 = 12_000 << LOGICAL_BITS;

/// Everything in a file of changes except its versions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Outline {
    /// The size of the largest key and value, which tells how much memory a reader needs.
    pub(crate) largest_entry: u64,
    /// The state at the end of the period; `None` if raw data were not followed.
    pub(crate) raw: Option<RawState>,
    pub(crate) gaps: Vec<Gap>,
    pub(crate) cleared: Vec<ClearedRange>,
    /// If the file has pieces, they hold all its versions.
    pub(crate) pieces: Vec<Piece>,
}

/// How current the raw data of a chain are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RawState {
    /// The last moment of the raw data; 0 before the first one. Up to version 0.1.5, every raw key
    /// was read at some time after this timestamp.
    pub(crate) read_after: u64,
    /// Whether the chain has ever had a raw key.
    pub(crate) has_data: bool,
}

/// The moments in `(after, up_to]`, at which the backup does not have some keys exactly.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gap {
    /// Why the moments are not exact.
    pub cause: GapCause,
    /// The keys that may be wrong.
    pub keys: KeyRange,
    /// The last moment before the gap.
    pub after: u64,
    /// The last moment of the gap.
    pub up_to: u64,
}

/// Why a backup has a gap. The numbers are those in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GapCause {
    /// Versions were destroyed before the backup process had read them.
    DestroyedRange = 0,
    /// The cluster had a part of a backup or of an import.
    UnfinishedRestore = 1,
    /// The raw data are not known as of these moments.
    RawDataNotRead = 2,
    /// The moment is that of a base, whose data may have changed while it was saved.
    BaseNotExact = 3,
}

/// The deletion of all versions below `timestamp` in a range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClearedRange {
    pub(crate) timestamp: u64,
    pub(crate) section: Section,
    pub(crate) keys: KeyRange,
}

impl Outline {
    /// The outline of a file that replaces these, which are in the order of their periods. It
    /// has no pieces.
    pub(crate) fn merged<'a>(outlines: impl Iterator<Item = &'a Outline>) -> Outline {
        let mut merged = Outline::default();
        for outline in outlines {
            merged.largest_entry = merged.largest_entry.max(outline.largest_entry);
            merged.raw = outline.raw;
            merged.gaps.extend_from_slice(&outline.gaps);
            merged.cleared.extend_from_slice(&outline.cleared);
        }
        Gap::join_adjacent(&mut merged.gaps);
        merged.cleared.sort_unstable();
        merged.cleared.dedup();
        merged
    }

    /// About the memory that the outline takes.
    pub(crate) fn size_bytes(&self) -> u64 {
        let of_gaps = self.gaps.iter().map(|gap| &gap.keys);
        let ranges = of_gaps.chain(self.cleared.iter().map(|cleared| &cleared.keys));
        ranges.map(|keys| (2 * size_of::<Gap>() + keys.start.len() + keys.end.len()) as u64).sum()
    }
}

impl Gap {
    pub(crate) fn contains(&self, moment: u64) -> bool {
        self.after < moment && moment <= self.up_to
    }

    /// Whether this may be a *step*: the usual time between two moments of raw data that change.
    /// A restore within a step takes the moment before it.
    pub(crate) fn may_be_step(&self) -> bool {
        self.cause == GapCause::RawDataNotRead && self.up_to.saturating_sub(self.after) < STEP_MAX
    }

    /// Joins the gaps that have the same cause and keys, and no moment between them.
    pub(crate) fn join_adjacent(gaps: &mut Vec<Gap>) {
        gaps.sort_unstable();
        gaps.dedup_by(|next, kept| {
            let joins =
                next.cause == kept.cause && next.keys == kept.keys && next.after <= kept.up_to;
            if joins {
                kept.up_to = kept.up_to.max(next.up_to);
            }
            joins
        });
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut payload = vec![self.cause as u8];
        payload.put_u64(self.after);
        payload.put_u64(self.up_to);
        put_range(&mut payload, &self.keys);
        payload
    }

    pub(super) fn decode(mut payload: Bytes) -> Option<Gap> {
        let cause = match payload.try_get_u8().ok()? {
            0 => GapCause::DestroyedRange,
            1 => GapCause::UnfinishedRestore,
            2 => GapCause::RawDataNotRead,
            _ => return None,
        };
        let after = payload.try_get_u64().ok()?;
        let up_to = payload.try_get_u64().ok()?;
        Some(Gap { cause, keys: take_range(&mut payload)?, after, up_to })
    }
}

/// Says what was the matter during the gap, as a clause.
impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.cause {
            GapCause::DestroyedRange => {
                "a range was destroyed before the backup process had read it"
            }
            GapCause::UnfinishedRestore => {
                "a restore, an import or an edit of etcd's data was unfinished"
            }
            GapCause::RawDataNotRead => "the backup process had no current raw data",
            GapCause::BaseNotExact => "data may have changed while the base was saved",
        })?;
        if self.keys != KeyRange::default() {
            write!(f, " (keys \"{}\" to \"{}\")", show(&self.keys.start), show(&self.keys.end))?;
        }
        Ok(())
    }
}

impl ClearedRange {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut payload = vec![self.section as u8];
        payload.put_u64(self.timestamp);
        put_range(&mut payload, &self.keys);
        payload
    }

    pub(super) fn decode(mut payload: Bytes) -> Option<ClearedRange> {
        let section = Section::numbered(payload.try_get_u8().ok()?)?;
        let timestamp = payload.try_get_u64().ok()?;
        Some(ClearedRange { timestamp, section, keys: take_range(&mut payload)? })
    }
}

fn put_range(payload: &mut Vec<u8>, keys: &KeyRange) {
    put_field(payload, &keys.start);
    put_field(payload, &keys.end);
}

fn take_range(payload: &mut Bytes) -> Option<KeyRange> {
    let keys = KeyRange { start: take_field(payload)?, end: take_field(payload)? };
    (!keys.is_empty()).then_some(keys)
}
