//! A simulated cluster, and the futures of clients and nodes that run between its events.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::core::{Payload, Request, StoreRequest};
use client::txn::Command;
use client::{Client, Settings};
use futures::future::{Either, select};

use super::history::{CopyId, History};
use super::requests;
use crate::cluster::{Cluster, Setup};
use crate::config::{DiskConfig, SimConfig, store_config};
use crate::executor::{Executor, WORLD};
use crate::failure::Failure;
use crate::layout::Layout;
use crate::library::{IoEvent, IoRequest, Port, RequestId, new_client};
use crate::rng::{Rng, Stream};
use crate::time::Nanos;
use crate::trace::Timeline;

pub(super) const NODES: usize = 3;
/// The mean time after which a watch reads.
const WAKEUP_INTERVAL: Duration = Duration::from_millis(100);
/// The virtual time within which a run must end.
const TIME_MAX: Nanos = Nanos::secs(120);

pub(super) struct World {
    pub(super) cluster: RefCell<Cluster>,
    pub(super) config: SimConfig,
    pub(super) rng: RefCell<Rng>,
    /// The number of a node is that of its process here.
    pub(super) executor: Executor,
    /// The client of each node.
    pub(super) clients: RefCell<Vec<Client>>,
    settings: Settings,
    /// All keys that requests name, ascending.
    pub(super) keys: Vec<Bytes>,
    pub(super) history: RefCell<History>,
    pub(super) has_faults: Cell<bool>,
    /// Each task of a node holds a clone.
    node_tasks: Rc<()>,
    port: Port,
    /// For each request for a timestamp, the highest version that was acknowledged before it.
    timestamp_floors: RefCell<BTreeMap<RequestId, u64>>,
    /// While this is `Some`, it keeps the requests that commit a lock from being sent.
    held_commits: RefCell<Option<Vec<(RequestId, IoRequest)>>>,
}

impl World {
    pub(super) fn new(seed: u64) -> Rc<World> {
        let mut rng = Rng::new(seed, Stream::Guarded);
        let config = SimConfig::draw_for_guarded_commits(seed, &mut rng);
        let replication = (config.stores, config.replicas);
        let mut layout = Layout::new(replication, (config.regions, config.groups), 0);
        let keys = requests::keys(layout.letters(), config.txn.keys);
        layout.transactional = keys.clone();
        let mut cluster = Cluster::new(Setup {
            seed,
            config: config.clone(),
            layout,
            store_config: store_config(seed, &config),
            timeline: Timeline::none(),
            record: false,
        });
        // The network and the disks are healthy until the faults begin.
        cluster.network.heal();
        cluster.set_command_faults(0, 0);
        cluster.disk = DiskConfig::HEALTHY;
        let budget = Duration::from_millis(*rng.pick(&[700, 3000, 10_000]));
        let world = World {
            cluster: RefCell::new(cluster),
            rng: RefCell::new(rng),
            executor: Executor::default(),
            clients: RefCell::default(),
            settings: Settings { budget, ..config.txn.client_settings() },
            config,
            keys,
            history: RefCell::default(),
            has_faults: Cell::new(false),
            node_tasks: Rc::default(),
            port: Port::default(),
            timestamp_floors: RefCell::default(),
            held_commits: RefCell::default(),
        };
        world.port.set_surroundings(world.cluster.borrow().surroundings(WAKEUP_INTERVAL));
        world.clients.replace((0..NODES).map(|node| world.new_client(node)).collect());
        Rc::new(world)
    }

    fn new_client(&self, node: usize) -> Client {
        new_client(&self.port, (&self.executor, node), self.between(0, 1 << 32), self.settings)
    }

    /// Ends all calls and tasks of a node, which starts again with empty caches.
    pub(super) fn crash(&self, node: usize) {
        self.executor.kill(node);
        self.clients.borrow_mut()[node] = self.new_client(node);
    }

    /// Delays the second phase of all commits until `work` has ended.
    pub(super) async fn hold_commits_during(&self, work: impl Future<Output = ()>) {
        self.held_commits.replace(Some(Vec::new()));
        work.await;
        for (id, request) in self.held_commits.take().into_iter().flatten() {
            self.cluster.borrow_mut().send_for_program(id, request);
        }
    }

    /// Runs the cluster until `script` has ended.
    pub(super) fn run(&self, script: impl Future<Output = ()> + 'static) -> Result<(), Failure> {
        let has_ended = Rc::new(Cell::new(false));
        let ends = Rc::clone(&has_ended);
        self.executor.spawn(WORLD, async move {
            script.await;
            ends.set(true);
        });
        let mut outcome = Ok(());
        while outcome.is_ok() && !has_ended.get() {
            outcome = self.step();
        }
        // The tasks refer to the world, so they would never be freed.
        (0..NODES).chain([WORLD]).for_each(|process| self.executor.kill(process));
        outcome
    }

    /// Handles the next event of the cluster or the next timer, and runs the futures that it wakes.
    fn step(&self) -> Result<(), Failure> {
        let mut cluster = self.cluster.borrow_mut();
        for (id, request) in self.port.take_requests() {
            self.note_request(id, &request);
            match (command_of(&request), &mut *self.held_commits.borrow_mut()) {
                (Some((_, Command::Commit(_))), Some(held)) => held.push((id, request)),
                _ => cluster.send_for_program(id, request),
            }
        }
        cluster.step(self.executor.next_timer().map_or(TIME_MAX, Nanos::from))?;
        cluster.check_stores()?;
        let now = cluster.now();
        if now >= TIME_MAX {
            let what = format!("the guarded commits have not ended; {}", cluster.describe());
            return Err(Failure::new("I14 liveness", what));
        }
        for (id, result) in cluster.take_program_results() {
            if let Some(floor) = self.timestamp_floors.borrow_mut().remove(&id)
                && let IoEvent::Timestamp(Some(timestamp)) = &result
            {
                self.history.borrow_mut().check_timestamp(timestamp.value, floor);
            }
            self.port.answer(id, result);
        }
        drop(cluster);
        self.executor.advance_to(Duration::from_nanos(now.0));
        self.history.borrow_mut().violation.take().map_or(Ok(()), Err)
    }

    /// Tells the history of the timestamps and the attempts that nodes ask for.
    fn note_request(&self, id: RequestId, request: &IoRequest) {
        let mut history = self.history.borrow_mut();
        if let IoRequest::Timestamp = request {
            self.timestamp_floors.borrow_mut().insert(id, history.acknowledged);
        }
        if let Some((sent, Command::Prewrite(prewrite))) = command_of(request) {
            let caller = sent.relayed_for.expect("each copy has an address");
            history.add_attempt(CopyId::of_address(caller), prewrite.start_version);
        }
    }

    /// Runs a task until it ends or its node crashes.
    pub(super) fn spawn_on(&self, node: usize, task: impl Future<Output = ()> + 'static) {
        let running = Rc::clone(&self.node_tasks);
        self.executor.spawn(node, async move {
            task.await;
            drop(running);
        });
    }

    pub(super) fn are_nodes_idle(&self) -> bool {
        Rc::strong_count(&self.node_tasks) == 1
    }

    pub(super) fn chance(&self, per_mille: u64) -> bool {
        self.rng.borrow_mut().chance(per_mille)
    }

    pub(super) fn between(&self, low: u64, high: u64) -> u64 {
        self.rng.borrow_mut().between(low, high)
    }

    /// A time up to one of these limits, so that short and long times are both common.
    pub(super) fn time_up_to(&self, limits_ms: &[u64]) -> Duration {
        let limit_ms = *self.rng.borrow_mut().pick(limits_ms);
        Duration::from_micros(self.between(0, limit_ms * 1000))
    }

    /// Returns `None` if `work` has not finished in time.
    pub(super) async fn within<T>(
        &self,
        time: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        match select(Box::pin(work), self.executor.clock.sleep(time)).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    }

    /// Ends the run with a failure.
    pub(super) fn violate(&self, property: &'static str, what: String) {
        self.history.borrow_mut().violation.get_or_insert(Failure::new(property, what));
    }

    pub(super) async fn sleep(&self, time: Duration) {
        self.executor.clock.sleep(time).await;
    }
}

fn command_of(request: &IoRequest) -> Option<(&StoreRequest, &Command)> {
    let IoRequest::Send(sent) = request else { return None };
    let Payload::Request { request, .. } = &sent.body else { return None };
    let Request::Txn(command) = &**request else { return None };
    Some((sent, command))
}
