//! How a scenario is run, and the steps of its script.
//!
//! A script begins with paused raw clients, all regions led by store 0, all replicas up to date.
//! Stores ignore the scheduler's instructions. When it returns, held messages are lost and all
//! faults end.

use crate::call::Call;
use crate::cluster::{CallOptions, Cluster};
use crate::config::SimConfig;
use crate::failure::Failure;
use crate::faults::{Fault, Keep};
use crate::record::KeyKind;
use crate::report::Report;
use crate::run::{Run, run_configured};
use crate::time::Nanos;
use crate::trace::Timeline;
use bytes::Bytes;
use proto::metapb;
use std::rc::Rc;

/// Begins the failure of a script that did not get the cluster into the intended state.
pub const NOT_REACHED: &str = "the scenario did not reach its situation";

pub(super) const TICK: Nanos = Nanos::millis(10);
pub(super) const ELECTION: Nanos = TICK.times(10);
/// The longest wait for a state or a reply.
const WAIT_MAX: Nanos = ELECTION.times(30);

/// Id of the first region.
pub(super) const REGION: u64 = 2;
/// The groups of keys to the left and to the right of [`BOUNDARY`].
pub(super) const LEFT: usize = 0;
pub(super) const RIGHT: usize = 1;
pub(super) const BOUNDARY: &[u8] = b"g";

pub(super) type Result<T = ()> = std::result::Result<T, Failure>;

#[derive(Debug)]
pub struct Scenario {
    pub name: &'static str,
    /// Changes the default: one region on three stores, without faults.
    pub(super) configure: fn(&mut SimConfig),
    pub(super) script: fn(&mut Run) -> Result,
}

impl Scenario {
    pub fn run(&self, seed: u64, timeline: Timeline) -> Report {
        let mut config = SimConfig {
            tick: TICK,
            heartbeat_interval_ticks: 1,
            report_ticks: 5,
            clients: 3,
            think_time: TICK,
            groups: 2,
            keys: 1,
            probe_leases: true,
            ..SimConfig::without_faults(3)
        };
        (self.configure)(&mut config);
        let report = run_configured(seed, config, timeline, &|run| self.fault_phase(run));
        Report { scenario: Some(self.name), ..report }
    }

    fn fault_phase(&self, run: &mut Run) -> Result {
        run.cluster.ignore_instructions = true;
        run.cluster.end_transactions();
        run.until("the cluster serves", |cluster| cluster.recorder.counts.written >= 10)?;
        run.clients_paused = true;
        for region in run.cluster.regions() {
            run.transfer_leader(region.id, 0)?;
        }
        run.settle()?;
        run.cluster.begin_transactions();
        (self.script)(run)?;
        run.cluster.drop_held();
        run.cluster.ignore_instructions = false;
        run.clients_paused = false;
        Ok(())
    }
}

/// Last index of the log of [`REGION`] on a store; 0 if it has no running peer.
pub(super) fn last_index(cluster: &Cluster, store: usize) -> u64 {
    cluster.status(store, REGION).map_or(0, |status| status.raft.last_index.0)
}

/// The term of the leader of [`REGION`]; 0 if there is none.
pub(super) fn led_term(cluster: &Cluster) -> u64 {
    let status = cluster.leader_of(REGION).and_then(|store| cluster.status(store, REGION));
    status.map_or(0, |status| status.raft.term.0)
}

impl Run {
    /// Runs up to the first event after which `holds` is true.
    pub(super) fn until(&mut self, what: &str, holds: impl Fn(&Cluster) -> bool) -> Result {
        self.repeat_until(what, holds, |_| Ok(()))
    }

    /// Runs until `holds` is true, and calls `request` at once and in every third tick.
    pub(super) fn repeat_until(
        &mut self,
        what: &str,
        holds: impl Fn(&Cluster) -> bool,
        mut request: impl FnMut(&mut Run) -> Result,
    ) -> Result {
        let mut due = self.cluster.now();
        let end = self.cluster.now() + WAIT_MAX;
        while !holds(&self.cluster) {
            if self.cluster.now() >= due {
                request(self)?;
                due = self.cluster.now() + TICK.times(3);
            }
            if !self.cluster.step(end)? {
                let state = self.cluster.describe();
                return Err(Failure::new(NOT_REACHED, format!("{what}: {state}")));
            }
            while let Some(notice) = self.cluster.notices.pop_front() {
                self.on_notice(notice)?;
            }
        }
        let now = self.cluster.now();
        self.cluster.trace.line(now, |line| line.push_str(&format!("REACHED {what}")));
        Ok(())
    }

    /// Waits until all calls have ended and all replicas are up to date.
    pub(super) fn settle(&mut self) -> Result {
        self.finish_calls()?;
        self.run_for(TICK)?;
        self.until("all replicas are up to date", Cluster::has_converged)
    }

    pub(super) fn await_rest(&mut self) -> Result {
        self.until("the region rests under a lease", |cluster| cluster.is_at_rest(REGION))
    }

    pub(super) fn finish_calls(&mut self) -> Result {
        self.until("all calls have ended", |cluster| cluster.open_calls() == 0)
    }

    pub(super) fn transfer_leader(&mut self, region: u64, store: usize) -> Result {
        self.repeat_until(
            "the leadership is transferred",
            |cluster| cluster.leader_of(region) == Some(store),
            |run| run.cluster.inject(Fault::Transfer(region, store)),
        )
    }

    /// Waits until another store than 0 leads [`REGION`], and returns it.
    pub(super) fn await_new_leader(&mut self) -> Result<usize> {
        let leader = |cluster: &Cluster| cluster.leader_of(REGION).unwrap_or(0);
        self.until("another store leads", |cluster| leader(cluster) != 0)?;
        Ok(leader(&self.cluster))
    }

    /// Adds a learner, or removes a peer, and waits for the commit.
    pub(super) fn set_member(&mut self, region: u64, store: usize, is_member: bool) -> Result {
        let is_done = |cluster: &Cluster| {
            let model = cluster.model().region(region);
            model.and_then(|model| Cluster::peer_on(&model.region, store)).is_some() == is_member
        };
        self.repeat_until("the membership has changed", is_done, |run| {
            run.cluster.request_peer_change(region, store, is_member);
            Ok(())
        })
    }

    pub(super) fn await_destroyed(&mut self, region: u64, store: usize) -> Result {
        self.until("the peer is destroyed", |cluster| cluster.status(store, region).is_none())
    }

    /// Lets the clients work until store 0 has compacted all entries that [`REGION`] has now.
    pub(super) fn compact_log(&mut self) -> Result {
        let last = last_index(&self.cluster, 0);
        self.clients_paused = false;
        self.until("the log is compacted", |cluster| cluster.view(0, REGION).log.0 > last + 1)
    }

    pub(super) fn restart(&mut self, store: usize, keep: Keep) -> Result {
        self.cluster.inject(Fault::Crash(store, keep))?;
        self.cluster.inject(Fault::Restart(store))
    }

    fn key(&self, group: usize) -> Bytes {
        self.cluster.layout().keys_of(group, KeyKind::Plain).remove(0)
    }

    /// The region that holds a group of keys now.
    pub(super) fn region_of(&self, group: usize) -> Rc<metapb::Region> {
        let key = self.key(group);
        let regions = self.cluster.regions();
        regions.into_iter().rfind(|region| region.start_key <= key).expect("regions cover all keys")
    }

    /// Sends a put to a store, without waiting for the reply.
    pub(super) fn put(&mut self, store: usize, group: usize) {
        let call = self.workload.write_to(self.key(group));
        let region = self.region_of(group);
        self.cluster.submit_to(store, &region, call, ELECTION.times(20));
    }

    /// Sends a get to a store, from a client that believes the key to be in `region`.
    pub(super) fn get(&mut self, store: usize, region: &metapb::Region, group: usize) {
        let call = Call::Get { key: self.key(group) };
        self.cluster.submit_to(store, region, call, ELECTION);
    }

    /// Reads all keys, so that the history shows their values before clients overwrite them.
    pub(super) fn read_all(&mut self) -> Result {
        self.finish_calls()?;
        for call in self.workload.final_reads() {
            self.cluster.submit(self.workload.clients(), call, CallOptions::UNTIL_ANSWERED);
        }
        self.finish_calls()
    }
}
