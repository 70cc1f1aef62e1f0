//! The outputs of one round of the store loop while they are being collected from the peers.
//!
//! The store begins a [`ReadyBuilder`], every dirty peer adds to it, and the store turns it into
//! the [`StoreReady`] that its driver carries out. Messages go through an [`Outbox`], which packs
//! the small ones; what must wait for a log write is kept in [`LogWrites`].

mod log_writes;
mod outbox;

use engine::WriteBatch;

pub(crate) use self::log_writes::LogWrites;
pub(crate) use self::outbox::{Outbox, between_stores};
pub use self::outbox::{is_bulk, unpack};
use crate::msg::StoreReady;

#[derive(Debug)]
pub(crate) struct ReadyBuilder {
    pub(crate) ready: StoreReady,
    /// Messages that wait for no log write.
    pub(crate) outbox: Outbox,
    /// The number of this round's log write, if there will be one.
    pub(crate) write_number: u64,
    pub(crate) batch: WriteBatch,
    /// Whether the log write must be synced.
    pub(crate) sync: bool,
    /// The log writes under way, and what waits for this round's.
    pub(crate) log_writes: LogWrites,
    /// How many more snapshots may be installed at present.
    pub(crate) installs_left: usize,
}
