//! The requests of [`Servers`] and [`Session`] over gRPC and HTTP.

use std::time::Duration;

use admin::{Admin, Error, RESPONSE_BYTES_MAX, connect_lazily, describe};
use client::{Client, ClusterStatus, MemberStatus, Settings};
use proto::flotillapb::diagnostics_client::DiagnosticsClient;
use proto::flotillapb::locks_client::LocksClient;
use proto::flotillapb::{
    CountLocksRequest, CountLocksResponse, GcResponse, HistoryResponse, ListStoresRequest,
    StoreStatusRequest, StoreStatusResponse, StoreView,
};
use proto::metapb::Store;
use scheduler::overview::{self, Overview};
use security::Security;
use tonic::Status;

use crate::servers::{Answer, Servers, Session};
use crate::summary::SchedulerView;

/// A store that takes longer is shown as not responding.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The servers that this machine can reach.
pub struct Network {
    /// The certificates for all connections.
    pub security: Security,
}

impl Network {
    /// The network as a client with these endpoints has it, which may be behind a forwarded port.
    pub async fn reaching(endpoints: &[String], security: Security) -> Network {
        let limit = client::scheduler::REQUEST_TIMEOUT;
        match tokio::time::timeout(limit, Admin::connect(endpoints, limit, &security)).await {
            Ok(Ok(admin)) => Network { security: admin.security },
            // The examination reports why no scheduler answers.
            _ => Network { security },
        }
    }
}

impl Servers for Network {
    fn page<'a>(&'a self, address: &'a str, path: &'a str) -> Answer<'a, String, String> {
        Box::pin(async {
            self.security.get(address, path).await.map_err(|error| error.to_string())
        })
    }

    fn store_status<'a>(&'a self, address: &'a str) -> Answer<'a, StoreStatusResponse, String> {
        Box::pin(store_status(address, &self.security))
    }

    fn count_locks<'a>(
        &'a self,
        cluster_id: u64,
        store: &'a Store,
    ) -> Answer<'a, CountLocksResponse, Status> {
        Box::pin(async move {
            let channel = connect_lazily(&store.address, &self.security);
            let mut locks = LocksClient::new(channel.map_err(Status::unavailable)?);
            let request = proto::addressee::addressed(CountLocksRequest {}, cluster_id, store.id);
            locks.count_locks(request).await.map(tonic::Response::into_inner)
        })
    }

    fn connect<'a>(&'a self, address: &'a str, settings: Settings) -> Answer<'a, Box<dyn Session>> {
        Box::pin(async move {
            let endpoints = [address.to_owned()];
            let client = Client::connect_with(&endpoints, settings, &self.security).await?;
            let admin = Admin::connect(&endpoints, settings.budget, &self.security).await?;
            Ok(Box::new(Connections { client, admin }) as Box<dyn Session>)
        })
    }

    fn certificate_end(&self) -> Option<u64> {
        self.security.expires_at().map(|end| end.try_into().unwrap_or(0))
    }
}

/// Open connections to one cluster.
pub struct Connections {
    /// The client that asks for timestamps and for the state of each server.
    pub client: Client,
    /// The client of the leading scheduler.
    pub admin: Admin,
}

impl Session for Connections {
    fn cluster_id(&self) -> u64 {
        self.client.cluster_id()
    }

    fn scheduler_view(&self) -> Answer<'_, SchedulerView> {
        Box::pin(scheduler_view(&self.admin))
    }

    fn members(&self) -> Answer<'_, Vec<MemberStatus>> {
        Box::pin(async { Ok(self.client.members().await?) })
    }

    fn status<'a>(&'a self, view: &'a SchedulerView) -> Answer<'a, ClusterStatus> {
        let regions = view.regions.iter().filter_map(|one| Some((one.region.clone()?, one.leader)));
        Box::pin(async { Ok(self.client.status_with_regions(regions).await?) })
    }

    fn timestamp(&self) -> Answer<'_, u64> {
        Box::pin(async { Ok(self.client.timestamp().await?) })
    }

    fn history(&self) -> Answer<'_, HistoryResponse> {
        Box::pin(self.admin.history(Default::default()))
    }

    fn gc(&self) -> Answer<'_, GcResponse> {
        Box::pin(self.admin.gc(None))
    }

    fn overview(&self) -> Answer<'_, Overview> {
        Box::pin(overview(&self.admin, None))
    }
}

async fn scheduler_view(admin: &Admin) -> Result<SchedulerView, Error> {
    let listed = admin.call(ListStoresRequest::default()).await?;
    let scheduled = admin.operators(false, 0).await?;
    let by_id = |view: StoreView| (view.store.as_ref().map_or(0, |store| store.id), view);
    Ok(SchedulerView {
        stores: listed.stores.into_iter().map(by_id).collect(),
        recovery_advice: listed.recovery_advice,
        awaits_restore: listed.awaits_restore,
        members: admin.members().await?.members,
        regions: admin.regions(Default::default()).await?,
        operators: scheduled.operators,
        stuck_work: scheduled.stuck_work,
    })
}

/// What the status page shows; with `region`, only that one's events.
pub async fn overview(admin: &Admin, region: Option<u64>) -> Result<Overview, Error> {
    let leader = admin.members().await?.leader.unwrap_or_default();
    let url = leader.client_urls.first().map_or("", String::as_str);
    let query = region.map(|id| format!("?region={id}")).unwrap_or_default();
    let page = admin.security.get(url, &format!("{}{query}", overview::PATH)).await;
    let page = page.map_err(|error| client::Error::Unreachable(format!("{url}: {error}")))?;
    let malformed = |error| client::Error::Malformed(format!("the overview of {url}: {error}"));
    Ok(serde_json::from_str(&page).map_err(malformed)?)
}

/// Asks the store at `address` for its status, and waits a second at most.
pub async fn store_status(
    address: &str,
    security: &Security,
) -> Result<StoreStatusResponse, String> {
    let client = DiagnosticsClient::new(connect_lazily(address, security)?);
    let mut client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
    let started = tokio::time::Instant::now();
    match tokio::time::timeout(STATUS_TIMEOUT, client.store_status(StoreStatusRequest {})).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        // The timeout of a TLS handshake expires at the same time.
        Ok(Err(status)) if started.elapsed() < STATUS_TIMEOUT => Err(describe(&status)),
        _ => Err("the store does not respond".to_owned()),
    }
}
