//! Carries out the decisions of [`crate::core`]: sends requests to stores and to the scheduler,
//! waits, and passes the results back.

mod call;
pub(crate) mod machine_run;
mod silence;

use std::sync::Arc;

use futures::stream::{FuturesUnordered, StreamExt};

use crate::client::Client;
use crate::core::backoff::Backoff;
use crate::core::batch::{Batch, Next, PartOutput};
use crate::core::scan::Missing;
use crate::core::{Instant, LookupRange, Reply, Request, RouteKey, Settings};
use crate::error::{Error, Result};
use crate::transport::{RawExtension, RegionAndLeader};
use crate::txn::{self, Task};

/// Most concurrent parts of one batch.
const CONCURRENT_PARTS_MAX: usize = 16;

impl Client {
    /// Runs a request to a single region: one key, or one page of a scan. Returns `None` if the
    /// region has split, so that a page has to be clipped again.
    pub(crate) async fn run_page(
        &self,
        request: Request,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<Option<Reply>> {
        match self.run(Arc::new(request), settings, deadline).await? {
            PartOutput::Reply(reply) => Ok(Some(reply)),
            PartOutput::Regroup => Ok(None),
        }
    }

    async fn run(
        &self,
        request: Arc<Request>,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<PartOutput> {
        let mut extension = self.raw_extension();
        self.run_call(request, settings, deadline, extension.as_mut()).await.0
    }

    /// Runs a raw request to a single region, in the column family of `extension`.
    pub(crate) async fn run_extended(
        &self,
        request: Arc<Request>,
        settings: &Settings,
        deadline: Instant,
        extension: &mut RawExtension,
    ) -> Result<PartOutput> {
        self.run_call(request, settings, deadline, Some(extension)).await.0
    }

    async fn run_call(
        &self,
        request: Arc<Request>,
        settings: &Settings,
        deadline: Instant,
        extension: Option<&mut RawExtension>,
    ) -> (Result<PartOutput>, bool) {
        let outcome = self.with_settings(*settings).call(request, extension, deadline).await;
        let output = |reply: Option<Reply>| reply.map_or(PartOutput::Regroup, PartOutput::Reply);
        (outcome.reply.map(output), outcome.is_lost)
    }

    /// Runs one task of a state machine.
    pub(crate) async fn task(
        &self,
        task: Task,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<txn::TaskOutput> {
        match task {
            Task::Run(request) => self.command(request, settings, deadline).await,
            Task::Learn(wanted) => {
                self.look_up(&wanted, settings, deadline).await.map(|()| txn::TaskOutput::Learned)
            }
            Task::LearnBelow(end) => {
                let missing = Missing::Below(end);
                let result = self.look_up_for_scan(&missing, settings, deadline).await;
                result.map(|()| txn::TaskOutput::Learned)
            }
            Task::Timestamp => {
                self.timestamp_before(deadline).await.map(txn::TaskOutput::Timestamp)
            }
        }
    }

    async fn command(
        &self,
        request: Arc<Request>,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<txn::TaskOutput> {
        let (result, lost) = self.run_call(request, settings, deadline, None).await;
        match result? {
            PartOutput::Reply(Reply::Txn(answer)) => Ok(txn::TaskOutput::Answer { answer, lost }),
            PartOutput::Reply(other) => Err(other.unexpected()),
            PartOutput::Regroup => Ok(txn::TaskOutput::Regroup { lost }),
        }
    }

    /// Runs a request that may span regions, with its parts in parallel. The replies are in any
    /// order.
    pub(crate) async fn batch(
        &self,
        request: Request,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<Vec<Reply>> {
        let mut batch = Batch::new(request);
        let mut running = FuturesUnordered::new();
        loop {
            if running.len() < CONCURRENT_PARTS_MAX {
                let next = self.with_core(|core| batch.next(&mut core.regions));
                match next {
                    Next::Missing(wanted) => {
                        if let Err(error) = self.look_up(&wanted, settings, deadline).await {
                            batch.fail(error);
                        }
                        continue;
                    }
                    Next::Part(part) => {
                        running.push(self.part(part, settings, deadline));
                        continue;
                    }
                    Next::Running => {}
                    Next::Finished => return batch.finish(),
                }
            }
            let (part, result) = running.next().await.expect("a part is running");
            batch.on_part(part, result);
        }
    }

    async fn part(
        &self,
        part: Arc<Request>,
        settings: &Settings,
        deadline: Instant,
    ) -> (Arc<Request>, Result<PartOutput>) {
        // A single value may be larger than the limit of a batched response.
        let Request::BatchGet { keys } = &*part else {
            let result = self.run(Arc::clone(&part), settings, deadline).await;
            return (part, result);
        };
        let [key] = &keys[..] else {
            let result = self.run(Arc::clone(&part), settings, deadline).await;
            return (part, result);
        };
        let get = Arc::new(Request::Get { key: key.clone() });
        let result = self.run(get, settings, deadline).await.map(|output| match output {
            PartOutput::Reply(Reply::Value(value)) => PartOutput::Reply(Reply::Pairs(
                value.map(|value| (key.clone(), value)).into_iter().collect(),
            )),
            other => other,
        });
        (part, result)
    }

    /// Looks up regions for a scan.
    pub(crate) async fn look_up_for_scan(
        &self,
        missing: &Missing,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<()> {
        match missing {
            Missing::Ahead(wanted) => self.look_up(wanted, settings, deadline).await,
            Missing::Below(end) => {
                let route_key = RouteKey::Before(end.clone());
                self.look_up_until_cached(&route_key, None, settings, deadline).await
            }
        }
    }

    /// Looks up the regions of a range and caches them, at least the first one.
    pub(crate) async fn look_up(
        &self,
        wanted: &LookupRange,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<()> {
        let route_key = RouteKey::At(wanted.from.clone());
        self.look_up_until_cached(&route_key, Some(wanted), settings, deadline).await
    }

    /// Asks the scheduler once, for the regions of `wanted` if there is one, else for the region of
    /// `route_key`.
    async fn ask_scheduler(
        &self,
        route_key: &RouteKey,
        wanted: Option<&LookupRange>,
    ) -> std::result::Result<Vec<RegionAndLeader>, String> {
        match wanted {
            Some(wanted) => self.transport().regions(wanted).await,
            None => Ok(self.transport().region(route_key).await?.into_iter().collect()),
        }
    }

    /// Asks the scheduler until the region of `route_key` is cached or the deadline has passed.
    async fn look_up_until_cached(
        &self,
        route_key: &RouteKey,
        wanted: Option<&LookupRange>,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<()> {
        let mut backoff = Backoff::new(settings.backoff_min, settings.backoff_max);
        loop {
            let failure = match self.ask_scheduler(route_key, wanted).await {
                Ok(regions) => {
                    let none = regions.is_empty();
                    self.with_core(|core| core.update_regions(regions));
                    if self.with_core(|core| route_key.locate(&mut core.regions).is_some()) {
                        return Ok(());
                    }
                    Ok(match none {
                        true => "the scheduler knows no region for the key",
                        false => "the scheduler's regions do not cover the key",
                    })
                }
                Err(reason) => Err(reason),
            };
            let now = self.now();
            if now >= deadline {
                return Err(match failure {
                    Ok(last) => Error::Timeout { budget: settings.budget, last: last.to_owned() },
                    Err(reason) => Error::Unreachable(reason),
                });
            }
            let delay = self.with_core(|core| core.delay(&mut backoff));
            self.transport().sleep_until(now + delay).await;
        }
    }
}
