//! Which machines and zones may fail now, and which machines may be removed.
//!
//! One rule covers the regions and the group of schedulers: **without the machine, a majority of
//! the voters must still work, and reach a leader among them.** A voter works if it answers and has
//! caught up. While voters leave without successors, the rule must also hold for those that remain.
//!
//! The leader judges by heartbeats, which are up to two seconds old. So a caller that has just
//! asked the servers adds what it has seen, as *absences*.
//!
//! The answer is a [`Walk`] over all regions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::flotillapb::SchedulerMember;
use proto::internalpb::{Absence, DomainView, Fault, MachineView, Machines, NodeRecord};
use proto::metapb::{Peer, PeerRole};
use proto::pdpb::MemberState;

use super::group::Group;
use super::links::BrokenLinks;
use crate::core::cluster::hosts::{HOST_LABEL, without_port};
use crate::core::cluster::region_info::{RegionInfo, is_down, is_pending};
use crate::core::cluster::store::{StoreCondition, StoreInfo, condition_name};
use crate::core::walk::{REGIONS_PER_STEP, Walk};
use crate::core::{Error, Scheduler};

/// A voter of a region or of the group.
#[derive(Clone, Copy)]
struct Voter {
    /// The position of its machine in the list; `None` if its store is no member any more.
    machine: Option<usize>,
    role: PeerRole,
    /// Whether it is about to leave without a successor.
    is_surplus: bool,
    fault: Option<Fault>,
    /// Whether its fault will last. A removal goes on through other faults, which only delay it.
    is_gone: bool,
}

/// A region, or the group of schedulers.
#[derive(Clone, Copy)]
enum Quorum {
    Region(u64),
    Schedulers,
}

/// The first quorum that needs a machine or domain, and the number of all that do.
#[derive(Clone, Default)]
struct Need {
    first: String,
    count: usize,
}

impl Need {
    fn add(&mut self, describe: impl FnOnce() -> String) {
        if self.count == 0 {
            self.first = describe();
        }
        self.count += 1;
    }

    fn text(self) -> String {
        match self.count {
            0 | 1 => self.first,
            count => format!("{} (and {} more)", self.first, count - 1),
        }
    }
}

struct Machine {
    view: MachineView,
    /// The fault of its store.
    fault: Option<Fault>,
    is_gone: bool,
    is_leaving: bool,
    /// The positions of its domains in their list.
    domains: Vec<usize>,
    failure: Need,
    removal: Need,
}

/// An answer to which the regions are being added.
pub(crate) struct Survey {
    machines: Vec<Machine>,
    by_store: BTreeMap<u64, usize>,
    domains: Vec<(DomainView, Need)>,
    /// The caller's absences of single peers, by region and store.
    absent_peers: BTreeMap<(u64, u64), Fault>,
    broken_links: BrokenLinks,
    replicas: usize,
    /// Where the next step starts.
    next_key: Bytes,
}

impl Scheduler {
    /// Lists the machines and domains at once.
    pub fn list_machines(&self, group: &Group, absences: &[Absence], unix_ms: u64) -> Machines {
        let survey = self.begin_survey(group, absences, unix_ms);
        self.complete(survey, unix_ms).expect("no step of a survey fails")
    }

    pub(crate) fn begin_survey(&self, group: &Group, absences: &[Absence], unix_ms: u64) -> Survey {
        let now_ms = self.time.at(unix_ms);
        // A member may be listed before the loop has recorded its node.
        let mut records = self.nodes.records.clone();
        self.adopt_members(&mut records, group);
        let mut machines = Vec::new();
        let mut by_store = BTreeMap::new();
        for store in self.stores.iter() {
            let node = records.nodes.iter().find(|node| node.store_id == store.meta.id);
            if let Some(machine) = self.machine_of(store, node, group, absences, now_ms) {
                by_store.insert(store.meta.id, machines.len());
                machines.push(machine);
            }
        }
        for member in &group.list.members {
            if machines.iter().all(|machine| machine.view.member_id != member.id) {
                machines.push(self.separate_machine(member, group));
            }
        }
        let domains = self.domains_of(&mut machines);
        let of_peers = absences.iter().filter(|absence| absence.region_id != 0);
        let mut survey = Survey {
            broken_links: self.broken_links(&machines, group),
            machines,
            by_store,
            domains,
            absent_peers: of_peers.map(|it| ((it.region_id, it.store_id), it.fault())).collect(),
            replicas: self.cluster_view(now_ms).target_replicas(),
            next_key: Bytes::new(),
        };
        survey.add_group(group, absences, self.final_voters(group, now_ms));
        survey
    }

    fn broken_links(&self, machines: &[Machine], group: &Group) -> BrokenLinks {
        let mut stores = BTreeMap::new();
        let mut members = BTreeMap::new();
        for (at, Machine { view, .. }) in
            machines.iter().enumerate().filter(|(_, it)| it.fault.is_none())
        {
            stores.extend((view.store_id != 0).then_some((view.store_id, at)));
            members.extend(group.active.contains(&view.member_id).then_some((view.member_id, at)));
        }
        BrokenLinks::between(&stores, &members, self, group)
    }

    /// The machine of a store, or `None` if it has left the cluster completely.
    fn machine_of(
        &self,
        store: &StoreInfo,
        record: Option<&NodeRecord>,
        group: &Group,
        absences: &[Absence],
        now_ms: u64,
    ) -> Option<Machine> {
        let id = store.meta.id;
        let node = record.filter(|node| !node.name.is_empty());
        let member = node.and_then(|node| group.member(node.member_id));
        let regions = self.regions.peer_count(store.id()) as u64;
        if (store.is_tombstone() || (store.is_lost() && regions == 0)) && member.is_none() {
            return None;
        }
        let seen = absences.iter().find(|it| it.store_id == id && it.region_id == 0);
        let is_gone = seen.is_some() || store.is_disconnected(&self.settings, now_ms);
        let is_overdue =
            store.stats.is_none() || store.overdue_in_ms(&self.settings, now_ms, 0) == 0;
        let is_impaired = store.stats.as_ref().is_some_and(|stats| !stats.impairment().can_lead());
        let fault = (seen.map(Absence::fault))
            .or(is_overdue.then_some(Fault::Silent))
            .or(is_impaired.then_some(Fault::Impaired));
        let state = match store.condition(&self.settings, now_ms) {
            _ if record.is_some_and(|node| self.is_leaving(node)) => "leaving",
            StoreCondition::Up if fault == Some(Fault::Silent) => "silent",
            StoreCondition::Offline | StoreCondition::Tombstone => "lost",
            condition => condition_name(condition),
        };
        let labels = store.meta.labels.iter();
        let view = MachineView {
            name: node.map_or_else(|| format!("store-{id}"), |node| node.name.clone()),
            address: store.meta.address.clone(),
            is_node: node.is_some(),
            store_id: id,
            state: state.to_owned(),
            labels: labels.map(|label| (label.key.clone(), label.value.clone())).collect(),
            version: store.meta.version.clone(),
            regions,
            ..member.map(|member| view_of(member, group)).unwrap_or_default()
        };
        Some(Machine { fault, is_gone, is_leaving: store.is_leaving(), ..Machine::new(view) })
    }

    /// A separate scheduler has the labels that all stores at its host have.
    fn separate_machine(&self, member: &SchedulerMember, group: &Group) -> Machine {
        let mut view = view_of(member, group);
        let host = without_port(&member.peer_address);
        let is_beside =
            |store: &&StoreInfo| !store.is_tombstone() && without_port(&store.meta.address) == host;
        let beside: Vec<&StoreInfo> = self.stores.iter().filter(is_beside).collect();
        for label in beside.iter().take(1).flat_map(|store| &store.meta.labels) {
            if beside.iter().all(|store| store.label(&label.key) == label.value) {
                view.labels.insert(label.key.clone(), label.value.clone());
            }
        }
        Machine::new(view)
    }

    /// Lists the values of the location labels. A host with only one process is not listed,
    /// because it is the same as that machine.
    fn domains_of(&self, machines: &mut [Machine]) -> Vec<(DomainView, Need)> {
        let mut domains = Vec::new();
        for label in &self.settings.location_labels {
            let mut by_value: BTreeMap<String, Vec<&mut Machine>> = BTreeMap::new();
            for machine in machines.iter_mut() {
                if let Some(value) = machine.view.labels.get(label).filter(|it| !it.is_empty()) {
                    by_value.entry(value.clone()).or_default().push(machine);
                }
            }
            by_value.retain(|_, members| label != HOST_LABEL || members.len() > 1);
            for (value, members) in by_value {
                members.into_iter().for_each(|machine| machine.domains.push(domains.len()));
                let view = DomainView { label: label.clone(), value, needed_for: String::new() };
                domains.push((view, Need::default()));
            }
        }
        domains
    }
}

fn view_of(member: &SchedulerMember, group: &Group) -> MachineView {
    let scheduler = match member.state() {
        MemberState::Joining => "joining",
        MemberState::Leaving => "leaving",
        MemberState::Voter if member.id == group.leader => "leader",
        MemberState::Voter => "voter",
    };
    MachineView {
        name: member.name.clone(),
        address: member.peer_address.clone(),
        member_id: member.id,
        state: if group.active.contains(&member.id) { "up" } else { "silent" }.to_owned(),
        scheduler: scheduler.to_owned(),
        ..MachineView::default()
    }
}

impl Machine {
    fn new(view: MachineView) -> Machine {
        Machine {
            view,
            fault: None,
            is_gone: false,
            is_leaving: false,
            domains: Vec::new(),
            failure: Need::default(),
            removal: Need::default(),
        }
    }
}

/// Whether the voters that `count` are a majority of those that `belong`. In a joint membership,
/// they must be a majority both of the old and of the new voters.
fn has_majority(
    voters: &[Voter],
    belongs: impl Fn(&Voter) -> bool,
    counts: impl Fn(&Voter) -> bool,
) -> bool {
    [PeerRole::IncomingVoter, PeerRole::DemotingVoter].into_iter().all(|joint_role| {
        let roles = [PeerRole::Voter, joint_role];
        let all = voters.iter().filter(|voter| roles.contains(&voter.role) && belongs(voter));
        let count = all.clone().count();
        count == 0 || 2 * all.filter(|voter| counts(voter)).count() > count
    })
}

impl Survey {
    fn is_link_broken(&self, one: &Voter, other: &Voter) -> bool {
        let ends = one.machine.zip(other.machine);
        ends.is_some_and(|(one, other)| self.broken_links.contains(one, other))
    }

    /// Like [`has_majority`], but those that count must reach one of them, which could lead.
    fn has_connected_majority(
        &self,
        voters: &[Voter],
        belongs: impl Fn(&Voter) -> bool,
        counts: impl Fn(&Voter) -> bool,
    ) -> bool {
        if self.broken_links.is_empty() || !voters.iter().any(&belongs) {
            return has_majority(voters, belongs, counts);
        }
        voters.iter().filter(|leader| belongs(leader) && counts(leader)).any(|leader| {
            has_majority(voters, &belongs, |it| counts(it) && !self.is_link_broken(leader, it))
        })
    }

    /// Whether a quorum goes on if the voters that `fail` stop.
    fn survives(&self, voters: &[Voter], fails: impl Fn(&Voter) -> bool) -> bool {
        let works = |voter: &Voter| voter.fault.is_none() && !fails(voter);
        self.has_connected_majority(voters, |_| true, works)
            && self.has_connected_majority(voters, |it| !it.is_surplus, works)
    }

    /// Whether a quorum can remove the voter on a machine, and goes on afterwards.
    fn can_remove(&self, voters: &[Voter], machine: usize) -> bool {
        let runs = |voter: &Voter| !voter.is_gone;
        self.has_connected_majority(voters, |_| true, runs)
            && self.has_connected_majority(voters, |voter| voter.machine != Some(machine), runs)
    }

    fn add_group(&mut self, group: &Group, absences: &[Absence], final_voters: usize) {
        let voter = |id: &u64| {
            let position = self.machines.iter().position(|machine| machine.view.member_id == *id);
            let machine = position.map(|at| &self.machines[at]);
            let is_gone = !group.active.contains(id)
                || absences.iter().any(|absence| absence.member_id == *id);
            // The process of a node is silent as a whole.
            let is_silent = is_gone || machine.is_some_and(|it| it.fault == Some(Fault::Silent));
            let is_replaced = group.voters.len() <= final_voters;
            let is_surplus = group.member(*id).is_none_or(|it| it.state() == MemberState::Leaving)
                || (!is_replaced && machine.is_some_and(|it| it.view.state == "leaving"));
            let fault = is_silent.then_some(Fault::Silent);
            let is_gone = is_gone || (is_silent && machine.is_some_and(|it| it.is_gone));
            Voter { machine: position, role: PeerRole::Voter, is_surplus, fault, is_gone }
        };
        let voters: Vec<Voter> = group.voters.iter().map(voter).collect();
        // A member that joins and answers will vote in a moment, and may be needed from then on.
        let joining = group.staying().filter(|member| !group.voters.contains(&member.id));
        let joining = joining.map(|member| voter(&member.id)).filter(|it| it.fault.is_none());
        for new in Vec::from_iter(joining) {
            let with_it = [&voters[..], &[new]].concat();
            let Some(at) = new.machine else { continue };
            let is_on_it = |voter: &Voter| voter.machine == Some(at);
            if !self.survives(&with_it, is_on_it) {
                let cause = self.explain(Quorum::Schedulers, &with_it, is_on_it);
                self.machines[at].failure.add(|| cause);
            }
        }
        self.add(Quorum::Schedulers, &voters, |_| true);
    }

    fn add_region(&mut self, core: &Scheduler, info: &RegionInfo) {
        let is_shrinking = info.voters().count() > self.replicas;
        let voter = |peer: &Peer| {
            let position = self.by_store.get(&peer.store_id).copied();
            let machine = position.map(|at| &self.machines[at]);
            let mut reports = core.stores.damaged_peers(&info.meta);
            let is_damaged = reports.any(|it| it.peer.is_some_and(|it| it.id == peer.id));
            let is_behind = is_pending(info, peer.id) || is_down(info, peer.id);
            let fault = (machine.map_or(Some(Fault::Silent), |machine| machine.fault))
                .or(is_damaged.then_some(Fault::Damaged))
                .or(self.absent_peers.get(&(info.meta.id, peer.store_id)).copied())
                .or(is_behind.then_some(Fault::Behind));
            Voter {
                machine: position,
                role: peer.role(),
                is_surplus: is_shrinking && machine.is_none_or(|machine| machine.is_leaving),
                fault,
                is_gone: machine.is_none_or(|it| it.is_gone) || fault == Some(Fault::Damaged),
            }
        };
        let voters: Vec<Voter> = info.voters().map(voter).collect();

        // Only a leader knows which peers have caught up. So while it is silent, no other machine
        // may stop.
        let leader = info.leader.and_then(|leader| self.by_store.get(&leader.store_id).copied());
        let is_led = leader.is_some_and(|at| self.machines[at].fault != Some(Fault::Silent));
        self.add(Quorum::Region(info.meta.id), &voters, |at| is_led || leader == Some(at));
    }

    /// Notes which machines and domains a quorum needs. `is_known` tells for a machine whether the
    /// state of the others is certain enough to do without it.
    fn add(&mut self, quorum: Quorum, voters: &[Voter], is_known: impl Fn(usize) -> bool) {
        let mut domains = BTreeSet::new();
        for at in voters.iter().filter_map(|voter| voter.machine) {
            let is_on_it = |voter: &Voter| voter.machine == Some(at);
            let mut failure = std::mem::take(&mut self.machines[at].failure);
            let mut removal = std::mem::take(&mut self.machines[at].removal);
            if !self.survives(voters, is_on_it) {
                failure.add(|| self.explain(quorum, voters, is_on_it));
            } else if !is_known(at) {
                failure.add(|| format!("{} has no leader", quorum.name()));
            }
            if !self.can_remove(voters, at) {
                // Only a fault that lasts prevents a removal.
                let lasting = |it: &Voter| Voter { fault: it.fault.filter(|_| it.is_gone), ..*it };
                let voters = Vec::from_iter(voters.iter().map(lasting));
                removal.add(|| self.explain(quorum, &voters, is_on_it));
            }
            self.machines[at].failure = failure;
            self.machines[at].removal = removal;
            domains.extend(&self.machines[at].domains);
        }
        for domain in domains {
            let is_in_it = |voter: &Voter| {
                voter.machine.is_some_and(|at| self.machines[at].domains.contains(&domain))
            };
            let mut need = std::mem::take(&mut self.domains[domain].1);
            let mut inside = voters.iter().filter(|it| is_in_it(it)).filter_map(|it| it.machine);
            if !self.survives(voters, is_in_it) {
                need.add(|| self.explain(quorum, voters, is_in_it));
            } else if !inside.any(&is_known) {
                need.add(|| format!("{} has no leader", quorum.name()));
            }
            self.domains[domain].1 = need;
        }
    }

    /// Why a quorum would lose its majority. The faults of the `ignored` voters are no cause.
    fn explain(
        &self,
        quorum: Quorum,
        voters: &[Voter],
        ignored: impl Fn(&Voter) -> bool,
    ) -> String {
        let name = |voter: &Voter| match (quorum, voter.machine.map(|at| &self.machines[at].view)) {
            (_, None) => "a voter that was removed".to_owned(),
            (Quorum::Region(_), Some(view)) => format!("store {}", view.store_id),
            (Quorum::Schedulers, Some(view)) => view.name.clone(),
        };
        let remaining = || voters.iter().filter(|voter| !ignored(voter));
        let link_of = |one: &Voter, other: Option<&Voter>| {
            Some(format!("{} and {} do not reach each other", name(one), name(other?)))
        };
        // A voter that is gone is named first. After a change of the leader, a healthy one also
        // seems silent until its first heartbeat.
        let mut gone_first = remaining().filter(|voter| voter.is_gone).chain(remaining());
        let faulty = gone_first.find_map(|voter| {
            let fault = voter.fault?;
            // A voter that does not reach its leader seems to lag, or to be silent.
            let unreached = voters.iter().find(|other| self.is_link_broken(voter, other));
            link_of(voter, unreached.filter(|_| fault != Fault::Damaged))
                .or_else(|| Some(format!("{} {}", name(voter), describe(fault))))
        });
        let cut_off = || {
            remaining()
                .find_map(|one| link_of(one, remaining().find(|it| self.is_link_broken(one, it))))
        };
        let cause = faulty.or_else(cut_off).unwrap_or_else(|| "it has too few copies".to_owned());
        format!("{} would lose its majority, because {cause}", quorum.name())
    }
}

impl Quorum {
    fn name(self) -> String {
        match self {
            Quorum::Region(id) => format!("region {id}"),
            Quorum::Schedulers => "the group of schedulers".to_owned(),
        }
    }
}

fn describe(fault: Fault) -> &'static str {
    match fault {
        Fault::Silent => "does not answer",
        Fault::Impaired => "has stopped or is cut off, or its disk hangs or is full",
        Fault::Damaged => "has lost or damaged data",
        Fault::Behind => "is catching up",
    }
}

impl Walk for Survey {
    type Output = Machines;

    fn step(&mut self, core: &Scheduler, _: u64) -> Result<bool, Error> {
        let regions = core.regions.scan(&self.next_key, b"", REGIONS_PER_STEP);
        for info in &regions {
            self.add_region(core, info);
        }
        self.next_key = regions.last().map(|last| last.meta.end_key.clone()).unwrap_or_default();
        Ok(!self.next_key.is_empty())
    }

    fn finish(self) -> Machines {
        let machine = |Machine { view, failure, removal, .. }| MachineView {
            needed_for: failure.text(),
            removal_obstacle: removal.text(),
            ..view
        };
        let domain = |(view, need): (_, Need)| DomainView { needed_for: need.text(), ..view };
        Machines {
            header: None,
            machines: self.machines.into_iter().map(machine).collect(),
            domains: self.domains.into_iter().map(domain).collect(),
        }
    }
}
