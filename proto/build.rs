//! Generates Rust code from `proto/*.proto`, without needing `protoc`: `protox` parses the files
//! and `tonic-prost-build` generates the code. Every `bytes` field becomes a `bytes::Bytes`, so
//! that keys and values are shared instead of copied.
//!
//! Two additions to the generated code keep the programs of earlier releases compiling: see
//! [`HASHABLE_MESSAGES`] and [`OPTIONAL_CALLS`].

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

use protox::prost::Message as _;

const FILES: [&str; 17] = [
    "changes.proto",
    "coprocessor.proto",
    "eraftpb.proto",
    "errorpb.proto",
    "etcdserverpb.proto",
    "flotilla.proto",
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

/// Messages that were released with `Eq` and `Hash`, and those that they contain. prost stops
/// deriving both traits once a message contains a repeated message, at any depth.
const HASHABLE_MESSAGES: &[&str] = &[
    ".flotilla.Admin.VerifyHash",
    ".flotilla.SchedulerIdent",
    ".flotilla.SchedulerMembers",
    ".flotilla.StoreIdent",
    ".kvrpcpb.Deadlock",
    ".kvrpcpb.KeyError",
    ".kvrpcpb.KvPair",
    ".pdpb.StoreHeartbeatRequest",
    ".pdpb.StoreStats",
];

/// Calls that were added to a released service, as package, server trait and methods. Each gets a
/// default body that answers `UNIMPLEMENTED`. tonic's `generate_default_stubs` would do that too,
/// but it removes the associated types of streaming calls, which implementations name.
const OPTIONAL_CALLS: &[(&str, &str, &[&str])] = &[
    ("flotilla", "Bootstrap", &["check_directory", "exchange_checkpoint"]),
    ("flotilla", "Kv", &["changes", "wait_for_write"]),
    ("flotilla", "Operations", &["history", "recover_scheduler", "remove_member"]),
    (
        "pdpb",
        "Pd",
        &[
            "advance_gc_safe_point",
            "advance_txn_safe_point",
            "batch_scan_regions",
            "delete_gc_barrier",
            "get_all_keyspaces_gc_states",
            "get_gc_state",
            "get_min_ts",
            "get_operator",
            "scatter_region",
            "set_gc_barrier",
            "split_regions",
        ],
    ),
    (
        "tikvpb",
        "Tikv",
        &[
            "broadcast_txn_status",
            "get_health_feedback",
            "get_store_safe_ts",
            "kv_cleanup",
            "split_region",
        ],
    ),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(FILES, ["proto"])?;

    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out_dir.join("descriptors.bin"), descriptors.encode_to_vec())?;

    let services = env::var_os("CARGO_FEATURE_GRPC").is_some();
    let mut generator = tonic_prost_build::configure();
    for message in HASHABLE_MESSAGES {
        generator = generator.message_attribute(message, "#[derive(Eq, Hash)]");
    }
    generator
        .bytes(".")
        .btree_map(".")
        .enum_attribute(".errorpb.Cause", "#[non_exhaustive]")
        .enum_attribute(".flotilla.HistoryBreak.Cause", "#[non_exhaustive]")
        // These fields are boxed because they are large and often absent, or moved through many
        // queues. Boxing the `region_error` of responses would save only 80 ns per get.
        .boxed(".raft_serverpb.RaftMessage.message")
        .boxed(".raft_serverpb.RaftMessage.merge_target")
        .boxed(".kvrpcpb.KvPair.error")
        .boxed(".kvrpcpb.PrewriteRequest.chain")
        .boxed(".kvrpcpb.RawScanRequest.changes")
        .boxed(".kvrpcpb.RawScanResponse.changes")
        .boxed(".eraftpb.Message.snapshot")
        .boxed(".pdpb.StoreStats.activity")
        .build_client(services)
        .build_server(services)
        .emit_rerun_if_changed(false)
        .compile_fds(descriptors)?;

    if services {
        for (package, service, methods) in OPTIONAL_CALLS {
            add_default_bodies(&out_dir.join(format!("{package}.rs")), service, methods)?;
        }
    }
    Ok(())
}

/// Gives a body to `methods` of the trait `service` in a generated file.
fn add_default_bodies(file: &Path, service: &str, methods: &[&str]) -> Result<(), Box<dyn Error>> {
    let mut code = fs::read_to_string(file)?;
    for method in methods {
        let semicolon = end_of_declaration(&code, service, method)
            .ok_or_else(|| format!("the generated trait {service} has no method {method}"))?;
        let message = format!("this server does not implement {method}");
        let body = format!(" {{ Err(tonic::Status::unimplemented({message:?})) }}");
        code.replace_range(semicolon..=semicolon, &body);
    }
    Ok(fs::write(file, code)?)
}

/// Returns the position of the semicolon that ends the declaration of a trait's method.
fn end_of_declaration(code: &str, service: &str, method: &str) -> Option<usize> {
    let trait_start = code.find(&format!("pub trait {service}:"))?;
    let method_start = trait_start + code[trait_start..].find(&format!("async fn {method}("))?;
    Some(method_start + code[method_start..].find(';')?)
}
