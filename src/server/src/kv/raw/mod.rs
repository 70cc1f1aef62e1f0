//! Handlers of raw requests, which read and write keys without transactions.
//!
//! Each type handles one request: `parse` checks it against the limits, then it reads under a lease
//! or becomes a command of the region's log.

pub(super) mod batch;
mod changes;
pub(super) mod checksum;
pub(super) mod compare_and_swap;
pub(super) mod point;
mod rounded_view;
pub(super) mod scan;
pub(super) mod session;
pub(super) mod wire_rows;

use proto::kvrpcpb::{RawCoprocessorRequest, RawCoprocessorResponse};

/// Every coprocessor request gets this error.
pub(super) fn coprocessor(request: &RawCoprocessorRequest) -> RawCoprocessorResponse {
    let name: String = request.copr_name.chars().take(64).collect();
    let error = format!("no coprocessor {name:?} is installed on this store");
    RawCoprocessorResponse { error, ..RawCoprocessorResponse::default() }
}
