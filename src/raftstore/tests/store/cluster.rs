//! Stores with a simulated environment: log writer, applier, network, snapshot streams.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::mem::MemEngine;
use engine::{Cf, Engine};
use parking_lot::Mutex;
use proto::ids::{PeerId, RegionId, StoreId};
use proto::metapb;
use proto::raft_serverpb::RaftMessage;
use raftstore::apply::ApplyError;
use raftstore::command::{ClientId, RegionWrite, Request, Session, WriteResult};
use raftstore::keys::{self, RawCf};
use raftstore::msg::{LogWrite, SnapshotSend};
use raftstore::raw_value::UnixMs;
use raftstore::scan::measure;
use raftstore::snapshot::{
    MemFiles, ReceiveLimits, SnapshotFiles, SnapshotReceiver, SnapshotSource, install,
};
use raftstore::store::format;
use raftstore::{
    Applier, Config, Instant, LocalReader, ReadMode, ReadPermit, ReadRequest, RegionError,
    RegionStatus, Reply, RequestHeader, Store, StoreMsg, StoreReady, WriteRequest,
};

#[path = "network.rs"]
mod network;

pub(crate) const CLUSTER: u64 = 77;
pub(crate) const REGION: RegionId = RegionId::new(2);

/// An answer that may not have arrived yet.
#[derive(Debug)]
pub(crate) struct Slot<T>(Arc<Mutex<Option<Result<T, RegionError>>>>);

impl<T: Send + 'static> Slot<T> {
    pub(crate) fn new() -> (Slot<T>, Reply<T>) {
        let slot = Arc::new(Mutex::new(None));
        let inside = slot.clone();
        let reply = Reply::new(move |outcome| {
            let before = inside.lock().replace(outcome);
            assert!(before.is_none(), "answered twice");
        });
        (Slot(slot), reply)
    }

    /// The answer, if it has arrived.
    pub(crate) fn take(&self) -> Option<Result<T, RegionError>> {
        self.0.lock().take()
    }
}

/// One store and its environment.
pub(crate) struct Node {
    pub(crate) id: StoreId,
    pub(crate) engine: Arc<MemEngine>,
    pub(crate) files: MemFiles,
    pub(crate) store: Store,
    applier: Applier,
    /// While set, log writes are not executed.
    pub(crate) stall_log: bool,
    /// While set, apply tasks are not executed.
    pub(crate) stall_apply: bool,
    /// While set, reads of old entries do not return.
    pub(crate) stall_reads: bool,
    /// While set, snapshots are not installed.
    pub(crate) stall_installs: bool,
    /// While set, the snapshots that this store sends do not arrive.
    pub(crate) stall_snapshots: bool,
    /// The process is not running.
    pub(crate) down: bool,
    /// Another node may pose as the leader and commit invalid entries. Then the process ends, as it
    /// should.
    pub(crate) gets_invalid_entries: bool,
    writes: VecDeque<LogWrite>,
    tasks: Vec<raftstore::ApplyTask>,
    /// Output of the store that the environment here does not handle.
    pub(crate) seen: StoreReady,
}

impl Node {
    fn open(id: StoreId, config: &Config, engine: Arc<MemEngine>, files: MemFiles) -> Node {
        let shared: Arc<dyn Engine> = engine.clone();
        format(shared.as_ref(), CLUSTER, id).unwrap();
        let store = Store::open(config.clone(), shared.clone(), &files).unwrap();
        let applier =
            Applier::new(shared).with_change_index(store.local_reader().change_index().clone());
        Node {
            id,
            engine,
            files,
            store,
            applier,
            stall_log: false,
            stall_apply: false,
            stall_reads: false,
            stall_installs: false,
            stall_snapshots: false,
            down: false,
            gets_invalid_entries: false,
            writes: VecDeque::new(),
            tasks: Vec::new(),
            seen: StoreReady::default(),
        }
    }
}

pub(crate) struct Cluster {
    pub(crate) config: Config,
    pub(crate) nodes: Vec<Node>,
    pub(crate) now: Instant,
    /// Messages in flight.
    pub(crate) wire: VecDeque<(StoreId, RaftMessage)>,
    /// Directed links (from, to) that lose all messages.
    pub(crate) blocked_links: BTreeSet<(u64, u64)>,
    /// This store, given as (store, region), gets only entries of the region, and does not learn
    /// what is committed.
    pub(crate) commit_hidden: Option<(u64, u64)>,
    /// This store, given as (store, region), gets no messages of the region.
    pub(crate) region_blocked: Option<(u64, u64)>,
    /// This store gets no messages that carry entries.
    pub(crate) entries_blocked: Option<u64>,
    /// This store sends entries without a context, as the first release wrote them.
    pub(crate) entries_without_context: Option<u64>,
    /// The last id that was allocated.
    pub(crate) last_id: u64,
    /// Restarts so far; each needs another seed.
    starts: u64,
}

fn epoch() -> metapb::RegionEpoch {
    metapb::RegionEpoch { conf_ver: 1, version: 1 }
}

pub(crate) fn region() -> metapb::Region {
    region_on(&[1, 2, 3])
}

/// The first region, with peers on these stores.
pub(crate) fn region_on(stores: &[u64]) -> metapb::Region {
    let peer = |store: u64| metapb::Peer { id: store * 10, store_id: store, ..Default::default() };
    metapb::Region {
        id: REGION.get(),
        region_epoch: Some(epoch()),
        peers: stores.iter().copied().map(peer).collect(),
        ..Default::default()
    }
}

pub(crate) fn header() -> RequestHeader {
    RequestHeader::new(REGION, epoch())
}

pub(crate) fn put(key: &str, value: &str) -> Request {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let value = Bytes::copy_from_slice(value.as_bytes());
    let mutations = vec![RegionWrite::Put { cf: RawCf::Default.into(), key, value }];
    Request::Mutate { mutations, session: None }
}

pub(crate) fn append(key: &str, value: &str, client: u64, sequence: u64) -> Request {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let value = Bytes::copy_from_slice(value.as_bytes());
    let mutations = vec![RegionWrite::Append { cf: RawCf::Default, key, value, now: UnixMs(0) }];
    Request::Mutate { mutations, session: Some(Session { client: ClientId(client), sequence }) }
}

impl Cluster {
    /// Three stores with one region that has no leader yet.
    pub(crate) fn new(adjust: impl FnOnce(&mut Config)) -> Cluster {
        Cluster::of(3, &[1, 2, 3], adjust)
    }

    /// `count` stores, of which `members` have a peer of one region. There is no leader yet.
    pub(crate) fn of(count: u64, members: &[u64], adjust: impl FnOnce(&mut Config)) -> Cluster {
        // With trusted clocks, a test sees at any moment whether a store would serve a read.
        let mut config =
            Config { reads: ReadMode::Lease, ..Config::new(CLUSTER, StoreId::from(1)) };
        adjust(&mut config);
        let mut cluster = Cluster {
            config,
            nodes: Vec::new(),
            now: Instant::from_ms(1000),
            wire: VecDeque::new(),
            blocked_links: BTreeSet::new(),
            commit_hidden: None,
            region_blocked: None,
            entries_blocked: None,
            entries_without_context: None,
            last_id: 100,
            starts: 0,
        };
        for store in 1..=count {
            let config = cluster.config_of(store);
            let node = Node::open(StoreId::from(store), &config, Arc::default(), MemFiles::new());
            cluster.nodes.push(node);
        }
        for store in members {
            let (slot, reply) = Slot::new();
            cluster.send(*store, StoreMsg::Bootstrap { region: region_on(members), reply });
            cluster.settle();
            assert_eq!(slot.take(), Some(Ok(())));
        }
        cluster
    }

    /// Three stores with one region. Store `leader` leads it and serves.
    pub(crate) fn led_by(leader: u64) -> Cluster {
        Cluster::led_by_with(leader, |_| {})
    }

    pub(crate) fn led_by_with(leader: u64, adjust: impl FnOnce(&mut Config)) -> Cluster {
        let mut cluster = Cluster::new(adjust);
        cluster.elect();
        cluster.move_lead(leader);
        cluster
    }

    fn config_of(&self, store: u64) -> Config {
        Config { store_id: StoreId::from(store), seed: store, ..self.config.clone() }
    }

    pub(crate) fn stores(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.nodes.len() as u64
    }

    pub(crate) fn node(&mut self, store: u64) -> &mut Node {
        &mut self.nodes[store as usize - 1]
    }

    pub(crate) fn send(&mut self, store: u64, msg: StoreMsg) {
        let now = self.now;
        self.node(store).store.handle(msg, now);
    }

    /// Advances the time on every running store.
    pub(crate) fn tick(&mut self, count: usize) {
        for _ in 0..count {
            self.now = self.now + self.config.tick();
            for store in self.stores() {
                if !self.node(store).down {
                    self.send(store, StoreMsg::Tick);
                }
            }
            self.settle();
        }
    }

    /// Advances the time until a store leads that can reach a majority.
    pub(crate) fn elect(&mut self) -> u64 {
        for _ in 0..400 {
            self.tick(1);
            let serving = |store: &u64| {
                let status = self.status(*store);
                let raft = &status.raft;
                !self.nodes[*store as usize - 1].down
                    && raft.role == raft::Role::Leader
                    && raft.last_term == raft.term
                    && raft.commit == raft.last_index
                    && status.applied_index == raft.commit
            };
            if let Some(leader) = self.stores().find(serving) {
                return leader;
            }
        }
        panic!("no leader was elected");
    }

    pub(crate) fn move_lead(&mut self, to: u64) {
        let leader = self.leader();
        if leader != to {
            let slot = self.ask_transfer(leader, to * 10);
            self.settle();
            assert_eq!(slot.take(), Some(Ok(())));
        }
        self.tick(2);
        assert_eq!(self.leader(), to);
    }

    /// Asks `store` to transfer the leadership of the first region to the peer `to`.
    pub(crate) fn ask_transfer(&mut self, store: u64, to: u64) -> Slot<()> {
        let (slot, reply) = Slot::new();
        self.send(store, StoreMsg::TransferLeader { header: header(), to: to.into(), reply });
        slot
    }

    /// Starts a transfer, and runs until the leader has the target's response but has sent nothing
    /// more.
    pub(crate) fn begin_transfer(&mut self, to: u64) {
        let leader = self.leader();
        assert_eq!(self.ask_transfer(leader, to * 10).take(), Some(Ok(())));
        while self.status(leader).raft.transferee.is_none() {
            assert!(self.round(), "the target responds");
        }
    }

    /// The leader with the highest term.
    pub(crate) fn leader(&self) -> u64 {
        let leaders = self.nodes.iter().filter(|node| !node.down).filter_map(|node| {
            let status = node.store.status().regions.into_iter().next()?;
            (status.raft.role == raft::Role::Leader).then_some((status.raft.term, node.id.get()))
        });
        leaders.max().expect("there is a leader").1
    }

    pub(crate) fn status(&self, store: u64) -> RegionStatus {
        self.nodes[store as usize - 1].store.status().regions.remove(0)
    }

    pub(crate) fn reader(&self, store: u64) -> LocalReader {
        self.nodes[store as usize - 1].store.local_reader()
    }

    pub(crate) fn write(&mut self, store: u64, request: Request) -> Slot<WriteResult> {
        self.write_with(store, header(), request)
    }

    pub(crate) fn write_with(
        &mut self,
        store: u64,
        header: RequestHeader,
        request: Request,
    ) -> Slot<WriteResult> {
        let (slot, reply) = Slot::new();
        self.send(store, StoreMsg::Write(WriteRequest { header, request, reply }));
        slot
    }

    /// Writes and waits for the acknowledgement.
    pub(crate) fn write_applied(&mut self, store: u64, request: Request) {
        let slot = self.write(store, request);
        self.settle();
        assert_eq!(slot.take(), Some(Ok(WriteResult::Applied)));
    }

    pub(crate) fn put(&mut self, store: u64, key: &str, value: &str) {
        self.write_applied(store, put(key, value));
    }

    pub(crate) fn ask_read(&mut self, store: u64) -> Slot<ReadPermit> {
        let (slot, reply) = Slot::new();
        self.send(store, StoreMsg::Read(ReadRequest { header: header(), reply }));
        slot
    }

    /// The value in a store's engine.
    pub(crate) fn stored(&self, store: u64, key: &str) -> Option<String> {
        let key = keys::raw(RawCf::Default, key.as_bytes());
        let value = self.nodes[store as usize - 1].engine.get(Cf::Raw, &key).unwrap()?;
        Some(String::from_utf8(value.to_vec()).unwrap())
    }

    /// Reads a key by lease, if the lease covers it now.
    pub(crate) fn lease_read(&self, store: u64, key: &str) -> Option<Option<String>> {
        let read = |_: &Arc<metapb::Region>| self.stored(store, key);
        self.reader(store).read(&header(), || self.now, read).ok()
    }

    pub(crate) fn isolate(&mut self, store: u64) {
        for other in self.stores().filter(|other| *other != store) {
            self.blocked_links.insert((store, other));
            self.blocked_links.insert((other, store));
        }
    }

    /// Delivers all messages, and those that they cause.
    pub(crate) fn settle(&mut self) {
        for _ in 0..10_000 {
            if !self.round() {
                return;
            }
        }
        panic!("the cluster does not come to rest");
    }

    /// Runs every store once and delivers what it sent. Returns whether anything happened.
    pub(crate) fn round(&mut self) -> bool {
        let mut moved = false;
        for store in self.stores() {
            moved |= self.process_ready(store);
        }
        moved | self.deliver()
    }

    /// Runs one store once. What it sent stays in flight.
    pub(crate) fn turn_only(&mut self, store: u64) {
        self.process_ready(store);
    }

    /// Copies the messages sent to a store, even if it is unreachable.
    pub(crate) fn keep_messages(&mut self, to: u64, kept: &mut Vec<RaftMessage>) {
        self.now = self.now + self.config.tick();
        for store in self.stores() {
            self.send(store, StoreMsg::Tick);
            self.process_ready(store);
        }
        let said = self.wire.iter().map(|(_, message)| message);
        kept.extend(said.filter(|m| m.to_peer.is_some_and(|p| p.store_id == to)).cloned());
        self.deliver();
    }

    fn process_ready(&mut self, store: u64) -> bool {
        let now = self.now;
        let node = self.node(store);
        if node.down {
            return false;
        }
        let ready = node.store.ready(now);
        let mut moved = !ready.is_empty() && ready.poisoned.is_none();
        node.seen.heartbeats.extend(ready.heartbeats);
        node.seen.split_requests.extend(ready.split_requests);
        node.seen.region_queries.extend(ready.region_queries);
        node.seen.drained |= ready.drained;
        node.seen.alarms.extend(ready.alarms);
        node.seen.log_reads.extend(ready.log_reads);
        for read in node.seen.log_reads.extract_if(.., |_| !node.stall_reads) {
            node.store.handle(StoreMsg::LogRead(read.run(node.engine.as_ref())), now);
            moved = true;
        }
        for check in ready.split_checks {
            let checked = measure(check, node.engine.snapshot().as_ref()).unwrap();
            node.store.handle(StoreMsg::SplitChecked(checked), now);
        }
        node.seen.split_reports.extend(ready.split_reports);
        node.seen.poisoned = ready.poisoned;
        node.writes.extend(ready.log_write);
        node.tasks.extend(ready.apply);
        let id = node.id;
        self.wire.extend(ready.messages.into_iter().map(|message| (id, message)));
        self.node(store).seen.snapshots.extend(ready.snapshots);
        if !self.node(store).stall_snapshots {
            for send in std::mem::take(&mut self.node(store).seen.snapshots) {
                self.stream(store, send);
            }
        }
        let node = self.node(store);
        node.seen.installs.extend(ready.installs);
        for task in node.seen.installs.extract_if(.., |_| !node.stall_installs) {
            install(node.engine.as_ref(), &node.files, &task).unwrap();
            node.store.handle(StoreMsg::SnapshotInstalled { region: task.region }, now);
        }
        for file in ready.discarded_snapshots {
            self.node(store).files.remove(file.id).unwrap();
        }
        moved |= self.write_log(store);
        moved |= self.apply(store);
        moved
    }

    fn write_log(&mut self, store: u64) -> bool {
        let now = self.now;
        let node = self.node(store);
        if node.stall_log || node.writes.is_empty() {
            return false;
        }
        while let Some(write) = node.writes.pop_front() {
            let mut done = node.engine.write(&write.batch);
            if write.sync {
                done = done.and_then(|()| node.engine.sync());
            }
            let msg = match done {
                Ok(()) => StoreMsg::Persisted { number: write.number },
                Err(error) => StoreMsg::WriteFailed { reason: error.to_string() },
            };
            node.store.handle(msg, now);
        }
        true
    }

    fn apply(&mut self, store: u64) -> bool {
        let now = self.now;
        let node = self.node(store);
        if node.stall_apply || node.tasks.is_empty() {
            return false;
        }
        let output = match node.applier.handle(std::mem::take(&mut node.tasks)) {
            Err(ApplyError::UnknownEntry { .. }) if node.gets_invalid_entries => {
                node.down = true;
                return false;
            }
            outcome => outcome.unwrap(),
        };
        output.replies.into_iter().for_each(|(reply, outcome)| reply.send(outcome));
        node.store.handle(StoreMsg::Applied(output.results), now);
        for ready in output.snapshots {
            node.store.handle(StoreMsg::SnapshotReady(ready), now);
        }
        for task in output.hashes {
            node.store.handle(task.run(now.ns() / 1_000_000).unwrap(), now);
        }
        true
    }

    fn stream(&mut self, from: u64, send: SnapshotSend) {
        let region = send.region;
        let to = PeerId::from(send.to.id);
        let target = send.to.store_id;
        let lost = self.blocked_links.contains(&(from, target)) || self.node(target).down;
        if !lost {
            let files: Arc<dyn SnapshotFiles> = Arc::new(self.node(target).files.clone());
            let limits = ReceiveLimits::default();
            let mut receiver = SnapshotReceiver::begin(files, limits, &send.message).unwrap();
            let mut source = SnapshotSource::new(send.source);
            let mut file = None;
            while let Some(part) = source.next_part().unwrap() {
                file = receiver.take(part).unwrap();
            }
            let message = send.message;
            let file = file.expect("the footer ends it").claim();
            self.send(target, StoreMsg::SnapshotReceived { message, file });
        }
        self.send(from, StoreMsg::SnapshotSent { region, to, ok: !lost });
    }

    /// Ends the process. What was not synced is lost.
    pub(crate) fn crash(&mut self, store: u64) {
        let node = self.node(store);
        node.down = true;
        let survivor = node.engine.crash(0);
        node.engine = Arc::new(survivor);
        node.files = node.files.crash(true);
    }

    /// Starts the process again with what is on its disk.
    pub(crate) fn restart(&mut self, store: u64) {
        self.reopen(store);
        self.settle();
    }

    /// Ends the processes at the same moment, and starts them again.
    pub(crate) fn crash_and_restart(&mut self, stores: &[u64]) {
        stores.iter().for_each(|store| self.crash(*store));
        stores.iter().for_each(|store| self.restart(*store));
    }

    /// Starts the process again, and delivers no message yet.
    pub(crate) fn reopen(&mut self, store: u64) {
        self.starts += 1;
        let config = Config { seed: store + 100 * self.starts, ..self.config_of(store) };
        let (engine, files) = {
            let node = self.node(store);
            (node.engine.clone(), node.files.clone())
        };
        *self.node(store) = Node::open(StoreId::from(store), &config, engine, files);
    }

    pub(crate) fn lease(&self) -> Duration {
        self.config.lease()
    }
}
