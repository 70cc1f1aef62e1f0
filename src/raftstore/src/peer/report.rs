//! What a peer reports about itself and the region's other peers.

use proto::ids::PeerId;
use proto::metapb;
use raft::{LogIndex, ProgressState, ProgressStatus};

use super::{Context, Peer};
use crate::msg::RegionHeartbeat;
use crate::status::{RegionFilter, RegionStatus};
use crate::summary::Summary;

/// A voter that lacks committed entries and takes none for this long is reported as down.
const STALLED_SECONDS_MIN: u64 = 30;

/// The peers of a region that need attention.
struct Unhealthy {
    /// Peers that were not heard from lately or take no entries, with the seconds since then.
    down: Vec<(metapb::Peer, u64)>,
    /// Peers that need entries or a snapshot before they can take part in decisions.
    pending: Vec<metapb::Peer>,
}

impl Unhealthy {
    fn ids(&self) -> impl Iterator<Item = PeerId> {
        self.down
            .iter()
            .map(|(peer, _)| peer)
            .chain(&self.pending)
            .map(|peer| PeerId::from(peer.id))
    }
}

impl Peer {
    pub(crate) fn is_in(&self, filter: RegionFilter, context: &Context<'_>) -> bool {
        match filter {
            RegionFilter::All => true,
            RegionFilter::Damaged => self.is_damaged() || self.lost_entries().is_some(),
            RegionFilter::LedWithGarbage { kind, now } => {
                let has_garbage = |summary: Summary| {
                    summary.garbage(kind).earliest().is_some_and(|earliest| earliest <= now)
                };
                self.is_leader() && self.summary(context).is_some_and(has_garbage)
            }
        }
    }

    fn summary(&self, context: &Context<'_>) -> Option<Summary> {
        context.registry.change_index.summary(self.region.id())
    }

    pub(crate) fn status(&self, context: &Context<'_>) -> RegionStatus {
        let size = self.size.approximate();
        let mut raft = self.raft.status();
        // Raft's own flags change only while it gets ticks.
        for progress in raft.progress.iter_mut().filter(|progress| progress.id.0 != self.me().id) {
            progress.recent_active = self.is_live(progress.id.0.into(), context);
        }
        let far_behind = raft.progress.iter().filter(|progress| self.is_far_behind(progress));
        RegionStatus {
            far_behind: far_behind.map(|progress| progress.id).collect(),
            region: self.region.meta().clone(),
            peer: self.me(),
            raft,
            applied_index: self.apply.applied_index(),
            state_hash: self.apply.state_hash(),
            gc_safe_point: self.apply.gc_safe_point(),
            approximate_bytes: size.bytes,
            approximate_keys: size.keys,
            is_measured: self.size.is_measured(),
            summary: self.summary(context),
            merging: self.is_merging(),
            idle: self.is_idle(),
            ticked: self.is_ticked(),
            bound: self.binding.is_some(),
            installing: self.snapshot.is_installing(),
            proposals: self.requests.proposals.len(),
            damage: self.damage(),
            lost_entries: self.lost_entries(),
        }
    }

    /// The leader's report to the scheduler.
    pub(super) fn region_heartbeat(&mut self, context: &Context<'_>) -> RegionHeartbeat {
        self.collect_reads();
        self.record_lags(context);
        let flow = self.load.take_flow(context.now);
        let work = self.take_work(context);
        let size = self.size.approximate();
        let unhealthy = self.unhealthy(context);
        self.outgoing.reported_unhealthy = unhealthy.ids().collect();
        let Unhealthy { down, pending } = unhealthy;
        RegionHeartbeat {
            region: self.region.meta().clone(),
            leader: self.me(),
            term: self.raft.term(),
            down_peers: down,
            pending_peers: pending,
            approximate_bytes: size.bytes,
            approximate_keys: size.keys,
            unmeasured_bytes: self.size.unmeasured_bytes(),
            size_unknown: self.size.is_unknown(context.config),
            idle: self.is_idle(),
            flow,
            work,
        }
    }

    fn unhealthy(&self, context: &Context<'_>) -> Unhealthy {
        let progress = self.raft.status().progress;
        // A learner is pending until it replicates and has some of the log: it could not be
        // promoted before. One that has nothing may have acknowledged index 0.
        let is_pending = |p: &&ProgressStatus| match p.state {
            _ if self.raft.is_suspended(p.id) => true,
            _ if self.is_far_behind(p) && self.is_live(p.id.0.into(), context) => true,
            ProgressState::Snapshot => true,
            ProgressState::Probe => p.is_learner,
            ProgressState::Replicate => p.matched == LogIndex(0),
        };
        let others = || progress.iter().filter(|p| p.id.0 != self.me().id);
        let peer = |p: &ProgressStatus| self.find_peer(PeerId::from(p.id.0)).copied();
        let down = |p: &ProgressStatus| Some((peer(p)?, self.down_seconds(p, context)?));
        Unhealthy {
            down: others().filter_map(down).collect(),
            pending: others().filter(is_pending).filter_map(peer).collect(),
        }
    }

    /// Reports as soon as a peer that was reported as unhealthy has recovered, because the
    /// scheduler may wait for it.
    pub(super) fn report_recovered_peers(&mut self, context: &Context<'_>) {
        if !self.outgoing.reported_unhealthy.is_empty() {
            let unhealthy = self.unhealthy(context);
            self.outgoing.compare_unhealthy(unhealthy.ids());
        }
    }

    /// Notes which voters answer but lack committed entries that the log still has. The others
    /// wait for a snapshot, which may take long on a healthy store.
    fn record_lags(&mut self, context: &Context<'_>) {
        let status = self.raft.status();
        for progress in &status.progress {
            let id = PeerId::from(progress.id.0);
            let lags = progress.matched < self.raft.commit_index()
                && progress.next >= status.first_index
                && progress.state != ProgressState::Snapshot
                && !progress.is_learner
                && !self.raft.is_suspended(progress.id)
                && self.is_live(id, context);
            self.heartbeats.record_lag(id, lags.then_some(progress.matched), context.tick);
        }
    }

    /// For how many whole seconds a peer has been silent or stalled; `None` if it follows.
    fn down_seconds(&self, progress: &ProgressStatus, context: &Context<'_>) -> Option<u64> {
        let id = PeerId::from(progress.id.0);
        let heartbeats = &self.heartbeats;
        let seconds = |ticks: u64| ticks.saturating_mul(context.config.tick_ms) / 1000;
        if !self.is_live(id, context) {
            return Some(self.silent_ticks(id, context).map_or(0, seconds));
        }
        let stalled = seconds(heartbeats.stalled_ticks(id, progress.matched, context.tick)?);
        (stalled >= STALLED_SECONDS_MIN).then_some(stalled)
    }
}
