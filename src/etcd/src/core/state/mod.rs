//! The keys and leases after a record: how they are stored, and how a gateway reads them.

pub(super) mod cache;
pub(super) mod cursor;
pub(super) mod keys;
pub(super) mod view;
