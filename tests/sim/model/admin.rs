//! Effects of admin commands and membership changes on the model.

use super::members::{is_joint, joint_after};
use super::region::{PendingMerge, RegionLife, RegionModel};
use super::{ClusterModel, FIRST_APPLIED, Failure};
use prost::Message;
use proto::flotillapb::admin::{self, Cmd};
use proto::{flotillapb, metapb};
use raft::Entry;

/// How far a merge source's version is raised above its own and its target's when the merge is
/// prepared.
const MERGE_VERSION_GAP: u64 = 1000;

/// A change of the range skips a version if it leaves a boundary that clients cannot decode.
fn skipped<'a>(mut boundaries: impl Iterator<Item = &'a bytes::Bytes>) -> u64 {
    u64::from(boundaries.any(|key| !key.is_empty() && proto::codec::decode(key).is_err()))
}

impl ClusterModel {
    pub(super) fn apply_admin(
        &mut self,
        id: u64,
        entry: &Entry,
        epoch: metapb::RegionEpoch,
        admin: Cmd,
    ) -> Result<(), Failure> {
        let index = entry.index.0;
        let current = self.model(id).epoch();
        let fits = epoch == current;
        match admin {
            Cmd::CompactLog(_) | Cmd::VerifyHash(_) => {}
            Cmd::ExpireSessions(expire) => self.model(id).expire_sessions(expire.index),
            Cmd::ComputeHash(_) => self.changes.hash_checks += 1,
            Cmd::Split(split) if fits => self.split(id, index, split),
            Cmd::PrepareMerge(prepare) if fits => self.prepare_merge(id, index, prepare),
            Cmd::CommitMerge(commit) if fits => self.commit_merge(id, index, commit)?,
            Cmd::RollbackMerge(rollback) => self.rollback_merge(id, index, rollback)?,
            Cmd::AbandonMerge(_) if fits => self.bump_version(id, index),
            Cmd::Split(_) | Cmd::PrepareMerge(_) | Cmd::CommitMerge(_) | Cmd::AbandonMerge(_) => {}
        }
        Ok(())
    }

    fn bump_version(&mut self, id: u64, index: u64) {
        let model = self.model(id);
        let mut region = (*model.region).clone();
        let epoch = region.region_epoch.get_or_insert_default();
        epoch.version += 1;
        model.set_region(index, region);
    }

    fn split(&mut self, id: u64, index: u64, split: admin::Split) {
        let model = self.model(id);
        let old = model.region.clone();
        let ends = split.keys.iter().skip(1).cloned().chain([old.end_key.clone()]);
        let ordered = split.keys.windows(2).all(|pair| pair[0] < pair[1]);
        let inside = split
            .keys
            .iter()
            .all(|key| *key > old.start_key && (old.end_key.is_empty() || *key < old.end_key));
        let counted = split.regions.len() == split.keys.len()
            && split.regions.iter().all(|new| new.peer_ids.len() == old.peers.len());
        if !ordered
            || !inside
            || !counted
            || split.keys.is_empty()
            || is_joint(&old)
            || model.merging.is_some()
        {
            return;
        }
        let mut epoch = old.region_epoch.unwrap_or_default();
        epoch.version += split.keys.len() as u64;
        epoch.version += skipped(split.keys.iter().chain([&old.start_key, &old.end_key]));
        let mut parts = Vec::new();
        for ((start, end), new) in split.keys.iter().cloned().zip(ends).zip(&split.regions) {
            let peers = old.peers.iter().zip(&new.peer_ids);
            let peers = peers.map(|(peer, new_id)| metapb::Peer { id: *new_id, ..*peer }).collect();
            let region = metapb::Region {
                id: new.region_id,
                start_key: start.clone(),
                end_key: end.clone(),
                region_epoch: Some(epoch),
                peers,
            };
            let mut part = RegionModel::new(region, FIRST_APPLIED);
            part.fill(model.take_range(&start, &end));
            part.sessions = model.sessions.clone();
            part.record_state();
            parts.push((new.region_id, part));
        }
        let end_key = split.keys[0].clone();
        let left = metapb::Region { end_key, region_epoch: Some(epoch), ..(*old).clone() };
        model.set_region(index, left);
        self.changes.splits += 1;
        self.changes.parts += parts.len() as u64;
        self.regions.extend(parts);
    }

    fn prepare_merge(&mut self, id: u64, index: u64, prepare: admin::PrepareMerge) {
        let Some(target) = prepare.target else { return };
        let model = self.model(id);
        if model.merging.is_some() {
            return;
        }
        let expected = target.region_epoch.unwrap_or_default();
        model.merging = Some(PendingMerge { target: (target.id, expected), index });
        let mut region = (*model.region).clone();
        let epoch = region.region_epoch.get_or_insert_default();
        epoch.conf_ver += 1;
        epoch.version = epoch.version.max(expected.version) + MERGE_VERSION_GAP;
        model.set_region(index, region);
        self.changes.prepared += 1;
    }

    fn commit_merge(
        &mut self,
        id: u64,
        index: u64,
        commit: admin::CommitMerge,
    ) -> Result<(), Failure> {
        let fail =
            |what: String| Err(Failure::new("I15 merges are committed or rolled back", what));
        let Some(told) = commit.source else { return Ok(()) };
        let Some(source) = self.regions.get(&told.id).cloned() else {
            return fail(format!("region {id} merges region {}, which does not exist", told.id));
        };
        let expected = PendingMerge { target: (id, self.model(id).epoch()), index: commit.index };
        if source.merging.as_ref() != Some(&expected) || source.life != RegionLife::Active {
            return fail(format!(
                "region {id} merges region {} prepared at {}, which is {:?} and merging {:?}",
                told.id, commit.index, source.life, source.merging
            ));
        }
        // The log may contain a new leader's empty entry after the `PrepareMerge`.
        if source.applied < commit.index || *source.region != told {
            return fail(format!(
                "region {id} merges region {told:?} as of index {}, which is at index {} as {:?}",
                commit.index, source.applied, source.region
            ));
        }
        let model = self.model(id);
        let mut region = (*model.region).clone();
        if region.end_key != source.region.start_key || region.end_key.is_empty() {
            let id = region.id;
            let source = &source.region;
            return fail(format!(
                "region {id} merges {source:?}, which is not its right neighbour"
            ));
        }
        region.end_key = source.region.end_key.clone();
        let skipped = skipped([&region.start_key, &region.end_key].into_iter());
        let epoch = region.region_epoch.get_or_insert_default();
        epoch.version = epoch.version.max(source.epoch().version) + 1 + skipped;
        model.set_region(index, region);
        model.fill(source.data.clone());
        for (client, sequence) in source.sessions {
            if model.sessions.get(&client).is_none_or(|last| *last < sequence) {
                model.sessions.insert(client, sequence);
                model.session_uses.insert(client, index);
            }
        }
        if let Some(source) = self.regions.get_mut(&told.id) {
            source.life = RegionLife::Merged { into: id };
        }
        self.changes.merges += 1;
        Ok(())
    }

    fn rollback_merge(
        &mut self,
        id: u64,
        index: u64,
        rollback: admin::RollbackMerge,
    ) -> Result<(), Failure> {
        let model = self.model(id);
        if model.merging.as_ref().is_none_or(|merging| merging.index != rollback.index) {
            return Ok(());
        }
        if let RegionLife::Merged { into } = model.life {
            let what = format!(
                "region {id} was merged into region {into}, but rolls the merge \
                 back at index {index}"
            );
            return Err(Failure::new("I15 merges are committed or rolled back", what));
        }
        model.merging = None;
        self.bump_version(id, index);
        self.changes.rollbacks += 1;
        Ok(())
    }

    /// Applies a membership change. Its changes are in the entry's context; an empty context leaves
    /// a joint membership.
    pub(super) fn change_peers(&mut self, id: u64, entry: &Entry) -> Result<(), Failure> {
        let index = entry.index.0;
        let context = flotillapb::ChangePeers::decode(entry.context.clone());
        let context = context.map_err(|error| {
            Failure::new("I10 exactly once", format!("entry {index} of region {id}: {error}"))
        })?;
        let model = self.model(id);
        let epoch = metapb::RegionEpoch { conf_ver: context.conf_ver, version: context.version };
        let leaves = entry.context.is_empty();
        if !leaves && (epoch != model.epoch() || context.changes.is_empty()) {
            return Ok(());
        }
        if let Some(peers) = joint_after(&model.region, &context.changes) {
            let mut region = metapb::Region { peers, ..(*model.region).clone() };
            region.region_epoch.get_or_insert_default().conf_ver += 1;
            model.set_region(index, region);
            self.changes.conf_changes += 1;
        }
        Ok(())
    }
}
