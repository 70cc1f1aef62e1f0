//! Runs one round of a watch. If its range has many regions, it first asks the stores which of them
//! have changed.

use super::changed_ranges::ChangedRanges;
use super::feed::{Change, Feed};
use crate::client::Client;
use crate::core::split::end_within;
use crate::error::Result;
use crate::key_range::KeyRange;

/// What the rounds of one watch have in common.
pub(super) struct Rounds {
    pub(super) client: Client,
    pub(super) range: KeyRange,
    pub(super) changed: ChangedRanges,
}

impl Rounds {
    /// Moves the cursor of the feed, and returns the changes up to it.
    pub(super) async fn run(&mut self, feed: &mut Feed) -> Result<Vec<Change>> {
        let has_few_regions = self.has_few_regions(feed.regions_read_at_once).await?;
        let present = self.client.timestamp().await?;
        let ranges = match has_few_regions {
            _ if self.range.is_empty() => Vec::new(),
            true => vec![self.range.clone()],
            false => self.changed.with_commits(feed.cursor(), feed.reach(present)).await?,
        };
        feed.run_round(&self.client, present, &ranges).await
    }

    async fn has_few_regions(&self, regions_max: usize) -> Result<bool> {
        let mut rest = self.range.clone();
        let mut regions = 0;
        while regions < regions_max && !rest.is_empty() {
            let KeyRange { start, end } = &rest;
            match self.client.with_core(|core| end_within(start, end, &mut core.regions)) {
                Ok(region_end) if region_end == *end => return Ok(true),
                Ok(region_end) => {
                    rest.start = region_end;
                    regions += 1;
                }
                Err(missing) => self.client.look_up(&missing, self.client.deadline()).await?,
            }
        }
        Ok(rest.is_empty())
    }
}
