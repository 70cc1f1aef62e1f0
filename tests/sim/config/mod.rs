//! Configuration of a run, drawn from its seed.
//!
//! This is swarm testing (Groce et al., *Swarm Testing*, ISSTA 2012): each seed disables some
//! faults and sets some sizes to extremes, so that many seeds together cover rare combinations.

use crate::faults::FaultKind;
use crate::network::NetworkConfig;
use crate::operations::OperationKind;
use crate::rng::{Rng, Stream};
use crate::time::Nanos;

mod availability;
mod backups;
mod guarded;
mod lost_majority;
mod overload;
mod store;
mod txn;

pub use store::store_config;
pub use txn::TxnConfig;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// Reads rely on the leader's lease, and bypass the store loop where possible.
    Lease,
    /// A majority confirms each read. No clock is trusted, so those of paused machines stand still.
    ReadIndex,
    /// Each read relies on the lease or asks the store loop, at random.
    Mixed,
}

#[derive(Clone, Copy, Debug)]
pub struct DiskConfig {
    /// Mean duration of a sync.
    pub sync_mean: Nanos,
    /// Syncs that take up to `stall_max` longer, per mille.
    pub stall_per_mille: u64,
    pub stall_max: Nanos,
}

impl DiskConfig {
    /// The disk after the faults have ended.
    pub const HEALTHY: DiskConfig =
        DiskConfig { sync_mean: Nanos::micros(500), stall_per_mille: 0, stall_max: Nanos::ZERO };
}

/// A set of values that are drawn together, for situations that need several unusual values at once
/// and would otherwise be too rare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// All values are drawn independently.
    Plain,
    /// Frequent splits, merges and membership changes on stores that apply slowly.
    SplitMerge,
    /// Regions are often idle, while stores are partitioned, stop or lag.
    IdleRegions,
    /// The scheduler has much to do while its leader and clocks change.
    SchedulerFailover,
    /// Many transactions on few keys, whose regions change.
    Transactions,
    /// Disks hang, and stores come back that lack many log entries, while the others must serve.
    Overload,
    /// The scheduler's records are rolled back, then emptied and recovered, under transactions.
    LostSchedulers,
    /// At the end, stores are lost for good, and `recover` runs under faults.
    LostMajority,
    /// One partial failure at a time, during which all regions must serve.
    Availability,
}

impl Profile {
    pub const ALL: [Profile; 9] = [
        Profile::Plain,
        Profile::SplitMerge,
        Profile::IdleRegions,
        Profile::SchedulerFailover,
        Profile::Transactions,
        Profile::Overload,
        Profile::LostSchedulers,
        Profile::LostMajority,
        Profile::Availability,
    ];
}

/// Everything that distinguishes runs, except the random numbers drawn while they execute.
#[derive(Clone, Debug)]
pub struct SimConfig {
    pub profile: Profile,
    /// Initial number of stores.
    pub stores: usize,
    /// Stores that may join later.
    pub spare_stores: usize,
    /// Number of scheduler nodes.
    pub schedulers: usize,
    /// Replicas of each region.
    pub replicas: usize,
    /// Initial number of regions.
    pub regions: usize,
    /// Number of groups of keys; at least `regions`.
    pub groups: usize,
    pub tick: Nanos,
    pub election_timeout_ticks: u32,
    pub heartbeat_interval_ticks: u32,
    /// Applied entries after which a log is compacted.
    pub log_gc_entries: u64,
    /// Entry bytes in one append message.
    pub message_entries_bytes_max: u64,
    /// Bytes of committed entries in one `Ready`.
    pub ready_committed_bytes_max: u64,
    /// Unacknowledged append messages per follower.
    pub inflight_messages_max: usize,
    pub read_mode: ReadMode,
    /// Whether the requests of clients pass through nodes, which add their support.
    pub forwards_support: bool,
    /// Number of raw clients.
    pub clients: usize,
    /// Mean pause of a client between two calls.
    pub think_time: Nanos,
    /// Calls that are replaced by a get, per mille. Without writes all logs are equally up to date,
    /// so that any member can be elected.
    pub reads_per_mille: u64,
    /// Raw calls that fill or empty a table, per mille.
    pub table_per_mille: u64,
    /// Calls that begin with a random member as the presumed leader, per mille.
    pub misrouted_per_mille: u64,
    /// Writes without a session, per mille.
    pub plain_per_mille: u64,
    /// Callers give some puts little time, so that a partitioned leader collects many proposals.
    pub short_put_timeouts: bool,
    /// Whether the run checks after each `Ready` that a lease read would be current.
    pub probe_leases: bool,
    /// Keys of each kind (plain, deletable, appended) per group.
    pub keys: u64,
    /// The network while faults occur.
    pub network: NetworkConfig,
    /// The disks while faults occur.
    pub disk: DiskConfig,
    /// Time for which a store loop does nothing else when it reads a value from the engine.
    pub engine_read: Nanos,
    /// Stores have leases of different lengths, which change with each start.
    pub mixed_leases: bool,
    /// The memory for a store's notes of changed raw keys. If it is set, stores ask the scheduler
    /// which keys are followed.
    pub change_notes_bytes: Option<usize>,
    /// Largest clock drift, in parts per million.
    pub drift_ppm_max: u64,
    /// The schedulers' time advances in steps of this size. Within one, timestamps are consecutive.
    pub scheduler_step_ms: u64,
    /// Mean duration of an apply batch.
    pub apply_mean: Nanos,
    /// Kinds of faults; empty for a run without any.
    pub faults: Vec<FaultKind>,
    /// Mean time between two faults.
    pub fault_interval: Nanos,
    pub operations: Vec<OperationKind>,
    /// Mean time between two operations.
    pub operation_interval: Nanos,
    /// Size above which a region is split.
    pub region_max_bytes: u64,
    /// Ticks without activity after which a region is idle; with 0 it never is.
    pub hibernate_ticks: u32,
    /// Ticks between a leader's region heartbeats to the scheduler.
    pub report_ticks: u32,
    /// Ticks after which a merge that cannot complete is rolled back.
    pub merge_timeout_ticks: u32,
    /// Whether the scheduler balances leaders and regions.
    pub balance: bool,
    /// Whether the scheduler merges small regions.
    pub merge_small: bool,
    /// Duration of the phase with faults.
    pub fault_phase: Nanos,
    pub txn: TxnConfig,
}

impl SimConfig {
    /// Draws the configuration of `seed`.
    pub fn draw(seed: u64) -> SimConfig {
        let mut config = SimConfig::draw_each(seed);
        config.join(&mut Rng::new(seed, Stream::Profile));
        // Transactions have a random stream of their own, so that they do not change other seeds.
        let rng = &mut Rng::new(seed, Stream::Transactions);
        if config.profile == Profile::Plain && rng.chance(200) {
            config.apply_transactions(rng);
        }
        let overload_rng = &mut Rng::new(seed, Stream::Overload);
        if config.profile == Profile::Plain && overload_rng.chance(150) {
            config.apply_overload(overload_rng);
        }
        let loss_rng = &mut Rng::new(seed, Stream::LostSchedulers);
        if config.profile == Profile::Plain && loss_rng.chance(100) {
            config.apply_lost_schedulers(loss_rng);
        }
        let availability_rng = &mut Rng::new(seed, Stream::Availability);
        if config.profile == Profile::Plain && availability_rng.chance(150) {
            config.apply_availability(availability_rng);
        }
        let majority_rng = &mut Rng::new(seed, Stream::LostMajority);
        if config.profile == Profile::Plain && majority_rng.chance(150) {
            config.apply_lost_majority(majority_rng);
        }
        config.txn = TxnConfig::draw(rng, &config);
        config.table_per_mille = *rng.pick(&[0, 0, 0, 0, 60]);
        config
    }

    /// One region on all stores, with TinyKV's timeouts, and no clients, faults or operations.
    pub fn without_faults(stores: usize) -> SimConfig {
        SimConfig {
            txn: TxnConfig::none(),
            profile: Profile::Plain,
            stores,
            spare_stores: 0,
            schedulers: 1,
            replicas: stores,
            regions: 1,
            groups: 1,
            tick: Nanos::millis(50),
            election_timeout_ticks: 10,
            heartbeat_interval_ticks: 2,
            log_gc_entries: 128_000,
            message_entries_bytes_max: 1 << 20,
            ready_committed_bytes_max: 1 << 20,
            inflight_messages_max: 256,
            read_mode: ReadMode::Lease,
            forwards_support: false,
            clients: 0,
            think_time: Nanos::millis(5),
            reads_per_mille: 0,
            table_per_mille: 0,
            misrouted_per_mille: 0,
            plain_per_mille: 0,
            short_put_timeouts: false,
            probe_leases: false,
            keys: 0,
            network: NetworkConfig::HEALTHY,
            disk: DiskConfig::HEALTHY,
            engine_read: Nanos::ZERO,
            mixed_leases: false,
            change_notes_bytes: None,
            drift_ppm_max: 0,
            scheduler_step_ms: 1,
            apply_mean: Nanos::micros(50),
            faults: Vec::new(),
            fault_interval: Nanos::secs(1),
            operations: Vec::new(),
            operation_interval: Nanos::secs(1),
            region_max_bytes: 1 << 20,
            hibernate_ticks: 0,
            report_ticks: 2,
            merge_timeout_ticks: 40,
            balance: false,
            merge_small: false,
            fault_phase: Nanos::ZERO,
        }
    }

    /// Draws every value independently.
    fn draw_each(seed: u64) -> SimConfig {
        let rng = &mut Rng::new(seed, Stream::SimConfig);
        let stores = *rng.pick(&[1, 3, 3, 3, 3, 3, 4, 5, 5, 5]);
        let replicas = if rng.chance(500) { stores } else { stores.min(3) };
        let regions = *rng.pick(&[1, 1, 1, 2, 3]);
        let tick = Nanos::millis(*rng.pick(&[10, 20, 50]));
        let election_timeout_ticks = *rng.pick(&[5, 7, 10, 10, 20]);
        let election = tick.times(u64::from(election_timeout_ticks));
        SimConfig {
            profile: Profile::Plain,
            stores,
            spare_stores: *rng.pick(&[0, 0, 1, 2]),
            schedulers: *rng.pick(&[1, 1, 3]),
            replicas,
            regions,
            groups: rng.between(regions as u64, 4) as usize,
            tick,
            election_timeout_ticks,
            heartbeat_interval_ticks: *rng.pick(&[1, 1, 2]),
            log_gc_entries: *rng.pick(&[5, 10, 20, 50, 200]),
            message_entries_bytes_max: *rng.pick(&[0, 64, 256, 4096, 1 << 20]),
            ready_committed_bytes_max: *rng.pick(&[1, 64, 256, 4096, 1 << 20]),
            inflight_messages_max: *rng.pick(&[1, 2, 8, 64]),
            forwards_support: Rng::new(seed, Stream::ForwardedSupport).chance(300),
            read_mode: *rng.pick(&[
                ReadMode::Lease,
                ReadMode::ReadIndex,
                ReadMode::ReadIndex,
                ReadMode::Mixed,
            ]),
            clients: rng.between(2, 6) as usize,
            think_time: Nanos::millis(*rng.pick(&[2, 5, 20, 50])),
            reads_per_mille: *rng.pick(&[0, 0, 0, 700, 970, 998]),
            table_per_mille: 0,
            misrouted_per_mille: *rng.pick(&[0, 50, 200, 400]),
            short_put_timeouts: rng.chance(300),
            probe_leases: rng.chance(500),
            keys: rng.between(1, 3),
            network: draw_network(rng, election),
            disk: draw_disk(rng, election),
            engine_read: Nanos::ZERO,
            drift_ppm_max: *rng.pick(&[0, 1_000, 50_000, 100_000]),
            scheduler_step_ms: 1,
            apply_mean: *rng.pick(&[
                Nanos::micros(20),
                Nanos::micros(500),
                Nanos::millis(10),
                Nanos(election.0 / 4),
            ]),
            faults: draw_faults(rng),
            fault_interval: election.times(rng.between(1, 4)),
            operations: draw_operations(rng),
            operation_interval: election.times(rng.between(1, 6)),
            region_max_bytes: *rng.pick(&[60, 300, 2_000, 1 << 20]),
            hibernate_ticks: *rng.pick(&[0, 3, 5, 10, 20]),
            report_ticks: *rng.pick(&[2, 5, 10, 20]),
            merge_timeout_ticks: election_timeout_ticks * *rng.pick(&[2, 5, 10]),
            balance: rng.chance(500),
            merge_small: rng.chance(250),
            mixed_leases: rng.chance(400),
            change_notes_bytes: None,
            plain_per_mille: *rng.pick(&[0, 100, 500]),
            fault_phase: election.times(150).max(Nanos::secs(10)).min(Nanos::secs(60)),
            txn: TxnConfig::none(),
        }
    }

    /// Draws a profile and applies it.
    fn join(&mut self, rng: &mut Rng) {
        use Profile::{IdleRegions, Plain, SchedulerFailover, SplitMerge};
        self.profile = *rng.pick(&[
            Plain,
            Plain,
            Plain,
            Plain,
            Plain,
            Plain,
            SplitMerge,
            SplitMerge,
            IdleRegions,
            SchedulerFailover,
        ]);
        if self.profile == Plain {
            return;
        }
        // Moving peers needs a spare store.
        self.stores = self.stores.max(3);
        self.spare_stores = self.spare_stores.max(1);
        self.replicas = 3;
        let election = self.election_timeout();
        self.fault_interval = election.times(rng.between(1, 2));
        self.operation_interval = Nanos(election.0 / rng.between(1, 3));
        match self.profile {
            Plain
            | Profile::Transactions
            | Profile::Overload
            | Profile::LostSchedulers
            | Profile::LostMajority
            | Profile::Availability => {}
            SplitMerge => self.apply_split_merge(rng, election),
            IdleRegions => self.apply_idle_regions(rng, election),
            SchedulerFailover => self.apply_scheduler_failover(rng),
        }
    }

    fn apply_split_merge(&mut self, rng: &mut Rng, election: Nanos) {
        use FaultKind as F;
        use OperationKind as O;
        self.apply_mean =
            *rng.pick(&[Nanos::micros(500), Nanos::millis(10), Nanos(election.0 / 4)]);
        self.log_gc_entries = *rng.pick(&[5, 10, 20]);
        self.operations = some(
            rng,
            &[O::Split, O::Merge, O::Sequence],
            &[
                O::SplitMany,
                O::SchedulerSplit,
                O::SchedulerMerge,
                O::AddPeer,
                O::Promote,
                O::RemovePeer,
                O::JointChange,
                O::SchedulerMove,
                O::Transfer,
            ],
        );
        self.faults = some(
            rng,
            &[F::SlowApply],
            &[
                F::Isolate,
                F::OneWay,
                F::Clog,
                F::Crash,
                F::CrashLeader,
                F::Pause,
                F::Transfer,
                F::DeposedLeaderReturns,
            ],
        );
    }

    fn apply_idle_regions(&mut self, rng: &mut Rng, election: Nanos) {
        use FaultKind as F;
        use OperationKind as O;
        self.hibernate_ticks = *rng.pick(&[2, 3, 5]);
        // Clients are idle for about ten election timeouts at a time and need time to work in
        // between. Every fault wakes regions.
        self.operation_interval = election.times(rng.between(4, 12));
        self.fault_interval = election.times(rng.between(3, 10));
        self.network.loss_per_mille = *rng.pick(&[self.network.loss_per_mille, 50, 200]);
        self.think_time = *rng.pick(&[self.think_time, Nanos(election.0 / 4), election]);
        self.operations = some(
            rng,
            &[O::Idle, O::Idle],
            &[O::Split, O::Merge, O::AddPeer, O::Transfer, O::SchedulerMove, O::LoseStore],
        );
        self.faults = some(
            rng,
            &[F::Isolate],
            &[
                F::OneWay,
                F::RandomLinks,
                F::Clog,
                F::Pause,
                F::Kill,
                F::Crash,
                F::GracefulStop,
                F::SlowDisk,
                F::SlowApply,
                F::StaggeredLeaderLoss,
            ],
        );
    }

    fn apply_scheduler_failover(&mut self, rng: &mut Rng) {
        use FaultKind as F;
        use OperationKind as O;
        self.schedulers = *rng.pick(&[1, 3, 3]);
        self.balance = true;
        self.report_ticks = *rng.pick(&[2, 5]);
        self.operations = some(
            rng,
            &[O::SchedulerMove],
            &[
                O::Split,
                O::SchedulerSplit,
                O::SchedulerMerge,
                O::SchedulerScatter,
                O::AddPeer,
                O::Join,
                O::DrainStore,
                O::LoseStore,
            ],
        );
        self.faults = some(
            rng,
            &[F::ClockJump, F::CrashScheduler],
            &[
                F::PauseScheduler,
                F::IsolateScheduler,
                F::Isolate,
                F::Crash,
                F::SlowDisk,
                F::SlowApply,
            ],
        );
    }

    fn apply_transactions(&mut self, rng: &mut Rng) {
        use FaultKind as F;
        use OperationKind as O;
        self.profile = Profile::Transactions;
        self.stores = self.stores.max(3);
        self.replicas = 3;
        self.regions = self.regions.max(2);
        self.groups = self.regions;
        // Other profiles test the raw clients.
        self.clients = 2;
        self.think_time = self.election_timeout();
        self.fault_phase =
            self.election_timeout().times(100).max(Nanos::secs(10)).min(Nanos::secs(30));
        self.operations = some(
            rng,
            &[O::Split],
            &[
                O::Merge,
                O::SchedulerMerge,
                O::SplitMany,
                O::Transfer,
                O::SchedulerMove,
                O::AddPeer,
                O::Promote,
            ],
        );
        self.faults = some(
            rng,
            &[F::Transfer],
            &[
                F::Crash,
                F::CrashLeader,
                F::Isolate,
                F::Pause,
                F::SlowApply,
                F::SlowDisk,
                F::CrashScheduler,
                F::IsolateScheduler,
                F::ClockJump,
            ],
        );
    }

    fn apply_lost_schedulers(&mut self, rng: &mut Rng) {
        self.apply_transactions(rng);
        self.profile = Profile::LostSchedulers;
        self.operations.push(OperationKind::Merge);
        self.operation_interval = self.election_timeout();
        self.faults.push(FaultKind::CrashScheduler);
        self.fault_phase = self.election_timeout().times(30);
    }

    /// The election timeout without its random part.
    pub fn election_timeout(&self) -> Nanos {
        self.tick.times(u64::from(self.election_timeout_ticks))
    }
}

fn draw_network(rng: &mut Rng, election: Nanos) -> NetworkConfig {
    NetworkConfig {
        loss_per_mille: *rng.pick(&[0, 0, 5, 20, 100, 200]),
        duplicate_per_mille: *rng.pick(&[0, 0, 10, 50, 200]),
        delay_min: Nanos::micros(50),
        delay_max: *rng.pick(&[Nanos::millis(1), Nanos::millis(5), Nanos(election.0 / 20)]),
        tail_per_mille: *rng.pick(&[0, 0, 5, 20, 50]),
        tail_max: *rng.pick(&[election, election.times(2), election.times(5)]),
        reorder: rng.chance(500),
    }
}

fn draw_disk(rng: &mut Rng, election: Nanos) -> DiskConfig {
    DiskConfig {
        sync_mean: *rng.pick(&[
            Nanos::micros(50),
            Nanos::millis(1),
            Nanos::millis(5),
            Nanos::millis(20),
        ]),
        stall_per_mille: *rng.pick(&[0, 0, 5, 20]),
        stall_max: election.times(2),
    }
}

/// All of `always` and a random half of `often`.
fn some<T: Copy>(rng: &mut Rng, always: &[T], often: &[T]) -> Vec<T> {
    let mut drawn = always.to_vec();
    drawn.extend(often.iter().filter(|_| rng.chance(500)));
    drawn
}

/// Most seeds get about half of the operations, some none.
fn draw_operations(rng: &mut Rng) -> Vec<OperationKind> {
    match rng.below(10) {
        0 | 1 => Vec::new(),
        2 => OperationKind::ALL.to_vec(),
        3 => vec![OperationKind::Split, OperationKind::Merge, OperationKind::SchedulerMerge],
        _ => {
            let mut drawn = OperationKind::ALL.to_vec();
            drawn.retain(|_| rng.chance(500));
            drawn
        }
    }
}

/// Most seeds get about half of the kinds; some get a single kind, all, or none.
fn draw_faults(rng: &mut Rng) -> Vec<FaultKind> {
    match rng.below(12) {
        0 => Vec::new(),
        1 => FaultKind::ALL.to_vec(),
        2 => vec![*rng.pick(&FaultKind::ALL)],
        _ => {
            let mut drawn = FaultKind::ALL.to_vec();
            drawn.retain(|_| rng.chance(500));
            drawn
        }
    }
}
