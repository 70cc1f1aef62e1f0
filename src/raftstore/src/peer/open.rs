//! How a peer is created: with the initial state of its region, by a first message, by a split, or
//! from its records on disk.
//!
//! A peer that a message created is *uninitialized*: it knows its own id and its region's id and
//! epoch, but no members and no data. It votes, because it may be a voter. Its first snapshot, or
//! the split that creates its region here, initializes it.
//!
//! All peers of a bootstrapped or split-off region start from the same state: nothing applied, and
//! an empty log that begins after ([`INITIAL_INDEX`], [`INITIAL_TERM`]).

use std::sync::Arc;

use engine::{Cf, Engine, WriteBatch};
use proto::ids::{RegionId, StoreId};
use proto::metapb;
use raft::{ConfState, HardState, LogIndex, NodeId, RawNode};

use super::apply::ApplyProgress;
use super::region::RegionState;
use super::storage::{PeerStorage, log_start};
use super::{Context, Peer};
use crate::apply::{ApplyState, ApplyTask};
use crate::config::Config;
use crate::keys::Key;
use crate::membership::conf_state;
use crate::records::{self, Corruption, INITIAL_INDEX, INITIAL_TERM, ReadError, RegionRecord};
use crate::summary::Summary;

/// The hard state of every peer of a bootstrapped or split-off region.
const INITIAL_HARD_STATE: HardState =
    HardState { term: INITIAL_TERM, vote: None, commit: INITIAL_INDEX };

/// Why a peer cannot be opened.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum PeerOpenError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("region {region} has no peer on store {store}")]
    NotAMember { region: RegionId, store: StoreId },
    /// Raft refuses the log or the hard state.
    #[error("region {region}: {source}")]
    Raft { region: RegionId, source: raft::Error },
}

impl Peer {
    /// Reads a peer back from the engine.
    pub(crate) fn open(
        record: RegionRecord,
        engine: Arc<dyn Engine>,
        config: &Config,
    ) -> Result<Peer, PeerOpenError> {
        let RegionRecord { region, peer, merging, snapshot_epoch, .. } = record;
        let peer = peer.unwrap_or_default();
        if region.peers.is_empty() {
            return Peer::open_uninitialized(region, peer, engine, config);
        }
        let id = RegionId::from(region.id);
        let me = region.peers.iter().find(|member| member.id == peer.id).copied();
        let me = me.ok_or(PeerOpenError::NotAMember { region: id, store: config.store_id })?;
        let state = read_apply_state(engine.as_ref(), id)?;
        let storage = PeerStorage::load(
            engine.clone(),
            id,
            conf_state(&region),
            log_start(&state),
            state.applied_index,
        )?;
        let register = ApplyTask::Register { region: region.clone(), peer: me.id.into(), state };
        let apply = ApplyProgress::unregistered(&state);
        let mut peer = Peer::build(region, me, storage, apply, config)?;
        peer.load_lost_entries(engine.as_ref())?;
        peer.estimate_stored_log(engine.as_ref())?;
        peer.restore_history(merging, snapshot_epoch, 0);
        peer.apply.tasks.push(register);
        Ok(peer)
    }

    /// Opens an uninitialized peer: what it has voted counts, and the applier does not know of it.
    pub(crate) fn open_uninitialized(
        region: metapb::Region,
        me: metapb::Peer,
        engine: Arc<dyn Engine>,
        config: &Config,
    ) -> Result<Peer, PeerOpenError> {
        let id = RegionId::from(region.id);
        let state = ApplyState::default();
        let members = ConfState::default();
        let start = log_start(&state);
        let storage = PeerStorage::load(engine.clone(), id, members, start, state.applied_index)?;
        let mut peer = Peer::build(region, me, storage, ApplyProgress::registered(&state), config)?;
        peer.load_lost_entries(engine.as_ref())?;
        Ok(peer)
    }

    /// Creates a peer of a region that is bootstrapped. Its records are added to `batch`; the
    /// returned task must go to the applier once they are written.
    pub(crate) fn create(
        region: metapb::Region,
        engine: Arc<dyn Engine>,
        config: &Config,
        batch: &mut WriteBatch,
    ) -> Result<(Peer, ApplyTask), PeerOpenError> {
        let id = RegionId::from(region.id);
        let state = ApplyState::initial(INITIAL_INDEX, INITIAL_TERM);
        let me = member_here(&region, config)?;
        let record = RegionRecord::normal(region.clone(), Some(me));
        let register = ApplyTask::Register { region: region.clone(), peer: me.id.into(), state };
        let storage = initial_storage(&region, &state, engine);
        let peer = Peer::build(region, me, storage, ApplyProgress::unregistered(&state), config)?;
        batch.put(Cf::Raft, Key::RegionState(id).encode(), record.encode());
        batch.put(Cf::Raft, Key::ApplyState(id).encode(), Summary::default().encode_with(&state));
        let hard_state = records::encode_hard_state(&INITIAL_HARD_STATE);
        batch.put(Cf::Raft, Key::HardState(id).encode(), hard_state);
        Ok((peer, register))
    }

    /// The peer of a region that was split off here. The applier has written its records and knows
    /// it.
    pub(crate) fn from_split(
        region: metapb::Region,
        state: ApplyState,
        engine: Arc<dyn Engine>,
        config: &Config,
    ) -> Result<Peer, PeerOpenError> {
        let storage = initial_storage(&region, &state, engine);
        let me = member_here(&region, config)?;
        Peer::build(region, me, storage, ApplyProgress::registered(&state), config)
    }

    /// The region of this uninitialized peer was split off here. The peer keeps its term and its
    /// vote.
    pub(crate) fn initialize(
        &mut self,
        region: metapb::Region,
        state: ApplyState,
        context: &Context<'_>,
    ) {
        let id = self.region.id();
        assert!(self.snapshot.is_none(), "region {id}: a snapshot was admitted before the split");
        self.raft.storage_mut().begin_at(log_start(&state));
        self.raft.initialize_at(INITIAL_INDEX, INITIAL_TERM, &conf_state(&region));
        self.apply = ApplyProgress::registered(&state);
        self.set_region(region, context);
    }

    fn build(
        region: metapb::Region,
        me: metapb::Peer,
        storage: PeerStorage,
        apply: ApplyProgress,
        config: &Config,
    ) -> Result<Peer, PeerOpenError> {
        let id = RegionId::from(region.id);
        let raft_config = raft_config(config, id, &me, apply.applied_index());
        let raft = RawNode::new(&raft_config, storage)
            .map_err(|source| PeerOpenError::Raft { region: id, source })?;
        Ok(Peer::new(RegionState::new(region, me), raft, apply))
    }
}

fn read_apply_state(engine: &dyn Engine, region: RegionId) -> Result<ApplyState, ReadError> {
    let damaged = |detail: &str| Corruption { region, what: "apply state", detail: detail.into() };
    let stored = engine.get(Cf::Raft, &Key::ApplyState(region).encode())?;
    let stored = stored.ok_or_else(|| damaged("it is missing"))?;
    Ok(ApplyState::decode(&stored).ok_or_else(|| damaged("it is malformed"))?)
}

fn initial_storage(
    region: &metapb::Region,
    state: &ApplyState,
    engine: Arc<dyn Engine>,
) -> PeerStorage {
    let id = RegionId::from(region.id);
    let members = conf_state(region);
    PeerStorage::initial(engine, id, members, log_start(state), INITIAL_HARD_STATE)
}

/// This store's peer of a region that lists it.
fn member_here(region: &metapb::Region, config: &Config) -> Result<metapb::Peer, PeerOpenError> {
    let id = RegionId::from(region.id);
    let store = config.store_id;
    let here = region.peers.iter().find(|peer| peer.store_id == store.get());
    here.copied().ok_or(PeerOpenError::NotAMember { region: id, store })
}

fn raft_config(
    config: &Config,
    region: RegionId,
    me: &metapb::Peer,
    applied: LogIndex,
) -> raft::Config {
    raft::Config {
        id: NodeId(me.id),
        applied,
        election_timeout_ticks: config.election_timeout_ticks,
        // A silent store is noticed once for all its regions, whose peers then campaign one after
        // the other.
        campaign_delay_ticks: config.election_timeout_ticks / 2,
        heartbeat_interval_ticks: config.heartbeat_ticks,
        // Leases are safe only with both pre-vote and the check for a quorum.
        pre_vote: true,
        check_quorum: true,
        read_only: raft::ReadOnlyOption::Safe,
        message_entries_bytes_max: config.append_bytes_max,
        inflight_messages_max: config.append_inflight_max,
        uncommitted_bytes_max: config.uncommitted_bytes_max,
        ready_committed_bytes_max: config.apply_bytes_max,
        // Followers serve no reads: the next append or a notice tells them the commit index.
        commit_broadcast: false,
        seed: config.seed_for(region.get()),
        vote_cooldown_after_restart: true,
        bootstrap_index: INITIAL_INDEX,
        ..raft::Config::default()
    }
}
