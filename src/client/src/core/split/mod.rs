//! Splits a request into *parts*, each of one region and of limited size. A request over a range is
//! clipped to the region in which the range begins.

mod raw;
mod txn;

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::flotillapb::ChangesRequest;
use proto::ids::RegionId;
use proto::keys::successor;
use proto::limits::{BATCH_GET_KEYS_MAX, BATCH_OPS_MAX};

pub(crate) use self::txn::{cut_after, end_within, halves as command_halves, region_of_one_phase};
use super::cache::RegionCache;
use super::request::Request;
use super::route_key::{LookupRange, Missing};
use super::txn_command::Command;

/// Most keys of a batched read, or of a part of a transaction's command. That is fewer than servers
/// accept, because all values of a read come back in one message.
const KEYS_MAX: usize = 1_024;
const _: () = assert!(KEYS_MAX <= BATCH_GET_KEYS_MAX && KEYS_MAX <= BATCH_OPS_MAX);

/// Returns the parts of a request, or the regions that have to be looked up first.
pub(crate) fn split(request: &Request, regions: &mut RegionCache) -> Result<Vec<Request>, Missing> {
    match request {
        Request::Get { .. } | Request::GetTtl { .. } => Ok(vec![request.clone()]),
        Request::BatchGet { keys } => raw::split_read(keys, regions),
        Request::Scan(page) => Ok(vec![Request::Scan(raw::clip(page, regions)?)]),
        Request::Write(writes) => raw::split_write(writes, regions),
        Request::Txn(command) => {
            Ok(txn::split(command, regions)?.into_iter().map(Request::from).collect())
        }
    }
}

/// What is left of a read of changes behind its clipped `part`.
pub(crate) fn rest_of(whole: Request, part: &Request) -> Option<Request> {
    let (Request::Txn(whole), Request::Txn(part)) = (whole, part) else { return None };
    let (Command::Changes(whole), Command::Changes(part)) = (*whole, &**part) else { return None };
    let start_key = (part.end_key != whole.end_key).then(|| part.end_key.clone())?;
    Some(Command::Changes(ChangesRequest { start_key, ..whole }).into())
}

/// Smaller reads for a batched one whose response would be too large. There are none for other
/// requests.
pub(crate) fn halves(part: &Request) -> Vec<Request> {
    match part {
        Request::BatchGet { keys } => raw::halves(keys),
        Request::Txn(command) => txn::halves(command).into_iter().map(Request::from).collect(),
        _ => Vec::new(),
    }
}

/// Groups keys or mutations by region, into parts with a limited number of items and bytes.
struct Parts<T> {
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
    fn new(items_max: usize, bytes_max: usize) -> Parts<T> {
        Parts { items_max, bytes_max, parts: Vec::new(), last: BTreeMap::new(), missing: None }
    }

    /// Adds an item of `bytes` bytes to the region of `key`, which is compared with the boundaries.
    fn add(&mut self, regions: &mut RegionCache, key: &Bytes, bytes: usize, item: T) {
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
    fn finish(self) -> Result<Vec<(RegionId, Vec<T>)>, LookupRange> {
        self.missing.map_or(Ok(self.parts), Err)
    }
}
