//! A region as reported by its leader's heartbeats.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::ids::{RegionId, StoreId};
use proto::internalpb::Work;
use proto::metapb::{self, PeerRole};
use proto::pdpb;

use super::region_work::RegionWork;

/// Largest accepted estimate of a size or rate, so that sums cannot overflow.
const ESTIMATE_MAX: u64 = 1 << 50;
/// Unmeasured growth counts up to this fraction (1/n) of the measured size.
const GROWTH_SHARE: u64 = 8;
/// Added to each region's size in its score, so that empty regions count, too.
const EMPTY_REGION_SCORE: u64 = 1 << 20;

/// A region as last reported by its leader.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RegionInfo {
    /// Range, epoch and peers.
    pub meta: metapb::Region,
    /// `None` until the first heartbeat since this scheduler started.
    pub leader: Option<metapb::Peer>,
    /// The leader's Raft term.
    pub term: u64,
    /// Peers without contact to the leader.
    pub down_peers: Vec<pdpb::PeerStats>,
    /// Peers that do not have the region's data yet.
    pub pending_peers: Vec<metapb::Peer>,
    /// Estimated size in bytes.
    pub approximate_size: u64,
    /// The part of `approximate_size` written since the last measurement, overwrites included.
    pub unmeasured_size: u64,
    /// The leader has yet to measure the region; the sizes are from earlier reports, if any.
    pub size_unknown: bool,
    /// The data that are about to be written into a region that was scattered while empty.
    pub expected: Option<ExpectedData>,
    /// Estimated number of keys.
    pub approximate_keys: u64,
    /// Reads and writes, from the last heartbeat.
    pub flow: Flow,
    /// What the requests cost, from the last measurement.
    pub work: RegionWork,
    /// Time of the last heartbeat (monotonic time); 0 if there was none.
    pub last_heartbeat_ms: u64,
    /// When the region got its current version (monotonic time).
    pub range_since_ms: u64,
    /// When a part of the range was last split, or first seen (monotonic time).
    pub split_ms: u64,
}

/// A region counts with at least this size until this monotonic time. Otherwise the balancer would
/// undo a scatter while the regions are filled one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpectedData {
    pub(crate) bytes: u64,
    pub(crate) until_ms: u64,
}

/// Reads and writes of a region per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    /// Bytes of written keys and values.
    pub write_bytes: u64,
    /// Bytes of read keys and values.
    pub read_bytes: u64,
    pub write_keys: u64,
    pub read_keys: u64,
}

impl Flow {
    /// Keys read and written.
    pub(crate) fn keys(self) -> u64 {
        self.write_keys + self.read_keys
    }
}

impl From<pdpb::RegionHeartbeatRequest> for RegionInfo {
    fn from(request: pdpb::RegionHeartbeatRequest) -> Self {
        let interval = request.interval.unwrap_or_default();
        let seconds = interval.end_timestamp.saturating_sub(interval.start_timestamp).max(1);
        Self {
            meta: request.region.unwrap_or_default(),
            leader: request.leader,
            term: request.term,
            down_peers: request.down_peers,
            pending_peers: request.pending_peers,
            approximate_size: request.approximate_size,
            unmeasured_size: request.unmeasured_size,
            size_unknown: request.size_unknown,
            expected: None,
            approximate_keys: request.approximate_keys,
            flow: Flow {
                write_bytes: request.bytes_written / seconds,
                read_bytes: request.bytes_read / seconds,
                write_keys: request.keys_written / seconds,
                read_keys: request.keys_read / seconds,
            },
            work: RegionWork::default(),
            last_heartbeat_ms: 0,
            range_since_ms: 0,
            split_ms: 0,
        }
    }
}

impl RegionInfo {
    /// Adds the measurement that came with a heartbeat, if there was one.
    pub fn with_work(self, work: Option<Work>) -> Self {
        let work = work.map(|work| RegionWork::measured(work, &self.meta));
        Self { work: work.unwrap_or_default(), ..self }
    }

    /// The work of the region on one of its stores.
    pub(crate) fn work_on(&self, store: StoreId) -> u64 {
        match self.leader_store() == Some(store) {
            true => self.work.at_leader(),
            false => self.work.of_each_peer,
        }
    }

    /// Like [`RegionInfo::work_on`], for the [recent](RegionWork::recent) work.
    pub(crate) fn recent_work_on(&self, store: StoreId) -> u64 {
        match self.leader_store() == Some(store) {
            true => self.work.recent().at_leader(),
            false => self.work.recent().of_each_peer,
        }
    }

    /// The work of the region on all its stores together.
    pub(crate) fn total_work(&self) -> u64 {
        self.work.of_leader + self.work.of_each_peer * self.meta.peers.len() as u64
    }

    /// A peer with wrong data has to be replaced like one that has been down for long. One that has
    /// diverged may hold the only copy of some writes, so it is never due for that.
    pub(crate) fn count_as_down(&mut self, damaged: &pdpb::DamagedPeer) {
        let id = damaged.peer.map(|peer| peer.id);
        self.down_peers.retain(|down| down.peer.map(|peer| peer.id) != id);
        let down_seconds = if damaged.has_diverged { 0 } else { u64::MAX };
        self.down_peers.push(pdpb::PeerStats { peer: damaged.peer, down_seconds });
    }

    pub fn id(&self) -> RegionId {
        self.meta.id.into()
    }

    pub(crate) fn epoch(&self) -> metapb::RegionEpoch {
        self.meta.region_epoch.unwrap_or_default()
    }

    /// The store of the leader that has reported last.
    pub(crate) fn leader_store(&self) -> Option<StoreId> {
        self.leader.map(|leader| StoreId::new(leader.store_id))
    }

    /// All peers but the learners. In a joint membership these are the old and the new voters.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &metapb::Peer> {
        self.meta.peers.iter().filter(|peer| peer.role() != PeerRole::Learner)
    }

    /// The number of voters that are not reported as down.
    pub(super) fn working_voters(&self) -> usize {
        self.voters().filter(|peer| !is_down(self, peer.id)).count()
    }

    pub(crate) fn learners(&self) -> impl Iterator<Item = &metapb::Peer> {
        self.meta.peers.iter().filter(|peer| peer.role() == PeerRole::Learner)
    }

    /// Milliseconds since the last heartbeat; `None` if there was none.
    pub(crate) fn heartbeat_age_ms(&self, now_ms: u64) -> Option<u64> {
        self.leader.is_some().then(|| now_ms.saturating_sub(self.last_heartbeat_ms))
    }

    /// The measured size plus a bounded share of the growth since then.
    pub(crate) fn stable_size(&self) -> u64 {
        let measured = self.approximate_size.saturating_sub(self.unmeasured_size);
        self.approximate_size.min(measured + measured / GROWTH_SHARE)
    }

    /// What a peer of the region adds to its store's score.
    pub(crate) fn score(&self) -> u64 {
        let expected_bytes = self.expected.map_or(0, |expected| expected.bytes);
        self.stable_size().max(expected_bytes) + EMPTY_REGION_SCORE
    }

    /// Whether the region has next to no data.
    pub(crate) fn is_empty(&self) -> bool {
        self.approximate_size < EMPTY_REGION_SCORE
    }

    /// Whether the sizes are based on a measurement of the current range.
    pub(crate) fn is_measured(&self) -> bool {
        self.last_heartbeat_ms > 0 && !self.size_unknown
    }

    /// Takes over what a heartbeat does not say from the known regions that its range overlaps.
    pub(super) fn inherit(&mut self, parts: &[&Self], now_ms: u64) {
        let same_bounds = parts.first().zip(parts.last()).is_some_and(|(first, last)| {
            first.meta.start_key == self.meta.start_key && last.meta.end_key == self.meta.end_key
        });
        self.split_ms = match parts.iter().map(|part| part.split_ms).max() {
            Some(last_split_ms) if same_bounds => last_split_ms,
            _ => now_ms,
        };
        let expected = parts.first().and_then(|part| part.expected);
        self.expected = expected.filter(|expected| same_bounds && now_ms < expected.until_ms);
        // This comes first, because an estimate that is taken over is no second measurement.
        let age_ms = |part: &Self| now_ms.saturating_sub(part.last_heartbeat_ms);
        let same_range = if same_bounds { parts } else { &[] };
        self.work.remember(same_range.iter().map(|part| (&part.work, age_ms(part))));
        match parts {
            [known] if same_bounds && self.work.is_measured => self.work.average_with(&known.work),
            _ if self.work.is_measured => {}
            [known] if same_bounds => self.work.keep_estimate(&known.work),
            _ => self.work.take_over(parts.iter().map(|part| &part.work)),
        }
        if self.size_unknown && same_bounds {
            self.approximate_size = sum_estimates(parts, |part| part.approximate_size);
            self.unmeasured_size = sum_estimates(parts, |part| part.unmeasured_size);
            self.approximate_keys = sum_estimates(parts, |part| part.approximate_keys);
        }
    }

    /// Sanitizes a heartbeat: limits estimates and drops peers that the region does not have.
    pub(crate) fn trim(&mut self) {
        let peers = &self.meta.peers;
        let known = |id: u64| peers.iter().any(|peer| peer.id == id);
        self.pending_peers.retain(|peer| known(peer.id));
        self.pending_peers.sort_by_key(|peer| peer.id);
        self.pending_peers.dedup_by_key(|peer| peer.id);
        self.down_peers.retain(|down| down.peer.as_ref().is_some_and(|peer| known(peer.id)));
        // The store of a peer is taken from the region's peer list.
        self.leader =
            self.leader.and_then(|leader| peers.iter().find(|peer| peer.id == leader.id)).copied();
        for place in self.pending_peers.iter_mut() {
            if let Some(peer) = peers.iter().find(|peer| peer.id == place.id) {
                *place = *peer;
            }
        }
        let Flow { write_bytes, read_bytes, write_keys, read_keys } = &mut self.flow;
        let sizes =
            [&mut self.approximate_size, &mut self.unmeasured_size, &mut self.approximate_keys];
        for estimate in sizes.into_iter().chain([write_bytes, read_bytes, write_keys, read_keys]) {
            *estimate = (*estimate).min(ESTIMATE_MAX);
        }
    }

    fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        before_end(start, &self.meta.end_key) && before_end(&self.meta.start_key, end)
    }

    /// Returns a copy that is cropped to `[start, end)`.
    pub(crate) fn cut(&self, start: Bytes, end: Bytes) -> Self {
        let meta = metapb::Region { start_key: start, end_key: end, ..self.meta.clone() };
        Self { meta, ..self.clone() }
    }

    /// A cropped copy for each part of this region outside of `[start, end)`.
    pub(crate) fn outside(&self, start: &Bytes, end: &Bytes) -> impl Iterator<Item = Self> {
        let starts_below = self.meta.start_key < start;
        let ends_above = !end.is_empty() && before_end(end, &self.meta.end_key);
        let below = starts_below.then(|| self.cut(self.meta.start_key.clone(), start.clone()));
        let above = ends_above.then(|| self.cut(end.clone(), self.meta.end_key.clone()));
        below.into_iter().chain(above)
    }

    /// What is left of this region once `[start, end)` belongs to another: all of it if they do not
    /// overlap.
    pub(super) fn remains(&self, start: &Bytes, end: &Bytes) -> Vec<Self> {
        if self.overlaps(start, end) {
            self.outside(start, end).collect()
        } else {
            vec![self.clone()]
        }
    }
}

/// Adds up one estimate of several regions, to at most [`ESTIMATE_MAX`].
fn sum_estimates(parts: &[&RegionInfo], estimate: fn(&RegionInfo) -> u64) -> u64 {
    parts.iter().fold(0, |sum, part| (sum + estimate(part)).min(ESTIMATE_MAX))
}

/// Whether `key` is below `end`; an empty `end` is unbounded.
pub(crate) fn before_end(key: &[u8], end: &[u8]) -> bool {
    end.is_empty() || key < end
}

/// Whether the leader has no contact with a peer.
pub(crate) fn is_down(info: &RegionInfo, peer: u64) -> bool {
    info.down_peers.iter().any(|down| down.peer.as_ref().is_some_and(|known| known.id == peer))
}

/// Whether a peer does not have the region's data yet.
pub(crate) fn is_pending(info: &RegionInfo, peer: u64) -> bool {
    info.pending_peers.iter().any(|known| known.id == peer)
}

/// Whether a peer is eligible as leader.
pub(crate) fn can_lead(info: &RegionInfo, peer: &metapb::Peer) -> bool {
    let votes = matches!(peer.role(), PeerRole::Voter | PeerRole::IncomingVoter);
    votes && !is_down(info, peer.id) && !is_pending(info, peer.id)
}

/// Whether the region has a joint membership.
pub(crate) fn is_joint(info: &RegionInfo) -> bool {
    let joint = |peer: &metapb::Peer| {
        matches!(peer.role(), PeerRole::IncomingVoter | PeerRole::DemotingVoter)
    };
    info.meta.peers.iter().any(joint)
}

/// The stores that hold a peer of a region.
pub(crate) fn region_stores(meta: &metapb::Region) -> BTreeSet<StoreId> {
    meta.peers.iter().map(|peer| peer.store_id.into()).collect()
}
