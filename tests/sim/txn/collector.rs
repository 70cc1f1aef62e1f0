//! The garbage collector of the simulator.
//!
//! A round: get a safe point → resolve the locks of older transactions, page by page, with the
//! client library → collect each region up to the timestamp that
//! [`SafePointAdvancer`] reports. If a region changes or does not answer meanwhile, the current
//! step starts again.

use crate::library::{ClientProcess, IoEvent, IoRequests, RequestId};
use bytes::Bytes;
use client::core::{Instant, Settings};
use client::{ResolveLocksOptions, ResolveLocksReport, StuckLock};
use proto::metapb;
use std::collections::VecDeque;
use std::rc::Rc;
use txn::TimeStamp;
use txn::gc::SafePointAdvancer;
use txn::gc::safe_point::{AdvanceStep, GcStatus};

pub type Region = Rc<metapb::Region>;

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Rest,
    /// The collector resolves a page of locks.
    Resolve,
    /// The collector collects garbage, region by region.
    Collect(VecDeque<Region>),
}

#[derive(Debug)]
pub enum Step {
    /// Ask the stores for the ranges with locks, and call [`Collector::on_ranges_found`].
    FindLocks { up_to: u64 },
    /// Have the leader of this region collect garbage.
    Collect(Region),
    /// Execute these requests of the resolver.
    IoRequests(IoRequests),
    /// Retry after a pause.
    Again,
    /// Versions up to [`Collector::resolved`] may be collected.
    Resolved,
    /// The round is over.
    Over,
}

#[derive(Debug)]
pub struct Collector {
    process: ClientProcess<client::Result<(ResolveLocksReport, Option<StuckLock>)>>,
    stage: Stage,
    advancer: SafePointAdvancer,
    /// The task of the current round.
    pub status: GcStatus,
    /// Versions that are not visible at this timestamp are collected.
    pub resolved: u64,
    /// Start of the oldest transaction with a lock that could not be resolved in this round.
    pub stuck: Option<u64>,
}

impl Collector {
    pub fn new(settings: Settings) -> Collector {
        Collector {
            process: ClientProcess::new(u64::MAX, settings),
            stage: Stage::Rest,
            advancer: SafePointAdvancer::default(),
            status: GcStatus::default(),
            resolved: 0,
            stuck: None,
        }
    }

    /// Drops the round.
    pub fn rest(&mut self) {
        self.process.cancel_jobs();
        self.stage = Stage::Rest;
        self.status = GcStatus::default();
        self.advancer.abandon_round();
    }

    /// Starts to resolve locks, or to collect the region that has not answered. If that one has
    /// changed, all `regions` are collected.
    pub fn go_on(&mut self, regions: Vec<Region>, now: Instant) -> Step {
        match &self.stage {
            Stage::Collect(left) if left.front().is_some_and(|next| regions.contains(next)) => {
                self.next_region()
            }
            Stage::Collect(_) => self.collect(regions),
            Stage::Rest | Stage::Resolve => {
                let step = self.advancer.start_round(&self.status);
                self.advance(step, now)
            }
        }
    }

    pub fn on_ranges_found(&mut self, ranges: Vec<(Bytes, Bytes)>, now: Instant) -> Step {
        let step = self.advancer.on_ranges_found(ranges);
        self.advance(step, now)
    }

    fn advance(&mut self, step: Option<AdvanceStep>, now: Instant) -> Step {
        self.process.cancel_jobs();
        self.stage = Stage::Rest;
        match step {
            None => Step::Over,
            Some(AdvanceStep::FindLocks { up_to }) => {
                self.stuck = None;
                Step::FindLocks { up_to: up_to.get() }
            }
            Some(AdvanceStep::Report { resolved, .. }) => {
                self.resolved = resolved.get();
                Step::Resolved
            }
            Some(AdvanceStep::Resolve(page)) => {
                let wanted = ResolveLocksOptions {
                    from: page.from,
                    up_to: page.up_to.get(),
                    end_alive: page.end_alive.get(),
                };
                self.process.start(async move |client| client.resolve_lock_page(wanted).await);
                self.stage = Stage::Resolve;
                self.on_event(None, IoEvent::Time, now)
            }
        }
    }

    /// Starts to collect all `regions`.
    pub fn collect(&mut self, regions: impl IntoIterator<Item = Region>) -> Step {
        self.stage = Stage::Collect(regions.into_iter().collect());
        self.next_region()
    }

    fn next_region(&mut self) -> Step {
        let Stage::Collect(regions) = &self.stage else { return Step::IoRequests(Vec::new()) };
        if let Some(region) = regions.front() {
            return Step::Collect(region.clone());
        }
        self.stage = Stage::Rest;
        Step::Over
    }

    /// Continues after the current region was collected.
    pub fn collected(&mut self) -> Step {
        if let Stage::Collect(regions) = &mut self.stage {
            regions.pop_front();
        }
        self.next_region()
    }

    /// Handles an event for the resolver.
    pub fn on_event(&mut self, request: Option<RequestId>, event: IoEvent, now: Instant) -> Step {
        self.process.deliver(request, event);
        let Some((_, result)) = self.process.run(now).pop() else {
            return Step::IoRequests(self.process.take_requests());
        };
        self.stage = Stage::Rest;
        // A round that has failed goes on after a pause.
        let Ok((page, stuck)) = result else { return Step::Again };
        self.stuck = self.stuck.into_iter().chain(stuck.map(|lock| lock.start_ts)).min();
        let step = self.advancer.on_page_resolved(page.rest, page.alive.map(TimeStamp::new));
        self.advance(step, now)
    }
}
