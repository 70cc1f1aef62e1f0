//! This member's replica of the scheduler's region: an embedded store with its own threads,
//! connected to the other members.
//!
//! Offers this member's role, read permits for a term and replicated writes in a term; the content
//! of the records is opaque here.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use engine::Engine;
use parking_lot::Mutex;
use proto::ids::{RegionId, StoreId};
use proto::{metapb, pdpb};
use raft::{Role, Term};
use raftstore::command::{Request, WriteResult};
use raftstore::msg::{RegionHeartbeat, RegionQuery, SplitRequest};
use raftstore::snapshot::{ReceiveLimits, SnapshotFiles};
use raftstore::worker::{
    Clock, Router, SchedulerSender, StoreEnvironment, StoreParts, Worker, WorkerOptions,
};
use raftstore::{
    AdminCommand, AdminRequest, LocalReader, ReadMode, ReadPermit, ReadRequest, RegionError,
    RegionFilter, RegionStatus, Reply, Store, StoreMsg, StoreStatus, WriteRequest,
};
use security::Security;
use slog::Logger;
use tokio::sync::{Notify, oneshot};
use transport::{RateLimiter, Receiver, SnapshotReceiveOptions, Transport};

use super::config::Config;
use super::error::Error;
use super::members::{Members, random, registry};
use crate::journal::{self, JournalError, Page};

/// The regions that a new leader loads at once. Timestamps wait while a page is applied.
const REGIONS_PER_PAGE: usize = 1024;

/// Raft role of this member in the scheduler's region.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ReplicaStatus {
    /// The term in which this member leads, if it does.
    pub(super) leading: Option<Term>,
    /// The leader, if one is known.
    pub(super) leader: Option<StoreId>,
    /// The term of that leader.
    pub(super) leader_term: Option<Term>,
    /// The active members as far as this one knows: on the leader all that respond, else itself and
    /// the leader.
    pub(super) active: Vec<StoreId>,
    /// Members that have replicated some of this leader's log; empty on a follower.
    pub(super) replicating: Vec<StoreId>,
}

pub(super) struct Replica {
    /// Secures all connections to other members and to stores.
    pub(super) security: Security,
    me: StoreId,
    engine: Arc<dyn Engine>,
    router: Router,
    reader: LocalReader,
    clock: Clock,
    worker: Mutex<Option<Worker>>,
    transport: Transport,
    counters: Arc<transport::Counters>,
    role_changed: Arc<Notify>,
}

/// Settings of the embedded store, with a new seed for each start. All members have the same
/// timeouts, on which their leases rely.
fn store_config(members: &Members, reads: ReadMode) -> raftstore::Config {
    let identity = members.identity();
    let seed = random();
    raftstore::Config {
        seed,
        reads,
        // The region is never split, so its size is not measured; and it is never idle for long.
        region_max_bytes: u64::MAX,
        region_max_keys: u64::MAX,
        hibernate_ticks: 0,
        // Without a measured size, the log needs fixed limits. They are low, because a scheduler
        // has little data and often a small disk.
        log_gc_count_limit: 4096,
        log_gc_total_bytes: 128 << 20,
        ..raftstore::Config::new(identity.cluster_id, identity.store_id)
    }
}

impl Replica {
    /// Opens and starts the store. The engine must have this member's identity. The returned
    /// receiver takes the messages of other members.
    pub(super) async fn start(
        members: &Arc<Members>,
        settings: &Config,
        engine: Arc<dyn Engine>,
        files: Arc<dyn SnapshotFiles>,
        on_fatal: impl FnOnce(&str) + Send + 'static,
        log: &Logger,
    ) -> Result<(Replica, Receiver), Error> {
        let security = &settings.security;
        let config = store_config(members, settings.reads);
        let tick = config.tick();
        let mut store = Store::open(config, engine.clone(), files.as_ref())?;
        if let Some(node) = security.own_node() {
            store.publish_support_in(node.scheduler_support.clone());
        }
        let counters = Arc::new(transport::Counters::default());
        let router_cell = Arc::new(OnceLock::<Router>::new());
        let role_changed = Arc::new(Notify::new());
        let transport = connect(members, security, &router_cell, &counters, log);
        let tokens = Arc::new(registry::TokenCheck(Arc::downgrade(&engine)));
        transport.send_incarnations(tokens.clone());
        let environment = StoreEnvironment {
            transport: Arc::new(transport.clone()),
            placement: Arc::new(RoleObserver { role_changed: role_changed.clone() }),
            // There is one region, so the applier has nothing else to do meanwhile.
            start_read: Box::new(|read| read()),
            on_fatal: Box::new(on_fatal),
            log: log.clone(),
        };
        let clock = Clock::start();
        let reader = store.local_reader();
        let parts = StoreParts { store, engine: engine.clone(), files: files.clone(), clock, tick };
        let (worker, store_loop) = Worker::start(parts, environment, WorkerOptions::default())?;
        // The store loop gets its own thread: the transport shares its runtime with the gRPC calls,
        // and `stop` may block that runtime.
        store_loop.spawn()?;
        let router = worker.router();
        assert!(router_cell.set(router.clone()).is_ok(), "connected once");
        let slots = transport::Slots::new(1);
        let rate_limiter = RateLimiter::new(0);
        let space =
            SnapshotReceiveOptions { files, limits: ReceiveLimits::default(), slots, rate_limiter };
        let deliver = Arc::new(router.clone());
        let receiver =
            Receiver::new(members.identity(), deliver, space, counters.clone(), log.clone())
                .with_incarnation_check(tokens);
        let replica = Replica {
            me: members.me(),
            security: security.clone(),
            engine,
            router,
            reader,
            clock,
            worker: Mutex::new(Some(worker)),
            transport,
            counters,
            role_changed,
        };
        // A member that joins gets the region from the leader.
        let Some(region) = members.first_region() else { return Ok((replica, receiver)) };
        let created = replica.send(|reply| StoreMsg::Bootstrap { region, reply }).await;
        created.map_err(|error| Error::Stopped(format!("its region cannot be made: {error}")))?;
        Ok((replica, receiver))
    }

    /// This member's current role, or the reason why its store has stopped.
    pub(super) async fn status(&self) -> Result<ReplicaStatus, String> {
        let status = self.store_status().await.map_err(|_| "its store has stopped")?;
        if let Some(reason) = status.poisoned {
            return Err(reason);
        }
        // A member has no peer at the beginning of its join and at the end of its removal.
        let Some(region) = status.regions.first() else { return Ok(ReplicaStatus::default()) };
        Ok(self.describe(region))
    }

    /// The state of this member's peer, if it has one.
    pub(super) async fn region_status(&self) -> Option<RegionStatus> {
        self.store_status().await.ok()?.regions.pop()
    }

    async fn store_status(&self) -> Result<StoreStatus, RegionError> {
        self.send(|reply| StoreMsg::Status(RegionFilter::All, reply)).await
    }

    /// Whether this member's log is as it was created.
    pub(super) async fn is_pristine(&self) -> bool {
        let status = self.region_status().await;
        status.is_some_and(|status| status.raft.last_index <= raftstore::INITIAL_INDEX)
    }

    /// Proposes a change of peers in the epoch and term of `status`.
    pub(super) async fn change_peer(
        &self,
        status: &RegionStatus,
        change: pdpb::ChangePeer,
    ) -> Result<(), RegionError> {
        let mut header = journal::header(status.raft.term);
        header.epoch = status.region.region_epoch.unwrap_or_default();
        let command = AdminCommand::ChangePeers(vec![change]);
        self.send(|reply| StoreMsg::Admin(AdminRequest { header, command, reply })).await
    }

    /// Starts an election at once.
    pub(super) fn campaign(&self) {
        // A stopped store ignores this.
        let _ = self.router.send(StoreMsg::Campaign { region: journal::REGION });
    }

    pub(super) fn engine(&self) -> &dyn Engine {
        self.engine.as_ref()
    }

    fn describe(&self, region: &RegionStatus) -> ReplicaStatus {
        let raft = &region.raft;
        // A peer's id equals its store's.
        let leader = raft.leader.map(|id| StoreId::new(id.0));
        // A member that has lost entries still receives its leader's messages, but no longer
        // replicates its log. It reports no leader.
        let leader = leader.filter(|_| region.lost_entries.is_none());
        let leading = (raft.role == Role::Leader).then_some(raft.term);
        let mut active = Vec::new();
        let mut replicating = Vec::new();
        if leading.is_some() {
            for progress in &raft.progress {
                let member = StoreId::new(progress.id.0);
                if progress.recent_active {
                    active.push(member);
                }
                if progress.matched > raftstore::INITIAL_INDEX {
                    replicating.push(member);
                }
            }
        }
        if let Some(leader) = leader {
            active.push(leader);
        }
        active.push(self.me);
        let leader_term = leader.map(|_| raft.term);
        ReplicaStatus { leading, leader, leader_term, active, replicating }
    }

    /// Resolves when the role may have changed.
    pub(super) async fn role_changed(&self) {
        self.role_changed.notified().await;
    }

    /// Confirms that this member leads in `term`, at some moment after the call.
    pub(super) async fn confirm(&self, term: Term) -> Result<(), RegionError> {
        if self.reader.check_lease(&journal::header(term), self.clock.now()).is_ok() {
            return Ok(());
        }
        self.permit(term).await.map(drop)
    }

    /// Whether these forwarded ids confirm that this member led in `term` when they were taken.
    pub(super) fn is_confirmed_by(&self, term: Term, support_ids: &[u64]) -> bool {
        !support_ids.is_empty()
            && self.reader.permit_by_support(&journal::header(term), support_ids).is_some()
    }

    async fn permit(&self, term: Term) -> Result<ReadPermit, RegionError> {
        let header = journal::header(term);
        self.send(|reply| StoreMsg::Read(ReadRequest { header, reply })).await
    }

    /// Reads the first page of records, or the one `from` a region on, with a permit of `term`.
    pub(super) async fn load(&self, term: Term, from: Option<RegionId>) -> Result<Page, LoadError> {
        let permit = self.permit(term).await?;
        let engine = self.engine.clone();
        let read = move || {
            permit.read(|_| match from {
                None => journal::load_first_page(engine.as_ref(), REGIONS_PER_PAGE),
                Some(from) => journal::load_next_page(engine.as_ref(), from, REGIONS_PER_PAGE),
            })
        };
        let joined = tokio::task::spawn_blocking(read).await;
        let permitted = joined.map_err(|panic| LoadError::Broken(panic.to_string()))?;
        let loaded = permitted.map_err(LoadError::NotLeader)?;
        loaded.map_err(LoadError::Journal)
    }

    /// Proposes a write in `term` and waits until it is applied.
    pub(super) async fn write(
        &self,
        term: Term,
        request: Request,
    ) -> Result<WriteResult, RegionError> {
        let header = journal::header(term);
        self.send(|reply| StoreMsg::Write(WriteRequest { header, request, reply })).await
    }

    /// The cluster id, if this member's data contain it.
    pub(super) fn cluster_id(&self) -> Result<Option<u64>, JournalError> {
        journal::cluster_id(self.engine.as_ref())
    }

    /// Whether a member has taken part before, as far as this one knows.
    pub(super) fn is_registered(&self, member: StoreId) -> Result<bool, engine::Error> {
        registry::is_registered(self.engine.as_ref(), member)
    }

    /// Counters of the store's threads and of the transport.
    pub(super) fn counters(&self) -> Vec<metrics::Metric> {
        [self.router.counters().list(), self.counters.list()].concat()
    }

    pub(super) fn histograms(&self) -> &raftstore::worker::Histograms {
        self.router.histograms()
    }

    /// Transfers the leadership, if this member has it. Blocks for at most `timeout`. Returns
    /// whether this member no longer leads.
    pub(super) fn transfer_leadership(&self, timeout: Duration) -> bool {
        self.worker.lock().as_ref().is_none_or(|worker| worker.drain(timeout))
    }

    /// Stops the threads and waits for them.
    pub(super) fn stop(&self) {
        if let Some(worker) = self.worker.lock().take() {
            self.transport.close();
            worker.stop();
        }
    }

    async fn send<T: Send + 'static>(
        &self,
        msg: impl FnOnce(Reply<T>) -> StoreMsg,
    ) -> Result<T, RegionError> {
        let (sender, receiver) = oneshot::channel();
        let reply = Reply::new(move |outcome| {
            // The caller may have gone.
            let _ = sender.send(outcome);
        });
        // A stopped store answers the reply with an error.
        let _ = self.router.send(msg(reply));
        receiver.await.unwrap_or(Err(RegionError::StaleCommand))
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.stop();
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    /// This member lost the leadership; retry when it leads again.
    #[error(transparent)]
    NotLeader(#[from] RegionError),
    /// The records are damaged, or the engine failed.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The reading thread panicked.
    #[error("reading the records broke off: {0}")]
    Broken(String),
}

fn connect(
    members: &Arc<Members>,
    security: &Security,
    to: &Arc<OnceLock<Router>>,
    counters: &Arc<transport::Counters>,
    log: &Logger,
) -> Transport {
    let to = to.clone();
    let parts = transport::TransportOptions {
        identity: members.identity(),
        role: admission::NodeRole::Scheduler,
        security: security.clone(),
        resolve: members.clone(),
        on_unreachable: Arc::new(move |store| {
            if let Some(router) = to.get() {
                // A stopped store ignores this.
                let _ = router.send(StoreMsg::Unreachable { store });
            }
        }),
        snapshot_bytes_per_second: 0,
        counters: counters.clone(),
    };
    Transport::new(parts, tokio::runtime::Handle::current(), log.clone())
}

/// Receives what the embedded store reports. Its region is not scheduled; the leader's heartbeats
/// only signal a change of role.
struct RoleObserver {
    role_changed: Arc<Notify>,
}

impl SchedulerSender for RoleObserver {
    fn region_heartbeats(&self, _: Vec<RegionHeartbeat>) {
        self.role_changed.notify_one();
    }

    fn request_split_ids(&self, _: Vec<SplitRequest>) {}
    fn report_splits(&self, _: Vec<Vec<metapb::Region>>) {}
    fn query_regions(&self, _: Vec<RegionQuery>) {}
}
