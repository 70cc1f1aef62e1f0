//! What a leader does about peers whose stores lack disk space.
//!
//! A full follower gets heartbeats but no entries, as long as a majority can take new data without
//! it. It is reported as pending, and catches up when it has space unless the scheduler has moved
//! it by then. If there is no such majority it does get entries, so that deletions are committed
//! and free its disk; the server then refuses new data
//! ([`LocalReader::full_follower`](crate::LocalReader::full_follower)).
//!
//! The leader decides this because entries do not show whether they add data, and a deletion can
//! only be stored after all entries before it.
//!
//! Tests: `tests/store/full_disks.rs`.

use proto::ids::PeerId;
use proto::metapb;
use raft::{NodeId, ProgressState};

use super::{Context, Peer};
use crate::membership::{has_majority, is_voter};
use crate::store_reports::DiskUsage;

impl Peer {
    /// Decides which followers get entries.
    pub(super) fn suspend_full_followers(&mut self, context: &Context<'_>) {
        let mut suspended = Vec::new();
        let mut needed = None;
        if context.reports.is_any_full() {
            let status = self.raft.status();
            let is_in_log = |peer: &metapb::Peer| {
                let progress = status.progress.iter().find(|progress| progress.id.0 == peer.id);
                progress.is_some_and(|p| {
                    p.state != ProgressState::Snapshot && p.next >= status.first_index
                })
            };
            let is_full = |peer: &metapb::Peer| self.disk_of(peer, context) >= DiskUsage::Full;
            let others_suffice = has_majority(self.region(), |peer| {
                let follows = is_in_log(peer) && self.is_live(peer.id.into(), context);
                self.has_space(peer, context) && (peer.id == self.me().id || follows)
            });
            for peer in self.region.others().filter(|peer| is_full(peer)) {
                let is_needed = !others_suffice && is_voter(peer);
                if is_needed {
                    needed = Some(peer.store_id.into());
                }
                if !is_needed || !is_in_log(peer) {
                    suspended.push(NodeId(peer.id));
                }
            }
        }
        self.raft.suspend_replication(&suspended);
        if let Some(delegate) = self.leadership.delegate() {
            delegate.set_full_follower(needed);
        }
    }

    /// A leader without space refuses new data, so it transfers its leadership if another leader
    /// would accept them. Returns whether it should do so, even if no other store can lead at the
    /// moment.
    pub(super) fn leave_low_disk(&mut self, context: &Context<'_>) -> bool {
        let must_leave =
            context.disk != DiskUsage::Normal && self.lacks_space_to_lead(self.peer_id(), context);
        if must_leave {
            let others = self.region.others().filter(|peer| self.has_space(peer, context));
            let others: Vec<PeerId> = others.map(|peer| peer.id.into()).collect();
            self.transfer_to_best(|id| others.contains(&id), context);
        }
        must_leave
    }

    /// Whether a peer lacks space, and in addition either gets no entries or is in a region where a
    /// majority has space.
    pub(super) fn lacks_space_to_lead(&self, id: PeerId, context: &Context<'_>) -> bool {
        let takes_data = |peer: &metapb::Peer| {
            self.has_space(peer, context) && self.is_live_and_replicating(peer.id.into(), context)
        };
        let is_low = self.find_peer(id).is_some_and(|peer| !self.has_space(peer, context));
        is_low
            && (self.raft.is_suspended(NodeId(id.get())) || has_majority(self.region(), takes_data))
    }

    pub(super) fn has_space(&self, peer: &metapb::Peer, context: &Context<'_>) -> bool {
        self.disk_of(peer, context) == DiskUsage::Normal
    }

    fn disk_of(&self, peer: &metapb::Peer, context: &Context<'_>) -> DiskUsage {
        if peer.id == self.me().id { context.disk } else { context.reports.of(peer.store_id).disk }
    }
}
