//! Opening a store: checks its identity, completes interrupted installations and destructions, and
//! reads every peer back.

use std::sync::Arc;

use bytes::Bytes;
use engine::{Cf, Engine};
use proto::ids::RegionId;

use super::environment::Environment;
use super::ident::{self, IdentError};
use super::{Store, destroy};
use crate::config::{Config, ConfigError};
use crate::keys::{self, Key, KeyDecodeError};
use crate::peer::{Peer, PeerOpenError};
use crate::records::{ReadError, RegionRecord};
use crate::recovery::Fence;
use crate::snapshot::{self, InstallError, SnapshotFiles};

/// Why a store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data belongs to another store, or to none.
    #[error(transparent)]
    Ident(#[from] IdentError),
    /// An interrupted installation of a snapshot cannot be completed.
    #[error(transparent)]
    Install(#[from] InstallError),
    /// The engine holds a key that this version does not write.
    #[error(transparent)]
    Key(#[from] KeyDecodeError),
    #[error(transparent)]
    Peer(#[from] PeerOpenError),
}

impl From<ReadError> for OpenError {
    fn from(error: ReadError) -> OpenError {
        OpenError::Peer(error.into())
    }
}

impl From<engine::Error> for OpenError {
    fn from(error: engine::Error) -> OpenError {
        ReadError::from(error).into()
    }
}

impl Store {
    /// Opens the store whose data `engine` and `files` hold. The data must have been formatted with
    /// [`super::format`]. The applier starts empty; the first `StoreReady` tells it of every
    /// region.
    pub fn open(
        config: Config,
        engine: Arc<dyn Engine>,
        files: &dyn SnapshotFiles,
    ) -> Result<Store, OpenError> {
        config.validate()?;
        ident::check(engine.as_ref(), config.cluster_id, config.store_id)?;
        snapshot::finish_pending(&engine, files)?;
        let mut store = Store::new(engine.clone(), Environment::new(config));
        store.fence = Fence::load(engine.snapshot().as_ref())?;
        for record in region_records(engine.as_ref())? {
            let id = RegionId::from(record.region.id);
            let queue = &mut store.destroy_queue;
            if let Some(record) = destroy::finish_interrupted(record, engine.as_ref(), queue)? {
                let peer = Peer::open(record, engine.clone(), &store.env.config)?;
                if peer.is_merging() {
                    store.merges.frozen.insert(id);
                }
                store.peers.insert(id, peer);
                store.agenda.mark(id);
            }
        }
        Ok(store)
    }
}

/// The record of every region, in order of region ids.
fn region_records(engine: &dyn Engine) -> Result<Vec<RegionRecord>, OpenError> {
    let snapshot = engine.snapshot();
    let mut iter = snapshot.iter(Cf::Raft, keys::region_state_range());
    let mut found = Vec::new();
    let mut more = iter.seek_to_first()?;
    while more {
        if let Key::RegionState(region) = Key::decode(Cf::Raft, iter.key())? {
            let bytes = Bytes::copy_from_slice(iter.value());
            found.push(RegionRecord::decode(region, bytes).map_err(ReadError::from)?);
        }
        more = iter.next()?;
    }
    Ok(found)
}
