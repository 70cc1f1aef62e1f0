//! Checks the requests of restricted clients: those that are read-only, or bound to a key prefix.
//!
//! Tests: `src/flotilla/tests/processes/access.rs`.

use bytes::Bytes;
use proto::flotillapb::mutation::Op;
use proto::flotillapb::{AppendRequest, CompareAndSwapRequest, OpenSessionRequest, WriteRequest};
use proto::kvrpcpb::*;
use security::{Rights, Role};
use tonic::Request;
use transport::incoming::Caller;

use crate::limits::InvalidRequest;

/// What a request accesses.
pub(crate) trait DataAccess {
    const NAME: &str;

    /// Whether the request is safe for a read-only client. May add checks to the request.
    fn make_read_only(&mut self) -> bool;

    fn is_within(&self, rights: &Rights) -> bool;
}

/// The caller, if it is restricted.
pub(super) fn restricted_caller<Q>(call: &Request<Q>) -> Option<Caller> {
    call.extensions().get::<Caller>().filter(|c| c.rights().role == Role::Restricted).cloned()
}

pub(super) fn check<Q: DataAccess>(caller: &Caller, request: &mut Q) -> Result<(), InvalidRequest> {
    let rights = caller.rights();
    let reason = if rights.read_only && !request.make_read_only() {
        "this client is read-only".to_owned()
    } else if !request.is_within(rights) {
        format!("keys and both ends of ranges must lie within the prefix {:?}", rights.prefix)
    } else {
        return Ok(());
    };
    Err(InvalidRequest::PermissionDenied { reason: caller.refuse(Q::NAME, &reason) })
}

fn keys(rights: &Rights, keys: &[Bytes]) -> bool {
    keys.iter().all(|key| rights.covers_key(key))
}

fn ranges(rights: &Rights, ranges: &[KeyRange]) -> bool {
    ranges.iter().all(|range| rights.covers_range(&range.start_key, &range.end_key))
}

fn locks(rights: &Rights, primary: &[u8], mutations: &[Mutation]) -> bool {
    rights.covers_key(primary) && mutations.iter().all(|mutation| rights.covers_key(&mutation.key))
}

fn operation(rights: &Rights, op: Option<&Op>) -> bool {
    match op {
        Some(Op::Put(put)) => rights.covers_key(&put.key),
        Some(Op::Delete(delete)) => rights.covers_key(&delete.key),
        Some(Op::Append(append)) => rights.covers_key(&append.key),
        Some(Op::DeleteRange(range)) => rights.covers_range(&range.start_key, &range.end_key),
        // Only stores write the others.
        _ => false,
    }
}

macro_rules! data_access {
    (reads: $reads:literal, |$r:ident, $rights:ident| $($($request:ident)|+ => $within:expr,)*) => {
        $($(impl DataAccess for $request {
            const NAME: &str = stringify!($request);

            fn make_read_only(&mut self) -> bool {
                $reads
            }

            #[allow(unused_variables, reason = "one request has no keys")]
            fn is_within(&self, $rights: &Rights) -> bool {
                let $r = self;
                $within
            }
        })+)*
    };
}

data_access! { reads: true, |r, rights|
    RawGetRequest | RawGetKeyTtlRequest => rights.covers_key(&r.key),
    GetRequest | MvccGetByKeyRequest => rights.covers_key(&r.key),
    RawBatchGetRequest | BatchGetRequest => keys(rights, &r.keys),
    RawScanRequest | ScanRequest | ScanLockRequest => rights.covers_range(&r.start_key, &r.end_key),
    RawBatchScanRequest | RawChecksumRequest => ranges(rights, &r.ranges),
    // Readers need these to get past locks. For `ResolveLock`, see `restricted_resolve`.
    CheckSecondaryLocksRequest | ResolveLockRequest => keys(rights, &r.keys),
}

data_access! { reads: false, |r, rights|
    RawPutRequest | RawDeleteRequest | RawCasRequest => rights.covers_key(&r.key),
    AppendRequest | CompareAndSwapRequest | CleanupRequest => rights.covers_key(&r.key),
    RawBatchPutRequest => r.pairs.iter().all(|pair| rights.covers_key(&pair.key)),
    RawBatchDeleteRequest | CommitRequest | BatchRollbackRequest => keys(rights, &r.keys),
    RawDeleteRangeRequest | DeleteRangeRequest => rights.covers_range(&r.start_key, &r.end_key),
    WriteRequest => r.mutations.iter().all(|mutation| operation(rights, mutation.op.as_ref())),
    OpenSessionRequest => true,
    PrewriteRequest => locks(rights, &r.primary_lock, &r.mutations) && keys(rights, &r.secondaries),
    PessimisticLockRequest => locks(rights, &r.primary_lock, &r.mutations),
    // Without keys it means the whole region.
    PessimisticRollbackRequest => !r.keys.is_empty() && keys(rights, &r.keys),
    TxnHeartBeatRequest => rights.covers_key(&r.primary_lock),
}

impl DataAccess for CheckTxnStatusRequest {
    const NAME: &str = "CheckTxnStatusRequest";

    /// On a secondary key, or forced on an async commit, it could roll back a committed write.
    fn make_read_only(&mut self) -> bool {
        self.verify_is_primary = true;
        !self.force_sync_commit
    }

    fn is_within(&self, rights: &Rights) -> bool {
        rights.covers_key(&self.primary_key)
    }
}
