//! The requests of the service `KV`, and the memory of their results.

pub(super) mod check;
pub(super) mod meter;
pub(super) mod range;
pub(super) mod scan_window;
pub(super) mod txn;
