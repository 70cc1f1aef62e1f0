//! Reads of a range of which the caller may see only some parts. The other keys are treated as
//! absent: they fill no page, and their locks hold no read back.
//!
//! Tests: `tests/processes/gateway_rows.rs`.

use bytes::Bytes;
use engine::KeyRange;
use proto::codec;

use super::{Read, Scan, ScanLock, is_full_page};
use crate::concurrency::Concurrency;
use crate::error::Error;
use crate::key::Key;
use crate::region_snapshot::RegionSnapshot;
use crate::reply::Reply;

/// Ranges of encoded keys, which ascend and do not overlap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VisibleKeys(Vec<KeyRange>);

impl VisibleKeys {
    /// Takes ascending ranges `[start, end)` of user keys. An empty end is unbounded.
    pub fn new(parts: Vec<(Bytes, Bytes)>) -> VisibleKeys {
        let encoded = |(start, end): (Bytes, Bytes)| KeyRange {
            lower: codec::encode(&start),
            upper: (!end.is_empty()).then(|| codec::encode(&end)),
        };
        VisibleKeys(parts.into_iter().map(encoded).collect())
    }

    /// The first part that ends behind an encoded key.
    fn part_from(&self, key: &[u8]) -> Option<&KeyRange> {
        let is_passed = |part: &KeyRange| part.upper.as_deref().is_some_and(|upper| upper <= key);
        self.0.get(self.0.partition_point(is_passed))
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.part_from(key).is_some_and(|part| part.contains(key))
    }

    /// The first visible key at or behind `key`.
    pub(super) fn first_from(&self, key: &Key) -> Result<Option<Key>, Error> {
        let Some(part) = self.part_from(key.encoded()) else { return Ok(None) };
        Ok(Some(Key::from_encoded(Ord::max(&part.lower, key.encoded()).clone())?))
    }

    /// The visible parts of a range, in the order of a scan.
    fn within(&self, range: &KeyRange, reverse: bool) -> Vec<KeyRange> {
        let intersection = |part: &KeyRange| KeyRange {
            lower: Ord::max(&part.lower, &range.lower).clone(),
            upper: part.upper.iter().chain(&range.upper).min().cloned(),
        };
        let mut parts = Vec::from_iter(self.0.iter().map(intersection));
        parts.retain(|part| !part.is_empty());
        if reverse {
            parts.reverse();
        }
        parts
    }

    /// Like [`Read::prepare`]. A read of single keys is not restricted.
    pub fn prepare(&self, read: &mut Read, concurrency: &dyn Concurrency) -> Result<(), Reply> {
        match read {
            Read::Scan(scan) => {
                self.within(&scan.range, scan.reverse).into_iter().try_for_each(|range| {
                    Read::Scan(Scan { range, ..scan.clone() }).prepare(concurrency)
                })
            }
            Read::ScanLock(scan) => {
                self.within(&scan.range, false).into_iter().try_for_each(|range| {
                    Read::ScanLock(ScanLock { range, ..scan.clone() }).prepare(concurrency)
                })
            }
            Read::Changes(changes) => {
                changes.visible = Some(self.clone());
                read.prepare(concurrency)
            }
            Read::Get(_) | Read::BatchGet(_) | Read::Mvcc(_) => read.prepare(concurrency),
        }
    }

    /// Like [`Read::read`], after [`VisibleKeys::prepare`].
    pub fn read(&self, read: &Read, snapshot: &RegionSnapshot) -> Result<Reply, Error> {
        match read {
            Read::Scan(scan) => self.scan(scan, snapshot),
            Read::ScanLock(scan) => self.scan_locks(scan, snapshot),
            Read::Changes(_) | Read::Get(_) | Read::BatchGet(_) | Read::Mvcc(_) => {
                read.read(snapshot)
            }
        }
    }

    fn scan(&self, scan: &Scan, snapshot: &RegionSnapshot) -> Result<Reply, Error> {
        let mut rows = Vec::new();
        for range in self.within(&scan.range, scan.reverse) {
            let part = Scan { range, limit: scan.limit - rows.len(), ..scan.clone() };
            match part.read(snapshot)? {
                Reply::Scan(Ok(found)) => rows.extend(found),
                failed => return Ok(failed),
            }
            if rows.len() >= scan.limit || is_full_page(&rows) {
                break;
            }
        }
        Ok(Reply::Scan(Ok(rows)))
    }

    fn scan_locks(&self, scan: &ScanLock, snapshot: &RegionSnapshot) -> Result<Reply, Error> {
        let mut locks = Vec::new();
        for range in self.within(&scan.range, false) {
            let part = ScanLock { range, limit: scan.limit - locks.len(), max_ts: scan.max_ts };
            match part.read(snapshot)? {
                Reply::ScanLock(Ok(found)) => locks.extend(found),
                failed => return Ok(failed),
            }
            if locks.len() >= scan.limit {
                break;
            }
        }
        Ok(Reply::ScanLock(Ok(locks)))
    }
}
