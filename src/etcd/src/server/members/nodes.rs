//! What the gateway of a node does to its cluster, with the rights of that node.

use std::time::Duration;

use admin::nodes::Node;
use admin::{Admin, CALL_TIMEOUT, Deadline, SystemClock};
use proto::flotillapb::ConfigItem;
use proto::flotillapb::add_operator_request::{TransferLeader, Wish};
use security::Security;

use crate::core::{Error, LOG_END, Result};

/// After this time, nobody waits for a removal any more. The scheduler goes on with it.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(3_600);
/// A region has no more peers than this. etcd advises no more members either.
const COPIES_MAX: u64 = 7;

pub(crate) struct Nodes {
    /// The address of this node.
    pub(crate) address: String,
    pub(crate) security: Security,
}

impl From<admin::Error> for Error {
    fn from(error: admin::Error) -> Error {
        Error::Refused(error.to_string())
    }
}

impl Nodes {
    async fn connect(&self) -> Result<Admin> {
        let own = std::slice::from_ref(&self.address);
        Ok(Box::pin(Admin::connect(own, CALL_TIMEOUT, &self.security)).await?)
    }

    /// Returns `None` if no store or scheduler has the address.
    async fn find(&self, address: &str) -> Result<Option<(Admin, Node)>> {
        let admin = self.connect().await?;
        match Box::pin(Node::find(&admin, address)).await {
            Err(admin::Error::NotFound(_)) => Ok(None),
            found => Ok(Some((admin, found?))),
        }
    }

    pub(super) async fn exists(&self, address: &str) -> Result<bool> {
        Ok(self.find(address).await?.is_some())
    }

    /// Whether the node at an address has its copies and its vote.
    pub(super) async fn is_ready(&self, address: &str) -> bool {
        self.security.get(address, "/readyz").await.is_ok()
    }

    /// Makes the cluster give each node a copy and a vote as soon as it joins, as etcd does.
    pub(super) async fn replicate_to_all(&self) -> Result {
        let item = |(name, value): (&str, u64)| ConfigItem {
            name: name.to_owned(),
            value: value.to_string(),
            ..ConfigItem::default()
        };
        let settings = [("auto_replicas_max", COPIES_MAX), ("second_copy_delay_ms", 0)];
        Box::pin(self.connect().await?.config(settings.map(item).to_vec())).await?;
        Ok(())
    }

    /// Ends when the cluster no longer needs the node.
    pub(super) async fn remove(&self, address: &str) -> Result {
        let Some((admin, node)) = self.find(address).await? else { return Ok(()) };
        Ok(Box::pin(node.remove(&admin, &Deadline::after(&SystemClock, REMOVAL_TIMEOUT))).await?)
    }

    /// Asks for this node to lead the end of the log, because the writer follows that leader.
    pub(crate) async fn attract_log(&self, prefix: &str) -> Result {
        let Some((admin, node)) = self.find(&self.address).await? else { return Ok(()) };
        let key = proto::codec::encode(&[prefix.as_bytes(), &LOG_END].concat());
        let region = admin.region_by_key(key).await?.region.unwrap_or_default();
        if let Some(own) = region.peers.iter().find(|peer| node.stores.contains(&peer.store_id)) {
            let transfer = TransferLeader { region_id: region.id, to_store_id: own.store_id };
            admin.add_operator(Wish::TransferLeader(transfer)).await?;
        }
        Ok(())
    }
}
