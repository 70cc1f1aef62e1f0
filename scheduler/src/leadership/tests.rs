//! The states of a leadership, over a journal in a map.

use bytes::Bytes;
use raftstore::command::RegionWrite;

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
                RegionWrite::Put { key, value, .. } => drop(self.0.insert(key, value)),
                RegionWrite::Delete { key, .. } => drop(self.0.remove(&key)),
                other => panic!("{other:?}"),
            }
        }
    }

    fn load(&self) -> Page {
        let records = self.0.iter().map(|(key, value)| Record::decode(key, value).unwrap());
        Page { records: records.collect(), next_region: None }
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
    let foreign = Page { records: vec![Record::Format(99)], next_region: None };
    assert!(matches!(leadership.loaded(Term(6), foreign, 1_000), Err(OpenError::Foreign(_))));
}

/// Makes a member lead in term 7, with all records but the regions from 5 on.
fn open_without_regions(member: &mut Leadership, journal: &mut Journal, now_ms: u64) {
    member.observe(Some(Term(7)));
    let page = Page { next_region: Some(RegionId::new(5)), ..journal.load() };
    let task = member.loaded(Term(7), page, now_ms).unwrap();
    let Some(Task::Commit { request, .. }) = task else { panic!("{task:?}") };
    journal.commit(request);
    assert!(member.committed(Term(7), &APPLIED, now_ms));
}

#[test]
fn only_timestamps_are_served_until_the_last_page_is_loaded() {
    let mut journal = Journal::default();
    let mut first = leadership();
    journal.serve(&mut first, 6, 1_000);
    let before = first.timestamp(1, 1_000).unwrap().1.unwrap();

    let mut second = leadership();
    open_without_regions(&mut second, &mut journal, 1_000);
    assert!(second.timestamp(1, 1_000).unwrap().1.unwrap() > before);
    assert_eq!(second.timestamp(1, 60_000).unwrap().1, Err(TimestampError::WindowUsedUp));
    assert!(second.extend_timestamps(60_000).unwrap().task.is_some());
    assert!(second.committed(Term(7), &APPLIED, 60_000));
    assert!(second.timestamp(1, 60_000).unwrap().1.is_ok());
    assert!(second.core().is_none());
    assert_eq!(second.with_core(|_| ()), Err(NotServing));
    assert_eq!(second.decide(alloc).unwrap_err(), NotServing.into());

    let asked = second.missing_regions().unwrap();
    second.regions_loaded((Term(6), asked.1), Page::default(), 60_000);
    assert_eq!(second.missing_regions(), Some(asked), "that page was read in another term");
    let region = journal::region(&[900_000.into()]);
    let last_page = Page { records: vec![Record::Region(region)], next_region: None };
    second.regions_loaded(asked, last_page, 60_000);
    assert_eq!(second.core().unwrap().region_count(), 1);
    assert!(second.decide(alloc).unwrap().answer > 900_000, "the ids of that page are skipped");
}

#[test]
fn a_long_load_takes_no_time_from_the_stores() {
    let mut journal = Journal::default();
    let store = proto::metapb::Store { id: 1, ..Default::default() };
    journal.serve(&mut leadership(), 6, 1_000);
    let mut change = Change::default();
    change.put(Record::Store(store));
    change.put(Record::ReportsTerm(6));
    journal.commit(journal::request(&change));

    let mut member = leadership();
    open_without_regions(&mut member, &mut journal, 1_000);
    assert_eq!(member.timestamp(1, 1_000).unwrap().1, Err(TimestampError::AwaitsStores));
    member.regions_loaded(member.missing_regions().unwrap(), Page::default(), 30_000);
    let _ = member.decide_early(|core| Ok((core.maintain(30_000)?, ()))).unwrap();
    member.committed(Term(7), &APPLIED, 30_000);
    let core = member.core().unwrap();
    assert!(core.awaits_stores());
    assert_eq!(core.list_stores(&Default::default(), 30_000).unwrap().stores[0].heard_ms_ago, 0);
}

#[test]
fn a_long_load_does_not_make_the_leader_trust_its_clock() {
    const DAY_MS: u64 = 86_400_000;
    let mut journal = Journal::default();
    journal.serve(&mut leadership(), 6, 1_000);
    let mut change = Change::default();
    change.put(Record::Store(proto::metapb::Store { id: 1, ..Default::default() }));
    change.put(Record::Plan(Default::default()));
    journal.commit(journal::request(&change));

    let reading = |monotonic_ms| Reading { wall_ms: DAY_MS + monotonic_ms, monotonic_ms };
    let mut member = leadership();
    let (now_ms, _) = member.read_clock(reading(0));
    open_without_regions(&mut member, &mut journal, now_ms);
    let (now_ms, event) = member.read_clock(reading(60_000));
    assert_eq!(event, None);
    member.regions_loaded(member.missing_regions().unwrap(), Page::default(), now_ms);
    assert_eq!(member.read_clock(reading(61_000)).1, None);
    assert!(matches!(member.read_clock(reading(65_000)).1, Some(clock::Event::GapClosed { .. })));
}
