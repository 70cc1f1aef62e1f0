//! Runs one round of a watch. If its range has many regions, it first asks the stores which of them
//! have changed.

use bytes::Bytes;

use super::changed_ranges::ChangedRanges;
use super::feed::{Change, Feed, Round};
use crate::client::Client;
use crate::core::Settings;
use crate::error::Result;
use crate::key_range::KeyRange;
use crate::region::machine_run::MachineRun;
use crate::txn::Machine;
use crate::txn::region_fanout::{MissingRegions, end_within};

/// What the rounds of one watch have in common.
pub(super) struct Rounds {
    pub(super) driver: Client,
    pub(super) settings: Settings,
    pub(super) range: KeyRange,
    pub(super) changed: ChangedRanges,
}

impl Rounds {
    /// Returns the feed for the next round, and the changes.
    pub(super) async fn run(&mut self, feed: Feed) -> (Feed, Result<Vec<Change>>) {
        let round = match self.plan(feed.clone()).await {
            Ok(round) => round,
            Err(error) => return (feed, Err(error)),
        };
        let mut run = MachineRun::new(&self.driver, round, &self.settings, None);
        run.until_done().await;
        run.into_parts().0.finish()
    }

    async fn plan(&mut self, feed: Feed) -> Result<Round> {
        let budget = self.settings.budget;
        if self.has_few_regions(feed.regions_read_at_once).await? {
            return Ok(Round::new(feed, budget));
        }
        let present = self.driver.timestamp().await?;
        let changed = self.changed.with_commits(feed.cursor(), feed.reach(present)).await?;
        let ranges = changed.into_iter().map(|range| (range.start, range.end));
        Ok(Round::of_ranges(feed, budget, present, ranges.collect()))
    }

    async fn has_few_regions(&self, regions_max: usize) -> Result<bool> {
        let KeyRange { start, end } = &self.range;
        let mut start: Bytes = start.clone();
        let mut regions = 0;
        while regions < regions_max {
            if !end.is_empty() && start >= *end {
                return Ok(true);
            }
            match self.driver.with_core(|core| end_within(&start, end, &mut core.regions)) {
                Ok(region_end) if region_end == *end => return Ok(true),
                Ok(region_end) => {
                    start = region_end;
                    regions += 1;
                }
                Err(MissingRegions(lookup)) => {
                    let deadline = self.driver.deadline();
                    self.driver.task(lookup, &self.settings, deadline).await?;
                }
            }
        }
        Ok(false)
    }
}
