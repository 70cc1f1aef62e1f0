//! The calls of the scheduler's service for nodes.

use client::ClusterStatus;
use proto::flotillapb::{RemoveMemberRequest, StoreLife};
use proto::internalpb::{
    Absence, ClusterOpening, Fault, ListMachinesRequest, MachineView, Machines, NodeOrders,
    NodeReport, OpeningRequest, RemoveNodeRequest,
};
use security::host_port;

use crate::clock::Deadline;
use crate::error::Error;
use crate::schedulers::Admin;

/// A request has room for this many absences. Those of whole servers come first.
const ABSENCES_MAX: usize = 50_000;

impl Admin {
    /// Sends the report of a node.
    pub async fn report_node(&self, report: NodeReport) -> Result<NodeOrders, Error> {
        self.call(report).await
    }

    /// Tells whom the cluster serves, and with `ends_restore` opens it after a restore.
    pub async fn opening(&self, ends_restore: bool) -> Result<ClusterOpening, Error> {
        let request = OpeningRequest { ends_restore, ..Default::default() };
        self.call(request).await
    }

    /// Lists the machines, and whether each may fail.
    pub async fn machines(&self, absences: Vec<Absence>) -> Result<Machines, Error> {
        let request = ListMachinesRequest { absences, ..Default::default() };
        self.call(request).await
    }

    /// Records that the machine of a store is to leave, unless that is unsafe. The scheduler then
    /// moves its data and its vote, and removes it.
    pub async fn remove_node(&self, store_id: u64, absences: Vec<Absence>) -> Result<(), Error> {
        let request = RemoveNodeRequest { store_id, absences, ..Default::default() };
        self.call(request).await.map(drop)
    }

    /// Waits until the node of a store has been removed.
    pub async fn await_node_removal(
        &self,
        store_id: u64,
        deadline: &Deadline<'_>,
    ) -> Result<(), Error> {
        loop {
            let obstacle = match self.stores(store_id).await {
                Ok(mut views) => {
                    let view = views.pop().unwrap_or_default();
                    match (view.life(), view.blockers.first()) {
                        (StoreLife::Tombstone, _) => return Ok(()),
                        (StoreLife::Up | StoreLife::Disconnected | StoreLife::Down, _) => {
                            let reason = format!("the drain of store {store_id} was cancelled");
                            return Err(Error::refused(reason));
                        }
                        (_, Some(first)) => format!("region {}: {}", first.region_id, first.reason),
                        _ if view.region_count > 0 => {
                            format!("{} peers are left", view.region_count)
                        }
                        _ => "its scheduler waits for a successor".to_owned(),
                    }
                }
                // Nobody answers while the leadership moves away from the node.
                Err(Error::Client(error)) if error.is_retryable() => error.to_string(),
                Err(error) => return Err(error),
            };
            let state = || format!("the node is still leaving, and goes on by itself: {obstacle}");
            deadline.next_poll(state).await?;
        }
    }

    /// Asks the group of schedulers to remove a member.
    pub async fn remove_member(&self, member_id: u64) -> Result<(), Error> {
        let request = RemoveMemberRequest { member_id, ..Default::default() };
        self.call(request).await.map(drop)
    }

    /// Waits until the group no longer lists a member.
    pub async fn await_member_removal(
        &self,
        member_id: u64,
        deadline: &Deadline<'_>,
    ) -> Result<(), Error> {
        loop {
            // No member answers while the leadership moves.
            if let Ok(now) = self.members().await
                && now.members.iter().all(|member| member.member_id != member_id)
            {
                return Ok(());
            }
            deadline.next_poll(|| "the scheduler is still leaving".to_owned()).await?;
        }
    }
}

/// The faults that the servers have just shown, and that the leader may not know yet.
pub fn absences(status: &ClusterStatus) -> Vec<Absence> {
    let of_store = |store_id, region_id, fault: Fault| Absence {
        store_id,
        region_id,
        fault: fault.into(),
        member_id: 0,
    };
    let silent_members = status.members.iter().filter(|member| member.silence.is_some());
    let mut absences: Vec<Absence> = silent_members
        .map(|member| Absence { member_id: member.id, ..of_store(0, 0, Fault::Silent) })
        .collect();
    let mut of_peers = Vec::new();
    for row in &status.stores {
        let id = row.store.id;
        match &row.answer {
            Err(_) => absences.push(of_store(id, 0, Fault::Silent)),
            Ok(own) if !own.poisoned.is_empty() || !own.impairment().can_lead() => {
                absences.push(of_store(id, 0, Fault::Impaired));
            }
            Ok(own) => {
                let peers = own.regions.iter();
                let damaged = peers.filter(|peer| peer.lost_index > 0 || peer.damage.is_some());
                let regions = damaged.filter_map(|peer| peer.region.as_ref());
                of_peers.extend(regions.map(|region| of_store(id, region.id, Fault::Damaged)));
            }
        }
    }
    let behind = status.catching_up().into_iter();
    absences
        .extend(behind.map(|(region, store)| of_store(store.get(), region.get(), Fault::Behind)));
    absences.append(&mut of_peers);
    absences.truncate(ABSENCES_MAX);
    absences
}

/// The machines with a name, or else those at an address. An address has several if a node has
/// returned there with an empty disk, and its earlier store still counts.
pub fn find<'a>(machines: &'a [MachineView], typed: &str) -> Result<Vec<&'a MachineView>, Error> {
    let mut found: Vec<_> = machines.iter().filter(|machine| machine.name == typed).collect();
    if found.is_empty() {
        let address = host_port(typed);
        found.extend(machines.iter().filter(|one| !address.is_empty() && one.address == address));
    }
    if found.is_empty() {
        let known = machines.iter().map(|one| format!("{} at {}", one.name, one.address));
        let known = known.collect::<Vec<_>>().join(", ");
        return Err(Error::NotFound(format!("a node {typed}; there are {known}")));
    }
    Ok(found)
}
