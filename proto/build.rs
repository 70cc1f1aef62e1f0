//! Generates Rust code from `proto/*.proto`, without needing `protoc`: `protox` parses the files
//! and `tonic-prost-build` generates the code. Every `bytes` field becomes a `bytes::Bytes`, so
//! that keys and values are shared instead of copied.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

use protox::prost::Message as _;

const FILES: [&str; 19] = [
    "certificates.proto",
    "changes.proto",
    "coprocessor.proto",
    "eraftpb.proto",
    "errorpb.proto",
    "etcdserverpb.proto",
    "flotilla.proto",
    "keys.proto",
    "keyspacepb.proto",
    "kvrpcpb.proto",
    "metapb.proto",
    "nodes.proto",
    "pdpb.proto",
    "placement.proto",
    "raft_serverpb.proto",
    "summary.proto",
    "support.proto",
    "tikvpb.proto",
    "upgrade.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(FILES, ["proto"])?;

    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out_dir.join("descriptors.bin"), descriptors.encode_to_vec())?;

    let services = env::var_os("CARGO_FEATURE_GRPC").is_some();
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        // These fields are boxed because they are large and often absent, or moved through many
        // queues. Boxing the `region_error` of responses would save only 80 ns per get.
        .boxed(".raft_serverpb.RaftMessage.message")
        .boxed(".raft_serverpb.RaftMessage.ping")
        .boxed(".raft_serverpb.RaftMessage.removed_at")
        .boxed(".kvrpcpb.KvPair.error")
        .boxed(".kvrpcpb.RawScanRequest.changes")
        .boxed(".kvrpcpb.RawScanResponse.changes")
        .boxed(".eraftpb.Message.snapshot")
        .boxed(".pdpb.StoreStats.activity")
        .build_client(services)
        .build_server(services)
        .emit_rerun_if_changed(false)
        .compile_fds(descriptors)?;
    Ok(())
}
