//! A peer's inputs: messages of other peers, and the results of the applier.

use proto::ids::{PeerId, StoreId};
use proto::metapb;
use raft::{MessageBody, NodeId, Term};

use super::state::{Context, Peer};
use crate::apply::{ApplyResult, Effect};
use crate::error::RegionError;

impl Peer {
    /// Steps a message from another peer, which was admitted and decoded before.
    pub(crate) fn step(
        &mut self,
        message: raft::Message,
        context: &Context<'_>,
    ) -> Result<(), raft::Error> {
        self.members.heartbeats.record(PeerId::from(message.from.0), context.tick);
        let from_leader = matches!(
            message.body,
            MessageBody::Append(_) | MessageBody::Heartbeat { .. } | MessageBody::Snapshot(_)
        );
        if from_leader && message.term >= self.raft.term() {
            self.members.stale_check.on_leader_message();
        }
        if let Some(commit) = self.lost_entries() {
            let last_index = self.raft.last_index();
            let reason = raft::MessageError::CommitBeyondLog { commit, last_index };
            return Err(raft::Error::MessageRefused { from: message.from, reason });
        }
        let is_heartbeat = matches!(message.body, MessageBody::Heartbeat { .. });
        let is_response = message.term == self.raft.term()
            && matches!(
                message.body,
                MessageBody::HeartbeatResponse { .. } | MessageBody::AppendResponse(_)
            );
        let from = PeerId::from(message.from.0);
        let outcome = self.raft.step(message);
        if is_heartbeat {
            self.check_lost_entries(&outcome, context);
        }
        self.observe_leadership(context);
        if is_response && outcome.is_ok() {
            self.on_response(from, context);
        }
        outcome
    }

    /// Whether a message comes from the leader that this peer follows.
    pub(crate) fn follows(&self, from: NodeId, term: Term) -> bool {
        self.raft.leader_id() == Some(from) && term >= self.raft.term()
    }

    /// Messages to this store do not arrive.
    pub(crate) fn on_unreachable(&mut self, store: StoreId) {
        if !self.is_leader() {
            return;
        }
        let there = self.region.meta().peers.iter().filter(|peer| peer.store_id == store.get());
        for peer in there {
            self.raft.report_unreachable(NodeId(peer.id));
        }
    }

    /// The applier has made progress. Returns the effects that concern the store.
    pub(crate) fn on_applied(&mut self, result: ApplyResult, context: &Context<'_>) -> Vec<Effect> {
        self.apply.on_applied(&result);
        self.raise_safe_point(result.gc_safe_point);
        self.stats.size.grow(result.growth);
        self.stats.expiring_writes += result.growth.expiring_keys;
        if self.is_leader() {
            self.stats.load.on_applied(&result.growth);
        }
        let mut for_store = Vec::new();
        for effect in result.effects {
            match effect {
                Effect::CompactLog { index, term } => self.log.gc.on_compacted(index, term),
                Effect::InheritedSessions { clients } => self.touch_sessions(&clients),
                Effect::VerifyHash { .. } => for_store.push(effect),
                // A refused change leaves Raft's configuration as it is; the applied index tells
                // Raft that it is over.
                Effect::ConfChange { region: None, .. } => {}
                Effect::ConfChange { entry, region: Some(region) } => {
                    self.on_conf_change(&entry, region.clone(), context);
                    for_store.push(Effect::ConfChange { entry, region: Some(region) });
                }
                Effect::Split { regions, created } => {
                    self.on_split(&regions, context);
                    for_store.push(Effect::Split { regions, created });
                }
                // The store handles these itself.
                Effect::Created { .. } | Effect::Destroyed { .. } => {}
                Effect::Frozen { .. }
                | Effect::NewVersion { .. }
                | Effect::AwaitsSource { .. }
                | Effect::Merged { .. } => {
                    self.on_merge_effect(&effect, context);
                    for_store.push(effect);
                }
            }
        }
        if let Some(damage) = result.damage {
            self.on_damage_recorded(*damage, context);
        }
        self.raft.advance_apply_to(result.applied_index);
        self.observe_leadership(context);
        self.publish_delegate(context);
        self.release_reads();
        for_store
    }

    /// The region has changed. Readers must not go on with the old one.
    pub(super) fn set_region(&mut self, region: metapb::Region, context: &Context<'_>) {
        self.withdraw_delegate(context);
        self.stats.size.cancel_requests();
        self.region.update(region);
        self.members.heartbeats.update_members(context.tick, self.region.meta());
        self.members.stale_check.forget_unknown_peers();
        self.outgoing.request_heartbeat();
    }

    /// Whether the peer can be destroyed now: the applier knows it, or was never told of it, and no
    /// snapshot is being installed.
    pub(crate) fn can_be_destroyed(&self) -> bool {
        !self.snapshot.is_installing() && (!self.apply.is_registering() || !self.is_initialized())
    }

    /// The peer is taken from the store: nobody reads from it any more, and all requests are
    /// answered.
    pub(crate) fn prepare_destroy(&mut self, context: &Context<'_>) {
        self.withdraw_delegate(context);
        // The remaining peers may still commit what was proposed here, so the outcome is open.
        for reply in self.requests.proposals.take_replies() {
            reply.fail(RegionError::StaleCommand);
        }
        self.fail_all(&RegionError::RegionNotFound { region: self.region.id() });
    }

    /// Answers all requests: the store is poisoned, or the peer ends.
    pub(crate) fn fail_all(&mut self, error: &RegionError) {
        self.requests.fail_all(error);
        self.fail_consistency_requests(error);
    }
}
