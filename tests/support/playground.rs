//! A cluster for tests with clients of their own, which the workspaces of those tests include.
//!
//! The crate `flotilla-test-cluster` starts and stops it; this file adds the commands that the
//! tests run. `FLOTILLA_BIN` names the binary, and the Makefile sets it.

use std::path::Path;
use std::process::{Command, Stdio};

use flotilla_test_cluster::Cluster;
use serde_json::Value;

/// A running cluster, which stops when it is dropped. Methods panic if a command fails.
pub struct Playground {
    cluster: Cluster,
    /// The name, address and process id of each server, as they were at the start.
    processes: Value,
}

/// A region as listed by `flotilla region ls`.
#[derive(Clone, Debug)]
pub struct Region {
    /// Region id.
    pub id: String,
    /// Ids of the stores with a peer.
    pub stores: Vec<String>,
}

impl Playground {
    /// Starts three nodes, and waits until they serve.
    #[must_use]
    pub fn start() -> Self {
        Self::start_with(3, &[])
    }

    /// Starts nodes with further arguments for `flotilla playground`.
    #[must_use]
    pub fn start_with(nodes: usize, args: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let ready_file = dir.path().join("ready");
        let builder =
            Cluster::builder(nodes).nodes().args(args).args(["--ready-file"]).args([&ready_file]);
        let cluster = builder.start().expect("the playground starts");
        let ready = std::fs::read(ready_file).expect("it is written before the report");
        let mut ready: Value = serde_json::from_slice(&ready).expect("it is JSON");
        Self { cluster, processes: ready["processes"].take() }
    }

    /// The nodes' addresses, `host:port`.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.cluster.endpoints().to_vec()
    }

    /// The first node's address.
    #[must_use]
    pub fn endpoint(&self) -> String {
        self.cluster.endpoint().to_owned()
    }

    /// The directory with the data and the logs, and with `--tls` the folder `certs`.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.cluster.data_dir()
    }

    /// Runs a command of the command line. Returns whether it succeeded.
    #[must_use]
    pub fn run(&self, args: &[&str]) -> bool {
        self.cluster.command().args(args).output().expect("flotilla runs").status.success()
    }

    /// Returns what a command of the command line prints as JSON.
    #[must_use]
    pub fn json(&self, args: &[&str]) -> Value {
        let output = self.cluster.command().args(["--output", "json"]).args(args).output();
        serde_json::from_slice(&output.expect("flotilla runs").stdout).expect("it prints JSON")
    }

    /// Splits regions at the [`boundary`] of each key and waits until this is done.
    pub fn split(&self, keys: &[&str]) {
        let boundaries = keys.iter().map(|key| format!("--at={}", boundary(key)));
        let output = self.cluster.command().args(["region", "split"]).args(boundaries).output();
        assert!(output.expect("flotilla runs").status.success(), "the split at {keys:?}");
    }

    /// All regions in key order.
    #[must_use]
    pub fn regions(&self) -> Vec<Region> {
        let region = |region: &Value| Region {
            id: text(&region["id"]),
            stores: items(&region["peers"]).map(|peer| text(&peer["store"])).collect(),
        };
        items(&self.json(&["region", "ls"])).map(region).collect()
    }

    /// The process id of the node with the most leaders.
    #[must_use]
    pub fn leading_store_pid(&self) -> u32 {
        let status = self.json(&["status"]);
        let leading = items(&status["stores"]).max_by_key(|store| store["leaders"].as_u64());
        let address = &leading.expect("the status lists stores")["address"];
        let process = items(&self.processes).find(|process| process["address"] == *address);
        text(&process.expect("the ready file lists every store")["pid"]).parse().expect("a number")
    }

    /// The name of the node that was started with this process id, as `flotilla playground kill`
    /// takes it.
    #[must_use]
    pub fn store_name(&self, pid: u32) -> String {
        let process = items(&self.processes).find(|process| process["pid"] == pid.to_string());
        text(&process.expect("a store")["name"])
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().expect("a list").iter()
}

fn text(value: &Value) -> String {
    value.as_str().expect("text").to_owned()
}

/// A region boundary in the format of the command line: above all keys that share the first eight
/// bytes of `key`, and below all later keys.
#[must_use]
pub fn boundary(key: &str) -> String {
    let group: String = key.bytes().take(8).map(|byte| format!("{byte:02x}")).collect();
    format!("x'{group:0<16}ff0000000000000000f7'")
}

/// Sends a signal to a process.
pub fn signal(name: &str, pid: u32) {
    Command::new("kill").args([name, &pid.to_string()]).stderr(Stdio::null()).status().ok();
}
