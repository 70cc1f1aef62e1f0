//! Programs written against this crate keep compiling: its items are used here with the names and
//! types that they were released with. Add lines for new items, and never change one.
//!
//! The compiler is the test. `tests/processes/test_cluster.rs` runs the crate.

#![allow(dead_code, clippy::type_complexity, reason = "signatures are spelled out, and not called")]

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use flotilla_test_cluster::{Builder, Cluster};

fn builder_functions() {
    let _: fn(Builder, PathBuf) -> Builder = Builder::binary;
    let _: fn(Builder, Vec<String>) -> Builder = Builder::args;
    let _: fn(&Builder) -> io::Result<Cluster> = Builder::start;
}

fn cluster_functions() {
    let _: fn(usize) -> io::Result<Cluster> = Cluster::start;
    let _: fn(usize) -> Builder = Cluster::builder;
    let _: fn(&Cluster) -> &str = Cluster::endpoint;
    let _: fn(&Cluster) -> &[String] = Cluster::endpoints;
    let _: fn(&Cluster) -> &Path = Cluster::data_dir;
    let _: fn(&Cluster) -> Command = Cluster::command;
}
