//! Runs commands beside the cluster, delivers their requests, and injects the faults that are aimed
//! at them.

use crate::console::link::Link;
use crate::console::new_regions::NewRegions;
use crate::console::servers::{self, Request};
use crate::event::Event;
use crate::failure::Failure;
use crate::faults::{Fault, Keep};
use crate::run::Run;
use crate::time::Nanos;
use bytes::Bytes;
use futures::FutureExt;
use proto::boundary::first_key_from;
use proto::codec::encode;
use proto::flotillapb::RecoveryPlan;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::pin::pin;

/// How long the cluster runs between two polls of a command.
const STEP: Nanos = Nanos::millis(2);

/// A plan that a store executes once it has stopped, unless it crashes first.
struct Accepted {
    plan: RecoveryPlan,
    incarnation: u64,
    due: Nanos,
}

pub(super) struct Commands<'a> {
    pub(super) run: &'a mut Run,
    /// The number of commands so far.
    pub(super) started: u64,
    /// How the last command has ended, for messages.
    pub(super) last_result: String,
    /// When each store has executed a plan, by plan id and store.
    pub(super) executions: BTreeMap<(u32, usize), Nanos>,
    pub(super) new_regions: NewRegions,
    /// Whether the next command whose plan a store accepts is killed at that moment. The store then
    /// executes the plan at some point of the repeated command.
    pub(super) kill_when_accepted: bool,
    /// A timestamp from before the first plan was applied.
    pub(super) before_loss: u64,
    link: &'a Link,
    /// The accepted plans by store.
    accepted: BTreeMap<usize, Accepted>,
    /// The processes that are about to crash, each with the time.
    crashes: Vec<(Nanos, usize)>,
    is_killed: bool,
}

impl<'a> Commands<'a> {
    pub(super) fn new(run: &'a mut Run, link: &'a Link) -> Self {
        Commands {
            run,
            started: 0,
            last_result: String::new(),
            executions: BTreeMap::new(),
            new_regions: NewRegions::default(),
            kill_when_accepted: false,
            before_loss: 0,
            link,
            accepted: BTreeMap::new(),
            crashes: Vec::new(),
            is_killed: false,
        }
    }

    /// Runs a command to its end; `None` if it is killed. After an error the user waits a while.
    pub(super) fn run<T, E: Display>(
        &mut self,
        name: &str,
        command: impl Future<Output = Result<T, E>>,
    ) -> Result<Option<Result<T, E>>, Failure> {
        self.started += 1;
        self.is_killed = false;
        let mut command = pin!(command);
        let mut result = None;
        while result.is_none() && !self.is_killed {
            self.step()?;
            result = command.as_mut().now_or_never();
        }
        self.last_result = match &result {
            None => format!("`{name}` was killed"),
            Some(Ok(_)) => format!("`{name}` has succeeded"),
            Some(Err(error)) => format!("`{name}` has failed: {error}"),
        };
        self.trace(&self.last_result.clone());
        if let Some(Err(_)) = result {
            self.wait(self.link.draw_delay(self.election().times(3)))?;
        }
        Ok(result)
    }

    pub(super) fn wait(&mut self, span: Nanos) -> Result<(), Failure> {
        let end = self.run.cluster.now() + span;
        while self.run.cluster.now() < end {
            self.step()?;
        }
        Ok(())
    }

    /// Ends the faults of commands, and waits until all their requests have had their effects.
    pub(super) fn finish(&mut self) -> Result<(), Failure> {
        self.link.set_faulty(false);
        while !(self.link.is_idle() && self.accepted.is_empty() && self.crashes.is_empty()) {
            self.step()?;
        }
        Ok(())
    }

    pub(super) fn election(&self) -> Nanos {
        self.run.cluster.config().election_timeout()
    }

    pub(super) fn trace(&mut self, text: &str) {
        let now = self.run.cluster.now();
        self.run.cluster.trace.line(now, |line| line.push_str(&format!("RECOVERY {text}")));
    }

    fn step(&mut self) -> Result<(), Failure> {
        self.run.run_for(STEP)?;
        let cluster = &mut self.run.cluster;
        self.link.clock.set(cluster.now());
        self.new_regions.write_if_due(cluster);
        let is_paused = |request: &Request| {
            request.receiver(cluster).is_some_and(|process| cluster.processes[process].paused)
        };
        for request in self.link.arrivals(is_paused) {
            self.deliver(request);
        }
        self.crash_due_processes()?;
        self.execute_due_plans()
    }

    fn deliver(&mut self, request: Request) {
        let election = self.election();
        let cluster = &mut self.run.cluster;
        let Some(receiver) = request.receiver(cluster) else { return };
        if let Some(plan) = request.serve(cluster, receiver) {
            let incarnation = cluster.processes[receiver].incarnation;
            let due = cluster.now() + self.link.draw_delay(election.times(2));
            self.accepted.entry(receiver).or_insert(Accepted { plan, incarnation, due });
            self.is_killed |=
                std::mem::take(&mut self.kill_when_accepted) || self.link.draw_fault(5);
        }
        self.is_killed |= self.link.draw_fault(1);
        if self.link.draw_fault(1) {
            self.crashes.push((cluster.now() + self.link.draw_delay(STEP.times(5)), receiver));
        }
    }

    fn crash_due_processes(&mut self) -> Result<(), Failure> {
        let election = self.election();
        let cluster = &mut self.run.cluster;
        let now = cluster.now();
        for (_, process) in self.crashes.extract_if(.., |(due, _)| *due <= now) {
            cluster.inject(Fault::Crash(process, Keep::Prefix))?;
            let downtime = self.link.draw_delay(election);
            cluster.queue.after(downtime, Event::Fault(Fault::Restart(process)));
        }
        Ok(())
    }

    fn execute_due_plans(&mut self) -> Result<(), Failure> {
        let now = self.run.cluster.now();
        let due: Vec<_> = self.accepted.extract_if(.., |_, accepted| accepted.due <= now).collect();
        for (store, Accepted { plan, incarnation, .. }) in due {
            let cluster = &mut self.run.cluster;
            let process = &cluster.processes[store];
            if !process.is_up() || process.incarnation != incarnation {
                continue;
            }
            for key in recovered_keys(&plan) {
                cluster.note_loss(key, self.before_loss, &self.link.breaks.borrow())?;
            }
            self.new_regions.note_surviving_data(cluster);
            if servers::execute(cluster, store, &plan, self.link.draw_fault(5))? {
                self.executions.insert((plan.id, store), now);
                self.trace(&format!("s{} has executed {plan:?}", store + 1));
                self.new_regions.check_and_adopt(&mut self.run.cluster, store, &plan)?;
            }
        }
        Ok(())
    }
}

/// The first raw key and the first transactional key of each range that a plan recovers.
fn recovered_keys(plan: &RecoveryPlan) -> Vec<Bytes> {
    let mut keys = Vec::new();
    for range in &plan.ranges {
        keys.push(range.start_key.clone());
        let key = first_key_from(&range.start_key);
        if range.end_key.is_empty() || encode(&key) < range.end_key {
            keys.push(key);
        }
    }
    keys
}
