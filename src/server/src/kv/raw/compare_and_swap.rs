//! Compare-and-swap: TiKV's `RawCompareAndSwap`, and `CompareAndSwap` with a session.
//!
//! The comparison happens when the command is applied, with the same result on every peer. TiKV's
//! request has no session: a client that retries after a lost response may find that its first
//! attempt has already changed the value. With a session the write is exactly-once.

use bytes::Bytes;
use proto::flotillapb::{CompareAndSwapRequest, CompareAndSwapResponse};
use proto::kvrpcpb::{RawCasRequest, RawCasResponse};
use raftstore::RequestHeader;
use raftstore::cluster_clock::TimeBounds;
use raftstore::command::{RegionWrite, Request, WriteResult};
use raftstore::raw_value::UnixMs;

use super::point::error_text;
use super::session::{check_family, check_session};
use crate::kv::context::parse_context;
use crate::kv::handlers::WriteHandler;
use crate::limits::{InvalidRequest, check_cf, check_value};

pub(crate) struct RawSwap;

/// A swap that deletes writes a value that has always been expired: it is invisible at once, and
/// removed with the other expired values.
const EXPIRED: Option<UnixMs> = Some(UnixMs(0));

impl WriteHandler for RawSwap {
    type Request = RawCasRequest;
    type Response = RawCasResponse;

    const IS_REPEATABLE: bool = false;

    fn parse(
        request: RawCasRequest,
        now: TimeBounds,
    ) -> Result<(RequestHeader, Request), InvalidRequest> {
        let RawCasRequest {
            context,
            key,
            value,
            previous_not_exist,
            previous_value,
            cf,
            ttl,
            delete,
        } = request;
        let (header, encoding) = parse_context(context)?;
        check_value("value", &value)?;
        check_value("previous_value", &previous_value)?;
        let (value, expires_at) =
            if delete { (Bytes::new(), EXPIRED) } else { (value, now.expiry_after(ttl)) };
        let swap = RegionWrite::CompareAndSwap {
            cf: check_cf(&cf)?,
            key: encoding.encode_key("key", key)?,
            expected: (!previous_not_exist).then_some(previous_value),
            value,
            expires_at,
            now: now.earliest,
        };
        Ok((header, Request::Mutate { mutations: vec![swap], session: None }))
    }

    fn respond(result: WriteResult) -> RawCasResponse {
        match result {
            WriteResult::Swapped { swapped, previous } => RawCasResponse {
                succeed: swapped,
                previous_not_exist: previous.is_none(),
                previous_value: previous.unwrap_or_default(),
                ..RawCasResponse::default()
            },
            other => RawCasResponse { error: error_text(other), ..RawCasResponse::default() },
        }
    }
}

pub(crate) struct CompareAndSwap;

impl WriteHandler for CompareAndSwap {
    type Request = CompareAndSwapRequest;
    type Response = CompareAndSwapResponse;

    fn parse(
        request: CompareAndSwapRequest,
        now: TimeBounds,
    ) -> Result<(RequestHeader, Request), InvalidRequest> {
        let CompareAndSwapRequest { context, session, cf, key, expected, value, ttl } = request;
        let (header, encoding) = parse_context(context)?;
        let session = check_session(session.ok_or(InvalidRequest::Missing { field: "session" })?)?;
        check_value("value", &value)?;
        if let Some(expected) = &expected {
            check_value("expected", expected)?;
        }
        let swap = RegionWrite::CompareAndSwap {
            cf: check_family(cf)?,
            key: encoding.encode_key("key", key)?,
            expected,
            value,
            expires_at: now.expiry_after(ttl),
            now: now.earliest,
        };
        Ok((header, Request::Mutate { mutations: vec![swap], session: Some(session) }))
    }

    fn respond(result: WriteResult) -> CompareAndSwapResponse {
        CompareAndSwapResponse { region_error: None, result: Some(result.into()) }
    }
}
