//! The run against a store, in rounds that each mix requests of clients with Raft messages.

use bytes::Bytes;
use prost::Message;
use proto::codec;
use proto::flotillapb::{RaftRole, RegionStatus, StoreStatusResponse};
use proto::kvrpcpb::{
    CommitRequest, CommitResponse, Context, GetRequest, GetResponse, Mutation, PrewriteRequest,
    PrewriteResponse, RawGetRequest, RawGetResponse, RawPutRequest, RawPutResponse,
    SplitRegionRequest,
};
use proto::metapb::Region;
use proto::tikvpb::batch_commands_request::Request;

use super::calls::{BATCH, Calls, methods};
use super::connection::Connection;
use super::forged_region::{FIRST_ID, FIRST_KEY, ForgedRegion, RAFT, SNAPSHOT, tombstone};
use super::report::{Counts, Report};
use super::servers::Scheduler;
use crate::generator::schema::Method;
use crate::generator::{Generator, ReceiverState, RegionState};
use crate::random::Random;
use crate::snapshot_stream::SnapshotStream;

const STATUS: &str = "/flotilla.Diagnostics/StoreStatus";
const SPLIT: &str = "/tikvpb.Tikv/SplitRegion";
const SERVICES: [&str; 7] = [
    "/tikvpb.",
    "/flotilla.Compaction/",
    "/flotilla.Kv/",
    "/flotilla.Deadlock/",
    "/flotilla.Diagnostics/",
    "/flotilla.Locks/",
    "/flotilla.StoreInventory/",
];
/// Methods that add regions, read all of them, or wait for seconds. A long run calls them less.
const COSTLY: [&str; 4] = ["SplitRegion", "UnsafeDestroyRange", "CheckConsistency", "Inventory"];
const COSTLY_CALLS: u64 = 50;
/// Of the keys of clients.
const PREFIXES: [&[u8]; 2] = [b"c/", b"n/"];

struct StoreRun {
    random: Random,
    calls: Calls,
    methods: Vec<&'static Method>,
    /// With the regions of clients.
    state: ReceiverState,
    batch_max: usize,
    /// A costly method is called with one in this many chances.
    costly_one_in: usize,
}

pub(super) async fn run(seed: u64, messages: u64, on_the_wire: bool) -> Report {
    let scheduler = Scheduler::start(1).await;
    let (store, ready, in_process) = scheduler.start_store().await;
    let wire = Connection::to(ready.address);
    let (connection, batch_max, messages_per_chance) = match on_the_wire {
        true => (wire.clone(), 8, 80),
        false => (in_process, 64, 1000),
    };
    let cluster_id = ready.cluster_id;
    let store_id = ready.store_id;
    let mut run = StoreRun {
        random: Random::new(seed),
        calls: Calls::new(connection),
        methods: methods(&SERVICES),
        state: ReceiverState { cluster_id, store_id, ..ReceiverState::default() },
        batch_max,
        costly_one_in: 1 + (messages / messages_per_chance / COSTLY_CALLS) as usize,
    };
    run.split().await;
    let sent = |report: &Report| if on_the_wire { report.calls } else { report.total("").requests };
    for round in 0.. {
        if sent(&run.calls.report) >= messages {
            break;
        }
        run.state.timestamp = scheduler.timestamp().await;
        run.round(round).await;
    }
    run.calls.wait(0).await;
    run.count_raft_messages().await;
    assert_serves(&wire, &scheduler).await;

    // Last, because a valid request suspends peers.
    for method in methods(&["/flotilla.MajorityRecovery/"]).repeat(COSTLY_CALLS as usize) {
        let request = Generator::new(&mut run.random, &run.state).mutated(&method.request);
        run.calls.single(method, request).await;
    }
    run.calls.wait(0).await;
    assert_eq!(wire.until(STATUS, (), |s: StoreStatusResponse| Some(s.poisoned)).await, "");
    store.stop().await;
    scheduler.running.stop().await;
    for (prefix, percent) in [("", 33), (BATCH, 33), (RAFT, 10), (SNAPSHOT, 10)] {
        run.calls.report.assert_served(prefix, percent);
    }
    run.calls.report
}

fn region_state(status: RegionStatus) -> RegionState {
    let peers = vec![status.peer.unwrap_or_default()];
    let region = Region { peers, ..status.region.unwrap_or_default() };
    RegionState { region, prefix: Vec::new(), term: status.term, last_index: status.last_index }
}

fn context(region: &Region) -> Option<Context> {
    Some(Context { region_id: region.id, region_epoch: region.region_epoch, ..Context::default() })
}

fn holds(region: &Region, key: &[u8]) -> bool {
    region.start_key <= key && (region.end_key.is_empty() || region.end_key > key)
}

/// Waits until the store leads the region of a key.
async fn region_of(store: &Connection, key: &[u8]) -> Region {
    let find = |status: StoreStatusResponse| {
        let led = status.regions.into_iter().filter(|peer| peer.role() == RaftRole::Leader);
        led.filter_map(|peer| peer.region).find(|region| holds(region, key))
    };
    store.until(STATUS, (), find).await
}

impl StoreRun {
    /// Makes two regions for clients, and one that the first round removes.
    async fn split(&self) {
        let store = &self.calls.connection;
        for key in [b"m", FIRST_KEY] {
            let boundary = codec::encode(key);
            while let region = region_of(store, &boundary).await
                && region.start_key != boundary
            {
                let context = context(&region);
                let split_keys = vec![Bytes::from_static(key)];
                let request = SplitRegionRequest { context, split_keys, ..Default::default() };
                store.until(SPLIT, request, |()| Some(())).await;
            }
        }
    }

    /// Sends valid messages.
    async fn prepare(&self, path: &'static str, messages: Vec<Vec<u8>>) {
        // If the store is busy, the next step tries again.
        let _ = self.calls.connection.clone().call(path, messages).await;
    }

    /// Reads the state of the store, removes earlier forged regions, and creates this one.
    async fn refresh(&mut self, forged: &mut ForgedRegion) {
        let status: StoreStatusResponse = self.calls.connection.until(STATUS, (), Some).await;
        let mut messages = Vec::new();
        let mut is_empty = false;
        let mut of_clients = Vec::new();
        for found in status.regions.into_iter().map(region_state) {
            if found.region.id == forged.region().region.id {
                is_empty = found.last_index == 0;
                let known = &mut forged.state.regions[0];
                known.term = known.term.max(found.term);
                known.last_index = found.last_index.max(1);
            } else if found.region.id < FIRST_ID && found.region.start_key < FIRST_KEY {
                for prefix in PREFIXES.into_iter().filter(|prefix| holds(&found.region, prefix)) {
                    of_clients.push(RegionState { prefix: prefix.to_vec(), ..found.clone() });
                }
            } else {
                messages.push(tombstone(&found));
            }
        }
        assert!(!of_clients.is_empty(), "the store has no regions: {}", status.poisoned);
        self.state.regions = of_clients;
        messages.push(forged.heartbeat());
        self.calls.report.add(RAFT, Counts { requests: messages.len() as u64, served: 0 });
        self.prepare(RAFT, forged.batch(messages)).await;
        if is_empty {
            self.prepare(SNAPSHOT, forged.chunks(&SnapshotStream::empty(forged.region()))).await;
        }
    }

    async fn round(&mut self, round: u64) {
        let mut forged = ForgedRegion::new(&self.state, round);
        for _ in 0..8 {
            self.refresh(&mut forged).await;
            for _ in 0..12 {
                self.send_batch().await;
                self.send_single().await;
                self.send_single().await;
            }
            for _ in 0..2 {
                let count = 1 + self.random.below(self.batch_max);
                let messages = (0..count).map(|_| forged.message(&mut self.random)).collect();
                self.calls.start(RAFT, forged.batch(messages), count, |_| 0).await;
            }
            let chunks = forged.snapshot(&mut self.random);
            self.calls.start(SNAPSHOT, chunks, 1, |answer| answer.is_ok().into()).await;
        }
        self.calls.start(RAFT, forged.empty_batch(&mut self.random), 1, |_| 0).await;
    }

    async fn send_single(&mut self) {
        let method = self.random.pick(&self.methods);
        let is_costly = COSTLY.iter().any(|name| method.path.ends_with(name));
        if !is_costly || self.random.one_in(self.costly_one_in) {
            let request = Generator::new(&mut self.random, &self.state).mutated(&method.request);
            self.calls.single(method, request).await;
        }
    }

    async fn send_batch(&mut self) {
        let mut commands = Vec::new();
        let mut ids = Vec::new();
        for _ in 0..=self.random.below(self.batch_max) {
            let mut generator = Generator::new(&mut self.random, &self.state);
            let mut command = generator.encoded("tikvpb.BatchCommandsRequest.Request");
            if self.random.one_in(8) {
                self.random.mutate(&mut command);
                if Request::decode(&command[..]).is_err() {
                    continue;
                }
            }
            commands.push(command.into());
            ids.push(self.random.odd_number());
        }
        self.calls.batch(commands, ids).await;
    }

    /// Raft messages have no response: the store counts those that it drops.
    async fn count_raft_messages(&mut self) {
        let status: StoreStatusResponse = self.calls.connection.until(STATUS, (), Some).await;
        let counter = |name: &str| {
            status.counters.iter().find(|counter| counter.name == name).expect(name).value
        };
        let served =
            counter("raft_messages_received").saturating_sub(counter("raft_messages_malformed"));
        self.calls.report.add(RAFT, Counts { requests: 0, served });
    }
}

/// A raw value and a transaction are written and read.
async fn assert_serves(store: &Connection, scheduler: &Scheduler) {
    let key = || Bytes::from("last key");
    let value = || Bytes::from("last value");
    let region = region_of(store, &key()).await;
    let put = RawPutRequest {
        context: context(&region),
        key: key(),
        value: value(),
        ..Default::default()
    };
    let is_done = |response: RawPutResponse| (response == Default::default()).then_some(());
    store.until("/tikvpb.Tikv/RawPut", put, is_done).await;
    let get = RawGetRequest { context: context(&region), key: key(), ..Default::default() };
    let read = |r: RawGetResponse| r.region_error.is_none().then_some(r.value);
    assert_eq!(store.until("/tikvpb.Tikv/RawGet", get, read).await, value());

    let start_version = scheduler.timestamp().await;
    let prewrite = PrewriteRequest {
        context: context(&region),
        mutations: vec![Mutation { key: key(), value: value(), ..Mutation::default() }],
        primary_lock: key(),
        start_version,
        ..PrewriteRequest::default()
    };
    let errors = |r: PrewriteResponse| r.region_error.is_none().then_some(r.errors);
    assert_eq!(store.until("/tikvpb.Tikv/KvPrewrite", prewrite, errors).await, []);
    let version = scheduler.timestamp().await;
    let commit = CommitRequest {
        context: context(&region),
        start_version,
        keys: vec![key()],
        commit_version: version,
        ..CommitRequest::default()
    };
    let error = |r: CommitResponse| r.region_error.is_none().then_some(r.error);
    assert_eq!(store.until("/tikvpb.Tikv/KvCommit", commit, error).await, None);
    let get = GetRequest { context: context(&region), key: key(), version, ..Default::default() };
    let read = |r: GetResponse| r.region_error.is_none().then_some(r.value);
    assert_eq!(store.until("/tikvpb.Tikv/KvGet", get, read).await, value());
}
