//! A simulated cluster: the real stores with simulated disks, clocks and network, and the clients
//! that call them. One event queue drives everything.
//!
//! Terms: a *call* is one client operation; it takes one or more *attempts*, each sent to one
//! store. A *notice* tells the driver of a run that a call has finished or a timer has expired.
//! Processes are numbered from 0, stores before scheduler nodes.
//!
//! A put passes through these events, and a fault may occur between any two: `submit` → attempt →
//! `ClientRequest` at a store → `Ready` → log write and messages → `Synced` → votes and
//! acknowledgements → committed → `Apply` → `ClientReply` → notice.
//!
//! Not simulated: the encoding of messages, which has tests of its own, and parallel execution
//! inside a store. The work of a store's threads takes virtual time, but steps never interleave.
//!
//! Files: `store_loop`, `log_writer`, `apply_worker` and `snapshots` run a store; `calls`,
//! `call_state`, `call_wire` and `connections` are the raw clients; `transactions/` the
//! transactional clients; `scheduler_nodes` and `scheduler_client` the scheduler and its callers;
//! `lifecycle` applies faults; `versions` replaces binaries; `view`, `audit` and `*_checks` inspect
//! the cluster.

mod apply_worker;
mod audit;
mod call_state;
mod call_wire;
mod calls;
mod changed_ranges;
mod connections;
mod forwarding;
mod held_messages;
mod instant_pings;
mod lease_checks;
mod lifecycle;
mod log_reader;
mod log_writer;
mod operations;
mod quorum_checks;
mod raw_changes;
mod scheduler_checks;
mod scheduler_client;
mod scheduler_loss;
mod scheduler_nodes;
mod scripted;
mod scripted_peers;
mod second_cluster;
mod snapshots;
mod store_loop;
mod tick_checks;
mod timeline_columns;
mod timestamps;
mod transactions;
mod versions;
mod view;
mod wall_clocks;

use super::clock::Clock;
use super::config::{DiskConfig, SimConfig};
use super::coverage::{Change, FaultCoverage};
use super::event::{Event, StoreEvent};
use super::faults::{FaultCounts, Nemesis, View};
use super::invariants::{Failure, Invariants};
use super::layout::Layout;
use super::model::{Changes, ClusterModel};
use super::network::Network;
use super::operations::{OperationCounts, OperationDriver, SequenceStep};
use super::process::Process;
use super::queue::Queue;
use super::record::Recorder;
use super::request::ClientReply;
use super::rng::{Rng, Stream};
use super::scheduler;
use super::time::Nanos;
use super::trace::{Timeline, Trace};
use call_state::Calls;
use proto::metapb;
use raftstore::Config;
use raftstore::keys::RawCf;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use transactions::Transactions;

pub use call_state::{CallOptions, Notice};
pub use held_messages::Envelope;
pub use scheduler_loss::SchedulerRecords;
pub use transactions::ProgramEvent;
pub use view::StoreView;

/// First peer id that scripted tests use, above all ids allocated by the scheduler.
const SCRIPT_PEER_IDS: u64 = 1_000_000;

#[derive(Clone, Debug)]
pub struct Setup {
    /// Seeds every random stream.
    pub seed: u64,
    pub config: SimConfig,
    /// Initial regions and the keys that clients use.
    pub layout: Layout,
    /// Store configuration; the store id is filled in for each store.
    pub store_config: Config,
    pub timeline: Timeline,
    /// Whether calls are recorded for the checkers. They must then use the workload's keys and
    /// values.
    pub record: bool,
}

/// Counters of a run, besides those of the network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Injected faults by kind.
    pub faults: FaultCounts,
    /// Crashes with loss of unsynced data.
    pub crashes: u64,
    /// Write batches lost in crashes.
    pub batches_lost: u64,
    /// How often a process was started.
    pub starts: u64,
    pub syncs_failed: u64,
    /// Snapshots received completely.
    pub snapshots: u64,
    pub compactions: u64,
    pub prefetches: u64,
    pub lease_reads: u64,
    pub index_reads: u64,
    /// Reads and requests for timestamps that forwarded support has confirmed.
    pub forwarded_reads: u64,
    /// Leaders elected, over all regions and terms.
    pub leaders: u64,
    pub changes: Changes,
    /// Scheduler instructions received by stores.
    pub instructions: u64,
    /// Times a scheduler node became leader.
    pub scheduler_terms: u64,
    /// Operations by kind.
    pub operations: OperationCounts,
    pub stores_lost: u64,
    /// Replicas whose data were changed.
    pub damaged: u64,
    pub destroyed: u64,
    /// Peers that became idle.
    pub became_idle: u64,
    /// Batches of timestamps allocated.
    pub timestamps: u64,
}

pub struct Cluster {
    pub(super) queue: Queue<Event>,
    pub(super) network: Network,
    /// Stores, including those that join later, then the scheduler nodes.
    pub(super) processes: Vec<Process>,
    /// Number of stores in `processes`.
    pub(super) store_count: usize,
    pub(super) layout: Layout,
    pub(super) config: SimConfig,
    pub(super) disk: DiskConfig,
    pub(super) store_config: Config,
    pub(super) invariants: Invariants,
    pub(super) model: ClusterModel,
    pub(super) nemesis: Nemesis,
    pub(super) operation_driver: OperationDriver,
    pub(super) coverage: FaultCoverage,
    /// Clients begin no calls before this time.
    pub idle_until: Nanos,
    /// Peers to add once the scheduler has allocated their ids, by attempt.
    pub(super) pending_peers: BTreeMap<u64, (Rc<metapb::Region>, usize)>,
    /// Remaining steps of the current operation sequence, each with its region.
    pub(super) sequence: VecDeque<(u64, SequenceStep)>,
    /// Stores ignore the scheduler's instructions.
    pub(super) ignore_instructions: bool,
    /// Last peer id used by a scripted test.
    pub(super) next_peer_id: u64,
    /// A scripted test's request: its attempt, and the reply once it is there.
    pub(super) scripted_request: Option<(u64, Option<ClientReply>)>,
    /// Stores that the scheduler was asked to drain.
    pub(super) draining_stores: BTreeSet<usize>,
    held: held_messages::HeldMessages,
    second: Option<Box<second_cluster::SecondCluster>>,
    pub(super) calls: Calls,
    pub(super) txns: Transactions,
    pub(super) notices: VecDeque<Notice>,
    pub(super) disk_rng: Rng,
    pub(super) process_rng: Rng,
    /// Time of the last message by region, receiving store and sending store.
    pub(super) last_received: BTreeMap<(u64, usize, usize), Nanos>,
    /// When a store last got another's support, or heard that responses wait for its disk, by
    /// receiver and sender.
    pub(super) store_heard: BTreeMap<(usize, usize), Nanos>,
    /// The leader transfers that the scheduler has asked for, each with its region and store.
    pub(super) instructed_transfers: Vec<(u64, usize)>,
    /// Since when a store has led a region with its current members, by store and region.
    leader_since: BTreeMap<(usize, u64), quorum_checks::LeaderSince>,
    /// Since when a reachable store has lacked an entry of a leader without ticks, by region and
    /// store.
    pub(super) lagging_since: BTreeMap<(u64, usize), (raft::LogIndex, Nanos)>,
    /// The longest time that a batch of an applier without a fault takes, while that is limited.
    pub(super) apply_time_max: Option<Nanos>,
    /// Whether a new leader of the schedulers serves only timestamps until its next tick, as it
    /// does while it loads many regions.
    loads_regions_late: bool,
    /// Whether the first store has the wall clock of the first scheduler node.
    shares_wall_clock: bool,
    /// When a region last changed.
    pub(super) changed_at: BTreeMap<u64, Nanos>,
    /// Last timeline line of each region.
    pub(super) columns: BTreeMap<u64, String>,
    /// The column family that the raw clients use.
    pub cf: RawCf,
    /// History of the clients' calls.
    pub recorder: Recorder,
    pub trace: Trace,
    pub counts: Counts,
}

impl Cluster {
    /// Creates a cluster with empty disks. Every store starts within the first tick.
    pub fn new(setup: Setup) -> Cluster {
        let Setup { seed, config, layout, store_config, timeline, record } = setup;
        let mut process_rng = Rng::new(seed, Stream::Process);
        let store_count = config.stores + config.spare_stores;
        let process_count = store_count + config.schedulers;
        let processes: Vec<Process> = (0..process_count)
            .map(|_| Process::new(random_clock(&mut process_rng, config.drift_ppm_max)))
            .collect();
        let network = Network::new(process_count, config.network, Rng::new(seed, Stream::Network));
        let node_places: Vec<usize> = (store_count..process_count).collect();
        let nodes = scheduler::region(&node_places);
        let faults = Rng::new(seed, Stream::Faults);
        let operations = Rng::new(seed, Stream::Operations);
        let kinds = config.operations.clone();
        let interval = config.operation_interval;
        let mut cluster = Cluster {
            queue: Queue::default(),
            network,
            processes,
            store_count,
            disk: config.disk,
            nemesis: Nemesis::new(config.faults.clone(), config.fault_interval, faults),
            operation_driver: OperationDriver::new(kinds, interval, operations),
            coverage: FaultCoverage::new(config.election_timeout().times(3)),
            idle_until: Nanos::ZERO,
            pending_peers: BTreeMap::new(),
            sequence: VecDeque::new(),
            ignore_instructions: false,
            next_peer_id: SCRIPT_PEER_IDS,
            scripted_request: None,
            held: Default::default(),
            second: None,
            draining_stores: BTreeSet::new(),
            calls: Calls::new(Rng::new(seed, Stream::Clients), &config, record),
            txns: Transactions::new(seed, &config, &layout),
            model: ClusterModel::new(&layout.regions, &nodes),
            layout,
            config,
            store_config,
            invariants: Invariants::default(),
            leader_since: BTreeMap::new(),
            lagging_since: BTreeMap::new(),
            apply_time_max: None,
            loads_regions_late: seed % 8 == 5,
            shares_wall_clock: false,
            changed_at: BTreeMap::new(),
            notices: VecDeque::new(),
            disk_rng: Rng::new(seed, Stream::Disk),
            process_rng,
            last_received: BTreeMap::new(),
            store_heard: BTreeMap::new(),
            instructed_transfers: Vec::new(),
            columns: BTreeMap::new(),
            cf: RawCf::Default,
            recorder: Recorder::default(),
            trace: Trace::new(timeline),
            counts: Counts::default(),
        };
        cluster.write_scheduler_records();
        cluster.misadjust_scheduler_clocks();
        let present = (0..cluster.config.stores).chain(store_count..process_count);
        for store in present {
            cluster.processes[store].joined = true;
            let delay = cluster.process_rng.span(Nanos::ZERO, cluster.config.tick);
            cluster.queue.after(delay, Event::Fault(super::faults::Fault::Restart(store)));
        }
        cluster
    }

    /// Current virtual time.
    pub fn now(&self) -> Nanos {
        self.queue.now()
    }

    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    pub fn config(&self) -> &SimConfig {
        &self.config
    }

    /// Processes events until there is a notice or no event is due by `end`.
    pub fn run_until(&mut self, end: Nanos) -> Result<Option<Notice>, Failure> {
        loop {
            if let Some(notice) = self.notices.pop_front() {
                return Ok(Some(notice));
            }
            if !self.step(end)? {
                return Ok(None);
            }
        }
    }

    /// Processes one event. Returns false if none is due by `end`.
    pub(super) fn step(&mut self, end: Nanos) -> Result<bool, Failure> {
        let Some(event) = self.queue.next_until(end) else { return Ok(false) };
        self.dispatch(event).map(|()| true)
    }

    /// Requests a [`Notice::Wake`] after `delay`.
    pub fn wake_after(&mut self, delay: Nanos, name: u64) {
        self.queue.after(delay, Event::Wake { name });
    }

    fn dispatch(&mut self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Store { store, incarnation, event } => {
                self.deliver_event(store, incarnation, event)?
            }
            Event::ClientReply { attempt, answer } => self.on_client_reply(attempt, answer)?,
            Event::AttemptTimeout { attempt } => self.on_attempt_timeout(attempt)?,
            Event::Wake { name } => self.notices.push_back(Notice::Wake(name)),
            Event::Fault(fault) => self.apply_fault(fault)?,
            Event::NextFault => self.inject_fault(),
            Event::NextOperation => self.run_next_operation(),
        }
        Ok(())
    }

    /// Begins to inject faults and to run operations.
    pub fn begin_faults(&mut self) {
        self.schedule_next_operation();
        self.schedule_next_fault();
    }

    /// On a link that keeps the order of messages, each long delay holds up all later messages. If
    /// there are many, the link is always late by several election timeouts, and no leader lasts.
    pub fn make_long_delays_rarer(&mut self) {
        let mut config = self.network.config();
        config.tail_per_mille /= 4;
        self.network.set_config(config);
    }

    fn schedule_next_fault(&mut self) {
        if let Some(pause) = self.nemesis.pause() {
            self.queue.after(pause, Event::NextFault);
        }
    }

    fn inject_fault(&mut self) {
        let view = View {
            stores: self.store_count,
            leaders: self.leaders(),
            election: self.config.election_timeout(),
            nodes: self.scheduler_nodes(),
            node_leader: self.leader_of(scheduler::SCHEDULER_REGION),
        };
        if let Some((kind, plan)) = self.nemesis.next_fault(&view) {
            self.coverage.fault(self.queue.now(), kind);
            for (delay, fault) in plan {
                self.queue.after(delay, Event::Fault(fault));
            }
        }
        self.counts.faults = self.nemesis.counts.clone();
        self.schedule_next_fault();
    }

    /// The live regions and their leaders.
    fn leaders(&self) -> Vec<(u64, Option<usize>)> {
        self.regions().iter().map(|region| (region.id, self.leader_of(region.id))).collect()
    }

    /// Counts a change of the cluster for the fault coverage.
    pub(super) fn record_change(&mut self, change: Change) {
        self.coverage.change(self.queue.now(), change);
    }

    /// Schedules an event for the store's current incarnation.
    pub(super) fn schedule(&mut self, store: usize, delay: Nanos, event: StoreEvent) {
        let incarnation = Some(self.processes[store].incarnation);
        self.queue.after(delay, Event::Store { store, incarnation, event });
    }
}

fn random_clock(rng: &mut Rng, drift_ppm_max: u64) -> Clock {
    let origin = rng.span(Nanos::secs(1), Nanos::secs(10_000));
    let drift_ppm = rng.between(0, 2 * drift_ppm_max).cast_signed() - drift_ppm_max.cast_signed();
    Clock::new(origin, drift_ppm)
}
