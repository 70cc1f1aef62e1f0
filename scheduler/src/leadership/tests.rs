//! Every way a leadership begins and ends, against a list of committed requests.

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
        assert_eq!(member.decide(alloc).err(), waits.then_some(Refusal::AwaitsStores), "{term}");
    }
}

#[test]
fn the_next_leader_skips_the_windows_of_the_last_one() {
    let (mut first, mut second) = (leadership(), leadership());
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
