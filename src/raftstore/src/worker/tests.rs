//! Real stores with their threads, in one process, over the in-memory engine. Tests wait for
//! events; the deadlines only end a test that has failed.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, channel};

use bytes::Bytes;
use engine::Cf;
use engine::mem::MemEngine;
use parking_lot::{Mutex, RwLock};
use proto::ids::{PeerId, RegionId, StoreId};
use proto::internalpb::ping::{Kind as PingKind, SlowWrite};
use proto::metapb;
use proto::raft_serverpb::RaftMessage;
use raft::LogIndex;

use super::router::RAFT_MESSAGES_QUEUED_MAX;
use super::*;
use crate::command::{RegionWrite, Request, WriteResult};
use crate::config::Config;
use crate::error::RegionError;
use crate::keys::{self, RawCf};
use crate::msg::{
    RegionHeartbeat, RegionQuery, RequestHeader, SnapshotSend, SplitRequest, WriteRequest,
};
use crate::reply::Reply;
use crate::snapshot::{MemFiles, ReceiveLimits, SnapshotReceiver, SnapshotSource};
use crate::store::{format, ping_message};

const CLUSTER: u64 = 7;
const REGION: u64 = 2;
const TIMEOUT: Duration = Duration::from_secs(120);

fn region(stores: u64) -> metapb::Region {
    let peer = |id| metapb::Peer { id: id + 100, store_id: id, ..Default::default() };
    metapb::Region {
        id: REGION,
        region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version: 1 }),
        peers: (1..=stores).map(peer).collect(),
        ..Default::default()
    }
}

/// The network: routers and spool files by store. A store that is not in the map is unreachable.
#[derive(Default)]
struct Network {
    stores: RwLock<BTreeMap<StoreId, (Router, MemFiles)>>,
}

impl Network {
    fn find(&self, to: u64) -> Option<(Router, MemFiles)> {
        self.stores.read().get(&to.into()).cloned()
    }

    fn stream(&self, snapshot: SnapshotSend) -> Option<()> {
        let (router, files) = self.find(snapshot.to.store_id)?;
        let SnapshotSend { message, source, .. } = snapshot;
        let mut source = SnapshotSource::new(source);
        let files: Arc<dyn SnapshotFiles> = Arc::new(files);
        let mut receiver =
            SnapshotReceiver::begin(files, ReceiveLimits::default(), &message).ok()?;
        while let Some(part) = source.next_part().ok()? {
            if let Some(file) = receiver.take(part).ok()? {
                let file = file.claim();
                router.send(StoreMsg::SnapshotReceived { message, file }).ok()?;
                return Some(());
            }
        }
        None
    }
}

struct Link(Arc<Network>);

impl Transport for Link {
    fn send(&self, messages: Vec<RaftMessage>) {
        for message in messages {
            let to = message.to_peer.as_ref().map_or(0, |peer| peer.store_id);
            if let Some((router, _)) = self.0.find(to) {
                let _ = router.send(StoreMsg::Raft(message));
            }
        }
    }

    fn send_snapshot(&self, snapshot: SnapshotSend, done: SnapshotDone) {
        let network = self.0.clone();
        thread::Builder::new()
            .spawn(move || done.report(network.stream(snapshot).is_some()))
            .expect("a thread");
    }
}

struct NoScheduler;

impl SchedulerSender for NoScheduler {
    fn region_heartbeats(&self, _: Vec<RegionHeartbeat>) {}
    fn request_split_ids(&self, _: Vec<SplitRequest>) {}
    fn report_splits(&self, _: Vec<Vec<metapb::Region>>) {}
    fn query_regions(&self, _: Vec<RegionQuery>) {}
}

/// A running store and its disk.
struct Running {
    worker: Worker,
    engine: Arc<MemEngine>,
    files: MemFiles,
    fatal: Receiver<String>,
}

fn config(id: u64) -> Config {
    Config {
        tick_ms: 20,
        lease_ms: 100,
        log_gc_ticks: 5,
        log_gc_count_limit: 20,
        log_gc_lag_factor: 1,
        ..Config::new(CLUSTER, StoreId::from(id))
    }
}

fn start(id: u64, engine: Arc<MemEngine>, files: MemFiles, network: &Arc<Network>) -> Running {
    let config = config(id);
    let tick = config.tick();
    let store = Store::open(config, engine.clone(), &files).expect("open");
    let (fatal_sender, fatal) = channel();
    let on_fatal = move |reason: &str| drop(fatal_sender.send(reason.to_owned()));
    let environment = StoreEnvironment {
        transport: Arc::new(Link(network.clone())),
        placement: Arc::new(NoScheduler),
        start_read: Box::new(|read| read()),
        on_fatal: Box::new(on_fatal),
        log: slog::Logger::root(slog::Discard, slog::o!()),
    };
    let parts = StoreParts {
        store,
        engine: engine.clone(),
        files: Arc::new(files.clone()),
        clock: Clock::start(),
        tick,
    };
    let (worker, store_loop) =
        Worker::start(parts, environment, WorkerOptions::default()).expect("threads");
    store_loop.spawn().expect("a thread");
    let entry = (worker.router(), files.clone());
    network.stores.write().insert(id.into(), entry);
    Running { worker, engine, files, fatal }
}

fn create(id: u64, stores: u64, network: &Arc<Network>) -> Running {
    let engine = Arc::new(MemEngine::new());
    format(engine.as_ref(), CLUSTER, StoreId::from(id)).expect("format");
    let running = start(id, engine, MemFiles::new(), network);
    let (reply, answer) = reply();
    let bootstrap = StoreMsg::Bootstrap { region: region(stores), reply };
    running.worker.router().send(bootstrap).expect("running");
    answer.recv_timeout(TIMEOUT).expect("an answer").expect("bootstrapped");
    running
}

fn reply<T: Send + 'static>() -> (Reply<T>, Receiver<Result<T, RegionError>>) {
    let (sender, receiver) = channel();
    (Reply::new(move |outcome| drop(sender.send(outcome))), receiver)
}

fn put(router: &Router, key: &str, value: &str) -> Receiver<Result<WriteResult, RegionError>> {
    let (reply, answer) = reply();
    let mutation = RegionWrite::Put {
        cf: RawCf::Default.into(),
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
    };
    let epoch = metapb::RegionEpoch { conf_ver: 1, version: 1 };
    let header = RequestHeader::new(RegionId::from(REGION), epoch);
    let request = Request::Mutate { mutations: vec![mutation], session: None };
    let _ = router.send(StoreMsg::Write(WriteRequest { header, request, reply }));
    answer
}

/// Writes to each of `routers` until the leader accepts it.
fn put_somewhere(routers: &[Router], key: &str, value: &str) {
    let deadline = std::time::Instant::now() + TIMEOUT;
    while std::time::Instant::now() < deadline {
        for router in routers {
            let outcome = put(router, key, value).recv_timeout(TIMEOUT).expect("an answer");
            if outcome.is_ok() {
                return;
            }
        }
        thread::sleep(Duration::from_millis(5));
    }
    panic!("no leader in time");
}

fn value(engine: &MemEngine, key: &str) -> Option<Bytes> {
    engine.get(Cf::Raw, &keys::raw(RawCf::Default, key.as_bytes())).expect("get")
}

fn eventually(what: &str, mut check: impl FnMut() -> bool) {
    let deadline = std::time::Instant::now() + TIMEOUT;
    while !check() {
        assert!(std::time::Instant::now() < deadline, "{what}: not in time");
        thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn writes_are_answered_durable_and_share_syncs() {
    let network = Arc::new(Network::default());
    let one = create(1, 1, &network);
    let router = one.worker.router();
    put_somewhere(std::slice::from_ref(&router), "first", "v");
    let counters = router.counters();
    let replies = counters.replies.get();
    let log_syncs = counters.log_syncs.get();
    let answers: Vec<_> = (0..500).map(|n| put(&router, &format!("k{n}"), "v")).collect();
    for answer in answers {
        let outcome = answer.recv_timeout(TIMEOUT).expect("an answer");
        assert_eq!(outcome, Ok(WriteResult::Applied));
    }
    assert_eq!(counters.replies.get() - replies, 500);
    assert!(counters.log_syncs.get() - log_syncs <= 250, "{counters:?}");
    assert!(counters.log_batches.get() <= counters.log_writes.get());
    one.worker.stop();
    // Acknowledged writes are in the log after a power failure, and are applied from there.
    let disk = Arc::new(one.engine.crash(0));
    let again = start(1, disk, one.files.crash(false), &network);
    eventually("the log is applied again", || value(&again.engine, "k499").is_some());
    again.worker.stop();
}

#[test]
fn three_stores_survive_the_loss_of_one() {
    let network = Arc::new(Network::default());
    let mut stores: Vec<Running> = (1..=3).map(|id| create(id, 3, &network)).collect();
    let routers: Vec<Router> = stores.iter().map(|s| s.worker.router()).collect();
    put_somewhere(&routers, "before", "v");
    network.stores.write().remove(&StoreId::from(1));
    stores.remove(0).worker.stop();
    put_somewhere(&routers[1..], "after", "v");
    for store in &stores {
        eventually("followers apply", || value(&store.engine, "after").is_some());
        assert!(value(&store.engine, "before").is_some());
    }
    stores.into_iter().for_each(|store| store.worker.stop());
}

#[test]
fn a_store_that_was_down_for_long_gets_a_snapshot() {
    let network = Arc::new(Network::default());
    let mut stores: Vec<Running> = (1..=3).map(|id| create(id, 3, &network)).collect();
    let routers: Vec<Router> = stores.iter().map(|s| s.worker.router()).collect();
    put_somewhere(&routers, "k", "before");
    network.stores.write().remove(&StoreId::from(3));
    let away = stores.pop().expect("three stores");
    away.worker.stop();
    for n in 0..200 {
        put_somewhere(&routers[..2], &format!("k{n}"), "v");
    }
    let truncated = |engine: &MemEngine| {
        let key = keys::Key::ApplyState(RegionId::from(REGION)).encode();
        let stored = engine.get(Cf::Raft, &key).expect("get").expect("a state");
        crate::apply::ApplyState::decode(&stored).expect("well-formed").truncated_index
    };
    eventually("the log is compacted", || truncated(&stores[0].engine) > LogIndex(100));
    let disk = Arc::new(away.engine.crash(0));
    let back = start(3, disk, away.files.crash(false), &network);
    let router = back.worker.router();
    eventually("a snapshot is installed", || router.counters().snapshots_installed.get() > 0);
    assert!(value(&back.engine, "k1").is_some());
    put_somewhere(&routers[..2], "k", "after");
    eventually("and the log goes on", || {
        value(&back.engine, "k").as_deref() == Some(&b"after"[..])
    });
    stores.push(back);
    stores.into_iter().for_each(|store| store.worker.stop());
}

#[test]
fn a_failed_sync_stops_the_store_with_a_reason() {
    let network = Arc::new(Network::default());
    let one = create(1, 1, &network);
    let router = one.worker.router();
    put_somewhere(std::slice::from_ref(&router), "k", "v");
    one.engine.fail_next_sync("no such luck");
    let outcome = put(&router, "k", "w").recv_timeout(TIMEOUT).expect("an answer");
    assert!(matches!(outcome, Err(RegionError::StoreStopped { .. })), "{outcome:?}");
    let reason = one.fatal.recv_timeout(TIMEOUT).expect("reported");
    assert!(reason.contains("no such luck"), "{reason}");
    let refused = put(&router, "k", "w").recv_timeout(TIMEOUT).expect("an answer");
    assert!(matches!(refused, Err(RegionError::StoreStopped { .. })), "{refused:?}");
    assert_eq!(one.fatal.recv_timeout(Duration::from_millis(1)).ok(), None, "reported once");
    one.worker.stop();
    let late = put(&router, "k", "w").recv_timeout(TIMEOUT).expect("an answer");
    assert_eq!(late, Err(RegionError::NotLeader { region: REGION.into(), leader: None }));
}

#[test]
fn writes_that_the_store_loop_never_took_are_known_to_have_failed() {
    let router = Router::new(WorkerOptions::default().raft_bytes_queued_max, Arc::default());
    let waiting = put(&router, "k", "v");
    router.inbox.close();
    for answer in [waiting, put(&router, "k", "v")] {
        let error = answer.try_recv().expect("an answer").expect_err("not written");
        assert!(!error.is_undetermined(), "{error}");
    }
}

#[test]
fn a_panic_stops_the_store_with_a_reason() {
    let network = Arc::new(Network::default());
    let one = create(1, 1, &network);
    let router = one.worker.router();
    // A response without a request violates an invariant of the store loop, which panics.
    router.send(StoreMsg::Persisted { number: u64::MAX }).expect("running");
    let reason = one.fatal.recv_timeout(TIMEOUT).expect("reported");
    assert!(reason.contains("panic"), "{reason}");
    one.worker.stop();
}

#[test]
fn drain_transfers_all_leaderships() {
    let network = Arc::new(Network::default());
    let stores: Vec<Running> = (1..=3).map(|id| create(id, 3, &network)).collect();
    let routers: Vec<Router> = stores.iter().map(|s| s.worker.router()).collect();
    put_somewhere(&routers, "k", "v");
    for (at, store) in stores.into_iter().enumerate() {
        if at < 2 {
            assert!(store.worker.drain(TIMEOUT), "store {at} still leads a region");
        }
        if at == 0 {
            put_somewhere(&routers[1..], "k", "w");
        }
        store.worker.stop();
    }
}

#[test]
fn only_raft_messages_are_dropped_if_too_many_wait() {
    let router = Router::new(WorkerOptions::default().raft_bytes_queued_max, Arc::default());
    let message = || StoreMsg::Raft(RaftMessage::default());
    for _ in 0..RAFT_MESSAGES_QUEUED_MAX {
        router.send(message()).expect("room");
    }
    assert_eq!(router.send(message()), Err(SendError::Full));
    assert_eq!(router.send(StoreMsg::Tick), Ok(()));
    assert_eq!(router.counters().raft_messages_dropped.get(), 1);
    assert!(matches!(router.inbox.pop(), Some(inbox::Input::Msg(StoreMsg::Tick))));
    let Some(inbox::Input::Raft(taken, bytes)) = router.inbox.pop() else { panic!("a message") };
    router.taken(taken.len(), bytes);
    assert_eq!(router.send(message()), Ok(()));
    router.inbox.close();
    assert_eq!(router.send(StoreMsg::Tick), Err(SendError::Stopped));
}

#[test]
fn pings_and_results_pass_a_full_queue_of_messages() {
    let router = Router::new(WorkerOptions::default().raft_bytes_queued_max, Arc::default());
    router.send_raft(vec![RaftMessage::default(); RAFT_MESSAGES_QUEUED_MAX]).expect("room");
    let ping = ping_message(2.into(), 1.into(), PingKind::SlowWrite(SlowWrite {}));
    assert_eq!(router.send_raft(vec![RaftMessage::default(), ping.clone()]), Err(SendError::Full));
    router.send(StoreMsg::Persisted { number: 1 }).expect("running");
    assert!(matches!(router.inbox.pop(), Some(inbox::Input::Pings(pings)) if pings == [ping]));
    assert!(matches!(router.inbox.pop(), Some(inbox::Input::Msg(StoreMsg::Persisted { .. }))));
    assert!(matches!(router.inbox.pop(), Some(inbox::Input::Raft(..))));
    assert!(router.inbox.pop().is_none());
}

#[test]
fn a_dropped_snapshot_report_counts_as_not_sent() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let router = Router::new(WorkerOptions::default().raft_bytes_queued_max, Arc::default());
    let done = || SnapshotDone {
        router: router.clone(),
        region: RegionId::from(2),
        to: PeerId::from(3),
        ok: false,
    };
    drop(done());
    done().report(true);
    while let Some(input) = router.inbox.pop() {
        if let inbox::Input::Msg(StoreMsg::SnapshotSent { ok, .. }) = input {
            seen.lock().push(ok);
        }
    }
    assert_eq!(*seen.lock(), [false, true]);
}
