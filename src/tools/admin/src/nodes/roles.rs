//! The roles at one address, by which etcd's calls for members name a node.

use proto::flotillapb::{StoreLife, StoreView};
use proto::pdpb::Member;
use security::host_port;

use crate::clock::Deadline;
use crate::error::Error;
use crate::schedulers::Admin;

fn is_member_at(member: &Member, address: &str) -> bool {
    member.client_urls.iter().any(|url| host_port(url) == address)
}

fn address_of(view: &StoreView) -> &str {
    view.store.as_ref().map_or("", |store| &store.address)
}

/// The roles that the cluster knows at one address.
#[derive(Clone, Debug)]
pub struct Node {
    /// The ids of its store, and of earlier ones that are not yet removed.
    pub stores: Vec<u64>,
}

impl Node {
    /// Fails with [`Error::NotFound`] if no store or scheduler has the address.
    pub async fn find(admin: &Admin, address: &str) -> Result<Node, Error> {
        let mut stores = admin.stores(0).await?;
        stores.retain(|view| view.life() != StoreLife::Tombstone);
        let (own, others): (Vec<_>, Vec<_>) =
            stores.iter().partition(|view| address_of(view) == address);
        let members = admin.members().await?.members;
        let scheduler = members.iter().rfind(|member| is_member_at(member, address));
        if own.is_empty() && scheduler.is_none() {
            let known: Vec<_> = others.into_iter().map(address_of).collect();
            let known = known.join(", ");
            return Err(Error::NotFound(format!("a node at {address}; there are {known}")));
        }
        Ok(Node { stores: own.iter().flat_map(|view| &view.store).map(|store| store.id).collect() })
    }

    /// Has the node removed, whether it runs or not, and waits for that.
    pub async fn remove(&self, admin: &Admin, deadline: &Deadline<'_>) -> Result<(), Error> {
        for &store in &self.stores {
            admin.remove_node(store, Vec::new()).await?;
        }
        for &store in &self.stores {
            admin.await_node_removal(store, deadline).await?;
        }
        Ok(())
    }
}
