//! The calls for leases that need no record, their expiry, and the locks and elections on them.

pub(super) mod calls;
pub(super) mod election;
pub(super) mod expiry;
