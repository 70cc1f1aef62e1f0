//! Runs one seed, from its configuration to its report.

use super::backups;
use super::call::Outcome;
use super::cluster::{CallOptions, Cluster, Notice, Setup};
use super::config::{Profile, SimConfig, store_config};
use super::guarded;
use super::invariants::Failure;
use super::layout::Layout;
use super::report::Report;
use super::time::Nanos;
use super::trace::{TIMELINE_LINES_MAX, Timeline};
use super::txn::keys::Keys;
use super::workload::{Workload, add_table};
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Election timeouts, after the faults have ended, within which every region must serve requests
/// and every replica must catch up.
const CONVERGENCE_ELECTIONS_MAX: u64 = 40;
/// The time for convergence is multiplied by this if a store was lost.
const REPLACEMENT_FACTOR: u64 = 10;
/// Upper bound on the delay of a repair by two earlier operators that fail only by timeout.
pub(super) const FAILED_OPERATORS_MAX: Nanos = Nanos::secs(300);
/// An operator repeats a refused instruction after a fixed time, independent of the election
/// timeout.
const OPERATOR_RETRY_MAX: Nanos = Nanos::secs(30);
/// Transactions wait for the locks of crashed clients and for the stores' lock timeouts, both
/// independent of the election timeout.
const LOCK_WAIT_MAX: Nanos = Nanos::secs(30);
/// Election timeouts of fault-free work after the cluster has converged.
const FAULT_FREE_ELECTIONS: u64 = 6;
/// A run with fewer successful calls tests too little, and fails.
const OK_CALLS_MIN: u64 = 40;
/// Dense faults let few calls through, so their phase is repeated, at most this often, until
/// [`OK_CALLS_MIN`] calls have succeeded.
const FAULT_PHASES_MAX: usize = 6;
/// The fewest committed transactions, if the run has clients for them.
const COMMITS_MIN: u64 = 1;
/// Timer of the periodic checks. The clients' timers have the clients' numbers.
const WAKE_CHECK: u64 = u64::MAX;

thread_local! {
    /// The last panic message of this thread with its source location, which the panic payload
    /// lacks.
    static LAST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Stores a panic message for the report; to be called from a panic hook.
pub fn record_panic(text: &str) {
    LAST_PANIC.with(|last| *last.borrow_mut() = Some(text.to_owned()));
}

pub fn run(seed: u64) -> Report {
    run_with(seed, Timeline::none())
}

/// Repeats a failed run with a timeline of the events before the failure or, if a history is not
/// linearizable, around the violating operation.
pub fn explain(failed: &Report) -> Report {
    explain_with(failed, |timeline| run_with(failed.seed, timeline))
}

/// Works like [`explain`] for any run, which `repeat` executes again.
pub fn explain_with(failed: &Report, repeat: impl Fn(Timeline) -> Report) -> Report {
    let Some(focus) = failed.focus.clone() else {
        return repeat(Timeline::last(TIMELINE_LINES_MAX));
    };
    let focus = Some(focus);
    let mut report = repeat(Timeline { lines_max: usize::MAX, focus });
    let moment = failed.failure.as_deref().and_then(first_moment);
    let about = |line: &String| moment.as_ref().is_some_and(|moment| line.contains(moment));
    let lines = &mut report.timeline;
    if let Some(last) = lines.iter().rposition(about) {
        lines.truncate(last + TIMELINE_LINES_MAX / 8);
    }
    let surplus = lines.len().saturating_sub(TIMELINE_LINES_MAX / 2);
    lines.drain(..surplus);
    report
}

/// The first [`Moment`](crate::checkers::Moment) (`#123`) in a violation, as the timeline writes
/// it.
fn first_moment(failure: &str) -> Option<String> {
    let digits = failure.split('#').nth(1)?.chars().take_while(char::is_ascii_digit);
    Some(format!("#{} ", digits.collect::<String>()))
}

pub fn run_with(seed: u64, timeline: Timeline) -> Report {
    let report = run_configured(seed, SimConfig::draw(seed), timeline, &Run::random_faults);
    let gateways = run_gateways(seed);
    let drill = if backups::is_part_of(seed) { run_backups(seed) } else { Report::default() };
    let nodes = run_nodes(seed);
    let commits = if guarded::is_part_of(seed) { run_guarded(seed) } else { Report::default() };
    let hash = report.hash ^ gateways.hash ^ drill.hash ^ nodes.hash ^ commits.hash;
    let failure = report.failure.clone().or(gateways.failure).or(drill.failure).or(nodes.failure);
    let failure = failure.or(commits.failure);
    Report {
        hash,
        failure,
        gateways: gateways.gateways,
        backups: drill.backups,
        guarded: commits.guarded,
        ..report
    }
}

/// Runs only the backup drill of a seed.
pub fn run_backups(seed: u64) -> Report {
    match run_part(seed, backups::run) {
        Ok(counts) => Report { seed, hash: counts.hash, backups: counts, ..Report::default() },
        Err(failure) => Report { seed, failure: Some(failure), ..Report::default() },
    }
}

/// Runs only the part of a seed that has gateways for etcd's API.
pub fn run_gateways(seed: u64) -> Report {
    match run_part(seed, super::etcd::run) {
        Ok(gateways) => Report { seed, hash: gateways.hash, gateways, ..Report::default() },
        Err(failure) => Report { seed, failure: Some(failure), ..Report::default() },
    }
}

/// Runs only the part of a seed that has nodes and their operator.
pub fn run_nodes(seed: u64) -> Report {
    match run_part(seed, super::nodes::run) {
        Ok(hash) => Report { seed, hash, ..Report::default() },
        Err(failure) => Report { seed, failure: Some(failure), ..Report::default() },
    }
}

/// Runs only the guarded commits of a seed.
pub fn run_guarded(seed: u64) -> Report {
    match run_part(seed, guarded::run) {
        Ok(counts) => Report { seed, hash: counts.hash, guarded: counts, ..Report::default() },
        Err(failure) => Report { seed, failure: Some(failure), ..Report::default() },
    }
}

/// Runs a part of a seed that has a world of its own. A panic is its failure.
fn run_part<T>(seed: u64, part: fn(u64) -> Result<T, Failure>) -> Result<T, String> {
    let outcome = catch_unwind(|| part(seed).map_err(|failure| failure.to_string()));
    outcome.unwrap_or_else(|panic| Err(describe_panic(&*panic)))
}

fn describe_panic(panic: &(dyn std::any::Any + Send)) -> String {
    let noted = LAST_PANIC.with(|last| last.borrow_mut().take());
    format!("panic: {}", noted.unwrap_or_else(|| panic_text(panic)))
}

/// The part of a run between the start of the clients and the recovery.
type FaultPhase<'a> = &'a dyn Fn(&mut Run) -> Result<(), Failure>;

pub(super) fn run_configured(
    seed: u64,
    config: SimConfig,
    timeline: Timeline,
    faults: FaultPhase<'_>,
) -> Report {
    let shared = RefCell::new(Report { seed, ..Report::default() });
    let caught = catch_unwind(AssertUnwindSafe(|| {
        let mut run = Run::new(seed, config, timeline);
        // Dropping this fills the report, even if the run panics.
        let guard = FillReport { run: &mut run, report: &shared };
        guard.run.execute(faults)?;
        // This may lose acknowledged writes, so it follows the checks of the histories.
        if guard.run.cluster.config().profile == Profile::LostMajority {
            guard.run.lose_majority()?;
        }
        Ok::<(), Failure>(())
    }));
    let mut report = shared.into_inner();
    report.failure = match caught {
        Ok(Ok(())) => None,
        Ok(Err(broken)) => Some(broken.to_string()),
        Err(panic) => Some(describe_panic(&*panic)),
    };
    report
}

/// Copies the final state of a run into the report when it is dropped.
struct FillReport<'a> {
    run: &'a mut Run,
    report: &'a RefCell<Report>,
}

impl Drop for FillReport<'_> {
    fn drop(&mut self) {
        self.run.fill(&mut self.report.borrow_mut());
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    text.unwrap_or_else(|| "panic without a message".to_owned())
}

pub(super) struct Run {
    pub(super) cluster: Cluster,
    pub(super) workload: Workload,
    /// Whether clients make further calls.
    working: bool,
    /// Whether the raw clients postpone their next calls.
    pub(super) clients_paused: bool,
    /// The key of a violation, to select the timeline's lines.
    focus: Option<String>,
    /// Successful calls by client since the faults ended.
    pub(super) successful_calls: Vec<u64>,
}

impl Run {
    fn new(seed: u64, config: SimConfig, timeline: Timeline) -> Run {
        let replication = (config.stores, config.replicas);
        let mut layout = Layout::new(replication, (config.regions, config.groups), config.keys);
        if seed.is_multiple_of(2) {
            layout = layout.with_common_prefixes();
        }
        if config.txn.clients > 0 {
            let keys = Keys::new(&layout, config.txn.keys);
            layout.transactional = keys.all().into_iter().collect();
        }
        if config.table_per_mille > 0 {
            add_table(&mut layout);
        }
        let workload = Workload::new(seed, &config, layout.clone());
        let store_config = store_config(seed, &config);
        let successful_calls = vec![0; config.clients];
        let setup = Setup { seed, config, layout, store_config, timeline, record: true };
        Run {
            cluster: Cluster::new(setup),
            workload,
            working: true,
            clients_paused: false,
            focus: None,
            successful_calls,
        }
    }

    pub(super) fn random_faults(&mut self) -> Result<(), Failure> {
        self.cluster.begin_faults();
        for _ in 0..FAULT_PHASES_MAX {
            self.run_for(self.cluster.config().fault_phase)?;
            if self.ok_calls() >= OK_CALLS_MIN {
                break;
            }
            self.cluster.make_long_delays_rarer();
        }
        Ok(())
    }

    fn ok_calls(&self) -> u64 {
        self.cluster.recorder.counts.ok() + self.cluster.txn_counts().committed
    }

    fn execute(&mut self, faults: FaultPhase<'_>) -> Result<(), Failure> {
        let election = self.cluster.config().election_timeout();
        for client in 0..self.workload.clients() {
            let pause = self.workload.pause();
            self.cluster.wake_after(election.times(2) + pause, client);
        }
        self.cluster.wake_after(election, WAKE_CHECK);
        self.run_for(election.times(2))?;
        self.cluster.begin_transactions();
        faults(self)?;

        self.cluster.heal()?;
        self.cluster.watch_transactions();
        self.wait_for_service(election)?;
        let limit = election.times(CONVERGENCE_ELECTIONS_MAX);
        let timeout = limit.max(LOCK_WAIT_MAX);
        let served = "every client's transactions are served";
        self.wait_until(served, timeout, Cluster::serves_transactions)?;
        self.run_for(election.times(FAULT_FREE_ELECTIONS))?;
        self.wait_until("every store knows the time", timeout, Cluster::stores_know_the_time)?;
        if self.cluster.config().profile == Profile::Overload {
            self.check_progress(election)?;
            self.wait_for_service(election)?;
        }
        if self.cluster.config().profile == Profile::Availability {
            self.check_availability()?;
            self.wait_for_service(election)?;
        }
        if self.cluster.config().profile == Profile::LostSchedulers {
            self.lose_schedulers(election)?;
            self.wait_for_service(election)?;
        }
        self.working = false;
        self.cluster.end_transactions();
        self.end_calls(limit, timeout)?;
        // Replacing a lost store, or a replica with wrong data, takes several steps, each of which
        // waits for a heartbeat.
        let lost = self.cluster.counts.stores_lost + self.cluster.counts.damaged > 0;
        let repair = match lost {
            true => limit.times(REPLACEMENT_FACTOR).max(FAILED_OPERATORS_MAX),
            false => limit.max(OPERATOR_RETRY_MAX),
        };
        // This is checked before the final reads, which may cause heartbeats.
        self.wait_until("every replica catches up", repair, Cluster::has_converged)?;
        self.wait_for_rest(repair)?;
        self.end_transactions(timeout)?;
        for call in self.workload.final_reads() {
            self.cluster.submit(self.workload.clients(), call, CallOptions::UNTIL_ANSWERED);
        }
        self.wait_until("every read ends", limit, |cluster| cluster.open_calls() == 0)?;
        let converged =
            |cluster: &Cluster| cluster.has_converged() && cluster.check_agreement().is_ok();
        let converged =
            self.wait_until("every replica and the scheduler catch up", repair, converged);
        // Report the difference instead of the timeout, if there is one.
        converged.map_err(|late| self.cluster.check_agreement().err().unwrap_or(late))?;
        let data = self.cluster.audit()?;
        let checked = self.cluster.recorder.check(&data);
        checked.map_err(|(key, violation)| {
            self.focus = (!key.is_empty()).then(|| format!("{key:?}"));
            let what = format!("key {key:?}: {}", violation.what);
            Failure::new("I7 reads are linearizable, I5 acknowledged writes survive", what)
        })?;
        self.cluster.check_transactions()?;
        let ok = self.ok_calls();
        if ok < OK_CALLS_MIN {
            let what = format!("only {ok} calls succeeded; {OK_CALLS_MIN} are required");
            return Err(Failure::new("too little happened", what));
        }
        Ok(())
    }

    fn wait_for_rest(&mut self, limit: Nanos) -> Result<(), Failure> {
        for region in self.cluster.regions() {
            let what = format!("region {} comes to rest under a lease", region.id);
            self.wait_until(&what, limit, |cluster| cluster.is_at_rest(region.id))?;
        }
        Ok(())
    }

    /// Waits until the clients are idle. The watchers have to get past the locks that are left.
    fn end_calls(&mut self, limit: Nanos, timeout: Nanos) -> Result<(), Failure> {
        self.wait_until("every call ends", limit, |cluster| cluster.open_calls() == 0)?;
        let is_idle = |cluster: &Cluster| cluster.open_transactions() == 0;
        self.wait_until("every transaction ends", timeout, is_idle)?;
        let latest = self.cluster.latest_timestamp();
        self.wait_until("every watcher catches up", timeout, |cluster| {
            cluster.has_watched_until(latest)
        })?;
        self.cluster.end_watches();
        self.wait_until("every command ends", timeout, Cluster::has_no_pending_command)
    }

    /// Resolves the locks of crashed clients and collects all garbage, then reads all keys in one
    /// transaction.
    fn end_transactions(&mut self, timeout: Nanos) -> Result<(), Failure> {
        if !self.cluster.has_transactions() {
            return Ok(());
        }
        let committed = self.cluster.txn_counts().committed;
        if committed < COMMITS_MIN {
            let what = format!(
                "only {committed} transactions were committed; {COMMITS_MIN} are \
                 required"
            );
            return Err(Failure::new("too little happened", what));
        }
        self.cluster.collect_all();
        let collected = self.wait_until(
            "every lock is resolved and all garbage collected",
            timeout,
            Cluster::has_collected_all,
        );
        collected.map_err(|late| self.cluster.check_collected().err().unwrap_or(late))?;
        let before = self.cluster.txn_counts().surveys;
        self.cluster.begin_surveys();
        let read = |cluster: &Cluster| cluster.txn_counts().surveys > before;
        self.wait_until("a transaction reads all keys", timeout, read)?;
        self.cluster.end_transactions();
        let ended = |cluster: &Cluster| cluster.open_transactions() == 0;
        self.wait_until("the last transaction ends", timeout, ended)
    }

    pub(super) fn run_for(&mut self, span: Nanos) -> Result<(), Failure> {
        let end = self.cluster.now() + span;
        while let Some(notice) = self.cluster.run_until(end)? {
            self.on_notice(notice)?;
        }
        Ok(())
    }

    pub(super) fn on_notice(&mut self, notice: Notice) -> Result<(), Failure> {
        match notice {
            Notice::Wake(WAKE_CHECK) => {
                self.cluster.check_logs()?;
                self.cluster.check_nodes()?;
                self.cluster.check_quorums()?;
                self.cluster.check_bindings()?;
                self.cluster.check_leaderless_peers()?;
                self.cluster.check_lagging_peers()?;
                self.cluster.check_scheduler()?;
                self.cluster.track_idle_regions();
                self.cluster.request_timestamps(3);
                self.cluster.wake_after(self.cluster.config().tick.times(3), WAKE_CHECK);
            }
            Notice::Wake(client) if self.clients_paused => {
                self.cluster.wake_after(self.cluster.config().tick, client);
            }
            Notice::Wake(client) if self.working => {
                let rest = self.cluster.idle_until.saturating_sub(self.cluster.now());
                match rest {
                    Nanos::ZERO => self.begin_call(client),
                    rest => self.cluster.wake_after(rest, client),
                }
            }
            Notice::Wake(_) => {}
            Notice::Done { client, call, outcome } => {
                if let Outcome::Refused(refusal) = &outcome {
                    let what = format!("{call:?} was refused: {refusal:?}");
                    return Err(Failure::new("exactly-once session", what));
                }
                if let Some(successful_calls) = self.successful_calls.get_mut(client as usize) {
                    let is_served = !matches!(outcome, Outcome::Unknown | Outcome::Failed);
                    *successful_calls += u64::from(is_served);
                    if !is_served && !self.working && !call.is_read() {
                        // A client's last write must succeed. Otherwise its time limit would hide
                        // a region that accepts no writes any more.
                        let write = self.workload.write_to(call.key().clone());
                        self.cluster.submit(client, write, CallOptions::UNTIL_ANSWERED);
                    }
                    let pause = self.workload.pause();
                    self.cluster.wake_after(pause, client);
                }
            }
        }
        Ok(())
    }

    fn begin_call(&mut self, client: u64) {
        let call = self.workload.next_call();
        let options = self.workload.options(&call, self.cluster.now());
        self.cluster.submit(client, call, options);
    }

    /// Waits until each client has had a successful call and each region has a leader.
    fn wait_for_service(&mut self, election: Nanos) -> Result<(), Failure> {
        self.successful_calls.fill(0);
        let end = self.cluster.now() + election.times(CONVERGENCE_ELECTIONS_MAX);
        while self.successful_calls.contains(&0) || !self.all_have_leaders() {
            match self.cluster.run_until(end)? {
                Some(notice) => self.on_notice(notice)?,
                None => {
                    let what = format!(
                        "{CONVERGENCE_ELECTIONS_MAX} election timeouts after the faults ended, \
                         the clients' successful calls are {:?} and the leaders {:?}",
                        self.successful_calls,
                        self.leaders()
                    );
                    return Err(Failure::new("I14 liveness", what));
                }
            }
        }
        Ok(())
    }

    fn leaders(&self) -> Vec<Option<usize>> {
        let regions = self.cluster.regions();
        regions.iter().map(|region| self.cluster.leader_of(region.id)).collect()
    }

    fn all_have_leaders(&self) -> bool {
        self.leaders().iter().all(Option::is_some)
    }

    pub(super) fn wait_until(
        &mut self,
        what: &str,
        limit: Nanos,
        holds: impl Fn(&Cluster) -> bool,
    ) -> Result<(), Failure> {
        let end = self.cluster.now() + limit;
        while !holds(&self.cluster) {
            if self.cluster.now() >= end {
                let views = self.cluster.describe();
                let what = format!("not within {limit} after the faults: {what}; {views}");
                return Err(Failure::new("I14 liveness", what));
            }
            self.run_for(self.cluster.config().tick)?;
        }
        Ok(())
    }

    fn fill(&mut self, report: &mut Report) {
        let cluster = &mut self.cluster;
        report.coverage = cluster.coverage().clone();
        report.hash = cluster.trace.hash();
        report.events = cluster.trace.events();
        report.virtual_time = cluster.now();
        report.counts = cluster.counts.clone();
        report.network = cluster.network_counts();
        report.calls = cluster.recorder.counts;
        report.transactions = cluster.txn_counts().clone();
        let config = cluster.config();
        report.config = format!(
            "{:?}: {} stores ({} spare), {} schedulers, {} regions of {}, {} clients, tick {}, \
             election {} ticks, log gc {}, reads {:?}, \
             drift {} ppm, loss {}‰",
            config.profile,
            config.stores,
            config.spare_stores,
            config.schedulers,
            config.regions,
            config.replicas,
            config.clients,
            config.tick,
            config.election_timeout_ticks,
            config.log_gc_entries,
            config.read_mode,
            config.drift_ppm_max,
            config.network.loss_per_mille,
        );
        report.focus = self.focus.clone();
        report.timeline = cluster.trace.lines().map(str::to_owned).collect();
    }
}
