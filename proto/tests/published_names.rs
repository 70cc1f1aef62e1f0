//! Programs written against this crate keep compiling: its items are used here with the names and
//! types that they were released with. Add lines for new items, and never change one.
//!
//! The compiler is the test. Matches are exhaustive, and a service is implemented with only the
//! calls that it first had. Messages may gain fields, so their literals end with a default.

#![allow(dead_code, clippy::type_complexity, reason = "signatures are spelled out, and not called")]

use std::hash::Hash;

use bytes::Bytes;
use proto::barriers::FollowerBarrier;
use proto::boundary::{self, View};
use proto::codec::{self, DecodeError};
use proto::escape::{self, EscapeError};
use proto::ids::{PeerId, RegionId, StoreId};
use proto::metapb::{Impairment, Peer, Region, RegionEpoch, Store};
use proto::{flotillapb, kvrpcpb, pdpb};

/// Stands for a value of the type `T`.
fn any<T>() -> T {
    unreachable!("this code is only compiled")
}

/// Compiles only if the value has the type `T`.
fn is<T>(_value: T) {}

fn is_hashable<T: Eq + Hash>() {}

fn is_id<T: Copy + Ord + Hash + From<u64> + Into<u64>>() {}

fn derived_traits() {
    is_hashable::<kvrpcpb::Deadlock>();
    is_hashable::<kvrpcpb::KeyError>();
    is_hashable::<kvrpcpb::KvPair>();
    is_hashable::<flotillapb::admin::VerifyHash>();
    is_hashable::<flotillapb::StoreIdent>();
    is_hashable::<pdpb::StoreHeartbeatRequest>();
    is_hashable::<pdpb::StoreStats>();
    is_id::<PeerId>();
    is_id::<RegionId>();
    is_id::<StoreId>();
}

/// The options of the generator decide which fields are `Bytes` and which are boxed.
fn message_literals() {
    let _ = Region {
        start_key: any::<Bytes>(),
        region_epoch: any::<Option<RegionEpoch>>(),
        peers: any::<Vec<Peer>>(),
        ..Default::default()
    };
    let _ =
        kvrpcpb::KvPair { error: any::<Option<Box<kvrpcpb::KeyError>>>(), ..Default::default() };
    let _ = kvrpcpb::GetResponse {
        region_error: any::<Option<proto::errorpb::Error>>(),
        error: any::<Option<kvrpcpb::KeyError>>(),
        ..Default::default()
    };
    let _ = proto::raft_serverpb::RaftMessage {
        message: any::<Option<Box<proto::eraftpb::Message>>>(),
        ..Default::default()
    };
}

fn view_variants(value: View) {
    match value {
        View::Exact | View::Rounded => {}
    }
}

fn decode_error_variants(value: DecodeError) {
    match value {
        DecodeError::Truncated { at } => is::<usize>(at),
        DecodeError::Marker { marker, at } => is::<(u8, usize)>((marker, at)),
        DecodeError::Padding { at } => is::<usize>(at),
        DecodeError::Trailing { extra } => is::<usize>(extra),
    }
}

fn escape_error_variants(value: EscapeError) {
    match value {
        EscapeError::UnknownEscape(inner) => is::<char>(inner),
        EscapeError::NotHex(inner) => is::<String>(inner),
        EscapeError::Unfinished => {}
    }
}

fn follower_barrier_functions() {
    let _: fn(u64, u64, &[u8]) -> FollowerBarrier = FollowerBarrier::new;
    let _: fn(u64, u64) -> FollowerBarrier = FollowerBarrier::ended;
    let _: fn(&str) -> Option<FollowerBarrier> = FollowerBarrier::parse;
    let _: fn(&FollowerBarrier) -> String = FollowerBarrier::name;
    let _: fn(FollowerBarrier, &[u8], &[u8]) -> FollowerBarrier = FollowerBarrier::after_break;
}

fn view_functions() {
    let _: fn(View, &Region) -> Option<Region> = View::show;
}

fn boundary_functions() {
    let _: fn(&Region) -> bool = boundary::is_encoded;
    let _: fn(&Region) -> u64 = boundary::rounded_version;
    let _: fn(Vec<&'static Bytes>) -> u64 = boundary::skipped_versions;
    let _: fn(&Region, &[u8], &[u8]) -> bool = boundary::views_agree_on;
    let _: fn(&Bytes) -> Bytes = boundary::round_up;
    let _: fn(&[u8]) -> Bytes = boundary::first_key_from;
    let _: fn(&[u8]) -> Bytes = boundary::least_for;
}

fn region_functions() {
    let _: fn(&Region, &[u8]) -> bool = Region::contains;
}

fn codec_functions() {
    let _: fn(usize) -> usize = codec::encoded_len;
    let _: fn(&[u8]) -> Bytes = codec::encode;
    let _: fn(&[u8], &mut Vec<u8>) = codec::encode_into;
    let _: fn(&[u8]) -> Result<Bytes, DecodeError> = codec::decode;
    let _: fn(&[u8]) -> Result<(Bytes, &[u8]), DecodeError> = codec::decode_prefix;
    let _: fn(&[u8]) -> Option<&[u8]> = codec::encoded_prefix;
    let _: fn(&[u8]) -> Option<Bytes> = codec::boundary_at_or_below;
    let _: fn(&[u8]) -> bool = codec::is_boundary;
}

fn escape_functions() {
    let _: fn(&str) -> Result<Bytes, EscapeError> = escape::parse;
    let _: fn(&str) -> Result<Bytes, EscapeError> = escape::parse_hex;
    let _: fn(&[u8]) -> String = escape::show;
}

fn store_functions() {
    let _: fn(Store) -> Store = Store::with_valid_address;
    let _: fn(Store) -> Store = Store::with_known_address;
}

fn impairment_functions() {
    let _: fn(Impairment) -> bool = Impairment::can_lead;
    let _: fn(Impairment) -> &'static str = Impairment::describe;
}

#[cfg(feature = "grpc")]
mod services {
    use std::task::{Context, Poll, Waker};

    use proto::flotillapb as pb;
    use proto::flotillapb::kv_server::Kv;
    use tonic::{Code, Request, Response, Status};

    use super::any;

    type Answer<T> = Result<Response<T>, Status>;

    struct EarlierServer;

    #[tonic::async_trait]
    impl Kv for EarlierServer {
        async fn write(&self, _: Request<pb::WriteRequest>) -> Answer<pb::WriteResponse> {
            any()
        }

        async fn open_session(
            &self,
            _: Request<pb::OpenSessionRequest>,
        ) -> Answer<pb::OpenSessionResponse> {
            any()
        }

        async fn append(&self, _: Request<pb::AppendRequest>) -> Answer<pb::AppendResponse> {
            any()
        }

        async fn compare_and_swap(
            &self,
            _: Request<pb::CompareAndSwapRequest>,
        ) -> Answer<pb::CompareAndSwapResponse> {
            any()
        }
    }

    #[test]
    fn a_later_call_is_answered_as_unimplemented() {
        let mut call = EarlierServer.changes(Request::new(pb::ChangesRequest::default()));
        let answer = call.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(answer, Poll::Ready(Err(status)) if status.code() == Code::Unimplemented));
    }
}
