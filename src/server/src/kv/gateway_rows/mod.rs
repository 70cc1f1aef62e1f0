//! Keeps programs away from the [rows of the gateways](proto::gateway_rows), which hold the keys,
//! passwords and leases of etcd's API. Every API for transactional keys ends in these handlers.
//!
//! | request | of a program | of an admin or a gateway |
//! |---|---|---|
//! | for a row | is refused | is served |
//! | for a range | skips the rows | skips the rows, unless the range lies within their prefix |
//! | for a range, from a backup | is refused | is served |
//! | to create another key under the prefix | is refused | is served |
//!
//! Without TLS every caller is an admin, with the exceptions that `reads` and `writes` state.
//!
//! A prefix has rows once it is registered. Until then a key such as `etcd/k/1` is that of the
//! program which has stored it. New keys under the default prefix are refused from the start.
//!
//! `reads` has the handlers of reads, and `writes` those of writes. Requests that resolve locks are
//! not checked: they return no value, and a restore may write rows and the keys of a program in one
//! transaction.
//!
//! Tests: `tests/processes/gateway_rows.rs`.

mod reads;
mod writes;

use admission::Caller;
use bytes::Bytes;
use proto::escape::show;
use security::Principal;

use super::access::DataAccess;
use super::origin::{ClientKind, Origin};
use crate::limits::InvalidRequest;

fn may_read_rows(origin: &Origin) -> bool {
    origin.caller.as_ref().is_none_or(Caller::is_admin_or_gateway)
}

/// Such a caller has all rights, but is neither a gateway nor a command. Its scans do not tell what
/// their whole range names.
fn is_anonymous_client_of_tikv(origin: &Origin) -> bool {
    let is_anonymous = |caller: &Caller| caller.principal() == Principal::Anonymous;
    origin.client != ClientKind::Flotilla && origin.caller.as_ref().is_some_and(is_anonymous)
}

fn refusal<Q: DataAccess>(origin: &Origin, reason: String) -> InvalidRequest {
    let reason = match &origin.caller {
        Some(caller) => caller.refuse(Q::NAME, &reason),
        None => reason,
    };
    InvalidRequest::PermissionDenied { reason }
}

/// The refusal of a request that names a row.
fn row_refusal<Q: DataAccess>(origin: &Origin, prefix: &Bytes) -> InvalidRequest {
    let reason = format!(
        "such keys under \"{}\" are the data of etcd's API: use them only through that API",
        show(prefix)
    );
    refusal::<Q>(origin, reason)
}
