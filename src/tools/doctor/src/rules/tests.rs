//! The limits of the rules, and situations that only resemble a problem.

use std::time::Duration;

use client::{ClusterStatus, RegionRow, StoreRow};
use proto::errorpb::Cause;
use proto::flotillapb::stuck_work::Kind;
use proto::flotillapb::{
    BackupRegistration, Damage, DrainBlocker, GatewayRegistration, GcProgress, GcResponse,
    HistoryBreak, Operator, RegionProblem, RegionStatus, RegionView, StoreLife, StoreView,
    StuckWork, TransactionLocks,
};
use proto::metapb::{Peer, Region, Store, StoreLabel};
use scheduler::overview::Overview;

use crate::collect::store_server;
use crate::confirmation::Confirmation;
use crate::facts::{Cluster, Facts, Interval, Server};
use crate::report::Report;
use crate::summary::{SchedulerView, Summary};

const NOW_MS: u64 = 1_800_000_000_000;
const ASKED: Interval = Interval { from_ms: NOW_MS, to_ms: NOW_MS };

fn server(ahead_seconds: i64) -> Server {
    let clock = (NOW_MS / 1000).saturating_add_signed(ahead_seconds);
    let metrics = [("clock_seconds", clock), ("leads", 1), ("clock_steady_seconds", 9)];
    let answer = Ok(metrics.map(|(name, value)| (name.to_owned(), value)).into());
    Server { name: String::new(), address: String::new(), answer, asked: ASKED, silent_ms: None }
}

/// Region 7 on stores 1 to 3, led by store 1, after a change.
fn facts(change: impl FnOnce(&mut Cluster)) -> Facts {
    let peer = |id| Peer { id, store_id: id, ..Default::default() };
    let region = Region { id: 7, peers: (1..=3).map(peer).collect(), ..Default::default() };
    let leader = Some(peer(1));
    let mut scheduler = SchedulerView::default();
    scheduler.regions.push(RegionView {
        region: Some(region.clone()),
        leader,
        ..Default::default()
    });
    scheduler.stores.extend((1..=3).map(|id| (id, StoreView::default())));
    let row =
        |id| StoreRow { store: Store { id, ..Default::default() }, answer: Ok(Default::default()) };
    let stores = (1..=3).map(row).collect();
    let regions = vec![RegionRow { region, leader, confirmed: true }];
    let status = ClusterStatus { cluster_id: 1, members: Vec::new(), stores, regions };
    let mut cluster = Cluster {
        summary: Summary { status, scheduler },
        stores: [0; 3].map(server).into(),
        gateways: Vec::new(),
        leaderless: [].into(),
        timestamp: Some((NOW_MS << 18, ASKED)),
        gc: Some(GcResponse { life_ms: 600_000, ..Default::default() }),
        history: Default::default(),
        locks: [].into(),
        overview: None,
        missing: Vec::new(),
    };
    change(&mut cluster);
    let schedulers = vec![server(0)];
    let cluster = Ok(cluster);
    Facts {
        now_ms: NOW_MS,
        schedulers,
        cluster,
        recorded: Vec::new(),
        restarts: [].into(),
        certificate_end: None,
    }
}

/// Rule and age of each finding.
fn found(facts: &Facts) -> Vec<(&'static str, Option<u64>)> {
    super::findings(facts, 30_000).iter().map(|found| (found.rule.name(), found.age_ms)).collect()
}

fn with_silent_stores(ages_ms: &[u64]) -> Facts {
    facts(|cluster| {
        cluster.leaderless.insert(7);
        let Summary { status, scheduler } = &mut cluster.summary;
        for (row, age_ms) in status.stores.iter_mut().zip(ages_ms) {
            row.answer = Err("refused".to_owned());
            scheduler.stores.entry(row.store.id).or_default().heard_ms_ago = *age_ms;
        }
    })
}

#[test]
fn a_quorum_is_lost_since_the_failure_that_ended_the_majority() {
    let all = found(&with_silent_stores(&[5000, 90_000, 20_000]));
    assert_eq!(all[..2], [("no-quorum", Some(20_000)), ("silent-store", Some(5000))]);
    assert_eq!(found(&with_silent_stores(&[5000]))[0].0, "no-leader");
}

#[test]
fn stores_that_only_this_client_cannot_reach_have_quorum_and_leaders() {
    assert_eq!(found(&with_silent_stores(&[900; 3])), [("silent-store", None); 3]);
}

#[test]
fn a_region_must_lack_a_leader_in_every_collection() {
    // One collection per second, each with a silent scheduler and one region without a leader.
    let judged = |regions: &[u64]| {
        let mut confirmation = Confirmation::default();
        let judge = |(second, region): (u64, &u64)| {
            let mut facts = facts(|cluster| cluster.leaderless = [*region].into());
            facts.schedulers.push(Server { answer: Err("refused".to_owned()), ..server(0) });
            let started = Duration::from_secs(second);
            let (findings, is_confirmed) = confirmation.judge(&mut facts, started, 30_000);
            (findings[0].rule.name(), is_confirmed)
        };
        (0..).zip(regions).map(judge).last()
    };
    assert_eq!(judged(&[7, 7, 7]), Some(("no-leader", false)));
    assert_eq!(judged(&[7, 7, 7, 7]), Some(("no-leader", true)));
    assert_eq!(judged(&[8, 7, 7, 7]), Some(("silent-scheduler", true)));
    assert_eq!(judged(&[8, 7, 7, 7, 7]), Some(("no-leader", true)));
}

#[test]
fn a_clock_is_wrong_only_beyond_the_tolerance_and_the_time_of_the_request() {
    let with = |store| found(&facts(|cluster| cluster.stores[0] = store)).len();
    assert_eq!([4, 6, -4, -6].map(server).map(with), [0, 1, 0, 1]);
    assert_eq!(
        with(Server { asked: Interval { to_ms: NOW_MS + 20_000, ..ASKED }, ..server(20) }),
        0
    );
    let mut only_this_machine = facts(|cluster| cluster.stores = [3600; 3].map(server).into());
    only_this_machine.schedulers = vec![server(3600)];
    assert_eq!(found(&only_this_machine), []);
}

#[test]
fn timestamps_may_be_ahead_by_what_failovers_skip() {
    let ahead =
        |ms: u64| found(&facts(|cluster| cluster.timestamp = Some(((NOW_MS + ms) << 18, ASKED))));
    assert_eq!(ahead(16_000), []);
    assert_eq!(ahead(31_000), [("clock", Some(9000))]);
}

#[test]
fn locks_count_by_number_age_and_expiry() {
    let with = |count, age_ms: u64, ttl_ms| {
        let start_ts = (NOW_MS - age_ms) << 18;
        let locks = TransactionLocks { start_ts, count, ttl_ms, key: "k".into() };
        found(&facts(|cluster| cluster.locks = [(start_ts, locks)].into()))
    };
    assert_eq!(with(50_000, 29_000, 3000), []);
    assert_eq!(with(999, 30_000, 3000), []);
    assert_eq!(with(1000, 30_000, 3000), [("lock-pile", Some(30_000))]);
    assert_eq!(with(1, 599_000, 610_000), []);
    assert_eq!(with(1, 601_000, 3000), [], "garbage collection removes it");
    assert_eq!(with(1, 601_000, 610_000), [("long-transaction", Some(601_000))]);
}

#[test]
fn an_old_operator_that_advances_is_not_stuck() {
    let with = |step_age_ms| {
        let operator = Operator { age_ms: 500_000, step_age_ms, ..Default::default() };
        found(&facts(|cluster| cluster.summary.scheduler.operators.push(operator))).len()
    };
    assert_eq!([None, Some(29_000), Some(30_000)].map(with), [0, 0, 1]);
}

#[test]
fn missing_copies_are_a_finding_although_all_stores_answer() {
    let lacking = facts(|cluster| cluster.summary.scheduler.regions[0].lacks_copies = true);
    assert_eq!(found(&lacking), [("replicas", None)]);
}

#[test]
fn wrong_data_and_a_member_that_the_leader_never_heard_have_a_time() {
    let mut facts = facts(|cluster| {
        let damage = Some(Damage { since_ms: NOW_MS - 4000, ..Default::default() });
        let peer = RegionStatus { damage, region: Some(Region::default()), ..Default::default() };
        cluster.summary.status.stores[0].answer.as_mut().unwrap().regions.push(peer);
        cluster.overview =
            Some(Overview { time_ms: 9000, leader_since_ms: 2000, ..Default::default() });
    });
    facts.schedulers.push(Server { answer: Err("refused".to_owned()), ..server(0) });
    assert_eq!(found(&facts), [("silent-scheduler", Some(7000)), ("replicas", Some(4000))]);
}

/// What each finding says, and its next step.
fn told(facts: &Facts) -> Vec<(String, String)> {
    super::findings(facts, 30_000).into_iter().map(|found| (found.what, found.next)).collect()
}

#[test]
fn stuck_work_names_its_region_and_reason_once_it_is_old() {
    let with = |age_ms| {
        let work = |kind: Kind, region_id| {
            let kind = kind.into();
            let reason = "why".to_owned();
            StuckWork { kind, region_id, key: "k".into(), reason, age_ms }
        };
        told(&facts(|cluster| {
            let Summary { status, scheduler } = &mut cluster.summary;
            scheduler.stuck_work =
                vec![work(Kind::Split, 8), work(Kind::Merge, 9), work(Kind::Move, 10)];
            status.stores[1]
                .answer
                .as_mut()
                .unwrap()
                .stuck_work
                .push(work(Kind::GarbageCollection, 0));
        }))
    };
    assert_eq!(with(29_999), []);
    let expected = [(10, "moved"), (7, "garbage-collected"), (8, "split"), (9, "merged")];
    let expected = expected.map(|(id, undone)| {
        (format!("region {id} is not {undone}: why"), format!("region show {id}"))
    });
    assert_eq!(with(30_000), expected);
}

#[test]
fn locks_that_cannot_be_resolved_are_stuck_work_while_they_exist() {
    let start_ts = (NOW_MS - 7_200_000) << 18;
    let with = |start_ts_of_locks| {
        found(&facts(|cluster| {
            let progress = GcProgress { stuck: start_ts, ..Default::default() };
            cluster.gc.as_mut().unwrap().progress = Some(progress);
            let locks = TransactionLocks { start_ts: start_ts_of_locks, ..Default::default() };
            cluster.locks = [(start_ts_of_locks, locks)].into();
        }))
    };
    assert_eq!(with(start_ts), [("stuck-work", Some(7_200_000))]);
    assert_eq!(with(start_ts + 1), []);
}

#[test]
fn a_drain_is_blocked_unless_it_waits_for_running_operators() {
    let with = |(cause, operators): (Cause, usize)| {
        let draining = facts(|cluster| {
            let scheduler = &mut cluster.summary.scheduler;
            let blocker = DrainBlocker { region_id: 7, reason: "why".into(), cause: cause.into() };
            scheduler.stores.entry(3).or_default().blockers.push(blocker);
            scheduler.operators = vec![Operator::default(); operators];
        });
        found(&draining).len()
    };
    let cases = [(Cause::WaitingForLimits, 1), (Cause::WaitingForLimits, 0), (Cause::Other, 1)];
    assert_eq!(cases.map(with), [0, 1, 1]);
}

#[test]
fn a_store_that_is_down_comes_with_the_reason_why_its_peers_stay() {
    let down = facts(|cluster| {
        cluster.summary.status.stores[2].answer = Err("refused".to_owned());
        let view = cluster.summary.scheduler.stores.entry(3).or_default();
        let reason = "2 of 3 copies: no other store is up".to_owned();
        view.lacking_copies.push(RegionProblem { region_id: 7, reason });
        view.heard_ms_ago = 3_600_000;
        view.set_life(StoreLife::Down);
    });
    let (what, _) = &told(&down)[0];
    assert!(what.ends_with("region 7 has 2 of 3 copies: no other store is up"), "{what}");
}

#[test]
fn status_waits_for_the_heartbeats_of_silent_stores_only_while_leaders_are_missing() {
    let wait = |ages_ms, is_led| {
        let Ok(mut cluster) = with_silent_stores(ages_ms).cluster else { return None };
        cluster.summary.status.regions[0].confirmed = is_led;
        super::time_until_stores_are_down(&cluster.summary)
    };
    assert_eq!(wait(&[9000, 1500], false), Some(Duration::from_secs(1)));
    assert_eq!([wait(&[9000, 3000], false), wait(&[1500], true)], [None, None]);
}

fn problems(change: impl FnOnce(&mut Cluster)) -> Vec<String> {
    crate::health::problems(&facts(change))
}

#[test]
fn status_names_unavailable_keys_first_and_no_mere_risks() {
    let lines = crate::health::problems(&with_silent_stores(&[5000, 5000]));
    assert!(lines.len() == 3 && lines[0].contains("majority"), "{lines:?}");
    assert_eq!(problems(|cluster| cluster.stores[0] = server(60)), [""; 0]);
}

#[test]
fn a_peer_that_does_not_follow_is_named_once() {
    let region = Some(Region { id: 7, ..Region::default() });
    let lost = RegionStatus { region, lost_index: 43, last_index: 13, ..Default::default() };
    let lose = |cluster: &mut Cluster| {
        cluster.summary.status.stores[1].answer.as_mut().unwrap().regions = vec![lost.clone()];
    };
    assert!(problems(lose)[0].starts_with("region 7 on store 2: it had acknowledged"));
    let reported = problems(|cluster| {
        lose(cluster);
        let peer = Some(Peer { id: 2, store_id: 2, ..Peer::default() });
        let down = proto::pdpb::PeerStats { peer, down_seconds: 60 };
        cluster.summary.scheduler.regions[0].down_peers = vec![down];
    });
    assert!(reported[0].starts_with("region 7: peer 2 on store 2"), "{reported:?}");
    assert_eq!(reported.concat().matches("region 7").count(), 1, "{reported:?}");
}

#[test]
fn missing_copies_are_a_problem_although_all_stores_answer() {
    let lines = problems(|cluster| {
        let view = &mut cluster.summary.scheduler.regions[0];
        view.placement = "1 of 3 copies".to_owned();
        view.lacks_copies = true;
    });
    assert_eq!(lines, ["region 7 has 1 of 3 copies"]);
}

#[test]
fn a_replaced_store_is_a_problem_only_while_it_has_peers() {
    for region_count in [0, 1] {
        let lines = problems(|cluster| {
            cluster.summary.status.stores[2].answer = Err("refused".to_owned());
            let life = StoreLife::Offline.into();
            let heard_ms_ago = 900_000;
            let view = StoreView { life, region_count, heard_ms_ago, ..StoreView::default() };
            cluster.summary.scheduler.stores.insert(3, view);
        });
        assert_eq!(lines.len() as u64, region_count, "{lines:?}");
    }
}

#[test]
fn a_stopped_backup_is_stale_only_after_the_life_time_of_versions() {
    for (is_stopped, age_ms, is_stale) in [
        (false, 29_000, false),
        (false, 30_000, true),
        (true, 599_000, false),
        (true, 600_000, true),
    ] {
        let facts = facts(|cluster| {
            let backup = BackupRegistration {
                id: 1,
                restorable: (NOW_MS - age_ms) << 18,
                written: NOW_MS << 18,
                is_stopped,
                ..Default::default()
            };
            cluster.history.registrations.get_or_insert_default().backups.push(backup);
        });
        assert_eq!(
            found(&facts),
            Vec::from_iter(is_stale.then_some(("stale-backup", Some(age_ms))))
        );
        assert!(crate::health::problems(&facts).is_empty());
    }
}

#[test]
fn an_old_open_break_is_a_finding_unless_it_expires() {
    for (end, expires, is_found) in [(0, 0, true), (NOW_MS << 18, 0, false), (0, u64::MAX, false)] {
        let facts = facts(|cluster| {
            let one =
                HistoryBreak { begin: (NOW_MS - 30_000) << 18, end, expires, ..Default::default() };
            cluster.history.breaks.get_or_insert_default().breaks.push(one);
        });
        assert_eq!(found(&facts), Vec::from_iter(is_found.then_some(("open-break", Some(30_000)))));
    }
}

fn register_gateways(cluster: &mut Cluster, running: &str, silent: &str) {
    cluster.history.registrations.get_or_insert_default().gateways.push(GatewayRegistration {
        prefix: "etcd/".into(),
        running: vec![running.to_owned()],
        silent: vec![silent.to_owned()],
        roster: None,
    });
}

#[test]
fn a_silent_gateway_and_the_security_of_a_running_one_are_only_notes() {
    let facts = facts(|cluster| {
        register_gateways(cluster, "g:1", "g:2");
        let metrics = ["plaintext_exposed", "certificate_expiry_seconds"];
        let answer = Ok(metrics.map(|name| (name.to_owned(), 1)).into());
        cluster.gateways.push(Server { name: "gateway g:1".to_owned(), answer, ..server(0) });
    });
    assert_eq!(found(&facts), []);
    let [silent, plaintext, certificate]: [String; 3] = super::notes(&facts).try_into().unwrap();
    assert!(silent.contains("g:2 is silent, which leaves 1 gateway "), "{silent}");
    assert!(plaintext.contains("loopback at gateway g:1"), "{plaintext}");
    assert!(certificate.contains("gateway g:1, or its authority, has expired"), "{certificate}");
}

#[test]
fn plaintext_is_no_finding_at_a_peer_port_that_passwords_have_closed() {
    for (closed, warnings) in [(0, 1), (1, 0)] {
        let facts = facts(|cluster| {
            let mut store = Server { name: "store 1".to_owned(), ..server(0) };
            let metrics = [("plaintext_exposed", 1), ("peer_port_closed", closed)];
            let metrics = metrics.map(|(name, value)| (name.to_owned(), value));
            store.answer.as_mut().unwrap().extend(metrics);
            cluster.stores[0] = store;
        });
        assert_eq!(found(&facts).len(), warnings);
        assert_eq!(super::notes::security_warnings(&facts).len(), warnings);
    }
}

/// The nodes `n:1` to `n:3`. Both roles of the third give the answer of `third`.
fn nodes(third: &Server) -> Facts {
    let role = |id: u64| {
        let answer = if id == 3 { third.answer.clone() } else { server(0).answer };
        Server { address: format!("n:{id}"), answer, ..server(0) }
    };
    let mut facts = facts(|cluster| {
        cluster.stores = (1..=3).map(role).collect();
        for (row, store) in cluster.summary.status.stores.iter_mut().zip(&cluster.stores) {
            row.store.address.clone_from(&store.address);
            row.answer = store.answer.clone().map(|_| Default::default());
        }
        cluster.summary.scheduler.stores.entry(3).or_default().heard_ms_ago = 9000;
        register_gateways(cluster, "n:1", "n:3");
    });
    facts.schedulers = (1..=3).map(role).collect();
    facts
}

#[test]
fn a_node_has_one_clock() {
    assert_eq!(found(&nodes(&server(60))), [("clock", Some(9000))]);
}

#[test]
fn every_role_of_a_dead_node_gets_the_commands_for_nodes() {
    let facts = nodes(&Server { answer: Err("refused".to_owned()), ..server(0) });
    let report = Report::new(&facts, super::findings(&facts, 30_000));
    assert_eq!(report.finding_count(), 2);
    assert!(report.notes.is_empty(), "{:?}", report.notes);
    for row in report.rows(" -e n:2") {
        let text = row.concat();
        assert!(text.contains("--join n:1 --replace n:3`"), "{text}");
        assert!(text.contains("`flotilla node remove n:3 -e n:2`"), "{text}");
    }
}

#[test]
fn nodes_without_a_majority_are_told_of_the_one_command_for_recovery() {
    let mut facts = nodes(&Server { answer: Err("refused".to_owned()), ..server(0) });
    let Ok(cluster) = &mut facts.cluster else { unreachable!() };
    cluster.summary.status.stores[1].answer = Err("refused".to_owned());
    cluster.summary.scheduler.stores.entry(2).or_default().heard_ms_ago = 9000;
    let recorded = cluster.summary.status.stores.clone().into_iter();
    let recorded = recorded.map(|row| {
        let server = store_server(&row, ASKED, None);
        (row, server)
    });
    let remedy = |facts: &Facts| super::findings(facts, 30_000).remove(0).remedy;
    assert!(remedy(&facts).contains("`flotilla recover`"), "a region lacks its majority");
    facts.recorded = recorded.collect();
    facts.cluster = Err("no leader".to_owned());
    assert!(remedy(&facts).contains("`flotilla recover`"), "the schedulers lack theirs");
    facts.recorded.clear();
    assert!(remedy(&facts).contains("scheduler recover"), "the schedulers are separate");
}

#[test]
fn a_new_cluster_is_suggested_only_if_all_nodes_that_answer_are_empty() {
    let empty = || Ok([("awaits_cluster".to_owned(), 1), ("has_leader".to_owned(), 0)].into());
    let mut facts = nodes(&Server { answer: empty(), ..server(0) });
    facts.cluster = Err("no leader".to_owned());
    let finding = super::findings(&facts, 30_000).remove(0);
    assert!(finding.what.contains("2 of 3") && finding.what.contains("is empty"), "{finding:?}");
    assert!(!finding.remedy.contains("init"), "{finding:?}");
    facts.schedulers[0].answer = empty();
    facts.schedulers[1].answer = Err("refused".to_owned());
    assert!(super::findings(&facts, 30_000)[0].remedy.contains("`flotilla init`"));
}

#[test]
fn a_replaced_store_is_a_finding_only_while_it_has_copies() {
    let findings = |region_count| {
        found(&facts(|cluster| {
            let store = Store { id: 4, ..Default::default() };
            cluster.summary.status.stores.push(StoreRow { store, answer: Err(String::new()) });
            let view = cluster.summary.scheduler.stores.entry(4).or_default();
            view.set_life(StoreLife::Offline);
            view.problem = "it has no address".to_owned();
            view.region_count = region_count;
        }))
    };
    assert_eq!(findings(0), []);
    assert_eq!(findings(1), [("silent-store", None)]);
}

#[test]
fn a_node_whose_store_answers_is_not_to_be_removed() {
    let mut facts = nodes(&server(0));
    facts.schedulers[2].answer = Err("it is not a scheduler".to_owned());
    assert!(super::findings(&facts, 30_000)[0].remedy.contains("scheduler remove"));
    assert!(super::notes(&facts)[0].ends_with("see the log of its node"));
}

#[test]
fn a_shared_host_is_named_if_a_majority_depends_on_it() {
    let notes = |hosts: [&str; 3], copies: u64| {
        super::notes(&facts(|cluster| {
            let status = &mut cluster.summary.status;
            for (row, host) in status.stores.iter_mut().zip(hosts) {
                row.store.labels.push(StoreLabel { key: "host".into(), value: host.into() });
            }
            let peer = |id| Peer { id, store_id: id, ..Peer::default() };
            status.regions[0].region.peers = (1..=copies).map(peer).collect();
        }))
    };
    assert!(notes(["a", "b", "a"], 3)[0].starts_with("stores 1, 3 share the host a,"));
    assert!(notes(["a", "b", "c"], 3).is_empty());
    assert!(notes(["a", "b", "a"], 5).is_empty());
    assert!(notes(["a", "b", "a"], 1).is_empty());
}

#[test]
fn an_unlabelled_store_counts_for_the_host_at_its_address() {
    let notes = |addresses: [&str; 3]| {
        super::notes(&facts(|cluster| {
            let status = &mut cluster.summary.status;
            for (row, address) in status.stores.iter_mut().zip(addresses) {
                row.store.address = address.to_owned();
            }
            let label = StoreLabel { key: "host".into(), value: "a".into() };
            status.stores[2].store.labels.push(label);
            let peer = |id| Peer { id, store_id: id, ..Peer::default() };
            status.regions[0].region.peers = (1..=3).map(peer).collect();
        }))
    };
    assert!(notes(["m:1", "n:1", "m:2"])[0].starts_with("stores 1, 3 share the host a,"));
    assert!(notes(["m:1", "n:1", "o:1"]).is_empty());
}

#[test]
fn a_store_that_is_short_of_memory_gets_a_note() {
    let notes = |stalled_percent, misses, capped| {
        let metrics = [
            ("engine_budget_bytes", 128 << 20),
            ("engine_budget_capped", capped),
            ("engine_stalled_percent", stalled_percent),
            ("engine_cache_misses_per_second", misses),
        ];
        let metrics = metrics.map(|(name, value)| (name.to_owned(), value));
        let facts = facts(|cluster| cluster.stores[0].answer.as_mut().unwrap().extend(metrics));
        assert_eq!(found(&facts), []);
        super::notes(&facts).concat()
    };
    assert_eq!(notes(9, 1999, 1), "");
    assert!(notes(10, 0, 0).contains("compactions 10 % of the time"));
    assert!(notes(0, 2000, 0).contains("Raise `memory_budget_bytes`"));
    assert!(notes(0, 2000, 1).contains("Enlarge its disk"));
}

#[test]
fn a_link_is_broken_once_both_ends_have_run_for_a_while_without_it() {
    let with_silences = |silences: &[(u64, u64, u64)]| {
        found(&facts(|cluster| {
            for &(at, store_id, silent_ms) in silences {
                let mut rows = cluster.summary.status.stores.iter_mut();
                let own = rows.find(|row| row.store.id == at).unwrap().answer.as_mut().unwrap();
                own.silent_stores.push(proto::pdpb::SilentStore { store_id, silent_ms });
            }
        }))
    };
    assert_eq!(with_silences(&[(2, 3, 9000), (3, 2, 9500)]), [("broken-link", Some(9000))]);
    assert_eq!(with_silences(&[(2, 3, 9000), (3, 2, 2000)]), [], "store 3 has just started");
    assert_eq!(with_silences(&[(1, 3, 9000), (2, 3, 9000)]), [], "store 3 was paused");
}

#[test]
fn replicas_have_diverged_if_one_says_so_or_their_hashes_differ_at_one_index() {
    let with = |first: RegionStatus| {
        let facts = facts(|cluster| {
            for row in &mut cluster.summary.status.stores {
                let own = if row.store.id == 1 { first.clone() } else { RegionStatus::default() };
                let region = Some(Region { id: 7, ..Default::default() });
                let peer = Some(Peer { store_id: row.store.id, ..Default::default() });
                row.answer.as_mut().unwrap().regions = vec![RegionStatus { region, peer, ..own }];
            }
        });
        crate::health::problems(&facts).concat()
    };
    assert_eq!(with(RegionStatus { applied_index: 1, state_hash: 9, ..Default::default() }), "");
    let problem = with(RegionStatus { state_hash: 9, ..Default::default() });
    assert!(problem.ends_with("stores (1) and (2, 3) have applied different entries"), "{problem}");
    let problem = with(RegionStatus { lost_index: 5, has_diverged: true, ..Default::default() });
    assert!(problem.ends_with("the leader lacks entries committed on store 1"), "{problem}");
}
