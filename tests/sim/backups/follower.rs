//! Starts a backup process again and again, until one stops after all faults and operations.
//!
//! After each run:
//! - The whole directory verifies, and names a loss that lies before its last moment.
//! - The listed moments can be read, and those next to them are refused.
//! - A moment that was reported as restorable is listed, until enough time is covered since.
//! - No chain has ended without a cause.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use backup::continuous::follow::{Follower, Options, Stopped};
use backup::list::Listed;
use backup::{Cluster, Error};
use futures::future::{Either, select};
use proto::barriers::of_backup;
use proto::flotillapb::HistoryRequest;
use proto::flotillapb::gc_request::{Change, SetBarrier};
use proto::limits::LOGICAL_BITS;

use super::connection::Connection;
use super::contents::Contents;
use super::disk::{DIRECTORY, Disk};
use super::machine::Machine;
use super::pairs::{Operation, Reader};
use super::retention::CoveredTime;
use super::source::{Backup, CONTINUES, DURABLE, EXACT, Source};
use crate::failure::Failure;

pub(super) const KEEP_MS_MAX: u64 = 16_000;
/// A piece ends after one page, after a few, or with its task.
const PIECE_BYTES: [u64; 3] = [1, 200, 1 << 20];
/// Without faults, retention must remove a moment within this time.
const EXPIRY_TIME_MAX: Duration = Duration::from_secs(90);
/// A run waits for this long for the first moment of a new base. Faults may prevent one.
const FIRST_MOMENT_TIME_MAX: Duration = Duration::from_secs(20);
/// While raw data change, a restore takes a moment from up to 12 s earlier.
const STEP_MAX: u64 = 12_000 << LOGICAL_BITS;

pub(super) struct Runs<'a> {
    source: &'a Source,
    machine: Machine,
    options: Options,
    covered: RefCell<CoveredTime>,
    /// The moments that were reported as restorable, and have not expired.
    promised: RefCell<BTreeSet<u64>>,
    /// The drill has let the barrier of a chain expire.
    has_expired: Cell<bool>,
}

/// Most drills have a restorable moment before their faults, under which a base may take long.
pub(super) async fn prepare(source: &Source) -> Result<Runs<'_>, Failure> {
    let world = &source.world;
    let keep = world.chance(750).then(|| world.millis(4000, KEEP_MS_MAX));
    let runs = Runs {
        source,
        machine: Machine::new(
            world,
            "follow",
            if world.chance(400) { Disk::with_versions() } else { Disk::default() },
        ),
        options: Options {
            prefix: source.draw_prefix(),
            without_etcd: false,
            keep,
            location: DIRECTORY.to_owned(),
            piece_bytes: Some(world.pick(&PIECE_BYTES)),
        },
        covered: RefCell::default(),
        promised: RefCell::default(),
        has_expired: Cell::new(false),
    };
    if world.chance(800) {
        let cluster = Connection::fast(world);
        let follow = runs.follow_observed(&cluster, std::future::pending::<()>());
        select(Box::pin(follow), Box::pin(runs.wait_for(|listed| !listed.is_empty()))).await;
        runs.promised.replace(cluster.take_reported_moments());
    }
    Ok(runs)
}

pub(super) async fn run(runs: Runs<'_>, first: Option<Operation>) -> Result<Backup, Failure> {
    let source = runs.source;
    let world = &source.world;
    if first.is_some_and(Operation::loses_data) && world.chance(200) {
        Box::pin(runs.plan_base_during_first_operation()).await?;
    }
    loop {
        let is_last = source.is_settled();
        let run_ms_max = if is_last { 3000 } else { 20_000 };
        let began = world.cluster.borrow().latest_timestamp();
        let stopped = runs.follow_until(world.sleep_ms(2000, run_ms_max)).await?;
        let newest = runs.check_directory().await?;
        if is_last
            && matches!(stopped, Some(Stopped::At(_)))
            && let Some(newest) = newest.filter(|it| it.contents.header.timestamp > began)
        {
            if runs.options.keep.is_some() && world.chance(200) {
                return runs.check_expiry(newest.contents.header.timestamp).await;
            }
            return Ok(newest);
        }
        if is_last {
            // A base may need more time than the short runs above give it.
            runs.follow_until(runs.wait_for(|listed| last_moment(listed) > Some(began))).await?;
        } else {
            let pause_ms = if world.has_faults() && world.chance(120) { 18_000 } else { 0 };
            world.sleep_ms(pause_ms, pause_ms + 2000).await;
        }
    }
}

fn is_listed(listed: &[Listed], moment: u64) -> bool {
    listed.iter().any(|one| one.span.moments.contains(&moment))
}

fn last_moment(listed: &[Listed]) -> Option<u64> {
    listed.last().map(|one| *one.span.moments.end())
}

impl Runs<'_> {
    /// Lets the backup's barrier expire, and garbage collection pass the end of its chain. Removing
    /// the barrier would end the chain too, but that counts as a loss by itself.
    async fn let_chain_expire(&self) {
        let Source { world, client, .. } = self.source;
        let present = || world.cluster.borrow().latest_timestamp();
        let history = world.insist(async || client.history(HistoryRequest::default()).await).await;
        for backup in history.registrations.unwrap_or_default().backups {
            // Each attempt has a new timestamp, because the safe point may have passed the last.
            let shorten = async || {
                let name = of_backup(backup.id);
                let barrier = SetBarrier { name, timestamp: present(), ttl_seconds: 1 };
                client.gc(Some(Change::Barrier(barrier))).await
            };
            world.insist(shorten).await;
        }
        world.sleep_ms(1100, 1500).await;
        let advance = Change::SafePoint(present());
        let safe_point =
            world.insist(async || client.gc(Some(advance.clone())).await).await.safe_point;
        world.cluster.borrow_mut().grant_safe_point(safe_point);
        self.has_expired.set(true);
    }

    /// Lets a whole loss happen while a new base is planned. No chain runs then that could see it.
    async fn plan_base_during_first_operation(&self) -> Result<(), Failure> {
        let Source { world, operations, .. } = self.source;
        self.let_chain_expire().await;
        let cluster = Connection::fast(world);
        cluster.stalls_planning.set(true);
        let end = async {
            while operations.borrow().first().is_none_or(|(_, end)| *end == Duration::MAX) {
                world.sleep_ms(100, 100).await;
            }
            cluster.stalls_planning.set(false);
            let ended = world.cluster.borrow().latest_timestamp();
            let has_new_moment = self.wait_for(|listed| last_moment(listed) > Some(ended));
            world.within(FIRST_MOMENT_TIME_MAX, has_new_moment).await
        };
        let outcome = self.follow_observed(&cluster, end).await;
        self.promised.borrow_mut().append(&mut cluster.take_reported_moments());
        if let Some(error) = outcome.err().filter(|error| !error.is_retryable()) {
            return Err(Failure::new(CONTINUES, format!("a backup process ends with: {error}")));
        }
        self.check_directory().await.map(drop)
    }

    /// Runs one backup process, and stops it at `end`. Returns `None` if a fault has ended it.
    async fn follow_until(&self, end: impl Future) -> Result<Option<Stopped>, Failure> {
        let world = &self.source.world;
        let cluster =
            if world.chance(500) { Connection::new(world) } else { Connection::fast(world) };
        let has_moments = !self.promised.borrow().is_empty();
        let began = world.clock.now();
        let outcome = self.machine.run(12_000, self.follow_observed(&cluster, end)).await;
        self.promised.borrow_mut().append(&mut cluster.take_reported_moments());
        if has_moments && self.options.keep.is_some() {
            self.source.count_pairs(Reader::Follower, began);
        }
        self.check_chain_ends()?;
        match outcome {
            Some(Err(error)) if !error.is_retryable() => {
                Err(Failure::new(CONTINUES, format!("a backup process ends with: {error}")))
            }
            outcome => Ok(outcome.and_then(Result::ok)),
        }
    }

    /// Runs a backup process, and counts the time that its files cover.
    async fn follow_observed(
        &self,
        cluster: &Connection,
        end: impl Future,
    ) -> backup::Result<Stopped> {
        let clock = &self.source.world.clock;
        self.covered.borrow_mut().on_start(clock.now());
        let mut command = Box::pin(self.follow_and_stop(cluster, end));
        let observed = std::future::poll_fn(|context| {
            let progress = command.as_mut().poll(context);
            for path in self.machine.disk.take_published() {
                self.covered.borrow_mut().on_published(&path, clock.now());
            }
            progress
        });
        observed.await
    }

    async fn follow_and_stop(
        &self,
        cluster: &Connection,
        end: impl Future,
    ) -> backup::Result<Stopped> {
        let path = Path::new(DIRECTORY);
        let options = self.options.clone();
        let mut follower = Follower::open(cluster, &self.machine.host, path, options).await?;
        if let Either::Left((error, _)) = select(Box::pin(follower.run()), Box::pin(end)).await {
            assert!(!error.is_retryable(), "a backup process does not outlast this: {error}");
            return Err(error);
        }
        Ok(follower.stop().await)
    }

    fn check_chain_ends(&self) -> Result<(), Failure> {
        let noticed = self.machine.take_noticed();
        let mut counts = self.source.world.counts.borrow_mut();
        counts.later_chains += noticed.later_chains;
        counts.backlogs += noticed.backlogs;
        counts.resumed_copies += noticed.resumed_copies;
        let needs_break =
            noticed.has_broken_chain || (noticed.later_chains > 0 && !self.has_expired.get());
        if noticed.has_damaged_chain
            || (needs_break && !self.source.has_begun(Operation::ends_chains))
        {
            return Err(Failure::new(CONTINUES, "a chain ends without a cause"));
        }
        Ok(())
    }

    /// Returns the last restorable moment, if there is one.
    async fn check_directory(&self) -> Result<Option<Backup>, Failure> {
        let listed = self.machine.list(Path::new(DIRECTORY)).await?;
        self.check_promises(&listed)?;
        self.check_registration(&listed).await?;
        let Some(last) = last_moment(&listed) else { return Ok(None) };
        let contents = self.read(None).await?;
        if contents.header.timestamp != last {
            let what = format!("the default is {:?}, but {last} is listed", contents.header);
            return Err(Failure::new(DURABLE, what));
        }
        let has_named_loss = self.machine.take_noticed().has_named_loss;
        let follows_loss = self.source.follows_loss(&listed, &contents, has_named_loss)?;
        self.check_spans(&listed).await?;
        let disk = self.machine.disk.clone();
        Ok(Some(Backup { disk, path: DIRECTORY.into(), contents, follows_loss }))
    }

    fn check_promises(&self, listed: &[Listed]) -> Result<(), Failure> {
        let keep = self.options.keep.unwrap_or(Duration::MAX);
        for gone in self.promised.borrow_mut().extract_if(.., |moment| !is_listed(listed, *moment))
        {
            let covered = self.covered.borrow().after(gone);
            if covered < keep {
                let what = format!("{gone} is gone after {covered:?} of {keep:?}: {listed:?}");
                return Err(Failure::new(DURABLE, what));
            }
            self.source.world.counts.borrow_mut().expired_moments += 1;
        }
        Ok(())
    }

    async fn check_registration(&self, listed: &[Listed]) -> Result<(), Failure> {
        let Source { world, client, .. } = self.source;
        let history = world.insist(async || client.history(HistoryRequest::default()).await).await;
        match &history.registrations.unwrap_or_default().backups[..] {
            [] => Ok(()),
            [only] if only.restorable == 0 || is_listed(listed, only.restorable) => Ok(()),
            all => Err(Failure::new(DURABLE, format!("{all:?} is registered for {listed:?}"))),
        }
    }

    async fn check_spans(&self, listed: &[Listed]) -> Result<(), Failure> {
        let world = &self.source.world;
        for one in listed {
            let (first, last) = one.span.moments.clone().into_inner();
            let mut moments = BTreeSet::from([first, last, world.between(first, last)]);
            // After a step of the clock, most moments of a span lie within that step.
            moments.extend(
                world.ledger.borrow().draw_moments(first..=last, &mut world.rng.borrow_mut()),
            );
            for moment in moments {
                let taken = self.read(Some(moment)).await?.header.timestamp;
                if !(first.max(moment.saturating_sub(STEP_MAX))..=moment).contains(&taken) {
                    return Err(Failure::new(EXACT, format!("{taken} is taken for {moment}")));
                }
            }
            for outside in [first - 1, last + 1].into_iter().filter(|it| !is_listed(listed, *it)) {
                let read = self.machine.read(Path::new(DIRECTORY), Some(outside)).await;
                if !matches!(read, Err(Error::Unreadable(_) | Error::NotFound(_) | Error::Usage(_)))
                {
                    return Err(Failure::new(EXACT, format!("{outside} is not in {listed:?}")));
                }
            }
        }
        Ok(())
    }

    async fn read(&self, at: Option<u64>) -> Result<Contents, Failure> {
        let mut read = self.machine.read(Path::new(DIRECTORY), at).await;
        if let Some(earlier) = read.as_ref().err().and_then(moment_before_step) {
            read = self.machine.read(Path::new(DIRECTORY), Some(earlier)).await;
        }
        let contents = read.map_err(|error| Failure::new(DURABLE, error.to_string()))?;
        self.source.world.counts.borrow_mut().moments += 1;
        self.source.add_result(Reader::Follower, &contents);
        Ok(contents)
    }

    /// Follows until retention has removed all moments up to `moment`.
    async fn check_expiry(&self, moment: u64) -> Result<Backup, Failure> {
        let is_removed =
            |listed: &[Listed]| listed.iter().all(|it| *it.span.moments.start() > moment);
        let run = self.follow_until(self.wait_for(is_removed));
        let outcome = self.source.world.within(EXPIRY_TIME_MAX, run).await;
        outcome
            .ok_or_else(|| Failure::new("old moments are removed", format!("{moment} stays")))??;
        self.check_directory().await?.ok_or_else(|| Failure::new(DURABLE, "no moment is left"))
    }

    /// Waits until the listing meets a condition, or fails.
    async fn wait_for(&self, holds: impl Fn(&[Listed]) -> bool) {
        while self.machine.list(Path::new(DIRECTORY)).await.is_ok_and(|listed| !holds(&listed)) {
            self.source.world.sleep_ms(500, 500).await;
        }
    }
}

/// The moment that the refusal of a timestamp within a step offers instead.
fn moment_before_step(refusal: &Error) -> Option<u64> {
    refusal.to_string().split_once("`--at ")?.1.split_once("` takes that one")?.0.parse().ok()
}
