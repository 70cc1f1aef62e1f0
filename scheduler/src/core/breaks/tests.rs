//! Tests of the records of breaks and registrations.

use proto::barriers::{MARK_TIMESTAMP, READER_PREFIX};
use proto::flotillapb::balance_request::Action;
use proto::flotillapb::change_store_request::{Change as StoreChange, Restore};
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::history_request::{BackupReport, GatewayReport, OpenBreak};
use proto::flotillapb::{
    BackupRegistration, BalanceRequest, CheckpointReport, HistoryBreak, HistoryRequest,
    InventoryResponse,
};
use proto::limits::LOGICAL_BITS;

use super::gateways::{PREFIXES_MAX, RUNNING_MS};
use super::merge::{CLOSED_MAX, EXACT};
use super::operations::OPEN_MAX;
use super::restrict_history;
use crate::core::test_leader::{HOUR_MS, Leader, NOW, Records};
use crate::core::{Error, Key, plan_recovery};

fn operation(cause: Cause, name: &str, start: &str, end: &str) -> OpenBreak {
    OpenBreak {
        name: name.to_owned(),
        cause: cause.into(),
        start_key: start.to_owned().into(),
        end_key: end.to_owned().into(),
        ..OpenBreak::default()
    }
}

fn running(prefix: &'static str) -> HistoryRequest {
    let report =
        GatewayReport { prefix: prefix.into(), address: "g:1".into(), ..Default::default() };
    HistoryRequest { gateway: Some(report), ..Default::default() }
}

impl Leader {
    fn ask(&mut self, request: &HistoryRequest) -> Result<(), Error> {
        let decided = self.core.history(request, self.now_ms)?;
        self.decide(|_, _| Ok(decided));
        Ok(())
    }

    fn open(&mut self, asked: &OpenBreak) -> Result<(), Error> {
        self.ask(&HistoryRequest { open: Some(asked.clone()), ..Default::default() })
    }

    fn close(&mut self, asked: &OpenBreak) {
        self.ask(&HistoryRequest { close: Some(asked.clone()), ..Default::default() }).unwrap();
    }

    /// A registration as of now.
    fn backup(&mut self, id: u64) -> BackupRegistration {
        let now = self.timestamp().unwrap();
        BackupRegistration {
            id,
            location: "/backups".into(),
            restorable: now,
            read: now,
            reported: now,
            ..Default::default()
        }
    }

    fn report_backup(&mut self, backup: &BackupRegistration, continues: u64) {
        let report = BackupReport { backup: Some(backup.clone()), continues, held: backup.read };
        self.ask(&HistoryRequest { backup: Some(report), ..Default::default() }).unwrap();
    }

    /// Sets a mark. The time to live 0 removes any barrier.
    fn barrier(&mut self, name: &str, ttl_seconds: i64) {
        self.decide(|core, now_ms| {
            core.set_barrier(name.as_bytes(), MARK_TIMESTAMP, ttl_seconds, now_ms)
        });
    }

    fn barrier_names(&self) -> Vec<String> {
        self.core.barriers(self.now_ms).barriers.into_iter().map(|one| one.name).collect()
    }

    fn causes_after(&self, position: u64, start: &str, end: &str) -> Vec<Cause> {
        let breaks = self.core.breaks().after(position, start.as_bytes(), end.as_bytes());
        breaks.map(HistoryBreak::cause).collect()
    }

    fn is_present_valid(&mut self) -> bool {
        let now = self.timestamp().unwrap();
        self.causes_after(now, "", "").is_empty()
    }

    /// The next leader, whose clock is an hour behind.
    fn successor(&self) -> Leader {
        let mut next = Leader::start(&self.records, 2, self.now_ms - HOUR_MS);
        (1..=3).for_each(|id| assert!(!next.merge(&self.report(id))));
        next
    }
}

#[test]
fn a_break_ends_between_earlier_and_later_timestamps_even_under_another_leader() {
    let mut first = Leader::with_stores();
    let recovery = operation(Cause::Recovery, "r", "a", "b");
    let before = first.timestamp().unwrap();
    first.open(&recovery).unwrap();
    let within = first.timestamp().unwrap();
    let mut second = first.successor();
    second.open(&recovery).unwrap();
    assert_eq!(second.core.breaks(), first.core.breaks());
    second.close(&recovery);
    let after = second.timestamp().unwrap();
    let [only] = &second.core.breaks().breaks[..] else { panic!("there is one break") };
    assert!([before, only.begin, within, only.end, after].is_sorted_by(|one, next| one < next));
}

#[test]
fn a_break_expires_unless_it_is_renewed_and_a_late_close_records_it_anew() {
    let mut leader = Leader::with_stores();
    let destroy = OpenBreak { ttl_seconds: 2, ..operation(Cause::DestroyedRange, "d", "a", "b") };
    for _ in 0..3 {
        leader.open(&destroy).unwrap();
        leader.pass(1500);
        assert!(!leader.is_present_valid());
    }
    leader.pass(1000);
    assert!(leader.is_present_valid());
    let position = leader.timestamp().unwrap();
    leader.close(&destroy);
    assert_eq!(leader.causes_after(position, "", ""), [Cause::DestroyedRange]);
}

#[test]
fn a_range_has_one_restore_until_its_last_mark_is_removed() {
    let mut leader = Leader::with_stores();
    let first = operation(Cause::Restore, "restore/1-1/0", "a", "m");
    leader.open(&first).unwrap();
    leader.barrier("restore/1-1/50", 60);
    leader.barrier("restore/1-1/0", 0);
    leader.open(&first).unwrap();
    assert_eq!(leader.barrier_names(), ["restore/1-1/50"]);
    let second = operation(Cause::Restore, "restore/1-2/0", "k", "");
    let refusal = leader.open(&second).unwrap_err().to_string();
    assert!(refusal.contains("`gc barriers rm restore/1-1/50`"), "{refusal}");
    leader.open(&operation(Cause::Import, "import/1", "m", "n")).unwrap();
    leader.barrier("restore/1-1/50", 0);
    assert!(leader.open(&second).unwrap_err().to_string().contains("`gc barriers rm import/1`"));
    leader.barrier("import/1", 0);
    assert!(leader.is_present_valid());
    leader.open(&second).unwrap();
}

#[test]
fn the_marks_in_the_records_of_earlier_versions_are_breaks() {
    let mut leader = Leader::with_stores();
    leader.barrier("restore/1-1/0", i64::MAX);
    assert!(!leader.is_present_valid());
    leader.records.retain(|key, _| ![Key::Breaks, Key::ReportsTerm].contains(key));
    let mut upgraded = Leader::start(&leader.records, 2, NOW);
    upgraded.pass(100);
    assert_eq!(upgraded.causes_after(0, "", ""), [Cause::Restore]);
}

#[test]
fn the_barriers_of_early_backup_processes_become_registrations() {
    let mut leader = Leader::with_stores();
    let held = leader.timestamp().unwrap();
    for (name, seconds) in [("7/30/6d", i64::MAX), ("7/100/6d", i64::MAX), ("8/30/ended", 60)] {
        let name = format!("follow/{name}");
        leader.decide(|core, now_ms| core.set_barrier(name.as_bytes(), held, seconds, now_ms));
    }
    leader.pass(100);
    assert_eq!(leader.barrier_names(), ["follow/7", "follow/8"]);
    assert!(leader.core.barriers(leader.now_ms).barriers.iter().all(|one| one.timestamp == held));
    let at_30 = BackupRegistration { restorable: 30, written: 30, ..Default::default() };
    let running = BackupRegistration { id: 7, prefix: "m".into(), read: 100, ..at_30.clone() };
    let ended = BackupRegistration { id: 8, is_stopped: true, ..at_30 };
    assert_eq!(leader.core.registrations.backups, [running, ended]);
}

#[test]
fn the_break_of_a_copied_directory_lasts_until_its_store_has_started() {
    let mut leader = Leader::with_stores();
    leader.change_store(1, StoreChange::Restore(Restore {}));
    leader.register(2, 100);
    leader.pass(1000);
    assert!(!leader.is_present_valid());
    leader.register(1, 200);
    assert!(leader.is_present_valid());
}

#[test]
fn a_backup_stays_registered_until_its_barrier_is_removed() {
    let mut leader = Leader::with_stores();
    leader.set_gc_life(1000);
    let earlier = leader.backup(7);
    leader.report_backup(&earlier, 1);
    assert_eq!(leader.core.registrations.backups, [], "there is nothing to continue");
    leader.report_backup(&earlier, 0);
    assert_eq!(leader.core.followed_prefixes(leader.now_ms), [""]);
    let stopped = BackupRegistration { is_stopped: true, ..leader.backup(7) };
    leader.report_backup(&stopped, earlier.read);
    leader.report_backup(&earlier, 0);
    let ahead = leader.backup(7);
    leader.report_backup(&ahead, stopped.read + 1);
    assert_eq!(leader.core.registrations.backups, [stopped]);
    assert_eq!(leader.barrier_names(), ["follow/7"]);
    leader.pass(1000);
    assert_eq!(leader.core.followed_prefixes(leader.now_ms), [""], "a follower may come back");
    assert_eq!(leader.core.backup_ages_ms(leader.now_ms), [1000]);
    leader.now_ms += proto::barriers::LASTING_SECONDS * 1000;
    assert!(leader.core.followed_prefixes(leader.now_ms).is_empty());
    leader.barrier("other", 0);
    assert!(leader.barrier_names().is_empty());
    assert_eq!(leader.core.registrations.backups.len(), 1);
    leader.barrier("follow/7", 0);
    assert_eq!(leader.core.registrations.backups, []);
}

#[test]
fn a_new_leader_refuses_a_restore_until_the_gateway_could_have_reported() {
    let mut first = Leader::with_stores();
    first.ask(&running("etcd/")).unwrap();
    assert!(first.core.history(&running("etcd/"), NOW).unwrap().0.is_empty(), "a renewal");
    let mut restore = operation(Cause::Restore, "restore/1-1/0", "", "");
    restore.gateway_prefixes.push("etcd/inner/".into());
    let mut second = first.successor();
    for _ in 0..=RUNNING_MS / 1000 {
        assert!(second.open(&restore).unwrap_err().to_string().contains("g:1"));
        second.pass(1000);
    }
    second.open(&restore).unwrap();
    assert_eq!(second.core.registrations.gateways.len(), 2);
}

/// Whether each gateway of the status page is silent.
fn gateway_silence(leader: &Leader) -> Vec<bool> {
    let overview = leader.core.overview(Default::default(), leader.now_ms);
    overview.gateways.iter().map(|gateway| gateway.is_silent).collect()
}

/// Lets time pass in steps that do not count as jumps of the clock.
fn pass_steadily(leader: &mut Leader, ms: u64) {
    for _ in 0..ms / 1000 {
        leader.pass(1000);
    }
}

fn with_silent_gateway() -> Leader {
    let mut leader = Leader::with_stores();
    leader.ask(&running("etcd/")).unwrap();
    pass_steadily(&mut leader, RUNNING_MS - 1000);
    assert_eq!(gateway_silence(&leader), [false]);
    leader.pass(1000);
    assert_eq!(gateway_silence(&leader), [true]);
    leader
}

#[test]
fn a_gateway_stays_silent_under_a_new_leader_until_it_reports() {
    let mut leader = with_silent_gateway().successor();
    leader.pass(1000);
    assert_eq!(gateway_silence(&leader), [true]);
    leader.ask(&running("etcd/")).unwrap();
    assert_eq!(gateway_silence(&leader), [false]);
}

#[test]
fn a_silent_gateway_is_forgotten_when_it_leaves() {
    let mut leader = with_silent_gateway();
    let mut leaving = running("etcd/");
    leaving.gateway.as_mut().unwrap().is_leaving = true;
    leader.ask(&leaving).unwrap();
    assert!(gateway_silence(&leader).is_empty());
}

#[test]
fn a_silent_gateway_is_forgotten_an_hour_after_its_last_report() {
    let mut leader = with_silent_gateway();
    pass_steadily(&mut leader, HOUR_MS - RUNNING_MS - 1000);
    assert_eq!(gateway_silence(&leader), [true]);
    leader.pass(1000);
    assert!(gateway_silence(&leader).is_empty());
}

#[test]
fn no_part_of_the_data_of_a_running_gateway_is_restored() {
    let mut leader = Leader::with_stores();
    leader.ask(&running("etcd/")).unwrap();
    let part = operation(Cause::Restore, "restore/1-1/0", "etcd/k/", "etcd/k0");
    assert!(leader.open(&part).unwrap_err().to_string().contains("g:1"));
    leader.open(&operation(Cause::Restore, "restore/1-2/0", "", "")).unwrap();
}

#[test]
fn what_an_unfinished_restore_has_left_under_a_prefix_can_be_deleted() {
    let mut leader = Leader::with_stores();
    leader.open(&operation(Cause::Restore, "restore/1-1/0", "", "")).unwrap();
    let import = leader.open(&operation(Cause::Import, "import/etcd", "etcd/", "etcd0"));
    assert!(import.unwrap_err().to_string().starts_with("another restore into these keys"));
    leader.open(&operation(Cause::GatewayEdit, "edit/1", "etcd/", "etcd0")).unwrap();
}

#[test]
fn prefixes_without_gateways_make_room_for_a_new_one() {
    let mut leader = Leader::with_stores();
    leader.ask(&running("served/")).unwrap();
    let mut restore = operation(Cause::Restore, "restore/1-1/0", "", "");
    restore.gateway_prefixes =
        (1..PREFIXES_MAX).map(|number| format!("{number}/").into()).collect();
    leader.open(&restore).unwrap();
    leader.ask(&running("new/")).unwrap();
    let gateways = &leader.core.registrations.gateways;
    assert_eq!(gateways.len(), PREFIXES_MAX);
    assert_eq!(gateways.iter().filter(|known| !known.running.is_empty()).count(), 2);
}

#[test]
fn merges_forget_no_break_and_spare_recent_ones_losses_and_gateways() {
    let mut leader = Leader::with_stores();
    leader.close(&operation(Cause::Recovery, "r", "x", "y"));
    let loss = leader.core.breaks().breaks[0].clone();
    leader.ask(&running("k100z")).unwrap();
    let mut destroyed = Vec::new();
    for number in 100..100 + 2 * CLOSED_MAX {
        let one =
            operation(Cause::DestroyedRange, "d", &format!("k{number}"), &format!("k{number}a"));
        destroyed.push((leader.timestamp().unwrap(), one.clone()));
        leader.close(&one);
    }
    let record = leader.core.breaks();
    assert_eq!(record.breaks.len(), 1 + CLOSED_MAX);
    assert_eq!(record.breaks[0], loss);
    assert_eq!(leader.causes_after(0, "k100z", "k101"), []);
    for (age, (position, one)) in destroyed.iter().rev().enumerate() {
        let found = record.after(*position, &one.start_key, &one.end_key).next().unwrap();
        assert_eq!(found.cause(), Cause::DestroyedRange);
        assert!(age >= EXACT || (found.start_key == one.start_key && found.end_key == one.end_key));
    }
}

#[test]
fn the_records_survive_a_copy_of_the_schedulers_and_their_loss() {
    let mut old = Leader::with_stores();
    old.open(&operation(Cause::Restore, "restore/1-1/0", "a", "b")).unwrap();
    let copy = old.records.clone();
    old.pass(4000);
    old.timestamp().unwrap();
    let early = old.report(1);
    old.barrier("restore/1-1/0", 0);
    old.open(&operation(Cause::Restore, "restore/1-2/9", "a", "b")).unwrap();
    let backup = old.backup(7);
    old.report_backup(&backup, 0);
    let late = old.report(2);
    let position = old.timestamp().unwrap();
    let regions: Vec<_> =
        old.core.regions.entries_from(&[], usize::MAX).map(|info| info.meta.clone()).collect();
    for reports in [[&early, &late], [&late, &early]] {
        let mut copied = Leader::start(&copy, 2, NOW - HOUR_MS);
        reports.iter().for_each(|report| assert!(copied.merge(report)));
        let inventories = reports.map(|report| InventoryResponse {
            report: Some(report.clone()),
            regions: regions.clone(),
            has_scheduler: false,
        });
        let request = plan_recovery(&inventories).unwrap().request;
        let mut recovered = Leader::start(&Records::new(), 2, NOW - HOUR_MS);
        recovered.decide(|core, now_ms| core.recover(request, now_ms));
        for leader in [copied, recovered] {
            assert_eq!(leader.core.breaks().breaks[..2], old.core.breaks().breaks);
            assert_eq!(leader.causes_after(position, "x", ""), [Cause::SchedulersRecovered]);
            assert_eq!(leader.barrier_names(), ["follow/7", "restore/1-2/0"]);
            assert_eq!(leader.core.registrations.backups, old.core.registrations.backups);
        }
    }
}

#[test]
fn the_newest_barriers_and_pauses_survive_the_loss_of_the_schedulers() {
    let mut old = Leader::with_stores();
    let early = old.report(1);
    old.pass(4000);
    let held = old.timestamp().unwrap();
    for name in ["export".to_owned(), format!("{READER_PREFIX}1")] {
        old.decide(|core, now_ms| core.set_barrier(name.as_bytes(), held, 600, now_ms));
    }
    let pause = BalanceRequest { action: Action::Pause.into(), ..BalanceRequest::default() };
    old.decide(|core, now_ms| core.balance(&pause, now_ms));
    let late = old.report(2);
    let regions: Vec<_> =
        old.core.regions.entries_from(&[], usize::MAX).map(|info| info.meta.clone()).collect();
    let inventories = [late, early].map(|report| InventoryResponse {
        report: Some(report),
        regions: regions.clone(),
        has_scheduler: false,
    });
    let request = plan_recovery(&inventories).unwrap().request;

    let mut recovered = Leader::start(&Records::new(), 2, old.now_ms);
    recovered.decide(|core, now_ms| core.recover(request, now_ms));
    assert_eq!(recovered.barrier_names(), ["export"]);
    assert!(!recovered.core.pauses.is_empty());
    assert_eq!(recovered.core.pauses, old.core.pauses);
    assert_eq!(recovered.core.settings_record.items, old.core.settings_record.items);
}

#[test]
fn the_break_of_a_copy_ends_above_the_timestamps_that_any_report_allows() {
    let mut old = Leader::with_stores();
    let copy = old.records.clone();
    old.pass(4000);
    old.timestamp().unwrap();
    // The stores have the same checkpoint, but the one that has restarted does not know its age.
    let restarted = old.report(1);
    let running = CheckpointReport { age_ms: 60_000, ..old.report(2) };
    let cut_off = old.report(3);
    old.pass(60_000);
    let position = old.timestamp().unwrap();

    // The second report comes during the wait for the stores, or after it.
    for (delay_seconds, breaks) in [(0, 1), (10, 2)] {
        let mut copied = Leader::start(&copy, 2, NOW - HOUR_MS);
        copied.merge(&restarted);
        (0..delay_seconds).for_each(|_| copied.pass(1000));
        let age_ms = running.age_ms + 1000 * delay_seconds;
        copied.merge(&CheckpointReport { age_ms, ..running.clone() });
        assert_eq!(copied.causes_after(position, "", ""), [Cause::SchedulersRecovered]);
        assert_eq!(copied.core.breaks().breaks.len(), breaks);

        (0..30).for_each(|_| copied.pass(1000));
        let after_recovery = copied.timestamp().unwrap();
        copied.merge(&CheckpointReport { age_ms: age_ms + 30_000, ..cut_off.clone() });
        assert_eq!(copied.causes_after(after_recovery, "", ""), [], "the report has no news");
    }
}

#[test]
fn each_of_two_recoveries_in_a_row_is_a_break() {
    let mut leader = Leader::with_stores();
    for term in [2, 3] {
        let entries = leader.core.regions.entries_from(&[], usize::MAX);
        let regions = entries.map(|info| info.meta.clone()).collect();
        let inventory =
            InventoryResponse { report: Some(leader.report(1)), regions, has_scheduler: false };
        let request = plan_recovery(&[inventory]).unwrap().request;
        leader.pass(1000);
        let position = leader.timestamp().unwrap();
        leader = Leader::start(&Records::new(), term, NOW - HOUR_MS);
        leader.decide(|core, now_ms| core.recover(request, now_ms));
        assert_eq!(leader.causes_after(position, "", ""), [Cause::SchedulersRecovered]);
    }
}

#[test]
fn a_restricted_client_sees_only_what_concerns_its_prefix() {
    let mut leader = Leader::with_stores();
    leader.close(&operation(Cause::Recovery, "r", "bank/7", "users/9"));
    leader.close(&operation(Cause::DestroyedRange, "d", "bank/1", "bank/2"));
    leader.ask(&running("etcd/")).unwrap();
    let backup = leader.backup(7);
    leader.report_backup(&backup, 0);
    let (_, mut response) = leader.core.history(&HistoryRequest::default(), NOW).unwrap();
    restrict_history(&mut response, b"shop/");
    let shown = format!("{response:?}");
    assert!(["bank", "users", "etcd", "/backups"].iter().all(|it| !shown.contains(it)), "{shown}");
    assert_eq!(response.breaks.unwrap().after(0, b"shop/a", b"shop/b").count(), 1);
}

#[test]
fn of_two_changes_to_one_version_of_a_roster_the_first_wins() {
    let mut leader = Leader::with_stores();
    for (version, members, expected) in [(1, "a", "a"), (1, "b", "a"), (3, "c", "a"), (2, "d", "d")]
    {
        let mut request = running("etcd/");
        let roster = request.gateway.as_mut().unwrap().roster.insert(Default::default());
        roster.version = version;
        roster.members = members.into();
        leader.ask(&request).unwrap();
        let (_, response) = leader.core.history(&running("etcd/"), NOW).unwrap();
        let stored = response.registrations.unwrap().gateways.remove(0).roster;
        assert_eq!(stored.unwrap().members, expected);
    }
}

#[test]
fn requests_are_checked_and_bounded() {
    let mut leader = Leader::with_stores();
    for invalid in [
        operation(Cause::Import, "", "", ""),
        operation(Cause::Import, "reader/1", "", ""),
        operation(Cause::Import, "i", "b", "a"),
        operation(Cause::Restore, "restore/1", "", ""),
        OpenBreak { ttl_seconds: u64::MAX, ..operation(Cause::Import, "i", "", "") },
    ] {
        assert!(matches!(leader.open(&invalid), Err(Error::Invalid { .. })), "{invalid:?}");
    }
    let start = "k".repeat(8000);
    let end = format!("{start}a");
    for number in 0..=OPEN_MAX {
        let destroy = operation(Cause::DestroyedRange, &number.to_string(), &start, &end);
        assert_eq!(leader.open(&destroy).is_ok(), number < OPEN_MAX);
    }
    assert_eq!(leader.causes_after(0, &start, &end).len(), OPEN_MAX);
    assert!(prost::Message::encoded_len(leader.core.breaks()) < OPEN_MAX * 600);
    leader.open(&operation(Cause::Recovery, "r", "", "")).unwrap();
}

#[test]
fn a_replaced_follower_does_not_make_the_cluster_look_copied_back() {
    let mut leader = Leader::with_stores();
    let paused = leader.backup(7);
    leader.report_backup(&paused, 0);
    let successor = leader.backup(7);
    leader.report_backup(&successor, paused.read);

    let resumed = BackupRegistration { read: paused.read, ..leader.backup(7) };
    leader.report_backup(&resumed, paused.read);
    assert_eq!(leader.core.registrations.backups[0].read, successor.read);
}

#[test]
fn a_wall_time_finds_the_timestamps_of_earlier_leaders() {
    let mut leader = Leader::with_stores();
    let mut handed_out = Vec::new();
    for term in 2..5 {
        let reports = [1, 2, 3].map(|store| leader.report(store));
        leader = Leader::start(&leader.records, term, leader.now_ms + 100);
        for report in &reports {
            assert!(!leader.merge(report), "the records are current");
        }
        for _ in 0..20 {
            leader.pass(400);
            handed_out.push((leader.now_ms, leader.timestamp().unwrap() >> LOGICAL_BITS));
        }
    }
    assert!(handed_out[0].1 > handed_out[0].0 + 1000, "a new leader is ahead");
    let (_, history) = leader.core.history(&HistoryRequest::default(), leader.now_ms).unwrap();
    let catch_ups = history.registrations.unwrap().catch_ups;
    assert_eq!(catch_ups.len(), 3);
    for (wall_ms, timestamp_ms) in handed_out {
        assert_eq!(proto::catch_ups::timestamp_ms_at(&catch_ups, wall_ms), Some(timestamp_ms));
    }
}
