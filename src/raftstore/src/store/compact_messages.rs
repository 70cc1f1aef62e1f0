//! Batches of compact messages from other stores.
//!
//! A peer that may not know its region gets whole messages, because only those create peers, carry
//! an epoch, and are answered if the sender or the receiver was removed. So a compact message that
//! does not fit is dropped; its sender gets no response and sends a whole message the next time.

use proto::ids::{PeerId, RegionId, StoreId};
use proto::raft_serverpb::{Brief, RaftMessage};

use super::state::Store;
use crate::peer::Peer;
use crate::status::DropReason;

impl Store {
    pub(super) fn on_compact_messages(&mut self, message: RaftMessage) -> Result<(), DropReason> {
        let from = self.sending_store(&message)?;
        self.on_store_contact(from);
        for compact in message.briefs {
            if let Err(reason) = self.on_compact_message(from, compact) {
                self.count_dropped(reason);
            }
        }
        Ok(())
    }

    /// The sender of a message that belongs to no region.
    pub(super) fn sending_store(&self, message: &RaftMessage) -> Result<StoreId, DropReason> {
        let from = message.from_peer.ok_or(DropReason::Incomplete)?;
        if from.store_id == 0 || from.store_id == self.env.config.store_id.get() {
            return Err(DropReason::UnknownSender);
        }
        Ok(StoreId::from(from.store_id))
    }

    fn on_compact_message(&mut self, store: StoreId, compact: Brief) -> Result<(), DropReason> {
        let region = RegionId::from(compact.region_id);
        let message = raft::wire::message_from_compact(compact).ok_or(DropReason::Malformed)?;
        let (from, to, term) = (message.from, PeerId::from(message.to.0), message.term);
        if self.fence.suspends(region, to) {
            return Err(DropReason::Fenced);
        }
        self.admit_entries(region, &message)?;
        let peer = self.peers.get(region).ok_or(DropReason::UnknownRegion)?;
        if peer.peer_id() != to {
            return Err(DropReason::WrongPeer);
        }
        if !peer.knows_peer_on(PeerId::from(from.0), store) {
            return Err(DropReason::UnknownSender);
        }
        let by_leader = |peer: &Peer| peer.follows(from, term);
        let mut outbox = std::mem::take(&mut self.output.outbox);
        let outcome = self.visit(region, by_leader, |peer, context| {
            let outcome = peer.step(message, context);
            peer.send_heartbeats(context, &mut outbox);
            outcome
        });
        self.output.outbox = outbox;
        outcome.map_or(Ok(()), |outcome| self.check_step(region, outcome))
    }
}
