//! I10 and I11 (Raft thesis §5.1, §6.3): a region's data is the result of its entries up to the
//! applied index, each executed once, also after snapshots, splits, merges and crashes. The same
//! holds for the region's description (I8).
//!
//! A store is compared with the [`ClusterModel`] at the applied index on its disk.

use super::Failure;
use crate::model::{ClusterModel, digest_of};
use engine::{Cf, Engine};
use prost::Message;
use proto::flotillapb::{PeerState, RegionLocalState};
use proto::ids::RegionId;
use raftstore::apply::ApplyState;
use raftstore::keys::Key;

/// Compares a region on disk with the model. Missing and partially installed regions are skipped.
pub fn compare(
    cluster_model: &ClusterModel,
    store: usize,
    region: u64,
    engine: &dyn Engine,
) -> Result<(), Failure> {
    let snapshot = engine.snapshot();
    let id = RegionId::from(region);
    let get = |key: Key| snapshot.get(Cf::Raft, &key.encode()).ok().flatten();
    let Some(state) = get(Key::ApplyState(id)).as_deref().and_then(ApplyState::decode) else {
        return Ok(());
    };
    if get(Key::PendingSnapshot(id)).is_some() {
        // A snapshot is partially installed, and the data is not used before it is complete.
        return Ok(());
    }
    let local = get(Key::RegionState(id)).and_then(|bytes| RegionLocalState::decode(bytes).ok());
    let Some(local) = local else { return Ok(()) };
    let described = local.region.clone().unwrap_or_default();
    if local.state() == PeerState::Tombstone || described.peers.is_empty() {
        return Ok(());
    }
    let index = state.applied_index.0;
    let Some(point) = cluster_model.region(region).and_then(|model| model.state_at(index)) else {
        let what = format!(
            "store {} has applied index {index} of region {region}, which the model has not \
             reached",
            store + 1,
        );
        return Err(Failure::new("I10 exactly once", what));
    };
    if *point.region != described {
        let what = format!(
            "store {} describes region {region} at {index} as {described:?}; its entries result \
             in {:?}",
            store + 1,
            point.region
        );
        return Err(Failure::new("I8 region description matches the log", what));
    }
    if digest_of(snapshot.as_ref(), &point.region) == point.digest {
        return Ok(());
    }
    let what = format!(
        "the data of region {region} on store {} differs from the result of its entries up to \
         {index}",
        store + 1,
    );
    Err(Failure::new("I10 exactly once / I11 snapshots are complete", what))
}
