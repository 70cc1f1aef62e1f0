//! Has the regions of a backup's parts placed as the restore comes to them, and fills them.
//!
//! A backup can only be read from its start. So parts are filled side by side by reading ahead: the
//! blocks of several parts wait in memory, and each part writes a few of its own at a time.

use tokio::sync::{Semaphore, SemaphorePermit};

use super::mark::OwnMark;
use crate::cluster::Cluster;
use crate::error::Result;
use crate::host::Host;
use crate::notice::Notice;
use crate::verify::parts::{Batch, Parts};

/// The blocks that are written to one part at a time.
const CONCURRENT_BLOCKS: usize = 4;
/// The most data that are read ahead.
const AHEAD_BYTES_MAX: u64 = 192 << 20;
/// The parts that can be under way at once without sharing their turns.
const PARALLEL_PARTS_MAX: usize = 16;

impl Batch {
    /// Placing takes a while, so the mark is checked after it. Only that check can fail.
    pub(super) async fn place(
        &self,
        cluster: &dyn Cluster,
        host: &Host,
        mark: &OwnMark<'_>,
    ) -> Result {
        let Some(divider) = self.divider.filter(|_| !self.boundaries.is_empty()) else {
            return Ok(());
        };
        if let Err(error) = cluster.place(divider, &self.boundaries).await {
            host.notice(Notice::NotPlaced(&error));
        }
        mark.check().await.map(drop)
    }
}

/// Lets each part write a few blocks at a time.
pub(super) struct Turns<'a> {
    parts: &'a Parts,
    of_parts: [Semaphore; PARALLEL_PARTS_MAX],
}

impl<'a> Turns<'a> {
    pub(super) fn new(parts: &'a Parts) -> Turns<'a> {
        Turns { parts, of_parts: std::array::from_fn(|_| Semaphore::new(CONCURRENT_BLOCKS)) }
    }

    /// The number of blocks that may be read and not yet written.
    pub(super) fn blocks_ahead(&self) -> usize {
        self.parts.blocks_for_all_stores(AHEAD_BYTES_MAX).max(CONCURRENT_BLOCKS)
    }

    /// Waits until the block that ends `keys` keys into the backup may be written.
    pub(super) async fn take(&self, keys: u64) -> SemaphorePermit<'_> {
        let part = self.parts.number_at(keys);
        self.of_parts[part % PARALLEL_PARTS_MAX].acquire().await.expect("no semaphore is closed")
    }
}
