//! The summary of a region, as its entries are applied.

use super::*;
use crate::summary::{Garbage, GarbageKind, ScanMark, ScanResult, Summary, UNKNOWN_COMMIT};

impl Fixture {
    fn summary(&self) -> Summary {
        Summary::read(&*self.engine.snapshot(), REGION.into()).expect("read").expect("stored").1
    }

    fn mark(&mut self, scan_id: u64, result: Option<ScanResult>) {
        let nothing = Command::Write { epoch: EPOCH, requests: vec![mutate(Vec::new())] };
        let context = ScanMark { kind: GarbageKind::Expiries, scan_id, result }.encode();
        let entry = Entry { context, ..self.entry(nothing.encode()) };
        self.handle(vec![entry], Vec::new());
    }

    fn put_expiring(&mut self, unix_ms: u64) {
        let expires_at = UnixMs(unix_ms);
        self.one(mutate(vec![RegionWrite::PutExpiring {
            cf: RawCf::Default,
            key: "k".into(),
            value: "v".into(),
            expires_at,
        }]));
    }
}

fn nothing_left() -> Option<ScanResult> {
    Some(ScanResult { left: Garbage::default(), newest_commit: 0 })
}

#[test]
fn a_region_without_a_summary_counts_as_changed_until_it_is_scanned() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.summary().newest_commit, UNKNOWN_COMMIT);
    assert_eq!(fixture.summary().last_raw_change, LogIndex(START));
    assert_eq!(fixture.summary().expiries.earliest(), Some(0));
    fixture.mark(1, None);
    fixture.mark(1, nothing_left());
    assert_eq!(fixture.summary().expiries.earliest(), None);
    assert_eq!(fixture.summary().versions.earliest(), Some(0), "that needs a scan of its own");
    let before = fixture.summary();
    assert_eq!(fixture.crash(usize::MAX).summary(), before);
}

#[test]
fn a_scan_keeps_what_was_written_since_it_began() {
    let mut fixture = Fixture::new();
    fixture.put_expiring(10);
    fixture.mark(1, None);
    fixture.put_expiring(20);
    fixture.mark(1, nothing_left());
    assert_eq!(fixture.summary().expiries.earliest(), Some(20));
    assert_eq!(fixture.summary().last_raw_change, LogIndex(START + 3));
}

#[test]
fn the_result_of_a_scan_whose_beginning_is_unknown_is_ignored() {
    let mut fixture = Fixture::new();
    fixture.mark(1, None);
    let mut fixture = fixture.crash(usize::MAX);
    fixture.mark(1, nothing_left());
    assert_eq!(fixture.summary().expiries.earliest(), Some(0));
    fixture.mark(2, None);
    fixture.mark(1, nothing_left());
    assert_eq!(fixture.summary().expiries.earliest(), Some(0));
}
