//! A group of members with proxies between them, and a client.

use std::net::TcpListener as StdListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use engine::mem::MemEngine;
use engine::{Cf, Engine};
use proto::metapb;
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{self, GetMembersResponse, RequestHeader};
use raftstore::keys;
use raftstore::snapshot::MemFiles;
use scheduler::journal::REGION;
use scheduler::server::{Config, Environment, serve};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::ports::port;

/// A test that waits longer has failed.
pub(crate) const DEADLINE: Duration = Duration::from_secs(120);
/// Interval of polling.
const PAUSE: Duration = Duration::from_millis(20);

/// A running member. When it is dropped, its tasks are aborted and its connections close.
struct Running {
    runtime: Option<tokio::runtime::Runtime>,
    stop: Option<oneshot::Sender<()>>,
    served: Option<oneshot::Receiver<Result<(), scheduler::server::Error>>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// A member, running or not, and its disk.
struct Member {
    name: String,
    listen_host: &'static str,
    port: u16,
    engine: Arc<MemEngine>,
    files: MemFiles,
    /// Offset of its clock in milliseconds.
    clock_off_ms: Arc<AtomicI64>,
    /// Whether the member is in the setting `peers`, and gets that setting.
    has_peers: bool,
    cluster_id_seed: u64,
    join: Vec<String>,
    running: Option<Running>,
}

impl Member {
    fn new(at: usize) -> Member {
        Member {
            name: format!("member-{at}"),
            listen_host: "127.0.0.1",
            port: port(),
            engine: Arc::new(MemEngine::new()),
            files: MemFiles::new(),
            clock_off_ms: Arc::default(),
            has_peers: true,
            cluster_id_seed: at as u64,
            join: Vec::new(),
            running: None,
        }
    }
}

/// A proxy from one member to another, which can be closed.
struct Proxy {
    from: usize,
    to: usize,
    port: u16,
    open: watch::Sender<bool>,
    accepted: Arc<AtomicUsize>,
}

/// All members, numbered from 0.
pub(crate) struct Group {
    members: Vec<Member>,
    proxies: Vec<Proxy>,
}

impl Group {
    /// Starts `count` members and waits until one serves.
    pub(crate) async fn start(count: usize) -> Group {
        Group::start_some(count, count).await
    }

    /// Starts only the first `started` members.
    pub(crate) async fn start_some(count: usize, started: usize) -> Group {
        let mut group = Group::prepare(count).await;
        for member in 0..started {
            group.run(member).await;
        }
        group.leader().await;
        group
    }

    /// Creates members and proxies without starting any member.
    pub(crate) async fn prepare(count: usize) -> Group {
        let members: Vec<_> = (0..count).map(Member::new).collect();
        let mut proxies = Vec::new();
        for from in 0..count {
            for to in (0..count).filter(|to| *to != from) {
                proxies.push(proxy(from, to, members[to].port).await);
            }
        }
        Group { members, proxies }
    }

    pub(crate) fn count(&self) -> usize {
        self.members.len()
    }

    /// Prepares a member that will join through member `via`; returns its number.
    pub(crate) fn add(&mut self, via: usize) -> usize {
        let at = self.count();
        let join = vec![self.address(via)];
        self.members.push(Member { has_peers: false, join, ..Member::new(at) });
        at
    }

    pub(crate) fn set_join(&mut self, at: usize, via: Option<usize>) {
        self.members[at].join = via.map(|via| self.address(via)).into_iter().collect();
    }

    pub(crate) fn without_peers(&mut self, at: usize) {
        self.members[at].has_peers = false;
    }

    pub(crate) fn listen_on_all_interfaces(&mut self, at: usize) {
        self.members[at].listen_host = "0.0.0.0";
    }

    /// Makes a member with an empty disk create a cluster with another id than before.
    pub(crate) fn change_cluster_id_seed(&mut self, at: usize) {
        self.members[at].cluster_id_seed += 100;
    }

    pub(crate) fn change_port(&mut self, at: usize) {
        self.members[at].port = port();
    }

    pub(crate) fn engine(&self, at: usize) -> &dyn Engine {
        self.members[at].engine.as_ref()
    }

    /// Leaves a stopped member with an empty disk.
    pub(crate) fn take_disk(&mut self, at: usize) -> Arc<MemEngine> {
        std::mem::take(&mut self.members[at].engine)
    }

    /// A backup of a stopped member.
    pub(crate) fn copy_disk(&self, at: usize) -> Arc<MemEngine> {
        let snapshot = self.engine(at).snapshot();
        let mut batch = engine::WriteBatch::new();
        for cf in Cf::ALL {
            let mut rows = snapshot.iter(cf, engine::KeyRange::all());
            let mut is_valid = rows.seek_to_first().unwrap();
            while is_valid {
                batch.put(cf, rows.key().to_vec(), rows.value().to_vec());
                is_valid = rows.next().unwrap();
            }
        }
        let copy = MemEngine::new();
        copy.write(&batch).unwrap();
        Arc::new(copy)
    }

    pub(crate) fn put_disk(&mut self, at: usize, disk: Arc<MemEngine>) {
        self.members[at].engine = disk;
    }

    /// Starts a member with the content of its disk.
    pub(crate) async fn run(&mut self, at: usize) {
        let is_peer = |member: &&Member| member.has_peers && self.members[at].has_peers;
        let peers = self.members.iter().take_while(is_peer).enumerate().map(|(other, member)| {
            let proxy = self.proxies.iter().find(|proxy| (proxy.from, proxy.to) == (at, other));
            let peer = proxy.map_or(member.port, |proxy| proxy.port);
            format!("{}=127.0.0.1:{peer}@127.0.0.1:{}", member.name, member.port)
        });
        let config = Config {
            name: self.members[at].name.clone(),
            peers: peers.collect(),
            join: self.members[at].join.clone(),
            cluster_id_seed: Some(self.members[at].cluster_id_seed),
            ..Config::default()
        };
        let member = &mut self.members[at];
        let listener = bind(member.listen_host, member.port).await;
        let engine = member.engine.clone();
        let files = member.files.clone();
        let off = member.clock_off_ms.clone();
        let clock = Arc::new(move || {
            let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
            (since.as_millis() as u64).saturating_add_signed(off.load(Ordering::Relaxed))
        });
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let (ended, served) = oneshot::channel();
        runtime.spawn(async move {
            let listener = TcpListener::from_std(listener).unwrap();
            let logger = slog::Logger::root(slog::Discard, slog::o!());
            let files = Arc::new(files);
            let environment =
                Environment { engine, files, clock, ..Environment::in_memory(listener, logger) };
            let shutdown = async {
                if stopped.await.is_err() {
                    std::future::pending().await
                }
            };
            let _ = ended.send(serve(config, environment, shutdown).await);
        });
        let runtime = Some(runtime);
        let stop = Some(stop);
        let served = Some(served);
        member.running = Some(Running { runtime, stop, served });
    }

    /// Aborts a member as a crash of its process would; only persisted data remain.
    pub(crate) fn kill(&mut self, at: usize) {
        let running = self.members[at].running.take();
        assert!(running.is_some(), "member {at} runs");
    }

    /// Replaces the disk of a stopped member by an empty one.
    pub(crate) fn empty(&mut self, at: usize) {
        let member = &mut self.members[at];
        assert!(member.running.is_none(), "member {at} runs");
        member.engine = Arc::new(MemEngine::new());
        member.files = MemFiles::new();
    }

    /// Waits for a member that ends by itself; returns its result.
    pub(crate) async fn ended(&mut self, at: usize) -> Result<(), scheduler::server::Error> {
        let mut running = self.members[at].running.take().unwrap();
        let served = tokio::time::timeout(DEADLINE, running.served.take().unwrap()).await;
        served.unwrap().unwrap()
    }

    /// Shuts a member down regularly.
    pub(crate) async fn stop(&mut self, at: usize) {
        let mut running = self.members[at].running.take().unwrap();
        running.stop.take().unwrap().send(()).unwrap();
        let served = tokio::time::timeout(DEADLINE, running.served.take().unwrap()).await;
        served.unwrap().unwrap().unwrap();
    }

    /// Moves a member's clock.
    pub(crate) fn jump(&self, at: usize, off: Duration, back: bool) {
        let off = i64::try_from(off.as_millis()).unwrap();
        self.members[at].clock_off_ms.store(if back { -off } else { off }, Ordering::Relaxed);
    }

    /// Disconnects a member from the other members, or reconnects it. Clients still reach it.
    pub(crate) fn isolate(&self, at: usize, isolated: bool) {
        for proxy in self.proxies.iter().filter(|proxy| proxy.from == at || proxy.to == at) {
            proxy.open.send_replace(!isolated);
        }
    }

    pub(crate) fn address(&self, at: usize) -> String {
        format!("127.0.0.1:{}", self.members[at].port)
    }

    /// The connections that a member has ever made to the others.
    pub(crate) fn connections_from(&self, at: usize) -> usize {
        let outgoing = self.proxies.iter().filter(|proxy| proxy.from == at);
        outgoing.map(|proxy| proxy.accepted.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn channel(&self, at: usize) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.address(at))).unwrap();
        endpoint.connect_timeout(Duration::from_secs(1)).connect_lazy()
    }

    pub(crate) fn pd(&self, at: usize) -> PdClient<Channel> {
        PdClient::new(self.channel(at))
    }

    /// The member list as returned by one member.
    pub(crate) async fn members(&self, at: usize) -> Result<GetMembersResponse, Status> {
        let answer = self.pd(at).get_members(pdpb::GetMembersRequest::default()).await;
        answer.map(tonic::Response::into_inner)
    }

    /// Waits until a member serves as leader; returns its number.
    pub(crate) async fn leader(&self) -> usize {
        let start = Instant::now();
        loop {
            for at in (0..self.count()).filter(|at| self.members[*at].running.is_some()) {
                let asked = tokio::time::timeout(Duration::from_secs(1), self.members(at)).await;
                if let Ok(Ok(GetMembersResponse { leader: Some(leader), .. })) = asked
                    && leader.name == self.members[at].name
                {
                    return at;
                }
            }
            assert!(start.elapsed() < DEADLINE, "nobody serves");
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Waits until every member knows that every member has taken part.
    pub(crate) async fn wait_until_all_registered(&self) {
        let start = Instant::now();
        for at in 0..self.count() {
            for member in 1..=self.count() {
                let path = format!("/flotilla/roll/{member}");
                while crate::pages::get(&self.address(at), &path).await.0 != 200 {
                    assert!(start.elapsed() < DEADLINE, "{path} at {at}");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Index of the first log entry on a member's disk.
    pub(crate) fn first_in_log(&self, at: usize) -> u64 {
        let snapshot = self.members[at].engine.snapshot();
        let mut rows = snapshot.iter(Cf::Raft, keys::log_range_all(REGION));
        assert!(rows.seek_to_first().unwrap(), "the log is never empty");
        match keys::Key::decode(Cf::Raft, rows.key()) {
            Ok(keys::Key::LogEntry(_, index)) => index.0,
            other => panic!("{other:?}"),
        }
    }

    /// The running members that do not lead.
    pub(crate) async fn followers(&self) -> Vec<usize> {
        let leader = self.leader().await;
        let running = |at: &usize| *at != leader && self.members[*at].running.is_some();
        (0..self.count()).filter(running).collect()
    }

    /// The header of requests to this cluster.
    pub(crate) async fn header(&self) -> Option<RequestHeader> {
        let cluster_id =
            self.members(self.leader().await).await.unwrap().header.unwrap().cluster_id;
        Some(RequestHeader { cluster_id, sender_id: 0 })
    }

    /// Gets one timestamp from a member.
    pub(crate) async fn timestamp(
        &self,
        at: usize,
        header: Option<RequestHeader>,
    ) -> Result<u64, Status> {
        let request = pdpb::TsoRequest { header, count: 1, ..Default::default() };
        let mut stream = self.pd(at).tso(tokio_stream::iter([request])).await?.into_inner();
        let answer = stream.message().await?;
        answer.map(|answer| number(&answer)).ok_or_else(|| Status::unavailable("no answer"))
    }

    /// Gets one timestamp from any member; retries until one answers.
    pub(crate) async fn any_timestamp(&self, header: Option<RequestHeader>) -> u64 {
        let start = Instant::now();
        loop {
            let asked = self.timestamp(self.leader().await, header).await;
            if let Ok(timestamp) = asked {
                return timestamp;
            }
            assert!(start.elapsed() < DEADLINE, "no timestamp: {asked:?}");
            tokio::time::sleep(PAUSE).await;
        }
    }
}

pub(crate) fn store(id: u64) -> Option<metapb::Store> {
    let address = format!("127.0.0.1:{}", 20_160 + id);
    Some(metapb::Store { id, address, ..Default::default() })
}

/// The timestamp as one number.
pub(crate) fn number(response: &pdpb::TsoResponse) -> u64 {
    let timestamp = response.timestamp.as_ref().unwrap();
    (timestamp.physical as u64) << 18 | timestamp.logical as u64
}

/// The port of a killed member is free as soon as its tasks have ended.
async fn bind(host: &str, port: u16) -> StdListener {
    let start = Instant::now();
    loop {
        let bound = TcpListener::bind((host, port)).await;
        if let Ok(listener) = bound {
            return listener.into_std().unwrap();
        }
        assert!(start.elapsed() < DEADLINE, "port {port}: {bound:?}");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Starts a proxy that forwards connections to a member; closing it breaks them.
async fn proxy(from: usize, to: usize, target: u16) -> Proxy {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let (open, watch) = watch::channel(true);
    let accepted = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&accepted);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            counter.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(forward(stream, target, watch.clone()));
        }
    });
    Proxy { from, to, port, open, accepted }
}

async fn forward(mut near: TcpStream, target: u16, mut open: watch::Receiver<bool>) {
    if !*open.borrow() {
        return;
    }
    let Ok(mut far) = TcpStream::connect(("127.0.0.1", target)).await else { return };
    tokio::select! {
        _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
        _ = open.wait_for(|open| !open) => {}
    }
}
