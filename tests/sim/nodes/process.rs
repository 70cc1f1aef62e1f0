//! What the process of a node does in a cluster: it registers its store, reports, and obeys.

use proto::internalpb::node_orders::Action;
use proto::internalpb::{NodeOrders, NodeReport};
use proto::{metapb, pdpb};
use scheduler::core::Error;
use scheduler::membership::Member;

use super::cluster::{HEARTBEAT_MS, member};
use super::machine::{Joining, Machine};
use super::world::World;

const JOIN_MS_MAX: u64 = 30_000;
/// The share of the answers to a node that are lost.
const LOSS_PER_MILLE: u64 = 100;

impl World {
    pub(super) fn run_process(&mut self, at: usize) {
        let machine = &self.machines[at];
        if machine.process.is_none() {
            return;
        }
        let Some(cluster) = machine.disk.cluster else { return self.wait(at) };
        self.clusters[cluster].announce(machine.disk.member_id, &machine.address);
        let outcome = match machine.runs_store() {
            true => self.send_heartbeat(at, cluster),
            false => self.register(at, cluster),
        };
        match outcome {
            Some(Err(Error::AddressTaken { .. })) => {}
            Some(Err(error)) => self.end_process(at, &error.to_string()),
            Some(Ok(())) | None => {
                self.join_group(at, cluster);
                self.report(at, cluster);
            }
        }
    }

    fn register(&mut self, at: usize, cluster: usize) -> Option<Result<(), Error>> {
        let Machine { address, zone, disk, process, .. } = &mut self.machines[at];
        let cluster = &mut self.clusters[cluster];
        if disk.store_id == 0 {
            disk.store_id = cluster.decide(|core, _| Ok(core.alloc_ids(1)))?.ok()?.start;
        }
        let store = metapb::Store {
            id: disk.store_id,
            address: address.clone(),
            labels: vec![metapb::StoreLabel { key: "zone".into(), value: zone.to_string() }],
            ..Default::default()
        };
        let outcome = cluster.decide(|core, unix_ms| Ok((core.put_store(store, unix_ms)?, ())))?;
        if outcome.is_ok() {
            process.as_mut()?.is_registered = true;
            let event = format!("{address} runs store {}", disk.store_id);
            self.note(event);
        }
        Some(outcome)
    }

    fn send_heartbeat(&mut self, at: usize, cluster: usize) -> Option<Result<(), Error>> {
        let Machine { disk, process, .. } = &mut self.machines[at];
        let process = process.as_mut().filter(|it| it.heartbeat_ms <= self.now_ms)?;
        process.heartbeat_ms = self.now_ms + HEARTBEAT_MS;
        let cluster = &mut self.clusters[cluster];
        let mut peers = cluster.regions.iter().flat_map(|region| &region.meta.peers);
        let activity = pdpb::StoreActivity { heartbeat_ms: HEARTBEAT_MS, ..Default::default() };
        let stats = pdpb::StoreStats {
            store_id: disk.store_id,
            is_empty: peers.all(|peer| peer.store_id != disk.store_id),
            activity: Some(activity.into()),
            ..Default::default()
        };
        cluster.decide(|core, unix_ms| {
            core.store_heartbeat(stats, unix_ms).map(|_| Default::default())
        })
    }

    fn join_group(&mut self, at: usize, cluster: usize) {
        let Machine { address, disk, process, .. } = &mut self.machines[at];
        let Some(process) = process else { return };
        process.joining.take_if(|joining| joining.until_ms <= self.now_ms);
        let Some(joining) = process.joining.as_ref().filter(|_| self.rng.chance(400)) else {
            return;
        };
        let new = Member { join_token: joining.token, ..member(&joining.name, address) };
        let Some(id) = self.clusters[cluster].join(&new) else { return };
        if !self.rng.chance(3 * LOSS_PER_MILLE) {
            disk.member_id = id;
            process.joining = None;
        }
    }

    fn report(&mut self, at: usize, cluster: usize) {
        let Machine { disk, process, .. } = &mut self.machines[at];
        let Some(process) = process.as_mut().filter(|process| process.is_registered) else {
            return;
        };
        if process.is_ready && self.now_ms < process.report_ms {
            return;
        }
        process.report_ms = self.now_ms + HEARTBEAT_MS;
        let cluster = &mut self.clusters[cluster];
        let report = NodeReport {
            header: None,
            store_id: disk.store_id,
            name: disk.name.clone(),
            group_id: if disk.member_id == 0 { 0 } else { cluster.list.group_id },
            member_id: disk.member_id,
            is_joining: process.joining.is_some(),
            replaces: disk.replaces.clone(),
            is_arriving: !process.is_ready,
        };
        let group = cluster.group();
        let answer = cluster.decide(|core, unix_ms| core.report_node(&report, &group, unix_ms));
        if let Some(orders) = answer.filter(|_| !self.rng.chance(LOSS_PER_MILLE)) {
            self.obey(at, orders.expect("the report is valid"));
        }
    }

    fn obey(&mut self, at: usize, orders: NodeOrders) {
        let Machine { address, disk, process, has_replaced, .. } = &mut self.machines[at];
        let Some(process) = process else { return };
        process.is_ready |= orders.awaited.is_empty();
        if orders.is_recorded {
            disk.replaces.clear();
            *has_replaced = true;
        }
        let action = orders.action();
        match action {
            Action::Keep if orders.replacement.is_empty() => return,
            Action::Keep => {}
            Action::Join => {
                let token = self.rng.between(1, u64::MAX - 1);
                let until_ms = self.now_ms + JOIN_MS_MAX;
                process.joining = Some(Joining { name: orders.name, token, until_ms });
            }
            Action::Discard => disk.member_id = 0,
        }
        let event = format!("{address} is told: {action:?} {}", orders.replacement);
        self.note(event);
    }
}
