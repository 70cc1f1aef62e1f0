//! Follows the leadership of the scheduler's region and holds the [`Scheduler`] while this member
//! leads.
//!
//! # States
//! ```text
//!            observe(Some(term))        loaded              committed
//!  Following ───────────────▶ Loading ─────────▶ Opening ─────────────▶ Serving ──┐ one change
//!      ▲                        │ │ not_loaded      │                    │  ▲ └────┘ at a time
//!      └────────────────────────┴─┴─────────────────┴────────────────────┘
//!              observe(any other term or none), or a commit that did not succeed
//! ```
//! A new leader gets a read permit in its term, reads the records, and commits new id and
//! timestamp windows. From then on its [`Scheduler`] is authoritative, because nobody else can
//! write in this term. If the outcome of a commit is unknown, the state is dropped and read back
//! from the log when this member leads again.
//!
//! The first read may leave regions out. Then the leader serves only timestamps, until the caller
//! has added the [`Leadership::missing_regions`], page by page.
//!
//! # Invariants
//! 1. A [`Scheduler`] never outlives its term, and a change decided in one term is never applied in
//!    another.
//! 2. Nothing is served before the opening change is committed, so the windows of earlier leaders
//!    are skipped: no id or timestamp is handed out twice.
//! 3. At most one change is between decision and commit, so every decision sees all earlier ones.
//! 4. After a start of all members the records may be an older copy: until the stores have reported
//!    their checkpoints, only [`Leadership::decide_early`] changes them.
//! 5. While regions are missing, nothing sees the [`Scheduler`] but the allocation of timestamps.
//!
//! This module does no IO: the caller reports the role, executes each [`Task`] and reports the
//! outcome. After it took an answer from the scheduler and before it sends it
//! ([`Leadership::with_core`]), the caller must confirm the leadership: by a lease of the term, or
//! by a read permit in it.
//!
//! The crate's `tests/` and the simulator run it over real stores.

use proto::cluster_version::Feature;
use proto::flotillapb::HistoryBreaks;
use proto::ids::RegionId;
use proto::pdpb::ClusterTime;
use raft::Term;
use raftstore::RegionError;
use raftstore::command::{Request, WriteResult};

use crate::clock::{self, Delays, FilteredClock, Reading};
use crate::core::{self, Change, Config, OpenError, Record, Scheduler, Timestamp, TimestampError};
use crate::journal::{self, Page};

/// What the caller has to do next.
#[derive(Clone, Debug, PartialEq)]
pub enum Task {
    /// Get a read permit in this term, read the first page, and call [`Leadership::loaded`], or
    /// [`Leadership::not_loaded`] if the permit is refused.
    Load { term: Term },
    /// Propose this write in this term, and call [`Leadership::committed`] with the outcome.
    Commit { term: Term, request: Request },
}

/// A decision whose answer must not be sent before `task` has succeeded.
#[derive(Debug)]
#[must_use = "what is not committed never happened"]
pub struct Decision<R> {
    pub term: Term,
    /// The commit to wait for; `None` if nothing has to be persisted: then only the leadership
    /// must be confirmed.
    pub task: Option<Task>,
    /// The answer for the client.
    pub answer: R,
}

/// This member does not lead, or does not serve yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("this member does not lead the scheduler")]
pub struct NotServing;

/// Why no decision was made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(transparent)]
    NotServing(#[from] NotServing),
    /// A change is being committed; try again afterwards.
    #[error("another change is being committed")]
    Busy,
    /// Try again when [`Scheduler::awaits_stores`] is over.
    #[error("the stores have not reported their checkpoints yet")]
    AwaitsStores,
    /// The scheduler refused; nothing changed.
    #[error(transparent)]
    Core(#[from] core::Error),
}

/// The state machine described in the module header.
#[derive(Debug)]
pub struct Leadership {
    config: Config,
    fresh_cluster_id: u64,
    /// The first term in which this process has seen a leader.
    first_term: Option<Term>,
    phase: Phase,
    /// The first region that the scheduler of this phase lacks.
    next_region: Option<RegionId>,
    clock: FilteredClock,
}

#[derive(Debug)]
enum Phase {
    Following,
    Loading { term: Term },
    Opening { term: Term, core: Box<Scheduler>, change: Change },
    Serving { term: Term, core: Box<Scheduler>, committing: Option<Change> },
}

impl Leadership {
    /// Starts as a follower. `fresh_cluster_id` is random; it becomes the cluster's id if there is
    /// none yet.
    pub fn new(config: Config, fresh_cluster_id: u64) -> Leadership {
        let clock = FilteredClock::default();
        Leadership {
            config,
            fresh_cluster_id,
            first_term: None,
            phase: Phase::Following,
            next_region: None,
            clock,
        }
    }

    /// Replaces the default delays of the clock.
    pub fn set_clock_delays(&mut self, delays: Delays) {
        self.clock.delays = delays;
    }

    /// Returns the time that the next call takes as `now_ms`, and what there is to log. A member
    /// must also read its clock regularly while it follows.
    pub fn read_clock(&mut self, reading: Reading) -> (u64, Option<clock::Event>) {
        let (Phase::Opening { core, .. } | Phase::Serving { core, .. }) = &mut self.phase else {
            self.clock.end_term();
            let event = self.clock.observe(reading, Vec::new);
            return (self.time_ms(reading), event);
        };
        if self.next_region.is_some() {
            // No store can tell its time yet.
            self.clock.restart_wait(reading);
        }
        let expected_ms = self.clock.time_ms(reading);
        let elapsed_ms = self.clock.elapsed_ms(reading);
        let event = self.clock.observe(reading, || core.store_times_ms(expected_ms));
        let now_ms = self.clock.time_ms(reading);
        core.note_time_jump(now_ms.wrapping_sub(expected_ms).cast_signed());
        // A machine that was suspended finds the time as far ahead as after a jump.
        core.pause_gc_after_jump(elapsed_ms);
        core.set_time_gap(self.clock.gap_ms());
        (now_ms, event)
    }

    /// The time at the last reading, if this member leads and most stores have agreed on it. The
    /// other members must be told.
    pub fn cluster_time_ms(&self) -> Option<u64> {
        let Phase::Serving { core, .. } = &self.phase else { return None };
        self.clock.confirmed_ms().filter(|_| core.has_confirmed_records())
    }

    /// Takes the [`Self::cluster_time_ms`] of another member as the time of the last reading.
    pub fn observe_cluster_time(&mut self, time_ms: u64) {
        let has_core = matches!(self.phase, Phase::Opening { .. } | Phase::Serving { .. });
        if !has_core && (1..=core::TIME_MS_MAX).contains(&time_ms) {
            self.clock.inherit(time_ms);
        }
    }

    /// The time at the last reading, for the answer to a store's heartbeat.
    pub fn time_for_stores(&self) -> ClusterTime {
        self.clock.for_stores()
    }

    /// The time at a reading, without taking it.
    pub fn time_ms(&self, reading: Reading) -> u64 {
        self.clock.time_ms(reading)
    }

    /// Reports that some member leads in this term.
    pub fn observe_leader(&mut self, term: Term) {
        self.first_term.get_or_insert(term);
    }

    /// Reports the term in which this member leads the scheduler's region, if it does. Repeating a
    /// report has no effect; the task is returned once per attempt.
    pub fn observe(&mut self, leading: Option<Term>) -> Option<Task> {
        if self.term() == leading {
            return None;
        }
        let Some(term) = leading else {
            self.phase = Phase::Following;
            return None;
        };
        self.phase = Phase::Loading { term };
        Some(Task::Load { term })
    }

    /// Takes the first page of the records, read with a read permit of `term`.
    ///
    /// # Errors
    /// If the records are unusable. This is final: every member would fail.
    pub fn loaded(
        &mut self,
        term: Term,
        Page { records, next_region }: Page,
        now_ms: u64,
    ) -> Result<Option<Task>, OpenError> {
        if !matches!(self.phase, Phase::Loading { term: ours } if ours == term) {
            return Ok(None);
        }
        let window_end_ms = records.iter().find_map(|record| match record {
            Record::TimestampWindow(end_ms) => Some(*end_ms),
            _ => None,
        });
        let catch_ups = records.iter().find_map(|record| match record {
            Record::Registrations(registrations) => Some(registrations.catch_ups.as_slice()),
            _ => None,
        });
        let now_ms =
            self.clock.begin_term(window_end_ms, catch_ups.unwrap_or_default()).unwrap_or(now_ms);
        let opened = Scheduler::open(self.config.clone(), records, self.fresh_cluster_id, now_ms);
        let (mut core, mut change) = opened?;
        core.begin_term(term.0, self.first_term.get_or_insert(term).0, &mut change);
        assert!(!change.is_empty(), "a new leader opens windows of its own");
        let request = journal::request(&change);
        self.phase = Phase::Opening { term, core: Box::new(core), change };
        self.next_region = next_region;
        Ok(Some(Task::Commit { term, request }))
    }

    /// The term and the first region of the next page, if this member serves only timestamps.
    pub fn missing_regions(&self) -> Option<(Term, RegionId)> {
        self.serving().zip(self.next_region)
    }

    /// Takes the page that [`Self::missing_regions`] has asked for, read with a permit of its term.
    pub fn regions_loaded(&mut self, asked: (Term, RegionId), page: Page, now_ms: u64) {
        if self.missing_regions() == Some(asked)
            && let Phase::Serving { core, .. } = &mut self.phase
        {
            core.load_regions(page.records, now_ms);
            self.next_region = page.next_region;
        }
    }

    /// Warnings about flags of this process that the cluster's records override.
    pub fn ignored_flags(&self) -> Vec<String> {
        self.core().map_or_else(Vec::new, |core| core.ignored_flags(&self.config))
    }

    /// The read permit for the first page was refused: the next [`Self::observe`] tries again.
    pub fn not_loaded(&mut self, term: Term) {
        if matches!(self.phase, Phase::Loading { term: ours } if ours == term) {
            self.phase = Phase::Following;
        }
    }

    /// Takes the outcome of the commit in `term`. On `false` the client must not get its answer:
    /// whether the change was committed is unknown, and the state is dropped.
    pub fn committed(
        &mut self,
        term: Term,
        outcome: &Result<WriteResult, RegionError>,
        now_ms: u64,
    ) -> bool {
        if self.term() != Some(term) {
            return false;
        }
        let applied = matches!(outcome, Ok(WriteResult::Applied));
        self.phase = match std::mem::replace(&mut self.phase, Phase::Following) {
            Phase::Opening { term, mut core, change } if applied => {
                core.apply(change, now_ms);
                Phase::Serving { term, core, committing: None }
            }
            Phase::Serving { term, mut core, committing: Some(change) } if applied => {
                core.apply(change, now_ms);
                Phase::Serving { term, core, committing: None }
            }
            Phase::Opening { .. } | Phase::Serving { committing: Some(_), .. } => Phase::Following,
            // Nothing is being committed in this state: the outcome belongs to an earlier attempt
            // in the same term.
            other => {
                self.phase = other;
                return false;
            }
        };
        applied
    }

    /// The term in which this member serves at least timestamps, if it does.
    pub fn serving(&self) -> Option<Term> {
        match self.phase {
            Phase::Serving { term, .. } => Some(term),
            _ => None,
        }
    }

    /// The scheduler, while this member serves with all regions. The leadership is not confirmed,
    /// so the state may be stale.
    pub fn core(&self) -> Option<&Scheduler> {
        match &self.phase {
            Phase::Serving { core, .. } if self.next_region.is_none() => Some(core),
            _ => None,
        }
    }

    /// Runs a step that persists nothing: reads, heartbeats, ids and timestamps within their
    /// windows. The answer may be sent only after the leadership in the returned term was
    /// confirmed, later than this call.
    pub fn with_core<R>(
        &mut self,
        step: impl FnOnce(&mut Scheduler) -> R,
    ) -> Result<(Term, R), NotServing> {
        match &mut self.phase {
            Phase::Serving { term, core, .. } if self.next_region.is_none() => {
                Ok((*term, step(core)))
            }
            _ => Err(NotServing),
        }
    }

    /// Allocates timestamps, even while regions are missing, and returns the largest. The answer
    /// must be confirmed like that of [`Self::with_core`].
    pub fn timestamp(
        &mut self,
        count: u32,
        now_ms: u64,
    ) -> Result<(Term, Result<Timestamp, TimestampError>), NotServing> {
        let Phase::Serving { term, core, .. } = &mut self.phase else { return Err(NotServing) };
        Ok((*term, core.timestamp(count, now_ms)))
    }

    /// The breaks in history, of which clients learn with their timestamps.
    pub fn breaks(&self) -> Option<&HistoryBreaks> {
        let Phase::Serving { core, .. } = &self.phase else { return None };
        Some(core.breaks())
    }

    /// Whether the cluster has its first regions. It is false while this member does not serve.
    pub fn is_bootstrapped(&self) -> bool {
        matches!(&self.phase, Phase::Serving { core, .. } if core.is_bootstrapped())
    }

    /// Whether the cluster's version has a feature. It is false while this member does not serve.
    pub fn supports(&self, feature: Feature) -> bool {
        matches!(&self.phase, Phase::Serving { core, .. } if core.cluster_version().supports(feature))
    }

    /// Decides on a longer window of timestamps, even while regions are missing.
    pub fn extend_timestamps(&mut self, now_ms: u64) -> Result<Decision<()>, Refusal> {
        self.decide_unchecked(|core| Ok((core.extend_timestamps(now_ms)?, ())))
    }

    /// Decides on a change; its commit is the task of the returned decision.
    pub fn decide<R>(
        &mut self,
        decide: impl FnOnce(&mut Scheduler) -> Result<(Change, R), core::Error>,
    ) -> Result<Decision<R>, Refusal> {
        if self.core().is_some_and(Scheduler::awaits_stores) {
            return Err(Refusal::AwaitsStores);
        }
        self.decide_early(decide)
    }

    /// Like [`Self::decide`], even while the stores are awaited: for their reports and for periodic
    /// work, which hand out nothing.
    pub fn decide_early<R>(
        &mut self,
        decide: impl FnOnce(&mut Scheduler) -> Result<(Change, R), core::Error>,
    ) -> Result<Decision<R>, Refusal> {
        self.core().ok_or(NotServing)?;
        self.decide_unchecked(decide)
    }

    /// Decides whether or not regions are missing, and the stores are awaited.
    fn decide_unchecked<R>(
        &mut self,
        decide: impl FnOnce(&mut Scheduler) -> Result<(Change, R), core::Error>,
    ) -> Result<Decision<R>, Refusal> {
        let Phase::Serving { term, core, committing } = &mut self.phase else {
            return Err(NotServing.into());
        };
        if committing.is_some() {
            return Err(Refusal::Busy);
        }
        let term = *term;
        let (mut change, answer) = decide(core)?;
        core.date(&mut change);
        if change.is_empty() {
            return Ok(Decision { term, task: None, answer });
        }
        let request = journal::request(&change);
        *committing = Some(change);
        Ok(Decision { term, task: Some(Task::Commit { term, request }), answer })
    }

    /// The term of the current leadership, served or being taken up.
    fn term(&self) -> Option<Term> {
        match self.phase {
            Phase::Following => None,
            Phase::Loading { term } | Phase::Opening { term, .. } | Phase::Serving { term, .. } => {
                Some(term)
            }
        }
    }
}

#[cfg(test)]
mod tests;
