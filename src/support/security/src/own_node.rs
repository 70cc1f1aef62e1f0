//! The node in which a client runs: that of its relay, or that of its gateway.

use proto::channel::Channel;
use proto::support_ids::SupportIds;

use crate::preamble::Principal;

/// What the roles of a node share with the clients in its process.
pub struct OwnNode {
    /// The address by which the cluster knows the node.
    pub address: String,
    /// Opens a channel to the node's roles, whose calls count as those of the principal.
    pub connect: Box<dyn Fn(Principal) -> Channel + Send + Sync>,
    /// The support that the node's store gives, which clients add to their requests for data.
    pub store_support: SupportIds,
    /// The support that its scheduler gives, which clients add to their requests for timestamps.
    pub scheduler_support: SupportIds,
}
