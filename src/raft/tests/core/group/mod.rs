//! A Raft group on a simulated network. The golden scripts, the randomized safety tests and the
//! stage tests in `tests/stages` all run on it.
#![allow(dead_code, reason = "each of the two test binaries uses a part")]

mod inputs;
pub(crate) mod node;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft::{ConfChangeKind, ConfChangeV2, MemStorage, Message, NodeId, RawNode, Ready, wire};

pub(crate) use self::inputs::*;
pub(crate) use self::node::Node;

/// The nodes by id, and the messages between them.
#[derive(Default)]
pub(crate) struct Group {
    pub(crate) nodes: BTreeMap<u64, Node>,
    /// Messages that were sent and not yet delivered.
    pub(crate) queue: Vec<Message>,
    disconnected: BTreeSet<(u64, u64)>,
    isolated: BTreeSet<u64>,
    dropped_kinds: BTreeSet<&'static str>,
}

/// What became of a message: the result of `step`, or `None` if its receiver is down.
pub(crate) type Delivery = Option<Result<(), raft::Error>>;

/// A step of [`Group::stabilize`].
pub(crate) enum Event<'a> {
    Ready(u64, &'a Ready),
    Delivered(&'a Message, Delivery),
}

impl FromIterator<Node> for Group {
    fn from_iter<I: IntoIterator<Item = Node>>(nodes: I) -> Group {
        let nodes = nodes.into_iter().map(|node| (node.config.id.0, node)).collect();
        Group { nodes, ..Group::default() }
    }
}

impl Group {
    /// The voters 1 to `count`, with empty logs.
    pub(crate) fn new(count: u64) -> Group {
        Group::with_dead_nodes(count, &[])
    }

    /// Like `new`, but the voters in `dead` do not run.
    pub(crate) fn with_dead_nodes(count: u64, dead: &[u64]) -> Group {
        let live = (1..=count).filter(|id| !dead.contains(id));
        live.map(|id| Node::with_empty_log(id, count)).collect()
    }

    /// Nodes with these logs, from id 1 on.
    pub(crate) fn with_logs(logs: impl IntoIterator<Item = MemStorage>) -> Group {
        (1..).zip(logs).map(|(id, log)| Node::new(&plain_raft(id), log)).collect()
    }

    /// Like `new`, with node 1 as the leader of term 1.
    pub(crate) fn elected(count: u64) -> Group {
        let mut group = Group::new(count);
        group.campaign(1);
        group
    }

    pub(crate) fn at(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("the node exists")
    }

    /// The node, unless it is down or does not exist.
    pub(crate) fn up(&mut self, id: u64) -> Option<&mut RawNode<MemStorage>> {
        self.nodes.get_mut(&id).filter(|node| node.is_up).map(|node| &mut node.raw)
    }

    /// Whether the network carries the message.
    pub(crate) fn carries(&self, message: &Message) -> bool {
        let from = message.from.0;
        let to = message.to.0;
        !(self.disconnected.contains(&(from, to))
            || self.isolated.contains(&from)
            || self.isolated.contains(&to)
            || self.dropped_kinds.contains(message.body.name()))
    }

    /// Queues the messages that the network carries; the others are lost.
    pub(crate) fn send(&mut self, mut messages: Vec<Message>) {
        messages.retain(|message| self.carries(message));
        self.queue.append(&mut messages);
    }

    /// Hands a message to its receiver, by way of its encoding.
    pub(crate) fn deliver(&mut self, message: &Message) -> Delivery {
        let received = wire::decode_message(wire::encode_message(message.clone()));
        let received = received.expect("we encoded it");
        assert_eq!(received, *message, "the encoding loses nothing");
        self.up(message.to.0).map(|raw| raw.step(received))
    }

    /// Lets the nodes `ids` work and receive their messages until nothing is left to do.
    pub(crate) fn stabilize(&mut self, ids: &[u64], mut observe: impl FnMut(Event<'_>)) {
        for _ in 0..1_000 {
            for id in ids {
                let sent =
                    self.at(*id).process_ready_with(|ready| observe(Event::Ready(*id, ready)));
                self.send(sent);
            }
            let due: Vec<_> = self.queue.extract_if(.., |m| ids.contains(&m.to.0)).collect();
            if due.is_empty() {
                return;
            }
            due.iter()
                .for_each(|message| observe(Event::Delivered(message, self.deliver(message))));
        }
        panic!("the group never comes to rest");
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// Lets all nodes work and exchange messages until nothing is left to do. The next five calls
    /// end with this.
    pub(crate) fn deliver_all(&mut self) {
        self.stabilize(&self.ids(), |_| {});
    }

    pub(crate) fn campaign(&mut self, id: u64) {
        self.at(id).raw.campaign();
        self.deliver_all();
    }

    pub(crate) fn propose(&mut self, id: u64, data: &str) {
        let sent = self.at(id).propose(data);
        self.send(sent);
        self.deliver_all();
    }

    /// Proposes a membership change of the member `id` at the node `at`.
    pub(crate) fn change(&mut self, at: u64, kind: ConfChangeKind, id: u64) {
        let change = ConfChangeV2::single(kind, NodeId(id));
        self.at(at).raw.propose_conf_change(Bytes::new(), &change).expect("accepted");
        self.deliver_all();
    }

    pub(crate) fn transfer(&mut self, at: u64, to: u64) {
        self.at(at).raw.transfer_leader(NodeId(to));
        self.deliver_all();
    }

    pub(crate) fn send_heartbeats(&mut self, id: u64) {
        self.at(id).raw.ping();
        self.deliver_all();
    }

    /// Compacts a node's log up to its applied index, so that nodes that are behind need a
    /// snapshot.
    pub(crate) fn compact(&mut self, id: u64) {
        let node = self.at(id);
        node.compact(node.raw.applied_index());
    }

    /// Disconnects two nodes in both directions.
    pub(crate) fn disconnect(&mut self, a: u64, b: u64) {
        self.disconnected.extend([(a, b), (b, a)]);
    }

    /// Disconnects a node from all others.
    pub(crate) fn isolate(&mut self, id: u64) {
        self.isolated.insert(id);
    }

    /// Drops every message of a kind ([`raft::MessageBody::name`]).
    pub(crate) fn drop_kind(&mut self, name: &'static str) {
        self.dropped_kinds.insert(name);
    }

    /// Restores all links and stops dropping messages.
    pub(crate) fn heal(&mut self) {
        self.disconnected.clear();
        self.isolated.clear();
        self.dropped_kinds.clear();
    }
}
