//! One node and its driver. The simulated disk has a volatile state, which the node reads, and a
//! durable one, which survives a crash.
//!
//! A test either takes the driver's steps one by one (`take_ready`, `complete_write`, `apply_one`),
//! or uses the calls that take all of them at once (`process_ready`, `step`, `tick`, `propose`).

use std::collections::VecDeque;

use bytes::Bytes;
use raft::{
    ConfState, Config, Entry, LogIndex, MemStorage, Message, NodeId, RawNode, Ready, Role,
    Snapshot, Storage, wire,
};

use super::{log_of, message, plain_raft, vote};

/// One node, up or down.
pub(crate) struct Node {
    /// While the node is down, this is the state before its crash.
    pub(crate) raw: RawNode<MemStorage>,
    pub(crate) is_up: bool,
    pub(crate) config: Config,
    /// The applied commands, without the empty entries of new leaders.
    pub(crate) applied: Vec<Entry>,
    /// The numbers of installed snapshots, applied membership changes and crashes.
    pub(crate) snapshots: u64,
    pub(crate) changes: u64,
    pub(crate) crashes: u64,
    durable: MemStorage,
    /// Completed writes that a crash may lose.
    unsynced: Vec<Ready>,
    /// Writes in progress, the oldest first.
    writes: VecDeque<Ready>,
    to_apply: VecDeque<Entry>,
    /// The membership at every applied index since the start of the log.
    conf_states: Vec<(LogIndex, ConfState)>,
}

impl Node {
    pub(crate) fn new(config: &Config, disk: MemStorage) -> Node {
        let mut node = Node {
            raw: RawNode::new(config, disk.clone()).expect("a healthy disk"),
            is_up: true,
            config: config.clone(),
            applied: Vec::new(),
            snapshots: 0,
            changes: 0,
            crashes: 0,
            conf_states: vec![(config.applied, disk.conf_state.clone())],
            durable: disk,
            unsynced: Vec::new(),
            writes: VecDeque::new(),
            to_apply: VecDeque::new(),
        };
        node.refresh_snapshot();
        node
    }

    /// Node `id` of `voters` with an empty log.
    pub(crate) fn with_empty_log(id: u64, voters: u64) -> Node {
        Node::new(&plain_raft(id), log_of(voters, &[]))
    }

    /// Node 1 of `voters`, elected; the other nodes have acknowledged nothing.
    pub(crate) fn leader(voters: u64) -> Node {
        Node::with_empty_log(1, voters).into_role(Role::Leader)
    }

    /// Makes a follower a candidate or the leader of the next term, with the votes of all voters.
    pub(crate) fn into_role(mut self, role: Role) -> Node {
        if role != Role::Follower {
            self.raw.campaign();
            self.process_ready();
        }
        if role == Role::Leader {
            let own = self.config.id.0;
            for voter in self.voters().into_iter().filter(|voter| *voter != own) {
                self.step(message(voter, own, self.term(), vote(true)));
            }
        }
        assert_eq!(self.role(), role);
        self
    }

    /// Takes a Ready, if there is one, and begins its write. The caller sends its `messages`.
    pub(crate) fn take_ready(&mut self) -> Option<Ready> {
        if !self.is_up || !self.raw.has_ready() {
            return None;
        }
        let ready = self.raw.ready();
        self.raw.advance_append_async(&ready);
        self.to_apply.extend(ready.committed_entries.iter().cloned());
        self.writes.push_back(ready.clone());
        Some(ready)
    }

    /// Completes the oldest write, if there is one. Returns the messages that waited for it.
    pub(crate) fn complete_write(&mut self) -> Option<Vec<Message>> {
        let mut ready = self.writes.pop_front()?;
        write(self.raw.storage_mut(), &ready);
        if let Some(snapshot) = &ready.snapshot {
            self.conf_states = vec![(snapshot.index, snapshot.conf_state.clone())];
            self.to_apply.clear();
            self.snapshots += 1;
            self.raw.advance_apply_to(snapshot.index);
        }
        self.raw.on_persist(ready.number);
        let messages = std::mem::take(&mut ready.persisted_messages);
        let must_sync = ready.must_sync;
        self.unsynced.push(ready);
        if must_sync {
            self.unsynced.drain(..).for_each(|ready| write(&mut self.durable, &ready));
        }
        self.refresh_snapshot();
        Some(messages)
    }

    /// Applies the next committed entry, if there is one, and returns it.
    pub(crate) fn apply_one(&mut self) -> Option<Entry> {
        let entry = self.to_apply.pop_front()?;
        let mut conf_state = self.last_applied().1.clone();
        if entry.kind.is_conf_change() {
            let change = wire::decode_conf_change(&entry).expect("a change we encoded");
            if let Ok(changed) = self.raw.apply_conf_change(&change) {
                conf_state = changed;
                self.changes += 1;
            }
        } else if !entry.data.is_empty() {
            self.applied.push(entry.clone());
        }
        self.conf_states.push((entry.index, conf_state));
        self.raw.advance_apply_to(entry.index);
        self.refresh_snapshot();
        Some(entry)
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.writes.is_empty() || !self.to_apply.is_empty() || (self.is_up && self.raw.has_ready())
    }

    /// Writes and applies until nothing is left to do. Returns the messages to send.
    pub(crate) fn process_ready(&mut self) -> Vec<Message> {
        self.process_ready_with(|_| {})
    }

    /// Like `process_ready`, and shows each Ready to `observe`.
    pub(crate) fn process_ready_with(&mut self, mut observe: impl FnMut(&Ready)) -> Vec<Message> {
        let mut sent = Vec::new();
        while self.has_work() {
            sent.extend(
                self.take_ready().inspect(&mut observe).into_iter().flat_map(|r| r.messages),
            );
            sent.extend(self.complete_write().unwrap_or_default());
            while self.apply_one().is_some() {}
        }
        sent
    }

    /// Handles a message, which the node may refuse; returns what the node sends.
    pub(crate) fn step(&mut self, message: Message) -> Vec<Message> {
        self.raw.step(message).ok();
        self.process_ready()
    }

    /// Ticks; returns what the node sends.
    pub(crate) fn tick(&mut self, ticks: u32) -> Vec<Message> {
        let tick = |_| {
            self.raw.tick();
            self.process_ready()
        };
        (0..ticks).flat_map(tick).collect()
    }

    /// Proposes a command, which the node may refuse; returns what the node sends.
    pub(crate) fn propose(&mut self, data: &str) -> Vec<Message> {
        self.raw.propose(Bytes::new(), data.to_owned().into()).ok();
        self.process_ready()
    }

    /// Drops the log up to `index`.
    pub(crate) fn compact(&mut self, index: LogIndex) {
        self.raw.storage_mut().compact(index);
        self.durable.compact(index);
    }

    /// The last entry that the durable state has and knows to be committed.
    pub(crate) fn durable_commit(&self) -> LogIndex {
        self.durable.hard_state.commit.min(self.durable.last_index())
    }

    /// Stops the node. Of the completed writes that were not synced, the first `kept` survive.
    pub(crate) fn crash(&mut self, kept: usize) {
        self.is_up = false;
        self.crashes += 1;
        self.unsynced.drain(..).take(kept).for_each(|ready| write(&mut self.durable, &ready));
        self.writes.clear();
        self.to_apply.clear();
    }

    /// Starts the node from its durable state. The state machine has lost its last `lag` entries.
    pub(crate) fn restart(&mut self, lag: u64) {
        let applied = self.last_applied().0.min(self.durable.hard_state.commit);
        let applied =
            LogIndex(applied.0.saturating_sub(lag)).max(self.durable.first_index().prev());
        self.conf_states.retain(|(index, _)| *index <= applied);
        self.config.applied = applied;
        let disk = MemStorage { conf_state: self.last_applied().1.clone(), ..self.durable.clone() };
        self.raw = RawNode::new(&self.config, disk).expect("a healthy disk");
        self.is_up = true;
        self.refresh_snapshot();
    }

    fn last_applied(&self) -> &(LogIndex, ConfState) {
        self.conf_states.last().expect("the start of the log has a membership")
    }

    /// Provides a snapshot at the applied index.
    fn refresh_snapshot(&mut self) {
        let (index, conf_state) = self.last_applied().clone();
        let Ok(term) = self.raw.storage().term(index) else { return };
        let snapshot = Snapshot { index, term, conf_state, data: Bytes::new() };
        self.raw.storage_mut().snapshot = Some(snapshot);
    }

    pub(crate) fn term(&self) -> u64 {
        self.raw.term().get()
    }

    pub(crate) fn role(&self) -> Role {
        self.raw.role()
    }

    /// The id of the leader; 0 if it is unknown.
    pub(crate) fn leader_id(&self) -> u64 {
        self.raw.leader_id().map_or(0, NodeId::get)
    }

    pub(crate) fn commit(&self) -> u64 {
        self.raw.commit_index().get()
    }

    /// The `(index, term)` of every written entry.
    pub(crate) fn log(&self) -> Vec<(u64, u64)> {
        self.raw.storage().entries.iter().map(|e| (e.index.get(), e.term.get())).collect()
    }

    pub(crate) fn applied_data(&self) -> Vec<String> {
        self.applied.iter().map(|e| String::from_utf8_lossy(&e.data).into_owned()).collect()
    }

    /// The leader's progress for a member: `(matched, next)`.
    pub(crate) fn progress(&self, id: u64) -> Option<(u64, u64)> {
        let found = self.raw.status().progress.into_iter().find(|p| p.id == NodeId(id));
        found.map(|p| (p.matched.get(), p.next.get()))
    }

    /// The voters, according to the applied membership changes.
    pub(crate) fn voters(&self) -> Vec<u64> {
        self.raw.status().conf_state.voters.iter().map(|id| id.get()).collect()
    }
}

/// Writes the snapshot, the entries and the hard state of a Ready.
pub(crate) fn write(disk: &mut MemStorage, ready: &Ready) {
    if let Some(snapshot) = &ready.snapshot {
        disk.install(snapshot);
    }
    disk.append(&ready.entries);
    if let Some(hard_state) = ready.hard_state {
        disk.hard_state = hard_state;
    }
}
