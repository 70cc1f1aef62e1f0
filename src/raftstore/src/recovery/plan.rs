//! The planner: a pure function from the survivors' reports to a plan.
//!
//! The boundaries of all reported regions cut the key space into *segments*. A region is *live* if
//! it goes on by itself. Each segment outside the live regions is recovered from the peer with its
//! newest data: of two regions with a common key the one with the higher version is the later, and
//! within a region the log that would win an election has every committed entry of the others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use prost::Message;
use proto::flotillapb::recovered_range::Loss;
use proto::flotillapb::{RecoveredRange, RecoveryPlan, RegionPeer, SurvivorReport};
use proto::metapb::Region;

use super::fence::PeerSet;
use super::survivors::{Survivor, Survivors, version};
use crate::apply::merge::MERGE_VERSION_GAP;

/// How far the new regions' version is above all known ones. Clients may have learned of merges
/// from the lost stores that nobody else knows, and ignore a region with a lower version.
const VERSION_GAP: u64 = 1000 * MERGE_VERSION_GAP;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("no store is left: start a new one, then plan again")]
    NoStore,
    #[error("region {region} is still catching up on store {store}: plan again in a moment")]
    CatchingUp { region: u64, store: u64 },
}

/// Plans the recovery without the `lost` stores, from the reports of all others. `known` are the
/// regions as the scheduler knows them: they decide nothing but the new version and the warnings.
/// The new regions have no ids yet.
pub fn plan(
    lost: &[u64],
    reports: &[SurvivorReport],
    known: &[Region],
) -> Result<RecoveryPlan, PlanError> {
    let survivors = Survivors::of(reports);
    let stores: Vec<u64> = survivors.stores.iter().copied().collect();
    if stores.is_empty() {
        return Err(PlanError::NoStore);
    }
    let executed = reports.iter().flat_map(|report| &report.executed);
    let discarded_before = PeerSet::of(executed.flat_map(|plan| &plan.discarded));
    let mut planner = Planner::new(survivors, known, discarded_before);
    planner.find_live_regions();
    let discarded = planner.discarded()?;
    let newest = planner.segments.iter().map(Segment::newest_version).max().unwrap_or(0);
    let mut plan = RecoveryPlan {
        lost_store_ids: BTreeSet::from_iter(lost).into_iter().copied().collect(),
        ranges: planner.ranges(&stores),
        surviving_store_ids: stores,
        discarded,
        version: newest.saturating_add(VERSION_GAP),
        ..RecoveryPlan::default()
    };
    plan.id = checksum(plan.clone());
    Ok(plan)
}

/// The checksum covers which data are kept where, but nothing that changes while the live regions
/// work.
fn checksum(mut plan: RecoveryPlan) -> u32 {
    plan.version = 0;
    if !plan.ranges.is_empty() {
        plan.discarded.clear();
    }
    for range in &mut plan.ranges {
        range.unapplied_entries = 0;
        range.known_region_ids.clear();
    }
    crc32fast::hash(&plan.encode_to_vec()).max(1)
}

/// The keys from `start` to the start of the next segment.
#[derive(Default)]
struct Segment<'a> {
    start: Bytes,
    /// The peers that have its data, each with a version in which it has them.
    copies: Vec<(u64, Survivor<'a>)>,
    known: Option<&'a Region>,
    /// The version of the live region that has it.
    live_version: Option<u64>,
}

impl<'a> Segment<'a> {
    fn newest_version(&self) -> u64 {
        let versions = self.copies.iter().map(|(version, _)| *version);
        versions.chain(self.known.map(version)).max().unwrap_or(0)
    }

    fn best_copy(&self) -> (Option<Survivor<'a>>, Loss) {
        let best = self
            .copies
            .iter()
            .max_by_key(|(version, copy)| (!copy.peer.is_damaged, *version, copy.log_end()));
        let Some(&(version, best)) = best else { return (None, Loss::Everything) };
        let is_removed = self.known.is_some_and(|known| best.is_removed_in(known));
        let loss = if best.peer.is_damaged {
            Loss::Damaged
        } else if version < self.newest_version() || is_removed || best.peer.has_lost_entries {
            Loss::Outdated
        } else {
            Loss::LatestWrites
        };
        (Some(best), loss)
    }
}

struct Planner<'a> {
    survivors: Survivors<'a>,
    discarded_before: PeerSet,
    segments: Vec<Segment<'a>>,
    /// The live regions by id, in their newest applied state.
    live: BTreeMap<u64, &'a Region>,
}

/// The position of the segment that contains `key`.
fn segment_of(segments: &[Segment<'_>], key: &Bytes) -> usize {
    segments.partition_point(|segment| segment.start <= *key) - 1
}

/// The positions of the segments of a reported region.
fn span(segments: &[Segment<'_>], region: &Region) -> Range<usize> {
    let end = &region.end_key;
    let end = if end.is_empty() { segments.len() } else { segment_of(segments, end) };
    segment_of(segments, &region.start_key)..end
}

impl<'a> Planner<'a> {
    fn new(survivors: Survivors<'a>, known: &'a [Region], discarded_before: PeerSet) -> Self {
        let reported = survivors.iter().flat_map(|peer| peer.versions().chain([peer.region]));
        let keys = reported.chain(known).flat_map(|region| [&region.start_key, &region.end_key]);
        let starts: BTreeSet<Bytes> = keys.cloned().chain([Bytes::new()]).collect();
        let mut segments: Vec<_> =
            starts.into_iter().map(|start| Segment { start, ..Segment::default() }).collect();
        for survivor in survivors.iter() {
            for region in survivor.versions() {
                for at in span(&segments, region) {
                    segments[at].copies.push((version(region), survivor));
                }
            }
        }
        for region in known {
            span(&segments, region).for_each(|at| segments[at].known = Some(region));
        }
        Planner { survivors, discarded_before, segments, live: BTreeMap::new() }
    }

    fn first_segment(&self, region: &Region) -> &Segment<'a> {
        &self.segments[segment_of(&self.segments, &region.start_key)]
    }

    /// Decides the regions from left to right, so that a merge target is decided before its source.
    fn find_live_regions(&mut self) {
        for Survivor { region, peer, .. } in self.survivors.newest() {
            let id = region.id;
            let own = version(region);
            // A region never loses its start key while it lives.
            let mut copies = self.first_segment(region).copies.iter();
            let is_merged = copies.any(|(version, copy)| *version > own && copy.region.id != id);
            // Only a live target that has not merged it yet ends the freeze.
            let stays_frozen = peer.merge_target.as_ref().is_some_and(|target| {
                self.first_segment(target).live_version.is_none_or(|version| version > own)
            });
            let has_ended = self.discarded_before.contains(id, 0);
            if is_merged || stays_frozen || has_ended || !self.survivors.can_elect(id) {
                continue;
            }
            self.live.insert(id, region);
            let versions = self.survivors.of_region(id).flat_map(Survivor::versions);
            for region in versions.filter(|region| version(region) >= own) {
                for at in span(&self.segments, region) {
                    self.segments[at].live_version = Some(own);
                }
            }
        }
    }

    fn is_live_member(&self, survivor: Survivor<'_>) -> bool {
        self.live.get(&survivor.region.id).is_some_and(|live| !survivor.is_removed_in(live))
    }

    /// The peers with keys outside the live regions, and the merge sources that their logs need.
    fn discarded(&self) -> Result<Vec<RegionPeer>, PlanError> {
        let segments = |region| span(&self.segments, region).map(|at| &self.segments[at]);
        let mut found = BTreeSet::new();
        for survivor in self.survivors.iter() {
            let mut all = survivor.versions().chain([survivor.region]).flat_map(segments);
            let is_affected = all.any(|segment| segment.live_version.is_none())
                || self.discarded_before.contains(survivor.region.id, survivor.peer.peer_id);
            if !is_affected || self.is_live_member(survivor) && !survivor.has_data() {
                continue;
            }
            let copies =
                survivor.peer.later.iter().flat_map(segments).flat_map(|segment| &segment.copies);
            let sources = copies.map(|(_, copy)| *copy).filter(|copy| copy.store == survivor.store);
            for RegionPeer { region_id, peer_id } in sources.chain([survivor]).map(Survivor::id) {
                found.insert((
                    region_id,
                    if self.live.contains_key(&region_id) { peer_id } else { 0 },
                ));
            }
        }
        let found: Vec<_> = found
            .into_iter()
            .map(|(region_id, peer_id)| RegionPeer { region_id, peer_id })
            .collect();
        self.check_settled(&PeerSet::of(&found))?;
        Ok(found)
    }

    /// A member of a live region must first have applied the split that takes lost keys from it,
    /// and a merge that needs a discarded peer.
    fn check_settled(&self, discarded: &PeerSet) -> Result<(), PlanError> {
        let is_discarded =
            |copy: Survivor<'_>| discarded.contains(copy.region.id, copy.peer.peer_id);
        for survivor in self.survivors.iter() {
            let Survivor { store, region, peer } = survivor;
            let is_member = self.is_live_member(survivor);
            let may_lack_merge = is_member
                && survivor.has_data()
                && self.live.get(&region.id).is_some_and(|live| {
                    version(live).saturating_sub(version(region)) > MERGE_VERSION_GAP
                });
            let right = self.segments.get(span(&self.segments, region).end);
            let mut right = right.into_iter().flat_map(|segment| &segment.copies);
            if is_discarded(survivor) && (is_member || peer.is_installing)
                || may_lack_merge
                    && right.any(|(_, copy)| copy.store == store && is_discarded(*copy))
            {
                return Err(PlanError::CatchingUp { region: region.id, store });
            }
        }
        Ok(())
    }

    /// Neighbouring segments with the same survivor form one range. Empty ranges go to the stores
    /// in turn.
    fn ranges(&self, stores: &[u64]) -> Vec<RecoveredRange> {
        // The boundary between the first two regions of a cluster must stay: some TiKV clients scan
        // in a circle if the region of their keys has no end key.
        let sentinel = proto::codec::encode(&[0xff; 16]);
        let mut ranges: Vec<RecoveredRange> = Vec::new();
        for (at, segment) in self.segments.iter().enumerate() {
            if segment.live_version.is_some() {
                continue;
            }
            let (best, loss) = segment.best_copy();
            let survivor = best.map(Survivor::id);
            let continued = ranges.pop_if(|last| {
                last.end_key == segment.start
                    && last.survivor == survivor
                    && segment.start != sentinel
            });
            let mut range = continued.unwrap_or_else(|| RecoveredRange {
                start_key: segment.start.clone(),
                store_id: best.map_or(stores[ranges.len() % stores.len()], |best| best.store),
                survivor,
                ..RecoveredRange::default()
            });
            if let Some(best) = best {
                (range.last_term, range.last_index) = best.log_end();
                range.unapplied_entries = range.last_index.saturating_sub(best.peer.applied_index);
            }
            range.end_key =
                self.segments.get(at + 1).map(|next| next.start.clone()).unwrap_or_default();
            range.set_loss(loss.max(range.loss()));
            range.known_region_ids.extend(segment.known.map(|known| known.id));
            range.known_region_ids.dedup();
            ranges.push(range);
        }
        ranges
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use proto::flotillapb::SurvivingPeer;
    use proto::metapb::{Peer, PeerRole, RegionEpoch};

    use super::*;

    /// `range` is `start-end`; `members` are store ids with `l`, `+` or `-` for other roles than
    /// voter.
    fn region(id: u64, range: &str, version: u64, members: &str) -> Region {
        let member = |text: &str| {
            let store_id: u64 = text[..1].parse().unwrap();
            let role = match &text[1..] {
                "l" => PeerRole::Learner,
                "+" => PeerRole::IncomingVoter,
                "-" => PeerRole::DemotingVoter,
                _ => PeerRole::Voter,
            };
            let mut peer = Peer { id: 10 * id + store_id, store_id, ..Peer::default() };
            peer.set_role(role);
            peer
        };
        let (start, end) = range.split_once('-').unwrap();
        Region {
            id,
            start_key: start.to_owned().into(),
            end_key: end.to_owned().into(),
            region_epoch: Some(RegionEpoch { conf_ver: 1, version }),
            peers: members.split_whitespace().map(member).collect(),
        }
    }

    fn on(store: u64, region: &Region, (last_term, last_index): (u64, u64)) -> SurvivingPeer {
        let peer_id = 10 * region.id + store;
        let region = Some(region.clone());
        SurvivingPeer { peer_id, region, last_term, last_index, ..SurvivingPeer::default() }
    }

    fn reports(peers: &[SurvivingPeer]) -> Vec<SurvivorReport> {
        let report = |store_id| SurvivorReport {
            store_id,
            peers: peers.iter().filter(|peer| peer.peer_id % 10 == store_id).cloned().collect(),
            ..SurvivorReport::default()
        };
        (1..=3).map(report).collect()
    }

    fn planned(peers: &[SurvivingPeer], known: &[Region]) -> RecoveryPlan {
        plan(&[7, 8, 9], &reports(peers), known).unwrap()
    }

    /// Each range with the id of the kept peer and the loss.
    fn rows(peers: &[SurvivingPeer], known: &[Region]) -> Vec<String> {
        let row = |range: &RecoveredRange| {
            let start = range.start_key.escape_ascii();
            let end = range.end_key.escape_ascii();
            format!(
                "{start}-{end} {} {:?}",
                range.survivor.unwrap_or_default().peer_id,
                range.loss()
            )
        };
        planned(peers, known).ranges.iter().map(row).collect()
    }

    const LOG: (u64, u64) = (6, 10);

    #[test]
    fn only_a_region_without_a_majority_of_voters_is_recovered() {
        for (members, is_recovered) in [
            ("1 2 7", false),
            ("1 7l 8l", false),
            ("1 2 3+ 7-", false),
            ("1 7", true),
            ("1 2l 3l 7 8", true),
            ("1l 7 8 9", true),
            ("1 7 2+ 8-", true),
            ("1 7 8+ 2-", true),
        ] {
            let plan = planned(&[on(1, &region(1, "-", 1, members), LOG)], &[]);
            assert_eq!(plan.ranges.len(), usize::from(is_recovered), "{members}");
            assert_eq!(plan.discarded.len(), plan.ranges.len(), "{members}");
        }
    }

    #[test]
    fn the_log_with_the_later_term_wins_and_wrong_data_come_last() {
        let five = region(1, "-", 1, "1 2 7 8 9");
        assert_eq!(rows(&[on(1, &five, (6, 11)), on(2, &five, LOG)], &[]), ["- 11 LatestWrites"]);
        assert_eq!(rows(&[on(1, &five, (7, 9)), on(2, &five, LOG)], &[]), ["- 11 LatestWrites"]);
        let peers =
            [SurvivingPeer { is_damaged: true, ..on(1, &five, (7, 20)) }, on(2, &five, LOG)];
        assert_eq!(rows(&peers, &[]), ["- 12 LatestWrites"]);
        assert_eq!(rows(&peers[..1], &[]), ["- 11 Damaged"]);
    }

    #[test]
    fn a_voter_that_was_destroyed_or_has_lost_entries_does_not_count() {
        let three = region(1, "-", 1, "1 2 7");
        let peers =
            [on(1, &three, LOG), SurvivingPeer { has_lost_entries: true, ..on(2, &three, (6, 7)) }];
        assert_eq!(rows(&peers, &[]), ["- 11 LatestWrites"]);
        let mut reports = reports(&peers[..1]);
        reports[1].tombstones.push(RegionPeer { region_id: 1, peer_id: 12 });
        assert_eq!(plan(&[7], &reports, &[]).unwrap().ranges.len(), 1);
    }

    #[test]
    fn a_stale_peer_gives_only_the_keys_that_no_newer_one_has() {
        let stale = on(1, &region(1, "-", 1, "1 7 8"), (9, 99));
        let live = region(2, "d-h", 3, "2 3 7");
        let newer = region(3, "h-m", 3, "2 7 8");
        let known = [region(4, "m-", 5000, "7 8 9")];
        let peers = [stale, on(2, &live, LOG), on(2, &newer, LOG)];
        assert_eq!(
            rows(&peers, &known),
            ["-d 11 LatestWrites", "h-m 32 LatestWrites", "m- 11 Outdated"]
        );
        assert_eq!(planned(&peers, &known).version, 5000 + VERSION_GAP);
        assert_eq!(
            rows(&peers[1..], &known),
            ["-d 0 Everything", "h-m 32 LatestWrites", "m- 0 Everything"]
        );
    }

    #[test]
    fn a_frozen_source_needs_its_target_and_a_majority_that_needs_no_snapshot() {
        for (members, other_log, ranges) in
            [("1 2 7", LOG, 0), ("1 7 8", LOG, 2), ("1 2 7", (5, 5), 1)]
        {
            let target = region(1, "-m", 2, members);
            let mut source = on(1, &region(2, "m-", 1002, "1 2 7"), LOG);
            source.merge_target = Some(target.clone());
            source.applied_index = LOG.1;
            let other = on(2, &region(2, "m-", 2, "1 2 7"), other_log);
            assert_eq!(rows(&[on(1, &target, LOG), source, other], &[]).len(), ranges);
        }
    }

    #[test]
    fn of_a_live_region_only_a_removed_peer_is_discarded() {
        let before_split = on(1, &region(1, "-", 1, "1 2 3"), LOG);
        let with = |members| [before_split.clone(), on(2, &region(1, "-m", 2, members), (6, 20))];
        let refusal = PlanError::CatchingUp { region: 1, store: 1 };
        assert_eq!(plan(&[7], &reports(&with("1 2 3")), &[]), Err(refusal));
        assert_eq!(
            planned(&with("2 3"), &[]).discarded,
            [RegionPeer { region_id: 1, peer_id: 11 }]
        );
        assert_eq!(plan(&[7], &[], &[]), Err(PlanError::NoStore));
    }

    #[test]
    fn the_id_changes_with_a_kept_log_but_not_with_live_regions() {
        let id = |kept, live| {
            let left = region(1, "-m", 2, "1 7 8");
            let right = region(2, "m-", live, "1 2 7");
            planned(&[on(1, &left, (6, kept)), on(1, &right, (6, live))], &[]).id
        };
        assert_eq!(id(10, 10), id(10, 11));
        assert_ne!(id(10, 10), id(11, 10));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        /// The ranges of the reports are arbitrary, also reversed.
        #[test]
        fn every_key_is_recovered_once_from_its_newest_copy(
            drawn in prop::collection::vec((1..=3_u64, "[b-f]?-[b-f]?", 1..5_u64, 5..9_u64), 0..8)
        ) {
            let peer = |(id, (store, range, version, index)): (u64, (u64, String, u64, u64))| {
                on(store, &region(id, &range, version, &format!("{store} 7 8")), (6, index))
            };
            let peers: Vec<_> = (1..).zip(drawn).map(peer).collect();
            let made = planned(&peers, &[]);
            let reversed: Vec<_> = reports(&peers).into_iter().rev().collect();
            prop_assert_eq!(&plan(&[9, 8, 7], &reversed, &[]).unwrap(), &made);
            for key in ["a", "b", "c", "d", "e", "f"] {
                let has = |start: &Bytes, end: &Bytes| *start <= key && (end.is_empty() || *end > key);
                let rank = |peer: &SurvivingPeer| {
                    let region = peer.region.as_ref().filter(|r| has(&r.start_key, &r.end_key))?;
                    Some((version(region), peer.last_index))
                };
                let mut ranges = made.ranges.iter().filter(|r| has(&r.start_key, &r.end_key));
                let kept = ranges.next().unwrap().survivor.unwrap_or_default().peer_id;
                prop_assert!(ranges.next().is_none());
                let kept = peers.iter().find(|peer| peer.peer_id == kept).and_then(rank);
                prop_assert_eq!(kept, peers.iter().filter_map(rank).max());
            }
        }
    }
}
