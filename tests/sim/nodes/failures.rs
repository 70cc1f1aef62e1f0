//! How machines fail, and how the operator brings them back.

use admin::nodes::founding::Contacts;
use proto::internalpb::{Absence, Fault, Machines};
use scheduler::core::Group;

use super::machine::{Disk, Machine};
use super::world::{STEP_MS, World};
use crate::failure::Failure;

/// What happens to a machine that may fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Restart,
    /// It returns at another address.
    Move,
    /// It returns with an empty disk and its old command, and often before its network.
    Empty,
    /// It returns with an empty directory at first, and later with its volume.
    LateVolume,
    /// It never returns.
    Death,
}

impl World {
    /// Lists the machines of the first cluster as a command does, with what it has just seen.
    pub(super) fn list_machines(&mut self) -> Option<Machines> {
        self.list_machines_with(Vec::new())
    }

    /// The same, while these members report that they do not reach each other.
    pub(super) fn list_machines_with(&mut self, broken_links: Vec<(u64, u64)>) -> Option<Machines> {
        self.note_running();
        let cluster = &self.clusters[0];
        let core = cluster.core()?;
        let stores = core.stores().map(|store| store.meta.id);
        let silent = stores.filter(|id| !cluster.running_stores.contains(id));
        let mut absences = Vec::from_iter(silent.map(|store_id| Absence { store_id, ..NOBODY }));
        let members = cluster.list.members.iter().map(|member| member.id);
        let silent = members.filter(|id| !cluster.running_members.contains(id));
        absences.extend(silent.map(|member_id| Absence { member_id, ..NOBODY }));
        for region in &cluster.regions {
            // Only a leader tells which peers are catching up.
            if region.leader.is_some_and(|it| cluster.running_stores.contains(&it.store_id)) {
                let behind = region.meta.peers.iter().filter(|peer| !region.is_current(peer));
                absences.extend(behind.map(|peer| Absence {
                    store_id: peer.store_id,
                    region_id: region.meta.id,
                    fault: Fault::Behind.into(),
                    ..NOBODY
                }));
            }
        }
        let group = Group { broken_links, ..cluster.group() };
        Some(core.list_machines(&group, &absences, cluster.unix_ms()))
    }

    /// Whether the cluster says that a machine may fail. It does not need one that it omits.
    fn may_fail(&mut self, at: usize) -> bool {
        let Disk { cluster, store_id, .. } = self.machines[at].disk;
        if cluster != Some(0) || store_id == 0 {
            return cluster != Some(0) || self.machines[at].disk.member_id == 0;
        }
        self.list_machines().is_some_and(|listed| {
            listed.machines.iter().all(|it| it.store_id != store_id || it.needed_for.is_empty())
        })
    }

    /// Fails a machine if the cluster allows it, and returns whether it did.
    pub(super) fn fail(&mut self, at: usize, fate: Fate) -> Result<bool, Failure> {
        if !self.may_fail(at) {
            return Ok(false);
        }
        self.note(format!("{} may fail: {fate:?}", self.machines[at].address));
        let serving = self.serving_quorums();
        let down_ms = *self.rng.pick(&[500, 2000, 8000, 30_000]);
        self.stop(at, down_ms);
        match fate {
            Fate::Restart => {}
            Fate::Move => self.change_address(at),
            Fate::Empty => {
                self.take_disk(at);
                if self.rng.chance(500) {
                    self.machines[at].offline_until_ms = self.now_ms + down_ms + 2000;
                }
            }
            Fate::LateVolume => {
                let mount_ms = self.now_ms + down_ms + self.rng.below(15_000);
                self.machines[at].late_volume = Some((self.take_disk(at), mount_ms));
            }
            Fate::Death => {
                self.take_disk(at);
                self.machines[at].start_ms = None;
            }
        }
        self.check_failure(&serving)?;
        Ok(true)
    }

    pub(super) fn fail_zone(&mut self) -> Result<(), Failure> {
        let zone = self.rng.below(self.zones);
        let domains = self.list_machines().unwrap_or_default().domains;
        let mut allowed = domains.iter().filter(|domain| domain.needed_for.is_empty());
        if !allowed.any(|domain| domain.label == "zone" && domain.value == zone.to_string()) {
            return Ok(());
        }
        self.note(format!("zone {zone} may fail"));
        let serving = self.serving_quorums();
        for at in 0..self.machines.len() {
            if self.machines[at].zone == zone && self.machines[at].process.is_some() {
                self.stop(at, 12_000);
            }
        }
        self.check_failure(&serving)
    }

    pub(super) fn cut_power(&mut self) {
        self.note("the power is cut".to_owned());
        self.is_starting = true;
        for at in 0..self.machines.len() {
            if self.machines[at].exists() {
                self.stop(at, 6000);
            }
        }
    }

    /// Stops a machine for at most this long.
    pub(super) fn stop(&mut self, at: usize, down_ms_max: u64) {
        self.machines[at].process = None;
        self.machines[at].start_ms = Some(self.now_ms + self.rng.between(STEP_MS, down_ms_max));
        // A successor that stays away for long is given up.
        self.replaced_stores.retain(|(_, successor)| *successor != at);
    }

    /// Leaves a machine with an empty disk.
    fn take_disk(&mut self, at: usize) -> Disk {
        std::mem::take(&mut self.machines[at].disk)
    }

    fn change_address(&mut self, at: usize) {
        let address = self.any_address();
        self.note(format!("{} moves to {address}", self.machines[at].address));
        let machine = &mut self.machines[at];
        self.free_addresses.push(std::mem::replace(&mut machine.address, address));
        // The command is written anew, and no longer replaces anything.
        machine.command.replaces.clear();
        if machine.command.contacts == Contacts::Peers {
            machine.command.contacts = Contacts::Join;
        }
    }

    /// A new address, or one that another machine has had, and that none is about to replace.
    pub(super) fn any_address(&mut self) -> String {
        let is_awaited = |address: &String| {
            self.machines.iter().any(|it| it.command.replaces == *address && !it.has_replaced)
        };
        match self.free_addresses.iter().position(|address| !is_awaited(address)) {
            Some(at) if self.rng.chance(600) => self.free_addresses.remove(at),
            _ => self.new_address(),
        }
    }

    /// Mounts a late volume as soon as the node that runs without it may fail.
    pub(super) fn mount_if_due(&mut self, at: usize) -> Result<(), Failure> {
        let volume = self.machines[at].late_volume.as_ref();
        let is_due = volume.is_some_and(|(_, mount_ms)| *mount_ms <= self.now_ms);
        if !is_due || !self.now_ms.is_multiple_of(1000) || !self.may_fail(at) {
            return Ok(());
        }
        self.note(format!("{} may fail: its volume is mounted", self.machines[at].address));
        let serving = self.serving_quorums();
        self.stop(at, 1000);
        let machine = &mut self.machines[at];
        machine.disk = machine.late_volume.take().map(|(disk, _)| disk).unwrap_or_default();
        self.check_failure(&serving)
    }

    /// Ends a process that cannot go on with its disk. Unless the machine was to leave, the
    /// operator empties it, and lets it join.
    pub(super) fn end_process(&mut self, at: usize, reason: &str) {
        self.note(format!("{} ends: {reason}", self.machines[at].address));
        self.stop(at, 8000);
        let was_member = self.take_disk(at).cluster == Some(0);
        let command = self.join_command();
        let machine = &mut self.machines[at];
        if machine.is_told_to_leave && was_member {
            machine.start_ms = None;
            machine.late_volume = None;
            self.free_addresses.push(machine.address.clone());
        } else {
            machine.command = command;
        }
    }

    /// Whether a listed machine has data of the first cluster.
    fn lists_contact(&self, at: usize) -> bool {
        let list = &self.machines[at].command.list;
        self.machines.iter().any(|it| World::is_contact(it) && list.contains(&it.address))
    }

    /// Gives an empty node a new list if its old one no longer leads to the cluster.
    pub(super) fn correct_list(&mut self, at: usize) {
        let Machine { command, disk, .. } = &self.machines[at];
        let is_astray = self.is_configured
            && disk.cluster.is_none()
            && command.contacts != Contacts::None
            && !self.lists_contact(at);
        if is_astray {
            self.machines[at].command.list = self.join_command().list;
            self.machines[at].command.contacts = Contacts::Join;
        }
    }
}

const NOBODY: Absence =
    Absence { store_id: 0, member_id: 0, region_id: 0, fault: Fault::Silent as i32 };
