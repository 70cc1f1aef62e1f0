//! Answers `ChangedRanges`: names those of the regions led by this store that a reader has to read,
//! and so attests that the others are unchanged.
//!
//! For transactional data, a region that is not named has no commit above `after`, and gets none up
//! to `up_to`:
//! 1. The caller has raised `max_ts` to `up_to`, and has then collected the memory locks. So a
//!    commit timestamp that this store computes later is above `up_to`.
//! 2. The region has no commit above `after` and no lock. A transaction that can still commit at or
//!    below `up_to` would hold a lock.
//! 3. Its lease has held since the request arrived, so there was no later leader when `up_to` was
//!    allocated. A leader that is elected afterwards fetches a timestamp first.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use proto::boundary::first_key_from;
use proto::ids::RegionId;
use proto::internalpb::{ChangedRangesRequest, ChangedRangesResponse};
use proto::key_set::KeySet;
use proto::kvrpcpb::KeyRange;
use proto::metapb;

use super::index::{ChangeIndex, State};
use crate::store_leases::PingNumber;
use crate::time::Instant;

type Regions = Vec<Arc<metapb::Region>>;

impl ChangeIndex {
    /// Whether the answers to pings would let the store attest to more regions.
    pub fn awaits_pings(&self, last_ping: Option<PingNumber>, now: Instant) -> bool {
        let state = self.lock();
        let mut groups = state.lease_groups.values();
        groups.any(|group| !group.has_lease(last_ping, now) && group.can_be_confirmed())
    }

    /// `memory_locks` are encoded keys. `last_ping` is the reply to a
    /// [`StoreMsg::ConfirmLeases`](crate::StoreMsg::ConfirmLeases) that was sent after the request
    /// arrived. `now` reads the clock of the store loop.
    pub fn answer(
        &self,
        request: &ChangedRangesRequest,
        memory_locks: &[Bytes],
        last_ping: Option<PingNumber>,
        now: impl FnOnce() -> Instant,
    ) -> ChangedRangesResponse {
        let state = self.lock();
        let mut named = match request.raw {
            true => state.with_raw_writes(request.version),
            false => state.with_commits_or_locks(request.after, memory_locks),
        };
        // The clock is read last, so a lease that is valid now was valid during all reads above.
        named.extend(state.without_lease(last_ping, now()));
        let changed = state.regions_of(named);
        let differences = state.list_differences(request.version);
        let is_whole_list = differences.is_none();
        let whole_list = || (Regions::new(), state.regions_of(state.led.keys().copied()));
        let (lost, gained) = differences.unwrap_or_else(whole_list);
        let version = state.version;
        drop(state);

        ChangedRangesResponse {
            version,
            is_whole_list,
            lost: ranges_of(&lost, request),
            gained: ranges_of(&gained, request),
            changed: ranges_of(&changed, request),
            ..ChangedRangesResponse::default()
        }
    }

    /// Widens a range of raw keys to the bounds of the led regions that overlap it. An answer names
    /// whole regions, so after a write anywhere in the widened range, it names a part of the
    /// original range.
    pub fn widen_to_regions(&self, start: &Bytes, end: &Bytes) -> (Bytes, Bytes) {
        let state = self.lock();
        let region_around = |key: &Bytes| {
            let (_, id) = state.by_start.range::<Bytes, _>(..key).next_back()?;
            Some(&state.led[id].region).filter(|region| region.contains(key))
        };
        let start = region_around(start).map_or(start, |region| &region.start_key);
        let end = region_around(end).map_or(end, |region| &region.end_key);
        (start.clone(), end.clone())
    }
}

impl State {
    fn with_commits_or_locks(&self, after: u64, memory_locks: &[Bytes]) -> BTreeSet<RegionId> {
        let mut named = self.locked.clone();
        named.extend(above(&self.by_commit, after));
        for key in memory_locks {
            let holder = self.by_start.range::<Bytes, _>(..=key).next_back().map(|(_, id)| *id);
            named.extend(holder.filter(|id| self.led[id].region.contains(key)));
        }
        named
    }

    fn with_raw_writes(&self, since: u64) -> BTreeSet<RegionId> {
        let is_own_version = (self.first_version..=self.version).contains(&since);
        above(&self.by_raw_version, if is_own_version { since } else { 0 }).collect()
    }

    fn without_lease(
        &self,
        last_ping: Option<PingNumber>,
        now: Instant,
    ) -> impl Iterator<Item = RegionId> {
        let lapsed =
            self.lease_groups.values().filter(move |group| !group.has_lease(last_ping, now));
        lapsed.flat_map(|group| &group.members).copied()
    }

    fn regions_of(&self, ids: impl IntoIterator<Item = RegionId>) -> Regions {
        ids.into_iter().map(|id| self.led[&id].region.clone()).collect()
    }

    /// The regions that were removed from the list after a version, and those that were added and
    /// are still in it. Returns `None` if that is not known.
    fn list_differences(&self, since: u64) -> Option<(Regions, Regions)> {
        if !(self.list_changes_after..=self.version).contains(&since) {
            return None;
        }
        let changes = self.list_changes.iter().rev().take_while(|(version, _)| *version > since);
        let is_listed = |region: &Arc<metapb::Region>| {
            self.led.get(&region.id.into()).is_some_and(|led| Arc::ptr_eq(&led.region, region))
        };
        let (gained, lost) = changes.map(|(_, region)| region.clone()).partition(is_listed);
        Some((lost, gained))
    }
}

/// The regions of an index whose number is above `bound`.
fn above(index: &BTreeSet<(u64, RegionId)>, bound: u64) -> impl Iterator<Item = RegionId> {
    let last_excluded = (bound, RegionId::from(u64::MAX));
    index.range((Bound::Excluded(last_excluded), Bound::Unbounded)).map(|(_, id)| *id)
}

/// The user keys of some regions within the range of a request.
fn ranges_of(regions: &Regions, request: &ChangedRangesRequest) -> Vec<KeyRange> {
    let mut keys = KeySet::default();
    for metapb::Region { start_key, end_key, .. } in regions.iter().map(Arc::as_ref) {
        if request.raw {
            keys.insert(start_key, end_key);
            continue;
        }
        let end = first_key_from(end_key);
        // A region may end before the first encoded key.
        if end_key.is_empty() || !end.is_empty() {
            keys.insert(&first_key_from(start_key), &end);
        }
    }
    keys.clip(&request.start_key, &request.end_key);
    keys.ranges().collect()
}

#[cfg(test)]
mod tests {
    use proto::codec::encode;
    use raft::{LogIndex, Term};

    use super::*;
    use crate::store_leases::Lease;
    use crate::summary::{AppliedRegion, Summary};

    const REGIONS: u64 = 2000;

    fn key(number: u64) -> Bytes {
        format!("{number:04}").into()
    }

    fn range(number: u64) -> KeyRange {
        KeyRange { start_key: key(number), end_key: key(number + 1) }
    }

    fn applied(newest_commit: u64, last_lock_write: u64, last_raw_change: u64) -> AppliedRegion {
        let last_raw_change = LogIndex(last_raw_change);
        let summary = Summary { newest_commit, last_raw_change, ..Summary::default() };
        AppliedRegion { summary, last_lock_write: LogIndex(last_lock_write), gc_safe_point: 0 }
    }

    fn lead(index: &ChangeIndex, id: u64) {
        let peers = vec![metapb::Peer { id, ..Default::default() }];
        let start_key = encode(&key(id));
        let end_key = encode(&key(id + 1));
        let region = metapb::Region { id, start_key, end_key, peers, ..Default::default() };
        index.publish(&Arc::new(region), id.into(), Term(6));
        index.set_lease(id.into(), &Lease { limit: Instant::MAX, ..Lease::default() });
    }

    /// A store that leads all regions, and the version of its list.
    fn store() -> (ChangeIndex, u64) {
        let index = ChangeIndex::new(1 << 40);
        for id in 1..=REGIONS {
            index.before_write([(id.into(), applied(10, 0, 0))]);
            lead(&index, id);
        }
        let version = ask(&index, 0, false).version;
        (index, version)
    }

    fn ask(index: &ChangeIndex, version: u64, raw: bool) -> ChangedRangesResponse {
        let request = ChangedRangesRequest { raw, after: 10, version, ..Default::default() };
        index.answer(&request, &[], None, || Instant::ZERO)
    }

    #[test]
    fn only_regions_with_commits_or_locks_or_without_a_lease_are_named() {
        let (index, version) = store();
        assert_eq!(
            ask(&index, version, false),
            ChangedRangesResponse { version, ..Default::default() }
        );
        assert_eq!(index.lock().lease_groups.len(), 1, "one lease is checked for all regions");

        index.before_write([(3.into(), applied(11, 0, 0)), (5.into(), applied(10, 9, 0))]);
        index.set_lease(7.into(), &Lease { limit: Instant::from_ms(100), ..Lease::default() });
        let request = ChangedRangesRequest { after: 10, version, ..Default::default() };
        let answer = index.answer(&request, &[encode(b"0009/locked")], None, || Instant::ZERO);
        assert_eq!(answer.changed, [3, 5, 7, 9].map(range));

        index.on_unlocked(5.into(), LogIndex(8));
        assert!(ask(&index, version, false).changed.contains(&range(5)), "the lock is newer");
        index.on_unlocked(5.into(), LogIndex(9));
        assert_eq!(ask(&index, version, false).changed, [3, 7].map(range));
    }

    #[test]
    fn the_list_is_sent_as_differences_from_a_known_version() {
        let (index, version) = store();
        index.withdraw(4.into());
        lead(&index, 6);
        let answer = ask(&index, version, false);
        assert_eq!((answer.lost, answer.gained), ([4, 6].map(range).into(), vec![range(6)]));
        for unknown in [0, version - REGIONS + 1, version + 1000] {
            let answer = ask(&index, unknown, false);
            assert!(answer.is_whole_list && answer.gained.len() == 2, "{answer:?}");
        }
    }

    #[test]
    fn a_range_is_widened_to_the_led_regions_that_overlap_it() {
        let (index, _) = store();
        let bound = |number| encode(&key(number));
        let within = |number| Bytes::from([&bound(number)[..], &b"/"[..]].concat());
        let open = Bytes::new();
        assert_eq!(index.widen_to_regions(&within(3), &within(5)), (bound(3), bound(6)));
        assert_eq!(index.widen_to_regions(&bound(3), &bound(5)), (bound(3), bound(5)));
        assert_eq!(index.widen_to_regions(&open, &open), (Bytes::new(), Bytes::new()));
        index.withdraw(3.into());
        assert_eq!(index.widen_to_regions(&within(3), &open), (within(3), Bytes::new()));
    }

    #[test]
    fn a_raw_write_is_named_once_it_is_written_and_so_is_a_new_leadership() {
        let (index, version) = store();
        let written = index.before_write([(3.into(), applied(10, 0, 7))]);
        assert_eq!(ask(&index, version, true).changed, []);
        index.after_raw_writes(&written);
        lead(&index, 5);
        let answer = ask(&index, version, true);
        let starts = answer.changed.iter().map(|range| range.start_key.clone());
        assert_eq!(Vec::from_iter(starts), [encode(&key(3)), encode(&key(5))]);
        assert_eq!(ask(&index, answer.version, true).changed, []);
    }
}
