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
//! A new leader gets a read permit in its term, reads every record, and commits new id and
//! timestamp windows. From then on its [`Scheduler`] is authoritative, because nobody else can
//! write in this term. If the outcome of a commit is unknown, the state is dropped and read back
//! from the log when this member leads again.
//!
//! # Invariants
//! 1. A [`Scheduler`] never outlives its term, and a change decided in one term is never applied in
//!    another.
//! 2. Nothing is served before the opening change is committed, so the windows of earlier leaders
//!    are skipped: no id or timestamp is handed out twice.
//! 3. At most one change is between decision and commit, so every decision sees all earlier ones.
//! 4. After a start of all members the records may be an older copy: until the stores have reported
//!    their checkpoints, only [`Leadership::decide_early`] changes them.
//!
//! This module does no IO: the caller reports the role, executes each [`Task`] and reports the
//! outcome. After it took an answer from the scheduler and before it sends it
//! ([`Leadership::with_core`]), the caller must confirm the leadership: by a lease of the term, or
//! by a read permit in it.
//!
//! The crate's `tests/` and the simulator run it over real stores.

use raft::Term;
use raftstore::RegionError;
use raftstore::command::{Request, WriteResult};

use crate::clock::{self, Delays, FilteredClock, Reading};
use crate::core::{self, Change, Config, OpenError, Record, Scheduler};
use crate::journal;

/// What the caller has to do next.
#[derive(Clone, Debug, PartialEq)]
pub enum Task {
    /// Get a read permit in this term, read all records, and call [`Leadership::loaded`], or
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
    clock: FilteredClock,
    /// The last known time of a leader, which may have been this member.
    leader_time_ms: u64,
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
            clock,
            leader_time_ms: 0,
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
        let expected_ms = self.clock.time_ms(reading);
        let event = self.clock.observe(reading, || core.store_times_ms());
        let now_ms = self.clock.time_ms(reading);
        core.note_time_jump(now_ms.wrapping_sub(expected_ms).cast_signed());
        core.set_time_gap(self.clock.gap_ms());
        if self.knows_cluster_time() {
            self.leader_time_ms = now_ms;
        }
        (now_ms, event)
    }

    /// The time at the last reading, if this member leads and trusts it. The others must be told.
    pub fn cluster_time_ms(&self) -> Option<u64> {
        self.knows_cluster_time().then_some(self.leader_time_ms)
    }

    /// Takes the [`Self::cluster_time_ms`] of another member.
    pub fn observe_cluster_time(&mut self, time_ms: u64) {
        if self.serving().is_none() && (1..=core::TIME_MS_MAX).contains(&time_ms) {
            self.leader_time_ms = time_ms;
        }
    }

    fn knows_cluster_time(&self) -> bool {
        self.core().is_some_and(Scheduler::has_confirmed_records) && self.clock.gap_ms() == 0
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

    /// Takes the records, read with a read permit of `term`.
    ///
    /// # Errors
    /// If the records are unusable. This is final: every member would fail.
    pub fn loaded(
        &mut self,
        term: Term,
        mut records: Vec<Record>,
        mut now_ms: u64,
    ) -> Result<Option<Task>, OpenError> {
        if !matches!(self.phase, Phase::Loading { term: ours } if ours == term) {
            return Ok(None);
        }
        for record in &mut records {
            if let Record::TimestampWindow(end_ms) = record {
                // The window of an idle leader stays behind its time.
                *end_ms = self.leader_time_ms.max(*end_ms);
                if self.clock.begin_term(*end_ms) {
                    now_ms = *end_ms;
                }
            }
        }
        let opened = Scheduler::open(self.config.clone(), records, self.fresh_cluster_id, now_ms);
        let (mut core, mut change) = opened?;
        core.begin_term(term.0, self.first_term.get_or_insert(term).0, &mut change);
        assert!(!change.is_empty(), "a new leader opens windows of its own");
        let request = journal::request(&change);
        self.phase = Phase::Opening { term, core: Box::new(core), change };
        Ok(Some(Task::Commit { term, request }))
    }

    /// Warnings about flags of this process that the cluster's records override.
    pub fn ignored_flags(&self) -> Vec<String> {
        self.core().map_or_else(Vec::new, |core| core.ignored_flags(&self.config))
    }

    /// The read permit for `term` was refused: the next [`Self::observe`] tries again.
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

    /// The term in which this member serves, if it does.
    pub fn serving(&self) -> Option<Term> {
        match self.phase {
            Phase::Serving { term, .. } => Some(term),
            _ => None,
        }
    }

    /// The scheduler, while this member serves; the leadership is not confirmed, so the state may
    /// be stale.
    pub fn core(&self) -> Option<&Scheduler> {
        match &self.phase {
            Phase::Serving { core, .. } => Some(core),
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
            Phase::Serving { term, core, .. } => Ok((*term, step(core))),
            _ => Err(NotServing),
        }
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

    /// Like [`Self::decide`], also while the stores are awaited: for their reports and for periodic
    /// work, which hand out nothing.
    pub fn decide_early<R>(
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
mod tests {
    use bytes::Bytes;
    use raftstore::command::Mutation;

    use super::*;

    const APPLIED: Result<WriteResult, RegionError> = Ok(WriteResult::Applied);

    fn leadership() -> Leadership {
        Leadership::new(Config::default(), 7)
    }

    /// The committed records, as an engine would hold them.
    #[derive(Default)]
    struct Journal(std::collections::BTreeMap<Bytes, Bytes>);

    impl Journal {
        fn commit(&mut self, request: Request) {
            let Request::Mutate { mutations, .. } = request else { panic!("{request:?}") };
            for mutation in mutations {
                match mutation {
                    Mutation::Put { key, value, .. } => drop(self.0.insert(key, value)),
                    Mutation::Delete { key, .. } => drop(self.0.remove(&key)),
                    other => panic!("{other:?}"),
                }
            }
        }

        fn load(&self) -> Vec<Record> {
            self.0.iter().map(|(key, value)| Record::decode(key, value).unwrap()).collect()
        }

        /// Brings a member from follower to serving leader.
        fn serve(&mut self, leadership: &mut Leadership, term: u64, now_ms: u64) {
            let term = Term(term);
            assert_eq!(leadership.observe(Some(term)), Some(Task::Load { term }));
            let task = leadership.loaded(term, self.load(), now_ms).unwrap();
            assert_eq!(leadership.serving(), None, "the windows are not open yet");
            let Some(Task::Commit { request, .. }) = task else { panic!("{task:?}") };
            self.commit(request);
            assert!(leadership.committed(term, &APPLIED, now_ms));
            assert_eq!(leadership.serving(), Some(term));
        }
    }

    /// Decides on a change that is never empty.
    fn alloc(core: &mut Scheduler) -> Result<(Change, u64), core::Error> {
        let (change, ids) = core.alloc_ids(2 * core::ID_WINDOW);
        Ok((change, ids.start))
    }

    #[test]
    fn only_a_member_that_has_not_seen_a_current_leader_waits_for_the_stores() {
        let mut journal = Journal::default();
        let mut first = leadership();
        journal.serve(&mut first, 6, 1000);
        let report = proto::flotillapb::CheckpointReport { store_id: 1, ..Default::default() };
        let decision = first.decide(|core| core.merge_checkpoint(report, 1000)).unwrap();
        let Some(Task::Commit { request, .. }) = decision.task else { panic!() };
        journal.commit(request);
        // Two failovers, a start of all members, and a failover from the leader that still waits.
        for (followed, term, waits) in
            [(Some(6), 7, false), (Some(7), 8, false), (None, 9, true), (Some(9), 10, true)]
        {
            let mut member = leadership();
            if let Some(followed) = followed {
                member.observe_leader(Term(followed));
            }
            journal.serve(&mut member, term, 1000);
            assert_eq!(
                member.decide(alloc).err(),
                waits.then_some(Refusal::AwaitsStores),
                "{term}"
            );
        }
    }

    #[test]
    fn the_next_leader_skips_the_windows_of_the_last_one() {
        let mut first = leadership();
        let mut second = leadership();
        let mut journal = Journal::default();
        journal.serve(&mut first, 6, 1_000_000);
        let (_, before) = first.with_core(|core| core.timestamp(5, 1_000_001).unwrap()).unwrap();
        let (_, ids) = first.with_core(|core| core.try_alloc_ids(1).unwrap()).unwrap();
        // The second leader's clock is an hour behind.
        journal.serve(&mut second, 7, 10);
        let (_, after) = second.with_core(|core| core.timestamp(1, 10)).unwrap();
        let after = after.unwrap();
        assert!(after > before, "{after:?} after {before:?}");
        let (_, more) = second.with_core(|core| core.try_alloc_ids(1).unwrap()).unwrap();
        assert!(more.start >= ids.end + core::ID_WINDOW - 1, "the rest of the window is skipped");
        assert_eq!(second.core().unwrap().cluster_id(), first.core().unwrap().cluster_id());
    }

    #[test]
    fn a_change_of_term_drops_the_state() {
        let mut journal = Journal::default();
        let mut leadership = leadership();
        journal.serve(&mut leadership, 6, 1_000);
        assert_eq!(leadership.observe(Some(Term(6))), None, "still the same");
        assert!(leadership.core().is_some());
        assert_eq!(leadership.observe(None), None);
        assert!(leadership.core().is_none());
        assert_eq!(leadership.with_core(|_| ()), Err(NotServing));
        journal.serve(&mut leadership, 8, 1_000);
        assert_eq!(leadership.observe(Some(Term(9))), Some(Task::Load { term: Term(9) }));
        assert!(leadership.core().is_none(), "a core never outlives its term");
    }

    #[test]
    fn one_change_at_a_time_and_its_answer_after_the_commit() {
        let mut journal = Journal::default();
        let mut leadership = leadership();
        journal.serve(&mut leadership, 6, 1_000);
        let Decision { term, task, .. } = leadership.decide(alloc).unwrap();
        assert_eq!(leadership.decide(alloc).unwrap_err(), Refusal::Busy);
        assert!(
            leadership.with_core(|core| core.timestamp(1, 1_000)).is_ok(),
            "readers are not held up"
        );
        let Some(Task::Commit { request, .. }) = task else { panic!("{task:?}") };
        journal.commit(request);
        assert!(leadership.committed(term, &APPLIED, 1_000));
        assert!(leadership.decide(alloc).is_ok());
        let nothing = |_: &mut Scheduler| Ok((Change::default(), ()));
        assert_eq!(leadership.decide(nothing).unwrap_err(), Refusal::Busy);
    }

    #[test]
    fn a_decision_that_changes_nothing_needs_no_commit_and_a_refusal_changes_nothing() {
        let mut journal = Journal::default();
        let mut leadership = leadership();
        journal.serve(&mut leadership, 6, 1_000);
        let refused =
            leadership.decide(|core| core.put_store(Default::default(), 1_000).map(|c| (c, ())));
        assert!(matches!(refused, Err(Refusal::Core(_))), "{refused:?}");
        let nothing = leadership.decide(|_| Ok((Change::default(), 1))).unwrap();
        assert_eq!((nothing.task, nothing.answer, nothing.term), (None, 1, Term(6)));
    }

    #[test]
    fn after_a_failed_commit_the_state_is_read_back() {
        let failures = [
            Err(RegionError::StaleCommand),
            Err(RegionError::NotLeader { region: journal::REGION, leader: None }),
            Ok(WriteResult::Refused { reason: "too large".to_owned() }),
        ];
        for failure in failures {
            let mut journal = Journal::default();
            let mut leadership = leadership();
            journal.serve(&mut leadership, 6, 1_000);
            let Decision { term, .. } = leadership.decide(alloc).unwrap();
            assert!(!leadership.committed(term, &failure, 1_000), "{failure:?}");
            assert!(leadership.core().is_none());
            // The member may still be leader in the same term.
            journal.serve(&mut leadership, 6, 1_000);
        }
    }

    #[test]
    fn reports_of_an_earlier_leadership_are_ignored() {
        let mut journal = Journal::default();
        let mut leadership = leadership();
        journal.serve(&mut leadership, 6, 1_000);
        let Decision { term: old, .. } = leadership.decide(alloc).unwrap();
        assert_eq!(leadership.observe(Some(Term(8))), Some(Task::Load { term: Term(8) }));
        assert!(!leadership.committed(old, &APPLIED, 1_000), "the asker's core is gone");
        assert_eq!(leadership.loaded(old, journal.load(), 1_000), Ok(None));
        leadership.not_loaded(old);
        assert_eq!(leadership.observe(Some(Term(8))), None, "still loading");
        assert!(!leadership.committed(Term(8), &APPLIED, 1_000), "nothing was being committed");
        let task = leadership.loaded(Term(8), journal.load(), 1_000).unwrap();
        assert!(matches!(task, Some(Task::Commit { term: Term(8), .. })));
        assert_eq!(leadership.loaded(Term(8), journal.load(), 1_000), Ok(None), "loaded once");
    }

    #[test]
    fn a_refused_load_is_tried_again() {
        let mut leadership = leadership();
        assert_eq!(leadership.observe(Some(Term(6))), Some(Task::Load { term: Term(6) }));
        assert_eq!(leadership.observe(Some(Term(6))), None);
        leadership.not_loaded(Term(6));
        assert_eq!(leadership.observe(Some(Term(6))), Some(Task::Load { term: Term(6) }));
    }

    #[test]
    fn records_of_another_kind_are_final() {
        let mut leadership = leadership();
        leadership.observe(Some(Term(6)));
        let foreign = vec![Record::Format(99)];
        assert!(matches!(leadership.loaded(Term(6), foreign, 1_000), Err(OpenError::Foreign(_))));
    }
}
