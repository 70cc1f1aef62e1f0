//! Nodes, which run a store and perhaps a scheduler at one address: when one adds its scheduler to
//! the group, when its membership is complete, and how one leaves the cluster.

use std::time::{Duration, Instant};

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
/// A node that has added the second scheduler waits this long for another node to add the third.
const THIRD_SCHEDULER_TIMEOUT: Duration = Duration::from_secs(10);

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

/// The state of a node's scheduler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnScheduler {
    /// It has started with the node, and knows by itself whether it votes.
    Started,
    /// The node starts it when there is a vacancy.
    AwaitsVacancy,
    /// It has begun to fill a vacancy at this time.
    Joined(Instant),
    /// It was removed from its group, and does not start again.
    Removed,
}

/// A node that has started, and has not been ready yet.
#[derive(Clone, Debug)]
pub struct Arrival {
    /// The address of the node.
    pub address: String,
    /// The address of the node that it replaces; empty if there is none.
    pub replaces: String,
    /// Whether its directory was empty.
    pub is_new: bool,
    /// The state of its scheduler.
    pub scheduler: OwnScheduler,
}

impl Arrival {
    /// Fails with the change of membership that the node waits for.
    pub fn check(
        &self,
        members: &[Member],
        stores: &[StoreView],
        now: Instant,
    ) -> Result<(), String> {
        let is_running =
            |view: &&StoreView| matches!(view.life(), StoreLife::Up | StoreLife::Draining);
        let own = stores.iter().filter(is_running).find(|view| address_of(view) == self.address);
        let own = own.ok_or("the scheduler has not heard of the node's store yet")?;
        let old = &self.replaces;
        if let Some(replaced) = stores.iter().find(|view| self.is_replaced(view, own))
            && (replaced.region_count > 0 || members.iter().any(|one| is_member_at(one, old)))
        {
            return Err(format!(
                "the replaced node still has copies or a vote; if its removal was interrupted, \
                 run `flotilla node remove {old}`"
            ));
        }
        self.missing_vote(members, stores, now).map_or(Ok(()), |reason| Err(reason.to_owned()))
    }

    /// The setting stays on the command line. So it counts neither for a later store at that
    /// address, nor for one that is in service again when this node restarts.
    fn is_replaced(&self, view: &StoreView, own: &StoreView) -> bool {
        let id = |view: &StoreView| view.store.as_ref().map(|store| store.id);
        let names_another = !self.replaces.is_empty() && self.replaces != self.address;
        let is_named = names_another && address_of(view) == self.replaces && id(view) < id(own);
        match view.life() {
            StoreLife::Tombstone => false,
            StoreLife::Up => is_named && self.is_new,
            _ => is_named,
        }
    }

    fn missing_vote(
        &self,
        members: &[Member],
        stores: &[StoreView],
        now: Instant,
    ) -> Option<&'static str> {
        let running = || stores.iter().filter(|view| view.life() == StoreLife::Up).map(address_of);
        // Two schedulers survive no failure, so no node waits for a second one that is delayed.
        let joins_soon = |address: &str| match vacancy(address, members, stores) {
            Vacancy::FillAfter(delay) => delay < SECOND_SCHEDULER_DELAY,
            Vacancy::None | Vacancy::Predecessor(_) => false,
        };
        let is_changing = |member: &Member| match member.state() {
            MemberState::Voter => false,
            MemberState::Joining => running().any(|address| is_member_at(member, address)),
            MemberState::Leaving => true,
        };
        let is_listed = members.iter().any(|member| is_member_at(member, &self.address));
        match self.scheduler {
            OwnScheduler::Started => None,
            OwnScheduler::AwaitsVacancy | OwnScheduler::Removed if is_listed => {
                Some("the schedulers still have a member at this address, which does not run")
            }
            OwnScheduler::AwaitsVacancy if joins_soon(&self.address) => {
                Some("the node is about to start a scheduler")
            }
            OwnScheduler::Joined(_) if !is_listed => {
                Some("the node's scheduler has not joined yet")
            }
            OwnScheduler::Joined(at)
                if now < at + THIRD_SCHEDULER_TIMEOUT && running().any(joins_soon) =>
            {
                Some("another node is about to start the third scheduler")
            }
            _ => members.iter().any(is_changing).then_some("a scheduler is joining or leaving"),
        }
    }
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
#[expect(clippy::disallowed_methods, reason = "the tests need any instant to count from")]
mod tests {
    use proto::metapb::Store;

    use super::*;

    /// Each letter is an address. The stores have their ids in the given order.
    fn cluster(schedulers: &str, stores: &str) -> (Vec<Member>, Vec<StoreView>) {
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
        (members, stores)
    }

    fn decide(own: &str, schedulers: &str, stores: &str) -> Vacancy {
        let (members, stores) = cluster(schedulers, stores);
        vacancy(own, &members, &stores)
    }

    fn arrival(own: &str, scheduler: OwnScheduler) -> Arrival {
        Arrival { address: own.to_owned(), replaces: String::new(), is_new: true, scheduler }
    }

    #[test]
    fn a_node_waits_for_the_votes_that_are_about_to_be_added() {
        let start = Instant::now();
        let now = start + THIRD_SCHEDULER_TIMEOUT;
        for (scheduler, schedulers, stores, is_ready) in [
            (OwnScheduler::Started, "c", "c", true),
            (OwnScheduler::AwaitsVacancy, "a", "ac", true),
            (OwnScheduler::AwaitsVacancy, "abd", "abdc", true),
            (OwnScheduler::AwaitsVacancy, "abc", "abc", false),
            (OwnScheduler::AwaitsVacancy, "ab", "abc", false),
            (OwnScheduler::AwaitsVacancy, "ab", "ab", false),
            (OwnScheduler::Joined(start), "ab", "abc", false),
            (OwnScheduler::Joined(now), "abc", "abc", true),
            (OwnScheduler::Joined(now), "ac", "abc", false),
            (OwnScheduler::Joined(start), "ac", "abc", true),
            (OwnScheduler::Removed, "ab", "abc", true),
            (OwnScheduler::Removed, "abc", "abc", false),
        ] {
            let (members, views) = cluster(schedulers, stores);
            let outcome = arrival("c", scheduler).check(&members, &views, now);
            assert_eq!(outcome.is_ok(), is_ready, "{scheduler:?} {schedulers} {stores}");
        }

        let (mut members, mut stores) = cluster("abd", "abdc");
        members[2].set_state(MemberState::Joining);
        let node = arrival("c", OwnScheduler::AwaitsVacancy);
        assert!(node.check(&members, &stores, now).unwrap_err().contains("is joining"));
        stores[2].set_life(StoreLife::Down);
        assert_eq!(node.check(&members, &stores, now), Ok(()));
    }

    #[test]
    fn a_replacement_waits_until_the_old_node_has_no_copies_and_no_vote() {
        for (is_new, schedulers, stores, life, copies, is_ready) in [
            (true, "abc", "abcd", StoreLife::Up, 0, false),
            (true, "abd", "abcd", StoreLife::Draining, 1, false),
            (true, "abd", "abcd", StoreLife::Draining, 0, true),
            (false, "abc", "abcd", StoreLife::Disconnected, 1, false),
            (false, "abc", "abcd", StoreLife::Up, 1, true),
            (false, "abd", "adcb", StoreLife::Disconnected, 1, true),
        ] {
            let (members, mut views) = cluster(schedulers, stores);
            views[2].set_life(life);
            views[2].region_count = copies;
            let replaces = "c".to_owned();
            let node = Arrival { replaces, is_new, ..arrival("d", OwnScheduler::Started) };
            let outcome = node.check(&members, &views, Instant::now());
            assert_eq!(outcome.is_ok(), is_ready, "{is_new} {schedulers} {stores} {life:?}");
        }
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
