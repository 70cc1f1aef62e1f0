//! Merges, as the store that has peers of both regions sees them.
//!
//! The store that leads a frozen source looks at it with every tick:
//!
//! - Every peer has the source's `PrepareMerge` on disk, and the target is led here, too → the
//!   target proposes `CommitMerge`.
//! - The target is led by another store → the source's leadership is transferred there. (The source
//!   serves nobody; the target does.)
//! - It takes too long → the target proposes `AbandonMerge`, which changes its epoch. If another
//!   store leads the target, its leader is asked to.
//! - It is certain that the target has another epoch than the source expects, and has not merged it
//!   → the source proposes `RollbackMerge`. Nothing else ever causes a rollback. What makes it
//!   certain is described in `apply::merge`.
//!
//! On another store the target's applier may reach `CommitMerge` before the source's peer has
//! applied its `PrepareMerge`. The target's command tells the source what is committed in its log;
//! the entry is there, because every peer had it before the command was proposed.

use std::collections::{BTreeMap, BTreeSet};

use proto::flotillapb::PeerState;
use proto::ids::RegionId;
use proto::metapb;
use proto::raft_serverpb::RaftMessage;
use raft::{LogIndex, Term};

use super::Store;
use crate::apply::Effect;
use crate::command::{Command, Epoch};
use crate::error::RegionError;
use crate::peer::{Peer, refused};
use crate::records::{MergeState, RegionRecord, is_past};
use crate::status::DropReason;

/// The `PrepareMerge` entry of a merge source, which is committed and not applied here yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct AwaitedSource {
    pub(super) source: RegionId,
    pub(super) index: LogIndex,
    pub(super) term: Term,
}

/// The merges that this store takes part in.
#[derive(Debug, Default)]
pub(super) struct Merges {
    /// Merge sources that are frozen on this store.
    pub(super) frozen: BTreeSet<RegionId>,
    /// Merge targets whose applier waits for their source.
    pub(super) awaited: BTreeMap<RegionId, AwaitedSource>,
}

impl Store {
    /// Starts to merge region `id` into `target`. The header of the command was checked before.
    pub(super) fn start_merge(
        &mut self,
        id: RegionId,
        target: &metapb::Region,
    ) -> Result<(), RegionError> {
        let target_id = RegionId::from(target.id);
        let Some(peer) = self.peers.get(target_id) else {
            return Err(refused(format!("region {target_id} has no peer on this store")));
        };
        peer.check_target(target)?;
        let known = peer.region().clone();
        for frozen in &self.merges.frozen {
            let into = self.peers.get(*frozen).and_then(|peer| peer.merging());
            if into.is_some_and(|merging| merging.target.id == id.get()) {
                return Err(refused(format!("region {frozen} is being merged into region {id}")));
            }
        }
        let proposed =
            self.with_peer(id, |peer, context| peer.propose_prepare_merge(known, context));
        proposed.unwrap_or(Err(RegionError::RegionNotFound { region: id }))
    }

    /// A command of a merge was applied in `region`.
    pub(super) fn on_merge_effect(&mut self, region: RegionId, effect: Effect) {
        match effect {
            Effect::Frozen { .. } => {
                self.merges.frozen.insert(region);
                self.drive_merge(region);
            }
            Effect::NewVersion { .. } => {
                self.merges.frozen.remove(&region);
                // If this region was the target of a merge, its source can be rolled back now.
                self.drive_merges();
            }
            Effect::AwaitsSource { source, index, term } => {
                self.merges.awaited.insert(region, AwaitedSource { source, index, term });
                self.help_awaited_sources();
            }
            Effect::Merged { source, region: merged } => {
                self.counters.merges += 1;
                self.merges.awaited.remove(&region);
                self.end_source(&source, merged);
            }
            _ => {}
        }
    }

    /// Takes the next step of every merge. It is called with every tick.
    pub(super) fn drive_merges(&mut self) {
        let peers = &self.peers;
        self.merges.frozen.retain(|id| peers.get(*id).is_some_and(|peer| peer.is_merging()));
        for source in self.merges.frozen.clone() {
            self.drive_merge(source);
        }
        self.help_awaited_sources();
    }

    /// Tells merge sources what is committed in their logs. This is repeated, because a source that
    /// leads must lose its leadership first.
    fn help_awaited_sources(&mut self) {
        let peers = &self.peers;
        self.merges.awaited.retain(|target, _| peers.contains(*target));
        for AwaitedSource { source, index, term } in self.merges.awaited.clone().into_values() {
            self.with_peer(source, |peer, _| peer.commit_if_matches(index, term));
        }
    }

    /// Takes the next step of the merge of a frozen region that is led here.
    fn drive_merge(&mut self, id: RegionId) {
        let Some(source) = self.peers.get(id).filter(|peer| peer.is_leader()) else { return };
        let Some(merging) = source.merging().cloned() else { return };
        let waited = self.env.clock.count().saturating_sub(source.merging_since());
        let timeout = u64::from(self.env.config.merge_timeout_ticks);
        let is_ready = source.all_have(merging.index);
        let epoch = merging.target.region_epoch.unwrap_or_default();
        if self.is_refused_by_target(source, &merging) {
            self.with_peer(id, |peer, context| peer.propose_rollback(context));
            return;
        }
        let target = self.peers.get(merging.target.id.into());
        let Some(target) = target.filter(|target| target.region().region_epoch == Some(epoch))
        else {
            // This store cannot tell for certain what has become of the target.
            return self.rotate_leadership(id, waited);
        };
        let expected = Epoch::from(&epoch);
        // A source that is ready gets more time, until both leaders are on one store.
        let give_up = waited >= if is_ready { 4 * timeout } else { timeout };
        if !is_ready && !give_up {
            return;
        }
        if target.is_leader() {
            self.decide_merge(id, merging, expected, give_up);
        } else if give_up {
            // The source's leadership may not be transferable: its peer on the target's store may
            // be the one that is down.
            let request = target.abandon_request(id, epoch);
            let is_due = waited.is_multiple_of(self.env.config.election_timeout_ticks.into());
            self.output.outbox.extend(request.filter(|_| is_due));
        } else if let Some(store) = target.leader_store() {
            self.with_peer(id, |peer, context| peer.transfer_to_store(store, context));
        }
    }

    /// Whether it is certain that the target has not merged `source`, and never will.
    fn is_refused_by_target(&self, source: &Peer, merging: &MergeState) -> bool {
        let expected = merging.target.region_epoch.unwrap_or_default();
        let id = RegionId::from(merging.target.id);
        let is_past_unmerged = |target: &metapb::Region| {
            let epoch = target.region_epoch.unwrap_or_default();
            !target.peers.is_empty()
                && is_past(epoch, expected)
                && epoch.version <= source.epoch().version
        };
        if let Some(target) = self.peers.get(id) {
            return target.has_passed(expected) || is_past_unmerged(target.region());
        }
        // The target may have been merged into a third region.
        let record = RegionRecord::read(self.engine.snapshot().as_ref(), id);
        record.ok().flatten().is_some_and(|target| {
            target.state == PeerState::Tombstone
                && (target.has_passed(expected) || is_past_unmerged(&target.region))
        })
    }

    /// Whether a region on this store may still have to merge `source`, whose data only `source`
    /// has here: its target has a peer, or may be created by a split of another region that lags.
    /// (Not by a split of the source: the regions that result from that lie to its right.)
    pub(super) fn is_needed_by_target(&self, source: &Peer) -> bool {
        // A snapshot that is being installed may freeze it.
        let (Ok(target), None) = (source.merge_target(), source.arriving_region()) else {
            return true;
        };
        // Every peer of a region has the `PrepareMerge` on disk before the merge. A peer without it
        // was removed before.
        let Some(target) = target else { return false };
        let id = RegionId::from(target.id);
        if let Some(here) = self.peers.get(id) {
            // If a snapshot took the target past the expected epoch, it has the data itself, or has
            // passed them on.
            let epoch = here.region().region_epoch.unwrap_or_default();
            let is_past = is_past(epoch, target.region_epoch.unwrap_or_default());
            return !(here.is_initialized() && is_past);
        }
        // Only a split of a region of an earlier version can create the target.
        let version = |region: &metapb::Region| region.region_epoch.unwrap_or_default().version;
        let mut undivided = self
            .overlapping(&target)
            .filter(|region| region.id != source.region().id && version(region) < version(&target));
        let may_be_created =
            self.destroy_queue.tombstone(id).is_none() && undivided.next().is_some();
        self.is_occupied(id) || may_be_created
    }

    /// Both regions are led here: proposes the decision in the target's log.
    fn decide_merge(&mut self, id: RegionId, merging: MergeState, epoch: Epoch, give_up: bool) {
        let Some(source) = self.peers.get(id).map(|peer| peer.region().clone()) else { return };
        let MergeState { target, index, term } = merging;
        let command = if give_up {
            Command::AbandonMerge { epoch, source: id }
        } else {
            Command::CommitMerge { epoch, source, index, term }
        };
        // If it cannot be proposed now, the next tick tries again.
        self.with_peer(target.id.into(), |peer, context| {
            let _ = peer.propose_merge_decision(command, context);
        });
    }

    /// The leader of a merge source asks this store, which leads the target, to abandon the merge.
    pub(super) fn on_abandon_merge(&mut self, message: &RaftMessage) -> Result<(), DropReason> {
        let target = RegionId::from(message.region_id);
        let from = message.from_peer.ok_or(DropReason::Incomplete)?;
        let extra = message.extra_msg.as_ref().ok_or(DropReason::Incomplete)?;
        let peer = self.peers.get(target).ok_or(DropReason::UnknownRegion)?;
        if peer.find_peer(from.id.into()).is_none_or(|known| known.store_id != from.store_id) {
            return Err(DropReason::UnknownSender);
        }
        if message.region_epoch != peer.region().region_epoch {
            return Err(DropReason::OldNews);
        }
        let epoch = peer.epoch();
        let source = RegionId::from(extra.region_id);
        let command = Command::AbandonMerge { epoch, source };
        // If it cannot be proposed now, the source's leader asks again.
        self.with_peer(target, |peer, context| {
            let _ = peer.propose_merge_decision(command, context);
        });
        Ok(())
    }

    /// Passes the source's leadership to the next store now and then: only another store may be
    /// able to tell what has become of the target.
    fn rotate_leadership(&mut self, id: RegionId, waited: u64) {
        let period = 4 * u64::from(self.env.config.election_timeout_ticks);
        if waited == 0 || !waited.is_multiple_of(period) {
            return;
        }
        let Some(peer) = self.peers.get(id) else { return };
        let peers = &peer.region().peers;
        let me = self.env.config.store_id.get();
        let at = peers.iter().position(|peer| peer.store_id == me);
        let next = at.map(|at| &peers[(at + 1) % peers.len()]).map(|peer| peer.store_id.into());
        if let Some(store) = next {
            self.with_peer(id, |peer, context| peer.transfer_to_store(store, context));
        }
    }

    /// A merge source has ended here. The applier has written its tombstone.
    fn end_source(&mut self, source: &metapb::Region, target: metapb::Region) {
        let id = RegionId::from(source.id);
        self.merges.frozen.remove(&id);
        if let Some(peer) = self.peers.get_mut(id) {
            // What was proposed there came after `PrepareMerge` and has no effect.
            peer.fail_all(&RegionError::EpochNotMatch { current: vec![target] });
        }
        let me = self.env.config.store_id.get();
        let here = source.peers.iter().find(|peer| peer.store_id == me);
        self.finish_destroy(id, here.map(|peer| peer.id).unwrap_or_default().into(), None);
    }
}
