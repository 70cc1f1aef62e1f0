//! What is kept of each request until its response, in case it is slow, waits or conflicts.

use std::net::IpAddr;

use bytes::Bytes;
use proto::flotillapb::mutation::Op;
use proto::flotillapb::{
    AppendRequest, ChangesRequest, CompareAndSwapRequest, OpenSessionRequest, WaitForWriteRequest,
    WriteRequest,
};
use proto::internalpb::ChangedRangesRequest;
use proto::kvrpcpb::*;

use super::context::KvRequest;
use crate::attribution::{Problem, ShortKey};

pub(crate) struct Subject {
    /// The first key of the request.
    pub(super) key: ShortKey,
    /// The address that the request states for its client.
    pub(super) relayed_for: Option<IpAddr>,
    /// Whether locks and conflicts count as problems of the request.
    pub(super) can_contend: bool,
    /// What the request has waited for within the store.
    pub(super) wait: Option<Box<Problem>>,
}

impl Subject {
    /// Returns `None` for a request that is meant to take long.
    pub(super) fn of<Q: Described>(request: &Q) -> Option<Subject> {
        (!Q::IS_DELAYED).then(|| Subject {
            key: ShortKey::new(request.first_key().map_or(&[], |key| key)),
            relayed_for: request.context().and_then(|context| context.relayed_for).map(Into::into),
            can_contend: request.can_contend(),
            wait: None,
        })
    }
}

pub(crate) trait Described: KvRequest {
    /// Whether the store delays the response on purpose.
    const IS_DELAYED: bool = false;

    /// The first key, or the start of the range.
    fn first_key(&self) -> Option<&Bytes> {
        None
    }

    /// This is false for requests that end transactions, or that only look at locks and changes.
    fn can_contend(&self) -> bool {
        false
    }
}

/// Each line has requests, their first key, and whether they can contend.
macro_rules! described {
    (|$r:ident| $($($request:ident)|+ => $key:expr, $can_contend:expr;)*) => {
        $($(#[allow(unused_variables, reason = "some answers do not depend on the request")]
        impl Described for $request {
            fn first_key(&self) -> Option<&Bytes> {
                let $r = self;
                $key
            }

            fn can_contend(&self) -> bool {
                let $r = self;
                $can_contend
            }
        })+)*
    };
}

described! { |r|
    GetRequest | RawCasRequest | CompareAndSwapRequest => Some(&r.key), true;
    BatchGetRequest => r.keys.first(), true;
    ScanRequest => Some(&r.start_key), true;
    PessimisticLockRequest => r.mutations.first().map(|mutation| &mutation.key), true;
    PrewriteRequest => r.mutations.first().map(|mutation| &mutation.key), !is_search(r);
    ChangesRequest => Some(&r.start_key), r.is_validation;

    RawGetRequest | RawGetKeyTtlRequest | RawPutRequest | RawDeleteRequest => Some(&r.key), false;
    AppendRequest | CleanupRequest | MvccGetByKeyRequest => Some(&r.key), false;
    RawBatchGetRequest | RawBatchDeleteRequest => r.keys.first(), false;
    CommitRequest | BatchRollbackRequest | PessimisticRollbackRequest => r.keys.first(), false;
    CheckSecondaryLocksRequest | ResolveLockRequest => r.keys.first(), false;
    RawScanRequest | RawDeleteRangeRequest | DeleteRangeRequest => Some(&r.start_key), false;
    ScanLockRequest => Some(&r.start_key), false;
    RawBatchScanRequest | RawChecksumRequest => r.ranges.first().map(|it| &it.start_key), false;
    RawBatchPutRequest => r.pairs.first().map(|pair| &pair.key), false;
    WriteRequest => r.mutations.first().and_then(|first| key_of(first.op.as_ref()?)), false;
    CheckTxnStatusRequest => Some(&r.primary_key), false;
    TxnHeartBeatRequest => Some(&r.primary_lock), false;
}

impl Described for OpenSessionRequest {}

impl Described for WaitForWriteRequest {
    const IS_DELAYED: bool = true;
}

impl Described for ChangedRangesRequest {
    const IS_DELAYED: bool = true;
}

/// Whether the prewrite only looks for a copy of its commit. Its condition is meant to fail.
fn is_search(request: &PrewriteRequest) -> bool {
    let guard = request.mutations.first().and_then(|mutation| mutation.guard);
    guard.is_some_and(|guard| guard.version == Some(u64::MAX))
}

fn key_of(op: &Op) -> Option<&Bytes> {
    match op {
        Op::Put(put) => Some(&put.key),
        Op::Delete(delete) => Some(&delete.key),
        Op::Append(append) => Some(&append.key),
        Op::CompareAndSwap(swap) => Some(&swap.key),
        Op::DeleteRange(range) => Some(&range.start_key),
        // Only stores write the other kinds of mutation.
        _ => None,
    }
}
