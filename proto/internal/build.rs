//! Generates the package `internalpb` and its descriptors. The released messages that it embeds are
//! the types of the crate `proto`.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

use protox::prost::Message as _;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    let files = ["changes", "nodes", "placement", "summary", "support", "upgrade"];
    let files = files.map(|name| format!("{name}.proto"));
    let descriptors = protox::compile(files, ["proto", "../proto"])?;
    let mut own = descriptors.clone();
    own.file.retain(|file| file.package() == "internalpb");
    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out_dir.join("descriptors.bin"), own.encode_to_vec())?;

    let services = env::var_os("CARGO_FEATURE_GRPC").is_some();
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .extern_path(".errorpb", "::proto::errorpb")
        .extern_path(".kvrpcpb", "::proto::kvrpcpb")
        .extern_path(".pdpb", "::proto::pdpb")
        .build_client(services)
        .build_server(services)
        .emit_rerun_if_changed(false)
        .compile_fds(descriptors)?;
    Ok(())
}
