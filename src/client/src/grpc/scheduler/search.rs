//! Finds the leader of the scheduler, after a failure or by the rule of [`crate::core::silence`].
//!
//! Only a member that names itself counts as the leader. Followers go on naming a dead leader until
//! they elect another, and may name an address that this client cannot reach.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use proto::pdpb::GetMembersResponse;
use security::host_port;
use tokio::time::{Instant, sleep, timeout};

use super::{Connection, REQUEST_TIMEOUT, Scheduler, SchedulerError, get_members};

/// While one member is silent, the others are asked at this interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// While a follower serves, a leader that is out of reach is tried at this interval.
const UNREACHED_INTERVAL: Duration = Duration::from_secs(60);

/// A member, and what it has said about the members.
type Answer = (Arc<Connection>, Result<GetMembersResponse, SchedulerError>);

/// The best member that a search has reached.
enum Found {
    Leader(Arc<Connection>),
    /// It knows a leader, and forwards calls to it.
    Follower(Arc<Connection>),
    Nobody,
}

impl Scheduler {
    /// Moves to the leader that a response names, unless it is in use or cannot be reached. That
    /// saves the round trip of forwarding, and calls then depend on one machine instead of two.
    pub async fn prefer_leader(&self, response: &GetMembersResponse) {
        let in_use = self.endpoints.lock().in_use();
        let Some(leader) = &response.leader else { return };
        let is_unreached = self.unreached_leader.lock().is_some_and(|(id, tried_at)| {
            id == leader.member_id && tried_at.elapsed() < UNREACHED_INTERVAL
        });
        if response.members.len() == 1 || names_as_leader(response, &in_use.address) || is_unreached
        {
            return;
        }
        self.find_leader().await;
        if !self.has_left(&in_use) {
            *self.unreached_leader.lock() = Some((leader.member_id, Instant::now()));
        }
    }

    /// Ends when calls have moved from `member` to a leader. A stream should then move too.
    pub async fn until_left(&self, member: &Connection) {
        let mut searches = self.confirmed_leader.subscribe();
        while !self.has_left(member) {
            // The sender is a part of `self`, so this does not fail.
            let _ = searches.changed().await;
        }
    }

    pub(crate) fn has_left(&self, member: &Connection) -> bool {
        let in_use = self.endpoints.lock().in_use();
        in_use.address != member.address
            && self.confirmed_leader.borrow().as_ref() == Some(&in_use.address)
    }

    /// Runs beside a request to `member`. Ends when that member is silent and another one leads.
    /// The future is boxed, so that it is not compiled again for each kind of call.
    pub(crate) fn until_replaced<'a>(&'a self, member: &'a Connection) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut searches = self.confirmed_leader.subscribe();
            loop {
                member.expect_answer();
                // The inquiry of another caller may end sooner.
                let _ = timeout(member.time_to_silence(), searches.changed()).await;
                let mut is_replaced = member.is_replaced.lock().await;
                if !*is_replaced && member.time_to_silence().is_zero() {
                    let pause = member.short_silence() / 2;
                    *is_replaced = Box::pin(self.inquire(member, pause)).await;
                }
                if *is_replaced && self.has_left(member) {
                    return;
                }
                *is_replaced = false;
            }
        })
    }

    /// Checks the member in use without waiting for a short silence, because there is another sign
    /// that its machine has failed. If it is replaced, its calls end at once.
    pub async fn doubt_leader(&self) {
        let member = self.endpoints.lock().in_use();
        let inquiry = async {
            let mut is_replaced = member.is_replaced.lock().await;
            if !*is_replaced {
                *is_replaced = self.inquire(&member, member.short_silence() / 4).await;
            }
        };
        // While no member leads, the calls themselves go on searching.
        let _ = timeout(REQUEST_TIMEOUT, Box::pin(inquiry)).await;
    }

    /// Returns false if the member answers, and true if another one is first found to lead. Each
    /// search for that one begins after a `pause`.
    async fn inquire(&self, silent: &Connection, pause: Duration) -> bool {
        let successor = async {
            // Some calls take long on a healthy member, so that member gets the first word.
            loop {
                sleep(pause).await;
                if self.addresses().len() > 1 && self.find_leader().await && self.has_left(silent) {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            Ok(_) = silent.call(self.cluster_id(), REQUEST_TIMEOUT, get_members) => false,
            () = successor => true,
        }
    }

    /// Returns whether a member knows a leader. Concurrent callers share one search.
    pub(crate) async fn find_leader(&self) -> bool {
        if let Ok(mut earlier) = self.search.try_lock() {
            *earlier = None;
        }
        let mut result = self.search.lock().await;
        if result.is_none() {
            let found = self.ask_all().await;
            *result = Some(!matches!(found, Found::Nobody));
            self.use_found(found);
        }
        *result == Some(true)
    }

    /// A member that has not failed is left only for the leader.
    fn use_found(&self, found: Found) {
        let mut endpoints = self.endpoints.lock();
        let mut leader = None;
        match found {
            Found::Leader(member) => {
                leader = Some(member.address.clone());
                endpoints.adopt(member);
            }
            _ if !endpoints.leader_unknown => {}
            Found::Follower(member) => endpoints.adopt(member),
            Found::Nobody => endpoints.switch_to_next(),
        }
        drop(endpoints);
        self.confirmed_leader.send_replace(leader);
    }

    /// Asks all members at once, until one names itself or each has answered or failed.
    async fn ask_all(&self) -> Found {
        let mut answers = FuturesUnordered::new();
        let mut asked = BTreeSet::new();
        let mut answered = BTreeSet::new();
        let mut pauses = FuturesUnordered::new();
        let mut found = Found::Nobody;
        loop {
            // An answer may have named new members.
            for address in self.addresses() {
                if asked.insert(address.clone()) {
                    let member = self.endpoints.lock().connection_to(&address);
                    answers.push(self.ask(member));
                }
            }
            if answered.len() == asked.len() {
                return found;
            }
            let (member, response) = tokio::select! {
                Some(answer) = answers.next() => answer,
                Some(member) = pauses.next() => {
                    answers.push(self.ask(member));
                    continue;
                }
                else => return found,
            };
            answered.insert(member.address.clone());
            let Ok(response) = response else { continue };
            self.endpoints.lock().learn(&response);
            if names_as_leader(&response, &member.address) {
                return Found::Leader(member);
            }
            if response.leader.is_some() {
                found = Found::Follower(Arc::clone(&member));
            }
            pauses.push(async {
                sleep(POLL_INTERVAL).await;
                member
            });
        }
    }

    async fn ask(&self, member: Arc<Connection>) -> Answer {
        let response = member.call(self.cluster_id(), REQUEST_TIMEOUT, get_members).await;
        (member, response)
    }

    /// The id of the cluster that the first member to answer serves. After a recovery, it is not
    /// that of this client.
    pub async fn cluster_served_at(&self, addresses: &[String]) -> Option<u64> {
        for address in addresses {
            let member = self.endpoints.lock().connection_to(address);
            if let Ok(response) = member.call(0, REQUEST_TIMEOUT, get_members).await {
                return Some(response.header?.cluster_id);
            }
        }
        None
    }
}

fn names_as_leader(response: &GetMembersResponse, address: &str) -> bool {
    let mut urls = response.leader.iter().flat_map(|leader| &leader.client_urls);
    urls.any(|url| host_port(url) == address)
}
