//! Whom a store serves. Another cluster has the same store ids, often the same region ids, and may
//! take over an address: so messages and requests name the cluster that they are meant for.

use proto::ids::StoreId;

/// The identity of a store, sent with its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster_id: u64,
    pub store_id: StoreId,
}

impl Identity {
    /// Why the messages of store `from` in a cluster, which it has sent to store `to`, are refused.
    pub fn refusal_of_messages(self, cluster_id: u64, from: u64, to: u64) -> Option<String> {
        let Identity { cluster_id: ours, store_id } = self;
        if cluster_id != ours {
            Some(format!("wrong cluster_id {cluster_id}, this store is in cluster {ours}"))
        } else if to != store_id.get() {
            Some(format!("wrong to_store_id {to}, this is store {store_id}"))
        } else if from == 0 || from == store_id.get() {
            Some(format!("invalid from_store_id {from}"))
        } else {
            None
        }
    }

    /// Whether a request that names this cluster is served. Some clients name none, with 0.
    pub fn serves(self, cluster_id: u64) -> bool {
        cluster_id == 0 || cluster_id == self.cluster_id
    }
}
