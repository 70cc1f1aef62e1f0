//! Clusters that one token protects: who gets in (`callers`, `monitors`, `ports`), and what
//! operators do (`commands`, `changes`, `restores`).

mod callers;
mod changes;
mod commands;
mod monitors;
mod ports;
mod restores;

use std::path::PathBuf;

use client::{Security, SecurityConfig};

use crate::harness::certificates::Certificates;
use crate::harness::{Cluster, Commands, Layout, ServerProcess, wait_for};

/// A cluster. Its commands have the token, and its servers read it from a file.
struct Closed {
    cluster: Cluster,
    certs: Certificates,
    token: String,
}

impl Commands for Closed {
    fn command(&self) -> std::process::Command {
        let mut command = self.cluster.command();
        command.env("FLOTILLA_TOKEN", &self.token).current_dir(self.cluster.dir.path());
        command
    }
}

impl Closed {
    /// The servers do not get the token yet.
    fn with_new_token(cluster: Cluster) -> Closed {
        let certs = Certificates(cluster.dir.path().join("certs"));
        let closed = Closed { token: new_token(&cluster), cluster, certs };
        std::fs::write(closed.token_file(), &closed.token).expect("a file");
        closed
    }

    fn start(layout: &Layout<'_>) -> Closed {
        let mut closed = Closed::with_new_token(Cluster::prepare(layout));
        let file = closed.token_file();
        for process in closed.cluster.processes() {
            process.set_flag("token-file", file.to_str().expect("text"));
        }
        closed.cluster.processes().for_each(ServerProcess::start);
        closed.await_success("put k v");
        closed.await_success("status");
        closed
    }

    fn of_nodes(count: usize) -> Closed {
        Closed::start(&Layout { stores: count, ..Layout::default() })
    }

    fn token_file(&self) -> PathBuf {
        self.cluster.dir.path().join("token")
    }

    fn config(&self) -> SecurityConfig {
        SecurityConfig { token_file: self.token_file(), ..SecurityConfig::default() }
    }

    fn operator(&self) -> Security {
        Security::load(self.config()).expect("a valid token")
    }

    fn await_success(&self, line: &str) {
        wait_for(line, || (self.run(line).code == 0).then_some(()));
    }
}

fn new_token(commands: &impl Commands) -> String {
    commands.ok(&["token", "create"]).trim().to_owned()
}
