//! The members that etcd's clients see. A gateway enters the roster when it starts, and stays until
//! it is removed, because clients replace their endpoints by this list.
//!
//! The scheduler stores it, so a restore brings no members of another cluster. Among nodes with
//! etcd's flags it decides who may join ([`Roster::check_admission`]), and each node that has
//! joined gets a copy of all data. A learner differs from other members only by its flag.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message;
use security::{Address, host_port};

use super::error::{Error, MemberError, Result, require};
use crate::api::Member;

/// Beyond this, a new member takes the place of the oldest separate gateway that does not run.
const MEMBERS_MAX: usize = 64;
/// A removed node runs on for a moment. This many are remembered, so that they are not listed.
const REMOVED_MAX: usize = 16;
/// A member counts as healthy once it has been seen running for this long.
const HEALTHY_AFTER: Duration = Duration::from_secs(3);

/// The member that has registered under a name: its address, and after a space a random number if
/// that address stands for all interfaces. Such an address is of no use to a client.
pub(crate) fn member_of(registered: &str, scheme: &str) -> Member {
    let (name, client_urls) = match registered.split_once(' ') {
        Some((address, _)) => (address, Vec::new()),
        None => (registered, vec![format!("{scheme}://{registered}")]),
    };
    Member { id: id_of(registered), name: name.to_owned(), client_urls, ..Member::default() }
}

pub(crate) fn id_of(registered: &str) -> u64 {
    const CRC: crc::Crc<u64> = crc::Crc::<u64>::new(&crc::CRC_64_XZ);
    CRC.checksum(registered.as_bytes())
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RosterEntry {
    #[prost(message, required, tag = 1)]
    pub(crate) member: Member,
    /// The name under which its gateway registers with the scheduler.
    #[prost(string, tag = 2)]
    pub(crate) address: String,
    /// Whether it has a store, which is removed with it.
    #[prost(bool, tag = 3)]
    pub(crate) is_node: bool,
}

impl RosterEntry {
    /// The address of its gateway, and those at which it is expected.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = String> {
        self.member.peer_urls.iter().map(|url| host_port(url)).chain([self.address.clone()])
    }

    fn is_at(&self, address: &str) -> bool {
        self.addresses().any(|own| own == address)
    }

    fn has_started(&self) -> bool {
        !self.member.name.is_empty()
    }
}

/// The gateways that run, as one of them has seen them.
#[derive(Clone, Default)]
pub(crate) struct Presence {
    /// Each as it appears without a roster, and since when it runs, by its id.
    running: BTreeMap<u64, (Member, Duration)>,
    seen_at: Duration,
}

impl Presence {
    pub(crate) fn update(&mut self, running: Vec<Member>, now: Duration) {
        let earlier = std::mem::take(&mut self.running);
        for member in running {
            let since = earlier.get(&member.id).map_or(now, |(_, since)| *since);
            self.running.insert(member.id, (member, since));
        }
        self.seen_at = now;
    }

    pub(crate) fn has(&self, entry: &RosterEntry) -> bool {
        self.running.contains_key(&id_of(&entry.address))
    }

    fn is_healthy(&self, entry: &RosterEntry) -> bool {
        let running = self.running.get(&id_of(&entry.address));
        running.is_some_and(|(_, since)| *since + HEALTHY_AFTER <= self.seen_at)
    }
}

/// What etcd's flags say about the beginning of a cluster.
#[derive(Clone, PartialEq, Message)]
pub struct InitialCluster {
    /// The cluster's token; empty if none was given.
    #[prost(string, tag = 1)]
    pub token: String,
    /// The peer addresses of the first members, which need no `member add`.
    #[prost(string, repeated, tag = 2)]
    pub addresses: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Roster {
    /// They are in the order of their arrival.
    #[prost(message, repeated, tag = 1)]
    pub(crate) entries: Vec<RosterEntry>,
    /// The addresses of the last members that were removed.
    #[prost(string, repeated, tag = 2)]
    removed: Vec<String>,
    /// Nothing reads this. Gateways of release 0.2.0 write it again whenever it is dropped.
    #[prost(btree_map = "fixed64, uint32", tag = 3)]
    formats: BTreeMap<u64, u32>,
    /// The first node with etcd's flags sets this.
    #[prost(message, optional, tag = 4)]
    pub(crate) initial: Option<InitialCluster>,
}

impl Roster {
    /// Decides whether an empty node with etcd's flags may join at this address.
    ///
    /// etcd ignores the token of an added member, so many tools leave it out. Only two given
    /// tokens are compared.
    pub(crate) fn check_admission(&self, address: &str, token: &str) -> Result {
        let initial = self.initial.clone().unwrap_or_default();
        let is_listed = self.entries.iter().any(|entry| entry.is_at(address));
        let is_first = initial.addresses.iter().any(|first| first == address);
        let is_expected = is_listed || (is_first && !self.has_removed(address));
        let has_other_token =
            !token.is_empty() && !initial.token.is_empty() && token != initial.token;
        if has_other_token {
            Err(Error::Refused("the cluster has another --initial-cluster-token".to_owned()))
        } else if is_expected {
            Ok(())
        } else {
            Err(Error::Refused(format!("no member has {address}: run `etcdctl member add`")))
        }
    }

    /// The addresses from which members may call. A removed one calls until it learns of that.
    pub(crate) fn peer_addresses(&self) -> Vec<String> {
        let listed = self.entries.iter().flat_map(RosterEntry::addresses);
        let first = self.initial.iter().flat_map(|initial| &initial.addresses);
        listed.chain(first.chain(&self.removed).cloned()).collect()
    }

    pub(crate) fn removed(&self) -> &[String] {
        &self.removed
    }

    fn is_full(&self) -> bool {
        self.entries.len() >= MEMBERS_MAX
    }

    /// All members by their ids, with the running gateways that have not entered.
    pub(crate) fn list(&self, presence: &Presence) -> Vec<Member> {
        let mut others = presence.running.clone();
        for address in self.entries.iter().map(|entry| &entry.address).chain(&self.removed) {
            others.remove(&id_of(address));
        }
        let mut members: Vec<Member> = others.into_values().map(|(member, _)| member).collect();
        members.extend(self.entries.iter().map(|entry| entry.member.clone()));
        members.sort_by_key(|member| member.id);
        members
    }

    /// The member that tools take for the leader: the writer, or else the first that runs.
    pub(crate) fn leader(&self, presence: &Presence, writer_address: &str) -> u64 {
        let writer = Some(id_of(writer_address)).filter(|id| presence.running.contains_key(id));
        let gateway = writer.or(presence.running.keys().next().copied()).unwrap_or_default();
        let entry = self.entries.iter().find(|entry| id_of(&entry.address) == gateway);
        entry.map_or(gateway, |entry| entry.member.id)
    }

    pub(crate) fn at(&self, address: &str) -> Option<&RosterEntry> {
        self.entries.iter().find(|entry| entry.address == address)
    }

    pub(crate) fn has_removed(&self, address: &str) -> bool {
        self.removed.iter().any(|removed| removed == address)
    }

    pub(crate) fn get(&self, id: u64) -> Result<&RosterEntry> {
        Ok(&self.entries[self.place_of(id)?])
    }

    fn place_of(&self, id: u64) -> Result<usize> {
        let place = self.entries.iter().position(|entry| entry.member.id == id);
        place.ok_or(MemberError::NotFound.into())
    }

    /// Lists a gateway that runs. If it is expected, it keeps its id.
    pub(crate) fn enter(&mut self, own: &RosterEntry, presence: &Presence) -> Result {
        let Some(entry) = self.entries.iter_mut().find(|entry| entry.is_at(&own.address)) else {
            return self.push(own.clone(), presence).map(drop);
        };
        let Member { id, is_learner, .. } = entry.member;
        *entry =
            RosterEntry { member: Member { id, is_learner, ..own.member.clone() }, ..own.clone() };
        Ok(())
    }

    /// Lists a member that has yet to start.
    pub(crate) fn add(&mut self, member: Member, presence: &Presence) -> Result<Member> {
        let address = self.check_urls(&member.peer_urls, None)?;
        self.push(RosterEntry { member, address, is_node: false }, presence)
    }

    fn push(&mut self, mut entry: RosterEntry, presence: &Presence) -> Result<Member> {
        if self.is_full() {
            let is_gone = |entry: &RosterEntry| !entry.is_node && !presence.has(entry);
            let full = || Error::Limit(format!("there are {MEMBERS_MAX} members already"));
            self.entries.remove(self.entries.iter().position(is_gone).ok_or_else(full)?);
        }
        // A member that has moved keeps the id of its first address.
        while self.get(entry.member.id).is_ok() {
            entry.member.id = entry.member.id.wrapping_add(1);
        }
        self.removed.retain(|removed| *removed != entry.address);
        self.entries.push(entry.clone());
        Ok(entry.member)
    }

    /// Returns the first address, if all are valid and no member but `owner` has one of them.
    fn check_urls(&self, urls: &[String], owner: Option<u64>) -> Result<String> {
        for url in urls {
            let is_valid = url.contains("://") && Address::parse_url(url).is_ok();
            require(is_valid, MemberError::InvalidUrls.into())?;
            let mut others = self.entries.iter().filter(|entry| Some(entry.member.id) != owner);
            require(
                !others.any(|entry| entry.is_at(&host_port(url))),
                MemberError::UrlsExist.into(),
            )?;
        }
        Ok(host_port(urls.first().ok_or(MemberError::InvalidUrls)?))
    }

    pub(crate) fn update(&mut self, id: u64, peer_urls: &[String]) -> Result {
        let place = self.place_of(id)?;
        self.check_urls(peer_urls, Some(id))?;
        self.entries[place].member.peer_urls = peer_urls.to_vec();
        Ok(())
    }

    pub(crate) fn promote(&mut self, id: u64, presence: &Presence) -> Result {
        let place = self.place_of(id)?;
        let entry = &mut self.entries[place];
        require(entry.member.is_learner, MemberError::NotLearner.into())?;
        require(entry.has_started() && presence.has(entry), MemberError::LearnerNotReady.into())?;
        entry.member.is_learner = false;
        Ok(())
    }

    pub(crate) fn remove(&mut self, id: u64) {
        let entries = self.entries.extract_if(.., |entry| entry.member.id == id);
        self.removed.extend(entries.map(|entry| entry.address));
        self.removed.drain(..self.removed.len().saturating_sub(REMOVED_MAX));
    }

    /// Fails unless another node can take the data of this member.
    pub(crate) fn check_not_last(&self, leaving: &RosterEntry) -> Result {
        let has_other = self.entries.iter().any(|entry| entry.is_node && entry != leaving);
        require(has_other, MemberError::TooFewStarted.into())
    }

    /// Fails, as in etcd, unless the healthy nodes would be a majority without the new member.
    pub(crate) fn check_room_for_one_more(&self, presence: &Presence, own: &str) -> Result {
        let (healthy, others) = self.count_healthy(presence, own, None);
        require(others == 0 || healthy > others + 1, MemberError::Unhealthy.into())
    }

    /// Fails unless most of the nodes that stay are healthy. The one at `own` counts as healthy.
    pub(crate) fn check_health(
        &self,
        presence: &Presence,
        own: &str,
        leaving: Option<u64>,
    ) -> Result {
        let (healthy, others) = self.count_healthy(presence, own, leaving);
        require(others == 0 || healthy > others, MemberError::Unhealthy.into())
    }

    /// The numbers of the nodes that stay and are healthy, and of the others that stay.
    fn count_healthy(
        &self,
        presence: &Presence,
        own: &str,
        leaving: Option<u64>,
    ) -> (usize, usize) {
        let nodes = self.entries.iter().filter(|entry| entry.is_node);
        let (healthy, others): (Vec<_>, Vec<_>) = nodes
            .filter(|entry| Some(entry.member.id) != leaving)
            .partition(|entry| entry.address == own || presence.is_healthy(entry));
        (healthy.len(), others.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(address: &str) -> RosterEntry {
        let peer_urls = vec![format!("http://{address}")];
        let member =
            Member { id: id_of(address), name: address.into(), peer_urls, ..Member::default() };
        RosterEntry { member, address: address.into(), is_node: true }
    }

    fn running(addresses: &[&str]) -> Presence {
        let mut presence = Presence::default();
        for now in [Duration::ZERO, HEALTHY_AFTER] {
            presence.update(addresses.iter().map(|address| node(address).member).collect(), now);
        }
        presence
    }

    #[test]
    fn a_learner_keeps_its_id_when_it_starts_and_when_it_moves() {
        let mut roster = Roster::default();
        let asked = Member { name: String::new(), is_learner: true, ..node("a:1").member };
        let id = roster.add(asked.clone(), &running(&[])).unwrap().id;
        assert_eq!(roster.add(asked, &running(&[])), Err(MemberError::UrlsExist.into()));
        assert_eq!(roster.promote(id, &running(&[])), Err(MemberError::LearnerNotReady.into()));

        roster.enter(&node("a:1"), &running(&["a:1"])).unwrap();
        roster.promote(id, &running(&["a:1"])).unwrap();
        roster.update(id, &["http://b:1".to_owned()]).unwrap();
        roster.enter(&node("b:1"), &running(&["b:1"])).unwrap();
        assert_eq!(roster.list(&running(&["b:1"])), [Member { id, ..node("b:1").member }]);
        assert_eq!(roster.leader(&running(&["b:1"]), "a:1"), id);

        roster.enter(&node("a:1"), &running(&[])).unwrap();
        assert_ne!(roster.at("a:1").unwrap().member.id, id);
    }

    #[test]
    fn only_first_and_added_members_without_another_token_may_join() {
        let addresses = vec!["a:1".to_owned(), "b:1".to_owned()];
        let initial = Some(InitialCluster { token: "production".to_owned(), addresses });
        let mut roster = Roster { initial, ..Roster::default() };
        let admits =
            |roster: &Roster, address, token| roster.check_admission(address, token).is_ok();
        assert!(admits(&roster, "b:1", "production"));
        assert!(!admits(&roster, "b:1", "staging"));
        assert!(!admits(&roster, "c:1", "production"));

        roster.add(node("c:1").member, &running(&[])).unwrap();
        assert!(admits(&roster, "c:1", ""));
        roster.enter(&node("b:1"), &running(&[])).unwrap();
        roster.remove(id_of("b:1"));
        assert!(!admits(&roster, "b:1", "production"));
    }

    #[test]
    fn a_member_is_listed_while_it_is_down_and_not_after_its_removal() {
        let mut roster = Roster::default();
        let presence = running(&["a:1", "b:1"]);
        for address in ["a:1", "b:1", "c:1"] {
            roster.enter(&node(address), &presence).unwrap();
        }
        assert_eq!(roster.list(&presence).len(), 3);
        assert!(roster.check_health(&presence, "a:1", Some(id_of("c:1"))).is_ok());
        let unhealthy = Err(MemberError::Unhealthy.into());
        assert_eq!(roster.check_health(&presence, "a:1", Some(id_of("b:1"))), unhealthy);
        assert_eq!(roster.check_room_for_one_more(&presence, "a:1"), unhealthy);
        roster.remove(id_of("b:1"));
        assert_eq!(roster.list(&presence).len(), 2);
    }
}
