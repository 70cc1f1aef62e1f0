//! The protobuf messages that are sent over the network or stored on disk, and types that all
//! crates share.
//!
//! - **Generated** from `proto/*.proto`, one module per package. `coprocessor`, `metapb`,
//!   `errorpb`, `kvrpcpb`, `tikvpb`, `pdpb`, `keyspacepb` and `raft_serverpb` have the names and
//!   numbers of kvproto, `eraftpb` those of raft-rs 0.7, `etcdserverpb` those of etcd;
//!   [`keyspb`], [`flotillapb`] and [`internalpb`] are this project's. Every `bytes` field is a
//!   [`bytes::Bytes`]. Service stubs exist only with the feature `grpc`.
//! - **Written by hand**: [`ids`] (typed ids), [`codec`] (memcomparable keys), [`boundary`] (region
//!   boundaries as callers see them), [`escape`] (keys as text), [`limits`] (limits of requests and
//!   messages), [`barriers`] (names of barriers of garbage collection), [`history`] (which
//!   positions a break in history makes invalid), [`counter`] (values that are numbers),
//!   [`cursor`] (a moment as text), [`gateway_rows`] (the keys that hold the data of etcd's API)
//!   and [`version`] (the version of a release).
//! - **Shared by servers and tools**: [`cluster_version`] (the gate for new formats), [`upgrade`]
//!   (the stages of an upgrade), [`old_records`] (what earlier releases have stored),
//!   [`coverage`] (the stores' answers about changed ranges), [`support_ids`] (forwarded support),
//!   [`key_set`] (sets of ranges), [`cluster_id`] (which of two clusters is the earlier one), and
//!   with `grpc` the modules `channel` and `scheduler_calls`.
//!
//! Invariant: a field number never changes and is never reused. `tests/wire.rs` checks this with
//! encodings written by hand.
//!
//! Left out: kvproto messages that no client of this server sends or reads. Unknown fields are
//! skipped when decoding; for unknown methods, gRPC returns "unimplemented".

#![warn(missing_docs)]

#[cfg(feature = "grpc")]
pub mod addressee;
pub mod barriers;
pub mod boundary;
pub mod catch_ups;
#[cfg(feature = "grpc")]
pub mod channel;
pub mod cluster_id;
pub mod cluster_version;
pub mod codec;
pub mod counter;
pub mod coverage;
pub mod cursor;
pub mod escape;
pub mod gateway_rows;
pub mod history;
pub mod ids;
mod ip_address;
pub mod key_set;
pub mod keys;
pub mod limits;
pub mod old_records;
pub mod problem_requests;
pub mod quorum;
#[cfg(feature = "grpc")]
pub mod scheduler_calls;
mod store;
pub mod support_ids;
pub mod upgrade;
pub mod version;

/// gRPC metadata key by which the client library of this project identifies itself. Stores send it
/// large results in pages; every other client gets the whole result in one response, as from TiKV.
pub const CLIENT_METADATA_KEY: &str = "flotilla-client";

/// gRPC metadata key in the status that ends a `BatchCommands` stream. With it a store promises
/// that it has not executed the requests that it has not answered, and never will.
pub const UNANSWERED_NOT_EXECUTED_KEY: &str = "flotilla-unanswered-not-executed";

/// The start of the user agent with which this project's programs call a scheduler. They get the
/// exact view of regions ([`boundary`]).
pub const USER_AGENT: &str = "flotilla";

/// The start of the user agent of TiKV's clients for Python and Rust.
pub const TIKV_RUST_AGENT: &str = "tonic/0.10.";

/// gRPC metadata key with which `GetRegionByID` asks for the range that the region had at a
/// version. The value is a decimal number.
pub const REGION_VERSION_KEY: &str = "flotilla-region-version";

/// In the metadata of the scheduler's answer about garbage collection: the last safe point that an
/// operator has asked for. Stores remove all garbage up to it, however little that is.
pub const REQUESTED_SAFE_POINT_KEY: &str = "flotilla-requested-safe-point";

/// TiKV's client for Go reads the safe point of garbage collection from this key of etcd's API, at
/// any member that it has been told of. The value is a decimal number.
pub const SAFE_POINT_KEY: &[u8] = b"/tidb/store/gcworker/saved_safe_point";

// Generated code calls a package by its protobuf name.
use flotillapb as flotilla;

/// The encoded `FileDescriptorSet` of all packages, for server reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Declares the module of one generated package, with all lints disabled.
macro_rules! generated {
    ($(#[$doc:meta])* $module:ident, $package:literal) => {
        $(#[$doc])*
        #[allow(missing_docs, unused_qualifications, unreachable_pub, clippy::all)]
        #[allow(clippy::disallowed_types, clippy::disallowed_methods, clippy::too_many_lines)]
        #[allow(rustdoc::all)]
        pub mod $module {
            include!(concat!(env!("OUT_DIR"), "/", $package, ".rs"));
        }
    };
}

generated! {
    /// Requests to TiKV's coprocessor, which get an error.
    coprocessor, "coprocessor"
}
generated! {
    /// Raft messages as raft-rs 0.7 sends them.
    eraftpb, "eraftpb"
}
generated! {
    /// Region errors, such as `NotLeader` and `EpochNotMatch`.
    errorpb, "errorpb"
}
generated! {
    /// etcd's interface, of which the scheduler serves what TiKV's clients read.
    etcdserverpb, "etcdserverpb"
}
generated! {
    /// The package `flotilla`: messages that kvproto does not have.
    flotillapb, "flotilla"
}
generated! {
    /// Messages that only servers and the command line exchange.
    internalpb, "internalpb"
}
generated! {
    /// The package `flotilla.v1`: the API for transactional keys.
    keyspb, "flotilla.v1"
}
generated! {
    /// Key spaces, of which this server supports only the default one.
    keyspacepb, "keyspacepb"
}
generated! {
    /// Requests and responses of the key-value services.
    kvrpcpb, "kvrpcpb"
}
generated! {
    /// Metadata of stores, regions and peers.
    metapb, "metapb"
}
generated! {
    /// The scheduler's service: timestamps, ids, regions and stores.
    pdpb, "pdpb"
}
generated! {
    /// Raft messages between stores, with their region and peers.
    raft_serverpb, "raft_serverpb"
}
generated! {
    /// The key-value service and its batched stream.
    tikvpb, "tikvpb"
}
