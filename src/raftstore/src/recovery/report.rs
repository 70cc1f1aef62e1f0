//! What a surviving store tells the planner. It is read from the disk, so it is the same for a peer
//! that is idle, campaigns or takes itself for the leader.

use engine::{Engine, Snapshot};
use proto::flotillapb::{
    PeerState, PendingSnapshot, RegionPeer, StoreIdent, SurvivingPeer, SurvivorReport,
};
use proto::ids::RegionId;
use proto::metapb::Region;

use super::stored;
use crate::apply::{ApplyError, Replay};
use crate::keys::Key;
use crate::records::{ReadError, read_lost_entries};

/// Describes the peers of a store, which may be running. Changes nothing.
pub fn report(engine: &dyn Engine) -> Result<SurvivorReport, ApplyError> {
    let disk = &*engine.snapshot();
    let ident: Option<StoreIdent> = stored::message(disk, "store identity", &Key::StoreIdent)?;
    let mut report = SurvivorReport {
        store_id: ident.unwrap_or_default().store_id,
        fence: Some(stored::fence(disk)?),
        executed: stored::executed_plans(disk)?,
        ..SurvivorReport::default()
    };
    let mut replay = Replay::without_data(engine);
    for record in stored::regions(disk)? {
        let id = RegionId::from(record.region.id);
        let peer_id = record.peer.unwrap_or_default().id;
        if record.state == PeerState::Tombstone {
            report.tombstones.push(RegionPeer { region_id: id.get(), peer_id });
            continue;
        }
        let mut peer = SurvivingPeer {
            peer_id,
            region: Some(record.region.clone()),
            has_lost_entries: read_lost_entries(engine, id, peer_id.into())?.is_some(),
            ..SurvivingPeer::default()
        };
        let pending: Option<PendingSnapshot> =
            stored::message(disk, "pending snapshot", &Key::PendingSnapshot(id))?;
        if let Some(meta) = pending.and_then(|pending| pending.meta) {
            peer.region = meta.region;
            peer.is_installing = true;
            peer.applied_index = meta.index;
            peer.last_index = meta.index;
            peer.last_term = meta.term;
        } else if !record.is_uninitialized() {
            let (state, entries) = stored::unapplied(disk, id)?;
            peer.applied_index = state.applied_index.0;
            peer.last_index = entries.last().map_or(state.applied_index, |last| last.index).0;
            peer.last_term = entries.last().map_or(state.applied_term, |last| last.term).0;
            peer.later = replay.run(&record, state, entries)?;
            peer.is_damaged = record.damage.is_some();
            peer.merge_target = record.merging.map(|merging| merging.target);
        }
        report.peers.push(peer);
    }
    Ok(report)
}

/// The regions whose data a disk has as of some entry of their logs, from left to right.
pub fn intact_regions(disk: &dyn Snapshot) -> Result<Vec<Region>, ReadError> {
    let mut regions = Vec::new();
    for record in stored::regions(disk)?.into_iter().rev() {
        let has_data = record.state != PeerState::Tombstone && !record.is_uninitialized();
        let pending = Key::PendingSnapshot(record.region.id.into());
        let pending: Option<PendingSnapshot> = stored::message(disk, "pending snapshot", &pending)?;
        if has_data && record.damage.is_none() && pending.is_none() {
            regions.push(record.region);
        }
    }
    Ok(regions)
}
