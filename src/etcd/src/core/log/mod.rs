//! The log: its records, how a gateway follows its end, and how it is applied and trimmed.

pub(super) mod apply;
pub(super) mod record;
pub(super) mod sync;
pub(super) mod tail;
pub(super) mod trim;
