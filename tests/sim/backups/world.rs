//! A simulated cluster, and the futures that run between its events.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{Client, Settings};
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::future::{Either, select};
use futures::{FutureExt, StreamExt};

use super::ledger::Ledger;
use super::pairs::Pairs;
use crate::cluster::{Cluster, Notice, ProgramEvent, Setup};
use crate::config::{DiskConfig, SimConfig, store_config};
use crate::executor::{Clock, Executor, WORLD, lock};
use crate::failure::Failure;
use crate::layout::Layout;
use crate::library::{Port, new_client};
use crate::rng::{Rng, Stream};
use crate::time::Nanos;
use crate::trace::Timeline;
use crate::txn::keys::Keys;

/// The virtual time within which the work on one cluster must end.
const TIME_MAX: Nanos = Nanos::secs(400);
/// The mean time after which a watch reads without having been asked to.
const WAKEUP_INTERVAL: Duration = Duration::from_millis(300);
/// A failure shows this many of the last lines of the log.
const SHOWN_LINES_MAX: usize = 100;

/// What a drill has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Equal for equal runs.
    pub hash: u64,
    pub saves: u64,
    pub resumed_saves: u64,
    /// Chains that began after an earlier one had ended.
    pub later_chains: u64,
    /// Backlogs that a backup process has begun to copy.
    pub backlogs: u64,
    /// Bases and backlogs that another backup process has gone on with.
    pub resumed_copies: u64,
    /// Moments of the continuous backup that were checked.
    pub moments: u64,
    /// Reported moments that retention has removed.
    pub expired_moments: u64,
    pub resumed_restores: u64,
    /// Restores that were refused because of a loss before their backup.
    pub refusals_after_loss: u64,
    pub pairs: Pairs,
    pub kills: u64,
    pub power_cuts: u64,
}

/// What the commands have done and said, for the report of a failure.
#[derive(Clone)]
pub(super) struct Log {
    clock: Clock,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Log {
    pub(super) fn add(&self, line: impl Display) {
        lock(&self.lines).push(format!("\n  | {:>9.3?} {line}", self.clock.now()));
    }
}

pub(super) struct World {
    pub(super) cluster: RefCell<Cluster>,
    pub(super) rng: RefCell<Rng>,
    pub(super) counts: RefCell<Counts>,
    pub(super) clock: Clock,
    /// The requests of the clients of all commands.
    port: Port,
    pub(super) log: Log,
    pub(super) ledger: RefCell<Ledger>,
    has_faults: Cell<bool>,
    executor: Executor,
    mailboxes: RefCell<BTreeMap<u64, UnboundedSender<ProgramEvent>>>,
    last_address: Cell<u64>,
    last_process: Cell<usize>,
}

/// The process of a client, which is killed when this is dropped.
pub(super) struct Process {
    executor: Executor,
    number: usize,
}

impl Drop for Process {
    fn drop(&mut self) {
        self.executor.kill(self.number);
    }
}

/// Receives what the cluster sends to one address.
pub(super) struct Mailbox<'a> {
    world: &'a World,
    pub(super) address: u64,
    events: UnboundedReceiver<ProgramEvent>,
}

impl Mailbox<'_> {
    pub(super) async fn receive(&mut self) -> ProgramEvent {
        self.events.next().await.expect("the world keeps the sender")
    }
}

impl Drop for Mailbox<'_> {
    fn drop(&mut self) {
        self.world.mailboxes.borrow_mut().remove(&self.address);
    }
}

impl World {
    pub(super) fn new(seed: u64, counts: Counts) -> Rc<World> {
        let mut rng = Rng::new(seed, Stream::Backups);
        let config = SimConfig::draw_for_backups(seed, &mut rng);
        let replication = (config.stores, config.replicas);
        let mut layout = Layout::new(replication, (config.regions, config.groups), config.keys);
        layout.transactional = Keys::new(&layout, config.txn.keys).all().into_iter().collect();
        let store_config = store_config(seed, &config);
        let timeline = Timeline::none();
        let setup = Setup { seed, config, layout, store_config, timeline, record: false };
        let mut cluster = Cluster::new(setup);
        // The network and the disks are healthy until the faults begin.
        cluster.network.heal();
        cluster.disk = DiskConfig::HEALTHY;
        let executor = Executor::default();
        let port = Port::default();
        port.set_surroundings(cluster.surroundings(WAKEUP_INTERVAL));
        Rc::new(World {
            cluster: RefCell::new(cluster),
            rng: RefCell::new(rng),
            counts: RefCell::new(counts),
            clock: executor.clock.clone(),
            port,
            log: Log { clock: executor.clock.clone(), lines: Arc::default() },
            ledger: RefCell::default(),
            has_faults: Cell::new(false),
            executor,
            mailboxes: RefCell::default(),
            last_address: Cell::new(0),
            last_process: Cell::new(0),
        })
    }

    /// Runs the cluster until `script` has ended.
    pub(super) fn run<T: 'static>(
        &self,
        script: impl Future<Output = Result<T, Failure>> + 'static,
    ) -> Result<T, Failure> {
        let ended = Rc::new(Cell::new(None));
        let slot = Rc::clone(&ended);
        self.executor.spawn(WORLD, script.map(move |outcome| slot.set(Some(outcome))));
        let outcome = loop {
            if let Err(failure) = self.step() {
                break Err(failure);
            }
            if let Some(outcome) = ended.take() {
                break outcome;
            }
        };
        self.executor.kill(WORLD);
        self.counts.borrow_mut().hash ^= self.cluster.borrow().trace.hash();
        outcome.map_err(|failure| {
            let lines = lock(&self.log.lines);
            let last_lines = lines[lines.len().saturating_sub(SHOWN_LINES_MAX)..].concat();
            Failure::new(failure.invariant, failure.what + &last_lines)
        })
    }

    /// Handles the next event of the cluster or the next timer, and runs the futures that it wakes.
    fn step(&self) -> Result<(), Failure> {
        let mut cluster = self.cluster.borrow_mut();
        for (id, request) in self.port.take_requests() {
            cluster.send_for_program(id, request);
        }
        cluster.step(self.executor.next_timer().map_or(TIME_MAX, Nanos::from))?;
        self.ledger.borrow_mut().observe(&mut cluster);
        let now = cluster.now();
        if now >= TIME_MAX {
            let what = format!("the backup drill has not ended; {}", cluster.describe());
            return Err(Failure::new("I14 liveness", what));
        }
        for (id, result) in cluster.take_program_results() {
            self.port.answer(id, result);
        }
        let mut events = cluster.take_program_events();
        for notice in cluster.notices.drain(..) {
            if let Notice::Done { client, outcome, .. } = notice {
                events.push((client, ProgramEvent::RawCall(outcome)));
            }
        }
        drop(cluster);
        for (address, event) in events {
            if let Some(mailbox) = self.mailboxes.borrow().get(&address) {
                mailbox.unbounded_send(event).expect("a dropped mailbox is not listed");
            }
        }
        self.executor.advance_to(Duration::from_nanos(now.0));
        Ok(())
    }

    pub(super) fn start_client(&self) -> (Client, Process) {
        self.last_process.update(|last| last + 1);
        let number = self.last_process.get();
        let seed = self.between(0, 1 << 32);
        let client = new_client(&self.port, (&self.executor, number), seed, Settings::default());
        (client, Process { executor: self.executor.clone(), number })
    }

    pub(super) fn mailbox(&self) -> Mailbox<'_> {
        let address = self.last_address.get() + 1;
        self.last_address.set(address);
        let (sender, events) = unbounded();
        self.mailboxes.borrow_mut().insert(address, sender);
        Mailbox { world: self, address, events }
    }

    /// Injects faults into the cluster for some time, and then heals it.
    pub(super) async fn inject_faults(&self, time: Duration) -> Result<(), Failure> {
        self.has_faults.set(true);
        let config = self.cluster.borrow().config.clone();
        self.cluster.borrow_mut().network.set_config(config.network);
        self.cluster.borrow_mut().disk = config.disk;
        self.cluster.borrow_mut().begin_faults();
        self.clock.sleep(time).await;
        self.log.add("the faults end");
        self.has_faults.set(false);
        self.cluster.borrow_mut().heal()
    }

    /// Whether commands have faults now.
    pub(super) fn has_faults(&self) -> bool {
        self.has_faults.get()
    }

    pub(super) fn chance(&self, per_mille: u64) -> bool {
        self.rng.borrow_mut().chance(per_mille)
    }

    pub(super) fn between(&self, low: u64, high: u64) -> u64 {
        self.rng.borrow_mut().between(low, high)
    }

    pub(super) fn pick<T: Copy>(&self, items: &[T]) -> T {
        *self.rng.borrow_mut().pick(items)
    }

    /// Waits until the requests of a command that has ended, and their copies, have arrived.
    pub(super) async fn wait_for_late_requests(&self) {
        self.sleep_ms(3000, 3000).await;
    }

    /// A time between two numbers of milliseconds.
    pub(super) fn millis(&self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.between(low, high))
    }

    pub(super) async fn sleep_ms(&self, low: u64, high: u64) {
        self.clock.sleep(self.millis(low, high)).await;
    }

    /// Returns `None` if `work` has not finished in time.
    pub(super) async fn within<T>(
        &self,
        time: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        match select(Box::pin(work), self.clock.sleep(time)).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    }

    /// Repeats a call of the drill itself until it succeeds.
    pub(super) async fn insist<T, E: Display>(&self, call: impl AsyncFn() -> Result<T, E>) -> T {
        loop {
            match call().await {
                Ok(result) => return result,
                Err(error) => self.log.add(format_args!("the drill repeats a call: {error}")),
            }
            self.sleep_ms(100, 300).await;
        }
    }
}
