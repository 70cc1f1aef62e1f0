//! Scans of raw keys in one region: `RawScan`, `RawBatchScan`.
//!
//! Forward scans cover `[start, end)` in ascending order; reverse scans go from below `start`
//! (exclusive) down to `end` (inclusive). An empty bound is unbounded. Clients do not split ranges
//! at region boundaries, so a scan is clipped to the region and the client continues at its end. A
//! limit of 0 returns no row.
//!
//! A response holds the whole result: TiKV's clients take missing rows for absent keys. Only for
//! the client library of this project it is truncated after the last row that fits (at least one),
//! as the library continues there.

use bytes::Bytes;
use client::Entry;
use engine::Iter as _;
use proto::kvrpcpb::{KeyRange, KvPair, RawBatchScanRequest, RawBatchScanResponse, RawScanRequest};
use raftstore::keys::{RawCf, raw_user_key};
use raftstore::raw_value::RawValue;
use raftstore::{RegionError, RequestHeader};

use super::rounded_view::{self, lesser_end};
use super::wire_rows::WireRows;
use crate::backend::{RawSnapshot, ReadError, RegionReader};
use crate::kv::context::{KeyEncoding, parse_context};
use crate::kv::handlers::{KvHandlers, ReadHandler, RegionRead};
use crate::kv::sink::{Encoded, ResponseSink};
use crate::limits::{InvalidRequest, check_cf};

/// Options that apply to every range of a request.
struct ScanOptions {
    cf: RawCf,
    encoding: KeyEncoding,
    limit: u32,
    key_only: bool,
    reverse: bool,
}

/// A range `[lower, upper)` of stored keys.
struct KeyBounds {
    lower: Bytes,
    upper: Bytes,
}

impl ScanOptions {
    /// Converts `start` and `end` of a request, which swap their roles in a reverse scan.
    fn bounds(&self, start: Bytes, end: Bytes) -> KeyBounds {
        let start = self.encoding.encode_bound(start);
        let end = self.encoding.encode_bound(end);
        if self.reverse {
            KeyBounds { lower: end, upper: start }
        } else {
            KeyBounds { lower: start, upper: end }
        }
    }

    /// Converts the options for a scan by the store's own client.
    fn for_client(&self, start: Bytes, end: Bytes) -> client::ScanOptions {
        let limit = Some(self.limit.into());
        let reverse = self.reverse;
        let keys_only = self.key_only;
        client::ScanOptions { start, end, limit, reverse, keys_only }
    }

    /// Adds the rows of one range to `rows`, until the limit is reached or the response is full.
    fn scan(
        &self,
        snapshot: &RawSnapshot<'_>,
        bounds: &KeyBounds,
        rows: &mut Rows<'_>,
    ) -> Result<(), ReadError> {
        let mut iter = snapshot.iter(self.cf, &bounds.lower, &bounds.upper);
        let mut left = self.limit;
        if left == 0 {
            return Ok(());
        }
        let mut valid = if self.reverse { iter.seek_to_last()? } else { iter.seek_to_first()? };
        while valid {
            let key = raw_user_key(iter.key());
            let stored = iter.value();
            let Some(RawValue { value, expires_at }) = snapshot.alive(stored)? else {
                valid = if self.reverse { iter.prev()? } else { iter.next()? };
                continue;
            };
            let value = if self.key_only { &[] } else { value };
            match rows.push(self.encoding, key, value)? {
                Pushed::Added => {
                    snapshot.count(key, value.len());
                    if let Some(expiries) = &mut rows.expiries {
                        expiries.push(expires_at.map_or(0, |at| at.0));
                    }
                    left -= 1;
                }
                Pushed::Skipped => {}
                Pushed::Full => break,
            }
            if left == 0 {
                break;
            }
            valid = if self.reverse { iter.prev()? } else { iter.next()? };
        }
        Ok(())
    }
}

/// What happens to the result of a scan that exceeds the limit of one response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OversizePolicy {
    /// The scan fails, and the client asks for fewer rows.
    Reject,
    /// The scan returns the first rows, and the client continues after the last one.
    Truncate,
}

/// The rows of one response.
struct Rows<'a> {
    rpc: &'static str,
    oversize: OversizePolicy,
    reader: &'a RegionReader<'a>,
    bytes_max: usize,
    /// Size of the keys and values.
    bytes: usize,
    wire: WireRows,
    /// The expiry of each row, if the request asks for it.
    expiries: Option<Vec<u64>>,
}

enum Pushed {
    Added,
    /// The key belongs to the other API version.
    Skipped,
    /// The response is full: this row and all later ones are left out.
    Full,
}

impl<'a> Rows<'a> {
    fn new(
        rpc: &'static str,
        oversize: OversizePolicy,
        limit: u32,
        reader: &'a RegionReader<'a>,
    ) -> Rows<'a> {
        let bytes_max = reader.reply_bytes_max();
        Rows {
            rpc,
            oversize,
            reader,
            bytes_max,
            bytes: 0,
            wire: WireRows::new(limit),
            expiries: None,
        }
    }

    fn push(
        &mut self,
        encoding: KeyEncoding,
        key: &[u8],
        value: &[u8],
    ) -> Result<Pushed, ReadError> {
        let decoded = match encoding {
            KeyEncoding::Plain => None,
            KeyEncoding::Memcomparable => match encoding.decode(key) {
                Some(key) => Some(key),
                None => return Ok(Pushed::Skipped),
            },
        };
        let key = decoded.as_deref().unwrap_or(key);
        if self.bytes + key.len() + value.len() > self.bytes_max {
            match self.oversize {
                OversizePolicy::Reject => {
                    return Err(InvalidRequest::reply_too_large(self.rpc).into());
                }
                OversizePolicy::Truncate if self.wire.count() == 0 => {}
                OversizePolicy::Truncate => return Ok(Pushed::Full),
            }
        }
        let pairs_bytes = self.wire.count() * size_of::<KvPair>();
        let bytes = pairs_bytes + self.bytes + key.len() + value.len();
        match self.oversize {
            OversizePolicy::Reject => self.reader.reserve_batch(self.rpc, bytes)?,
            OversizePolicy::Truncate => self.reader.reserve(bytes)?,
        }
        self.wire.push(key, value);
        self.bytes += key.len() + value.len();
        Ok(Pushed::Added)
    }
}

pub(crate) struct Scan {
    options: ScanOptions,
    bounds: KeyBounds,
    with_expiry: bool,
    is_bulk: bool,
}

impl ReadHandler for Scan {
    type Request = RawScanRequest;

    fn parse(request: RawScanRequest) -> Result<(RequestHeader, Scan), InvalidRequest> {
        let RawScanRequest {
            context,
            start_key,
            limit,
            key_only,
            cf,
            reverse,
            end_key,
            with_expiry,
            changes: _,
        } = request;
        let is_bulk = context.as_ref().is_some_and(|context| context.not_fill_cache);
        let (header, encoding) = parse_context(context)?;
        let options = ScanOptions { cf: check_cf(&cf)?, encoding, limit, key_only, reverse };
        let bounds = options.bounds(start_key, end_key);
        let header = header.with_raw_ranges([(&bounds.lower, &bounds.upper)]);
        Ok((header, Scan { options, bounds, with_expiry, is_bulk }))
    }
}

impl RegionRead for Scan {
    type Response = WireRows;

    fn is_bulk(&self) -> bool {
        self.is_bulk
    }

    fn run(&self, reader: &RegionReader<'_>) -> Result<WireRows, ReadError> {
        let mut rows = Rows::new("RawScan", OversizePolicy::Truncate, self.options.limit, reader);
        rows.expiries = self.with_expiry.then(Vec::new);
        self.options.scan(&reader.snapshot(), &self.bounds, &mut rows)?;
        rows.wire.rest.expires_at_ms = rows.expiries.unwrap_or_default();
        Ok(rows.wire)
    }

    fn on_refusal(
        self,
        handlers: &KvHandlers,
        header: &RequestHeader,
        error: RegionError,
        sink: ResponseSink<WireRows>,
    ) {
        let page_bytes = sink.client().reply_bytes_max();
        handlers.serve_in_rounded_view(header, error, sink, move |client, start, end| async move {
            let scans = [self.options.for_client(start, end)];
            let found = rounded_view::scan(client, self.options.cf, scans, page_bytes).await?;
            let mut rows = WireRows::new(self.options.limit);
            found.iter().for_each(|row| rows.push(&row.key, &row.value));
            if self.with_expiry {
                rows.rest.expires_at_ms = found.iter().map(|row| row.expires_at_ms).collect();
            }
            Some(rows)
        });
    }
}

/// `RawBatchScan`: the limit applies to each range; rows are in the order of the ranges. As in
/// TiKV, a range without an end ends where the next one starts, if they are in order.
pub(crate) struct BatchScan {
    options: ScanOptions,
    ranges: Vec<KeyBounds>,
}

impl ReadHandler for BatchScan {
    type Request = RawBatchScanRequest;

    fn parse(request: RawBatchScanRequest) -> Result<(RequestHeader, BatchScan), InvalidRequest> {
        let RawBatchScanRequest { context, mut ranges, each_limit, key_only, cf, reverse } =
            request;
        let (header, encoding) = parse_context(context)?;
        let options =
            ScanOptions { cf: check_cf(&cf)?, encoding, limit: each_limit, key_only, reverse };
        end_open_ranges(&mut ranges, reverse);
        let bounds = |KeyRange { start_key, end_key }| options.bounds(start_key, end_key);
        let ranges: Vec<_> = ranges.into_iter().map(bounds).collect();
        let header = header.with_raw_ranges(ranges.iter().map(|one| (&one.lower, &one.upper)));
        Ok((header, BatchScan { options, ranges }))
    }
}

/// Ends each range that has no end at the start of the next one, if they are in the scan's order.
fn end_open_ranges(ranges: &mut [KeyRange], reverse: bool) {
    for next in 1..ranges.len() {
        let current = next - 1;
        let ascends = ranges[current].start_key < ranges[next].start_key;
        let is_in_order = if reverse { !ascends } else { ascends };
        if ranges[current].end_key.is_empty() && is_in_order {
            ranges[current].end_key = ranges[next].start_key.clone();
        }
    }
}

impl RegionRead for BatchScan {
    type Response = RawBatchScanResponse;

    fn run(&self, reader: &RegionReader<'_>) -> Result<RawBatchScanResponse, ReadError> {
        let snapshot = reader.snapshot();
        let mut rows =
            Rows::new("RawBatchScan", OversizePolicy::Reject, self.options.limit, reader);
        for bounds in &self.ranges {
            self.options.scan(&snapshot, bounds, &mut rows)?;
        }
        Ok(RawBatchScanResponse { region_error: None, kvs: rows.wire.into_message().kvs })
    }

    fn on_refusal(
        self,
        handlers: &KvHandlers,
        header: &RequestHeader,
        error: RegionError,
        sink: ResponseSink<RawBatchScanResponse>,
    ) {
        let BatchScan { options, ranges } = self;
        handlers.serve_in_rounded_view(header, error, sink, move |client, start, end| async move {
            let clip = |KeyBounds { lower, upper }| {
                options.for_client(lower.max(start.clone()), lesser_end(&upper, &end))
            };
            let scans: Vec<_> = ranges.into_iter().map(clip).collect();
            let found = rounded_view::scan(client, options.cf, scans, usize::MAX).await?;
            let pair = |Entry { key, value, .. }| KvPair { key, value, ..KvPair::default() };
            let kvs = found.into_iter().map(pair).collect();
            Some(RawBatchScanResponse { region_error: None, kvs })
        });
    }
}
