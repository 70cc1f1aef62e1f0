//! One request to one region, retried until it has an outcome.
//!
//! A `Call` is a state machine. Its driver, in `region/call.rs`, calls `poll` to learn the next
//! step, carries it out, passes the result to the matching `on_…` method, and polls again.
//!
//! Steps of a write: `Ask(Region)`, if the region is not cached → `Ask(ClientIds)` and
//! `Send(OpenSession)`, if no idle session is open in the region → `Send(Write, session)` →
//! `on_attempt(Ok)` → `Done`.
//!
//! Invariants:
//! 1. An ambiguous write is retried only with the same session and sequence number, and its session
//!    is not opened again. It follows its keys from region to region while they stay in one region;
//!    otherwise, or if its session may expire soon, the call ends as `Undetermined`.
//! 2. A write without a session is never retried after an ambiguous attempt.
//! 3. A session returns to the pool only when the outcome of all attempts with its sequence number
//!    is known, and never uses that number again.
//! 4. Nothing is sent twice without a backoff, except for a bounded number of immediate retries.

mod sessions;

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use proto::ids::{RegionId, StoreId};
use proto::limits::SESSION_RETRY_MS_MAX;
use proto::metapb::{Peer, Region, RegionEpoch};

use super::backoff::Backoff;
use super::classify::{Action, Effect, classify};
use super::request::{Attempt, Payload, Reply, Request, StoreRequest};
use super::route_key::RouteKey;
use super::session::Session;
use super::state::{Core, Settings, WriteMode};
use super::time::Instant;
use crate::error::{Error, Result};

/// Most consecutive retries without backoff, after responses that name the right leader or region.
const IMMEDIATE_RETRIES_MAX: u32 = 3;

/// How long the scheduler is not asked about cached regions after it did not respond: waiting for
/// it would use up the budget of calls that the cached route may serve.
const SCHEDULER_DOWN_FOR: Duration = Duration::from_secs(1);

/// After this time since the start of an operation, its locks are sent with a longer TTL.
const LOCK_TTL_SLACK: Duration = Duration::from_millis(50);

/// What the driver has to do next.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// Ask the scheduler, then call `on_region` or `on_client_ids`.
    Ask(SchedulerRequest),
    /// Send this request to its store, then call `on_attempt`.
    Send(StoreRequest),
    /// Call `poll` again at this time.
    Wait(Instant),
    /// The request spans several regions now and has to be split by region again. Nothing of it was
    /// applied, unless [`Call::is_lost`].
    Regroup,
    /// The call has ended with this outcome.
    Done(Result<Reply>),
}

/// A request to the scheduler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchedulerRequest {
    /// Look up the region and its leader.
    Region(RouteKey),
    /// Allocate client ids for new sessions.
    ClientIds,
}

/// A request that is being carried out.
#[derive(Debug)]
pub struct Call {
    request: Arc<Request>,
    mode: WriteMode,
    relayed_for: Option<IpAddr>,
    budget: Duration,
    /// The end of the budget, in which a request is not repeated if nothing depends on it.
    finishing_time: Duration,
    deadline: Instant,
    backoff: Backoff,
    wait_until: Option<Instant>,
    /// Consecutive retries without backoff.
    immediate_retries: u32,
    /// Number of backoffs so far; rotates through the peers if no leader is known.
    backoffs: usize,
    session: Option<Session>,
    /// The region in which the session is being opened.
    opening: Option<RegionId>,
    /// The region to which the session's current sequence number was sent last.
    written_to: Option<RegionId>,
    in_flight: Option<(RegionId, Peer)>,
    /// Whether the last attempt went to the presumed leader.
    asked_leader: bool,
    /// Why an attempt may have been applied although no response says so.
    ambiguous: Option<String>,
    /// When the first ambiguous attempt was sent, or the last attempt if none was ambiguous.
    sent_at: Instant,
    /// Whether a session of this call was found to be expired.
    met_expired_session: bool,
    /// Whether an attempt that can decide a transaction got no response; see [`Call::is_lost`].
    lost: bool,
    /// Whether any server has responded; decides between `Timeout` and `Unreachable`.
    got_response: bool,
    last_failure: Cow<'static, str>,
    outcome: Option<Result<Reply>>,
}

impl Call {
    /// A call that starts at `now` and has the whole budget.
    pub fn new(request: Arc<Request>, settings: &Settings, now: Instant) -> Self {
        // An append or a swap must never be applied twice, whatever the write mode.
        let mode =
            if request.needs_session() { WriteMode::ExactlyOnce } else { settings.write_mode };
        let ends_locks = matches!(&*request, Request::Txn(command) if command.ends_locks());
        let trying_time = if ends_locks { settings.budget } else { settings.trying_time() };
        Call {
            request,
            mode,
            relayed_for: settings.relayed_for,
            budget: settings.budget,
            finishing_time: settings.budget - trying_time,
            deadline: now + settings.budget,
            backoff: Backoff::new(settings.backoff_min, settings.backoff_max),
            wait_until: None,
            immediate_retries: 0,
            backoffs: 0,
            session: None,
            opening: None,
            written_to: None,
            in_flight: None,
            asked_leader: false,
            ambiguous: None,
            sent_at: now,
            met_expired_session: false,
            lost: false,
            got_response: false,
            last_failure: Cow::Borrowed("no attempt was made"),
            outcome: None,
        }
    }

    /// Whether an attempt of a command that can decide a transaction got no response. The command
    /// may then have been applied, or may be applied later, whatever the outcome of the call is.
    pub fn is_lost(&self) -> bool {
        self.lost
    }

    /// Sets the deadline, so that the parts of a request can share one budget.
    pub fn with_deadline(mut self, deadline: Instant) -> Self {
        self.deadline = deadline;
        self
    }

    /// What to do next.
    pub fn poll(&mut self, core: &mut Core, now: Instant) -> Step {
        assert!(self.in_flight.is_none(), "polled while an attempt is in flight");
        if self.outcome.is_none() && now >= self.end() {
            self.expire(core);
        }
        if self.session.is_some()
            && now.since(self.sent_at) >= Duration::from_millis(SESSION_RETRY_MS_MAX)
            && let Some(reason) = self.ambiguous.take()
        {
            self.retire_session(core);
            self.finish(Err(Error::Undetermined(format!("{reason}; too long ago for a retry"))));
        }
        if let Some(outcome) = self.outcome.take() {
            return Step::Done(outcome);
        }
        if let Some(until) = self.wait_until {
            if now < until {
                return Step::Wait(until.min(self.end()));
            }
            self.wait_until = None;
            self.immediate_retries = 0;
        }
        self.route(core, now)
    }

    /// When the call gives up. That is before the deadline if it only waits to try again.
    fn end(&self) -> Instant {
        match self.wait_until.is_some() && self.ambiguous.is_none() {
            true => self.deadline - self.finishing_time,
            false => self.deadline,
        }
    }

    fn route(&mut self, core: &mut Core, now: Instant) -> Step {
        let route_key = self.request.route_key();
        let scheduler_is_down = now < core.scheduler_down_until;
        let Some(route) = route_key.locate(&mut core.regions) else {
            return Step::Ask(SchedulerRequest::Region(route_key));
        };
        if !scheduler_is_down && route.wants_refresh(now) {
            return Step::Ask(SchedulerRequest::Region(route_key));
        }
        if self.request.fits(route) {
            return self.send_to_region(core, route_key, now);
        }
        // Idempotent commands may be retried in parts; the caller checks `is_lost`.
        if self.request.may_decide() {
            return Step::Regroup;
        }
        if let Some(reason) = self.ambiguous.take() {
            self.retire_session(core);
            let outcome = format!("{reason}; then the region was split between the keys");
            return Step::Done(Err(Error::Undetermined(outcome)));
        }
        self.return_session(core);
        Step::Regroup
    }

    /// Sends the request, or the opening of its session, to a peer of the cached region.
    fn send_to_region(&mut self, core: &mut Core, route_key: RouteKey, now: Instant) -> Step {
        let Core { regions, unresponsive, .. } = core;
        let route = route_key.locate(regions).expect("located by the caller");
        let region = route.id();
        let epoch = route.epoch;
        let peer = unresponsive.choose_peer(&route.region.peers, route.leader, self.backoffs, now);
        self.asked_leader = route.leader == Some(peer);
        let payload = if !self.request.is_write() || self.mode == WriteMode::Plain {
            let request = self.with_current_lock_ttl(now);
            Payload::Request { request, session: None }
        } else {
            core.sessions.retire_after_pause(now);
            if !self.ensure_session(core, region) {
                return Step::Ask(SchedulerRequest::ClientIds);
            }
            self.session_payload(core, region)
        };
        if self.ambiguous.is_none() {
            self.sent_at = now;
        }
        let timeout = self.attempt_timeout(core, &payload, now);
        self.dispatch(region, epoch, peer, payload, timeout)
    }

    /// The request as it is sent now. The TTL of a lock counts from the start of its transaction
    /// and was computed when the operation began, one budget before the deadline. It is extended by
    /// the time since then, so that the lock lives as long as intended once it is written.
    fn with_current_lock_ttl(&self, now: Instant) -> Arc<Request> {
        let elapsed = self.budget.saturating_sub(self.deadline.since(now));
        let extended = match &*self.request {
            Request::Txn(command) if elapsed >= LOCK_TTL_SLACK => command.extend_lock_ttl(elapsed),
            _ => None,
        };
        match extended {
            Some(command) => Arc::new(Request::Txn(Box::new(command))),
            None => Arc::clone(&self.request),
        }
    }

    /// An attempt that cannot be retried may use all the time that is left.
    fn attempt_timeout(&self, core: &Core, payload: &Payload, now: Instant) -> Duration {
        let left = self.deadline.since(now);
        match payload {
            Payload::Request { request, session: None } if request.is_write() => left,
            _ => core.settings.attempt_timeout.min(left),
        }
    }

    fn dispatch(
        &mut self,
        region: RegionId,
        epoch: RegionEpoch,
        peer: Peer,
        payload: Payload,
        timeout: Duration,
    ) -> Step {
        self.in_flight = Some((region, peer));
        let relayed_for = self.relayed_for;
        Step::Send(StoreRequest { region, epoch, peer, body: payload, timeout, relayed_for })
    }

    /// Result of `SchedulerRequest::Region`: the region and its leader, or `None` if no region
    /// covers the key.
    pub fn on_region(
        &mut self,
        core: &mut Core,
        now: Instant,
        answer: std::result::Result<Option<(Region, Option<Peer>)>, String>,
    ) {
        match answer {
            Ok(Some((region, leader))) => {
                self.got_response = true;
                core.update_regions([(region, leader)]);
                if self.request.route_key().locate(&mut core.regions).is_none() {
                    self.wait(core, now, "the scheduler's regions do not cover the key");
                }
            }
            Ok(None) => {
                self.got_response = true;
                self.wait(core, now, "the scheduler knows no region for the key");
            }
            // The scheduler is unreachable: use the cached route.
            Err(reason) if self.request.route_key().locate(&mut core.regions).is_some() => {
                core.scheduler_down_until = now + SCHEDULER_DOWN_FOR;
                // An earlier response of a store explains the failure better.
                if !self.got_response {
                    self.last_failure = reason.into();
                }
            }
            Err(reason) => self.wait(core, now, reason),
        }
    }

    /// Result of `SchedulerRequest::ClientIds`.
    pub fn on_client_ids(
        &mut self,
        core: &mut Core,
        now: Instant,
        answer: std::result::Result<Vec<u64>, String>,
    ) {
        match answer {
            Ok(ids) if !ids.is_empty() => core.sessions.add_client_ids(ids),
            Ok(_) => self.wait(core, now, "the scheduler allocated no ids"),
            Err(reason) => self.wait(core, now, reason),
        }
    }

    /// Result of the last `Step::Send`.
    pub fn on_attempt(&mut self, core: &mut Core, now: Instant, attempt: Attempt) {
        let (region, peer) = self.in_flight.take().expect("an attempt is in flight");
        let store = StoreId::from(peer.store_id);
        if !matches!(attempt, Attempt::Lost { .. }) {
            self.got_response = true;
            core.unresponsive.remove(store);
        }
        match attempt {
            Attempt::Ok(reply) => {
                core.regions.set_leader(region, peer);
                self.on_success(core, region, reply);
            }
            Attempt::RegionError(error) => {
                if error.disk_full.is_some() && core.space_waits.gives_up(&self.request, now) {
                    return self.on_refused(core, error.message);
                }
                let classified = classify(*error);
                self.last_failure = classified.reason.clone().into();
                if classified.effect == Effect::Ambiguous
                    && self.on_ambiguous(core, &classified.reason)
                {
                    return;
                }
                self.on_region_error(core, now, (region, store), classified.action);
            }
            Attempt::SessionExpired => self.on_session_expired(core, now, region),
            Attempt::StaleSequence => {
                self.retire_session(core);
                let reason = "the region has seen a later write of the session";
                self.finish(Err(Error::Undetermined(reason.to_owned())));
            }
            Attempt::Refused(reason) => self.on_refused(core, reason),
            Attempt::Lost { sent, reason } => {
                self.got_response |= core.others_answered_at > self.sent_at;
                let may_await_leader = sent && (!self.asked_leader || now >= self.deadline);
                core.unresponsive.add(store, now, core.settings.suspicion, may_await_leader);
                core.regions.unset_leader(region, store);
                // The followers of a failed leader know its successor before the scheduler does.
                let has_follower = core.regions.get_mut(region).is_some_and(|route| {
                    route.region.peers.iter().any(|peer| !core.unresponsive.contains(peer, now))
                });
                if !self.asked_leader || !has_follower || self.has_failed_often() {
                    core.regions.mark_stale(region);
                }
                self.last_failure = format!("store {store}: {reason}").into();
                if sent && self.on_ambiguous(core, &reason) {
                    return;
                }
                self.wait_at_least(core, now, Duration::ZERO);
            }
        }
    }

    fn on_success(&mut self, core: &mut Core, region: RegionId, reply: Reply) {
        if let Some(opened_in) = self.opening.take() {
            assert_eq!(opened_in, region, "a session was opened in another region");
            let session = self.session.as_ref().expect("an opening is of a session");
            core.sessions.mark_open(session.client_id, region);
            self.backoff.reset();
            return;
        }
        self.ambiguous = None;
        if let Some(session) = &self.session {
            // An ambiguous write may have followed its keys to a region in which this client never
            // opened the session. It is open there now, and must not be opened again.
            core.sessions.mark_open(session.client_id, region);
        }
        self.return_session(core);
        self.finish(Ok(reply));
    }

    fn on_refused(&mut self, core: &mut Core, reason: String) {
        match self.ambiguous.take() {
            Some(first) => {
                self.retire_session(core);
                self.finish(Err(Error::Undetermined(format!("{first}; then: {reason}"))));
            }
            None => {
                self.return_session(core);
                self.finish(Err(Error::Refused(reason)));
            }
        }
    }

    /// Handles an attempt that may have been applied. Returns true if the call ends because of it.
    fn on_ambiguous(&mut self, core: &mut Core, reason: &str) -> bool {
        // The opening may still arrive, after the region has forgotten the session; then delayed
        // copies of its writes would be applied. So the session is never used again.
        if self.opening.is_some() {
            self.retire_session(core);
            return false;
        }
        if self.request.may_decide() {
            self.lost = true;
            self.ambiguous.get_or_insert_with(|| reason.to_owned());
            return false;
        }
        if !self.request.is_write() {
            return false;
        }
        if self.mode == WriteMode::Plain {
            self.finish(Err(Error::Undetermined(reason.to_owned())));
            return true;
        }
        self.ambiguous.get_or_insert_with(|| reason.to_owned());
        false
    }

    /// Acts on a region error; `from` is the region and the store that sent it.
    fn on_region_error(
        &mut self,
        core: &mut Core,
        now: Instant,
        from: (RegionId, StoreId),
        action: Action,
    ) {
        let (region, store) = from;
        match action {
            Action::FollowLeader(leader) => {
                core.regions.unset_leader(region, store);
                core.unresponsive.on_named_leader(leader.store_id.into());
                let unresponsive = core.unresponsive.contains(&leader, now);
                let known = core.regions.set_leader(region, leader);
                if !known {
                    core.regions.mark_stale(region);
                }
                if unresponsive || !known {
                    self.wait_at_least(core, now, Duration::ZERO);
                } else {
                    self.retry_immediately(core, now);
                }
            }
            Action::TryNextPeer => {
                core.regions.unset_leader(region, store);
                if self.has_failed_often() {
                    core.regions.mark_stale(region);
                }
                self.wait_at_least(core, now, Duration::ZERO);
            }
            Action::UpdateRegions(regions) => {
                if core.update_regions(regions.into_iter().map(|region| (region, None))) == 0 {
                    core.regions.mark_stale(region);
                }
                self.retry_immediately(core, now);
            }
            Action::Refresh => {
                core.regions.unset_leader(region, store);
                core.regions.mark_stale(region);
                self.wait_at_least(core, now, Duration::ZERO);
            }
            Action::Wait(pause) => self.wait_at_least(core, now, pause),
            Action::Fail => {
                let reason = self.last_failure.clone().into_owned();
                self.on_refused(core, reason);
            }
        }
    }

    /// Whether it is time to ask the scheduler, because the region may have other peers now.
    fn has_failed_often(&self) -> bool {
        self.backoffs % 4 == 3
    }

    /// Retries without backoff, a limited number of times: two stores may keep naming each other as
    /// the leader.
    fn retry_immediately(&mut self, core: &mut Core, now: Instant) {
        self.immediate_retries += 1;
        if self.immediate_retries > IMMEDIATE_RETRIES_MAX {
            self.wait_at_least(core, now, Duration::ZERO);
        }
    }

    fn wait(&mut self, core: &mut Core, now: Instant, reason: impl Into<Cow<'static, str>>) {
        self.last_failure = reason.into();
        self.wait_at_least(core, now, Duration::ZERO);
    }

    fn wait_at_least(&mut self, core: &mut Core, now: Instant, pause: Duration) {
        self.backoffs += 1;
        let delay = core.delay(&mut self.backoff);
        self.wait_until = Some(now + delay.max(pause));
    }

    fn expire(&mut self, core: &mut Core) {
        let last = std::mem::take(&mut self.last_failure).into_owned();
        if let Some(reason) = self.ambiguous.take() {
            self.retire_session(core);
            let reason = format!("{reason}; no answer within {:?}", self.budget);
            self.finish(Err(Error::Undetermined(reason)));
            return;
        }
        self.return_session(core);
        let error = match self.got_response {
            true => Error::Timeout { budget: self.budget - self.finishing_time, last },
            false => Error::Unreachable(last),
        };
        self.finish(Err(error));
    }

    /// The caller stops waiting. The session is retired, because the write may still be in flight.
    pub fn abandon(&mut self, core: &mut Core) {
        self.retire_session(core);
    }

    fn finish(&mut self, outcome: Result<Reply>) {
        self.outcome = Some(outcome);
    }
}

#[cfg(test)]
mod tests;
