//! Finds regions for clients, in the view that they need ([`proto::boundary`]), and guesses that
//! view from what they ask.
//!
//! A client that decodes boundaries asks only for encoded keys, so any other key proves a raw
//! client. The reverse does not hold: a raw scan goes on at the end of a region, which may be an
//! encoding. In doubt a caller gets the rounded view, because an exact boundary is fatal to a
//! client that decodes it, while a store sends a raw client with the wrong view back.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::boundary::{View, first_key_from, is_encoded, least_for, round_up};
use proto::ids::RegionId;
use proto::{codec, pdpb};

use super::region_info::{RegionInfo, before_end};
use super::regions::RegionTree;
use crate::core::Error;
use crate::core::boundary_text::boundary_text;

/// The client library that has made a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Library {
    /// This project's library, which rounds boundaries itself.
    Flotilla,
    /// TiKV's client for Rust, which does not decode the response to a request without a key.
    Tonic,
    /// TiKV's client for Go or Java.
    GoOrJava,
    /// Any other library. gRPC's C library shares a connection among all clients of a process.
    Other,
}

/// The kinds of keys that a caller has asked for, with one bit for each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AskedKeys(pub u8);

impl AskedKeys {
    const RAW: AskedKeys = AskedKeys(1);
    const ENCODED: AskedKeys = AskedKeys(2);

    /// Classifies a key whose region is wanted.
    pub fn key(key: &[u8]) -> AskedKeys {
        match codec::encoded_prefix(key) {
            Some(encoding) if encoding.len() == key.len() => AskedKeys::ENCODED,
            _ => AskedKeys::RAW,
        }
    }

    /// Classifies the start of a range. Clients of both kinds may leave it empty.
    pub fn start(key: &[u8]) -> AskedKeys {
        if key.is_empty() { AskedKeys::default() } else { AskedKeys::key(key) }
    }

    pub fn and(self, other: AskedKeys) -> AskedKeys {
        AskedKeys(self.0 | other.0)
    }

    fn has(self, kind: AskedKeys) -> bool {
        self.0 & kind.0 != 0
    }
}

impl Library {
    /// The view for a request with the keys `now`, on a connection that has asked for `before`.
    pub fn view(self, before: AskedKeys, now: AskedKeys) -> View {
        let all = before.and(now);
        let proof = if self == Library::Other { now } else { all };
        if self == Library::Flotilla || proof.has(AskedKeys::RAW) {
            return View::Exact;
        }
        let may_decode = self == Library::GoOrJava || all.has(AskedKeys::ENCODED);
        if may_decode { View::Rounded } else { View::Exact }
    }
}

/// The regions in one view.
#[derive(Clone, Copy, Debug)]
pub struct RegionLookup<'a> {
    pub(crate) regions: &'a RegionTree,
    pub(crate) view: View,
}

impl RegionLookup<'_> {
    fn show(&self, info: &RegionInfo) -> Option<RegionInfo> {
        Some(RegionInfo { meta: self.view.show(&info.meta)?, ..info.clone() })
    }

    /// The least key of the view at or above `key`.
    fn first_from(&self, key: &[u8]) -> Bytes {
        match self.view {
            View::Exact => Bytes::copy_from_slice(key),
            View::Rounded => codec::encode(&first_key_from(key)),
        }
    }

    /// The region that contains a key.
    pub fn by_key(&self, key: &[u8]) -> Option<RegionInfo> {
        self.show(self.regions.by_key(&self.first_from(key))?)
    }

    /// The region with this id. One that the rounded view leaves out is returned with its exact
    /// boundaries: a caller that knows its id does not decode them.
    pub fn by_id(&self, id: RegionId) -> Option<RegionInfo> {
        let info = self.regions.by_id(id)?;
        self.show(info).or_else(|| Some(info.clone()))
    }

    /// The range of a region as callers were shown it with this version, in either view.
    pub fn at_version(&self, id: RegionId, version: u64) -> Option<RegionInfo> {
        let exact = self.regions.at_version(id, version).cloned();
        let meta = exact.or_else(|| {
            let region = self.regions.at_version(id, version.checked_add(1)?)?;
            View::Rounded.show(region).filter(|_| !is_encoded(region))
        })?;
        Some(RegionInfo { meta, ..RegionInfo::default() })
    }

    /// Like [`Self::by_key`], but a remnant has no leader. A remnant has the version of a larger
    /// range, so a caller that cached it would not get its range from [`Self::at_version`].
    pub fn by_key_with_reported_leader(&self, key: &[u8]) -> Option<RegionInfo> {
        let found = self.by_key(key)?;
        let is_reported = self.regions.reported_by_key(&self.first_from(key)).is_some();
        Some(RegionInfo { leader: found.leader.filter(|_| is_reported), ..found })
    }

    /// The region before the one that contains a key.
    pub fn previous(&self, key: &[u8]) -> Option<RegionInfo> {
        if self.view == View::Exact {
            return self.regions.previous(key).cloned();
        }
        // The regions between this boundary and the start of the key's region are left out.
        let end = least_for(&first_key_from(&self.by_key(key)?.meta.start_key));
        let at_end = self.regions.by_key(&end)?;
        match at_end.meta.start_key < end {
            true => self.show(at_end),
            false => self.show(self.regions.previous(&end)?),
        }
    }

    /// The regions that overlap `[start, end)`, in order; an empty `end` is unbounded.
    pub fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Vec<RegionInfo> {
        let mut found = Vec::new();
        let mut from = self.first_from(start);
        while found.len() < limit
            && let Some(&info) = self.regions.scan(&from, end, 1).first()
        {
            if let Some(shown) = self.show(info)
                && before_end(&shown.meta.start_key, end)
            {
                found.push(shown);
            }
            from = match self.view {
                View::Exact => info.meta.end_key.clone(),
                View::Rounded => round_up(&info.meta.end_key),
            };
            if from.is_empty() {
                break;
            }
        }
        found
    }
}

impl From<RegionInfo> for pdpb::Region {
    fn from(info: RegionInfo) -> Self {
        Self {
            region: Some(info.meta),
            leader: info.leader,
            down_peers: info.down_peers,
            pending_peers: info.pending_peers,
        }
    }
}

impl From<&RegionInfo> for pdpb::RegionResponse {
    fn from(info: &RegionInfo) -> Self {
        Self {
            region: Some(info.meta.clone()),
            leader: info.leader,
            down_peers: info.down_peers.clone(),
            pending_peers: info.pending_peers.clone(),
        }
    }
}

fn check_order(ranges: &[pdpb::KeyRange]) -> Result<(), Error> {
    let ascends =
        |range: &pdpb::KeyRange| range.end_key.is_empty() || range.start_key <= range.end_key;
    if !ranges.iter().all(ascends) {
        return Err(Error::invalid("ranges", "a start key is greater than its end key"));
    }
    let apart = |pair: &[pdpb::KeyRange]| !before_end(&pair[1].start_key, &pair[0].end_key);
    if !ranges.windows(2).all(apart) {
        return Err(Error::invalid("ranges", "must be in order and not overlap"));
    }
    Ok(())
}

/// Checks that the regions found in a range leave out none of its keys. Keys above the last region
/// do not count if the limit ended the search.
fn check_covered(range: &pdpb::KeyRange, found: &[RegionInfo], limited: bool) -> Result<(), Error> {
    let mut from = &range.start_key;
    for info in found {
        if info.meta.start_key > *from {
            return Err(Error::RangeNotCovered(boundary_text(from)));
        }
        from = &info.meta.end_key;
        if from.is_empty() {
            return Ok(());
        }
    }
    if !limited && before_end(from, &range.end_key) {
        return Err(Error::RangeNotCovered(boundary_text(from)));
    }
    Ok(())
}

impl RegionLookup<'_> {
    /// The regions that overlap the ranges, in order and each once, at most `limit`. With
    /// `covered`, every key of the ranges must belong to a region.
    pub fn batch_scan(
        &self,
        ranges: &[pdpb::KeyRange],
        limit: usize,
        covered: bool,
    ) -> Result<Vec<RegionInfo>, Error> {
        self.batch_scan_from(ranges, &Bytes::new(), limit, covered)
    }

    /// Like [`Self::batch_scan`], for the parts of the ranges that begin at `from`.
    pub(crate) fn batch_scan_from(
        &self,
        ranges: &[pdpb::KeyRange],
        from: &Bytes,
        limit: usize,
        covered: bool,
    ) -> Result<Vec<RegionInfo>, Error> {
        check_order(ranges)?;
        let mut all: Vec<RegionInfo> = Vec::new();
        for whole in ranges {
            if whole.start_key < *from && !before_end(from, &whole.end_key) {
                continue;
            }
            let start_key = from.max(&whole.start_key).clone();
            let range = &pdpb::KeyRange { start_key, end_key: whole.end_key.clone() };
            let remaining = limit - all.len();
            // One more region is read, because the first may be the last of the range before.
            let mut found =
                self.scan(&range.start_key, &range.end_key, remaining.saturating_add(1));
            let repeated = match (all.last(), found.first()) {
                (Some(last), Some(first)) if last.meta.start_key == first.meta.start_key => 1,
                _ => 0,
            };
            let found_max = remaining.saturating_add(repeated);
            found.truncate(found_max);
            if covered {
                check_covered(range, &found, found.len() == found_max)?;
            }
            all.extend(found.into_iter().skip(repeated));
            if all.len() == limit {
                break;
            }
        }
        Ok(all)
    }

    pub fn query(&self, request: &pdpb::QueryRegionRequest) -> pdpb::QueryRegionResponse {
        let mut regions_by_id = BTreeMap::new();
        // Returns the id of the added region. In the response, 0 means that a key has no region.
        let mut add = |found: Option<RegionInfo>| {
            let Some(info) = found else { return 0 };
            regions_by_id.entry(info.id().get()).or_insert_with(|| (&info).into());
            info.id().get()
        };
        // Ids are looked up first: while a region is split, a key may be found in a part that has
        // the id of the whole.
        for id in &request.ids {
            add(self.by_id(RegionId::new(*id)));
        }
        let key_id_map = request.keys.iter().map(|key| add(self.by_key(key))).collect();
        let prev_key_id_map = request.prev_keys.iter().map(|key| add(self.previous(key))).collect();
        pdpb::QueryRegionResponse { header: None, key_id_map, prev_key_id_map, regions_by_id }
    }
}

#[cfg(test)]
mod tests {
    use proto::metapb;

    use super::*;
    use crate::core::{Config, Scheduler};

    fn with_regions(regions: impl IntoIterator<Item = (u64, Bytes, Bytes)>) -> Scheduler {
        let (mut core, _) = Scheduler::open(Config::default(), Vec::new(), 7, 1_000).unwrap();
        for (id, start_key, end_key) in regions {
            let peers = vec![metapb::Peer { id: 10 + id, store_id: 1, ..Default::default() }];
            let meta = metapb::Region { id, start_key, end_key, peers, ..Default::default() };
            core.regions.report(RegionInfo { meta, ..Default::default() }, 1_000).unwrap();
        }
        core
    }

    /// Regions 1 to 6; only 2, 5 and 6 hold encoded keys.
    fn core() -> Scheduler {
        let boundaries = ["", "\0", "customers/1", "customers/5", "customers/9", "m", ""];
        with_regions(
            (1..)
                .zip(boundaries.windows(2))
                .map(|(id, range)| (id, range[0].into(), range[1].into())),
        )
    }

    fn ids(found: impl IntoIterator<Item = RegionInfo>) -> Vec<u64> {
        found.into_iter().map(|info| info.meta.id).collect()
    }

    #[test]
    fn the_rounded_view_covers_all_encoded_keys_without_gaps() {
        let core = core();
        assert_eq!(ids(core.lookup(View::Exact).scan(b"", b"", 9)), [1, 2, 3, 4, 5, 6]);
        let rounded = core.lookup(View::Rounded);
        let all = rounded.scan(b"", b"", 9);
        assert!(all.windows(2).all(|pair| pair[0].meta.end_key == pair[1].meta.start_key));
        assert!(all.iter().all(|info| codec::decode(&info.meta.start_key).is_ok()));
        assert_eq!(ids(all), [2, 5, 6]);
        assert_eq!(ids(rounded.scan(b"", b"", 2)), [2, 5], "the limit counts what is shown");
        assert_eq!(ids(rounded.scan(b"", &codec::encode(b"customer"), 9)), [2]);
        assert_eq!(ids(rounded.by_key(&codec::encode(b"customers/3"))), [5]);
    }

    #[test]
    fn the_previous_region_is_the_previous_one_that_is_shown() {
        let core = core();
        let previous = |key: &[u8]| ids(core.lookup(View::Rounded).previous(&codec::encode(key)));
        assert_eq!(previous(b"x"), [5]);
        assert_eq!(previous(b"customers/3"), [2]);
        assert_eq!(previous(b"a"), [0_u64; 0]);
    }

    #[test]
    fn the_view_follows_the_keys_that_a_connection_asks_for() {
        use Library::{Flotilla, GoOrJava, Other, Tonic};
        let raw = AskedKeys::key(b"k");
        let encoded = AskedKeys::key(&codec::encode(b"k"));
        let none = AskedKeys::start(b"");
        let cases = [
            (Flotilla, none, encoded, View::Exact),
            (Tonic, none, encoded, View::Rounded),
            (Tonic, none, AskedKeys::key(b""), View::Exact),
            (Tonic, none, none, View::Exact),
            (Tonic, raw, encoded, View::Exact),
            (GoOrJava, none, none, View::Rounded),
            (GoOrJava, raw, none, View::Exact),
            (GoOrJava, encoded, raw, View::Exact),
            (Other, raw, encoded, View::Rounded),
            (Other, encoded, none, View::Rounded),
            (Other, raw, none, View::Exact),
        ];
        for (library, before, now, view) in cases {
            assert_eq!(library.view(before, now), view, "{library:?} {before:?} {now:?}");
        }
    }

    fn key(text: &str) -> Bytes {
        if text.is_empty() { Bytes::new() } else { codec::encode(text.as_bytes()) }
    }

    /// Regions 1 and 2 with the keys up to `m`, and region 3 from `t` on.
    fn with_hole() -> Scheduler {
        let regions = [(1, "", "d"), (2, "d", "m"), (3, "t", "")];
        with_regions(regions.map(|(id, start, end)| (id, key(start), key(end))))
    }

    fn scan(ranges: &[(&str, &str)], limit: usize, covered: bool) -> Result<Vec<u64>, Error> {
        let range = |(start, end): &(&str, &str)| pdpb::KeyRange {
            start_key: key(start),
            end_key: key(end),
        };
        let ranges: Vec<_> = ranges.iter().map(range).collect();
        let core = with_hole();
        let found = core.lookup(View::Rounded).batch_scan(&ranges, limit, covered)?;
        Ok(found.into_iter().map(|info| info.id().get()).collect())
    }

    #[test]
    fn a_region_of_several_ranges_is_found_once() {
        let ranges = [("a", "b"), ("c", "e"), ("f", "g"), ("x", "")];
        assert_eq!(scan(&ranges, usize::MAX, true), Ok(vec![1, 2, 3]));
        assert_eq!(scan(&ranges, 2, true), Ok(vec![1, 2]));
        assert_eq!(scan(&ranges, 1, true), Ok(vec![1]));
    }

    #[test]
    fn missing_regions_are_an_error_on_demand() {
        for range in [("a", ""), ("m", "n"), ("e", "o"), ("o", "z")] {
            assert!(scan(&[range], usize::MAX, false).is_ok());
            let refused = scan(&[range], usize::MAX, true);
            assert!(matches!(refused, Err(Error::RangeNotCovered(_))), "{range:?}: {refused:?}");
        }
        assert_eq!(scan(&[("a", "")], 2, true), Ok(vec![1, 2]), "the limit ends before the hole");
    }

    #[test]
    fn ranges_out_of_order_are_refused() {
        for ranges in [[("c", "a"), ("d", "e")], [("a", "c"), ("b", "d")], [("a", ""), ("b", "c")]]
        {
            assert!(matches!(scan(&ranges, 9, false), Err(Error::Invalid { .. })), "{ranges:?}");
        }
    }
}
