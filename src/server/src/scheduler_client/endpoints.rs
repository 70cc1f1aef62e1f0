//! Finds the scheduler's leader and follows it.
//!
//! All calls go to one endpoint. After a failed call, the next one first asks the members who leads
//! (`GetMembers`, which every member answers) and switches to the leader; members that were not
//! configured are added on the way. While no leader is known, the endpoints are used in turn: a
//! follower may forward the call.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use proto::pdpb::pd_client::PdClient;
use proto::pdpb::{GetMembersRequest, GetMembersResponse};
use security::{Security, host_port};
use tonic::transport::{Channel, Endpoint};
use transport::incoming::ConnectionKind;

use super::SchedulerError;

const GET_MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// An idle connection is pinged after this time …
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// … and closed if no response arrives within this.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Limit on endpoints learned from responses.
const ADDRESSES_MAX: usize = 32;

pub(super) struct Endpoints {
    state: Mutex<State>,
    /// Held while looking for the leader, so that only one call does it.
    finding_leader: tokio::sync::Mutex<()>,
    /// Counts the changes of the current endpoint.
    generation: AtomicU64,
}

struct State {
    /// `host:port`; configured ones first, then those learned from members.
    addresses: Vec<String>,
    channels: BTreeMap<String, Channel>,
    /// How many of the addresses are configured.
    configured: usize,
    security: Security,
    current: usize,
    /// A call to the current endpoint has failed; the leader must be looked up.
    current_failed: bool,
}

/// The endpoint in use at `generation`.
#[derive(Clone)]
pub(crate) struct ChosenEndpoint {
    pub(crate) address: String,
    pub(crate) channel: Channel,
    generation: u64,
}

impl Endpoints {
    /// Prepares connections; must be called within a runtime. Connects at the first call.
    pub(super) fn new(
        addresses: &[String],
        security: &Security,
    ) -> Result<Endpoints, SchedulerError> {
        if addresses.is_empty() {
            return Err(SchedulerError::Endpoint("at least one is needed".to_owned()));
        }
        let mut state = State {
            addresses: Vec::new(),
            channels: BTreeMap::new(),
            configured: 0,
            security: security.clone(),
            current: 0,
            current_failed: false,
        };
        for address in addresses {
            let added = state.add(address);
            added.map_err(|e| SchedulerError::Endpoint(format!("{address:?}: {e}")))?;
        }
        state.configured = state.addresses.len();
        // Several endpoints: the first call looks up the leader.
        state.current_failed = state.addresses.len() > 1;
        let (state, finding_leader) = (Mutex::new(state), tokio::sync::Mutex::default());
        Ok(Endpoints { state, finding_leader, generation: AtomicU64::new(0) })
    }

    /// The last known leader; looks it up if the last call failed.
    pub(super) async fn leader_endpoint(&self) -> ChosenEndpoint {
        if self.state.lock().current_failed {
            self.find_leader().await;
        }
        self.current()
    }

    /// The endpoint failed or is not the leader.
    pub(super) fn report_failure(&self, chosen: &ChosenEndpoint) {
        // Ignore failures of an endpoint that is no longer in use.
        if self.generation.load(Ordering::Relaxed) == chosen.generation {
            self.state.lock().current_failed = true;
        }
    }

    pub(super) fn current(&self) -> ChosenEndpoint {
        let state = self.state.lock();
        let address = state.addresses[state.current].clone();
        let channel = state.channels[&address].clone();
        ChosenEndpoint { address, channel, generation: self.generation.load(Ordering::Relaxed) }
    }

    async fn find_leader(&self) {
        let _one = self.finding_leader.lock().await;
        let (candidates, current) = {
            let state = self.state.lock();
            if !state.current_failed {
                // Another call has found the leader meanwhile.
                return;
            }
            let channel = |address: &String| (address.clone(), state.channels[address].clone());
            (state.addresses.iter().map(channel).collect::<Vec<_>>(), state.current)
        };
        // Start behind the failed endpoint: a member with a stale view of the leader is not asked
        // again and again.
        let count = candidates.len();
        for turn in 1..=count {
            let (address, channel) = &candidates[(current + turn) % count];
            if let Some(members) = get_members(channel.clone()).await {
                return self.switch_to_leader(address, &members);
            }
        }
        let mut state = self.state.lock();
        state.current = (current + 1) % count;
        self.generation.fetch_add(1, Ordering::Relaxed);
    }

    /// Adds the members that are not known yet.
    pub(super) fn learn(&self, members: &GetMembersResponse) {
        let mut state = self.state.lock();
        let urls = members.members.iter().flat_map(|member| &member.client_urls);
        for url in urls {
            // An invalid URL cannot be the leader's either.
            let _ = state.add(url);
        }
    }

    /// Replaces the learned addresses by `members`; the one in use stays. Returns whether one is
    /// new.
    pub(super) fn set_members(&self, members: &[String]) -> bool {
        let state = &mut *self.state.lock();
        for at in (state.configured..state.addresses.len()).rev() {
            if at != state.current && !members.contains(&state.addresses[at]) {
                state.channels.remove(&state.addresses.remove(at));
                state.current -= usize::from(at < state.current);
            }
        }
        let known = state.addresses.len();
        for member in members {
            // An invalid address cannot be the leader's.
            let _ = state.add(member);
        }
        state.addresses.len() > known
    }

    /// Asks the endpoint in use for the members of the cluster, and returns their addresses.
    pub(super) async fn refresh_members(&self, cluster_id: u64) -> Option<Vec<String>> {
        let chosen = self.leader_endpoint().await;
        let is_ours = |response: &GetMembersResponse| {
            response.header.as_ref().is_some_and(|header| header.cluster_id == cluster_id)
        };
        let Some(response) = get_members(chosen.channel.clone()).await.filter(is_ours) else {
            self.report_failure(&chosen);
            return None;
        };
        let urls = response.members.iter().flat_map(|member| &member.client_urls);
        let members: Vec<String> = urls.map(|url| host_port(url)).collect();
        let _no_search = self.finding_leader.lock().await;
        self.set_members(&members);
        Some(members)
    }

    /// All known addresses, beginning with the one in use.
    pub(super) fn addresses(&self) -> Vec<String> {
        let state = self.state.lock();
        let mut addresses = state.addresses.clone();
        addresses.rotate_left(state.current);
        addresses
    }

    /// Switches to the leader named in the response of `address`, else to `address` itself.
    fn switch_to_leader(&self, address: &str, members: &GetMembersResponse) {
        self.learn(members);
        let mut state = self.state.lock();
        let leader = members.leader.iter().flat_map(|leader| &leader.client_urls);
        let named = leader.map(|url| host_port(url));
        let at = |wanted: &str| state.addresses.iter().position(|known| known == wanted);
        let found = named.filter_map(|named| at(&named)).next().or_else(|| at(address));
        state.current = found.unwrap_or(state.current);
        state.current_failed = false;
        self.generation.fetch_add(1, Ordering::Relaxed);
    }
}

impl State {
    fn add(&mut self, address: &str) -> Result<(), String> {
        let bare = host_port(address);
        if self.channels.contains_key(&bare) || self.addresses.len() >= ADDRESSES_MAX {
            return Ok(());
        }
        let endpoint = Endpoint::from_shared(format!("http://{bare}"))
            .map_err(|error| error.to_string())?
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true);
        let endpoint = ConnectionKind::Server.mark(endpoint);
        self.channels.insert(bare.clone(), self.security.connect_lazy(&endpoint));
        self.addresses.push(bare);
        Ok(())
    }
}

async fn get_members(channel: Channel) -> Option<GetMembersResponse> {
    let mut client = PdClient::new(channel);
    let call = client.get_members(GetMembersRequest::default());
    let response = tokio::time::timeout(GET_MEMBERS_TIMEOUT, call).await.ok()?.ok()?.into_inner();
    let refused = response.header.as_ref().is_some_and(|header| header.error.is_some());
    (!refused).then_some(response)
}

#[cfg(test)]
mod tests {
    use proto::pdpb::Member;

    use super::*;

    fn endpoints(addresses: &[&str]) -> Endpoints {
        let addresses: Vec<String> = addresses.iter().map(|a| (*a).to_owned()).collect();
        Endpoints::new(&addresses, &Security::default())
            .map_err(|e| e.to_string())
            .expect("they are addresses")
    }

    fn member(url: &str) -> Member {
        Member { client_urls: vec![url.to_owned()], ..Member::default() }
    }

    #[tokio::test]
    async fn follows_a_leader_that_was_not_configured() {
        let endpoints = endpoints(&["127.0.0.1:1", "127.0.0.1:2"]);
        let leader = member("http://127.0.0.1:3/");
        let members = vec![member("http://127.0.0.1:1"), leader.clone()];
        let members =
            GetMembersResponse { members, leader: Some(leader), ..GetMembersResponse::default() };
        endpoints.switch_to_leader("127.0.0.1:2", &members);
        assert_eq!(endpoints.leader_endpoint().await.address, "127.0.0.1:3");
    }

    #[tokio::test]
    async fn endpoints_are_used_in_turn_while_none_responds() {
        let endpoints = endpoints(&["127.0.0.1:1", "127.0.0.1:2", "http://127.0.0.1:1"]);
        let mut used = std::collections::BTreeSet::new();
        for _ in 0..2 {
            let chosen = endpoints.leader_endpoint().await;
            endpoints.report_failure(&chosen);
            used.insert(chosen.address);
        }
        assert_eq!(used.len(), 2);
    }

    #[tokio::test]
    async fn a_late_failure_of_a_former_endpoint_is_ignored() {
        let endpoints = endpoints(&["127.0.0.1:1"]);
        let old = endpoints.leader_endpoint().await;
        endpoints.switch_to_leader("127.0.0.1:1", &GetMembersResponse::default());
        endpoints.report_failure(&old);
        assert!(!endpoints.state.lock().current_failed);
        endpoints.report_failure(&endpoints.leader_endpoint().await);
        assert!(endpoints.state.lock().current_failed);
    }

    #[tokio::test]
    async fn removed_members_make_room_for_new_ones() {
        let endpoints = endpoints(&["127.0.0.1:1"]);
        for port in 2..2 * ADDRESSES_MAX {
            let address = format!("127.0.0.1:{port}");
            let in_use = endpoints.current().address;
            assert!(endpoints.set_members(std::slice::from_ref(&address)));
            assert_eq!(endpoints.current().address, in_use);
            endpoints.switch_to_leader(&address, &GetMembersResponse::default());
            assert_eq!(endpoints.addresses()[..2], [&address, "127.0.0.1:1"]);
        }
    }

    #[test]
    fn an_empty_list_is_rejected() {
        assert!(Endpoints::new(&[], &Security::default()).is_err());
    }
}
