//! All machines and clusters of a run, and one step of their time.

use std::collections::BTreeSet;

use admin::nodes::founding::Contacts;

use super::cluster::Cluster;
use super::machine::{Command, Disk, Machine};
use crate::failure::Failure;
use crate::rng::{Rng, Stream};

pub(super) const STEP_MS: u64 = 250;

pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) now_ms: u64,
    pub(super) machines: Vec<Machine>,
    /// The first cluster is the operator's. Any other one is founded by a node that was emptied.
    pub(super) clusters: Vec<Cluster>,
    pub(super) timeline: Vec<String>,
    pub(super) zones: u64,
    pub(super) catch_up_steps_max: u64,
    /// The setting as the operator has last changed it.
    pub(super) max_replicas: u64,
    /// Whether the operator has made the first settings.
    pub(super) is_configured: bool,
    /// When the operator has last changed a setting.
    pub(super) configured_ms: u64,
    pub(super) next_command_ms: u64,
    /// The addresses that machines have given up.
    pub(super) free_addresses: Vec<String>,
    /// The stores whose removal the cluster has accepted.
    pub(super) removed_stores: BTreeSet<u64>,
    /// The stores that are replaced, each with the machine that replaces it.
    pub(super) replaced_stores: Vec<(u64, usize)>,
    /// The addresses of all nodes that were given `--replace`, each with the value of that flag.
    pub(super) replace_flags: BTreeSet<(String, String)>,
    /// Whether the first cluster has yet to serve, after its start or after a power cut.
    pub(super) is_starting: bool,
    addresses_used: u64,
}

impl World {
    pub(super) fn new(seed: u64) -> World {
        let mut rng = Rng::new(seed, Stream::Nodes);
        World {
            now_ms: 0,
            machines: Vec::new(),
            clusters: Vec::new(),
            timeline: Vec::new(),
            zones: *rng.pick(&[1, 2, 3, 3, 4]),
            catch_up_steps_max: *rng.pick(&[4, 16, 48]),
            max_replicas: 0,
            is_configured: false,
            configured_ms: 0,
            next_command_ms: 0,
            free_addresses: Vec::new(),
            removed_stores: BTreeSet::new(),
            replaced_stores: Vec::new(),
            replace_flags: BTreeSet::new(),
            is_starting: true,
            addresses_used: 0,
            rng,
        }
    }

    pub(super) fn step(&mut self) -> Result<(), Failure> {
        self.now_ms += STEP_MS;
        for at in 0..self.machines.len() {
            self.mount_if_due(at)?;
            self.start_if_due(at);
        }
        self.note_running();
        self.deliver_calls();
        for at in 0..self.machines.len() {
            self.run_process(at);
        }
        self.yield_to_earlier_clusters();
        self.note_running();
        let before = self.clusters.first().map(|first| first.list.clone());
        for cluster in &mut self.clusters {
            cluster.step(&mut self.rng, self.now_ms)?;
        }
        if let Some(before) = before.filter(|list| list.version != self.clusters[0].list.version) {
            self.note(format!("the group is {}", self.clusters[0].describe_group()));
            self.check_added_first(&before)?;
        }
        self.check_answers()?;
        self.check_claims()?;
        self.check_service()?;
        self.check_drains()
    }

    /// Tells each cluster which of its stores and members can be called.
    pub(super) fn note_running(&mut self) {
        for cluster in &mut self.clusters {
            cluster.running_stores.clear();
            cluster.running_members.clear();
        }
        for machine in self.machines.iter().filter(|machine| machine.answers(self.now_ms)) {
            let Some(cluster) = machine.disk.cluster else { continue };
            let cluster = &mut self.clusters[cluster];
            cluster.running_stores.extend(machine.runs_store().then_some(machine.disk.store_id));
            cluster.running_members.extend(Some(machine.disk.member_id).filter(|id| *id != 0));
        }
    }

    pub(super) fn new_address(&mut self) -> String {
        self.addresses_used += 1;
        format!("h{}:1", self.addresses_used)
    }

    /// Adds an empty machine, which starts soon.
    pub(super) fn add_machine(&mut self, address: String, command: Command) -> usize {
        let zone = self.rng.below(self.zones);
        self.note(format!("{address} is new in zone {zone}, with {command:?}"));
        self.machines.push(Machine {
            address,
            zone,
            command,
            disk: Disk::default(),
            process: None,
            start_ms: Some(self.now_ms + self.rng.below(2000)),
            late_volume: None,
            firewall_until_ms: 0,
            offline_until_ms: 0,
            is_told_to_leave: false,
            has_replaced: false,
        });
        self.machines.len() - 1
    }

    /// Whether a machine has data of the first cluster, and keeps them for all that is known.
    pub(super) fn is_contact(machine: &Machine) -> bool {
        machine.exists()
            && machine.disk.cluster == Some(0)
            && (machine.command.contacts != Contacts::None
                || machine.disk.founded_unasked.is_some())
    }

    /// The command of a node that joins the first cluster as it is now.
    pub(super) fn join_command(&self) -> Command {
        let contacts = self.machines.iter().filter(|machine| World::is_contact(machine));
        let list = contacts.map(|machine| machine.address.clone()).collect();
        Command { contacts: Contacts::Join, list, replaces: String::new() }
    }

    pub(super) fn note(&mut self, event: String) {
        self.timeline.push(format!("{:>7} ms  {event}", self.now_ms));
    }

    pub(super) fn hash(&self) -> u64 {
        let bytes = self.timeline.iter().flat_map(|line| line.bytes());
        bytes.fold(self.now_ms, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
    }
}
