//! Finds the versions of servers by calls that every release has.

use client::scheduler::get_members;
use futures::future::join_all;
use proto::cluster_version::PREVIOUS_RELEASE;
use proto::escape::show;
use proto::flotillapb::diagnostics_client::DiagnosticsClient;
use proto::flotillapb::{HistoryRequest, StoreStatusRequest};
use proto::internalpb::server_version::Role;
use proto::internalpb::{ServerVersion, UpgradeStatus};
use proto::pdpb::{GetAllStoresRequest, Member};
use proto::version::Version;
use security::host_port;
use tokio::time::timeout;

use crate::connection::{CALL_TIMEOUT, RESPONSE_BYTES_MAX, connect_lazily};
use crate::error::Error;
use crate::schedulers::Admin;

/// The running schedulers and stores that are older than the previous release.
pub async fn too_old_servers(admin: &Admin) -> Result<Vec<ServerVersion>, Error> {
    let is_too_old = |server: &ServerVersion| server.is_older_than(PREVIOUS_RELEASE);
    let mut servers = schedulers(admin).await?;
    // After a stop of all servers, the record of a store is old until that store starts again.
    let suspects = recorded_stores(admin).await?.into_iter().filter(is_too_old);
    servers.extend(join_all(suspects.map(|store| ask_store(admin, store))).await);
    servers.retain(|server| !server.is_silent && is_too_old(server));
    Ok(servers)
}

/// The status of a cluster whose leading scheduler keeps none, because it is of an earlier release.
pub(super) async fn status(admin: &Admin) -> Result<UpgradeStatus, Error> {
    let mut servers = schedulers(admin).await?;
    let stores = recorded_stores(admin).await?.into_iter();
    servers.extend(join_all(stores.map(|store| ask_store(admin, store))).await);
    let registrations = admin.history(HistoryRequest::default()).await?.registrations;
    for gateways in registrations.unwrap_or_default().gateways {
        for address in gateways.running {
            // The version of a gateway is known only if it is part of a node.
            let node = servers.iter().find(|server| server.address == address);
            servers.push(ServerVersion {
                role: Role::Gateway.into(),
                name: show(&gateways.prefix),
                version: node.map(|node| node.version.clone()).unwrap_or_default(),
                address,
                ..ServerVersion::default()
            });
        }
    }
    let versions = servers.iter().filter_map(|server| Version::parse(&server.version));
    let oldest = versions.fold(PREVIOUS_RELEASE, Ord::min).to_string();
    Ok(UpgradeStatus {
        cluster_version: oldest.clone(),
        required_version: oldest,
        collector_version: Version::CURRENT.to_string(),
        servers,
        ..UpgradeStatus::default()
    })
}

async fn schedulers(admin: &Admin) -> Result<Vec<ServerVersion>, Error> {
    let members = admin.members().await?.members;
    Ok(join_all(members.into_iter().map(|member| ask_scheduler(admin, member))).await)
}

/// A scheduler lists all members with its own version, so each must be asked.
async fn ask_scheduler(admin: &Admin, member: Member) -> ServerVersion {
    let address = member.client_urls.first().map(|url| host_port(url)).unwrap_or_default();
    let asking = async {
        let channel = connect_lazily(&address, &admin.security).ok()?;
        let answer = timeout(CALL_TIMEOUT, get_members(channel)).await.ok()?.ok()?.into_inner();
        answer.header.filter(|header| header.cluster_id == admin.cluster_id)?;
        Some(answer.members.into_iter().next()?.binary_version)
    };
    let version = asking.await;
    ServerVersion {
        role: Role::Scheduler.into(),
        name: member.name,
        address,
        is_silent: version.is_none(),
        version: version.unwrap_or_default(),
        ..ServerVersion::default()
    }
}

/// The stores, with the versions that they had when they last registered.
async fn recorded_stores(admin: &Admin) -> Result<Vec<ServerVersion>, Error> {
    let request = GetAllStoresRequest { exclude_tombstone_stores: true, ..Default::default() };
    let stores = admin.call(request).await?.stores.into_iter();
    let servers = stores.map(|store| ServerVersion {
        role: Role::Store.into(),
        name: store.id.to_string(),
        // A version of TiKV precedes the true one, for the sake of its clients.
        version: store.version.rsplit("-flotilla-").next().unwrap_or_default().to_owned(),
        address: store.with_known_address().address,
        ..ServerVersion::default()
    });
    Ok(servers.collect())
}

async fn ask_store(admin: &Admin, store: ServerVersion) -> ServerVersion {
    match running_version(admin, &store.address).await {
        Some(version) => ServerVersion { version, ..store },
        None => ServerVersion { is_silent: true, ..store },
    }
}

/// The version of the store at this address, if one of this cluster answers there.
async fn running_version(admin: &Admin, address: &str) -> Option<String> {
    let channel = connect_lazily(address, &admin.security).ok()?;
    let mut client = DiagnosticsClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let answer = timeout(CALL_TIMEOUT, client.store_status(StoreStatusRequest {})).await;
    let status = answer.ok()?.ok()?.into_inner();
    let is_of_cluster = status.cluster_id == admin.cluster_id;
    is_of_cluster.then_some(status.version)
}
