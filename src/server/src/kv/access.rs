//! Checks the requests of restricted clients: those that are read-only, or bound to a key prefix.
//!
//! Tests: `tests/processes/access.rs`.

use admission::Caller;
use bytes::Bytes;
use proto::flotillapb::mutation::Op;
use proto::flotillapb::{
    AppendRequest, ChangesRequest, CompareAndSwapRequest, OpenSessionRequest, WaitForWriteRequest,
    WriteRequest,
};
use proto::internalpb::ChangedRangesRequest;
use proto::kvrpcpb::*;
use security::Rights;

use crate::limits::InvalidRequest;

/// The mode and the id of a keyspace. In API version 2, an open range ends with the next keyspace.
const KEYSPACE_BYTES: usize = 4;

/// What a request accesses.
pub(crate) trait DataAccess {
    const NAME: &str;

    /// Whether a read-only client may send it.
    const IS_FOR_READERS: bool;

    fn is_within(&self, rights: &Rights) -> bool;

    /// Ends a forward scan that has no end with the prefix. TiKV's client for Java never sends the
    /// end of a scan, but drops the rows behind it.
    fn bound_open_scan(&mut self, _: &Rights) {}
}

pub(super) fn check<Q: DataAccess>(caller: &Caller, request: &Q) -> Result<(), InvalidRequest> {
    let rights = caller.rights();
    let reason = if rights.read_only && !Q::IS_FOR_READERS {
        "this client is read-only".to_owned()
    } else if !request.is_within(rights) {
        format!("keys and both ends of ranges must lie within the prefix {:?}", rights.prefix)
    } else {
        return Ok(());
    };
    Err(InvalidRequest::PermissionDenied { reason: caller.refuse(Q::NAME, &reason) })
}

fn covers_keys(rights: &Rights, keys: &[Bytes]) -> bool {
    keys.iter().all(|key| rights.covers_key(key))
}

fn covers_ranges(rights: &Rights, ranges: &[KeyRange]) -> bool {
    ranges.iter().all(|range| rights.covers_range(&range.start_key, &range.end_key))
}

/// Whether a raw range is safe in the API version of its request. Encoded for version 2, the end of
/// a prefix lies behind the first keys of version 1 that follow the prefix. Reads skip those keys;
/// deletions need a prefix in a keyspace.
fn fits_api_version(rights: &Rights, context: Option<&Context>) -> bool {
    !is_v2(context) || rights.prefix.is_empty() || rights.prefix.starts_with("r\0")
}

fn is_v2(context: Option<&Context>) -> bool {
    context.is_some_and(|context| context.api_version() == ApiVersion::V2)
}

fn covers_locks(rights: &Rights, primary: &[u8], mutations: &[Mutation]) -> bool {
    rights.covers_key(primary) && mutations.iter().all(|mutation| rights.covers_key(&mutation.key))
}

fn covers_op(rights: &Rights, context: Option<&Context>, op: Option<&Op>) -> bool {
    match op {
        Some(Op::Put(put)) => rights.covers_key(&put.key),
        Some(Op::Delete(delete)) => rights.covers_key(&delete.key),
        Some(Op::Append(append)) => rights.covers_key(&append.key),
        Some(Op::CompareAndSwap(swap)) => rights.covers_key(&swap.key),
        Some(Op::DeleteRange(range)) => {
            fits_api_version(rights, context)
                && rights.covers_range(&range.start_key, &range.end_key)
        }
        // Only stores write the other kinds of mutation.
        _ => false,
    }
}

macro_rules! data_access {
    (reads: $reads:literal, |$r:ident, $rights:ident| $($($request:ident)|+ => $within:expr,)*) => {
        $($(impl DataAccess for $request {
            const NAME: &str = stringify!($request);
            const IS_FOR_READERS: bool = $reads;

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
    RawBatchGetRequest | BatchGetRequest => covers_keys(rights, &r.keys),
    ScanLockRequest | ChangesRequest | ChangedRangesRequest | WaitForWriteRequest =>
        rights.covers_range(&r.start_key, &r.end_key),
    RawBatchScanRequest | RawChecksumRequest => covers_ranges(rights, &r.ranges),
    // Readers need the following requests to get past locks; `restricted_resolve` makes them safe.
    CheckTxnStatusRequest => rights.covers_key(&r.primary_key),
    CleanupRequest => rights.covers_key(&r.key),
    CheckSecondaryLocksRequest | ResolveLockRequest => covers_keys(rights, &r.keys),
}

data_access! { reads: false, |r, rights|
    RawPutRequest | RawDeleteRequest | RawCasRequest => rights.covers_key(&r.key),
    AppendRequest | CompareAndSwapRequest => rights.covers_key(&r.key),
    RawBatchPutRequest => r.pairs.iter().all(|pair| rights.covers_key(&pair.key)),
    RawBatchDeleteRequest | CommitRequest | BatchRollbackRequest => covers_keys(rights, &r.keys),
    DeleteRangeRequest => rights.covers_range(&r.start_key, &r.end_key),
    RawDeleteRangeRequest => fits_api_version(rights, r.context.as_ref())
        && rights.covers_range(&r.start_key, &r.end_key),
    WriteRequest =>
        r.mutations.iter().all(|m| covers_op(rights, r.context.as_ref(), m.op.as_ref())),
    OpenSessionRequest => true,
    PrewriteRequest => covers_locks(rights, &r.primary_lock, &r.mutations)
        && covers_keys(rights, &r.secondaries)
        && r.reads.iter().all(|read| rights.covers_range(&read.start_key, &read.end_key)),
    PessimisticLockRequest => covers_locks(rights, &r.primary_lock, &r.mutations),
    // Without keys, the request means all keys within the prefix.
    PessimisticRollbackRequest => covers_keys(rights, &r.keys),
    TxnHeartBeatRequest => rights.covers_key(&r.primary_lock),
}

macro_rules! scan_access {
    ($($request:ident),*) => {$(
        impl DataAccess for $request {
            const NAME: &str = stringify!($request);
            const IS_FOR_READERS: bool = true;

            fn is_within(&self, rights: &Rights) -> bool {
                rights.covers_range(&self.start_key, &self.end_key)
            }

            fn bound_open_scan(&mut self, rights: &Rights) {
                let end = &self.end_key;
                let ends_with_keyspace = is_v2(self.context.as_ref())
                    && end.len() == KEYSPACE_BYTES
                    && *end > self.start_key;
                let is_open = !self.reverse && (end.is_empty() || ends_with_keyspace);
                if is_open && rights.covers_key(&self.start_key) && !rights.covers_key(end) {
                    self.end_key = rights.prefix_end().into();
                }
            }
        }
    )*};
}

scan_access!(RawScanRequest, ScanRequest);
