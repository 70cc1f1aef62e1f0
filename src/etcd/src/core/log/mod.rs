//! How a gateway follows the end of the log, and applies and trims it. `tail` has what all its work
//! shares.

pub(super) mod apply;
mod event_reader;
pub(super) mod fill_index;
pub(super) mod follow;
pub(super) mod ranges;
pub(super) mod scan_window;
pub(super) mod space;
pub(super) mod stored_log;
pub(super) mod subscriptions;
pub(super) mod sync;
pub(super) mod tail;
pub(super) mod trim;
