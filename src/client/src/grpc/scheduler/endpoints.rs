//! The known addresses of the scheduler's members, and which of them is in use. Does no IO.

use std::sync::Arc;

use proto::pdpb::GetMembersResponse;
use security::host_port;

use super::connection::Connection;

/// Limit on the addresses that are learned from responses.
const LEARNED_MAX: usize = 32;

#[derive(Debug)]
pub(super) struct Endpoints {
    /// The connections in the order in which they are tried; the first is in use. Never empty.
    order: Vec<Arc<Connection>>,
    /// The configured addresses are never forgotten, because those that members advertise may be
    /// out of reach.
    configured: Vec<String>,
    /// The leader must be looked up before the next call to it.
    pub(super) leader_unknown: bool,
}

impl Endpoints {
    /// `first` is the connection to the first of `urls`.
    pub(super) fn new(first: Connection, urls: &[String]) -> Endpoints {
        let configured: Vec<String> = urls.iter().map(|url| host_port(url)).collect();
        let leader_unknown = configured.iter().any(|address| *address != first.address);
        let mut endpoints = Endpoints { order: vec![Arc::new(first)], configured, leader_unknown };
        endpoints.add(&endpoints.configured.clone());
        endpoints
    }

    pub(super) fn in_use(&self) -> Arc<Connection> {
        self.order[0].clone()
    }

    /// The first connection in order whose address is not among `tried`.
    pub(super) fn first_except(&self, tried: &[String]) -> Option<Arc<Connection>> {
        self.order.iter().find(|known| !tried.contains(&known.address)).cloned()
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.order.iter().map(|known| known.address.clone()).collect()
    }

    /// A connection that uses the channel to this address, if the address is known.
    pub(super) fn connection_to(&self, url: &str) -> Arc<Connection> {
        match self.position(&host_port(url)) {
            Some(at) => self.order[at].successor(),
            None => Arc::new(self.order[0].to(url)),
        }
    }

    fn position(&self, address: &str) -> Option<usize> {
        self.order.iter().position(|known| known.address == address)
    }

    /// Puts `members` behind the address in use, so that removed members are tried last and
    /// forgotten first.
    fn add(&mut self, members: &[String]) {
        for member in members.iter().take(self.configured.len() + LEARNED_MAX) {
            if self.position(member).is_none() {
                self.order.push(Arc::new(self.order[0].to(member)));
            }
        }
        self.order[1..].sort_by_key(|known| {
            members.iter().position(|member| *member == known.address).unwrap_or(usize::MAX)
        });
        let mut room = 0..LEARNED_MAX;
        self.order
            .retain(|known| self.configured.contains(&known.address) || room.next().is_some());
    }

    /// Adds the members of a response, the leader first.
    pub(super) fn learn(&mut self, response: &GetMembersResponse) {
        let members = response.leader.iter().chain(&response.members);
        let urls = members.flat_map(|member| &member.client_urls);
        self.add(&urls.map(|url| host_port(url)).collect::<Vec<_>>());
    }

    /// Replaces the learned addresses; the one in use stays. Returns whether one is new.
    pub(super) fn set_members(&mut self, members: &[String]) -> bool {
        let kept = [members, &self.configured, &[self.in_use().address.clone()]].concat();
        self.order.retain(|known| kept.contains(&known.address));
        let known = self.order.len();
        self.add(members);
        self.order.len() > known
    }

    /// Uses `address`, if it is known. Those that were before it are tried last.
    pub(super) fn switch_to(&mut self, address: &str) -> Option<Arc<Connection>> {
        let at = self.position(address)?;
        self.order.rotate_left(at);
        self.leader_unknown = false;
        Some(self.in_use())
    }

    /// Learns from a response, and uses the leader if it names one.
    pub(super) fn switch_to_leader(
        &mut self,
        response: &GetMembersResponse,
    ) -> Option<Arc<Connection>> {
        self.learn(response);
        self.switch_to(&host_port(response.leader.as_ref()?.client_urls.first()?))
    }

    /// Uses a connection that has just answered, unless one to the same member is in good use.
    pub(super) fn adopt(&mut self, member: Arc<Connection>) {
        let is_served = !self.leader_unknown && self.order[0].address == member.address;
        if !is_served && self.switch_to(&member.address).is_some() {
            self.order[0] = member;
        }
    }

    pub(super) fn switch_to_next(&mut self) {
        self.order.rotate_left(1);
    }

    /// Replaces a connection that has failed by its successor. Its later failures are ignored.
    pub(super) fn report_failure(&mut self, failed: &Arc<Connection>) {
        if let Some(at) = self.order.iter().position(|known| Arc::ptr_eq(known, failed)) {
            self.order[at] = failed.successor();
            self.leader_unknown |= at == 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use security::Security;

    use super::*;

    fn endpoints() -> Endpoints {
        let first = Connection::new("a:1", &Security::default(), |endpoint| endpoint);
        Endpoints::new(first, &["a:1".to_owned(), "http://a:1/".to_owned()])
    }

    #[test]
    fn a_late_failure_of_a_former_connection_is_ignored() {
        let mut endpoints = endpoints();
        let old = endpoints.in_use();
        endpoints.report_failure(&old);
        let new = endpoints.switch_to("a:1").unwrap();
        endpoints.report_failure(&old);
        assert!(!endpoints.leader_unknown);
        endpoints.report_failure(&new);
        assert!(endpoints.leader_unknown);
    }

    #[test]
    fn removed_members_make_room_for_new_ones() {
        let mut replaced = endpoints();
        let mut added = endpoints();
        for port in 2..2 * LEARNED_MAX {
            let members = [format!("a:{port}")];
            let in_use = replaced.in_use();
            assert!(replaced.set_members(&members) && !replaced.set_members(&members));
            assert_eq!(replaced.in_use().address, in_use.address);
            replaced.switch_to(&members[0]);
            assert_eq!(replaced.addresses()[..2], [&members[0], "a:1"]);
            added.add(&members);
            assert!(added.switch_to(&members[0]).is_some() && added.position("a:1").is_some());
        }
        assert_eq!((replaced.order.len(), added.order.len()), (3, LEARNED_MAX + 1));
    }
}
