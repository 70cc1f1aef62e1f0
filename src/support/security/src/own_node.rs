//! The node in which a client runs: that of its relay, or that of its gateway.

use std::sync::Arc;

use proto::channel::Channel;
use proto::support_ids::SupportIds;

use crate::preamble::Principal;
use crate::state::{Detour, Security};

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

impl Security {
    /// The same credentials, for the roles of a node.
    #[doc(hidden)]
    pub fn in_node(&self, node: Arc<OwnNode>) -> Security {
        let mut security = self.clone();
        security.own_node = Some(node);
        security
    }

    /// The node whose roles have these credentials, if there is one.
    #[doc(hidden)]
    pub fn own_node(&self) -> Option<&OwnNode> {
        self.own_node.as_deref()
    }

    /// The channel that takes the place of a connection to `host:port`, if a node calls itself on
    /// behalf of somebody.
    #[doc(hidden)]
    pub fn in_process_channel(&self, address: &str) -> Option<Channel> {
        let node = self.own_node().filter(|node| node.address == address)?;
        let Detour::OnBehalfOf(principal) = self.detour.as_deref()? else { return None };
        Some((node.connect)(principal.clone()))
    }
}
