//! Destroying a peer that is no longer a member of its region.
//!
//! # Steps, and what a crash leaves after each
//! 1. *Scheduled*: the peer goes on until the end of the current `StoreReady`, or until a
//!    registration or a snapshot that it has under way is complete. After a crash its removal will
//!    be found out again.
//! 2. *Deleting the data*: the peer is gone from the store loop, its requests are answered, and the
//!    applier has its last task. The region's range stays occupied, and messages for the region are
//!    dropped.
//! 3. *Deleting the log*: the applier has deleted the data and written the tombstone in one batch.
//!    The range is free. Log and hard state are deleted with the next log write; if a crash comes
//!    before, opening the store deletes them.
//! 4. That log write is durable, and with it the tombstone, because there is one log for all
//!    writes. From now on a peer with a higher id can be created.
//!
//! # Tombstones
//! A tombstone keeps its peer, and all earlier ones, from being created again. It also answers vote
//! requests: a candidate that still counts on the peer's vote learns the commit index of the
//! removal, and so that it does not need that vote. Otherwise a group of two could lose one peer
//! before the other knows, and never elect a leader again.

use std::collections::{BTreeMap, BTreeSet};

use engine::{Cf, Engine, WriteBatch};
use proto::flotillapb::PeerState;
use proto::ids::{PeerId, RegionId};
use proto::metapb;
use proto::raft_serverpb::RaftMessage;
use raft::{LogIndex, Message, MessageBody, Term, VoteResponse};

use super::Store;
use crate::apply::{self, ApplyTask};
use crate::keys::{self, Key};
use crate::peer::Peer;
use crate::ready::ReadyBuilder;
use crate::records::RegionRecord;

/// What is remembered of a destroyed peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tombstone {
    /// The last peer of the region on this store.
    pub(super) peer: PeerId,
    /// Position of the entry that removed it, if that is known.
    pub(super) removed_at: Option<(LogIndex, Term)>,
}

#[derive(Debug)]
enum Step {
    /// The applier deletes the data. Until then the region's range is occupied.
    DeletingData(metapb::Region),
    /// The deletion of the log waits for the next log write.
    DeletingLog,
    /// The deletion of the log is part of this log write.
    WritingDeletion(u64),
}

/// The peers that are to be destroyed, and the tombstones of those that were.
#[derive(Debug, Default)]
pub(super) struct DestroyQueue {
    /// Peers to be destroyed as soon as they can end.
    scheduled: BTreeSet<RegionId>,
    /// Committed positions at or behind the removal of scheduled peers, as other stores reported
    /// them.
    removed_at: BTreeMap<RegionId, (LogIndex, Term)>,
    running: BTreeMap<RegionId, Step>,
    tombstones: BTreeMap<RegionId, Tombstone>,
    /// Merge sources that must be destroyed before a snapshot can be installed, with the region of
    /// the snapshot.
    awaited: BTreeMap<RegionId, RegionId>,
}

impl DestroyQueue {
    /// Takes the scheduled regions whose peer `can_be_destroyed`.
    fn take_scheduled(
        &mut self,
        can_be_destroyed: impl Fn(RegionId) -> bool,
    ) -> BTreeSet<RegionId> {
        let scheduled = std::mem::take(&mut self.scheduled);
        let (ready, waiting) = scheduled.into_iter().partition(|region| can_be_destroyed(*region));
        self.scheduled = waiting;
        ready
    }

    /// The applier is given the task to delete the data. Returns the position of the removal, if it
    /// was reported.
    pub(super) fn begin(&mut self, region: metapb::Region) -> Option<(LogIndex, Term)> {
        let id = RegionId::from(region.id);
        self.running.insert(id, Step::DeletingData(region));
        self.removed_at.remove(&id)
    }

    /// The data is deleted and the tombstone written; the log goes with the next log write. Returns
    /// the region whose snapshot waited for this.
    fn data_deleted(&mut self, region: RegionId, tombstone: Tombstone) -> Option<RegionId> {
        self.scheduled.remove(&region);
        self.removed_at.remove(&region);
        self.tombstones.insert(region, tombstone);
        self.running.insert(region, Step::DeletingLog);
        self.awaited.remove(&region)
    }

    /// The deletions of logs that wait are part of log write `number`.
    pub(super) fn begin_write(&mut self, number: u64) {
        for step in self.running.values_mut() {
            if matches!(step, Step::DeletingLog) {
                *step = Step::WritingDeletion(number);
            }
        }
    }

    /// Log writes up to `number` are durable.
    pub(super) fn on_persisted(&mut self, number: u64) {
        self.running.retain(|_, step| !matches!(step, Step::WritingDeletion(at) if *at <= number));
    }

    pub(super) fn tombstone(&self, region: RegionId) -> Option<&Tombstone> {
        self.tombstones.get(&region)
    }

    /// A later peer of the region exists on this store; its record has replaced the tombstone.
    pub(super) fn forget_tombstone(&mut self, region: RegionId) {
        self.tombstones.remove(&region);
    }

    /// Whether a peer of the region is being destroyed.
    pub(super) fn is_destroying(&self, region: RegionId) -> bool {
        self.running.contains_key(&region)
    }

    /// Whether the applier is still deleting the region's data, so that there is no tombstone yet.
    pub(super) fn is_deleting_data(&self, region: RegionId) -> bool {
        matches!(self.running.get(&region), Some(Step::DeletingData(_)))
    }

    /// The regions whose range is occupied by a peer that is being destroyed.
    pub(super) fn occupied(&self) -> impl Iterator<Item = &metapb::Region> {
        self.running.values().filter_map(|step| match step {
            Step::DeletingData(region) => Some(region),
            Step::DeletingLog | Step::WritingDeletion(_) => None,
        })
    }
}

impl Store {
    /// The region's peer is no longer a member: destroys it as soon as that is possible.
    pub(super) fn schedule_destroy(&mut self, region: RegionId) {
        if self.peers.contains(region) {
            self.destroy_queue.scheduled.insert(region);
        }
    }

    /// Schedules the destruction of a peer whose removal is committed with the entry at `index` or
    /// before. Other members may have to be told that position (see
    /// [`Store::answer_for_destroyed`]).
    pub(super) fn schedule_destroy_at(&mut self, region: RegionId, index: LogIndex, term: Term) {
        if index > LogIndex(0) {
            self.destroy_queue.removed_at.insert(region, (index, term));
        }
        self.schedule_destroy(region);
    }

    /// The snapshot of `target` waits until `source`, which was merged into it, is destroyed.
    pub(super) fn schedule_merge_source(&mut self, source: RegionId, target: RegionId) {
        // If the source is destroyed already, because the merge was applied here after all, nothing
        // will report that again.
        if self.peers.contains(source) || self.destroy_queue.is_deleting_data(source) {
            self.destroy_queue.awaited.insert(source, target);
            self.schedule_destroy(source);
        } else {
            self.with_peer(target, |peer, _| peer.on_merge_source_destroyed(source));
        }
    }

    /// Gives the scheduled peers that can end to the applier. Called at the end of a `StoreReady`,
    /// so that their last outputs are sent.
    pub(super) fn start_destroys(&mut self, out: &mut ReadyBuilder) {
        let can_be_destroyed = |region| {
            self.peers.get(region).is_none_or(|peer| {
                peer.can_be_destroyed() && !self.fence.suspends(region, peer.peer_id())
            })
        };
        for region in self.destroy_queue.take_scheduled(can_be_destroyed) {
            let Some(peer) = self.remove_peer(region) else { continue };
            let region = peer.region().clone();
            let peer = peer.me();
            let removed_at = self.destroy_queue.begin(region.clone());
            out.ready.apply.push(ApplyTask::Destroy { region, peer, removed_at });
        }
    }

    /// Takes a peer out of the store loop and answers its requests.
    fn remove_peer(&mut self, region: RegionId) -> Option<Peer> {
        let mut slot = self.peers.remove(region)?;
        slot.peer.prepare_destroy(&self.env.context());
        self.agenda.forget(region, &mut slot, &mut self.env);
        self.output.discarded_snapshots.extend(slot.peer.take_refused_snapshot());
        Some(slot.peer)
    }

    /// The applier has deleted the region's data and written its tombstone.
    pub(super) fn finish_destroy(
        &mut self,
        region: RegionId,
        peer: PeerId,
        removed_at: Option<(LogIndex, Term)>,
    ) {
        self.remove_peer(region);
        let waiting = self.destroy_queue.data_deleted(region, Tombstone { peer, removed_at });
        delete_log(region, &mut self.output.records);
        self.counters.peers_destroyed += 1;
        if let Some(target) = waiting {
            self.with_peer(target, |peer, _| peer.on_merge_source_destroyed(region));
        }
    }

    /// Answers a vote request to a destroyed peer with the position of its removal, if that is
    /// known.
    pub(super) fn answer_for_destroyed(&mut self, message: &RaftMessage) {
        let region = RegionId::from(message.region_id);
        let (Some(from), Some(to), Some(content)) =
            (message.from_peer, message.to_peer, message.message.clone())
        else {
            return;
        };
        let Some(tombstone) = self.destroy_queue.tombstone(region) else { return };
        let Some((commit, commit_term)) = tombstone.removed_at else { return };
        let Ok(request) = raft::wire::message_from_proto(*content) else { return };
        if tombstone.peer != PeerId::from(to.id) || request.from.0 != from.id {
            return;
        }
        let refusal = VoteResponse { reject: true, commit, commit_term };
        let (term, body) = match request.body {
            // A pre-vote asks for the candidate's next term. The refusal carries its current one,
            // so as not to raise it.
            MessageBody::RequestPreVote(_) => (
                Term(request.term.0.saturating_sub(1)),
                MessageBody::RequestPreVoteResponse(refusal),
            ),
            MessageBody::RequestVote(_) => {
                (request.term, MessageBody::RequestVoteResponse(refusal))
            }
            _ => return,
        };
        let response = Message { to: request.from, from: request.to, term, body };
        self.output.outbox.push(RaftMessage {
            region_id: message.region_id,
            from_peer: Some(to),
            to_peer: Some(from),
            message: Some(Box::new(raft::wire::message_to_proto(response))),
            region_epoch: message.region_epoch,
            ..RaftMessage::default()
        });
    }
}

/// Deletes what the store loop writes for a region: its log and its hard state, in one batch.
fn delete_log(region: RegionId, batch: &mut WriteBatch) {
    let log = keys::log_range_all(region);
    batch.delete_range(Cf::Raft, log.lower, log.upper.unwrap_or_default());
    batch.delete(Cf::Raft, Key::HardState(region).encode());
    batch.delete(Cf::Raft, Key::LostEntries(region).encode());
}

/// Completes, when the store opens, a destruction that a crash interrupted. Returns the record if
/// the peer lives.
pub(super) fn finish_interrupted(
    record: RegionRecord,
    engine: &dyn Engine,
    destroy_queue: &mut DestroyQueue,
) -> Result<Option<RegionRecord>, engine::Error> {
    let mut batch = WriteBatch::new();
    let peer = record.peer.unwrap_or_default();
    let is_member = record.region.peers.iter().any(|member| member.id == peer.id);
    let tombstone = if record.state == PeerState::Tombstone {
        record
    } else if record.is_uninitialized() || is_member {
        return Ok(Some(record));
    } else {
        // The peer's removal was applied, and nothing was deleted yet.
        let RegionRecord { region, removed_at, .. } = record;
        let tombstone = RegionRecord::tombstone(region, Some(peer), removed_at);
        apply::put_tombstone(&tombstone, &mut batch);
        tombstone
    };
    let region = RegionId::from(tombstone.region.id);
    if has_log(region, engine)? {
        delete_log(region, &mut batch);
    }
    if !batch.is_empty() {
        engine.write(&batch)?;
    }
    let removed_at = tombstone.removed_at;
    destroy_queue.tombstones.insert(region, Tombstone { peer: peer.id.into(), removed_at });
    Ok(None)
}

fn has_log(region: RegionId, engine: &dyn Engine) -> Result<bool, engine::Error> {
    if engine.get(Cf::Raft, &Key::HardState(region).encode())?.is_some() {
        return Ok(true);
    }
    let snapshot = engine.snapshot();
    snapshot.iter(Cf::Raft, keys::log_range_all(region)).seek_to_first()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_is_free_before_the_region_may_return() {
        let mut queue = DestroyQueue::default();
        let id = RegionId::from(7);
        queue.scheduled.insert(id);
        assert_eq!(queue.take_scheduled(|_| false).len(), 0);
        assert_eq!(queue.take_scheduled(|_| true).len(), 1);
        queue.begin(metapb::Region { id: 7, ..Default::default() });
        assert!(queue.is_deleting_data(id) && queue.occupied().count() == 1);
        let tombstone = Tombstone { peer: PeerId::from(3), removed_at: None };
        assert_eq!(queue.data_deleted(id, tombstone), None);
        assert!(queue.is_destroying(id) && queue.occupied().count() == 0);
        queue.begin_write(5);
        queue.on_persisted(4);
        assert!(queue.is_destroying(id));
        queue.on_persisted(5);
        assert!(!queue.is_destroying(id) && queue.tombstone(id) == Some(&tombstone));
    }
}
