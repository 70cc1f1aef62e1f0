//! Tests of the overview and of the events that it lists.

use proto::internalpb::Work;
use proto::{metapb, pdpb};

use super::*;
use crate::core::test_leader::Leader;

/// A report of the range between two numbers, 0 being unbounded. The first store leads.
fn report(
    leader: &mut Leader,
    id: u64,
    range: [u64; 2],
    stores: [u64; 3],
    [epoch, term]: [u64; 2],
) {
    let key = |n| if n == 0 { [][..].into() } else { codec::encode(format!("{n:05}").as_bytes()) };
    let peers = stores.map(|store_id| Peer { id: id * 10 + store_id, store_id, ..Peer::default() });
    let meta = metapb::Region {
        id,
        start_key: key(range[0]),
        end_key: key(range[1]),
        region_epoch: Some(metapb::RegionEpoch { conf_ver: epoch, version: epoch }),
        peers: peers.to_vec(),
    };
    let info = RegionInfo { meta, leader: Some(peers[0]), term, ..RegionInfo::default() };
    let _ = leader.core.region_heartbeat(info, leader.now_ms);
}

fn heartbeat(leader: &mut Leader, store_id: u64) {
    let writes = Some(pdpb::Timings { count: 100, p50_us: 1, p99_us: store_id });
    let activity =
        pdpb::StoreActivity { heartbeat_ms: 1000, interval_ms: 2000, writes, ..Default::default() };
    let stats =
        pdpb::StoreStats { store_id, activity: Some(activity.into()), ..Default::default() };
    leader.core.store_heartbeat(stats, leader.now_ms).unwrap();
}

fn run(leader: &mut Leader, ms: u64, stores: &[u64]) -> Overview {
    for _ in 0..ms / 100 {
        leader.now_ms += 100;
        stores.iter().for_each(|store| heartbeat(leader, *store));
        let _ = leader.core.tick(leader.now_ms);
    }
    leader.core.overview(Selection::default(), leader.now_ms)
}

fn events_of(leader: &Leader, region: u64) -> Vec<String> {
    let selection = Selection { region: Some(region), ..Selection::default() };
    leader.core.overview(selection, leader.now_ms).events.into_iter().map(|e| e.text).collect()
}

#[test]
fn each_change_of_a_region_is_one_event() {
    for order in [[0, 1], [1, 0]] {
        let leader = &mut Leader::with_stores();
        report(leader, 100, [0, 0], [1, 2, 3], [2, 6]);
        for (id, range) in order.map(|half| [(100, [0, 5]), (101, [5, 0])][half]) {
            report(leader, id, range, [1, 2, 3], [3, 6]);
        }
        report(leader, 101, [5, 0], [2, 1, 3], [3, 7]);
        // This report is stale, so it is refused.
        report(leader, 101, [5, 0], [3, 1, 5], [2, 9]);
        report(leader, 101, [5, 0], [2, 1, 4], [4, 7]);
        report(leader, 100, [0, 0], [1, 2, 3], [5, 6]);
        let expected = [
            "region 100 absorbed region 101",
            "region 101 moved a copy from store 3 to store 4",
            "region 101 elected store 2 after store 1, term 7",
            "region 101 split off from region 100",
        ];
        assert_eq!(events_of(leader, 101), expected);
    }
}

#[test]
fn a_reader_sees_a_lost_store_1500_ms_after_its_last_heartbeat() {
    for first_request_ms in (0..1500).step_by(100) {
        let leader = &mut Leader::with_stores();
        report(leader, 100, [0, 0], [3, 1, 2], [2, 6]);
        let healthy = run(leader, 1000, &[1, 2, 3]);
        assert_eq!(healthy.history.last().map(|s| (s.writes, s.write_p99_us)), Some((150, 3)));
        let mut seen = run(leader, first_request_ms, &[1, 2]);
        while !seen.stores[2].is_silent {
            seen = run(leader, seen.refresh_ms, &[1, 2]);
        }
        assert_eq!(seen.time_ms - healthy.time_ms, 1500);
        assert_eq!((seen.regions.without_leader, seen.regions.lacking_copies), (1, 1));
        assert_eq!(seen.events[0].text, "store 3 stopped sending heartbeats");
        assert_eq!(seen.events[0].time_ms, healthy.time_ms);
        assert_eq!(run(leader, 100, &[1, 2, 3]).events[0].text, "store 3 is back after 2 s");
    }
}

#[test]
fn a_restart_is_one_event() {
    for (away_ms, kinds) in
        [(0, ["store_restarted", "store_joined"]), (3000, ["store_back", "store_lost"])]
    {
        let leader = &mut Leader::with_stores();
        run(leader, 1000, &[1, 2, 3]);
        run(leader, away_ms, &[1, 2]);
        leader.register(3, 100);
        run(leader, 200, &[1, 2]);
        let stats = pdpb::StoreStats { store_id: 3, start_time: 9, ..Default::default() };
        leader.core.store_heartbeat(stats, leader.now_ms).unwrap();
        let events = run(leader, 200, &[1, 2]).events;
        assert_eq!([&events[0].kind, &events[1].kind], kinds);
    }
}

#[test]
fn a_store_leads_only_with_a_majority() {
    let leader = &mut Leader::with_stores();
    report(leader, 100, [0, 0], [1, 2, 3], [2, 6]);
    for (live, leaders) in [(&[1, 2, 3][..], 1), (&[1, 2], 1), (&[1], 0)] {
        let seen = run(leader, 2000, live);
        assert_eq!((seen.stores[0].leaders, seen.regions.without_leader), (leaders, 1 - leaders));
    }
}

#[test]
fn a_pause_of_the_scheduler_loses_no_store() {
    let leader = &mut Leader::with_stores();
    let before = run(leader, 1000, &[1, 2, 3]).events;
    leader.now_ms += 60_000;
    run(leader, 100, &[]);
    assert_eq!(run(leader, 100, &[1, 2, 3]).events, before);
}

#[test]
fn a_jump_of_the_clock_loses_no_store_and_brings_none_back() {
    for jump_ms in [700, 3_600_000] {
        let leader = &mut Leader::with_stores();
        run(leader, 100, &[1, 2, 3]);
        let before = run(leader, 2000, &[1, 2]).events;
        leader.now_ms += jump_ms;
        // Before the next tick, and until the next heartbeats are due.
        for ms in [0, 100, 900] {
            let seen = run(leader, ms, &[]);
            assert!(seen.stores.iter().map(|store| store.is_silent).eq([false, false, true]));
            assert_eq!(seen.events, before);
        }
        assert_eq!(run(leader, 600, &[1]).events[0].text, "store 2 stopped sending heartbeats");
    }
}

#[test]
fn events_keep_their_order_when_the_clock_is_set_back() {
    let leader = &mut Leader::with_stores();
    run(leader, 100, &[1, 2, 3]);
    run(leader, 2000, &[1, 2]);
    leader.now_ms -= 3_600_000;
    let events = run(leader, 200, &[1, 2, 3]).events;
    assert_eq!([&events[0].kind, &events[1].kind], ["store_back", "store_lost"]);
}

#[test]
fn a_new_leader_does_not_claim_to_know_when_a_store_stopped() {
    let old = Leader::with_stores();
    let leader = &mut Leader::start(&old.records, 2, old.now_ms);
    let events = run(leader, leader.core.settings.store_disconnect_ms, &[1, 2]).events;
    assert_eq!(events[0].text, "store 3 has sent no heartbeat to this leader");
}

#[test]
fn regions_may_split_and_merge_between_the_steps_of_an_overview() {
    for (width, count) in [(1, 256 + 1536), (4, 256 + 384)] {
        let leader = &mut Leader::with_stores();
        for at in (0..2048).step_by(2) {
            report(leader, 100 + at, [at, (at + 2) % 2048], [1, 2, 3], [2, 6]);
        }
        let mut builder = leader.core.begin_overview(Selection::default(), leader.now_ms);
        assert!(builder.step(&leader.core, leader.now_ms).unwrap());
        assert_eq!(builder.overview.regions.count, REGIONS_PER_STEP);
        for at in (0..2048).step_by(width as usize) {
            report(leader, 100 + at, [at, (at + width) % 2048], [1, 2, 3], [3, 6]);
        }
        while builder.step(&leader.core, leader.now_ms).unwrap() {}
        let Overview { band, regions, .. } = builder.finish();
        assert_eq!([regions.count, band.iter().map(|part| part.regions.count).sum()], [count; 2]);
        assert!(band.len() <= SEGMENTS_MAX && band.last().unwrap().end.is_empty());
        assert!(band.windows(2).all(|pair| pair[0].end == pair[1].start));
    }
}

#[test]
fn ten_thousand_regions_make_a_small_answer() {
    let leader = &mut Leader::with_stores();
    run(leader, 100, &[1, 2, 3]);
    for at in 0..10_000 {
        for term in [6, 7] {
            report(leader, 100 + at, [at, (at + 1) % 10_000], [1, 2, 3], [2, term]);
        }
    }
    let all = run(leader, 0, &[]);
    assert_eq!(all.band.iter().map(|segment| segment.leaders[&1]).sum::<usize>(), 10_000);
    assert!(all.band.windows(2).all(|pair| pair[0].end == pair[1].start));
    assert!(serde_json::to_string(&all).unwrap().len() < 32 << 10);
    assert!(all.events.iter().any(|event| event.text == "store 1 joined"));
    assert_eq!(events_of(leader, 100), ["region 100 elected store 1 again, term 7"]);
    let ids = |first, count| -> Vec<u64> {
        let selection = Selection { first, count: Some(count), ..Selection::default() };
        leader.core.overview(selection, 0).band.iter().map(|segment| segment.id).collect()
    };
    assert_eq!(ids(7, 2), [107, 108]);
    assert_eq!(ids(9_999, usize::MAX), [10_099]);
    assert!(ids(usize::MAX, usize::MAX).is_empty() && ids(0, 0).is_empty());
}

#[test]
fn like_events_are_grouped_until_a_pause_or_an_event_of_a_store() {
    let leader = &mut Leader::with_stores();
    let elect = |leader: &mut Leader, regions, term| {
        for at in 0..regions {
            report(leader, 100 + at, [at, (at + 1) % 200], [1, 2, 3], [2, term]);
        }
    };
    run(leader, 100, &[1, 2, 3]);
    (5..7).for_each(|term| elect(leader, 200, term));
    let since_ms = leader.now_ms;
    run(leader, 9000, &[1, 2, 3]);
    elect(leader, 100, 7);
    run(leader, 11_000, &[1, 2, 3]);
    elect(leader, 3, 8);
    run(leader, 100, &[1, 2, 3]);
    run(leader, 2000, &[1, 2]);
    elect(leader, 70, 9);
    let groups = run(leader, 0, &[]).event_groups;
    let shown: Vec<_> = groups.iter().map(|group| (&*group.events[0].kind, group.count)).collect();
    let expected = [("election", 70), ("store_lost", 1), ("election", 3), ("election", 300)];
    assert_eq!(shown[..4], expected);
    assert!(shown.contains(&("store_joined", 3)), "{shown:?}");
    assert_eq!((groups[3].since_ms, groups[3].events.len()), (since_ms, 5));
    assert_eq!(groups[0].events[0].region, Some(169));
}

#[test]
fn a_key_is_found_as_a_raw_and_as_a_transactional_key() {
    let leader = &mut Leader::with_stores();
    for at in 0..600 {
        report(leader, 100 + at, [at, (at + 1) % 600], [1, 2, 3], [2, 6]);
    }
    let find = |key: &'static [u8]| {
        let selection = Selection { key: Some(key.into()), count: Some(0), ..Selection::default() };
        let Overview { raw_key, txn_key, .. } = leader.core.overview(selection, 0);
        [raw_key, txn_key].map(|found| found.map(|found| (found.region, found.position)))
    };
    // A key is below its own encoding, which is the boundary here.
    assert_eq!(find(b"00300"), [Some((399, 299)), Some((400, 300))]);
    assert_eq!(find(b"00300x"), [Some((400, 300)); 2]);
    assert_eq!(find(b"\0"), [Some((100, 0)); 2]);
    assert_eq!(find(b"z"), [Some((699, 599)); 2]);
}

#[test]
fn a_load_between_two_rows_of_the_work_is_shown() {
    let leader = &mut Leader::with_stores();
    report(leader, 100, [0, 5], [1, 2, 3], [2, 6]);
    report(leader, 101, [5, 0], [1, 2, 3], [2, 6]);
    let mut work_for = |ms, id, of_leader| {
        let known = leader.core.regions.by_id(RegionId::new(id)).unwrap().clone();
        let info = known.with_work(Some(Work { of_leader, ..Work::default() }));
        let _ = leader.core.region_heartbeat(info, leader.now_ms).unwrap();
        let rows = run(leader, ms, &[1, 2, 3]).work_history;
        Vec::from_iter(rows.into_iter().map(|row| row.work))
    };
    assert_eq!(work_for(2000, 101, 400), [[0, 400]]);
    work_for(3000, 100, 9_000_000);
    assert_eq!(work_for(7000, 100, 0), [[9_000_000, 400], [0, 400]]);
}

#[test]
fn boundaries_read_as_keys() {
    assert_eq!(boundary_text(b""), "");
    assert_eq!(boundary_text(&codec::boundary_at_or_below(b"m").unwrap()), "m");
    assert_eq!(boundary_text(&codec::encode(b"a\n\xff")), "a\\n\\xff");
    assert_eq!(boundary_text(&codec::encode(&[0xff; 8])), "\\xff".repeat(8));
    assert_eq!(boundary_text(&codec::encode(&[b'a'; 4000])), "a".repeat(96) + "…");
}
