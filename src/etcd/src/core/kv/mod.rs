//! What each request reads from a view, and does to a draft.

pub(super) mod access;
pub(super) mod accounts;
pub(super) mod check;
pub(super) mod cursor;
pub(super) mod deletion;
pub(super) mod lease;
pub(super) mod prefetch;
pub(super) mod range;
pub(super) mod request;
mod rewind;
pub(super) mod txn;
