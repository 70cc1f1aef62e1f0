//! Scenarios in which all servers go up, back and up again, and the upgrade is finished. Clients,
//! operations and random faults go on meanwhile.

use super::script::{ELECTION, Result, Scenario, TICK};
use crate::config::SimConfig;
use crate::failure::Failure;
use crate::faults::FaultKind;
use crate::operations::OperationKind;
use crate::run::Run;
use crate::time::Nanos;
use proto::cluster_version::{ClusterVersion, PREVIOUS_RELEASE};
use proto::flotillapb::ConfigRequest;
use proto::version::Version;
use scheduler::core::{Change, Error, Scheduler};

/// Election timeouts without faults within which every server must know the new version.
const FINISH_ELECTIONS_MAX: u64 = 80;

pub(super) const ALL: &[Scenario] = &[
    Scenario { name: "upgrade-by-command", configure, script: |run| upgrade(run, finish_now) },
    Scenario { name: "upgrade-by-itself", configure, script: |run| upgrade(run, finish_soon) },
];

/// What the operator asks of the scheduler in order to finish.
type Command = fn(&mut Scheduler, u64) -> std::result::Result<Change, Error>;

fn finish_now(core: &mut Scheduler, now_ms: u64) -> std::result::Result<Change, Error> {
    core.finish_upgrade(now_ms)
}

fn finish_soon(core: &mut Scheduler, _: u64) -> std::result::Result<Change, Error> {
    let set = vec![admin::setting("upgrade_finish_after_ms", 200)];
    Ok(core.configure(&ConfigRequest { header: None, set })?.0)
}

fn configure(config: &mut SimConfig) {
    use FaultKind as F;
    config.stores = 4;
    config.schedulers = 3;
    config.log_gc_entries = 20;
    config.faults = vec![
        F::Isolate,
        F::Clog,
        F::Crash,
        F::Pause,
        F::FailSync,
        F::CrashScheduler,
        F::PauseScheduler,
        F::IsolateScheduler,
    ];
    config.fault_interval = ELECTION.times(5);
    config.operations =
        vec![OperationKind::Split, OperationKind::Merge, OperationKind::SchedulerMove];
    config.operation_interval = ELECTION.times(4);
}

fn upgrade(run: &mut Run, finish: Command) -> Result {
    let servers = run.cluster.processes.len();
    for place in 0..servers {
        run.cluster.replace_binary(place, PREVIOUS_RELEASE)?;
    }
    if !run.await_finish(PREVIOUS_RELEASE, finish_now, FINISH_ELECTIONS_MAX)? {
        return Err(Failure::new(
            "I14 liveness",
            "the previous upgrade does not finish".to_owned(),
        ));
    }
    run.clients_paused = false;
    run.cluster.ignore_instructions = false;
    run.cluster.begin_faults();
    run.roll(Version::CURRENT, Some(finish_now))?;
    run.roll(PREVIOUS_RELEASE, None)?;
    run.roll(Version::CURRENT, None)?;

    // One server goes back just before the command, while its last report still counts.
    let late = run.cluster.process_rng.below(servers as u64) as usize;
    run.cluster.replace_binary(late, PREVIOUS_RELEASE)?;
    run.cluster.tell_schedulers(0, finish);
    run.watch_gate(ELECTION.times(10))?;
    run.cluster.replace_binary(late, Version::CURRENT)?;
    run.await_finish(Version::CURRENT, finish, 20)?;
    run.cluster.heal()?;
    if !run.await_finish(Version::CURRENT, finish, FINISH_ELECTIONS_MAX)? {
        return Err(Failure::new("I14 liveness", "the upgrade does not finish".to_owned()));
    }
    Ok(())
}

impl Run {
    /// Gives all servers a version, in a random order. A `premature` command must have no effect.
    /// The last server waits until no delay of the network can still hold that command.
    fn roll(&mut self, version: Version, mut premature: Option<Command>) -> Result {
        let mut waiting: Vec<usize> = (0..self.cluster.processes.len()).collect();
        while !waiting.is_empty() {
            let next = self.cluster.process_rng.below(waiting.len() as u64) as usize;
            let place = waiting.swap_remove(next);
            if !self.cluster.replace_binary(place, version)? {
                let what = format!("the directory of s{} refuses {version}", place + 1);
                return Err(Failure::new("the way back is open until the finish", what));
            }
            self.watch_gate(ELECTION.times(2))?;
            if let Some(command) = premature.take_if(|_| waiting.len() == 1) {
                self.cluster.tell_schedulers(place, command);
                self.watch_gate(ELECTION.times(30))?;
            }
        }
        self.watch_gate(ELECTION.times(5))
    }

    /// Repeats the command until all servers know the version. Returns whether they do.
    fn await_finish(&mut self, version: Version, finish: Command, elections: u64) -> Result<bool> {
        let finished = Some(ClusterVersion::at(version));
        for _ in 0..elections {
            let mut places = 0..self.cluster.processes.len();
            if places.all(|place| self.cluster.known_version(place) == finished) {
                return Ok(true);
            }
            self.cluster.tell_schedulers(0, finish);
            self.watch_gate(ELECTION)?;
        }
        Ok(false)
    }

    fn watch_gate(&mut self, span: Nanos) -> Result {
        for _ in 0..span.0 / TICK.0 {
            self.run_for(TICK)?;
            self.cluster.check_gate()?;
        }
        Ok(())
    }
}
