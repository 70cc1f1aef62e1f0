//! Starts and stops processes, and applies faults.

use super::Cluster;
use crate::config::DiskConfig;
use crate::event::{Event, StoreEvent};
use crate::faults::{Fault, Keep};
use crate::invariants::Failure;
use crate::layout::store_id;
use crate::process::RunningProcess;
use crate::scheduler::{self, SCHEDULER_CLUSTER};
use crate::time::Nanos;
use crate::txn::node::Node;
use engine::Engine;
use raftstore::apply::Applier;
use raftstore::config::ReadMode;
use raftstore::msg::StoreMsg;
use raftstore::raw_changes::ChangeNotes;
use raftstore::{Config, Reply, Store};

impl Cluster {
    pub(super) fn apply_fault(&mut self, fault: Fault) -> Result<(), Failure> {
        if fault.is_harmful() && !self.nemesis.is_active() {
            // The fault was scheduled before the faults ended.
            return Ok(());
        }
        self.inject(fault)
    }

    /// Applies a fault now, also outside of the phase of random faults.
    pub fn inject(&mut self, fault: Fault) -> Result<(), Failure> {
        let now = self.queue.now();
        self.trace.event(now, 0x300, fault_number(&fault));
        if !matches!(fault, Fault::Restart(store) if self.processes[store].is_up()) {
            self.trace.line(now, |line| line.push_str(&format!("FAULT {fault:?}")));
        }
        match fault {
            Fault::Cut(links) => {
                links.into_iter().for_each(|(from, to)| self.network.cut(from, to));
            }
            Fault::Restore(links) => {
                links.into_iter().for_each(|(from, to)| self.network.restore(from, to));
            }
            Fault::Clog(links, span) => {
                links.into_iter().for_each(|(from, to)| self.network.clog(from, to, now + span));
            }
            Fault::Close(store) => self.close_connections(store),
            Fault::Crash(store, keep) => self.crash(store, keep),
            Fault::Restart(store) => self.start(store)?,
            Fault::Pause(store) => self.pause(store),
            Fault::Resume(store) => self.resume(store)?,
            Fault::SlowDisk(store, slow) => self.processes[store].slow_disk = slow,
            Fault::SlowApply(store, slow) => self.processes[store].slow_apply = slow,
            Fault::FailSync(_) | Fault::FailWrite(_) | Fault::FailFile(_) | Fault::Drain(_) => {
                self.apply_process_fault(&fault);
            }
            Fault::Transfer(region, store) => self.transfer(region, store),
            Fault::ClockError(node) => self.begin_clock_error(node),
            Fault::Jump(node, jump_ms) => {
                let process = &mut self.processes[node];
                process.jump_ms = process.jump_ms.saturating_add(jump_ms);
                process.jumps += 1;
            }
            Fault::CrashLeader(region, span) => {
                if let Some(leader) = self.leader_of(region) {
                    self.crash(leader, Keep::Prefix);
                    self.queue.after(span, Event::Fault(Fault::Restart(leader)));
                }
            }
        }
        Ok(())
    }

    /// Applies a fault that affects only running processes.
    fn apply_process_fault(&mut self, fault: &Fault) {
        let reason = "injected failure";
        match *fault {
            Fault::FailSync(store) if self.processes[store].is_up() => {
                self.processes[store].engine.fail_next_sync(reason);
            }
            Fault::FailWrite(store) if self.processes[store].is_up() => {
                self.processes[store].engine.fail_next_write(reason);
            }
            Fault::FailFile(store) if self.processes[store].is_up() => {
                self.processes[store].fail_next_file();
            }
            Fault::Drain(store)
                if self.processes[store].is_up() && !self.processes[store].paused =>
            {
                self.processes[store].draining = true;
                self.handle_msg(store, StoreMsg::Drain);
            }
            _ => {}
        }
    }

    /// Ends the process and drops unsynced writes as `keep` says.
    pub(super) fn crash(&mut self, store: usize, keep: Keep) {
        let process = &mut self.processes[store];
        if !process.is_up() {
            return;
        }
        let unsynced = process.engine.unsynced_batches();
        let kept = match keep {
            Keep::None => 0,
            Keep::Prefix => self.disk_rng.below(unsynced as u64 + 1) as usize,
            Keep::All => unsynced,
            Keep::AllButLast => unsynced.saturating_sub(1),
        };
        self.counts.crashes += u64::from(keep != Keep::All);
        self.invariants.hard_states.crashed(store);
        self.invariants.disks.crashed(store);
        self.counts.batches_lost += (unsynced - kept) as u64;
        process.state_since = self.queue.now();
        process.has_lost_power = keep == Keep::None;
        for event in process.end(kept) {
            self.on_undeliverable(event);
        }
        // A machine that loses power closes nothing.
        if keep != Keep::None {
            self.close_connections(store);
        }
    }

    fn close_connections(&mut self, store: usize) {
        for other in (0..self.processes.len()).filter(|other| *other != store) {
            self.schedule(other, Nanos::millis(2), StoreEvent::Unreachable(store));
        }
    }

    /// Stops a store that cannot write any more, and restarts it later from its disk.
    pub(crate) fn stop_poisoned(&mut self, store: usize, reason: &str) {
        let now = self.queue.now();
        self.trace.line(now, |line| line.push_str(&format!("s{} STOPS: {reason}", store + 1)));
        // Pending requests still get their replies.
        if let Some(running) = &mut self.processes[store].running {
            running.apply_waiting.clear();
        }
        self.handle_replies(store);
        self.crash(store, Keep::Prefix);
        let delay =
            self.process_rng.span(Nanos::millis(1), self.config.election_timeout().times(2));
        self.queue.after(delay, Event::Fault(Fault::Restart(store)));
    }

    /// Writes the scheduler's initial records to the disks of its nodes.
    pub(super) fn write_scheduler_records(&mut self) {
        let settings = scheduler::settings(&self.config);
        let cluster_id = self.store_config.cluster_id;
        let batch = scheduler::first_records(&self.layout.regions, &settings, cluster_id);
        for node in self.scheduler_nodes() {
            let engine = &self.processes[node].engine;
            raftstore::store::format(engine.as_ref(), SCHEDULER_CLUSTER, store_id(node))
                .expect("an empty engine can be formatted");
            let written = engine.write(&batch).and_then(|()| engine.sync());
            written.expect("an empty engine can be written to");
        }
        self.model.preload(scheduler::SCHEDULER_REGION, &batch);
    }

    /// Starts a store that is down.
    pub(super) fn start(&mut self, store: usize) -> Result<(), Failure> {
        if self.processes[store].is_up() || !self.processes[store].is_member() {
            return Ok(());
        }
        self.check_disk(store)?;
        self.counts.starts += 1;
        let is_scheduler_node = self.is_scheduler_node(store);
        let process = &mut self.processes[store];
        process.incarnation += 1;
        process.clock.resume(self.queue.now());
        process.state_since = self.queue.now();
        let cluster_id =
            if is_scheduler_node { SCHEDULER_CLUSTER } else { self.store_config.cluster_id };
        let hibernate_ticks = if is_scheduler_node { 0 } else { self.store_config.hibernate_ticks };
        let is_mixed = self.config.mixed_leases && !is_scheduler_node;
        let divisor = if is_mixed { 1 + (store as u64 + process.incarnation) % 4 } else { 1 };
        let config = Config {
            lease_ms: self.store_config.lease_ms.div_ceil(divisor),
            hibernate_ticks,
            cluster_id,
            store_id: store_id(store),
            // Another seed gives other election timeouts after a restart.
            seed: self.store_config.seed ^ (store as u64) << 32 ^ process.incarnation,
            ..self.store_config.clone()
        };
        if !is_scheduler_node && self.store_config.seed % 3 == 2 {
            // Each store misses its cache at other entries, and they must still agree.
            process.engine.miss_cache_every(3 + store as u64 + process.incarnation % 8);
        }
        let engine = process.engine();
        let refused = |error: String| {
            Failure::new("I6 restart", format!("store {} does not open: {error}", store + 1))
        };
        raftstore::store::format(engine.as_ref(), config.cluster_id, config.store_id)
            .map_err(|error| refused(error.to_string()))?;
        let mut opened = Store::open(config, process.store_engine(), process.files().as_ref())
            .map_err(|error| refused(error.to_string()))?;
        if self.config.forwards_support {
            opened.publish_support_in(process.support_ids.clone());
        }
        let reader = opened.local_reader();
        let change_notes = ChangeNotes::new(self.config.change_notes_bytes.unwrap_or(0));
        process.running = Some(RunningProcess {
            store: opened,
            applier: Applier::new(process.engine())
                .with_change_notes(change_notes.clone())
                .with_change_index(reader.change_index().clone()),
            change_notes,
            cluster_clock: Default::default(),
            reader,
            txn: Node::default(),
            log_waiting: Vec::new(),
            syncing: None,
            apply_waiting: Vec::new(),
            apply_scheduled: false,
            ready_scheduled: false,
        });
        let first = match self.is_scheduler_node(store) {
            true => vec![scheduler::region(&self.scheduler_nodes().collect::<Vec<_>>())],
            false => self.layout.regions.clone(),
        };
        for region in first {
            if Cluster::peer_on(&region, store).is_some() {
                self.handle_msg(store, StoreMsg::Bootstrap { region, reply: Reply::ignored() });
            }
        }
        if is_scheduler_node {
            self.start_scheduler_node(store);
        } else {
            self.schedule(store, self.config.tick, StoreEvent::Heartbeat);
        }
        self.schedule(store, self.config.tick, StoreEvent::Tick);
        Ok(())
    }

    fn pause(&mut self, store: usize) {
        let process = &mut self.processes[store];
        process.paused = process.is_up();
        if process.paused && self.store_config.reads != ReadMode::Lease {
            process.clock.stop(self.queue.now());
        }
    }

    fn resume(&mut self, store: usize) -> Result<(), Failure> {
        let process = &mut self.processes[store];
        if !process.paused {
            return Ok(());
        }
        process.paused = false;
        process.clock.resume(self.queue.now());
        process.state_since = self.queue.now();
        let stalled = std::mem::take(&mut process.stalled);
        for (incarnation, event) in stalled {
            self.deliver_event(store, incarnation, event)?;
        }
        Ok(())
    }

    pub(super) fn transfer(&mut self, region: u64, to: usize) {
        let Some(leader) = self.leader_of(region) else { return };
        let Some(region) = self.model.region(region).map(|model| model.region.clone()) else {
            return;
        };
        let Some(to) = Cluster::peer_on(&region, to) else { return };
        let header = self.header(&region);
        if !self.processes[leader].paused {
            let to = to.id.into();
            let reply = Reply::ignored();
            self.handle_msg(leader, StoreMsg::TransferLeader { header, to, reply });
        }
    }

    /// Ends all faults: restores links and disks, and starts or resumes every process. Clocks keep
    /// their rates.
    pub fn heal(&mut self) -> Result<(), Failure> {
        self.nemesis.stop();
        self.operation_driver.stop();
        self.sequence.clear();
        self.counts.operations = self.operation_driver.counts.clone();
        self.network.heal();
        self.second = None;
        self.disk = DiskConfig::HEALTHY;
        self.trace.line(self.queue.now(), |line| line.push_str("HEAL"));
        for store in 0..self.processes.len() {
            self.processes[store].slow_disk = false;
            self.processes[store].slow_apply = false;
            self.processes[store].sync_delay = Nanos::ZERO;
            if self.processes[store].is_blocked {
                self.set_blocked(store, false);
            }
            self.processes[store].disk_hangs = false;
            self.processes[store].apply_hangs = false;
            self.resume(store)?;
            self.processes[store].jump_ms = 0;
            self.processes[store].jumps += 1;
            if self.processes[store].draining {
                self.crash(store, Keep::All);
            }
            self.start(store)?;
        }
        Ok(())
    }
}

fn fault_number(fault: &Fault) -> u64 {
    match fault {
        Fault::Cut(links) => links.len() as u64,
        Fault::Restore(links) => 0x100 + links.len() as u64,
        Fault::Clog(links, span) => 0x200 + links.len() as u64 + span.0,
        Fault::Crash(store, keep) => 0x300 + 16 * *store as u64 + *keep as u64,
        Fault::Close(store) => 0x1000 + *store as u64,
        Fault::Restart(store) => 0x400 + *store as u64,
        Fault::Pause(store) => 0x500 + *store as u64,
        Fault::Resume(store) => 0x600 + *store as u64,
        Fault::SlowDisk(store, slow) => 0x700 + 2 * *store as u64 + u64::from(*slow),
        Fault::FailSync(store) => 0x800 + *store as u64,
        Fault::SlowApply(store, slow) => 0xf00 + 2 * *store as u64 + u64::from(*slow),
        Fault::Transfer(region, store) => 0x900 + 16 * *region + *store as u64,
        Fault::FailWrite(store) => 0xb00 + *store as u64,
        Fault::FailFile(store) => 0xc00 + *store as u64,
        Fault::Drain(store) => 0xd00 + *store as u64,
        Fault::ClockError(node) => 0xe80 + *node as u64,
        Fault::Jump(node, jump) => 0xe00 + *node as u64 + jump.unsigned_abs(),
        Fault::CrashLeader(region, span) => 0xa00 + *region + span.0,
    }
}
