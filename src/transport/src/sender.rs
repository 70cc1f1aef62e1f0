//! The sending half of the transport: passes each message to the link of its target store.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use proto::eraftpb::Entry;
use proto::ids::StoreId;
use proto::raft_serverpb::{Brief, RaftMessage};
use queue::Wakeup;
use raftstore::msg::SnapshotSend;
use raftstore::worker::{SnapshotDone, StoreLoop};
use security::Security;
use tokio::runtime::Handle;

use crate::link::{Link, MailboxKind, Mailboxes};
use crate::resolve::AddressCache;
use crate::shared::Counters;
use crate::shared::{IncarnationCheck, Shared};
use crate::{Identity, OnUnreachable, RateLimiter, Resolve, snapshot_send, store_task};

/// Default maximum of the bytes queued for one store.
const QUEUED_BYTES_MAX: usize = 32 << 20;

/// The settings and dependencies of a [`Transport`].
pub struct TransportOptions {
    /// The identity of the sending store.
    pub identity: Identity,
    /// Whether the messages are those of a store or of a scheduler.
    pub role: admission::NodeRole,
    /// How connections are secured.
    pub security: Security,
    /// Finds the addresses of stores.
    pub resolve: Arc<dyn Resolve>,
    /// Called when a store cannot be reached.
    pub on_unreachable: OnUnreachable,
    /// Rate limit for all sent snapshots together; 0 means no limit.
    pub snapshot_bytes_per_second: u64,
    /// Counters, shared with the [`crate::Receiver`].
    pub counters: Arc<Counters>,
}

/// The sending half of the transport. Clones share their state.
#[derive(Clone)]
pub struct Transport {
    shared: Arc<Shared>,
    links: Arc<RwLock<BTreeMap<StoreId, Arc<Mailboxes>>>>,
    queued_bytes_max: usize,
}

impl Transport {
    /// Creates a transport whose tasks run on `runtime`.
    pub fn new(options: TransportOptions, runtime: Handle, log: slog::Logger) -> Transport {
        let TransportOptions {
            identity,
            role,
            security,
            resolve,
            on_unreachable,
            snapshot_bytes_per_second,
            counters,
        } = options;
        let addresses = AddressCache::new(resolve);
        let rate_limiter = RateLimiter::new(snapshot_bytes_per_second);
        let shared = Shared {
            identity,
            role,
            incarnations: OnceLock::new(),
            security,
            addresses,
            on_unreachable,
            runtime,
            rate_limiter,
            counters,
            log,
        };
        Transport {
            shared: Arc::new(shared),
            links: Arc::default(),
            queued_bytes_max: QUEUED_BYTES_MAX,
        }
    }

    /// Limits the bytes queued for each store.
    pub fn with_queued_bytes_max(self, queued_bytes_max: usize) -> Transport {
        Transport { queued_bytes_max, ..self }
    }

    /// Begins every later Raft stream with this store's incarnations. Only the first call counts.
    pub fn send_incarnations(&self, check: Arc<dyn IncarnationCheck>) {
        self.shared.incarnations.get_or_init(|| check);
    }

    /// Runs a store loop on the runtime of the links. It ends with that runtime at the latest.
    pub fn spawn_store_loop(&self, store_loop: StoreLoop) {
        self.shared.runtime.spawn(store_task::run(store_loop));
    }

    /// Sends a snapshot and returns whether the receiver has confirmed it.
    pub async fn stream_snapshot(&self, snapshot: SnapshotSend) -> bool {
        snapshot_send::send(self.shared.clone(), snapshot).await
    }

    /// Learns addresses of other stores, for use while the [`Resolve`] does not respond.
    pub fn learn_addresses(&self, addresses: impl IntoIterator<Item = (StoreId, String)>) {
        for (store, address) in addresses {
            self.shared.addresses.learn(store, address);
        }
    }

    /// Closes every link after its queued messages are sent; later messages are dropped.
    pub fn close(&self) {
        for mailboxes in self.links.read().values() {
            mailboxes.close();
        }
    }

    fn link(&self, to: StoreId) -> Arc<Mailboxes> {
        if let Some(mailbox) = self.links.read().get(&to) {
            return mailbox.clone();
        }
        let mut links = self.links.write();
        links
            .entry(to)
            .or_insert_with(|| Link::open(to, self.queued_bytes_max, &self.shared))
            .clone()
    }
}

impl raftstore::worker::Transport for Transport {
    /// Queues messages for their target stores, without blocking. If a queue is full, messages are
    /// dropped and counted.
    fn send(&self, messages: Vec<RaftMessage>) {
        let mut by_mailbox: Vec<((StoreId, MailboxKind), Vec<_>, Wakeup)> = Vec::new();
        for message in messages {
            let to = StoreId::from(message.to_peer.map_or(0, |peer| peer.store_id));
            let key = (to, MailboxKind::of(&message));
            let bytes = estimated_bytes(&message);
            match by_mailbox.iter_mut().find(|(other, ..)| *other == key) {
                Some((_, queue, _)) => queue.push((message, bytes)),
                None => by_mailbox.push((key, vec![(message, bytes)], Wakeup::default())),
            }
        }
        for ((to, kind), messages, wakeup) in &mut by_mailbox {
            let mut dropped = messages.len();
            if !to.is_none() && *to != self.shared.identity.store_id {
                let link = self.link(*to);
                (dropped, *wakeup) = link.get(*kind).push_all_without_waking(messages.drain(..));
            }
            self.shared.counters.messages_dropped.add(dropped as u64);
        }
        // The links share a thread. Woken earlier, it may sleep again before the next is filled.
        by_mailbox.into_iter().for_each(|(.., wakeup)| wakeup.wake());
    }

    fn send_snapshot(&self, snapshot: SnapshotSend, done: SnapshotDone) {
        let transport = self.clone();
        let sending = async move { done.report(transport.stream_snapshot(snapshot).await) };
        self.shared.runtime.spawn(sending);
    }
}

/// Estimates the encoded size of a message, rather too high. Computing it exactly would be as
/// expensive as encoding the message.
fn estimated_bytes(message: &RaftMessage) -> usize {
    /// An envelope holds ids, terms, indexes and lengths.
    const ENVELOPE_BYTES: usize = 192;
    const ENTRY_BYTES: usize = 48;
    const COMPACT_MESSAGE_BYTES: usize = 64;
    let entries = message.message.as_ref().map_or(&[][..], |message| &message.entries);
    let compact_bytes = |brief: &Brief| {
        COMPACT_MESSAGE_BYTES + brief.commands.iter().map(|data| data.len() + 4).sum::<usize>()
    };
    let payload = |entry: &Entry| entry.data.len() + entry.context.len() + ENTRY_BYTES;
    ENVELOPE_BYTES
        + message.start_key.len()
        + message.end_key.len()
        + message.ping.as_ref().map_or(0, prost::Message::encoded_len)
        + message.briefs.iter().map(compact_bytes).sum::<usize>()
        + entries.iter().map(payload).sum::<usize>()
}
