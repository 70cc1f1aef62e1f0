//! The calls for raw keys, which have no versions and no transactions.

mod batch;
mod calls;
pub(crate) mod changes;
pub(crate) mod entries;
pub(crate) mod scan;
