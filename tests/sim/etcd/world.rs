//! The gateways of a run, their faults, and how clients call them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use etcd::core::{Error, Gateway, Limits, Result, Space, upkeep};
use futures::StreamExt;
use futures::channel::{mpsc, oneshot};
use futures::future::{Either, join, select};

use super::Counts;
use super::history::{History, Verdict};
use super::store::{Cluster, Connection, Distances};
use crate::executor::{Executor, WORLD, lock};
use crate::rng::{Rng, Stream};

/// A client stops waiting after this time.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
pub(super) const BLOB_BYTES_MIN: usize = 16;
/// With this limit, the large unique values have two pieces.
const PIECE_BYTES_MAX: usize = 16;

/// For each sender and receiver, the time until which nothing passes.
pub(super) type Cuts = BTreeMap<(usize, usize), Duration>;

pub(super) struct World {
    pub(super) executor: Executor,
    pub(super) cluster: Arc<Cluster>,
    /// A gateway is `None` while it is down.
    pub(super) gateways: Vec<RefCell<Option<Gateway>>>,
    pub(super) limits: Limits,
    /// The age at which history is compacted; zero if only clients compact.
    pub(super) history_age: Duration,
    /// This gateway has no links, like that of a command.
    pub(super) without_network: Option<usize>,
    /// Otherwise all unique values are small enough to stay in their rows.
    pub(super) has_large_values: bool,
    /// Without these, each start of a gateway draws its own.
    pub(super) distances: Option<[Distances; 3]>,
    /// The time of one message between two gateways.
    pub(super) link_delay: Duration,
    pub(super) cuts: RefCell<Cuts>,
    connections: RefCell<BTreeMap<usize, Arc<Connection>>>,
    /// The clients of keys and leases stop.
    pub(super) is_ending: Cell<bool>,
    /// Rows were changed without a break, so a gateway may refuse to start.
    pub(super) is_damaged: Cell<bool>,
    pub(super) counts: RefCell<Counts>,
    /// The run ends when this is set.
    pub(super) outcome: RefCell<Option<Verdict>>,
    numbers: Cell<u64>,
}

impl World {
    pub(super) fn new(seed: u64, executor: &Executor) -> World {
        let mut rng = Rng::new(seed, Stream::Gateways);
        let apply_weight = *rng.pick(&[5_000, 20_000, 1_000_000]);
        let limits = Limits {
            // The clients' requests fit, but not all keys of a lease.
            change_weight_max: 6_000,
            batch_weight: *rng.pick(&[1, 2_000, 100_000]),
            part_bytes: *rng.pick(&[1, 100, 100_000]),
            apply_weight,
            // As in a real gateway, the log is applied at once long before writes have to wait.
            backlog_weight_max: apply_weight * rng.pick(&[8, 1_000]),
            history_weight: *rng.pick(&[0, 20_000, 10_000_000]),
            cache_weight: *rng.pick(&[0, 1_500, 100_000, 1_000_000]),
            // The smaller indexes hold only a few of the keys, and little of their history.
            index_weight: [0, 1_200, 2_500, 6_000, 20_000, 1_000_000, 1_000_000]
                [(seed % 7) as usize],
            index_segment_rows: [1, 2, 3, 256][(seed / 7 % 4) as usize],
            watch_step_weight: *rng.pick(&[3_000, 100_000]),
            trim_keys: *rng.pick(&[50, 4096]),
            trim_interval: Duration::from_millis(*rng.pick(&[200, 2_000])),
            trim_weight: *rng.pick(&[0, 20_000]),
            trim_delay: Duration::from_secs(3),
            repair_keys: [8, 2048][(seed % 2) as usize],
            blob_bytes_min: BLOB_BYTES_MIN,
            piece_bytes_max: if seed % 5 < 2 { PIECE_BYTES_MAX } else { usize::MAX },
            blob_cache_weight: [0, 2_000, 100_000][(seed % 3) as usize],
            lost_lease_seconds: 2,
            ..Limits::default()
        };
        let gateways = (0..rng.between(1, 3)).map(|_| RefCell::default()).collect();
        let history_age = Duration::from_secs(*rng.pick(&[0, 0, 2]));
        let without_network = *rng.pick(&[None, None, None, None, Some(0), Some(1), Some(2)]);
        let link_delay = Duration::from_micros(*rng.pick(&[100, 1_000, 4_000]));
        let (commits, mut arriving) = mpsc::unbounded();
        let cluster = Arc::new(Cluster::new(rng, executor.clock.clone(), commits));
        lock(&cluster.history).compacts_by_age = !history_age.is_zero();
        let spawner = executor.clone();
        let own = Arc::clone(&cluster);
        executor.spawn(WORLD, async move {
            while let Some(commit) = arriving.next().await {
                let cluster = Arc::clone(&own);
                let arrival = spawner.clock.sleep(commit.delay);
                spawner.spawn(WORLD, async move {
                    arrival.await;
                    cluster.apply(commit);
                });
            }
        });
        let (is_ending, counts, outcome, numbers) = Default::default();
        let executor = executor.clone();
        World {
            executor,
            cluster,
            gateways,
            limits,
            history_age,
            without_network,
            has_large_values: seed % 4 != 2,
            distances: None,
            link_delay,
            cuts: RefCell::default(),
            connections: RefCell::default(),
            is_ending,
            is_damaged: Cell::new(false),
            counts,
            outcome,
            numbers,
        }
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        lock(&self.cluster.history)
    }

    pub(super) fn between(&self, low: u64, high: u64) -> u64 {
        lock(&self.cluster.state).rng.between(low, high)
    }

    pub(super) fn chance(&self, per_mille: u64) -> bool {
        self.between(0, 999) < per_mille
    }

    /// A number that was not returned before.
    pub(super) fn unique(&self) -> u64 {
        self.numbers.update(|last| last + 1);
        self.numbers.get()
    }

    /// A value that was not returned before. Every second one is large enough for a blob.
    pub(super) fn unique_value(&self) -> Bytes {
        let number = self.unique();
        let is_large = self.has_large_values && number.is_multiple_of(2);
        let width = if is_large { BLOB_BYTES_MIN } else { 0 };
        format!("value {number:0width$}").into()
    }

    pub(super) fn any_gateway(&self) -> usize {
        self.between(1, self.gateways.len() as u64) as usize - 1
    }

    pub(super) fn now(&self) -> Duration {
        self.executor.clock.now()
    }

    pub(super) async fn sleep(&self, time: Duration) {
        self.executor.clock.sleep(time).await;
    }

    pub(super) async fn sleep_ms(&self, low: u64, high: u64) {
        self.sleep(Duration::from_micros(self.between(1_000 * low, 1_000 * high))).await;
    }

    pub(super) fn spawn(&self, client: impl Future<Output = ()> + 'static) {
        self.executor.spawn(WORLD, client);
    }

    pub(super) fn check(&self, verdict: Verdict) {
        if let Err(what) = verdict {
            self.outcome.borrow_mut().get_or_insert(Err(format!("at {:?}: {what}", self.now())));
        }
    }

    pub(super) fn require(&self, holds: bool, otherwise: impl FnOnce() -> String) {
        self.check(if holds { Ok(()) } else { Err(otherwise()) });
    }

    /// Starts a gateway after a pause. Those with a higher number are further from the cluster.
    pub(super) fn start(self: &Rc<World>, number: usize) {
        let world = Rc::clone(self);
        let latency = Duration::from_micros(self.between(100, 600) * [1, 2, 6][number]);
        let distances = self.distances.map_or(Distances::equal(latency), |all| all[number]);
        let store = Connection::new(&self.cluster, distances);
        self.connections.borrow_mut().insert(number, Arc::clone(&store));
        self.executor.spawn(number, Arc::clone(&store).send_heartbeats());
        let network = (self.without_network != Some(number)).then(|| self.port(number));
        self.executor.spawn(number, async move {
            loop {
                world.sleep_ms(1, 400).await;
                let store = Arc::clone(&store);
                let opened = Gateway::open(store, network.clone(), world.limits, world.unique());
                match opened.await {
                    Ok((gateway, work)) => {
                        world.gateways[number].replace(Some(gateway.clone()));
                        let log = slog::Logger::root(slog::Discard, slog::o!());
                        join(work, upkeep(gateway, world.history_age, log)).await;
                    }
                    Err(Error::Cluster(_)) => {}
                    Err(_) if world.is_damaged.get() => {}
                    Err(error) => world.check(Err(format!("a gateway cannot start: {error}"))),
                }
            }
        });
    }

    pub(super) fn stop(&self, number: usize) {
        self.gateways[number].take();
        self.executor.kill(number);
    }

    /// Kills a gateway, and starts another in its place.
    pub(super) fn kill(self: &Rc<World>, number: usize) {
        self.stop(number);
        self.start(number);
    }

    /// Pauses a gateway's machine, whose clock stands still meanwhile.
    pub(super) fn freeze(&self, number: usize, time: Duration) {
        let clock = &self.connections.borrow()[&number].clock;
        clock.freeze(time);
        self.executor.pause(number, clock.frozen_for());
    }

    pub(super) async fn await_running_clocks(&self) {
        let longest = self.connections.borrow().values().map(|own| own.clock.frozen_for()).max();
        self.sleep(longest.unwrap_or_default()).await;
    }

    /// A running gateway that takes itself for the writer.
    pub(super) fn writer(&self) -> Option<usize> {
        self.gateways.iter().position(|own| own.borrow().as_ref().is_some_and(Gateway::is_writer))
    }

    /// Makes the store on the node of a gateway lead the end of the log.
    pub(super) fn move_log_leader(&self, number: usize) {
        lock(&self.cluster.state).log_leader = number;
    }

    pub(super) fn cut_from_cluster(&self, number: usize, time: Duration) {
        *lock(&self.connections.borrow()[&number].cut_until) = self.now() + time;
    }

    /// Takes the power from a gateway, or cuts it off in one direction or from the cluster.
    pub(super) fn inject_network_fault(self: &Rc<World>, number: usize, time: Duration) {
        let others = 0..self.gateways.len();
        match self.between(0, 4) {
            0 => others.for_each(|other| self.cut(number, other, time)),
            1 => others.for_each(|other| self.cut(other, number, time)),
            2 => self.cut(number, self.any_gateway(), time),
            3 => self.cut_from_cluster(number, time),
            _ => {
                others.for_each(|other| self.cut(number, other, time));
                self.kill(number);
                self.executor.pause(number, time);
            }
        }
    }

    pub(super) fn inject_fault(self: &Rc<World>) {
        let number = self.any_gateway();
        let time = Duration::from_millis(self.between(10, 3_000));
        let rate = [0, 0, 10, 100][self.between(0, 3) as usize];
        let needed_space = if self.chance(100) { Space::Reserve } else { Space::Free };
        lock(&self.cluster.state).needed_space = needed_space;
        if self.chance(300) {
            self.move_log_leader(self.any_gateway());
        }
        match self.between(0, 14) {
            0..=2 => self.kill(number),
            3 => self.executor.pause(number, time),
            4 => self.freeze(number, time),
            5..=7 => lock(&self.cluster.state).failure_rate = rate,
            8 => lock(&self.cluster.state).outage_until = self.now() + time / 2,
            9 => self.cluster.change_scheduler(),
            10 => self.cluster.collect_garbage(),
            _ => self.inject_network_fault(self.writer().unwrap_or(number), time),
        }
    }

    /// Pauses, cuts and outages end by themselves.
    pub(super) fn heal(&self) {
        lock(&self.cluster.state).failure_rate = 0;
        lock(&self.cluster.state).needed_space = Space::Free;
    }

    /// Runs a call in the process of a gateway. `Timeout` stands for any end without an answer.
    pub(super) async fn call<T: 'static>(
        &self,
        number: usize,
        call: impl AsyncFnOnce(Gateway) -> Result<T> + 'static,
    ) -> Result<T> {
        let Some(gateway) = self.gateways[number].borrow().clone() else {
            return Err(client::Error::Unreachable("the gateway is down".to_owned()).into());
        };
        let (mut answer, answered) = oneshot::channel();
        self.executor.spawn(number, async move {
            if let Either::Left((outcome, _)) =
                select(Box::pin(call(gateway)), answer.cancellation()).await
            {
                drop(answer.send(outcome));
            }
        });
        match select(answered, self.executor.clock.sleep(CALL_TIMEOUT)).await {
            Either::Left((Ok(outcome), _)) => outcome,
            _ => Err(Error::Timeout),
        }
    }
}
