//! Watches, which read the events of the log.

pub(super) mod index;
pub(super) mod stream;
pub(super) mod subscriptions;
