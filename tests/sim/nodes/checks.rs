//! What must hold after each failure, after each step, and in the end.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::internalpb::Machines;
use proto::metapb::{self, StoreState};
use scheduler::membership::{self, MemberList, MemberState};

use super::machine::{Disk, Machine};
use super::replicas::{NO_WRITE_LOST, Replicas};
use super::world::{STEP_MS, World};
use crate::failure::Failure;

pub(super) const SERVICE: &str = "service goes on without a machine that may fail";
const ONE_CLUSTER: &str = "no address answers from a second cluster";
/// This covers two elections, and the time in which a scheduler catches up.
const PAUSE_MS_MAX: u64 = 5000;
/// This covers the time in which a new leader misses a store, and calls that are late.
const STRAY_MS_MAX: u64 = 15_000;

fn unsettled(what: String) -> Result<(), Failure> {
    Err(Failure::new("the nodes settle after the faults", what))
}

impl World {
    pub(super) fn wanted_voters(&self) -> usize {
        self.max_replicas.max(3) as usize
    }

    /// The regions of the first cluster, and then its group of schedulers.
    fn quorums(&self) -> impl Iterator<Item = &Replicas> {
        self.clusters.iter().take(1).flat_map(|it| it.regions.iter().chain([&it.schedulers]))
    }

    fn quorum_name(&self, at: usize) -> String {
        match self.clusters[0].regions.get(at) {
            Some(region) => format!("region {} {:?}", region.meta.id, region.meta.peers),
            None => format!("the group ({})", self.clusters[0].describe_group()),
        }
    }

    /// Which quorums have a working majority. A scheduler catches up so soon that it need only run.
    pub(super) fn serving_quorums(&mut self) -> Vec<bool> {
        self.note_running();
        let first = &self.clusters[0];
        let regions = first.regions.iter().map(|region| region.can_commit(&first.running_stores));
        regions.chain([first.schedulers.has_running_majority(&first.running_members)]).collect()
    }

    /// Checks a failure that the cluster has allowed, given the quorums that served before it.
    pub(super) fn check_failure(&mut self, served: &[bool]) -> Result<(), Failure> {
        let serving = self.serving_quorums();
        for (at, quorum) in self.quorums().enumerate() {
            let is_group = at + 1 == serving.len();
            let id_on = |disk: &Disk| if is_group { disk.member_id } else { disk.store_id };
            let has_copy = |disk: &Disk| {
                let mut current = quorum.meta.peers.iter().filter(|peer| quorum.is_current(peer));
                disk.cluster == Some(0) && current.any(|peer| peer.store_id == id_on(disk))
            };
            if !self.machines.iter().flat_map(Machine::disks).any(has_copy) {
                let what = format!("no disk has the last write of {}", self.quorum_name(at));
                return Err(Failure::new(NO_WRITE_LOST, what));
            }
        }
        match (0..serving.len()).find(|at| served[*at] && !serving[*at]) {
            Some(at) => {
                let what = format!("no majority works in {}", self.quorum_name(at));
                Err(Failure::new(SERVICE, what))
            }
            None => Ok(()),
        }
    }

    /// Every quorum commits all the time, except after a power cut.
    pub(super) fn check_service(&mut self) -> Result<(), Failure> {
        if self.is_starting {
            self.is_starting = !self.is_configured
                || self.quorums().any(|quorum| quorum.committed_ms < self.now_ms);
            return Ok(());
        }
        match self.quorums().position(|it| it.committed_ms + PAUSE_MS_MAX < self.now_ms) {
            Some(at) => Err(Failure::new(SERVICE, format!("{} stalls", self.quorum_name(at)))),
            None => Ok(()),
        }
    }

    /// A node answers from its cluster whenever that has a leading scheduler, and its store runs.
    pub(super) fn check_answers(&self) -> Result<(), Failure> {
        for Machine { address, disk, process, .. } in &self.machines {
            if let Some(other @ 1..) = disk.cluster
                && process.as_ref().is_some_and(|it| it.is_called_by_first && it.is_registered)
                && self.clusters[other].core().is_some()
            {
                let what = format!("{address} was called, and answers from cluster {other}");
                return Err(Failure::new(ONE_CLUSTER, what));
            }
        }
        Ok(())
    }

    /// While the first cluster has a leader, it soon calls each address that it has lost.
    pub(super) fn check_claims(&mut self) -> Result<(), Failure> {
        let Some(first) = self.clusters.first() else { return Ok(()) };
        for machine in &mut self.machines {
            let mut stores = first.core().into_iter().flat_map(|core| core.stores());
            let is_listed = stores.any(|store| {
                store.meta.address == machine.address && store.meta.state() != StoreState::Tombstone
            });
            let is_stray = matches!(machine.disk.cluster, Some(1..))
                && machine.runs_store()
                && machine.answers(self.now_ms);
            let Some(process) = &mut machine.process else { continue };
            process.stray_ms = if is_listed && is_stray { process.stray_ms + STEP_MS } else { 0 };
            if process.stray_ms > STRAY_MS_MAX {
                return Err(Failure::new(ONE_CLUSTER, format!("nobody calls {}", machine.address)));
            }
        }
        Ok(())
    }

    pub(super) fn check_one_cluster(&self) -> Result<(), Failure> {
        match self.clusters.len() {
            0 | 1 => Ok(()),
            count => {
                Err(Failure::new(ONE_CLUSTER, format!("the first nodes have founded {count}")))
            }
        }
    }

    pub(super) fn check_unchanged(
        &mut self,
        records: &BTreeMap<Bytes, Bytes>,
        listed: &Machines,
    ) -> Result<(), Failure> {
        if self.clusters[0].records == *records && self.list_machines().as_ref() == Some(listed) {
            return Ok(());
        }
        Err(Failure::new("a refused command changes nothing", "a refused removal has"))
    }

    fn store_on(&self, machine: &Machine) -> Option<&metapb::Store> {
        let first = self.clusters.first().filter(|_| machine.disk.cluster == Some(0))?;
        first.store(machine.disk.store_id)
    }

    /// The machines whose stores run and stay.
    fn staying_nodes(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| {
            let store = self.store_on(machine).filter(|_| machine.runs_store());
            store.is_some_and(|store| store.state() == StoreState::Up)
        })
    }

    pub(super) fn check_drains(&self) -> Result<(), Failure> {
        for machine in self.machines.iter().filter(|machine| !machine.is_told_to_leave) {
            if let Some(store) = self.store_on(machine)
                && store.state() == StoreState::Offline
                && !store.physically_destroyed
                && !self.removed_stores.contains(&store.id)
            {
                let what = format!("store {} at {} is drained", store.id, machine.address);
                return Err(Failure::new("only a node that is to leave is drained", what));
            }
        }
        Ok(())
    }

    /// A voter that runs leaves only when as many others vote as are wanted, or as can.
    pub(super) fn check_added_first(&self, before: &MemberList) -> Result<(), Failure> {
        let first = &self.clusters[0];
        let votes = |list, id| {
            membership::find(list, id).is_some_and(|it| it.state() == MemberState::Voter)
        };
        let has_left = |id: &&u64| votes(before, **id) && !votes(&first.list, **id);
        let Some(left) = first.running_members.iter().find(has_left) else { return Ok(()) };
        // The core has chosen a step ago, so it cannot have known of a later start.
        let mut processes =
            self.machines.iter().filter(|it| it.disk.member_id == *left).flat_map(|it| &it.process);
        if processes.any(|process| process.started_ms == self.now_ms) {
            return Ok(());
        }
        let voters = first.list.members.iter().filter(|it| it.state() == MemberState::Voter);
        let is_known = |it: &&Machine| it.process.as_ref().is_some_and(|it| it.is_ready);
        let possible = self.staying_nodes().filter(is_known).count().min(self.voters_min());
        if voters.count() >= possible {
            return Ok(());
        }
        let what = format!("member {left} leaves {}", first.describe_group());
        Err(Failure::new("a scheduler is added before one is removed", what))
    }

    /// The wanted number of voters, unless the setting has changed since the core's last choice.
    fn voters_min(&self) -> usize {
        if self.now_ms <= self.configured_ms + 1000 { 3 } else { self.wanted_voters() }
    }

    pub(super) fn check_settled(&self) -> Result<(), Failure> {
        let first = &self.clusters[0];
        let Some(core) = first.core() else { return unsettled("no scheduler leads".to_owned()) };
        let is_ready = |it: &Machine| it.process.as_ref().is_some_and(|it| it.is_ready);
        let mut existing = self.machines.iter().filter(|it| it.exists());
        if let Some(late) = existing.find(|it| !is_ready(it) || it.disk.cluster != Some(0)) {
            return unsettled(format!("{} is not ready", late.address));
        }
        for store in core.stores().map(|store| &store.meta) {
            let is_to_go = store.state() == StoreState::Offline
                || self.removed_stores.contains(&store.id)
                || self.replaced_stores.iter().any(|(id, _)| *id == store.id);
            if is_to_go && store.state() != StoreState::Tombstone {
                return unsettled(format!("store {} is not removed", store.id));
            }
        }
        let nodes = self.staying_nodes().count();
        let copies = nodes.min(if self.max_replicas == 0 { 3 } else { self.max_replicas as usize });
        for (at, region) in first.regions.iter().enumerate() {
            let running = region.voters().filter(|it| first.running_stores.contains(&it.store_id));
            if running.count() != copies {
                return unsettled(format!("{} lacks {copies} copies", self.quorum_name(at)));
            }
        }
        self.check_group(nodes)
    }

    /// The group has the wanted voters, as far as there are nodes, and they are spread by zone.
    fn check_group(&self, nodes: usize) -> Result<(), Failure> {
        let first = &self.clusters[0];
        let wanted = self.wanted_voters();
        // For each zone, these are the numbers of its voters and of its other nodes.
        let mut zones: BTreeMap<u64, (usize, usize)> = BTreeMap::new();
        for machine in self.staying_nodes() {
            let (voters, others) = zones.entry(machine.zone).or_default();
            let votes = first.schedulers.voters().any(|peer| peer.id == machine.disk.member_id);
            *(if votes { voters } else { others }) += 1;
        }
        let running: usize = zones.values().map(|(voters, _)| voters).sum();
        let members = &first.list.members;
        // A dead voter stays for as long as no node can replace it.
        let is_complete = running == wanted.min(nodes)
            && members.iter().all(|member| member.state() == MemberState::Voter)
            && (nodes < wanted || members.len() == wanted);
        let most = zones.values().map(|(voters, _)| *voters).max().unwrap_or(0);
        let is_spread = zones.values().all(|(voters, others)| *others == 0 || voters + 1 >= most);
        if is_complete && is_spread {
            return Ok(());
        }
        let group = first.describe_group();
        unsettled(format!("{wanted} voters are wanted, but the group is {group}; zones {zones:?}"))
    }

    /// Adds the cluster's own view to the timeline.
    pub(super) fn note_machines(&mut self) {
        for view in self.list_machines().unwrap_or_default().machines {
            self.note(format!("{view:?}"));
        }
        for at in 0..self.clusters[0].regions.len() {
            self.note(self.quorum_name(at));
        }
    }
}
