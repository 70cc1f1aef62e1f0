//! Merging a region into its left neighbour: what the peers of both do.
//!
//! # Direction
//! The target lies to the left of the source. It grows to the right and keeps its start key, as a
//! region does when it is split. So **a region never loses its start key while it lives**: if a
//! region's start key belongs to another region of a later version, the first one has ended.
//!
//! # The source
//! Its leader compares the source with the target *on this store* and proposes `PrepareMerge`,
//! which freezes the source: it serves no requests and does not compact its
//! log. The leader waits until every peer has that entry on disk, so that every store has the last
//! of the source's data. The store that leads both regions then decides (see `merge` in
//! [`crate::store`]).
//!
//! # Rollback
//! A merge that does not complete is abandoned in the target's log first, and only then rolled back
//! in the source's. So one log decides which of the two happens.

use proto::ids::{PeerId, RegionId};
use proto::metapb::{self, PeerRole};
use proto::raft_serverpb::{ExtraMessageType, RaftMessage};
use raft::{EntryKind, LogIndex, ProgressState, StorageError, Term};

use super::propose::refused;
use super::{Context, Peer};
use crate::apply::Effect;
use crate::command::Command;
use crate::error::RegionError;
use crate::records::{MergeState, has_passed};

/// Bytes of entries read at once when looking for a `PrepareMerge`.
const SCAN_BYTES_MAX: u64 = 1 << 20;

/// The state of a region while it is the source of a merge.
#[derive(Debug)]
pub(super) struct Frozen {
    merge: MergeState,
    /// The tick at which the region was frozen here; 0 if that was before the store was opened.
    since_tick: u64,
}

impl Peer {
    /// Takes over the merge and the snapshot epoch that were read from disk or came by a snapshot.
    pub(super) fn restore_history(
        &mut self,
        merging: Option<MergeState>,
        snapshot_epoch: Option<metapb::RegionEpoch>,
        tick: u64,
    ) {
        self.frozen = merging.map(|merge| Box::new(Frozen { merge, since_tick: tick }));
        self.snapshot_epoch = snapshot_epoch.unwrap_or_default();
    }

    /// Whether the region is frozen as the source of a merge.
    pub(crate) fn is_merging(&self) -> bool {
        self.frozen.is_some()
    }

    pub(crate) fn merging(&self) -> Option<&MergeState> {
        self.frozen.as_ref().map(|frozen| &frozen.merge)
    }

    /// The tick at which the region was frozen here.
    pub(crate) fn merging_since(&self) -> u64 {
        self.frozen.as_ref().map_or(0, |frozen| frozen.since_tick)
    }

    /// Whether this store applied, from the log, the change that took the region past `epoch`.
    pub(crate) fn has_passed(&self, epoch: metapb::RegionEpoch) -> bool {
        has_passed(self.region(), Some(self.snapshot_epoch), epoch)
    }

    /// The target of the last `PrepareMerge` in the log, applied or not.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub(crate) fn merge_target(&self) -> Result<Option<metapb::Region>, StorageError> {
        let mut last = self.merging().map(|merging| merging.target.clone());
        let mut from = self.apply.applied_index().next();
        let to = self.raft.last_index().next();
        while from < to {
            let entries = self.raft.log().entries(from, to, SCAN_BYTES_MAX)?;
            for entry in &entries {
                if entry.kind == EntryKind::Normal
                    && let Ok(Command::PrepareMerge { target, .. }) =
                        Command::decode(entry.data.clone())
                {
                    last = Some(target);
                }
            }
            from += entries.len().max(1) as u64;
        }
        Ok(last)
    }

    /// A command of a merge was applied.
    pub(super) fn on_merge_effect(&mut self, effect: &Effect, context: &Context<'_>) {
        match effect {
            Effect::Frozen { region, merging } => {
                self.freeze(region.clone(), merging.clone(), context);
            }
            Effect::NewVersion { region } => {
                self.frozen = None;
                self.set_region(region.clone(), context);
            }
            Effect::Merged { region, .. } => {
                self.region.siblings = Default::default();
                self.size.reset();
                self.set_region(region.clone(), context);
                // Tells the followers the commit index: the source's peers wait there for the
                // merge.
                self.raft.ping();
            }
            _ => {}
        }
    }

    fn freeze(&mut self, region: metapb::Region, merging: MergeState, context: &Context<'_>) {
        self.frozen = Some(Box::new(Frozen { merge: merging, since_tick: context.tick }));
        self.set_region(region, context);
        self.requests.fail_unproposed(&RegionError::Merging { region: self.region.id() });
        self.raft.storage_mut().snapshot_requests_mut().clear();
        // Tells the followers the commit index, so that they freeze too.
        self.raft.ping();
    }

    /// Whether this region, led here, can be merged into `target`.
    fn check_source(
        &self,
        target: &metapb::Region,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        self.check_unchanging()?;
        let region = self.region();
        check_direction(region, target)?;
        check_only_voters(region)?;
        check_only_voters(target)?;
        if stores(region) != stores(target) {
            let reason = format!("the peers of region {} live on other stores", target.id);
            return Err(refused(reason));
        }
        for progress in self.raft.status().progress {
            // The region would serve nobody while a peer catches up.
            let replicating = self.is_live(progress.id.0.into(), context)
                && progress.state != ProgressState::Snapshot
                && !self.is_far_behind(&progress)
                && self.keeps_entry(progress.matched.next());
            let me = progress.id.0 == self.me().id;
            if !me && !replicating {
                let peer = progress.id;
                return Err(refused(format!("peer {peer} is down, lags, or waits for a snapshot")));
            }
        }
        Ok(())
    }

    /// Whether this region is `expected` on this store, and could be the target of a merge.
    pub(crate) fn check_target(&self, expected: &metapb::Region) -> Result<(), RegionError> {
        let region = self.region();
        if region.region_epoch != expected.region_epoch || region.peers.is_empty() {
            return Err(refused(format!("region {} has another epoch on this store", region.id)));
        }
        if self.is_merging() {
            return Err(refused(format!("region {} is being merged itself", region.id)));
        }
        Ok(())
    }

    /// Proposes to freeze this region for a merge into `target`, which is as this store knows it.
    pub(crate) fn propose_prepare_merge(
        &mut self,
        target: metapb::Region,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        self.check_source(&target, context)?;
        let epoch = self.epoch();
        self.propose_boundary_change(Command::PrepareMerge { epoch, target }, context)
    }

    /// Proposes, in the target's log, to carry a merge out or to abandon it.
    pub(crate) fn propose_merge_decision(
        &mut self,
        command: Command,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        if !self.is_leader() {
            return Err(self.not_leader());
        }
        self.check_unchanging()?;
        self.propose_boundary_change(command, context)
    }

    /// Proposes, in the source's log, that the region serves again.
    pub(crate) fn propose_rollback(&mut self, context: &Context<'_>) -> Result<(), RegionError> {
        let Some(index) = self.merging().map(|merging| merging.index) else {
            return Ok(());
        };
        self.check_unchanging()?;
        self.propose_boundary_change(Command::RollbackMerge { index }, context)
    }

    /// Whether every peer of this region, led here, has the entry at `index` on disk.
    pub(crate) fn all_have(&self, index: LogIndex) -> bool {
        let progress = self.raft.status().progress;
        progress.iter().all(|peer| peer.matched >= index)
    }

    /// The message that asks the leader of this region to abandon its merge with `source`, which
    /// expects `epoch`.
    pub(crate) fn abandon_request(
        &self,
        source: RegionId,
        epoch: metapb::RegionEpoch,
    ) -> Option<RaftMessage> {
        let leader = self.raft.leader_id()?;
        let leader = self.find_peer(PeerId::from(leader.0))?;
        let mut message =
            self.extra_message(leader, ExtraMessageType::MsgAbandonMerge, LogIndex(0));
        message.region_epoch = Some(epoch);
        message.extra_msg.as_mut()?.region_id = source.get();
        Some(message)
    }

    /// The merge target's log says that the entry at `index`, of `term`, is committed in this
    /// region.
    pub(crate) fn commit_if_matches(&mut self, index: LogIndex, term: Term) {
        self.raft.commit_if_matches(index, term);
    }
}

/// A region is merged into its left neighbour only.
fn check_direction(source: &metapb::Region, target: &metapb::Region) -> Result<(), RegionError> {
    let meets = |left: &metapb::Region, right: &metapb::Region| {
        !left.end_key.is_empty() && left.end_key == right.start_key
    };
    let from = source.id;
    let into = target.id;
    if meets(target, source) {
        Ok(())
    } else if meets(source, target) {
        Err(refused(format!(
            "region {from} is the left neighbour of region {into}: \
             a region is merged into its left neighbour only"
        )))
    } else {
        Err(refused(format!("regions {from} and {into} are not neighbours")))
    }
}

fn check_only_voters(region: &metapb::Region) -> Result<(), RegionError> {
    if region.peers.iter().all(|peer| peer.role() == PeerRole::Voter) {
        Ok(())
    } else {
        Err(refused(format!("region {} has peers that are not voters", region.id)))
    }
}

fn stores(region: &metapb::Region) -> Vec<u64> {
    let mut stores: Vec<_> = region.peers.iter().map(|peer| peer.store_id).collect();
    stores.sort_unstable();
    stores
}
