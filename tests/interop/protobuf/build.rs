//! Generates all messages with `protobuf-build`, and a list that pairs each with the product's.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{env, fs, panic};

use heck::{ToSnakeCase, ToUpperCamelCase};
use prost_types::DescriptorProto;

const PROTO_DIR: &str = "../../../proto/proto";

fn main() {
    println!("cargo:rerun-if-changed={PROTO_DIR}");
    let names = fs::read_dir(PROTO_DIR).expect("the folder of the protocol").map(|entry| {
        entry.expect("a readable folder").file_name().into_string().expect("an ASCII name")
    });
    let mut names: Vec<String> = names.collect();
    names.sort();
    let paths: Vec<String> = names.iter().map(|name| format!("{PROTO_DIR}/{name}")).collect();
    generate_messages(&paths);

    let descriptors = protox::compile(&names, [PROTO_DIR]).expect("the protocol compiles");
    let mut pairs = Vec::new();
    // A package may have several files.
    let mut modules = BTreeSet::new();
    for file in &descriptors.file {
        // Only the messages: the getters, in a file of their own, do not compile for nested ones.
        let package = file.package();
        let module = package.replace('.', "_");
        modules.insert(format!("pub mod {module} {{ include!(\"protos/{package}.rs\"); }}\n"));
        for message in &file.message_type {
            list(package, "", message, &mut pairs);
        }
    }
    let out_dir = PathBuf::from(env::var("OUT_DIR").expect("cargo sets OUT_DIR"));
    fs::write(out_dir.join("modules.rs"), String::from_iter(modules)).expect("written");
    fs::write(out_dir.join("pairs.rs"), format!("vec![\n{}]\n", pairs.concat())).expect("written");
}

/// `protobuf-build` writes all messages first, and then their getters, which nothing here uses. It
/// has none for `sint64` and the fixed-size integers, and panics at the first such field.
fn generate_messages(paths: &[String]) {
    let generate = || {
        protobuf_build::Builder::new()
            .files(paths)
            .includes(&[PROTO_DIR])
            .wrapper_options(protobuf_build::GenOpt::from_bits_truncate(0))
            .generate();
    };
    // It empties its folder first. So after an earlier panic, this crate does not compile.
    drop(panic::catch_unwind(generate));
}

/// Adds a message and those inside of it. `path` leads to the module of the message.
fn list(package: &str, path: &str, message: &DescriptorProto, pairs: &mut Vec<String>) {
    if message.options.as_ref().is_some_and(|options| options.map_entry()) {
        return;
    }
    let name = message.name();
    // The product's module has a name of its own for these packages.
    let first = match package {
        "flotilla" => "flotillapb",
        "flotilla.v1" => "keyspb",
        other => other,
    };
    let second = package.replace('.', "_");
    let rust_type = format!("{path}{}", name.to_upper_camel_case());
    let full_name = format!("{package}.{path}{name}");
    pairs.push(format!(
        "Pair::new::<proto::{first}::{rust_type}, second::{second}::{rust_type}>({full_name:?}),\n"
    ));
    let inner = format!("{path}{}::", name.to_snake_case());
    for message in &message.nested_type {
        list(package, &inner, message, pairs);
    }
}
