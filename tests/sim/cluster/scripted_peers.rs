//! Membership changes and leader transfers for scripted tests, which replace the scheduler's
//! decisions as TinyKV's mock scheduler does.

use super::Cluster;
use crate::event::{Event, StoreEvent};
use crate::invariants::Failure;
use crate::layout::store_id;
use crate::request::{ClientReply, ClientRequest, RequestKind};
use crate::time::Nanos;
use proto::eraftpb::ConfChangeType;
use proto::metapb::{self, PeerRole};
use proto::pdpb;
use raftstore::command::{Request, WriteResult};
use raftstore::error::RegionError;
use raftstore::msg::{AdminCommand, RequestHeader};

/// How often, and at which interval, a condition is checked.
const CHECKS_MAX: u32 = 500;
const CHECK_INTERVAL: Nanos = Nanos::millis(10);
/// Checks between two requests.
const CHECKS_PER_REQUEST: u32 = 5;

impl Cluster {
    /// Lets scheduler messages always arrive, and stores ignore its instructions.
    pub fn use_reliable_scheduler(&mut self) {
        self.network.reliable_from(self.store_count);
        self.ignore_instructions = true;
    }

    /// Whether the region has a voter on the store; `None` if the region does not exist any more.
    pub fn is_voter(&self, region: u64, store: usize) -> Option<bool> {
        let regions = self.regions();
        let region = regions.iter().find(|other| other.id == region)?;
        let peer = Self::peer_on(region, store);
        Some(peer.is_some_and(|peer| peer.role() == PeerRole::Voter))
    }

    /// Requests the next step towards a voter on the store, or towards no peer there.
    pub fn request_peer_change(&mut self, region: u64, store: usize, add: bool) {
        let regions = self.regions();
        let Some(region) = regions.iter().find(|other| other.id == region).cloned() else { return };
        let changed = |peer: metapb::Peer, kind: ConfChangeType| {
            let peer = metapb::Peer { id: peer.id, store_id: peer.store_id, ..Default::default() };
            AdminCommand::ChangePeers(vec![pdpb::ChangePeer {
                peer: Some(peer),
                change_type: kind.into(),
            }])
        };
        match (Self::peer_on(&region, store), add) {
            (Some(peer), false) => {
                self.send_admin(&region, changed(peer, ConfChangeType::RemoveNode))
            }
            (Some(peer), true) => self.send_admin(&region, changed(peer, ConfChangeType::AddNode)),
            (None, true) => {
                // The id is unique, since the scheduler allocates lower ones.
                self.next_peer_id += 1;
                let store_id = store_id(store).get();
                let peer = metapb::Peer { id: self.next_peer_id, store_id, ..Default::default() };
                self.send_admin(&region, changed(peer, ConfChangeType::AddLearnerNode));
            }
            (None, false) => {}
        }
    }

    /// Checks `holds` for up to five seconds, repeating the request now and then.
    fn wait_until(
        &mut self,
        what: &str,
        holds: impl Fn(&Cluster) -> bool,
        mut request: impl FnMut(&mut Cluster),
    ) -> Result<(), Failure> {
        for check in 0..CHECKS_MAX {
            if holds(self) {
                return Ok(());
            }
            if check % CHECKS_PER_REQUEST == 0 {
                request(self);
            }
            self.sleep(CHECK_INTERVAL)?;
        }
        Err(Failure::new("request timeout", format!("{what}: {}", self.describe())))
    }

    /// Makes the store a voter of the region.
    pub fn must_add_peer(&mut self, region: u64, store: usize) -> Result<(), Failure> {
        let what = format!("add a peer of region {region} on store {}", store + 1);
        let holds = |cluster: &Cluster| cluster.is_voter(region, store) == Some(true);
        self.wait_until(&what, holds, |cluster| cluster.request_peer_change(region, store, true))
    }

    /// Removes the region's peer from the store.
    pub fn must_remove_peer(&mut self, region: u64, store: usize) -> Result<(), Failure> {
        let what = format!("remove the peer of region {region} from store {}", store + 1);
        let holds = |cluster: &Cluster| {
            let regions = cluster.regions();
            let region = regions.iter().find(|other| other.id == region);
            region.is_some_and(|region| Self::peer_on(region, store).is_none())
        };
        self.wait_until(&what, holds, |cluster| cluster.request_peer_change(region, store, false))
    }

    /// Transfers the region's leadership to the store.
    pub fn must_transfer_leader(&mut self, region: u64, store: usize) -> Result<(), Failure> {
        let what = format!("transfer the leadership of region {region} to store {}", store + 1);
        let holds = |cluster: &Cluster| cluster.leader_of(region) == Some(store);
        self.wait_until(&what, holds, |cluster| cluster.transfer(region, store))
    }

    /// Waits up to six seconds until the store holds no client data.
    pub fn must_be_empty(&mut self, store: usize) -> Result<(), Failure> {
        for _ in 0..600 {
            if self.data(store).is_empty() {
                return Ok(());
            }
            self.sleep(CHECK_INTERVAL)?;
        }
        let what = format!("store {} still holds {:?}", store + 1, self.data(store));
        Err(Failure::new("removed peers leave no data", what))
    }

    /// Sends a write to one store and waits for the reply.
    pub fn write_directly(
        &mut self,
        store: usize,
        header: RequestHeader,
        request: Request,
    ) -> Result<Result<WriteResult, RegionError>, Failure> {
        let attempt = self.begin_scripted();
        let ask = ClientRequest {
            attempt,
            header,
            lease: false,
            position: 0,
            what: RequestKind::Write(request),
        };
        let event = StoreEvent::ClientRequest(ask);
        self.queue.after(Nanos::micros(100), Event::Store { store, incarnation: None, event });
        for _ in 0..CHECKS_MAX {
            self.sleep(CHECK_INTERVAL)?;
            match self.scripted_request.take() {
                Some((_, Some(ClientReply::Wrote(result)))) => return Ok(Ok(result)),
                Some((_, Some(ClientReply::Error(error)))) => return Ok(Err(error)),
                waiting => self.scripted_request = waiting,
            }
        }
        Err(Failure::new("request timeout", format!("store {} does not answer", store + 1)))
    }
}
