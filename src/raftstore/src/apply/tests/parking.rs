//! Entries whose data are not in memory.

use super::*;

fn write(mutation: RegionWrite) -> Bytes {
    Command::Write { epoch: EPOCH, requests: vec![mutate(vec![mutation])] }.encode()
}

impl Fixture {
    fn uncached() -> Fixture {
        let fixture = Fixture::new();
        fixture.engine.miss_cache_every(1);
        fixture
    }

    fn commit(&mut self, mutations: Vec<RegionWrite>) -> ApplyOutput {
        let entries = mutations.into_iter().map(|mutation| self.entry(write(mutation))).collect();
        self.handle(entries, Vec::new())
    }

    fn unpark(&mut self) -> ApplyOutput {
        self.applier.handle(vec![ApplyTask::Unpark { region: REGION.into() }]).expect("apply")
    }
}

#[test]
fn a_parked_region_keeps_its_order_and_delays_no_other() {
    let mut fixture = Fixture::uncached();
    fixture.open(region(9, "y", ""));
    let output = fixture.commit(vec![put("c", "0"), append("k", "1"), append("l", "2")]);
    assert_eq!(output.prefetches[0].parts(32).count(), 2, "both keys are read side by side");
    assert!(fixture.commit(vec![put("k", "3")]).prefetches.is_empty());

    let index = LogIndex(START + 1);
    let entry = Entry { index, term: Term(6), data: write(put("z", "4")), ..Entry::default() };
    let other = ApplyTask::Committed { region: 9.into(), entries: vec![entry], proposals: vec![] };
    fixture.applier.handle(vec![other]).expect("apply");
    let values = |at: &Fixture| ["c", "k", "l", "z"].map(|key| at.get(key).unwrap_or_default());
    assert_eq!(values(&fixture), ["0", "", "", "4"]);

    fixture.engine.miss_cache_every(0);
    assert_eq!(fixture.unpark().results[0].applied_index, LogIndex(START + 4));
    assert_eq!(values(&fixture), ["0", "3", "2", "4"]);
}

#[test]
fn an_entry_whose_data_do_not_stay_in_the_cache_is_applied_at_its_third_miss() {
    let mut fixture = Fixture::uncached();
    let outputs = [fixture.commit(vec![append("k", "1")]), fixture.unpark(), fixture.unpark()];
    let counts = outputs.map(|output| (output.prefetches.len(), output.disk_waits));
    assert_eq!(counts, [(1, 0), (1, 0), (0, 1)]);
    assert_eq!(fixture.get("k").as_deref(), Some("1"));
}

#[test]
fn a_parked_write_is_answered_before_its_region_is_destroyed() {
    let mut fixture = Fixture::uncached();
    let entry = fixture.entry(write(append("k", "1")));
    let proposal = Proposal { index: entry.index, term: entry.term, replies: vec![reply().0] };
    assert!(fixture.handle(vec![entry], vec![proposal]).replies.is_empty());

    let region = region(REGION, "b", "y");
    let destroy = ApplyTask::Destroy { peer: region.peers[0], region, removed_at: None };
    let output = fixture.applier.handle(vec![destroy]).expect("apply");
    assert_eq!(output.replies[0].1, Ok(WriteResult::Appended { value_bytes: 1 }));
    assert!(fixture.unpark().results.is_empty());
    assert_eq!(fixture.get("k"), None);
}
