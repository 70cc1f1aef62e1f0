//! A snapshot that this peer has received, until it is installed. The installation itself is in
//! `snapshot/install.rs`.
//!
//! The file is complete and checked before Raft gets the snapshot message. Raft accepts it → one
//! log write holds the installation marker, the new Raft state and an empty log → the marker is
//! durable, the applier has finished all entries from before, and the regions that were merged into
//! this one are destroyed → the installer replaces the region's data → the region is registered
//! with the applier again.
//!
//! Invariants:
//! 1. One snapshot at a time is received or installed.
//! 2. While one is installed, committed entries are held here and nothing is read. Raft goes on
//!    meanwhile.
//! 3. A crash before the marker's log write leaves the old state; after one behind it, opening the
//!    store finishes the installation.

use proto::ids::RegionId;
use proto::metapb;
use raft::{Entry, LogIndex, MessageBody, Snapshot};

use super::apply::ApplyProgress;
use super::log_gc::LogGc;
use super::storage::LogStart;
use super::{Context, Peer};
use crate::apply::{ApplyState, ApplyTask, SnapshotMeta};
use crate::ready::ReadyBuilder;
use crate::snapshot::{self, MergedAway, ReceivedSnapshot, SnapshotInstall};

/// A snapshot file that Raft has not accepted or refused yet.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) file: ReceivedSnapshot,
    region: metapb::Region,
    /// The regions that must be destroyed before its installation.
    pub(super) merged: Vec<MergedAway>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The marker is part of this log write.
    WritingMarker(u64),
    /// The marker is durable.
    Marked,
    /// The installer is at work.
    Running,
}

#[derive(Debug)]
struct Install {
    what: SnapshotInstall,
    step: Step,
    /// The last entry handed to the applier before the snapshot; it must be applied first.
    handed_before: LogIndex,
    /// Entries committed behind the snapshot, for the applier.
    held: Vec<Entry>,
    held_bytes: u64,
    /// Merge sources that are not destroyed yet; `None` until the store was asked to destroy them.
    merge_sources_left: Option<Vec<RegionId>>,
}

impl Install {
    /// Whether the applier is done with everything it was given before.
    fn is_applier_done(&self, apply: &ApplyProgress) -> bool {
        self.handed_before == apply.applied_index() && !apply.is_registering()
    }

    fn wants_merge_sources_destroyed(&self, apply: &ApplyProgress) -> bool {
        self.step == Step::Marked
            && self.merge_sources_left.is_none()
            && self.is_applier_done(apply)
    }
}

/// Both fields are boxed, because most peers never need them.
#[derive(Debug, Default)]
pub(super) struct IncomingSnapshot {
    received: Option<Box<Received>>,
    install: Option<Box<Install>>,
}

impl IncomingSnapshot {
    pub(super) fn is_none(&self) -> bool {
        self.received.is_none() && self.install.is_none()
    }

    /// Whether a snapshot waits for Raft's decision.
    pub(super) fn is_received(&self) -> bool {
        self.received.is_some()
    }

    /// Whether Raft has accepted a snapshot whose data is not installed yet.
    pub(super) fn is_installing(&self) -> bool {
        self.install.is_some()
    }

    fn take_received(&mut self) -> Option<Received> {
        self.received.take().map(|received| *received)
    }

    /// Raft has accepted the snapshot; its marker is part of log write `write_number`.
    fn begin_install(&mut self, what: SnapshotInstall, write_number: u64, handed_before: LogIndex) {
        assert!(self.install.is_none(), "one installation at a time");
        self.install = Some(Box::new(Install {
            what,
            step: Step::WritingMarker(write_number),
            handed_before,
            held: Vec::new(),
            held_bytes: 0,
            merge_sources_left: None,
        }));
    }

    /// Size of the entries that wait for the end of the installation.
    pub(super) fn held_bytes(&self) -> u64 {
        self.install.as_ref().map_or(0, |install| install.held_bytes)
    }

    /// Keeps committed entries for the applier; gives them back if no snapshot is being installed.
    pub(super) fn hold(&mut self, mut entries: Vec<Entry>) -> Option<Vec<Entry>> {
        match &mut self.install {
            Some(install) => {
                install.held_bytes += entries.iter().map(Entry::size_bytes).sum::<u64>();
                install.held.append(&mut entries);
                None
            }
            None => Some(entries),
        }
    }

    /// Log writes up to `number` are durable.
    pub(super) fn on_persisted(&mut self, number: u64) {
        if let Some(install) = &mut self.install
            && matches!(install.step, Step::WritingMarker(at) if at <= number)
        {
            install.step = Step::Marked;
        }
    }

    /// Whether the store must be asked to destroy merge sources.
    pub(super) fn wants_merge_sources_destroyed(&self, apply: &ApplyProgress) -> bool {
        self.install.as_ref().is_some_and(|install| install.wants_merge_sources_destroyed(apply))
    }

    /// Takes the merged regions that must be destroyed before the installer begins. They are
    /// returned once, when the marker is durable and the applier is done: until then it may still
    /// need them.
    pub(super) fn take_merge_sources(&mut self, apply: &ApplyProgress) -> Vec<RegionId> {
        let Some(install) = &mut self.install else { return Vec::new() };
        if !install.wants_merge_sources_destroyed(apply) {
            return Vec::new();
        }
        let merged = install.what.merged.iter().map(|merged| RegionId::from(merged.region.id));
        install.merge_sources_left.insert(merged.collect()).clone()
    }

    /// A merge source is destroyed, or was never on this store.
    pub(super) fn on_merge_source_destroyed(&mut self, source: RegionId) {
        let left = self.install.as_mut().and_then(|install| install.merge_sources_left.as_mut());
        if let Some(left) = left {
            left.retain(|region| *region != source);
        }
    }

    /// Whether the installer can begin.
    pub(super) fn is_ready(&self, apply: &ApplyProgress) -> bool {
        self.install.as_ref().is_some_and(|install| {
            let alone = install.merge_sources_left.as_ref().is_some_and(Vec::is_empty);
            install.step == Step::Marked && alone && install.is_applier_done(apply)
        })
    }

    /// Starts the installation.
    pub(super) fn start(&mut self) -> Option<SnapshotInstall> {
        let install = self.install.as_mut()?;
        install.step = Step::Running;
        Some(install.what.clone())
    }

    /// The installer is done. Returns what was installed, and the entries held for the applier.
    pub(super) fn finish(&mut self) -> (SnapshotInstall, Vec<Entry>) {
        let install = self.install.take().filter(|install| install.step == Step::Running);
        let Install { what, held, .. } = *install.expect("a snapshot was being installed");
        (what, held)
    }
}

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
        let checked = self.check_snapshot(&message);
        let region = match checked.and_then(|meta| self.check_history(&meta).map(|()| meta)) {
            Ok(meta) => meta.region,
            Err(refusal) => return Err((refusal, file)),
        };
        self.snapshot.received = Some(Box::new(Received { file, region, merged }));
        self.step(message, context).map_err(|error| {
            let received = self.snapshot.take_received().expect("it was received just now");
            (SnapshotRefusal::Raft(error), received.file)
        })
    }

    /// Compares the snapshot's description with its message and with this peer, before Raft sees
    /// it.
    fn check_snapshot(&self, message: &raft::Message) -> Result<SnapshotMeta, SnapshotRefusal> {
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
            return Ok(meta);
        }
        let [old, new] = [self.region(), &meta.region].map(|r| r.region_epoch.unwrap_or_default());
        if new.version < old.version || new.conf_ver < old.conf_ver {
            return mismatch("epoch is older");
        }
        Ok(meta)
    }

    /// Refuses a snapshot that would erase committed entries which its sender lacks.
    fn check_history(&mut self, meta: &SnapshotMeta) -> Result<(), SnapshotRefusal> {
        match self.notice_divergence(&meta.term_starts) {
            true => Err(SnapshotRefusal::Mismatch("entries committed here")),
            false => Ok(()),
        }
    }

    /// Raft has accepted the snapshot, which replaces its log.
    pub(super) fn accept_snapshot(
        &mut self,
        snapshot: &Snapshot,
        context: &Context<'_>,
        out: &mut ReadyBuilder,
    ) {
        let received = self.snapshot.take_received().expect("raft accepts only what was received");
        let Received { file, merged, .. } = received;
        let meta = snapshot::decode_meta(snapshot.data.clone()).expect("checked on receipt");
        assert_eq!(meta.index, snapshot.index, "checked on receipt");
        let handed_before = self.apply.skip_to(meta.index);
        self.withdraw_delegate(context);
        let start = LogStart { index: meta.index, term: meta.term };
        self.raft.storage_mut().restart_at(start, &mut out.batch);
        self.log_gc.on_replaced();
        self.log_gc = LogGc::default();
        let peer = meta.region.peers.iter().find(|peer| peer.id == self.me().id);
        let peer = *peer.expect("checked on receipt");
        let what = SnapshotInstall { region: self.region.id(), peer, meta, file, merged };
        snapshot::put_marker(&what, &mut out.batch);
        self.snapshot.begin_install(what, out.write_number, handed_before);
    }

    /// Takes the merged regions that must be destroyed before the installer begins. Returns each of
    /// them once.
    pub(crate) fn take_merge_sources(&mut self) -> Vec<RegionId> {
        self.snapshot.take_merge_sources(&self.apply)
    }

    /// A merge source is destroyed, or was never on this store.
    pub(crate) fn on_merge_source_destroyed(&mut self, source: RegionId) {
        self.snapshot.on_merge_source_destroyed(source);
    }

    /// The region as it will be once the snapshot is installed. Its range is taken from the receipt
    /// on, because other snapshots may arrive before Raft has decided.
    pub(crate) fn arriving_region(&self) -> Option<&metapb::Region> {
        let received = self.snapshot.received.as_ref().map(|received| &received.region);
        received.or(self.snapshot.install.as_ref().map(|install| &install.what.meta.region))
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
        self.restore_history(meta.merging, meta.region.region_epoch, context.tick);
        self.on_data_replaced(meta.index);
        self.raise_safe_point(meta.gc_safe_point);
        let region = meta.region.clone();
        let peer = self.peer_id();
        self.apply.tasks.push(ApplyTask::Register { region, peer, state });
        if !held.is_empty() {
            let region = self.region.id();
            let proposals = self.requests.proposals.take_up_to(self.apply.handed_index());
            self.apply.tasks.push(ApplyTask::Committed { region, entries: held, proposals });
        }
        self.set_region(meta.region, context);
        self.size.reset();
        self.raft.advance_apply_to(meta.index);
        self.observe_leadership(context);
        self.publish_delegate(context);
    }

    /// Takes a received file that Raft has not accepted, so that it can be deleted.
    pub(crate) fn take_refused_snapshot(&mut self) -> Option<ReceivedSnapshot> {
        self.snapshot.take_received().map(|received| received.file)
    }
}

#[cfg(test)]
mod tests {
    use raft::{ConfState, Term};

    use super::*;
    use crate::apply::SnapshotMeta;
    use crate::snapshot::SnapshotFileId;

    const SOURCE: RegionId = RegionId::new(8);

    /// A snapshot at index 20 of region 7, into which region 8 was merged.
    fn install() -> SnapshotInstall {
        let region = |id| metapb::Region { id, ..Default::default() };
        let peer = metapb::Peer::default();
        let index = LogIndex(20);
        let term = Term(6);
        let meta = SnapshotMeta {
            index,
            term,
            conf_state: ConfState::default(),
            region: region(7),
            state_hash: 0,
            gc_safe_point: 0,
            merging: None,
            term_starts: Vec::new(),
        };
        let id = SnapshotFileId { region: 7.into(), term, index, number: 0 };
        let file = ReceivedSnapshot { id, pairs: 0, content_bytes: 0, crc32: 0 };
        let merged = vec![MergedAway { region: region(SOURCE.get()), peer }];
        SnapshotInstall { region: 7.into(), peer, meta, file, merged }
    }

    #[test]
    fn the_installer_waits_for_the_marker_the_applier_and_the_merge_sources() {
        let apply =
            |applied| ApplyProgress::registered(&ApplyState::initial(LogIndex(applied), Term(5)));
        let mut snapshot = IncomingSnapshot::default();
        snapshot.begin_install(install(), 3, LogIndex(9));
        assert_eq!(snapshot.hold(vec![Entry::default()]), None);
        snapshot.on_persisted(2);
        assert!(!snapshot.wants_merge_sources_destroyed(&apply(9)), "the marker is not durable");
        snapshot.on_persisted(3);
        assert!(!snapshot.wants_merge_sources_destroyed(&apply(8)), "an entry is not applied");
        assert_eq!(snapshot.take_merge_sources(&apply(9)), [SOURCE]);
        assert_eq!(snapshot.take_merge_sources(&apply(9)), [], "given once");
        assert!(!snapshot.is_ready(&apply(9)));
        snapshot.on_merge_source_destroyed(SOURCE);
        assert!(snapshot.is_ready(&apply(9)) && !snapshot.is_ready(&apply(8)));
        assert_eq!(snapshot.start(), Some(install()));
        assert!(snapshot.held_bytes() > 0);
        let (installed, held) = snapshot.finish();
        assert_eq!(snapshot.held_bytes(), 0);
        assert_eq!((installed, held.len()), (install(), 1));
        assert!(snapshot.is_none());
    }
}
