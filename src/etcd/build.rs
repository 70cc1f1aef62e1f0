//! Generates the messages and services of the folder `proto`, and their descriptors.

use std::path::PathBuf;
use std::{env, fs};

use prost_types::FieldDescriptorProto;
use prost_types::field_descriptor_proto::Type;
use protox::prost::Message as _;

/// Fields have etcd's names, because JSON shows them. These have others in Rust.
const RUST_NAMES: [(&str, &str); 16] = [
    ("request_range", "range"),
    ("request_put", "put"),
    ("request_delete_range", "delete"),
    ("request_txn", "txn"),
    ("response_range", "range"),
    ("response_put", "put"),
    ("response_delete_range", "delete"),
    ("response_txn", "txn"),
    ("create_request", "create"),
    ("cancel_request", "cancel"),
    ("progress_request", "progress"),
    ("result", "relation"),
    ("alarm", "kind"),
    ("rev", "create_revision"),
    ("peerURLs", "peer_urls"),
    ("clientURLs", "client_urls"),
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let files = ["etcd.proto", "auth.proto", "election.proto", "gateway.proto", "lock.proto"];
    let mut descriptors = protox::compile(files, ["proto"])?;
    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out_dir.join("descriptors.bin"), descriptors.encode_to_vec())?;

    let messages = descriptors.file.iter_mut().flat_map(|file| &mut file.message_type);
    messages.flat_map(|message| &mut message.field).for_each(adapt_to_rust);
    tonic_prost_build::configure()
        .bytes(".")
        .emit_rerun_if_changed(false)
        .compile_fds(descriptors)?;
    Ok(())
}

fn adapt_to_rust(field: &mut FieldDescriptorProto) {
    if let Some((_, name)) = RUST_NAMES.iter().find(|(of_etcd, _)| *of_etcd == field.name()) {
        field.name = Some((*name).to_owned());
    }
    // An enumeration of two values has the encoding of a `bool`.
    if field.type_name() == ".etcdserverpb.Event.Type" {
        field.name = Some("is_delete".to_owned());
        field.type_name = None;
        field.set_type(Type::Bool);
    }
}
