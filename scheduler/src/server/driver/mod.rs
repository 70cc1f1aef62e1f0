//! Runs the leadership: polls this member's role, executes the tasks of [`Leadership`], and gives
//! the request handlers access to the [`Scheduler`].
//!
//! Two locks. `leadership` is held briefly and never across IO; steps that persist nothing take
//! only this one. `change_order` is held by a change from its decision until it is applied, so that
//! every change is decided on the result of all earlier ones. Lock order: `change_order`, then
//! `leadership`.
//!
//! A change runs to its end even if the client has disconnected. An answer is sent only after the
//! leadership was confirmed in the term in which it was computed: by the commit itself, or as
//! for a read.

mod gauges;
mod group;
mod region_work;
pub(super) mod timestamps;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::ids::{RegionId, StoreId};
use raft::Term;
use raftstore::worker::Clock;
use slog::{Logger, info, warn};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::environment::{WallClock, log_clock_event};
use super::error::Error;
use super::instruction_streams::InstructionStreams;
use super::members::{Members, registry};
use super::metrics::Metrics;
use super::replica::{LoadError, Replica, ReplicaStatus};
use crate::clock::Reading;
use crate::core::{self, Change, Scheduler};
use crate::journal::{self, Page};
use crate::leadership::{self, Decision, Leadership, Task};

/// Interval of polling the role. A new leader is notified at once; polling finds the end of a
/// leadership and changes at other members.
const ROLE_INTERVAL: Duration = Duration::from_millis(50);
/// Interval of polling the role for a sole member that serves. Polling is most of what an idle
/// scheduler does.
const SOLE_ROLE_INTERVAL: Duration = Duration::from_millis(250);
/// A member without contact for this long is reported as inactive.
const INACTIVE_AFTER: Duration = Duration::from_secs(2);

type Decided<R> = Result<Decision<R>, leadership::Refusal>;

pub(super) struct Driver {
    pub(super) members: Arc<Members>,
    pub(super) replica: Replica,
    pub(super) instructions: InstructionStreams,
    pub(super) metrics: Metrics,
    clock: WallClock,
    monotonic: Clock,
    leadership: Mutex<Leadership>,
    change_order: tokio::sync::Mutex<()>,
    /// Held for one report of a region, or one step of a walk.
    region_work: tokio::sync::Mutex<()>,
    replica_status: Mutex<ReplicaStatus>,
    /// When each member was last active.
    last_active: Mutex<BTreeMap<StoreId, Instant>>,
    role: watch::Sender<Role>,
    /// When this member last knew a leader, or started.
    had_leader: Mutex<Instant>,
    /// Held by the request for timestamps that waits for the clock. Others wait in line.
    clock_wait: tokio::sync::Mutex<()>,
    /// Wakes the requests that wait for a region or for the reports of the stores.
    change_applied: Notify,
    /// Makes the driver poll the role at once.
    poll_role: Notify,
    log: Logger,
}

impl Driver {
    pub(super) fn new(
        members: Arc<Members>,
        replica: Replica,
        leadership: Leadership,
        clock: WallClock,
        log: Logger,
    ) -> Driver {
        Driver {
            members,
            replica,
            instructions: InstructionStreams::default(),
            metrics: Metrics::default(),
            clock,
            monotonic: Clock::start(),
            leadership: Mutex::new(leadership),
            change_order: tokio::sync::Mutex::new(()),
            region_work: tokio::sync::Mutex::new(()),
            replica_status: Mutex::default(),
            last_active: Mutex::default(),
            role: watch::Sender::new(Role::NoLeader),
            had_leader: Mutex::new(Instant::now()),
            clock_wait: tokio::sync::Mutex::new(()),
            change_applied: Notify::new(),
            poll_role: Notify::new(),
            log,
        }
    }

    /// Tracks the replica's role until the driver stops. An error is final.
    pub(super) async fn track_role(&self) -> Result<(), Error> {
        loop {
            let status = self.replica.status().await.map_err(Error::Stopped)?;
            if let Some(term) = status.leader_term {
                self.leadership.lock().observe_leader(term);
            }
            let task = self.with_time(|leadership, _| leadership.observe(status.leading));
            let now = Instant::now();
            self.last_active.lock().extend(status.active.iter().map(|member| (*member, now)));
            *self.replica_status.lock() = status;
            self.publish_role();
            if let Some(task) = task {
                self.take_leadership(task).await?;
                self.publish_role();
            }
            self.register_members().await;
            if self.load_missing_regions().await? {
                continue;
            }
            let serving = self.leadership.lock().serving();
            let is_alone = serving.is_some() && self.members.len() == 1;
            let interval = if is_alone { SOLE_ROLE_INTERVAL } else { ROLE_INTERVAL };
            tokio::select! {
                () = tokio::time::sleep(interval) => {}
                () = self.replica.role_changed() => {}
                () = self.poll_role.notified() => {}
            }
        }
    }

    /// Takes up a leadership: reads the first page of records and commits new windows.
    async fn take_leadership(&self, task: Task) -> Result<(), Error> {
        let Task::Load { term } = task else {
            unreachable!("observing a role asks for nothing else")
        };
        let Some(page) = self.load_page(term, None).await? else {
            self.leadership.lock().not_loaded(term);
            return Ok(());
        };
        let count = page.records.len();
        let task = self.with_time(|leadership, now_ms| leadership.loaded(term, page, now_ms))?;
        let Some(task) = task else { return Ok(()) };
        if self.commit(task).await {
            self.metrics.leads_begun.increment();
            info!(self.log, "this member leads the scheduler"; "term" => term.0, "records" => count);
            self.warn_of_ignored_flags();
        }
        Ok(())
    }

    /// Loads the next page of regions, and returns whether it did. A page that is refused is tried
    /// again after the next poll of the role.
    async fn load_missing_regions(&self) -> Result<bool, Error> {
        let Some(asked @ (term, from)) = self.leadership.lock().missing_regions() else {
            return Ok(false);
        };
        let Some(page) = self.load_page(term, Some(from)).await? else { return Ok(false) };
        let complete_count = self.with_time(|leadership, now_ms| {
            leadership.regions_loaded(asked, page, now_ms);
            leadership.core().map(Scheduler::region_count)
        });
        if let Some(count) = complete_count {
            self.change_applied.notify_waiters();
            info!(self.log, "all regions are loaded"; "term" => term.0, "regions" => count);
            self.warn_of_ignored_flags();
        }
        Ok(true)
    }

    /// Says nothing while regions are missing.
    fn warn_of_ignored_flags(&self) {
        for warning in self.leadership.lock().ignored_flags() {
            warn!(self.log, "{warning}");
        }
    }

    /// Reads the first page of records, or the one `from` a region on. Returns `None` if this
    /// member has lost the leadership.
    async fn load_page(&self, term: Term, from: Option<RegionId>) -> Result<Option<Page>, Error> {
        match self.replica.load(term, from).await {
            Ok(page) => Ok(Some(page)),
            Err(LoadError::NotLeader(error)) => {
                info!(self.log, "lost the leadership while loading"; "term" => term.0, "reason" => %error);
                Ok(None)
            }
            Err(LoadError::Journal(error)) => Err(error.into()),
            Err(error @ LoadError::Broken(_)) => Err(Error::Stopped(error.to_string())),
        }
    }

    /// Records members that take part for the first time. Failures are retried with the next poll.
    async fn register_members(&self) {
        let Some(term) = self.leadership.lock().serving() else { return };
        if self.replica.is_registered(registry::TOKEN) == Ok(false)
            && let Ok(Some(cluster_id)) = self.cluster_id()
        {
            let _ = self.replica.write(term, registry::token_registration(cluster_id)).await;
        }
        let mut new_members = self.replica_status.lock().replicating.clone();
        new_members.retain(|member| matches!(self.replica.is_registered(*member), Ok(false)));
        if !new_members.is_empty() {
            info!(self.log, "new members registered"; "members" => ?new_members);
            let _ = self.replica.write(term, registry::registration(&new_members)).await;
        }
    }

    /// Commits a change; returns whether it succeeded and was applied.
    async fn commit(&self, task: Task) -> bool {
        let Task::Commit { term, request } = task else { unreachable!("a decision commits") };
        let outcome = self.replica.write(term, request).await;
        let applied =
            self.with_time(|leadership, now_ms| leadership.committed(term, &outcome, now_ms));
        if applied {
            self.metrics.changes.increment();
            self.change_applied.notify_waiters();
        } else {
            self.metrics.changes_lost.increment();
            warn!(self.log, "a change may not have been committed"; "term" => term.0,
                "outcome" => ?outcome);
            self.publish_role();
            self.poll_role.notify_one();
        }
        applied
    }

    /// Publishes this member's role to all subscribers.
    fn publish_role(&self) {
        let leadership = self.leadership.lock();
        let status = self.replica_status.lock();
        let role = match (leadership.serving(), status.leading, status.leader) {
            (Some(term), ..) => Role::Serving(term),
            (None, Some(term), _) => Role::Loading(term),
            (None, None, Some(leader)) if leader != self.members.me() => Role::Follower(leader),
            (None, None, _) => Role::NoLeader,
        };
        if role != Role::NoLeader {
            *self.had_leader.lock() = Instant::now();
        }
        // Both locks are held, so that roles are published in order.
        self.role.send_if_modified(|published| {
            let changed = *published != role && !matches!(published, Role::Stopped(_));
            if changed {
                info!(self.log, "role changed"; "was" => ?published, "is" => ?role);
                *published = role;
            }
            changed
        });
    }

    pub(super) fn role(&self) -> watch::Receiver<Role> {
        self.role.subscribe()
    }

    pub(super) fn leaderless_for(&self) -> Duration {
        self.had_leader.lock().elapsed()
    }

    /// For how long a member has not been active, if it ever was.
    pub(super) fn inactive_for(&self, member: StoreId) -> Option<Duration> {
        self.last_active.lock().get(&member).map(Instant::elapsed)
    }

    /// The members that were active recently, as far as this one knows.
    pub(super) fn active(&self) -> Vec<StoreId> {
        let last_active = self.last_active.lock();
        let recent = last_active.iter().filter(|(_, at)| at.elapsed() < INACTIVE_AFTER);
        recent.map(|(member, _)| *member).collect()
    }

    pub(super) fn no_leader_text(&self) -> String {
        let active = self.active().len();
        let all = self.members.len();
        format!("no member leads the scheduler: this one hears {active} of {all} members")
    }

    pub(super) fn is_stopped(&self) -> bool {
        matches!(&*self.role.borrow(), Role::Stopped(_))
    }

    /// Ends all streams and refuses all further requests. The first reason is kept.
    pub(super) fn stop(&self, reason: &str) {
        self.role.send_if_modified(|role| {
            let first = !matches!(role, Role::Stopped(_));
            if first {
                *role = Role::Stopped(reason.to_owned());
            }
            first
        });
    }

    /// Resolves with the reason when the driver stops.
    pub(super) async fn stopped(&self) -> String {
        let mut role = self.role.subscribe();
        let stopped = role.wait_for(|role| matches!(role, Role::Stopped(_))).await;
        match stopped.as_deref() {
            Ok(Role::Stopped(reason)) => reason.clone(),
            _ => "the scheduler has ended".to_owned(),
        }
    }

    /// The error for a request that this member cannot answer now.
    fn refusal(&self) -> Refusal {
        match &*self.role.borrow() {
            Role::Stopped(reason) => Refusal::Stopped(reason.clone()),
            _ => Refusal::NotLeader,
        }
    }

    /// The cluster's id, if this member knows it.
    pub(super) fn cluster_id(&self) -> Result<Option<u64>, journal::JournalError> {
        let served = self.leadership.lock().core().map(Scheduler::cluster_id);
        served.map_or_else(|| self.replica.cluster_id(), |id| Ok(Some(id)))
    }

    /// Returns the cluster's id, or 0 while this member does not know it.
    pub(super) fn known_cluster_id(&self) -> u64 {
        self.cluster_id().ok().flatten().unwrap_or_default()
    }

    /// Locks the leadership, reads the clock, and runs a step with that time.
    pub(super) fn with_time<R>(&self, step: impl FnOnce(&mut Leadership, u64) -> R) -> R {
        let mut leadership = self.leadership.lock();
        let monotonic_ms = self.monotonic.now().ns() / 1_000_000;
        let (now_ms, event) =
            leadership.read_clock(Reading { wall_ms: (self.clock)(), monotonic_ms });
        let result = step(&mut leadership, now_ms);
        drop(leadership);
        if let Some(event) = event {
            log_clock_event(&self.log, event);
        }
        result
    }

    /// Runs a step that persists nothing: reads, heartbeats, ids and timestamps within their
    /// windows.
    pub(super) async fn with_core<R>(
        &self,
        step: impl FnOnce(&mut Scheduler, u64) -> R,
    ) -> Result<R, Refusal> {
        self.await_regions().await;
        let (term, answer) = self.unconfirmed(step)?;
        self.confirm(term).await?;
        Ok(answer)
    }

    /// Runs a step at once. Its answer holds only if the leadership is confirmed in its term.
    pub(super) fn unconfirmed<R>(
        &self,
        step: impl FnOnce(&mut Scheduler, u64) -> R,
    ) -> Result<(Term, R), Refusal> {
        if self.is_stopped() {
            return Err(self.refusal());
        }
        self.with_time(|leadership, now_ms| leadership.with_core(|core| step(core, now_ms)))
            .map_err(|_| self.refusal())
    }

    async fn confirm(&self, term: Term) -> Result<(), Refusal> {
        self.replica.confirm(term).await.map_err(|_| {
            self.poll_role.notify_one();
            self.refusal()
        })
    }

    /// Decides on a change, commits and applies it, and returns its answer.
    pub(super) async fn change<R: Send + 'static>(
        self: &Arc<Self>,
        decide: impl FnOnce(&mut Scheduler, u64) -> Result<(Change, R), core::Error> + Send + 'static,
    ) -> Result<R, Refusal> {
        self.await_stores().await;
        self.spawn_change(|leadership, now_ms| leadership.decide(|core| decide(core, now_ms))).await
    }

    /// Like [`Self::change`], without waiting for the stores: see [`Leadership::decide_early`].
    pub(super) async fn change_early<R: Send + 'static>(
        self: &Arc<Self>,
        decide: impl FnOnce(&mut Scheduler, u64) -> Result<(Change, R), core::Error> + Send + 'static,
    ) -> Result<R, Refusal> {
        self.await_regions().await;
        self.spawn_change(|leadership, now_ms| leadership.decide_early(|core| decide(core, now_ms)))
            .await
    }

    /// Waits while this member serves only timestamps.
    async fn await_regions(&self) {
        self.wait_while(|leadership| leadership.missing_regions().is_some()).await;
    }

    /// Waits while this member leads and the stores have not reported their checkpoints.
    pub(super) async fn await_stores(&self) {
        self.await_regions().await;
        self.wait_while(|leadership| leadership.core().is_some_and(Scheduler::awaits_stores)).await;
    }

    async fn wait_while(&self, holds: fn(&Leadership) -> bool) {
        loop {
            let changed = self.change_applied.notified();
            let has_to_wait = holds(&self.leadership.lock());
            if !has_to_wait || self.is_stopped() {
                return;
            }
            let _ = tokio::time::timeout(ROLE_INTERVAL, changed).await;
        }
    }

    async fn spawn_change<R: Send + 'static>(
        self: &Arc<Self>,
        decide: impl FnOnce(&mut Leadership, u64) -> Decided<R> + Send + 'static,
    ) -> Result<R, Refusal> {
        let (answer, unconfirmed) = self.spawn_unconfirmed_change(decide).await?;
        if let Some(term) = unconfirmed {
            self.confirm(term).await?;
        }
        Ok(answer)
    }

    /// Also returns the term of the answer, unless a commit has confirmed it.
    async fn spawn_unconfirmed_change<R: Send + 'static>(
        self: &Arc<Self>,
        decide: impl FnOnce(&mut Leadership, u64) -> Decided<R> + Send + 'static,
    ) -> Result<(R, Option<Term>), Refusal> {
        let driver = Arc::clone(self);
        let done = tokio::spawn(async move { driver.change_now(decide).await });
        done.await.unwrap_or_else(|failure| {
            let reason = format!("a change broke off: {failure}");
            self.stop(&reason);
            Err(Refusal::Stopped(reason))
        })
    }

    async fn change_now<R>(
        &self,
        decide: impl FnOnce(&mut Leadership, u64) -> Decided<R>,
    ) -> Result<(R, Option<Term>), Refusal> {
        let _order = self.change_order.lock().await;
        if self.is_stopped() {
            return Err(self.refusal());
        }
        let decision = self.with_time(decide);
        let Decision { term, task, answer } = decision.map_err(|refusal| match refusal {
            leadership::Refusal::Core(error) => Refusal::Core(error),
            leadership::Refusal::NotServing(_) | leadership::Refusal::AwaitsStores => {
                self.refusal()
            }
            leadership::Refusal::Busy => unreachable!("one change at a time holds the order"),
        })?;
        let Some(task) = task else { return Ok((answer, Some(term))) };
        if self.commit(task).await { Ok((answer, None)) } else { Err(self.refusal()) }
    }

    /// Extends id and timestamp windows that run low, runs the checkers and balancers, and sends
    /// instructions to the stores. With nothing to do, it sends no message to the other members.
    pub(super) async fn tick(self: &Arc<Self>) -> Result<(), Refusal> {
        self.await_regions().await;
        self.spawn_unconfirmed_change(|leadership, now_ms| {
            leadership.decide_early(|core| Ok((core.maintain(now_ms)?, ())))
        })
        .await?;
        let ticked = self.spawn_unconfirmed_change(|leadership, now_ms| {
            leadership.decide_early(|core| Ok(core.tick(now_ms)))
        });
        let (instructions, unconfirmed) = ticked.await?;
        if let Some(term) = unconfirmed.filter(|_| !instructions.is_empty()) {
            self.confirm(term).await?;
        }
        self.metrics.instructions.add(instructions.len() as u64);
        self.instructions.send(instructions, self.known_cluster_id());
        Ok(())
    }

    /// Allocates one id.
    pub(super) async fn alloc_id(self: &Arc<Self>) -> Result<u64, Refusal> {
        if let Some(ids) = self.with_core(|core, _| core.try_alloc_ids(1)).await? {
            return Ok(ids.start);
        }
        Ok(self.change(|core, _| Ok(core.alloc_ids(1))).await?.start)
    }

    /// Looks up a region; waits up to `timeout` for it to be reported.
    pub(super) async fn find_region<R>(
        &self,
        find: impl Fn(&Scheduler) -> Option<R>,
        timeout: Duration,
    ) -> Result<Option<R>, Refusal> {
        self.await_regions().await;
        let search = async {
            loop {
                let changed = self.change_applied.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                if let Some(found) = self.with_core(|core, _| find(core)).await? {
                    return Ok(Some(found));
                }
                changed.await;
            }
        };
        tokio::time::timeout(timeout, search).await.unwrap_or(Ok(None))
    }
}

/// The role of this member, as published to request handlers and streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// No leader is known.
    NoLeader,
    /// Another member leads.
    Follower(StoreId),
    /// This member leads and is loading the first records.
    Loading(Term),
    /// This member leads and serves. While it loads regions, all requests but those for timestamps
    /// wait.
    Serving(Term),
    /// This member has stopped, for the given reason.
    Stopped(String),
}

/// Why a request is refused.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Refusal {
    /// The scheduler refused the request; nothing changed.
    #[error(transparent)]
    Core(#[from] core::Error),
    /// This member does not lead, or lost the leadership in the meantime: then a change may or may
    /// not have been committed.
    #[error("this member does not lead the scheduler")]
    NotLeader,
    /// The scheduler no longer serves.
    #[error("{0}")]
    Stopped(String),
}
