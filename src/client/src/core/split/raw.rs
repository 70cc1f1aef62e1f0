//! Splits requests for raw keys.
//!
//! Writes of one key keep their order within a part. They end up in different parts only if a size
//! limit separates them; callers that need an order even then send two requests.

use bytes::Bytes;
use proto::limits::{BATCH_OPS_MAX, WRITE_BYTES_MAX};

use super::{KEYS_MAX, Parts};
use crate::core::cache::RegionCache;
use crate::core::request::{Page, RawWrite, Request};
use crate::core::route_key::{LookupRange, Missing};

pub(super) fn split_read(
    keys: &[Bytes],
    regions: &mut RegionCache,
) -> Result<Vec<Request>, Missing> {
    let mut parts = Parts::new(KEYS_MAX, usize::MAX);
    keys.iter().for_each(|key| parts.add(regions, key, key.len(), key.clone()));
    Ok(parts.finish()?.iter().map(|(_, keys)| read_of(keys)).collect())
}

pub(super) fn halves(keys: &[Bytes]) -> Vec<Request> {
    let (left, right) = keys.split_at(keys.len() / 2);
    vec![read_of(left), read_of(right)]
}

/// A single value may be larger than the limit of a batched response, so it gets a plain read.
fn read_of(keys: &[Bytes]) -> Request {
    match keys {
        [key] => Request::Get { key: key.clone() },
        _ => Request::BatchGet { keys: keys.to_vec() },
    }
}

pub(super) fn split_write(
    writes: &[RawWrite],
    regions: &mut RegionCache,
) -> Result<Vec<Request>, Missing> {
    let mut parts = Parts::new(BATCH_OPS_MAX, WRITE_BYTES_MAX);
    for write in writes {
        match write {
            RawWrite::DeleteRange { start, end } => parts.add_range(regions, start, end),
            _ => parts.add(regions, write.key(), write.size_bytes(), write.clone()),
        }
    }
    Ok(parts.finish()?.into_iter().map(|(_, part)| Request::Write(part)).collect())
}

/// Clips a page of a scan to the region in which it begins.
pub(super) fn clip(page: &Page, regions: &mut RegionCache) -> Result<Page, Missing> {
    let Page { start, end, .. } = page;
    let route = match page.reverse {
        false => regions
            .locate(start)
            .ok_or_else(|| Missing::Ahead(LookupRange { from: start.clone(), to: end.clone() }))?,
        true => regions.locate_before(end).ok_or_else(|| Missing::Below(end.clone()))?,
    };
    let region = &route.region;
    let ends_beyond = !region.end_key.is_empty() && (end.is_empty() || region.end_key < *end);
    let end = if ends_beyond { &region.end_key } else { end };
    Ok(Page { start: start.max(&region.start_key).clone(), end: end.clone(), ..*page })
}

impl Parts<RawWrite> {
    /// Adds the deletion of a range, split at the region boundaries.
    fn add_range(&mut self, regions: &mut RegionCache, start: &Bytes, end: &Bytes) {
        let mut from = start.clone();
        while let Some(route) = regions.locate(&from) {
            let region_end = route.region.end_key.clone();
            let is_last = region_end.is_empty() || (!end.is_empty() && *end <= region_end);
            let to = if is_last { end.clone() } else { region_end.clone() };
            let part = RawWrite::DeleteRange { start: from.clone(), end: to };
            self.add(regions, &from, part.size_bytes(), part);
            if is_last {
                return;
            }
            from = region_end;
        }
        self.add_missing(&from, end.clone());
    }
}

#[cfg(test)]
mod tests {
    use proto::ids::RegionId;

    use super::*;
    use crate::core::split::split;
    use crate::test_script;

    fn regions() -> RegionCache {
        test_script::regions(["g", "p"].map(Bytes::from))
    }

    fn put(key: &str, bytes: usize) -> RawWrite {
        RawWrite::Put { key: Bytes::copy_from_slice(key.as_bytes()), value: vec![0; bytes].into() }
    }

    fn parts(request: &Request) -> Vec<Request> {
        split(request, &mut regions()).expect("all regions are known")
    }

    #[test]
    fn keys_are_grouped_by_region() {
        let keys: Vec<Bytes> = ["a", "q", "h", "b"].into_iter().map(Bytes::from).collect();
        let parts = parts(&Request::BatchGet { keys });
        let keys = |list: &[&'static str]| Request::BatchGet {
            keys: list.iter().map(|key| Bytes::from(*key)).collect(),
        };
        let key = |key: &'static str| Request::Get { key: key.into() };
        assert_eq!(parts, [keys(&["a", "b"]), key("q"), key("h")]);
    }

    #[test]
    fn a_range_is_split_at_region_boundaries() {
        let range = |start: &'static str, end: &'static str| RawWrite::DeleteRange {
            start: Bytes::from(start),
            end: Bytes::from(end),
        };
        let write = |start, end| Request::Write(vec![range(start, end)]);
        assert_eq!(parts(&write("b", "h")), [write("b", "g"), write("g", "h")]);
        assert_eq!(parts(&write("h", "p")), [write("h", "p")]);
        assert_eq!(parts(&write("h", "")), [write("h", "p"), write("p", "")]);
    }

    #[test]
    fn size_limits_split_a_batch_and_keep_its_order() {
        let big = WRITE_BYTES_MAX / 2;
        let mutations = vec![put("a", big), put("b", big), put("c", 1)];
        let parts = parts(&Request::Write(mutations.clone()));
        assert!(parts.len() > 1);
        let flat: Vec<RawWrite> = parts
            .into_iter()
            .flat_map(|part| match part {
                Request::Write(mutations) => mutations,
                other => panic!("{other:?} is no write"),
            })
            .collect();
        assert_eq!(flat, mutations);
    }

    #[test]
    fn missing_regions_are_looked_up_as_one_range() {
        let mut cache = RegionCache::default();
        let keys = ["k", "b", "x"].map(Bytes::from);
        let request = Request::BatchGet { keys: keys.to_vec() };
        let wanted = |from: &'static str, to: &'static str| {
            Missing::Ahead(LookupRange { from: from.into(), to: to.into() })
        };
        assert_eq!(split(&request, &mut cache), Err(wanted("b", "x\0")));
        let end = Bytes::new();
        let range = RawWrite::DeleteRange { start: "q".into(), end };
        let request = Request::Write(vec![put("z", 1), put("c", 1), range]);
        assert_eq!(split(&request, &mut cache), Err(wanted("c", "")));
        let known = regions();
        for route in known.iter().filter(|route| route.id() != RegionId::from(2)) {
            cache.insert(route.region.clone(), None);
        }
        let range = RawWrite::DeleteRange { start: "a".into(), end: "r".into() };
        let missing = split(&Request::Write(vec![range]), &mut cache);
        assert_eq!(missing, Err(wanted("g", "r")), "from the first missing region on");
    }
}
