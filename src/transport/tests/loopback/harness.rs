//! A sending and a receiving store that consist only of their transport.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use proto::ids::{RegionId, StoreId};
use proto::metapb::Peer;
use proto::raft_serverpb::RaftMessage;
use raft::{LogIndex, Term};
use raftstore::snapshot::{
    MemFiles, ReceiveLimits, ReceivedSnapshot, SnapshotFileId, SnapshotFiles, SpoolWriter,
};
use raftstore::worker::Transport as _;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio_stream::wrappers::TcpListenerStream;
use transport::{
    Counters, Identity, MessageHandler, RateLimiter, Receiver, Resolve, ResolveError,
    ResolveFuture, Slots, SnapshotReceiveOptions, Transport, TransportOptions,
};

pub(crate) const SENDER: u64 = 1;
pub(crate) const RECEIVER: u64 = 2;

pub(crate) fn identity(cluster_id: u64, store: u64) -> Identity {
    Identity { cluster_id, store_id: StoreId::from(store) }
}

/// Returns the addresses that the test has set.
#[derive(Default)]
pub(crate) struct TestResolver {
    known: Mutex<BTreeMap<StoreId, String>>,
    /// Whether [`Resolve::resolve`] never completes.
    unresponsive: AtomicBool,
}

impl Resolve for TestResolver {
    fn resolve(&self, store: StoreId) -> ResolveFuture<'_> {
        let known = self.known.lock().get(&store).cloned();
        let unresponsive = self.unresponsive.load(Ordering::SeqCst);
        Box::pin(async move {
            if unresponsive {
                std::future::pending::<()>().await;
            }
            known.ok_or(ResolveError::Unknown(store))
        })
    }
}

/// Received messages and snapshots.
#[derive(Default)]
pub(crate) struct Inbox {
    pub(crate) messages: Mutex<Vec<RaftMessage>>,
    pub(crate) snapshots: Mutex<Vec<(RaftMessage, ReceivedSnapshot)>>,
}

impl MessageHandler for Inbox {
    fn on_snapshot(&self, message: RaftMessage, file: ReceivedSnapshot) -> bool {
        self.snapshots.lock().push((message, file));
        true
    }

    fn on_messages(&self, messages: Vec<RaftMessage>) -> bool {
        self.messages.lock().extend(messages);
        true
    }
}

impl Inbox {
    pub(crate) fn regions(&self) -> Vec<u64> {
        self.messages.lock().iter().map(|message| message.region_id).collect()
    }
}

/// Files whose content can be read only while nobody holds `reading`. A received file is read to
/// verify it.
#[derive(Debug, Default)]
pub(crate) struct Files {
    files: MemFiles,
    pub(crate) reading: tokio::sync::Mutex<()>,
    pub(crate) reads: AtomicU64,
}

impl SnapshotFiles for Files {
    fn create(
        &self,
        region: RegionId,
        term: Term,
        index: LogIndex,
    ) -> io::Result<(SnapshotFileId, Box<dyn SpoolWriter>)> {
        self.files.create(region, term, index)
    }

    fn open(&self, id: SnapshotFileId) -> io::Result<Box<dyn Read + Send>> {
        self.reads.fetch_add(1, Ordering::SeqCst);
        let _reading = self.reading.blocking_lock();
        self.files.open(id)
    }

    fn remove(&self, id: SnapshotFileId) -> io::Result<()> {
        self.files.remove(id)
    }

    fn list(&self) -> io::Result<Vec<SnapshotFileId>> {
        self.files.list()
    }
}

/// A receiving store with its own runtime. Dropping it closes all connections, like the end of a
/// process.
pub(crate) struct Server {
    pub(crate) address: String,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) files: Arc<Files>,
    pub(crate) slots: Slots,
    runtime: Option<Runtime>,
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Server {
    pub(crate) fn start(identity: Identity) -> Server {
        Server::with_rate_limit(identity, 0)
    }

    /// Starts a server at a given address, to simulate a restart.
    pub(crate) fn start_at(address: &str, identity: Identity) -> Server {
        Server::listen(address, identity, 0)
    }

    /// Starts a server that receives snapshots at this rate at most.
    pub(crate) fn with_rate_limit(identity: Identity, bytes_per_second: u64) -> Server {
        Server::listen("127.0.0.1:0", identity, bytes_per_second)
    }

    fn listen(address: &str, identity: Identity, bytes_per_second: u64) -> Server {
        let listener = std::net::TcpListener::bind(address).unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let inbox = Arc::new(Inbox::default());
        let counters = Arc::new(Counters::default());
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let files = Arc::new(Files::default());
        let slots = Slots::new(1);
        let space = SnapshotReceiveOptions {
            files: files.clone(),
            limits: ReceiveLimits::default(),
            slots: slots.clone(),
            rate_limiter: RateLimiter::new(bytes_per_second),
        };
        let receiver = Receiver::new(identity, inbox.clone(), space, counters.clone(), log);
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime.spawn(async move {
            let listener = TcpListener::from_std(listener).unwrap();
            tonic::transport::Server::builder()
                .add_service(receiver.into_service())
                .serve_with_incoming(TcpListenerStream::new(listener))
                .await
                .unwrap();
        });
        Server { address, inbox, counters, files, slots, runtime: Some(runtime) }
    }

    /// Number of snapshot files, complete or not.
    pub(crate) fn snapshot_files(&self) -> usize {
        self.files.list().unwrap().len()
    }

    pub(crate) fn refused(&self) -> u64 {
        count(&self.counters, "streams_refused")
    }
}

pub(crate) struct Sender {
    pub(crate) transport: Transport,
    map: Arc<TestResolver>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) unreachable: Arc<AtomicU64>,
}

impl Sender {
    pub(crate) fn start(identity: Identity) -> Sender {
        Sender::with_rate_limit(identity, 0)
    }

    /// Creates a sender that sends snapshots at this rate at most.
    pub(crate) fn with_rate_limit(identity: Identity, snapshot_bytes_per_second: u64) -> Sender {
        let map = Arc::new(TestResolver::default());
        let counters = Arc::new(Counters::default());
        let unreachable = Arc::new(AtomicU64::new(0));
        let calls = unreachable.clone();
        let on_unreachable = Arc::new(move |store: StoreId| {
            assert_eq!(store, StoreId::from(RECEIVER));
            calls.fetch_add(1, Ordering::SeqCst);
        });
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let runtime = tokio::runtime::Handle::current();
        let parts = TransportOptions {
            role: admission::NodeRole::Store,
            security: security::Security::default(),
            identity,
            resolve: map.clone(),
            on_unreachable,
            snapshot_bytes_per_second,
            counters: counters.clone(),
        };
        let transport = Transport::new(parts, runtime, log);
        Sender { transport, map, counters, unreachable }
    }

    pub(crate) fn resolve_to(&self, server: &Server) {
        self.map.known.lock().insert(StoreId::from(RECEIVER), server.address.clone());
    }

    /// From now on the resolver does not respond.
    pub(crate) fn stop_resolver(&self) {
        self.map.unresponsive.store(true, Ordering::SeqCst);
    }

    pub(crate) fn send(&self, regions: std::ops::Range<u64>) {
        self.transport.send(regions.map(message).collect());
    }

    pub(crate) fn dropped(&self) -> u64 {
        count(&self.counters, "messages_dropped")
    }
}

pub(crate) fn count(counters: &Counters, name: &str) -> u64 {
    counters.list().iter().find(|counter| counter.name == name).expect("a counter").value
}

pub(crate) fn message(region_id: u64) -> RaftMessage {
    let to_peer = Some(Peer { id: 12, store_id: RECEIVER, ..Peer::default() });
    RaftMessage { region_id, to_peer, ..RaftMessage::default() }
}

pub(crate) async fn eventually(what: &str, mut check: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(120);
    while !check() {
        assert!(tokio::time::Instant::now() < deadline, "did not happen: {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
