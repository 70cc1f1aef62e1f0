//! Splits a request with many raw keys into parts of one region and of limited size.
//!
//! A [`Batch`] is a state machine: `next` returns the next part to run, the driver runs any number
//! of parts in parallel and passes each result to `on_part`. A part whose region has split in the
//! meantime is split again.
//!
//! A batch is atomic per part, not as a whole. Mutations of one key keep their order within a part.
//! They end up in different parts only if a size limit separates them; callers that need an order
//! even then send two batches.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use proto::ids::RegionId;
use proto::keys::successor;
use proto::limits::{BATCH_GET_KEYS_MAX, BATCH_OPS_MAX, WRITE_BYTES_MAX};

use super::cache::RegionCache;
use super::request::{RawWrite, Reply, Request};
use super::route_key::LookupRange;
use crate::error::{Class, Error, Result};

/// What the driver has to do next for a batch.
#[derive(Debug, PartialEq)]
pub enum Next {
    /// Look up regions at the scheduler, then call `next` again.
    Missing(LookupRange),
    /// Run this part, then call `on_part`.
    Part(Arc<Request>),
    /// Wait until a running part has ended.
    Running,
    /// All parts have ended: call `finish`.
    Finished,
}

/// The result of a part that did not fail.
#[derive(Debug)]
pub enum PartOutput {
    /// The region replied.
    Reply(Reply),
    /// The part spans several regions now; nothing of it was applied.
    Regroup,
}

/// A batch that is being carried out.
#[derive(Debug)]
pub struct Batch {
    is_write: bool,
    /// Requests that are not yet split by region.
    unsplit: Vec<Arc<Request>>,
    parts: Vec<Arc<Request>>,
    running: usize,
    replies: Vec<Reply>,
    error: Option<Error>,
}

impl Batch {
    /// A batch of which nothing has been sent yet.
    pub fn new(request: Request) -> Batch {
        Batch {
            is_write: request.is_write(),
            unsplit: vec![Arc::new(request)],
            parts: Vec::new(),
            running: 0,
            replies: Vec::new(),
            error: None,
        }
    }

    /// The next step. After an error no new part is started.
    pub fn next(&mut self, regions: &mut RegionCache) -> Next {
        while self.error.is_none() {
            if let Some(part) = self.parts.pop() {
                self.running += 1;
                return Next::Part(part);
            }
            let Some(whole) = self.unsplit.last() else { break };
            match split(whole, regions) {
                Ok(parts) => self.parts.extend(parts.into_iter().map(Arc::new)),
                Err(wanted) => return Next::Missing(wanted),
            }
            self.unsplit.pop();
        }
        if self.running > 0 { Next::Running } else { Next::Finished }
    }

    /// Takes the result of a part.
    pub fn on_part(&mut self, part: Arc<Request>, result: Result<PartOutput>) {
        self.running = self.running.checked_sub(1).expect("the part was running");
        match result {
            Ok(PartOutput::Reply(reply)) => self.replies.push(reply),
            Ok(PartOutput::Regroup) => self.unsplit.push(part),
            Err(error) => match halves(&part, &error) {
                Some(halves) => self.parts.extend(halves.map(Arc::new)),
                None => self.fail(error),
            },
        }
    }

    /// Records an error. The first one is kept, but `Undetermined` replaces any other.
    pub fn fail(&mut self, error: Error) {
        let worse = error.class() == Class::Undetermined;
        if self.error.is_none() || worse {
            self.error = Some(error);
        }
    }

    /// The replies of all parts, in any order.
    pub fn finish(self) -> Result<Vec<Reply>> {
        assert_eq!(self.running, 0, "a part is still under way");
        match self.error {
            None => Ok(self.replies),
            Some(error) if self.is_write && !self.replies.is_empty() => {
                let applied = self.replies.len();
                Err(Error::Undetermined(format!("{applied} parts were applied, then: {error}")))
            }
            Some(error) => Err(error),
        }
    }
}

/// Splits a batched read whose response would be too large in two.
fn halves(part: &Request, error: &Error) -> Option<[Request; 2]> {
    match (part, error) {
        (Request::BatchGet { keys }, Error::Refused(_)) if keys.len() > 1 => {
            let (left, right) = keys.split_at(keys.len() / 2);
            Some([left, right].map(|keys| Request::BatchGet { keys: keys.to_vec() }))
        }
        _ => None,
    }
}

/// Splits a request by region, and further by the size limits. An error names the regions that are
/// not cached.
fn split(
    request: &Request,
    regions: &mut RegionCache,
) -> std::result::Result<Vec<Request>, LookupRange> {
    match request {
        Request::Get { .. } | Request::GetTtl { .. } | Request::Scan(_) | Request::Txn(_) => {
            Ok(vec![request.clone()])
        }
        Request::BatchGet { keys } => {
            let mut parts = Parts::new(KEYS_MAX, usize::MAX);
            keys.iter().for_each(|key| parts.add(regions, key, key.len(), key.clone()));
            Ok(parts.finish()?.into_iter().map(|(_, keys)| Request::BatchGet { keys }).collect())
        }
        Request::Write(mutations) => {
            let mut parts = Parts::new(BATCH_OPS_MAX, WRITE_BYTES_MAX);
            for mutation in mutations {
                match mutation {
                    RawWrite::DeleteRange { start, end } => parts.add_range(regions, start, end),
                    _ => {
                        parts.add(regions, mutation.key(), mutation.size_bytes(), mutation.clone())
                    }
                }
            }
            Ok(parts.finish()?.into_iter().map(|(_, part)| Request::Write(part)).collect())
        }
    }
}

/// Groups keys or mutations by region, into parts with a limited number of items and bytes.
pub(crate) struct Parts<T> {
    items_max: usize,
    bytes_max: usize,
    parts: Vec<(RegionId, Vec<T>)>,
    /// The index and the bytes of each region's last part. Only that one may grow, because the
    /// mutations of a key must keep their order.
    last: BTreeMap<RegionId, (usize, usize)>,
    /// A range that encloses all keys without a cached region.
    missing: Option<LookupRange>,
}

impl<T> Parts<T> {
    pub(crate) fn new(items_max: usize, bytes_max: usize) -> Parts<T> {
        Parts { items_max, bytes_max, parts: Vec::new(), last: BTreeMap::new(), missing: None }
    }

    /// Adds an item of `bytes` bytes to the region of `key`, which is compared with the boundaries.
    pub(crate) fn add(&mut self, regions: &mut RegionCache, key: &Bytes, bytes: usize, item: T) {
        let Some(region) = regions.locate(key).map(|route| route.id()) else {
            return self.add_missing(key, successor(key));
        };
        match self.last.get_mut(&region) {
            Some((at, filled))
                if self.parts[*at].1.len() < self.items_max
                    && *filled + bytes <= self.bytes_max =>
            {
                *filled += bytes;
                self.parts[*at].1.push(item);
            }
            _ => {
                self.last.insert(region, (self.parts.len(), bytes));
                self.parts.push((region, vec![item]));
            }
        }
    }

    fn add_missing(&mut self, from: &Bytes, to: Bytes) {
        let wanted =
            self.missing.get_or_insert_with(|| LookupRange { from: from.clone(), to: to.clone() });
        if *from < wanted.from {
            wanted.from = from.clone();
        }
        if to.is_empty() || (!wanted.to.is_empty() && to > wanted.to) {
            wanted.to = to;
        }
    }

    /// Returns the parts, or the range whose regions have to be looked up first.
    pub(crate) fn finish(self) -> std::result::Result<Vec<(RegionId, Vec<T>)>, LookupRange> {
        self.missing.map_or(Ok(self.parts), Err)
    }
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

/// Most keys of one batched read: fewer than servers accept, because all values come back in one
/// message.
const KEYS_MAX: usize = 1_024;
const _: () = assert!(KEYS_MAX <= BATCH_GET_KEYS_MAX, "servers accept at least as many keys");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_driver::{self, region};

    fn regions() -> RegionCache {
        test_driver::regions(["g", "p"].map(Bytes::from))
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
        assert_eq!(parts, [keys(&["a", "b"]), keys(&["q"]), keys(&["h"])]);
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
        let wanted =
            |from: &'static str, to: &'static str| LookupRange { from: from.into(), to: to.into() };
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

    #[test]
    fn a_part_whose_region_has_split_is_split_again() {
        let mut cache = test_driver::regions([]);
        let mut batch = Batch::new(Request::Write(vec![put("a", 1), put("x", 1)]));
        let Next::Part(both) = batch.next(&mut cache) else { panic!("one region, one part") };
        assert_eq!(batch.next(&mut cache), Next::Running);
        cache.insert(region(2, "m".into(), "".into(), 2), None);
        cache.insert(region(1, "".into(), "m".into(), 2), None);
        batch.on_part(both, Ok(PartOutput::Regroup));
        let mut seen = Vec::new();
        while let Next::Part(part) = batch.next(&mut cache) {
            batch.on_part(Arc::clone(&part), Ok(PartOutput::Reply(Reply::Written)));
            seen.push(part);
        }
        assert_eq!(seen.len(), 2);
        assert_eq!(batch.next(&mut cache), Next::Finished);
        assert_eq!(batch.finish().map(|replies| replies.len()), Ok(2));
    }

    #[test]
    fn a_partly_applied_batch_is_undetermined() {
        let mut cache = regions();
        let mut batch = Batch::new(Request::Write(vec![put("a", 1), put("x", 1)]));
        let Next::Part(first) = batch.next(&mut cache) else { panic!("two parts") };
        let Next::Part(second) = batch.next(&mut cache) else { panic!("two parts") };
        batch.on_part(first, Ok(PartOutput::Reply(Reply::Written)));
        batch.on_part(second, Err(Error::Refused("no".to_owned())));
        assert_eq!(batch.next(&mut cache), Next::Finished);
        assert!(matches!(batch.finish(), Err(Error::Undetermined(_))));
    }
}
