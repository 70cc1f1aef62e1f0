//! The peer's part of installing a snapshot: checks it, passes it to Raft, and starts the
//! installer. The installation itself is in `snapshot/install.rs`. The steps are described in
//! `state/incoming_snapshot.rs`.

use proto::ids::RegionId;
use proto::metapb;
use raft::{MessageBody, Snapshot};

use super::state::{Context, Peer, Received};
use super::storage::LogStart;
use crate::apply::{ApplyState, ApplyTask};
use crate::ready::ReadyBuilder;
use crate::snapshot::{self, MergedAway, ReceivedSnapshot, SnapshotInstall};

/// Why a received snapshot is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SnapshotRefusal {
    #[error("another snapshot is being installed")]
    Busy,
    #[error("the message is not a snapshot")]
    NotASnapshot,
    #[error("the snapshot's description does not match: {0}")]
    Mismatch(&'static str),
    #[error(transparent)]
    Meta(#[from] snapshot::MetaError),
    #[error("raft: {0}")]
    Raft(#[from] raft::Error),
}

impl Peer {
    /// A snapshot has arrived. If it is refused, the file is given back to be deleted. `merged` are
    /// the regions on this store that were merged into the snapshot's region.
    pub(crate) fn receive_snapshot(
        &mut self,
        message: raft::Message,
        file: ReceivedSnapshot,
        merged: Vec<MergedAway>,
        context: &Context<'_>,
    ) -> Result<(), (SnapshotRefusal, ReceivedSnapshot)> {
        if !self.snapshot.is_none() || self.is_recording_damage() {
            return Err((SnapshotRefusal::Busy, file));
        }
        if let Err(refusal) = self.check_snapshot(&message) {
            return Err((refusal, file));
        }
        self.snapshot.receive(file, merged);
        self.step(message, context).map_err(|error| {
            let received = self.snapshot.take_received().expect("it was received just now");
            (SnapshotRefusal::Raft(error), received.file)
        })
    }

    /// Compares the snapshot's description with its message and with this peer, before Raft sees
    /// it.
    fn check_snapshot(&self, message: &raft::Message) -> Result<(), SnapshotRefusal> {
        let MessageBody::Snapshot(snapshot) = &message.body else {
            return Err(SnapshotRefusal::NotASnapshot);
        };
        let mismatch = |what| Err(SnapshotRefusal::Mismatch(what));
        let meta = snapshot::decode_meta(snapshot.data.clone())?;
        if meta.region.id != self.region.id().get() {
            return mismatch("region");
        }
        if (meta.index, meta.term) != (snapshot.index, snapshot.term) {
            return mismatch("position");
        }
        if crate::membership::conf_state(&meta.region) != snapshot.conf_state {
            return mismatch("membership");
        }
        let me = self.me();
        if !meta.region.peers.iter().any(|p| p.id == me.id && p.store_id == me.store_id) {
            return mismatch("this peer is not a member");
        }
        if !self.is_initialized() {
            return Ok(());
        }
        let [old, new] = [self.region(), &meta.region].map(|r| r.region_epoch.unwrap_or_default());
        if new.version < old.version || new.conf_ver < old.conf_ver {
            return mismatch("epoch is older");
        }
        Ok(())
    }

    /// Raft has accepted the snapshot, which replaces its log.
    pub(super) fn accept_snapshot(
        &mut self,
        snapshot: &Snapshot,
        context: &Context<'_>,
        out: &mut ReadyBuilder,
    ) {
        let received = self.snapshot.take_received().expect("raft accepts only what was received");
        let Received { file, merged } = received;
        let meta = snapshot::decode_meta(snapshot.data.clone()).expect("checked on receipt");
        assert_eq!(meta.index, snapshot.index, "checked on receipt");
        let handed_before = self.apply.skip_to(meta.index);
        self.withdraw_delegate(context);
        let start = LogStart { index: meta.index, term: meta.term };
        self.raft.storage_mut().restart_at(start, &mut out.batch);
        self.log.gc.on_restarted();
        let peer = meta.region.peers.iter().find(|peer| peer.id == self.me().id);
        let peer = *peer.expect("checked on receipt");
        let what = SnapshotInstall { region: self.region.id(), peer, meta, file, merged };
        snapshot::put_marker(&what, &mut out.batch);
        self.snapshot.begin_install(what, out.write_number, handed_before);
    }

    /// The merged regions that must be destroyed before the installer begins. Given once.
    pub(crate) fn take_merge_sources(&mut self) -> Vec<RegionId> {
        self.snapshot.take_merge_sources(&self.apply)
    }

    /// A merge source is destroyed, or was never on this store.
    pub(crate) fn on_merge_source_destroyed(&mut self, source: RegionId) {
        self.snapshot.on_merge_source_destroyed(source);
    }

    /// The region as it will be once the snapshot is installed.
    pub(crate) fn arriving_region(&self) -> Option<&metapb::Region> {
        self.snapshot.region()
    }

    /// Starts the installer, if the snapshot is ready for it and the store allows another one.
    pub(super) fn start_install(&mut self, out: &mut ReadyBuilder) {
        if !self.snapshot.is_ready(&self.apply) || out.installs_left == 0 {
            return;
        }
        if let Some(install) = self.snapshot.start() {
            out.installs_left -= 1;
            out.ready.installs.push(install);
        }
    }

    /// The snapshot is installed, and that is durable.
    pub(crate) fn on_installed(&mut self, context: &Context<'_>) {
        let (SnapshotInstall { meta, .. }, held) = self.snapshot.finish();
        let state = ApplyState {
            state_hash: meta.state_hash,
            gc_safe_point: meta.gc_safe_point,
            ..ApplyState::initial(meta.index, meta.term)
        };
        self.apply.restart(&state);
        self.region.restore_history(meta.merging, meta.region.region_epoch, context.tick);
        self.on_data_replaced(meta.index);
        self.raise_safe_point(meta.gc_safe_point);
        let (region, peer) = (meta.region.clone(), self.peer_id());
        self.apply.push_task(ApplyTask::Register { region, peer, state });
        if !held.is_empty() {
            let region = self.region.id();
            let proposals = self.requests.proposals.take_up_to(self.apply.handed_index());
            self.apply.push_task(ApplyTask::Committed { region, entries: held, proposals });
        }
        self.set_region(meta.region, context);
        self.stats.size.reset();
        self.raft.advance_apply_to(meta.index);
        self.observe_leadership(context);
        self.publish_delegate(context);
    }

    /// A received file that Raft had no use for; it is to be deleted.
    pub(crate) fn take_refused_snapshot(&mut self) -> Option<ReceivedSnapshot> {
        self.snapshot.take_received().map(|received| received.file)
    }
}
