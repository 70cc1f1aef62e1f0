//! Which messages from other stores reach a peer.
//!
//! Every message is compared with what this store knows, and dropped and counted if it does not
//! fit, so that a broken or hostile sender achieves nothing. Raft checks terms, indexes and entries
//! itself. The transport has checked the cluster id when the connection was opened.
//!
//! Messages for a region without a peer go to `creation`, those about membership to `stale`.
//!
//! # Compact messages
//! A peer that may not know its region gets whole messages, because only those create peers, carry
//! an epoch, and are answered if the sender or the receiver was removed. So a compact message that
//! does not fit is dropped; its sender gets no response and sends a whole message the next time.

use proto::ids::{PeerId, RegionId, StoreId};
use proto::metapb;
use proto::raft_serverpb::{Brief, ExtraMessageType, RaftMessage};
use raft::{LogIndex, Message, MessageBody, StorageError};

use super::Store;
use crate::snapshot::{self, MergedAway, ReceivedSnapshot};
use crate::status::DropReason;

impl Store {
    pub(super) fn on_raft(&mut self, message: RaftMessage) {
        self.counters.messages_received += 1;
        if let Some(store) = self.env.reports.record(&message, self.env.clock.count()) {
            self.review_leaders_with_peer_on(&[store]);
        }
        let early = self.may_be_early(&message).then(|| message.clone());
        if let Err(reason) = self.dispatch(message) {
            if let Some(early) = early
                && reason == DropReason::NotYet
            {
                self.early_messages.keep(early.region_id.into(), early);
            }
            self.count_dropped(reason);
        }
    }

    pub(super) fn dispatch(&mut self, message: RaftMessage) -> Result<(), DropReason> {
        let region = RegionId::from(message.region_id);
        let to = message.to_peer.ok_or(DropReason::Incomplete)?;
        if to.store_id != self.env.config.store_id.get() {
            return Err(DropReason::WrongStore);
        }
        self.check_fence(&message)?;
        if !message.briefs.is_empty() {
            return self.on_compact_messages(message);
        }
        if message.ping.is_some() {
            return self.on_ping(message);
        }
        if message.is_tombstone {
            return self.on_tombstone(&message);
        }
        if let Some(extra) = message.extra_msg {
            return self.on_extra(extra.r#type(), &message);
        }
        if !self.peers.contains(region) {
            return self.consider_creation(message);
        }
        let message = self.admit(message)?;
        self.admit_entries(region, &message)?;
        // A snapshot arrives as a file, through `on_snapshot`.
        if matches!(message.body, MessageBody::Snapshot(_)) {
            return Err(DropReason::WrongKind);
        }
        let pre_vote =
            matches!(message.body, MessageBody::RequestPreVote(_)).then(|| message.clone());
        let outcome = self.with_peer(region, |peer, context| peer.step(message, context));
        if let (Some(pre_vote), Some(Ok(()))) = (pre_vote, &outcome) {
            self.after_pre_vote(region, pre_vote);
        }
        outcome.map_or(Ok(()), |outcome| self.check_step(region, outcome))
    }

    /// Refuses an append for which the disk or the memory has no room.
    fn admit_entries(&mut self, region: RegionId, message: &Message) -> Result<(), DropReason> {
        let MessageBody::Append(append) = &message.body else { return Ok(()) };
        self.admit_catch_up(region, append.commit)?;
        self.admit_append(append.entries.iter().map(|entry| entry.data.len()).sum())
    }

    fn check_fence(&self, message: &RaftMessage) -> Result<(), DropReason> {
        if self.fence.drops(message) { Err(DropReason::Fenced) } else { Ok(()) }
    }

    /// Handles a message that is not Raft's.
    fn on_extra(
        &mut self,
        kind: ExtraMessageType,
        message: &RaftMessage,
    ) -> Result<(), DropReason> {
        match kind {
            ExtraMessageType::MsgCheckStalePeer => self.on_stale_question(message),
            ExtraMessageType::MsgDataHash => self.on_data_hash(message),
            ExtraMessageType::MsgAbandonMerge => self.on_abandon_merge(message),
            _ => Err(DropReason::WrongKind),
        }
    }

    /// A snapshot has arrived as a file.
    pub(super) fn on_snapshot(&mut self, message: RaftMessage, file: ReceivedSnapshot) {
        self.counters.messages_received += 1;
        let region = RegionId::from(message.region_id);
        let admitted = self.check_fence(&message).and_then(|()| {
            let message = self.admit(message)?;
            let merged = self.merged_into(&message)?;
            Ok((message, merged))
        });
        let (message, merged) = match admitted {
            Ok(admitted) => admitted,
            Err(reason) => {
                self.output.discarded_snapshots.push(file);
                return self.count_dropped(reason);
            }
        };
        let received = self.with_peer(region, |peer, context| {
            peer.receive_snapshot(message, file, merged, context)
        });
        if let Some(Err((_, file))) = received {
            self.output.discarded_snapshots.push(file);
            self.count_dropped(DropReason::UnusableSnapshot);
        }
    }

    /// The regions on this store that were merged into the snapshot's region, and must be destroyed
    /// before it is installed; an error if its range overlaps with a region that may be alive.
    ///
    /// A region never loses its start key while it lives. So if the snapshot's region contains
    /// another region's start key in a later version, the other one was merged away.
    fn merged_into(&self, message: &Message) -> Result<Vec<MergedAway>, DropReason> {
        let unusable = DropReason::UnusableSnapshot;
        let MessageBody::Snapshot(snapshot) = &message.body else { return Err(unusable) };
        let meta = snapshot::decode_meta(snapshot.data.clone()).map_err(|_| unusable)?;
        let arriving = &meta.region;
        let version = |region: &metapb::Region| region.region_epoch.unwrap_or_default().version;
        let mut merged = Vec::new();
        for other in self.overlapping(arriving) {
            let contains_start = arriving.contains(&other.start_key);
            let peer = self.peers.get(other.id.into()).filter(|peer| peer.region() == other);
            match peer {
                Some(peer) if self.fence.suspends(other.id.into(), peer.peer_id()) => {
                    return Err(DropReason::Fenced);
                }
                Some(peer) if contains_start && version(arriving) > version(other) => {
                    merged.push(MergedAway { region: other.clone(), peer: peer.me() });
                }
                // The other region is alive, being destroyed, or being installed.
                _ => return Err(unusable),
            }
        }
        Ok(merged)
    }

    pub(super) fn count_dropped(&mut self, reason: DropReason) {
        *self.counters.messages_dropped.entry(reason).or_default() += 1;
    }

    /// Checks the envelope of a message for a peer of this store, and decodes the content.
    fn admit(&mut self, message: RaftMessage) -> Result<Message, DropReason> {
        let region = RegionId::from(message.region_id);
        let (Some(from), Some(to), Some(content)) =
            (message.from_peer, message.to_peer, message.message)
        else {
            return Err(DropReason::Incomplete);
        };
        if to.store_id != self.env.config.store_id.get() {
            return Err(DropReason::WrongStore);
        }
        let peer = self.peers.get(region).ok_or(DropReason::UnknownRegion)?;
        let epoch = message.region_epoch.unwrap_or_default();
        let known = peer.region().region_epoch.unwrap_or_default();
        if peer.peer_id() < PeerId::from(to.id) && known.conf_ver < epoch.conf_ver {
            // A store has one peer of a region: the one here was removed, and a later one added.
            self.schedule_destroy(region);
            return Err(DropReason::WrongPeer);
        }
        if peer.peer_id() != PeerId::from(to.id) || content.to != to.id {
            return Err(DropReason::WrongPeer);
        }
        if content.from != from.id || from.id == 0 || from.store_id == 0 {
            return Err(DropReason::UnknownSender);
        }
        self.admit_sender(region, from, epoch)?;
        self.on_store_contact(StoreId::from(from.store_id));
        let content =
            raft::wire::message_from_proto(*content).map_err(|_| DropReason::Malformed)?;
        match content.body {
            // Proposals and reads come from clients, through this store's own checks. A transfer
            // voids the lease, so only an administrator of this store may begin one.
            MessageBody::Propose(_)
            | MessageBody::TransferLeader
            | MessageBody::ReadIndex { .. }
            | MessageBody::ReadIndexResponse { .. } => Err(DropReason::WrongKind),
            _ => Ok(content),
        }
    }

    /// A sender must be a member, or claim a later epoch than this peer knows. A sender that was
    /// removed is told so.
    fn admit_sender(
        &mut self,
        region: RegionId,
        from: metapb::Peer,
        epoch: metapb::RegionEpoch,
    ) -> Result<(), DropReason> {
        let Some(peer) = self.peers.get_mut(region) else { return Err(DropReason::UnknownRegion) };
        let known = peer.region().region_epoch.unwrap_or_default();
        match peer.find_peer(PeerId::from(from.id)) {
            Some(sender) if sender.store_id == from.store_id => Ok(()),
            Some(_) => Err(DropReason::UnknownSender),
            None if !peer.is_initialized() || epoch.conf_ver > known.conf_ver => {
                if from.store_id == self.env.config.store_id.get() {
                    return Err(DropReason::UnknownSender);
                }
                peer.add_unknown_peer(from);
                Ok(())
            }
            None => {
                self.tell_if_removed(region, &from, &epoch);
                Err(DropReason::UnknownSender)
            }
        }
    }

    /// Acts on the outcome of a message that a peer's Raft has stepped.
    fn check_step(
        &mut self,
        region: RegionId,
        outcome: Result<(), raft::Error>,
    ) -> Result<(), DropReason> {
        match outcome {
            Ok(()) => Ok(()),
            Err(raft::Error::Storage(StorageError::Corrupt(detail))) => {
                self.poison(format!("region {region}: Raft log: {detail}"));
                Ok(())
            }
            Err(_) => Err(DropReason::RefusedByRaft),
        }
    }

    fn on_compact_messages(&mut self, message: RaftMessage) -> Result<(), DropReason> {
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
        let from = message.from;
        let to = PeerId::from(message.to.0);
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
        let mut outbox = std::mem::take(&mut self.output.outbox);
        let outcome = self.with_peer(region, |peer, context| {
            let outcome = peer.step(message, context);
            peer.send_heartbeats(context, &mut outbox);
            outcome
        });
        self.output.outbox = outbox;
        outcome.map_or(Ok(()), |outcome| self.check_step(region, outcome))
    }

    /// Another peer sends the hash of its data, for a consistency check.
    fn on_data_hash(&mut self, message: &RaftMessage) -> Result<(), DropReason> {
        let (Some(from), Some(to), Some(extra)) =
            (message.from_peer, message.to_peer, message.extra_msg)
        else {
            return Err(DropReason::Incomplete);
        };
        let region = RegionId::from(message.region_id);
        let peer = self.peers.get(region).ok_or(DropReason::UnknownRegion)?;
        if peer.peer_id() != PeerId::from(to.id) {
            return Err(DropReason::WrongPeer);
        }
        if peer.find_peer(PeerId::from(from.id)).is_none_or(|known| known.store_id != from.store_id)
        {
            self.tell_if_removed(region, &from, &message.region_epoch.unwrap_or_default());
            return Err(DropReason::UnknownSender);
        }
        self.on_store_contact(StoreId::from(from.store_id));
        self.with_peer(region, |peer, context| {
            peer.on_data_hash(from.id.into(), LogIndex(extra.index), extra.hash, context);
        });
        Ok(())
    }
}
