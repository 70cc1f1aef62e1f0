//! Runs the golden scripts in `testscripts/`. Each shows one behaviour: commands, and after `---`
//! their expected output.
//!
//! After a deliberate change, `make golden` writes the expected output anew; then review the diff.
//! The commands are the variants of [`Command`].

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "tests may panic and print"
)]

mod display;
mod group;

use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use goldenscript::Context;
use raft::{LogIndex, NodeId};

use group::{Group, Settings};

#[derive(goldenscript::Command)]
enum Command {
    /// Creates a group: nodes 1 to COUNT, of which the given ones are voters (all, if none is
    /// given).
    Nodes {
        count: u64,
        #[arg(optional)]
        voters: Vec<u64>,
        /// Comma-separated.
        #[arg(key, optional)]
        learners: String,
        /// Settings by name, as in `Settings`.
        #[arg(key, optional)]
        with: String,
    },
    /// Replaces a node by one whose log has entries with these terms.
    Log {
        id: u64,
        #[arg(optional)]
        terms: Vec<u64>,
        #[arg(key)]
        term: Option<u64>,
        #[arg(key)]
        vote: Option<u64>,
        #[arg(key, optional)]
        commit: u64,
    },
    /// Starts an election.
    Campaign(u64),
    /// Proposes commands.
    Propose(u64, Vec<String>),
    /// Ticks one node, once or COUNT times.
    Tick(u64, Option<u64>),
    /// Ticks all nodes, and exchanges all messages after each tick.
    Run(u64),
    /// Takes one Ready, prints it and begins its write.
    Ready(u64),
    /// Completes the oldest write of a node, or COUNT writes.
    Persist(u64, Option<u64>),
    /// Applies committed entries, all or COUNT of them.
    Apply(u64, Option<u64>),
    /// Delivers the queued messages that match.
    Deliver {
        #[arg(key)]
        from: Option<u64>,
        #[arg(key)]
        to: Option<u64>,
        #[arg(key)]
        kind: Option<String>,
        #[arg(key)]
        count: Option<usize>,
    },
    /// Drops the queued messages that match.
    Drop {
        #[arg(key)]
        from: Option<u64>,
        #[arg(key)]
        to: Option<u64>,
        #[arg(key)]
        kind: Option<String>,
    },
    /// Duplicates the queued messages that match.
    Duplicate {
        #[arg(key)]
        from: Option<u64>,
        #[arg(key)]
        to: Option<u64>,
        #[arg(key)]
        kind: Option<String>,
    },
    /// Isolates nodes: all messages from and to them are lost.
    Isolate(Vec<u64>),
    /// Ends all isolation.
    Heal,
    /// Lets these nodes (all, if none is given) work and exchange messages until nothing is left to
    /// do. Prints the messages with tag [trace].
    Stabilize(#[arg(optional)] Vec<u64>),
    /// Prints one line per node.
    Status(#[arg(optional)] Vec<u64>),
    /// Prints the terms and data of a log.
    Entries(u64),
    /// Prints the replication progress of the members, as the leader knows it.
    Progress(u64),
    /// Prints the queued messages.
    Queue,
    /// Proposes a membership change: `v4` adds a voter, `l4` a learner, `r4` removes.
    ConfChange {
        id: u64,
        changes: Vec<String>,
        #[arg(key, optional)]
        transition: String,
    },
    /// Proposes to leave the joint membership.
    LeaveJoint(u64),
    /// Transfers leadership.
    Transfer(u64, u64),
    /// Requests read indexes.
    Read(u64, Vec<String>),
    /// Compacts the log up to an index.
    Compact(u64, u64),
    /// Makes snapshots of the state machine unavailable, or available again.
    Snapshots { id: u64, ready: bool },
    /// Reports to the leader whether a snapshot was delivered.
    ReportSnapshot { id: u64, to: u64, ok: bool },
    /// Reports to the leader that a node is unreachable.
    Unreachable(u64, u64),
    /// Requests a snapshot from the leader.
    RequestSnapshot(u64),
    /// Sends heartbeats now.
    Ping(u64),
    /// Stops a node; it loses what was not persisted.
    Crash(u64),
    /// Starts a stopped node again.
    Restart(u64),
}

#[derive(Default)]
struct Runner {
    group: Group,
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
        let group = &mut self.group;
        let mut out = String::new();
        match command {
            Command::Nodes { count, voters, learners, with } => {
                *group = Group::new(*count, voters, learners, Settings::parse(with)?);
            }
            Command::Log { id, terms, term, vote, commit } => {
                group.replace_log(*id, terms, *term, *vote, *commit);
            }
            Command::Campaign(id) => {
                if !group.raw(*id)?.campaign() {
                    writeln!(out, "it may not campaign")?;
                }
            }
            Command::Propose(id, commands) => {
                for data in commands {
                    let index = group.raw(*id)?.propose(Bytes::new(), data.clone().into())?;
                    writeln!(out, "{data} at {index}")?;
                }
            }
            Command::Tick(id, count) => {
                for _ in 0..count.unwrap_or(1) {
                    group.raw(*id)?.tick();
                }
            }
            Command::Run(ticks) => group.run(*ticks),
            Command::Ready(id) => out = group.take_ready(*id)?,
            Command::Persist(id, count) => {
                for _ in 0..count.unwrap_or(1) {
                    group.persist(*id)?;
                }
            }
            Command::Apply(id, count) => out = group.apply(*id, count.unwrap_or(u64::MAX))?,
            Command::Deliver { from, to, kind, count } => {
                let count = count.unwrap_or(usize::MAX);
                for message in group.take_messages(*from, *to, kind.as_deref(), count) {
                    writeln!(out, "{}", group.deliver(message))?;
                }
            }
            Command::Drop { from, to, kind } => {
                for message in group.take_messages(*from, *to, kind.as_deref(), usize::MAX) {
                    writeln!(out, "{}", display::message(&message))?;
                }
            }
            Command::Duplicate { from, to, kind } => {
                group.duplicate(*from, *to, kind.as_deref());
            }
            Command::Isolate(ids) => group.isolated.extend(ids),
            Command::Heal => group.isolated.clear(),
            Command::Stabilize(ids) => {
                let trace = group.stabilize(ids);
                if context.tags.contains("trace") {
                    out = trace;
                }
            }
            other => out = run_other(group, other)?,
        }
        Ok(out)
    }
}

/// Runs the commands that print state, and the less frequent ones.
fn run_other(group: &mut Group, command: &Command) -> Result<String, Box<dyn Error>> {
    let mut out = String::new();
    match command {
        Command::Status(ids) => out = group.status(ids),
        Command::Entries(id) => out = display::entries(group.raw(*id)?),
        Command::Progress(id) => out = display::progress(&group.raw(*id)?.status()),
        Command::Queue => {
            for message in &group.queue {
                writeln!(out, "{}", display::message(message))?;
            }
        }
        Command::ConfChange { id, changes, transition } => {
            let change = group::conf_change(changes, transition)?;
            let index = group.raw(*id)?.propose_conf_change(Bytes::new(), &change)?;
            writeln!(out, "change at {index}")?;
        }
        Command::LeaveJoint(id) => {
            let change = raft::ConfChangeV2::leave_joint();
            let index = group.raw(*id)?.propose_conf_change(Bytes::new(), &change)?;
            writeln!(out, "change at {index}")?;
        }
        Command::Transfer(id, to) => group.raw(*id)?.transfer_leader(NodeId(*to)),
        Command::Read(id, contexts) => {
            for context in contexts {
                group.raw(*id)?.read_index(context.clone().into());
            }
        }
        Command::Compact(id, index) => group.compact(*id, LogIndex(*index))?,
        Command::Snapshots { id, ready } => {
            group.raw(*id)?.storage_mut().snapshot_unavailable = !ready;
        }
        Command::ReportSnapshot { id, to, ok } => {
            group.raw(*id)?.report_snapshot(NodeId(*to), *ok);
        }
        Command::Unreachable(id, to) => group.raw(*id)?.report_unreachable(NodeId(*to)),
        Command::RequestSnapshot(id) => group.raw(*id)?.request_snapshot()?,
        Command::Ping(id) => group.raw(*id)?.ping(),
        Command::Crash(id) => group.crash(*id),
        Command::Restart(id) => group.restart(*id),
        _ => unreachable!("handled by the runner"),
    }
    Ok(out)
}

fn script_paths() -> Vec<PathBuf> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("testscripts");
    let entries = std::fs::read_dir(&directory).expect("testscripts");
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("a file").path()).collect();
    paths.sort();
    assert!(paths.len() >= 30, "scripts are missing");
    paths
}

#[test]
fn scripts() {
    let mut failed = Vec::new();
    for path in script_paths() {
        if let Err(error) = goldenscript::run(&mut Runner::default(), &path) {
            failed.push(format!("{}: {error}", path.display()));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
