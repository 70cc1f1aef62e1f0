//! How a node starts, and how an empty one gets a cluster.

use admin::nodes::founding::{self, Contacts, Directory, InitRefusal, Listed, Rivalry, Start};
use proto::cluster_id::is_earlier;
use scheduler::membership::Member;

use super::cluster::{Cluster, id_at, member};
use super::machine::{Machine, Process, name_at};
use super::world::World;

impl World {
    pub(super) fn start_if_due(&mut self, at: usize) {
        let now_ms = self.now_ms;
        if self.machines[at].start_ms.take_if(|start_ms| *start_ms <= now_ms).is_none() {
            return;
        }
        if self.rng.chance(500) {
            self.correct_list(at);
        }
        let Machine { address, command, disk, process, .. } = &mut self.machines[at];
        if disk.name.is_empty() {
            disk.name = name_at(address);
            disk.replaces.clone_from(&command.replaces);
        }
        *process = Some(Process { started_ms: now_ms, ..Process::default() });
        self.decide_start(at);
        if self.rng.chance(500) {
            self.init(at);
        }
    }

    fn decide_start(&mut self, at: usize) {
        let Machine { address, command, disk, .. } = &self.machines[at];
        let directory = Directory {
            has_scheduler: disk.member_id != 0,
            has_store: disk.store_id != 0,
            is_told_to_found: disk.is_told_to_found,
            has_emptied_scheduler: false,
        };
        let start = founding::start(directory, command.contacts);
        let own = vec![member(&disk.name, address)];
        let listed = command.list.len().max(1);
        self.note(format!("{address} starts: {start:?}"));
        match start {
            Start::Resume | Start::WithoutScheduler => {}
            // A node that has found a cluster, but has no store yet, searches again.
            Start::Wait => self.machines[at].disk.cluster = None,
            Start::FoundAsTold | Start::FoundAlone => {
                let initial_stores = if start == Start::FoundAlone { 1 } else { listed };
                let cluster = self.add_cluster(own, initial_stores);
                self.become_founder(at, cluster, 1, start == Start::FoundAlone);
            }
            Start::FoundForRecovery => unreachable!("no scheduler's directory is emptied"),
        }
    }

    fn add_cluster(&mut self, members: Vec<Member>, initial_stores: usize) -> usize {
        let id = id_at(self.clusters.len());
        let stores = initial_stores as u32;
        self.clusters.push(Cluster::new(id, members, stores, self.catch_up_steps_max, self.now_ms));
        self.clusters.len() - 1
    }

    fn become_founder(&mut self, at: usize, cluster: usize, member_id: u64, is_unasked: bool) {
        let Machine { address, disk, .. } = &mut self.machines[at];
        disk.cluster = Some(cluster);
        disk.member_id = member_id;
        disk.is_told_to_found = false;
        disk.founded_unasked = is_unasked.then(|| (address.clone(), member_id));
        let event = format!("{address} founds cluster {cluster}");
        self.note(event);
    }

    /// Takes one round of a node that has no cluster.
    pub(super) fn wait(&mut self, at: usize) {
        let listed = self.ask_list(at);
        let machine = &mut self.machines[at];
        let Some(process) = &mut machine.process else { return };
        if process.init_ms.is_some_and(|init_ms| self.now_ms < init_ms) {
            return;
        }
        if machine.disk.is_told_to_found {
            process.init_ms = None;
            self.decide_start(at);
        } else if process.init_ms.is_some() {
            let outcome = match process.is_called || process.claimant.is_some() {
                true => Err(InitRefusal::Final("a cluster calls this node".to_owned())),
                false => founding::check_init(&listed),
            };
            machine.disk.is_told_to_found = outcome.is_ok();
            // Time passes between the answers and the new cluster.
            process.init_ms = outcome.is_ok().then(|| self.now_ms + self.rng.below(1000));
            let event = format!("init at {}: {outcome:?}", machine.address);
            self.note(event);
        } else if machine.command.contacts == Contacts::Peers
            && founding::check_peers(&listed, process.is_called).is_ok()
        {
            self.found_with_peers(at);
        } else {
            let claimant = process.claimant.map(id_at);
            let led = listed
                .iter()
                .filter_map(|(it, _)| self.answering(at, it)?.disk.cluster)
                .filter(|cluster| founding::may_join(id_at(*cluster), claimant))
                .find(|cluster| self.clusters[*cluster].core().is_some());
            self.machines[at].disk.cluster = led;
        }
    }

    fn answering(&self, caller: usize, address: &str) -> Option<&Machine> {
        let called =
            self.machines.iter().find(|it| it.answers(self.now_ms) && it.address == address);
        called.filter(|_| self.now_ms >= self.machines[caller].offline_until_ms)
    }

    fn ask_list(&self, at: usize) -> Vec<(String, Listed)> {
        let own = &self.machines[at];
        let ask = |address: &String| {
            if *address == own.address {
                return Listed::Itself;
            }
            let Some(Machine { disk, command, process, .. }) = self.answering(at, address) else {
                return Listed::Silent;
            };
            let is_founder = command.contacts == Contacts::Peers && disk.founded_unasked.is_some();
            match disk.cluster {
                Some(it) if is_founder && self.clusters[it].regions.is_empty() => Listed::Founding,
                Some(_) => Listed::Member,
                None if process.as_ref().is_some_and(|it| it.is_called) => Listed::Member,
                None if process.as_ref().is_some_and(|it| it.init_ms.is_some()) => Listed::Asked,
                None => Listed::Empty,
            }
        };
        own.command.list.iter().map(|address| (address.clone(), ask(address))).collect()
    }

    /// Peers with the same list form one group, as long as that has no regions.
    fn found_with_peers(&mut self, at: usize) {
        let Machine { address, command, .. } = &self.machines[at];
        let own = command.list.iter().position(|listed| listed == address);
        let member_id = own.expect("a node is one of its peers") as u64 + 1;
        let members: Vec<_> = command.list.iter().map(|it| member(&name_at(it), it)).collect();
        let is_begun = |it: &Cluster| it.regions.is_empty() && it.scheduler_calls(address);
        let begun = self.clusters.iter().position(|it| is_begun(it) || it.records.is_empty());
        let initial_stores = members.len();
        let cluster = begun.unwrap_or_else(|| self.add_cluster(members, initial_stores));
        self.become_founder(at, cluster, member_id, true);
    }

    /// Delivers the messages and claims of clusters to nodes that are not theirs. Some are late.
    pub(super) fn deliver_calls(&mut self) {
        for at in 0..self.machines.len() {
            for caller in 0..self.clusters.len() {
                let machine = &self.machines[at];
                if machine.disk.cluster != Some(caller) && machine.answers(self.now_ms) {
                    self.call(caller, at);
                }
            }
        }
    }

    fn call(&mut self, caller: usize, at: usize) {
        let Machine { address, disk, process, .. } = &mut self.machines[at];
        let cluster = &self.clusters[caller];
        let is_from_store = cluster.store_calls(address);
        let silent = cluster.core().map(|core| core.silent_addresses(cluster.unix_ms()));
        let is_claim = silent.is_some_and(|addresses| addresses.contains(address));
        if !(is_from_store || is_claim) || self.rng.chance(600) {
            return;
        }
        let Some(process) = process else { return };
        let is_later = disk.cluster.is_some_and(|own| is_earlier(id_at(own), id_at(caller)));
        process.is_called |= is_from_store && !is_later;
        if is_claim {
            process.claimant = process.claimant.into_iter().chain([caller]).min();
        }
        let has_founded_unasked = disk.founded_unasked == Some((address.clone(), disk.member_id));
        process.is_called_by_first |= caller == 0 && (is_claim || has_founded_unasked);
    }

    /// Ends the nodes whose addresses belong to earlier clusters.
    pub(super) fn yield_to_earlier_clusters(&mut self) {
        for at in 0..self.machines.len() {
            let Machine { address, disk, process, .. } = &self.machines[at];
            let Some(process) = process else { continue };
            let founded_here = Some((address.clone(), disk.member_id));
            let rivalry = Rivalry {
                own_cluster: disk.cluster.filter(|_| process.is_registered).map(id_at),
                claimant: process.claimant.map(id_at),
                has_founded_unasked: disk.founded_unasked == founded_here,
                has_stray_messages: process.is_called,
            };
            if founding::must_yield(rivalry) {
                self.end_process(at, "an earlier cluster calls");
            }
        }
    }
}
