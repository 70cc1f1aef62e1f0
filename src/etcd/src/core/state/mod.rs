//! The records of the log, and the keys and leases after one of them: how they are stored, read and
//! changed.

pub(super) mod accounts;
pub(super) mod blobs;
pub(super) mod cache;
pub(super) mod clock;
pub(super) mod cursor;
pub(super) mod deletion;
pub(super) mod draft;
mod earlier_bases;
pub(super) mod index;
pub(super) mod kept;
pub(super) mod lease;
pub(super) mod limited_reader;
pub(super) mod listed;
pub(super) mod meter;
mod pieces;
pub(super) mod record;
pub(super) mod stored;
pub(super) mod view;
