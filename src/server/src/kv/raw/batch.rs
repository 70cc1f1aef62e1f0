//! Requests for many raw keys of one region: `RawBatchGet`, `RawBatchPut`, `RawBatchDelete`,
//! `RawDeleteRange`.
//!
//! A batch of writes is one log entry, so it is atomic. A batch of reads uses one snapshot.

use bytes::Bytes;
use proto::kvrpcpb::{
    KvPair, RawBatchDeleteRequest, RawBatchDeleteResponse, RawBatchGetRequest, RawBatchGetResponse,
    RawBatchPutRequest, RawBatchPutResponse, RawDeleteRangeRequest, RawDeleteRangeResponse,
};
use raftstore::RequestHeader;
use raftstore::cluster_clock::TimeBounds;
use raftstore::command::{RegionWrite, Request, WriteResult};
use raftstore::keys::{self, RawCf};

use super::point::{error_text, put};
use crate::backend::{ReadError, RegionReader};
use crate::kv::context::{KeyEncoding, parse_context};
use crate::kv::handlers::{ReadHandler, RegionRead, WriteHandler};
use crate::kv::prefetch::{self, WantedKey};
use crate::limits::{
    InvalidRequest, check_bounds, check_cf, check_not_empty, check_value, check_write_bytes,
};

/// `RawBatchGet`: returns the pairs found, in the order of the request.
pub(crate) struct BatchGet {
    cf: RawCf,
    /// Pairs of (key as the client wrote it, stored key).
    keys: Vec<(Bytes, Bytes)>,
}

impl ReadHandler for BatchGet {
    type Request = RawBatchGetRequest;

    fn parse(request: RawBatchGetRequest) -> Result<(RequestHeader, BatchGet), InvalidRequest> {
        let RawBatchGetRequest { context, keys, cf } = request;
        let (header, encoding) = parse_context(context)?;
        let both = |key: Bytes| Ok((key.clone(), encoding.encode_read_key("keys[]", key)?));
        let keys = keys.into_iter().map(both).collect::<Result<_, InvalidRequest>>()?;
        Ok((header, BatchGet { cf: check_cf(&cf)?, keys }))
    }
}

impl RegionRead for BatchGet {
    type Response = RawBatchGetResponse;

    fn wanted_keys(&self) -> Vec<WantedKey> {
        let first = self.keys.iter().take(prefetch::KEYS_MAX);
        first.map(|(_, stored)| WantedKey::Raw(keys::raw(self.cf, stored))).collect()
    }

    fn run(&self, reader: &RegionReader<'_>) -> Result<RawBatchGetResponse, ReadError> {
        let snapshot = reader.snapshot();
        let mut pairs = Vec::new();
        let mut bytes = 0;
        for (key, stored) in &self.keys {
            reader.check_key(stored)?;
            let Some(value) = snapshot.get(self.cf, stored)? else { continue };
            bytes += key.len() + value.len();
            if bytes > reader.reply_bytes_max() {
                return Err(InvalidRequest::reply_too_large("RawBatchGet").into());
            }
            reader.reserve_batch("RawBatchGet", bytes)?;
            pairs.push(KvPair { key: key.clone(), value, ..KvPair::default() });
        }
        Ok(RawBatchGetResponse { region_error: None, pairs })
    }
}

pub(crate) struct BatchPut;

impl WriteHandler for BatchPut {
    type Request = RawBatchPutRequest;
    type Response = RawBatchPutResponse;

    #[expect(deprecated, reason = "field 4, the ttl of all pairs, is deprecated but still sent")]
    fn parse(
        request: RawBatchPutRequest,
        now: TimeBounds,
    ) -> Result<(RequestHeader, Request), InvalidRequest> {
        let RawBatchPutRequest { context, pairs, cf, ttl, for_cas: _, ttls } = request;
        let (header, encoding) = parse_context(context)?;
        check_not_empty("pairs", pairs.len())?;
        check_write_bytes("pairs", pairs.iter().map(|p| p.key.len() + p.value.len()).sum())?;
        // A single entry applies to all pairs, and so does the older field `ttl`.
        if ttls.len() > 1 && ttls.len() != pairs.len() {
            let field = "ttls";
            let got = ttls.len();
            let expected = pairs.len();
            return Err(InvalidRequest::LengthMismatch { field, got, expected });
        }
        let one_ttl = if ttls.len() == 1 { ttls[0] } else { ttl };
        let cf = check_cf(&cf)?;
        let mut mutations = Vec::with_capacity(pairs.len());
        for (at, KvPair { key, value, .. }) in pairs.into_iter().enumerate() {
            check_value("pairs[].value", &value)?;
            let expires_at = now.expiry_after(*ttls.get(at).unwrap_or(&one_ttl));
            mutations.push(put(cf, encoding.encode_key("pairs[].key", key)?, value, expires_at));
        }
        Ok((header, Request::Mutate { mutations, session: None }))
    }

    fn respond(result: WriteResult) -> RawBatchPutResponse {
        RawBatchPutResponse { error: error_text(result), ..RawBatchPutResponse::default() }
    }
}

pub(crate) struct BatchDelete;

impl WriteHandler for BatchDelete {
    type Request = RawBatchDeleteRequest;
    type Response = RawBatchDeleteResponse;

    fn parse(
        request: RawBatchDeleteRequest,
        _: TimeBounds,
    ) -> Result<(RequestHeader, Request), InvalidRequest> {
        let RawBatchDeleteRequest { context, keys, cf, for_cas: _ } = request;
        let (header, encoding) = parse_context(context)?;
        check_not_empty("keys", keys.len())?;
        check_write_bytes("keys", keys.iter().map(Bytes::len).sum())?;
        let cf = check_cf(&cf)?.into();
        let mut mutations = Vec::with_capacity(keys.len());
        for key in keys {
            mutations.push(RegionWrite::Delete { cf, key: encoding.encode_key("keys[]", key)? });
        }
        Ok((header, Request::Mutate { mutations, session: None }))
    }

    fn respond(result: WriteResult) -> RawBatchDeleteResponse {
        RawBatchDeleteResponse { error: error_text(result), ..RawBatchDeleteResponse::default() }
    }
}

/// `RawDeleteRange`: deletes the region's part of `[start, end)`; an empty `end` is unbounded.
pub(crate) struct DeleteRange;

impl WriteHandler for DeleteRange {
    type Request = RawDeleteRangeRequest;
    type Response = RawDeleteRangeResponse;

    fn parse(
        request: RawDeleteRangeRequest,
        _: TimeBounds,
    ) -> Result<(RequestHeader, Request), InvalidRequest> {
        let RawDeleteRangeRequest { context, start_key, end_key, cf } = request;
        let (header, encoding) = parse_context(context)?;
        let (start, end) = check_range(encoding, start_key, end_key)?;
        let cf = check_cf(&cf)?;
        let header = header.with_raw_ranges([(&start, &end)]);
        let range = RegionWrite::DeleteRange { cf: cf.into(), start, end };
        Ok((header, Request::Mutate { mutations: vec![range], session: None }))
    }

    fn respond(result: WriteResult) -> RawDeleteRangeResponse {
        RawDeleteRangeResponse { error: error_text(result), ..RawDeleteRangeResponse::default() }
    }
}

/// Checks and encodes the bounds of a range.
pub(crate) fn check_range(
    encoding: KeyEncoding,
    start_key: Bytes,
    end_key: Bytes,
) -> Result<(Bytes, Bytes), InvalidRequest> {
    check_bounds(&start_key, &end_key)?;
    Ok((encoding.encode_bound(start_key), encoding.encode_bound(end_key)))
}
