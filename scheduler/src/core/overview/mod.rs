//! Builds the [`Overview`], in one pass over the regions that allocates only for each segment.
//!
//! The pass goes in short steps, between which the scheduler serves timestamps. It is no snapshot:
//! a region that splits or merges at the position of the pass is missing from this one answer.

pub(super) mod history;

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::ids::RegionId;
use proto::metapb::{Peer, PeerRole};
use proto::{codec, escape, flotillapb};

use self::history::{RegionEvent, events_between};
use super::Scheduler;
use super::cluster::bootstrap::sentinel;
use super::cluster::region_info::{RegionInfo, is_down};
use super::cluster::store::{StoreCondition, StoreInfo, condition_name};
use super::operator::step::Step;
use super::placement::has_majority;
use crate::overview::{
    Gateway, KeyLocation, Operator, Overview, RegionTotals, Segment, Selection, Store,
};

const REGIONS_PER_STEP: usize = 256;
const SEGMENTS_MAX: usize = 64;
const OPERATORS_MAX: usize = 50;
const KEY_BYTES_MAX: usize = 96;
const REFRESH_MS_MIN: u64 = 100;
const REFRESH_MS_MAX: u64 = 1000;

/// An overview to which the regions are being added.
pub(crate) struct OverviewBuilder {
    overview: Overview,
    selection: Selection,
    /// The selected key as transactions store it.
    encoded_key: Option<Bytes>,
    per_segment: usize,
    replicas: usize,
    /// The ids of the stores whose heartbeats are on time, in ascending order.
    live_stores: Vec<u64>,
    damaged_peers: BTreeSet<u64>,
    /// Where the next step starts.
    next_key: Bytes,
}

impl Scheduler {
    /// Builds the whole overview at once, without the members of the scheduler.
    pub fn overview(&self, selection: Selection, time_ms: u64) -> Overview {
        let mut builder = self.begin_overview(selection, time_ms);
        while builder.step(self) {}
        builder.finish()
    }

    pub(crate) fn begin_overview(&self, selection: Selection, time_ms: u64) -> OverviewBuilder {
        let now_ms = self.time.at(time_ms);
        let members = || self.stores.iter().filter(|store| !store.is_tombstone());
        let stores: Vec<_> = members().map(|store| self.store_overview(store, now_ms)).collect();
        let live_stores = stores.iter().filter(|s| !s.is_silent).map(|store| store.id).collect();
        let deadlines =
            members().map(|store| self.history.overdue_in_ms(store, &self.settings, now_ms));
        let refresh_ms = deadlines.filter(|ms| *ms > 0).fold(REFRESH_MS_MAX, u64::min);
        let operators = self.schedule.operators.to_proto(false, OPERATORS_MAX, now_ms);
        let waiting = (!self.is_bootstrapped()).then(|| {
            let (started, wanted) = self.stores_awaited();
            format!("waiting for stores: {started} of {wanted} have started")
        });
        let overview = Overview {
            cluster_id: self.cluster_id.to_string(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            time_ms,
            leader_since_ms: self.history.since_ms,
            refresh_ms: refresh_ms.max(REFRESH_MS_MIN),
            notice: self.recovery_advice().or(waiting).unwrap_or_default(),
            schedulers: Vec::new(),
            stores,
            gateways: self.gateway_overviews(),
            regions: RegionTotals::default(),
            band: Vec::new(),
            end_of_keys: boundary_text(&sentinel()),
            raw_key: None,
            txn_key: None,
            operator_count: self.schedule.operators.running().count(),
            operators: operators.into_iter().map(operator).collect(),
            events: self.history.events(selection.region.map(RegionId::new)),
            event_groups: self.history.event_groups(),
            history: self.history.samples.iter().copied().collect(),
        };
        let rest = self.regions.len().saturating_sub(selection.first);
        let stats = members().filter_map(|store| store.stats.as_ref());
        let damaged = stats.flat_map(|stats| &stats.damaged_peers).filter_map(|d| Some(d.peer?.id));
        OverviewBuilder {
            overview,
            encoded_key: selection.key.as_deref().map(codec::encode),
            per_segment: selection.count.unwrap_or(rest).min(rest).div_ceil(SEGMENTS_MAX).max(1),
            selection,
            replicas: self.cluster_view(now_ms).target_replicas(),
            live_stores,
            damaged_peers: damaged.collect(),
            next_key: Bytes::new(),
        }
    }

    fn gateway_overviews(&self) -> Vec<Gateway> {
        let gateway = |address: &String, is_silent| Gateway { address: address.clone(), is_silent };
        let mut gateways = Vec::new();
        for registered in &self.registrations.gateways {
            gateways.extend(registered.running.iter().map(|address| gateway(address, false)));
            gateways.extend(registered.silent.iter().map(|address| gateway(address, true)));
        }
        gateways.sort_by(|one, other| one.address.cmp(&other.address));
        gateways
    }

    fn store_overview(&self, store: &StoreInfo, now_ms: u64) -> Store {
        let is_silent = self.history.overdue_in_ms(store, &self.settings, now_ms) == 0;
        let state = match store.condition(&self.settings, now_ms) {
            StoreCondition::Up if is_silent => "silent",
            StoreCondition::Up if store.stats.is_none() => "waiting",
            condition => condition_name(condition),
        };
        let stats = store.stats.clone().unwrap_or_default();
        let [reads, writes, syncs] = if is_silent { Default::default() } else { store.rates() };
        Store {
            id: store.meta.id,
            address: store.meta.address.clone(),
            labels: store.meta.labels.iter().map(|l| (l.key.clone(), l.value.clone())).collect(),
            state: state.to_owned(),
            is_silent,
            is_busy: stats.is_busy && !is_silent,
            problem: self.store_problem(store, now_ms),
            heard_ms_ago: store.heartbeat_age_ms(now_ms),
            leaders: 0,
            peers: self.regions.counts(store.id()).1,
            disk_capacity_bytes: stats.capacity,
            disk_available_bytes: stats.available,
            disk_used_bytes: stats.used_size,
            memory_bytes: stats.activity.map_or(0, |activity| activity.memory_bytes),
            reads,
            writes,
            syncs,
        }
    }

    /// The events that a report shows, if it is accepted.
    pub(super) fn events_of(&self, report: &RegionInfo) -> Vec<RegionEvent> {
        let Some(before) = self.regions.by_key(&report.meta.start_key) else { return Vec::new() };
        let operator = self.schedule.operators.of_region(report.id());
        let mut steps = operator.into_iter().flat_map(|operator| &operator.plan.steps);
        let transfers = steps.any(|step| matches!(step, Step::TransferLeader { .. }));
        events_between(before, report, transfers)
    }

    /// Records the events of an accepted report. A region that is not new has absorbed the regions
    /// that it displaces.
    pub(super) fn record_events(
        &mut self,
        id: RegionId,
        events: &[RegionEvent],
        gone: &[RegionId],
    ) {
        let is_new = matches!(events, [RegionEvent::Split { .. }]);
        let merges = gone.iter().filter(|_| !is_new).map(|&source| RegionEvent::Merge { source });
        for event in events.iter().copied().chain(merges) {
            self.history.record(self.time, id, event);
        }
    }
}

impl OverviewBuilder {
    /// Adds the next regions. Returns whether more follow.
    pub(crate) fn step(&mut self, core: &Scheduler) -> bool {
        let from = std::mem::take(&mut self.next_key);
        let mut regions = core.regions.entries_from(&from, REGIONS_PER_STEP).peekable();
        while let Some(info) = regions.next() {
            let ends_step = regions.peek().is_none();
            self.add_region(info, ends_step);
            if ends_step {
                self.next_key = info.meta.end_key.clone();
            }
        }
        !self.next_key.is_empty()
    }

    pub(crate) fn finish(self) -> Overview {
        self.overview
    }

    fn add_region(&mut self, info: &RegionInfo, ends_step: bool) {
        let Overview { stores, regions: totals, band, raw_key, txn_key, .. } = &mut self.overview;
        let is_live = |peer: &Peer| self.live_stores.binary_search(&peer.store_id).is_ok();
        let leader = info.leader.filter(|peer| is_live(peer) && has_majority(info, is_live));
        if let Some(Ok(led)) = leader.map(|l| stores.binary_search_by_key(&l.store_id, |s| s.id)) {
            stores[led].leaders += 1;
        }
        let voters = info.meta.peers.iter().filter(|peer| peer.role() != PeerRole::Learner);
        let copies = voters
            .filter(|p| is_live(p) && !is_down(info, p.id) && !self.damaged_peers.contains(&p.id));
        let at = totals.count;
        let lacks_copies = copies.count() < self.replicas;
        add(totals, info, leader.is_some(), lacks_copies);

        for (key, location) in [(&self.selection.key, raw_key), (&self.encoded_key, txn_key)] {
            if key.as_ref().is_some_and(|key| info.meta.contains(key)) {
                *location = Some(KeyLocation { region: info.meta.id, position: at });
            }
        }
        let Selection { first, count, .. } = self.selection;
        let end = first.saturating_add(count.unwrap_or(usize::MAX));
        if !(first..end).contains(&at) {
            return;
        }
        // Splits during the pass may make the last segment longer.
        let index = ((at - first) / self.per_segment).min(SEGMENTS_MAX - 1);
        if index == band.len() {
            let start = boundary_text(&info.meta.start_key);
            let peers = info.meta.peers.iter().map(|peer| peer.store_id).collect();
            band.push(Segment { first: at, id: info.meta.id, start, peers, ..Segment::default() });
        }
        let segment = &mut band[index];
        add(&mut segment.regions, info, leader.is_some(), lacks_copies);
        if let Some(leader) = leader {
            *segment.leaders.entry(leader.store_id).or_default() += 1;
        }
        if ends_step || segment.regions.count == self.per_segment || at + 1 == end {
            segment.end = boundary_text(&info.meta.end_key);
        }
    }
}

fn add(totals: &mut RegionTotals, info: &RegionInfo, has_leader: bool, lacks_copies: bool) {
    let add = |sum: &mut u64, value| *sum = sum.saturating_add(value);
    totals.count += 1;
    totals.without_leader += usize::from(!has_leader);
    totals.lacking_copies += usize::from(lacks_copies);
    add(&mut totals.bytes, info.approximate_size);
    add(&mut totals.keys, info.approximate_keys);
    if has_leader {
        add(&mut totals.keys_read_per_second, info.flow.read_keys);
        add(&mut totals.keys_written_per_second, info.flow.write_keys);
    }
}

fn operator(operator: flotillapb::Operator) -> Operator {
    let flotillapb::Operator { origin, description, steps, step, age_ms, .. } = operator;
    let id = operator.operator_id;
    let region = operator.region_id;
    Operator { id, region, origin, description, steps, step, age_ms }
}

/// A boundary as the key that it encodes, if any. The encoding of `l\xff…\xff` is just below the
/// raw key `m` ([`codec::boundary_at_or_below`]), and is shown as `m`.
fn boundary_text(boundary: &[u8]) -> String {
    let mut key = codec::decode(boundary).unwrap_or_default().to_vec();
    if let [_, _, _, _, _, _, _, 0xff] = key[..]
        && let Some(last) = key.iter().rposition(|byte| *byte != 0xff)
    {
        key.truncate(last + 1);
        key[last] += 1;
    }
    let shown = if key.is_empty() { boundary } else { &key };
    match shown.split_at_checked(KEY_BYTES_MAX) {
        Some((start, [_, ..])) => escape::show(start) + "…",
        _ => escape::show(shown),
    }
}

#[cfg(test)]
mod tests {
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
        let key =
            |n| if n == 0 { [][..].into() } else { codec::encode(format!("{n:05}").as_bytes()) };
        let peers =
            stores.map(|store_id| Peer { id: id * 10 + store_id, store_id, ..Peer::default() });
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
        let activity = pdpb::StoreActivity {
            heartbeat_ms: 1000,
            interval_ms: 2000,
            writes,
            ..Default::default()
        };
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
            assert_eq!(
                (seen.stores[0].leaders, seen.regions.without_leader),
                (leaders, 1 - leaders)
            );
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
            assert!(builder.step(&leader.core));
            assert_eq!(builder.overview.regions.count, REGIONS_PER_STEP);
            for at in (0..2048).step_by(width as usize) {
                report(leader, 100 + at, [at, (at + width) % 2048], [1, 2, 3], [3, 6]);
            }
            while builder.step(&leader.core) {}
            let Overview { band, regions, .. } = builder.finish();
            assert_eq!(
                [regions.count, band.iter().map(|part| part.regions.count).sum()],
                [count; 2]
            );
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
        let shown: Vec<_> =
            groups.iter().map(|group| (&*group.events[0].kind, group.count)).collect();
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
            let selection =
                Selection { key: Some(key.into()), count: Some(0), ..Selection::default() };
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
    fn boundaries_read_as_keys() {
        assert_eq!(boundary_text(b""), "");
        assert_eq!(boundary_text(&codec::boundary_at_or_below(b"m").unwrap()), "m");
        assert_eq!(boundary_text(&codec::encode(b"a\n\xff")), "a\\n\\xff");
        assert_eq!(boundary_text(&codec::encode(&[0xff; 8])), "\\xff".repeat(8));
        assert_eq!(boundary_text(&codec::encode(&[b'a'; 4000])), "a".repeat(96) + "…");
    }
}
