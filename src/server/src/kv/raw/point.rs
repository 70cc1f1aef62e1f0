//! Requests for one raw key: `RawGet`, `RawPut`, `RawDelete`, `RawGetKeyTTL`.
//!
//! A value may be empty; an absent or expired key is reported as `not_found`. `for_cas` asks that
//! the write be ordered with compare-and-swaps of the same key; every write goes through the
//! region's log, so it always is.

use bytes::Bytes;
use proto::kvrpcpb::{
    RawDeleteRequest, RawDeleteResponse, RawGetKeyTtlRequest, RawGetKeyTtlResponse, RawGetRequest,
    RawGetResponse, RawPutRequest, RawPutResponse,
};
use raftstore::RequestHeader;
use raftstore::cluster_clock::TimeBounds;
use raftstore::command::{RegionWrite, Request, WriteResult};
use raftstore::keys::RawCf;
use raftstore::raw_value::UnixMs;

use crate::backend::{ReadError, RegionReader};
use crate::kv::context::parse_context;
use crate::kv::handlers::{ReadHandler, RegionRead, WriteHandler};
use crate::limits::{InvalidRequest, check_cf, check_value};

pub(crate) struct Get {
    cf: RawCf,
    key: Bytes,
}

impl ReadHandler for Get {
    type Request = RawGetRequest;

    fn parse(request: RawGetRequest) -> Result<(RequestHeader, Get), InvalidRequest> {
        let RawGetRequest { context, key, cf } = request;
        let (header, encoding) = parse_context(context)?;
        Ok((header, Get { cf: check_cf(&cf)?, key: encoding.encode_read_key("key", key)? }))
    }
}

impl RegionRead for Get {
    type Response = RawGetResponse;

    fn run(&self, reader: &RegionReader<'_>) -> Result<RawGetResponse, ReadError> {
        reader.check_key(&self.key)?;
        Ok(match reader.get(self.cf, &self.key)? {
            Some(found) => RawGetResponse { value: found.value, ..RawGetResponse::default() },
            None => RawGetResponse { not_found: true, ..RawGetResponse::default() },
        })
    }
}

/// `RawGetKeyTTL`: in seconds, rounded up; 0 for a value that does not expire.
pub(crate) struct GetKeyTtl(Get);

impl ReadHandler for GetKeyTtl {
    type Request = RawGetKeyTtlRequest;

    fn parse(request: RawGetKeyTtlRequest) -> Result<(RequestHeader, GetKeyTtl), InvalidRequest> {
        let RawGetKeyTtlRequest { context, key, cf } = request;
        let (header, get) = Get::parse(RawGetRequest { context, key, cf })?;
        Ok((header, GetKeyTtl(get)))
    }
}

impl RegionRead for GetKeyTtl {
    type Response = RawGetKeyTtlResponse;

    fn run(&self, reader: &RegionReader<'_>) -> Result<RawGetKeyTtlResponse, ReadError> {
        let GetKeyTtl(Get { cf, key }) = self;
        reader.check_key(key)?;
        let found = reader.get(*cf, key)?;
        let ttl = found.as_ref().map_or(0, |found| found.ttl_seconds(reader.now()));
        let not_found = found.is_none();
        Ok(RawGetKeyTtlResponse { ttl, not_found, ..RawGetKeyTtlResponse::default() })
    }
}

pub(crate) struct Put;

impl WriteHandler for Put {
    type Request = RawPutRequest;
    type Response = RawPutResponse;

    fn parse(
        request: RawPutRequest,
        now: TimeBounds,
    ) -> Result<(RequestHeader, Request), InvalidRequest> {
        let RawPutRequest { context, key, value, cf, ttl, for_cas: _ } = request;
        let (header, encoding) = parse_context(context)?;
        check_value("value", &value)?;
        let put =
            put(check_cf(&cf)?, encoding.encode_key("key", key)?, value, now.expiry_after(ttl));
        Ok((header, Request::Mutate { mutations: vec![put], session: None }))
    }

    fn respond(result: WriteResult) -> RawPutResponse {
        RawPutResponse { error: error_text(result), ..RawPutResponse::default() }
    }
}

pub(crate) struct Delete;

impl WriteHandler for Delete {
    type Request = RawDeleteRequest;
    type Response = RawDeleteResponse;

    fn parse(
        request: RawDeleteRequest,
        _: TimeBounds,
    ) -> Result<(RequestHeader, Request), InvalidRequest> {
        let RawDeleteRequest { context, key, cf, for_cas: _ } = request;
        let (header, encoding) = parse_context(context)?;
        let delete = RegionWrite::Delete {
            cf: check_cf(&cf)?.into(),
            key: encoding.encode_key("key", key)?,
        };
        Ok((header, Request::Mutate { mutations: vec![delete], session: None }))
    }

    fn respond(result: WriteResult) -> RawDeleteResponse {
        RawDeleteResponse { error: error_text(result), ..RawDeleteResponse::default() }
    }
}

/// Sets a value, with an expiry time if given.
pub(crate) fn put(cf: RawCf, key: Bytes, value: Bytes, expires_at: Option<UnixMs>) -> RegionWrite {
    match expires_at {
        None => RegionWrite::Put { cf: cf.into(), key, value },
        Some(expires_at) => RegionWrite::PutExpiring { cf, key, value, expires_at },
    }
}

/// The `error` field of a response: empty on success.
pub(crate) fn error_text(result: WriteResult) -> String {
    match result {
        WriteResult::Applied | WriteResult::Appended { .. } | WriteResult::Swapped { .. } => {
            String::new()
        }
        WriteResult::Refused { reason } => reason,
        // Only requests with a session get these results; raw requests have none.
        WriteResult::SessionExpired { .. } | WriteResult::StaleSequence { .. } => {
            "unexpected result: the request has no session".to_owned()
        }
    }
}
