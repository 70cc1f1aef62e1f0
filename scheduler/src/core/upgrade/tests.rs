//! Upgrades of a cluster with one scheduler and three stores.

use proto::cluster_version::VersionReport;
use proto::flotillapb::history_request::GatewayReport;
use proto::flotillapb::{HistoryRequest, SchedulerMember};
use proto::metapb;

use super::*;
use crate::core::test_leader::{HOUR_MS, Leader, NOW, Records};
use crate::core::{Config, Key, OpenError};

const DAY_MS: u64 = 24 * HOUR_MS;
const OLD: VersionReport =
    VersionReport { version: PREVIOUS_RELEASE, directory: Some(PREVIOUS_RELEASE) };
const NEW: VersionReport = VersionReport { version: Version::CURRENT, ..OLD };
const RECORDED: VersionReport = VersionReport { directory: Some(Version::CURRENT), ..NEW };

fn store(id: u64, version: Version) -> metapb::Store {
    let address = format!("s{id}:1");
    metapb::Store { id, address, version: version.to_string(), ..Default::default() }
}

impl Leader {
    pub(in crate::core) fn of_current_version() -> Leader {
        Leader::founded_by([NEW; 3])
    }

    fn founded_by(stores: [VersionReport; 3]) -> Leader {
        let mut leader = Leader::start(&Records::new(), 1, NOW);
        leader.decide(|core, _| Ok(core.alloc_ids(9)));
        for (id, VersionReport { version, .. }) in (1..).zip(stores) {
            leader.decide(|core, now_ms| Ok((core.put_store(store(id, version), now_ms)?, ())));
        }
        leader
    }

    /// After `ms`, the scheduler and the first stores report, in this order.
    fn hear(&mut self, ms: u64, reports: &[VersionReport]) -> Stage {
        self.now_ms += ms;
        let member = SchedulerMember { id: 1, name: "a".into(), ..Default::default() };
        self.core.note_schedulers(vec![member]);
        self.core.note_version(ServerId::Scheduler(1), reports[0], self.now_ms);
        for (id, report) in (1..).zip(&reports[1..]) {
            self.core.note_version(ServerId::Store(id.into()), *report, self.now_ms);
        }
        self.pass(0);
        self.core.upgrade_status(self.now_ms).stage()
    }

    fn hear_gateway(&mut self, report: VersionReport) {
        let gateway =
            GatewayReport { prefix: "e/".into(), address: "g:1".into(), ..Default::default() };
        let request = HistoryRequest { gateway: Some(gateway), ..Default::default() };
        self.decide(|core, now_ms| core.history(&request, now_ms));
        self.core.note_version(ServerId::Gateway("g:1".into()), report, self.now_ms);
    }

    fn finish(&mut self) {
        self.decide(|core, now_ms| Ok((core.finish_upgrade(now_ms)?, ())));
    }

    fn refusal(&self) -> String {
        self.core.finish_upgrade(self.now_ms).unwrap_err().to_string()
    }

    /// The leader of the next term, which starts from `records` and gets the stores' checkpoints.
    fn next_leader(&self, version: Version, records: &Records) -> Leader {
        let config = Config { version, ..Config::default() };
        let mut next =
            Leader::start_with(config, records, self.core.reports.term() + 1, self.now_ms);
        for id in 1..=3 {
            next.merge(&self.report(id));
        }
        next
    }
}

#[test]
fn a_new_cluster_has_the_newest_version_unless_a_first_store_is_old() {
    let version = |stores| Leader::founded_by(stores).core.cluster_version();
    assert_eq!(version([NEW; 3]), ClusterVersion::at(Version::CURRENT));
    assert_eq!(version([NEW, NEW, OLD]), ClusterVersion::at(PREVIOUS_RELEASE));
    assert_eq!(version([OLD, NEW, NEW]), ClusterVersion::at(PREVIOUS_RELEASE));
}

#[test]
fn premature_commands_name_the_old_and_the_silent_servers() {
    let mut leader = Leader::with_stores();
    leader.hear_gateway(OLD);
    assert_eq!(leader.hear(0, &[NEW, NEW, OLD]), Stage::Mixed);

    let names = "store 2 at s2:1 runs 0.2.0, store 3 at s3:1 does not report, \
                 the gateway at g:1 runs 0.2.0";
    assert!(leader.refusal().contains(names), "{}", leader.refusal());
    let premature = leader.core.require(Feature::HiddenPrimaries, NOW).unwrap_err();
    assert!(premature.to_string().ends_with(names), "{premature}");
}

#[test]
fn a_paused_gateway_prevents_the_finish() {
    let mut leader = Leader::with_stores();
    leader.hear_gateway(OLD);
    for _ in 0..10 {
        assert_eq!(leader.hear(1000, &[NEW; 4]), Stage::Mixed);
    }
    assert_eq!(leader.core.registrations.gateways[0].silent, ["g:1"]);
    assert!(leader.refusal().contains("the gateway at g:1 does not report"));
}

#[test]
fn a_new_gateway_does_not_hide_an_old_one_with_the_same_address() {
    let mut leader = Leader::with_stores();
    leader.hear_gateway(OLD);
    for _ in 0..5 {
        leader.hear_gateway(NEW);
        assert_eq!(leader.hear(1000, &[NEW; 4]), Stage::Mixed);
    }
    leader.hear_gateway(NEW);
    assert_eq!(leader.hear(0, &[NEW; 4]), Stage::Unfinished);
}

#[test]
fn a_store_that_goes_back_at_the_last_moment_keeps_the_gate_closed() {
    let mut leader = Leader::founded_by([OLD; 3]);
    assert_eq!(leader.hear(0, &[NEW; 4]), Stage::Unfinished);
    assert_eq!(leader.core.cluster_version().due_in_directory(NEW), None);
    leader.finish();
    assert_eq!(leader.core.cluster_version().due_in_directory(NEW), Some(Version::CURRENT));
    let refusal = leader.core.put_store(store(3, PREVIOUS_RELEASE), NOW).unwrap_err();
    assert!(refusal.to_string().starts_with("store 3 of version 0.2.0 is too old"), "{refusal}");
    for last in [NEW, OLD, NEW] {
        assert_eq!(leader.hear(100, &[RECORDED, RECORDED, RECORDED, last]), Stage::Finishing);
        assert_eq!(leader.core.cluster_version().active, PREVIOUS_RELEASE);
    }
    assert_eq!(leader.hear(100, &[RECORDED; 4]), Stage::Finished);
    leader.set_gc_life(5000);
    leader.pass(100);
    assert_eq!(leader.core.cluster_version(), ClusterVersion::at(Version::CURRENT));

    let old = Config { version: PREVIOUS_RELEASE, ..Config::default() };
    let opened = Scheduler::open(old, leader.records.into_values().collect(), 1, NOW);
    assert!(matches!(opened, Err(OpenError::Foreign(_))));
}

#[test]
fn the_week_begins_when_the_last_old_server_has_gone_and_outlasts_leaders() {
    let mut leader = Leader::with_stores();
    leader.hear(0, &[NEW; 4]);
    assert_eq!(leader.hear(6 * DAY_MS, &[NEW, NEW, NEW, OLD]), Stage::Mixed);
    leader.hear(DAY_MS, &[NEW; 4]);
    for _ in 0..6 {
        leader = leader.next_leader(Version::CURRENT, &leader.records);
        leader.hear(0, &[NEW]);
        assert_eq!(leader.hear(DAY_MS, &[NEW; 4]), Stage::Unfinished);
    }
    (0..5).for_each(|_| leader.pass(1000));
    assert_eq!(leader.hear(DAY_MS, &[NEW; 3]), Stage::Mixed, "a store is silent");
    assert_eq!(leader.hear(0, &[NEW; 4]), Stage::Finishing);
}

#[test]
fn the_week_begins_anew_after_an_old_leader() {
    let mut leader = Leader::with_stores();
    leader.hear(0, &[NEW; 4]);
    leader = leader.next_leader(PREVIOUS_RELEASE, &leader.records);
    leader.pass(30 * DAY_MS);
    leader = leader.next_leader(Version::CURRENT, &leader.records);
    assert_eq!(leader.hear(0, &[NEW; 4]), Stage::Unfinished);
    assert_eq!(leader.core.finish_at_ms(), Some(leader.now_ms + 7 * DAY_MS));
}

#[test]
fn the_week_of_an_unfinished_upgrade_to_the_previous_release_does_not_count() {
    let mut leader = Leader::with_stores();
    let older = ClusterVersion::at(Version::new([0, 1, 5]));
    let countdown = Countdown { since_ms: NOW, term: leader.core.reports.term() };
    leader.decide(|core, _| {
        let mut change = Change::default();
        change.put(core.version_record(older, Some(countdown)));
        Ok((change, ()))
    });
    leader = leader.next_leader(Version::CURRENT, &leader.records);
    assert_eq!(leader.hear(8 * DAY_MS, &[NEW; 4]), Stage::Unfinished);
    assert_eq!(leader.core.finish_at_ms(), Some(leader.now_ms + 7 * DAY_MS));
}

#[test]
fn the_week_does_not_include_the_time_for_which_the_cluster_was_off() {
    let mut leader = Leader::with_stores();
    leader.core.set_time_gap(30 * DAY_MS);
    leader.hear(0, &[NEW; 4]);
    leader.core.set_time_gap(0);
    assert_eq!(leader.hear(30 * DAY_MS, &[NEW; 4]), Stage::Unfinished);
}

#[test]
fn the_countdown_can_be_switched_off() {
    let mut leader = Leader::with_stores();
    leader.core.settings.upgrade_finish_after_ms = 0;
    leader.hear(0, &[NEW; 4]);
    assert_eq!(leader.hear(100 * DAY_MS, &[NEW; 4]), Stage::Unfinished);
}

#[test]
fn an_older_copy_of_the_records_gets_the_version_from_the_stores() {
    let mut leader = Leader::with_stores();
    leader.hear(0, &[NEW; 4]);
    let copy = leader.records.clone();
    leader.finish();
    leader.hear(100, &[RECORDED; 4]);
    let restored = leader.next_leader(Version::CURRENT, &copy);
    assert_eq!(restored.core.cluster_version(), ClusterVersion::at(Version::CURRENT));
}

#[test]
fn a_finish_whose_record_is_lost_goes_on() {
    let mut leader = Leader::with_stores();
    assert_eq!(leader.hear(0, &[NEW, RECORDED, NEW, NEW]), Stage::Finishing);
}

#[test]
fn an_older_cluster_reaches_the_previous_release_once_all_its_servers_are_new() {
    let mut leader = Leader::with_stores();
    leader.records.insert(Key::Format, Record::Format(1));
    leader = leader.next_leader(Version::CURRENT, &leader.records);
    let new = VersionReport { directory: None, ..NEW };
    for reports in [&[new; 3][..], &[new, new, new, VersionReport { directory: None, ..OLD }]] {
        leader.hear(100, reports);
        assert!(leader.core.cluster_version().required < PREVIOUS_RELEASE);
        assert_eq!(leader.records[&Key::Format], Record::Format(1));
    }
    assert_eq!(leader.hear(100, &[new; 4]), Stage::Unfinished);
    assert_eq!(leader.core.cluster_version(), ClusterVersion::at(PREVIOUS_RELEASE));
    leader.pass(100);
    assert_eq!(leader.records[&Key::Format], Record::Format(FORMAT));
}

#[test]
fn a_store_before_the_previous_release_is_refused() {
    let mut leader = Leader::with_stores();
    let refusal = leader.core.put_store(store(1, Version::new([0, 1, 5])), NOW).unwrap_err();
    assert!(refusal.to_string().ends_with("needs Flotilla 0.2.0 or later"), "{refusal}");
}
