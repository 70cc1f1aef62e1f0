//! The way of a write into the log.

pub(super) mod draft;
pub(super) mod queue;
pub(super) mod request;
pub(super) mod turns;
pub(super) mod writer;
