//! Which requests are refused when the disk is nearly full: those that add data.
//!
//! Everything else goes on: reads, deletions, and the commands that finish transactions and remove
//! their locks. They need little space, and deletions free some.
//!
//! The disk of the leader counts, and those of its followers if the region has no majority without
//! them. One full disk of three must not stop the writes of a whole cluster.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use proto::ids::StoreId;
use proto::metapb;
use raftstore::command::{Mutation, Request};
use raftstore::membership::is_voter;
use txn::command::{Command, MutationOp};

/// Whether the disk has room for more data. `node::disk_reserve` keeps it up to date.
#[derive(Debug, Default)]
pub(crate) struct DiskSpace {
    is_low: AtomicBool,
    /// Other stores whose last message said that their disk is nearly full.
    others_low: RwLock<BTreeSet<u64>>,
}

impl DiskSpace {
    /// Returns whether this is a change.
    pub(crate) fn set_low(&self, is_low: bool) -> bool {
        self.is_low.swap(is_low, Ordering::Relaxed) != is_low
    }

    pub(crate) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    pub(crate) fn set_other_low(&self, store: u64, is_low: bool) {
        if self.others_low.read().contains(&store) != is_low {
            let mut others = self.others_low.write();
            if is_low {
                others.insert(store)
            } else {
                others.remove(&store)
            };
        }
    }

    pub(crate) fn is_any_other_low(&self) -> bool {
        !self.others_low.read().is_empty()
    }

    /// One of the other stores without space, if `region` has no majority without them.
    pub(crate) fn full_follower(&self, region: &metapb::Region) -> Option<StoreId> {
        let others = self.others_low.read();
        let voters = || region.peers.iter().filter(|peer| is_voter(peer));
        let full = || voters().filter(|peer| others.contains(&peer.store_id));
        let is_needed = 2 * full().count() >= voters().count();
        full().next().filter(|_| is_needed).map(|peer| peer.store_id.into())
    }
}

pub(crate) fn adds_data(request: &Request) -> bool {
    let Request::Mutate { mutations, .. } = request else { return false };
    mutations.iter().any(|mutation| match mutation {
        Mutation::Put { .. }
        | Mutation::PutExpiring { .. }
        | Mutation::Append { .. }
        | Mutation::CompareAndSwap { .. } => true,
        Mutation::Delete { .. }
        | Mutation::DeleteExpired { .. }
        | Mutation::DeleteRange { .. }
        | Mutation::RaiseSafePoint { .. } => false,
    })
}

/// Data enter a transaction with the prewrite.
pub(crate) fn command_adds_data(command: &Command) -> bool {
    let Command::Prewrite(prewrite) = command else { return false };
    let adds = |op: &MutationOp| matches!(op, MutationOp::Put(_) | MutationOp::Insert(_));
    prewrite.mutations.iter().any(|mutation| adds(&mutation.op))
}
