//! Collection and confirmation, on a scripted cluster in virtual time.

mod clock;
mod cluster;

use std::time::Duration;

use admin::Clock;
use client::Settings;
use client::timestamp::LOGICAL_BITS;
use proto::flotillapb::TransactionLocks;

use self::cluster::{Request, SCHEDULERS, ScriptedCluster};
use crate::finding::Rule;
use crate::status_page::{Examination, REGIONS_MAX, State};
use crate::{ClusterSize, Collector, Report, health};

const BUDGET_MS: u64 = 5000;

fn collector(cluster: &ScriptedCluster) -> Collector<'_> {
    Collector {
        servers: cluster,
        clock: &cluster.clock,
        settings: Settings { budget: Duration::from_millis(BUDGET_MS), ..Settings::default() },
        endpoints: &|| vec!["b".to_owned(), "c".to_owned()],
        restarts: || [("s2".to_owned(), "playground resume store-2".to_owned())].into(),
    }
}

fn examine(cluster: &ScriptedCluster) -> Report {
    cluster.clock.run(collector(cluster).examine(Duration::from_secs(30)))
}

fn rules(report: &Report) -> Vec<Rule> {
    report.findings.iter().map(|finding| finding.rule).collect()
}

fn with_frozen(servers: &[&'static str]) -> ScriptedCluster {
    ScriptedCluster { frozen: servers.to_vec(), ..Default::default() }
}

fn with_leaderless(script: fn(u64, u64) -> bool) -> ScriptedCluster {
    ScriptedCluster { is_leaderless: Some(script), ..Default::default() }
}

#[test]
fn a_healthy_cluster_is_reported_without_waiting() {
    let cluster = ScriptedCluster::default();
    let report = examine(&cluster);
    assert_eq!(rules(&report), []);
    assert_eq!(report.unchecked, [""; 0]);
    assert_eq!(
        report.size,
        Some(ClusterSize { schedulers: 3, stores: 3, gateways: 0, regions: 2 })
    );
    assert_eq!(cluster.clock.elapsed_ms(), 0);
}

#[test]
fn a_scheduler_leaves_the_largest_clusters_to_the_command() {
    let mut state = State::default();
    let mut refusal_on_page = |counted_regions| {
        let cluster = ScriptedCluster { counted_regions, ..Default::default() };
        cluster.clock.run(Examination::run(&collector(&cluster), &mut state)).reports.err()
    };
    assert_eq!(refusal_on_page(None), None);
    let refusal = refusal_on_page(Some(REGIONS_MAX + 1)).expect("the cluster is too large");
    assert!(refusal.contains("run `flotilla doctor`"), "{refusal}");
    assert_eq!(refusal_on_page(None), Some(refusal), "a new leader is loading the regions");
    assert_eq!(refusal_on_page(Some(REGIONS_MAX)), None);

    let largest = ScriptedCluster { counted_regions: Some(REGIONS_MAX + 1), ..Default::default() };
    assert!(examine(&largest).size.is_some());
}

#[test]
fn an_election_is_no_finding() {
    let cluster = with_leaderless(|_, ms| ms < 2900);
    assert_eq!(rules(&examine(&cluster)), []);
}

#[test]
fn elections_in_one_region_after_another_are_no_finding() {
    let cluster = with_leaderless(|region, ms| region == 7 + ms / 1000 % 2);
    assert_eq!(rules(&examine(&cluster)), []);
}

#[test]
fn a_region_that_stays_without_a_leader_is_reported_after_three_seconds() {
    let cluster = with_leaderless(|region, ms| region == 8 || ms > 2000);
    let report = examine(&cluster);
    assert_eq!(rules(&report), [Rule::NoLeader]);
    assert!(report.findings[0].what.starts_with("no leader in 1 region (8)"));
    assert_eq!(cluster.clock.elapsed_ms(), 3000);
}

#[test]
fn a_frozen_store_is_reported_with_the_command_that_resumes_it() {
    let report = examine(&with_frozen(&["s2"]));
    assert_eq!(rules(&report), [Rule::SilentStore]);
    assert_eq!(report.findings[0].next, "playground resume store-2");
}

#[test]
fn without_a_leader_members_and_stores_come_from_the_records_of_a_follower() {
    let report = examine(&with_frozen(&["a", "b", "s3"]));
    assert_eq!(rules(&report), [Rule::NoQuorum, Rule::SilentStore]);
    assert!(report.findings[0].what.contains("1 of 3 running"));
    assert_eq!(report.findings[1].store, Some(3));
    assert!(!report.reaches_no_scheduler);
}

#[test]
fn a_cluster_whose_schedulers_are_all_frozen_is_unreachable() {
    let report = examine(&with_frozen(&SCHEDULERS));
    assert_eq!(rules(&report), [Rule::Unreachable]);
    assert!(report.reaches_no_scheduler);
}

#[test]
fn a_collection_takes_no_longer_with_more_frozen_servers() {
    for frozen in [&["a", "s1"][..], &["a", "b", "s1", "s2", "s3"]] {
        let cluster = with_frozen(frozen);
        cluster.clock.run(collector(&cluster).collect());
        // The list of members, their metrics and the stores take a second each.
        assert_eq!(cluster.clock.elapsed_ms(), 3000, "{frozen:?}");
    }
}

#[test]
fn a_session_that_hangs_ends_with_the_budget() {
    for request in [Request::Connect, Request::View, Request::Status] {
        let cluster = ScriptedCluster { hanging: vec![request], ..Default::default() };
        let facts = cluster.clock.run(collector(&cluster).collect());
        assert_eq!(facts.cluster.err().unwrap(), "no answer within 5s");
        assert_eq!(facts.recorded.len(), 3);
        assert_eq!(cluster.clock.elapsed_ms(), BUDGET_MS);
    }
}

#[test]
fn details_that_hang_share_one_time_limit_and_are_listed_as_not_checked() {
    let hanging = vec![Request::Timestamp, Request::Gc, Request::Overview, Request::Locks];
    let cluster = ScriptedCluster { hanging, ..Default::default() };
    let report = examine(&cluster);
    let missing = [
        "locks on store 1",
        "locks on store 2",
        "locks on store 3",
        "timestamps and locks",
        "garbage collection",
        "recent events",
    ];
    assert_eq!(report.unchecked, missing.map(|what| format!("{what}: no answer within 2s")));
    assert_eq!(rules(&report), []);
    assert_eq!(cluster.clock.elapsed_ms(), 2000);
}

#[test]
fn the_locks_of_all_stores_are_added_and_need_no_confirmation() {
    let mut cluster = ScriptedCluster::default();
    let start_ts = (cluster.clock.wall_ms() - 60_000) << LOGICAL_BITS;
    cluster.locks.transactions.push(TransactionLocks {
        start_ts,
        count: 400,
        ttl_ms: 3000,
        key: "k".into(),
    });
    let report = examine(&cluster);
    assert_eq!(rules(&report), [Rule::LockPile]);
    assert!(report.findings[0].what.starts_with("1,200 locks of 1 transaction"));
    assert_eq!(cluster.clock.elapsed_ms(), 0);
}

#[test]
fn health_waits_until_missing_heartbeats_show_a_lost_majority() {
    let cluster = ScriptedCluster { frozen: vec!["s1", "s2"], ..with_leaderless(|_, _| true) };
    let problems = cluster.clock.run(health(&cluster, &cluster, &cluster.clock)).unwrap().problems;
    assert!(problems[0].starts_with("no majority in 2 regions"), "{problems:?}");
}
