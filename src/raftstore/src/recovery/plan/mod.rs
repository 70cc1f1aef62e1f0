//! The planner: a pure function from the survivors' reports to a plan.
//!
//! The boundaries of all reported regions cut the key space into *segments*. A region is *live* if
//! it goes on by itself. Each segment outside the live regions is recovered from the peer with its
//! newest data: of two regions with a common key the one with the higher version is the later, and
//! within a region the log that would win an election has every committed entry of the others.

mod survivors;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use prost::Message;
use proto::flotillapb::recovered_range::Loss;
use proto::flotillapb::{RecoveredRange, RecoveryPlan, RegionPeer, SurvivorReport};
use proto::metapb::Region;

pub use self::survivors::has_majority;
use self::survivors::{Survivor, Survivors, version};
use super::fence::PeerSet;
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

/// Covers which data are kept where, but nothing that changes while the live regions work.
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

    /// From left to right, so that a merge target is decided before its source.
    fn find_live_regions(&mut self) {
        for Survivor { region, peer, .. } in self.survivors.newest() {
            let (id, own) = (region.id, version(region));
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
