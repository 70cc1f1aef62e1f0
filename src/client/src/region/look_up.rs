//! Asks the scheduler for the regions that a request needs before it can be split.

use crate::client::Client;
use crate::core::backoff::Backoff;
use crate::core::route_key::Missing;
use crate::core::{Instant, RouteKey};
use crate::error::{Error, Result};

impl Client {
    /// Asks until at least the first missing region is cached, or the deadline has passed.
    pub(crate) async fn look_up(&self, missing: &Missing, deadline: Instant) -> Result<()> {
        let mut backoff = Backoff::new(self.settings.backoff_min, self.settings.backoff_max);
        loop {
            match self.look_up_once(missing).await {
                Err(_) if self.now() < deadline => {}
                outcome => return outcome,
            }
            let delay = self.with_core(|core| core.delay(&mut backoff));
            self.transport().sleep(delay).await;
        }
    }

    async fn look_up_once(&self, missing: &Missing) -> Result<()> {
        let (first, found) = match missing {
            Missing::Ahead(wanted) => {
                (RouteKey::At(wanted.from.clone()), self.transport().regions(wanted).await)
            }
            Missing::Below(end) => {
                let first = RouteKey::Before(end.clone());
                let found = self.transport().region(&first).await;
                (first, found.map(Vec::from_iter))
            }
        };
        let found = found.map_err(Error::Unreachable)?;
        let shortcoming = match found.is_empty() {
            true => "the scheduler knows no region for the key",
            false => "the scheduler's regions do not cover the key",
        };
        self.with_core(|core| {
            core.update_regions(found);
            let budget = self.settings.budget;
            let route = first.locate(&mut core.regions);
            route.map(drop).ok_or_else(|| Error::Timeout { budget, last: shortcoming.to_owned() })
        })
    }
}
