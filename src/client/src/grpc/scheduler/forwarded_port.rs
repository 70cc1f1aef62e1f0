//! Finds out whether a client reaches the cluster only through one forwarded port.
//!
//! The scheduler guesses that from the address that the client has used. The client then tries the
//! true addresses of the members. If none answers, all its connections pass through tunnels of the
//! server behind that port.

use std::time::Duration;

use futures::future::{BoxFuture, ready};
use futures::stream::{FuturesUnordered, StreamExt};
use proto::pdpb::GetMembersResponse;
use security::{Security, host_port};
use tonic::transport::Endpoint;

use super::{Connection, Scheduler, SchedulerError, get_members};

/// A wrong guess means that the client runs on a member's machine, so the answer is quick.
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);

impl Scheduler {
    /// Like [`Scheduler::new`] and then [`Scheduler::members`], but it has `patience` with slow
    /// members. It also works behind a forwarded port. Connections to stores must then use
    /// [`Scheduler::security`].
    pub fn reach<'a>(
        addresses: &'a [String],
        security: &'a Security,
        configure: fn(Endpoint) -> Endpoint,
        patience: Duration,
    ) -> BoxFuture<'a, Result<(Scheduler, GetMembersResponse), SchedulerError>> {
        Box::pin(async move {
            let direct = Scheduler::new(addresses, security, configure)?;
            let members = direct.await_members(patience).await?;
            let entry = direct.endpoints.lock().in_use();
            let may_need_tunnels = members.is_port_forwarded && security.is_direct();
            if !may_need_tunnels || reaches_a_member(&entry, &members).await {
                return Ok((direct, members));
            }
            let security = security.through(&entry.address);
            let tunneled =
                Scheduler::new(std::slice::from_ref(&entry.address), &security, configure)?;
            tunneled.endpoints.lock().learn(&members);
            Ok((tunneled, members))
        })
    }

    /// How this client connects to the servers of the cluster.
    pub fn security(&self) -> &Security {
        &self.security
    }
}

/// Whether a member of the same cluster answers at another address than that of `entry`.
async fn reaches_a_member(entry: &Connection, response: &GetMembersResponse) -> bool {
    let cluster_id = response.header.as_ref().map_or(0, |header| header.cluster_id);
    let probes = FuturesUnordered::new();
    for member in &response.members {
        let Some(url) = member.client_urls.first() else { continue };
        let connection = entry.to(&host_port(url));
        if connection.address != entry.address {
            probes.push(async move {
                connection.call(cluster_id, PROBE_TIMEOUT, get_members).await.is_ok()
            });
        }
    }
    // A call has its limit once for its connection, and once for its answer.
    tokio::time::timeout(PROBE_TIMEOUT, probes.any(ready)).await.unwrap_or(false)
}
