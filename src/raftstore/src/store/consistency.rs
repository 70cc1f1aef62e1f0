//! The store's part of a consistency check (`peer/consistency.rs`): it passes requests and hashes
//! to the peer, and damage to the regions that were split off meanwhile.

use proto::ids::RegionId;
use raft::LogIndex;

use super::Store;
use crate::msg::{ConsistencyHash, DataHash, RequestHeader};
use crate::peer::SharedDamage;
use crate::reply::Reply;

impl Store {
    pub(super) fn on_check_consistency(
        &mut self,
        header: &RequestHeader,
        reply: Reply<ConsistencyHash>,
    ) {
        if !self.peers.contains(header.region) {
            return reply.fail(self.no_peer(header));
        }
        let region = header.region;
        self.with_peer(region, |peer, context| peer.check_consistency(header, reply, context));
    }

    pub(super) fn on_hash_computed(&mut self, hash: DataHash) {
        let region = hash.region;
        let found = self.with_peer(region, |peer, context| peer.on_hash_computed(hash, context));
        self.mark_parts(found.flatten());
    }

    pub(super) fn on_verify_hash(
        &mut self,
        region: RegionId,
        index: LogIndex,
        hash: u64,
        by_majority: bool,
    ) {
        let found = self.with_peer(region, |peer, context| {
            peer.on_verify_hash(index, hash, by_majority, context)
        });
        self.mark_parts(found.flatten());
    }

    /// The wrong data may be in a part of the region that was split off meanwhile.
    fn mark_parts(&mut self, found: Option<SharedDamage>) {
        let Some((damage, parts)) = found else { return };
        for part in parts {
            self.with_peer(part, |peer, context| peer.mark_damaged(damage, context));
        }
    }
}
