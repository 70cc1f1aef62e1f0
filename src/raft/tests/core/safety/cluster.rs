//! Random events in a group, each followed by the checks of the oracle.

use std::ops::RangeInclusive;

use bytes::Bytes;
use raft::{
    ConfChange, ConfChangeKind, ConfChangeV2, Config, LogIndex, MemStorage, Message, MessageBody,
    NodeId, RawNode, Role, Term, Transition,
};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng as _};

use super::oracle::Oracle;
use crate::group::{Group, Node};

const NODES: u64 = 6;
const IDS: RangeInclusive<u64> = 1..=NODES;
const INITIAL_VOTERS: [u64; 3] = [1, 2, 3];
const MESSAGES_MAX: usize = 400;
const HEAL_ROUNDS_MAX: usize = 3_000;

/// How many events of each kind the runs have covered.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) terms: u64,
    pub(crate) commits: u64,
    pub(crate) reads: u64,
    pub(crate) snapshots: u64,
    pub(crate) changes: u64,
    pub(crate) crashes: u64,
}

/// A group under test.
pub(crate) struct Cluster {
    rng: ChaCha8Rng,
    group: Group,
    /// Messages that are delayed for a long time.
    delayed: Vec<Message>,
    /// A node that does not apply entries for a while.
    slow_applier: Option<u64>,
    oracle: Oracle,
    loss_percent: u64,
    crash_weight: u64,
    conf_change_weight: u64,
    serial: u64,
}

impl Cluster {
    pub(crate) fn new(seed: u64) -> Cluster {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut draw = |n: u64| rng.next_u64() % n;
        let pre_vote = draw(3) > 0;
        let check_quorum = draw(3) > 0;
        let tiny = draw(2) == 0;
        let template = Config {
            election_timeout_ticks: 6,
            heartbeat_interval_ticks: 2,
            pre_vote,
            check_quorum,
            message_entries_bytes_max: if tiny { 1 } else { 200 },
            inflight_messages_max: 1 + draw(4) as usize,
            inflight_bytes_max: 40 + draw(400),
            uncommitted_bytes_max: 400,
            ready_committed_bytes_max: if tiny { 1 } else { 1_000 },
            ..Config::default()
        };
        let loss_percent = draw(20);
        let crash_weight = draw(8);
        let conf_change_weight = draw(30);
        let node = |id: u64| {
            let seed = next_seed(seed * 100 + id, 0);
            let voters = INITIAL_VOTERS.into_iter().filter(|_| INITIAL_VOTERS.contains(&id));
            let config = Config { id: NodeId(id), seed, ..template.clone() };
            Node::new(&config, MemStorage::with_voters(voters))
        };
        Cluster {
            rng,
            group: IDS.map(node).collect(),
            delayed: Vec::new(),
            slow_applier: None,
            oracle: Oracle::default(),
            loss_percent,
            crash_weight,
            conf_change_weight,
            serial: 0,
        }
    }

    fn draw(&mut self, n: u64) -> u64 {
        self.rng.next_u64() % n
    }

    pub(crate) fn random_event(&mut self) {
        let id = 1 + self.draw(NODES);
        match self.draw(1_000) {
            0..400 => self.deliver_random(),
            400..560 => self.take_ready(id),
            560..700 => self.complete_write(id),
            700..780 => self.apply(id),
            780..880 => self.call(id, RawNode::tick),
            880..920 => self.propose(id),
            920..940 => self.read(id),
            940..945 => self.compact(id),
            945..949 => self.partition(),
            949..954 => {
                let to = NodeId(1 + self.draw(NODES));
                self.call(id, |raw| raw.transfer_leader(to));
            }
            954..970 if self.conf_change_weight > self.rng.next_u64() % 30 => self.change(id),
            970..977 if self.crash_weight > self.rng.next_u64() % 8 => self.crash_or_restart(id),
            977..980 => self.call(id, RawNode::campaign),
            980..988 => self.run_without_faults(),
            _ => {}
        }
        self.check(id);
    }

    /// Calls a node unless it is down, and ignores whether it refuses.
    fn call<T>(&mut self, id: u64, call: impl FnOnce(&mut RawNode<MemStorage>) -> T) {
        self.group.up(id).map(call);
    }

    /// Runs some rounds without faults, so that the group makes progress.
    fn run_without_faults(&mut self) {
        let loss = std::mem::take(&mut self.loss_percent);
        for round in 0..self.draw(12) {
            IDS.for_each(|id| self.call(id, RawNode::tick));
            if round % 3 == 0 {
                IDS.for_each(|id| self.propose(id));
            }
            self.round(3);
        }
        self.loss_percent = loss;
    }

    /// Lets every node take a Ready, complete a write and apply up to `entries` entries. Then
    /// delivers all messages.
    fn round(&mut self, entries: u32) {
        for id in IDS {
            self.take_ready(id);
            self.complete_write(id);
            (0..entries).for_each(|_| self.apply(id));
            self.check(id);
        }
        std::mem::take(&mut self.group.queue).iter().for_each(|message| self.deliver(message));
    }

    fn check(&mut self, id: u64) {
        if let Some(raw) = self.group.up(id) {
            self.oracle.check_node(raw);
        }
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let is_lost = self.draw(100) < self.loss_percent;
            if is_lost || !self.group.carries(&message) || self.group.queue.len() > MESSAGES_MAX {
                self.report_if_snapshot(&message, false);
            } else if self.loss_percent > 0 && self.draw(20) == 0 {
                self.delayed.push(message);
            } else {
                self.group.queue.push(message);
            }
        }
    }

    fn report_if_snapshot(&mut self, message: &Message, is_delivered: bool) {
        if matches!(message.body, MessageBody::Snapshot(_)) {
            self.call(message.from.0, |raw| raw.report_snapshot(message.to, is_delivered));
        }
    }

    fn deliver_random(&mut self) {
        if self.group.queue.is_empty() {
            return;
        }
        let at = self.draw(self.group.queue.len() as u64) as usize;
        let duplicate = self.draw(20) == 0;
        let queue = &mut self.group.queue;
        let message = if duplicate { queue[at].clone() } else { queue.swap_remove(at) };
        self.deliver(&message);
    }

    fn deliver(&mut self, message: &Message) {
        let to = message.to.0;
        let led_term = |node: &Node| (node.role() == Role::Leader).then(|| node.term());
        let before = led_term(self.group.at(to));
        let delivery = self.group.deliver(message);
        if let Some(Err(error)) = &delivery {
            assert!(is_expected(error), "node {to} refuses {message:?}: {error}");
        }
        let node = self.group.at(to);
        if led_term(node).is_some_and(|term| Some(term) != before) {
            self.oracle.check_new_leader(&node.raw);
        }
        self.report_if_snapshot(message, delivery.is_some());
        self.check(to);
    }

    fn take_ready(&mut self, id: u64) {
        let Some(ready) = self.group.at(id).take_ready() else { return };
        self.oracle.check_reads(id, &ready.read_states);
        ready.dropped_reads.iter().for_each(|context| self.oracle.drop_read(context));
        self.send(ready.messages);
    }

    fn complete_write(&mut self, id: u64) {
        let messages = self.group.at(id).complete_write();
        if let Some(raw) = self.group.up(id) {
            self.oracle.check_promise(id, raw.storage().hard_state);
        }
        self.send(messages.unwrap_or_default());
    }

    fn apply(&mut self, id: u64) {
        if self.slow_applier != Some(id)
            && let Some(entry) = self.group.at(id).apply_one()
        {
            self.oracle.check_applied(id, &entry);
        }
    }

    /// Drops the log up to a few entries before the applied one, as far as it is durable.
    fn compact(&mut self, id: u64) {
        let lag = self.draw(4);
        let node = self.group.at(id);
        if node.is_up {
            let index = LogIndex(node.raw.applied_index().0.saturating_sub(lag));
            node.compact(index.min(node.durable_commit()));
        }
    }

    fn propose(&mut self, id: u64) {
        self.serial += 1;
        let data = Bytes::from(format!("command {}", self.serial));
        self.call(id, |raw| raw.propose(Bytes::new(), data));
    }

    fn read(&mut self, id: u64) {
        self.serial += 1;
        let context = Bytes::from(self.serial.to_string());
        if let Some(raw) = self.group.up(id) {
            self.oracle.ask_read(context.clone());
            raw.read_index(context);
        }
    }

    fn change(&mut self, id: u64) {
        let count = 1 + self.draw(3);
        let changes = (0..count).map(|_| {
            let node = NodeId(1 + self.draw(NODES));
            let kind = match self.draw(5) {
                0 | 1 => ConfChangeKind::AddVoter,
                2 | 3 => ConfChangeKind::Remove,
                _ => ConfChangeKind::AddLearner,
            };
            ConfChange { kind, node }
        });
        let changes = changes.collect();
        let transition = match self.draw(4) {
            0 => Transition::Explicit,
            1 => Transition::Implicit,
            _ => Transition::Auto,
        };
        let leave = self.draw(4) == 0;
        let change = match leave {
            true => ConfChangeV2::leave_joint(),
            false => ConfChangeV2 { transition, changes, context: Bytes::new() },
        };
        self.call(id, |raw| raw.propose_conf_change(Bytes::new(), &change));
    }

    /// Partitions the network in two, or heals it, and selects the node that does not apply.
    fn partition(&mut self) {
        let split = self.draw(3) > 0;
        let (left, right): (Vec<u64>, Vec<u64>) = IDS.partition(|_| split && self.draw(2) == 1);
        self.group.heal();
        for a in left {
            right.iter().for_each(|b| self.group.disconnect(a, *b));
        }
        self.slow_applier = Some(1 + self.draw(2 * NODES));
        self.group.queue.append(&mut self.delayed);
    }

    fn first_down(&mut self) -> Option<u64> {
        IDS.into_iter().find(|id| self.group.up(*id).is_none())
    }

    fn crash_or_restart(&mut self, id: u64) {
        let id = self.first_down().filter(|_| self.draw(8) > 0).unwrap_or(id);
        let kept = self.draw(4) as usize;
        let lag = self.draw(4);
        match self.group.at(id) {
            node if node.is_up => node.crash(kept),
            _ => self.restart(id, lag),
        }
    }

    fn restart(&mut self, id: u64, lag: u64) {
        self.oracle.forget(id);
        let node = self.group.at(id);
        node.config.seed = next_seed(node.config.seed, node.crashes);
        node.restart(lag);
    }

    /// Adds what this run has covered to `total`.
    pub(crate) fn add_coverage(&self, total: &mut Coverage) {
        total.terms += self.oracle.terms();
        total.commits += self.oracle.commit_max().0;
        total.reads += self.oracle.reads_answered;
        for node in self.group.nodes.values() {
            total.snapshots += node.snapshots;
            total.changes += node.changes;
            total.crashes += node.crashes;
        }
    }

    /// Removes all faults and checks that the group commits and applies a new entry.
    pub(crate) fn heal(&mut self) {
        self.group.heal();
        self.slow_applier = None;
        self.group.queue.append(&mut self.delayed);
        self.loss_percent = 0;
        while let Some(id) = self.first_down() {
            self.restart(id, 1);
        }
        let mut target: Option<(Term, LogIndex)> = None;
        for _ in 0..HEAL_ROUNDS_MAX {
            IDS.for_each(|id| self.call(id, RawNode::tick));
            self.settle();
            let nodes = self.group.nodes.values_mut().map(|node| &mut node.raw);
            let leaders = nodes.filter(|raw| raw.role() == Role::Leader);
            let Some(leader) = leaders.max_by_key(|raw| raw.term()) else { continue };
            if target.is_none_or(|(term, _)| term != leader.term()) {
                let index = leader.propose(Bytes::new(), Bytes::from_static(b"the end"));
                target = index.ok().map(|index| (leader.term(), index));
            }
            let members = leader.status().conf_state;
            let mut members = self.raws().filter(|raw| members.contains(raw.id()));
            if target.is_some_and(|(_, index)| members.all(|raw| raw.applied_index() >= index)) {
                return self.check_all_logs();
            }
        }
        let states: Vec<_> = self.raws().map(RawNode::status).collect();
        panic!("no convergence: target {target:?}, {states:#?}");
    }

    fn settle(&mut self) {
        for _ in 0..10_000 {
            self.round(1);
            if self.group.queue.is_empty() && !self.group.nodes.values().any(Node::has_work) {
                return;
            }
        }
        panic!("the group never comes to rest");
    }

    fn raws(&self) -> impl Iterator<Item = &RawNode<MemStorage>> {
        self.group.nodes.values().map(|node| &node.raw)
    }

    fn check_all_logs(&self) {
        for (at, left) in self.raws().enumerate() {
            self.raws().skip(at + 1).for_each(|right| self.oracle.check_logs(left, right));
        }
    }
}

/// The seed of a node's next start, which must differ from those before.
fn next_seed(seed: u64, crashes: u64) -> u64 {
    seed.wrapping_mul(31).wrapping_add(crashes + 1)
}

/// Whether correct nodes can cause this error, with an unreliable network.
fn is_expected(error: &raft::Error) -> bool {
    use raft::MessageError;
    match error {
        raft::Error::MessageRefused { reason, .. } => {
            matches!(reason, MessageError::SnapshotMembership)
        }
        raft::Error::NotLeader { .. } => true,
        _ => false,
    }
}
