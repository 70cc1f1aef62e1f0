//! The key-value services: gRPC requests become reads of a region or commands of its log.
//!
//! - [`service`]: the table of requests, and `BatchCommands` streams.
//! - [`raw`]: one handler for each raw request. [`txn_requests`], [`txn_reads`],
//!   [`region_rollback`], [`delete_range`]: transactional requests. [`split_region`]: splits.
//! - [`access`], [`restricted_resolve`]: clients that are read-only or bound to a prefix.
//!   [`foreign_locks`]: gets them past the locks of transactions that also have other keys.
//! - [`gateway_rows`]: keeps programs away from the data of etcd's API, which lie under the
//!   [`gateway_prefixes`].
//! - [`context`]: the region that a request names, and the encoding of its keys.
//! - [`handlers`]: what all requests have in common: limits, replies, errors, counters.
//! - [`reads`]: leases and read permits. [`long_reads`]: the reads that take too long for a network
//!   thread, or need the disk. [`prefetch`]: reads the keys of a batch side by side.
//! - [`txn`]: runs transactional commands (latches, lock waits, deadlocks).
//! - [`watched_ranges`], [`wait_for_write`]: tell watches when their keys were written.
//!   [`changed_ranges`]: tells them which regions to read. [`raw_holds`]: delays raw writes for a
//!   backup.
//! - [`origin`]: who has sent a request. [`sink`]: sends its response to a unary call or into a
//!   stream's [`response_queue`]. [`response_errors`]: the errors in a response.
//! - [`subject`], [`inspection`]: find the requests that are slow, wait or conflict.
//!
//! # Errors
//! Region errors and invalid requests are reported inside the response message. `tonic::Status` is
//! used for transport errors, unsupported methods, and writes whose outcome TiKV's clients must
//! take for unknown. A failed engine stops the store.
//!
//! Tests: `kv/tests/mod.rs`.

mod access;
mod changed_ranges;
mod context;
pub(crate) mod delete_range;
mod foreign_locks;
mod gateway_prefixes;
mod gateway_rows;
pub(crate) mod handlers;
mod inspection;
mod long_reads;
mod origin;
mod prefetch;
mod raw;
mod raw_holds;
mod reads;
mod region_rollback;
mod response_errors;
mod response_queue;
mod restricted_resolve;
pub(crate) mod service;
mod shutdown;
mod sink;
mod split_region;
mod subject;
#[cfg(test)]
mod tests;
mod time_slice;
pub(crate) mod txn;
mod txn_reads;
mod txn_requests;
mod wait_for_write;
mod watched_ranges;

pub(crate) use self::gateway_prefixes::GatewayPrefixes;
pub(crate) use self::handlers::KvHandlers;
pub(crate) use self::raw_holds::RawHolds;
pub(crate) use self::shutdown::Shutdown;
