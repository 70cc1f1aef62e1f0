//! Nodes, which run a store and perhaps a scheduler at one address: when one adds its scheduler to
//! the group, and how one leaves the cluster.

use std::time::Duration;

use proto::flotillapb::change_store_request::{Change, Drain, Remove};
use proto::flotillapb::history_request::GatewayReport;
use proto::flotillapb::{
    HistoryRequest, ListRegionsRequest, RemoveMemberRequest, StoreLife, StoreView,
};
use proto::metapb::{PeerRole, Region};
use proto::pdpb::{Member, MemberState};
use security::host_port;

use crate::clock::Deadline;
use crate::error::Error;
use crate::schedulers::{Admin, Operations};

/// Nodes add their schedulers until the group has this many.
const SCHEDULERS: usize = 3;
/// A group with this many voters outlives the loss of one.
const VOTERS_MIN: usize = 3;
/// Two schedulers stop when either does. So the second waits for a third node, or for this long.
const SECOND_SCHEDULER_DELAY: Duration = Duration::from_secs(60);
/// The time that each store before a node has to fill a vacancy. It may be no node at all.
const TURN: Duration = Duration::from_secs(3);

/// What a node without a scheduler does about that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vacancy {
    /// The group needs no scheduler of this node.
    None,
    /// This member had the node's address, and its data are gone. It has to be removed first.
    Predecessor(u64),
    /// The node starts its scheduler when the vacancy has lasted this long.
    FillAfter(Duration),
}

/// Decides for the node at `own`.
pub fn vacancy(own: &str, members: &[Member], stores: &[StoreView]) -> Vacancy {
    let mut up: Vec<_> = stores.iter().filter(|view| view.life() == StoreLife::Up).collect();
    up.sort_by_key(|view| view.store.as_ref().map(|store| store.id));
    let staying: Vec<_> =
        members.iter().filter(|one| one.state() != MemberState::Leaving).collect();
    if let Some(predecessor) = staying.iter().find(|member| is_member_at(member, own)) {
        return Vacancy::Predecessor(predecessor.member_id);
    }
    let has_scheduler = |address: &&str| staying.iter().any(|member| is_member_at(member, address));
    let (with_scheduler, candidates): (Vec<_>, Vec<_>) =
        up.into_iter().map(address_of).partition(has_scheduler);
    let missing = SCHEDULERS.saturating_sub(staying.len());
    let place = candidates.iter().position(|address| *address == own);
    let Some(place) = place.filter(|_| missing > 0) else { return Vacancy::None };
    let turns = TURN * (place + 1).saturating_sub(missing) as u32;
    // Beside a separate scheduler, the other stores are probably no nodes.
    let may_stay_a_pair = staying.len() == 1 && (candidates.len() < 2 || with_scheduler.is_empty());
    Vacancy::FillAfter(if may_stay_a_pair { SECOND_SCHEDULER_DELAY + turns } else { turns })
}

fn is_member_at(member: &Member, address: &str) -> bool {
    member.client_urls.iter().any(|url| host_port(url) == address)
}

fn address_of(view: &StoreView) -> &str {
    view.store.as_ref().map_or("", |store| &store.address)
}

/// The roles that the cluster knows at one address.
#[derive(Clone, Debug)]
pub struct Node {
    address: String,
    /// The ids of its store, and of earlier ones that are not yet removed.
    pub stores: Vec<u64>,
    /// The id of its scheduler.
    pub scheduler: Option<u64>,
    /// Whether its store takes part in the cluster.
    pub is_up: bool,
    /// The number of stores at other addresses that do.
    pub others_up: usize,
}

impl Node {
    /// Fails with [`Error::NotFound`] if no store or scheduler has the address.
    pub async fn find(admin: &Admin, address: &str) -> Result<Node, Error> {
        let mut stores = admin.stores(0).await?;
        stores.retain(|view| view.life() != StoreLife::Tombstone);
        let (own, others): (Vec<_>, Vec<_>) =
            stores.iter().partition(|view| address_of(view) == address);
        let members = admin.members().await?.members;
        let scheduler = members.iter().rfind(|member| is_member_at(member, address));
        if own.is_empty() && scheduler.is_none() {
            let known: Vec<_> = others.into_iter().map(address_of).collect();
            let known = known.join(", ");
            return Err(Error::NotFound(format!("a node at {address}; there are {known}")));
        }
        Ok(Node {
            address: address.to_owned(),
            stores: own.iter().flat_map(|view| &view.store).map(|store| store.id).collect(),
            scheduler: scheduler.map(|member| member.member_id),
            is_up: own.iter().any(|view| view.life() == StoreLife::Up),
            others_up: others.iter().filter(|view| view.life() == StoreLife::Up).count(),
        })
    }

    /// Whether there are enough nodes to outlive the loss of one, but the schedulers or a region
    /// still lack the voters for that.
    pub async fn is_catching_up(&self, admin: &Admin) -> Result<bool, Error> {
        if self.others_up + 1 < VOTERS_MIN {
            return Ok(false);
        }
        let mut views = admin.regions(ListRegionsRequest::default()).await?;
        views.retain(|view| !view.placement.is_empty() || view.operator.is_some());
        let lacks_voters = |region: &Region| {
            region.peers.iter().filter(|peer| peer.role() == PeerRole::Voter).count() < VOTERS_MIN
        };
        let mut regions = views.iter().flat_map(|view| &view.region);
        Ok(voting_schedulers(admin).await?.len() < VOTERS_MIN || regions.any(lacks_voters))
    }

    /// Whether no other scheduler votes, so that this one cannot be removed.
    pub async fn is_only_voter(&self, admin: &Admin) -> Result<bool, Error> {
        Ok(voting_schedulers(admin).await? == self.scheduler.as_slice())
    }

    /// Moves the node's data away and removes its roles, whether it runs or not. Its process then
    /// ends. After an interruption, a new call goes on where this one has stopped.
    pub async fn remove(&self, admin: &Admin, deadline: &Deadline<'_>) -> Result<(), Error> {
        for &store in &self.stores {
            if !is_given_up(admin, store).await? {
                admin.change_store(store, Change::Drain(Drain { cancel: false })).await?;
            }
        }
        // The process ends with its store, and the scheduler may have to vote for its own removal.
        if let Some(member_id) = self.scheduler {
            admin.remove_member(member_id).await?;
            admin.await_member_removal(member_id, deadline).await?;
        }
        for &store in &self.stores {
            remove_when_empty(admin, store, deadline).await?;
        }
        self.forget_gateway(admin).await
    }

    async fn forget_gateway(&self, admin: &Admin) -> Result<(), Error> {
        let registrations = admin.history(HistoryRequest::default()).await?.registrations;
        for registered in registrations.unwrap_or_default().gateways {
            let gateway = Some(GatewayReport {
                prefix: registered.prefix,
                address: self.address.clone(),
                is_leaving: true,
                ..GatewayReport::default()
            });
            admin.history(HistoryRequest { gateway, ..Default::default() }).await?;
        }
        Ok(())
    }
}

async fn voting_schedulers(admin: &Admin) -> Result<Vec<u64>, Error> {
    let mut members = admin.members().await?.members;
    members.retain(|member| member.state() == MemberState::Voter);
    Ok(members.iter().map(|member| member.member_id).collect())
}

async fn is_given_up(admin: &Admin, store: u64) -> Result<bool, Error> {
    let views = admin.stores(store).await?;
    Ok(views.iter().all(|view| matches!(view.life(), StoreLife::Offline | StoreLife::Tombstone)))
}

async fn remove_when_empty(
    admin: &Admin,
    store: u64,
    deadline: &Deadline<'_>,
) -> Result<(), Error> {
    loop {
        let view = admin.stores(store).await?.pop().unwrap_or_default();
        let obstacle = match (view.life(), view.blockers.first()) {
            (StoreLife::Tombstone, _) => return Ok(()),
            (StoreLife::Up | StoreLife::Disconnected | StoreLife::Down, _) => {
                return Err(Error::refused(format!("the drain of store {store} was cancelled")));
            }
            (_, Some(blocker)) => format!("region {}: {}", blocker.region_id, blocker.reason),
            _ if view.region_count > 0 => format!("{} peers are left", view.region_count),
            _ => match admin.change_store(store, Change::Remove(Remove { lost: false })).await {
                Ok(_) => return Ok(()),
                Err(refusal) => refusal.to_string(),
            },
        };
        deadline.next_poll(|| format!("store {store} is still draining: {obstacle}")).await?;
    }
}

impl Admin {
    /// Asks the group of schedulers to remove a member.
    pub async fn remove_member(&self, member_id: u64) -> Result<(), Error> {
        let request = RemoveMemberRequest { header: self.header(), member_id };
        self.call(Operations::remove_member, request).await.map(drop)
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

#[cfg(test)]
mod tests {
    use proto::metapb::Store;

    use super::*;

    /// Each letter is an address. The stores have their ids in the given order.
    fn decide(own: &str, schedulers: &str, stores: &str) -> Vacancy {
        let member = |(member_id, address)| Member {
            member_id,
            client_urls: vec![format!("http://{address}")],
            ..Member::default()
        };
        let view = |(id, address): (u64, char)| StoreView {
            store: Some(Store { id, address: address.to_string(), ..Store::default() }),
            life: StoreLife::Up.into(),
            ..StoreView::default()
        };
        let members: Vec<_> = (1..).zip(schedulers.chars()).map(member).collect();
        let stores: Vec<_> = (1..).zip(stores.chars()).map(view).collect();
        vacancy(own, &members, &stores)
    }

    #[test]
    fn the_second_scheduler_waits_for_a_third_node() {
        assert_eq!(decide("b", "a", "ab"), Vacancy::FillAfter(SECOND_SCHEDULER_DELAY));
        assert_eq!(decide("b", "s", "abc"), Vacancy::FillAfter(SECOND_SCHEDULER_DELAY));
        assert_eq!(decide("b", "a", "abc"), Vacancy::FillAfter(Duration::ZERO));
        assert_eq!(decide("c", "a", "abc"), Vacancy::FillAfter(Duration::ZERO));
    }

    #[test]
    fn nodes_fill_a_vacancy_in_turn_and_only_while_their_store_is_up() {
        assert_eq!(decide("d", "abc", "abcde"), Vacancy::None);
        assert_eq!(decide("d", "ab", "abde"), Vacancy::FillAfter(Duration::ZERO));
        assert_eq!(decide("e", "ab", "abde"), Vacancy::FillAfter(TURN));
        assert_eq!(decide("c", "ab", "abde"), Vacancy::None);
    }

    #[test]
    fn a_node_with_an_empty_disk_replaces_the_member_at_its_address() {
        assert_eq!(decide("c", "abc", "ab"), Vacancy::Predecessor(3));
    }
}
