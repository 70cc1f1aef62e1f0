//! Tells a reader which raw keys have changed since its last read, for continuous backups.
//!
//! # Vocabulary
//! A *cursor* is a region and an index of its log, so it means the same on every replica. The
//! *note* of a region holds the keys that its entries have changed and the ranges that they have
//! deleted, without values and only in memory. A *run* is a part of a note. A *rescan* returns all
//! keys, because no note reaches back to the cursor.
//!
//! # Invariants
//! 1. An entry is noted before it is written to the engine, and a reader takes its snapshot before
//!    it looks at the notes. So a note may be ahead of the snapshot, but lacks nothing of it.
//! 2. A note covers consecutive entries. It begins anew after a gap, such as a Raft snapshot, and
//!    at a merge, which brings changes from another log. It reaches back to the last change of raw
//!    data that the region's [`crate::summary`] knows, and a later cursor needs no note at all.
//! 3. A page has the values of one snapshot, and its cursor is that snapshot's applied index.
//! 4. Reading removes nothing, so readers are independent. Only the limit of memory removes runs.
//!
//! # Life of a change
//! The applier calls `notes` for each entry. If its key is `followed`, the change joins the open
//! `run` of its `region_note`. [`read_page`] merges the runs after the cursor (`changes`), and
//! reads their keys (`values`). A reader that wants one moment of all regions has them read from
//! kept `snapshots`.
//!
//! Tests: `raw_changes/tests/mod.rs`.

mod changes;
mod followed;
mod notes;
mod page;
mod region_note;
mod run;
mod snapshots;
#[cfg(test)]
mod tests;
mod values;

pub use notes::ChangeNotes;
pub(crate) use notes::Cursor;
pub use page::{PageRequest, read_page};
pub use snapshots::KeptSnapshots;
