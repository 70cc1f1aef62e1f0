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

use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use goldenscript::Context;
use raft::{
    ConfChange, ConfChangeKind, ConfChangeV2, ConfState, Config, LogIndex, MemStorage, Message,
    NodeId, RawNode, ReadOnlyOption, Transition,
};

use crate::group::{Event, Group, Node, log_of, plain_raft, with_state};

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
        /// Settings by name, as in `settings`.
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
                *group = new_group(*count, voters, learners, &settings(with)?);
            }
            Command::Log { id, terms, term, vote, commit } => {
                let node = group.at(*id);
                let term = term.or(terms.last().copied()).unwrap_or(0);
                let conf_state = node.raw.storage().conf_state.clone();
                let log = with_state(log_of(0, terms), term, *vote, *commit);
                *node = Node::new(&node.config, MemStorage { conf_state, ..log });
            }
            Command::Campaign(id) => {
                if !raw(group, *id)?.campaign() {
                    writeln!(out, "it may not campaign")?;
                }
            }
            Command::Propose(id, commands) => {
                for data in commands {
                    let index = raw(group, *id)?.propose(Bytes::new(), data.clone().into())?;
                    writeln!(out, "{data} at {index}")?;
                }
            }
            Command::Tick(id, count) => {
                for _ in 0..count.unwrap_or(1) {
                    raw(group, *id)?.tick();
                }
            }
            Command::Run(ticks) => {
                for _ in 0..*ticks {
                    for node in group.nodes.values_mut().filter(|node| node.is_up) {
                        node.raw.tick();
                    }
                    group.deliver_all();
                }
            }
            Command::Ready(id) => match group.at(*id).take_ready() {
                Some(ready) => {
                    out = display::ready(&ready);
                    group.send(ready.messages);
                }
                None => writeln!(out, "nothing to do")?,
            },
            Command::Persist(id, count) => {
                for _ in 0..count.unwrap_or(1) {
                    let sent = group.at(*id).complete_write().ok_or("no write is in progress")?;
                    group.send(sent);
                }
            }
            Command::Apply(id, count) => {
                let steps = 0..count.unwrap_or(u64::MAX);
                for entry in steps.map_while(|_| group.at(*id).apply_one()) {
                    writeln!(out, "applied {}", display::entry(&entry))?;
                }
            }
            Command::Stabilize(ids) => {
                group.stabilize(&or_all(ids, group), |event| {
                    if context.tags.contains("trace") {
                        out += &display::event(event);
                    }
                });
            }
            other => out = run_other(group, other)?,
        }
        Ok(out)
    }
}

/// Runs the commands for the network, those that print state, and the less frequent ones.
fn run_other(group: &mut Group, command: &Command) -> Result<String, Box<dyn Error>> {
    let mut out = String::new();
    match command {
        Command::Deliver { from, to, kind, count } => {
            for message in take_messages(group, (*from, *to, kind.as_deref()), *count) {
                out += &display::event(Event::Delivered(&message, group.deliver(&message)));
            }
        }
        Command::Drop { from, to, kind } => {
            for message in take_messages(group, (*from, *to, kind.as_deref()), None) {
                writeln!(out, "{}", display::message(&message))?;
            }
        }
        Command::Duplicate { from, to, kind } => {
            let taken = take_messages(group, (*from, *to, kind.as_deref()), None);
            group.queue.extend([taken.clone(), taken].concat());
        }
        Command::Isolate(ids) => ids.iter().for_each(|id| group.isolate(*id)),
        Command::Heal => group.heal(),
        Command::Status(ids) => {
            for id in or_all(ids, group) {
                match group.up(id) {
                    Some(raw) => writeln!(out, "{}", display::status(&raw.status()))?,
                    None => writeln!(out, "n{id} is down")?,
                }
            }
        }
        Command::Entries(id) => out = display::entries(raw(group, *id)?),
        Command::Progress(id) => out = display::progress(&raw(group, *id)?.status()),
        Command::Queue => {
            for message in &group.queue {
                writeln!(out, "{}", display::message(message))?;
            }
        }
        Command::ConfChange { id, changes, transition } => {
            let change = conf_change(changes, transition)?;
            let index = raw(group, *id)?.propose_conf_change(Bytes::new(), &change)?;
            writeln!(out, "change at {index}")?;
        }
        Command::LeaveJoint(id) => {
            let change = ConfChangeV2::leave_joint();
            let index = raw(group, *id)?.propose_conf_change(Bytes::new(), &change)?;
            writeln!(out, "change at {index}")?;
        }
        Command::Transfer(id, to) => raw(group, *id)?.transfer_leader(NodeId(*to)),
        Command::Read(id, contexts) => {
            for context in contexts {
                raw(group, *id)?.read_index(context.clone().into());
            }
        }
        Command::Compact(id, index) => group.at(*id).compact(LogIndex(*index)),
        Command::Snapshots { id, ready } => {
            raw(group, *id)?.storage_mut().snapshot_unavailable = !ready;
        }
        Command::ReportSnapshot { id, to, ok } => {
            raw(group, *id)?.report_snapshot(NodeId(*to), *ok);
        }
        Command::Unreachable(id, to) => raw(group, *id)?.report_unreachable(NodeId(*to)),
        Command::RequestSnapshot(id) => raw(group, *id)?.request_snapshot()?,
        Command::Ping(id) => raw(group, *id)?.ping(),
        Command::Crash(id) => group.at(*id).crash(usize::MAX),
        Command::Restart(id) => group.at(*id).restart(0),
        _ => unreachable!("handled by the runner"),
    }
    Ok(out)
}

fn raw(group: &mut Group, id: u64) -> Result<&mut RawNode<MemStorage>, String> {
    group.up(id).ok_or_else(|| format!("node {id} is down"))
}

fn or_all(ids: &[u64], group: &Group) -> Vec<u64> {
    if ids.is_empty() { group.ids() } else { ids.to_vec() }
}

fn new_group(count: u64, voters: &[u64], learners: &str, settings: &Config) -> Group {
    let voters = if voters.is_empty() { (1..=count).collect() } else { voters.to_vec() };
    let members = ConfState::simple(voters, learners.split(',').filter_map(|id| id.parse().ok()));
    let node = |id| {
        let conf_state = Some(members.clone()).filter(|members| members.contains(NodeId(id)));
        let disk = MemStorage { conf_state: conf_state.unwrap_or_default(), ..Default::default() };
        Node::new(&Config { id: NodeId(id), seed: id, ..settings.clone() }, disk)
    };
    (1..=count).map(node).collect()
}

/// Parses comma-separated settings, each `name` or `name=number`. Without any, optional features
/// are off.
fn settings(text: &str) -> Result<Config, Box<dyn Error>> {
    let mut config = Config { bootstrap_index: Config::default().bootstrap_index, ..plain_raft(1) };
    for setting in text.split(',').filter(|setting| !setting.is_empty()) {
        let (name, value) = setting.split_once('=').unwrap_or((setting, "1"));
        let value: u64 = value.parse()?;
        match name {
            "pre_vote" => config.pre_vote = true,
            "check_quorum" => config.check_quorum = true,
            "no_commit_broadcast" => config.commit_broadcast = false,
            "cooldown" => config.vote_cooldown_after_restart = true,
            "lease" => config.read_only = ReadOnlyOption::LeaseBased,
            "message_bytes" => config.message_entries_bytes_max = value,
            "inflight" => config.inflight_messages_max = value as usize,
            "inflight_bytes" => config.inflight_bytes_max = value,
            "uncommitted_bytes" => config.uncommitted_bytes_max = value,
            "committed_bytes" => config.ready_committed_bytes_max = value,
            _ => return Err(format!("unknown setting {name}").into()),
        }
    }
    Ok(config)
}

/// Parses a membership change from words like `v4`, `l4`, `r4`.
fn conf_change(words: &[String], transition: &str) -> Result<ConfChangeV2, Box<dyn Error>> {
    let change = |word: &String| -> Result<ConfChange, Box<dyn Error>> {
        let (kind, node) = word.split_at(1);
        let kind = match kind {
            "v" => ConfChangeKind::AddVoter,
            "l" => ConfChangeKind::AddLearner,
            "r" => ConfChangeKind::Remove,
            _ => return Err(format!("unknown change {word}").into()),
        };
        Ok(ConfChange { kind, node: NodeId(node.parse()?) })
    };
    let transition = match transition {
        "" | "auto" => Transition::Auto,
        "implicit" => Transition::Implicit,
        "explicit" => Transition::Explicit,
        other => return Err(format!("unknown transition {other}").into()),
    };
    let changes = words.iter().map(change).collect::<Result<_, _>>()?;
    Ok(ConfChangeV2 { transition, changes, context: Bytes::new() })
}

/// Removes the queued messages that have this sender, receiver and kind; at most `count`.
fn take_messages(
    group: &mut Group,
    (from, to, kind): (Option<u64>, Option<u64>, Option<&str>),
    count: Option<usize>,
) -> Vec<Message> {
    let fits = |m: &mut Message| {
        from.is_none_or(|id| id == m.from.0)
            && to.is_none_or(|id| id == m.to.0)
            && kind.is_none_or(|kind| kind == m.body.name())
    };
    group.queue.extract_if(.., fits).take(count.unwrap_or(usize::MAX)).collect()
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
