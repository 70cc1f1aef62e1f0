//! Collects the facts. Servers are asked at the same time and every request has a time limit, so
//! the duration does not grow with the number of servers that hang.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use admin::{Admin, connect_lazily, describe};
use client::{Client, ClusterStatus, Settings, StoreRow};
use futures::future::join_all;
use proto::flotillapb::locks_client::LocksClient;
use proto::flotillapb::{CountLocksRequest, CountLocksResponse, TransactionLocks};
use proto::metapb::Store;
use scheduler::overview::STORE_ADDRESSES_PATH;
use security::{Security, host_port};

use super::facts::{Cluster, Facts, Interval, Server};
use crate::failure::Failure;
use crate::timestamp_arg::clock_ms;
use crate::verbs::pages;
use crate::verbs::summary::{SchedulerView, Summary};
use crate::{endpoints, playground_registry};

/// Time limit for a fact without which the others are still of use.
const DETAIL_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Collector {
    /// The addresses as the user gave them: see [`endpoints::discover`].
    pub(super) endpoints: Vec<String>,
    pub(super) settings: Settings,
    pub(super) security: Security,
}

/// An item of `/pd/api/v1/health`, which lists the members also without a leader.
#[derive(serde::Deserialize)]
struct MemberHealth {
    name: String,
    client_urls: Vec<String>,
    inactive_seconds: Option<u64>,
}

/// `/pd/api/v1/members`, which is never forwarded. Its items have no `inactive_seconds`.
#[derive(serde::Deserialize)]
struct MemberList {
    members: Vec<MemberHealth>,
}

impl Collector {
    pub(super) async fn collect(&self) -> Facts {
        let schedulers = self.schedulers().await;
        let led = schedulers.iter().filter(|server| server.metric("has_leader") == Some(1));
        let cluster = match led.max_by_key(|server| server.metric("leads")) {
            Some(server) => within(self.settings.budget, Box::pin(self.cluster(server))).await,
            None => Err("the schedulers have no leader".to_owned()),
        };
        let certificate_end = self.security.expires_at().map(|end| end.try_into().unwrap_or(0));
        let recorded = match cluster {
            Ok(_) => Vec::new(),
            Err(_) => Box::pin(self.recorded_stores(&schedulers)).await,
        };
        Facts {
            now_ms: clock_ms(),
            schedulers,
            cluster,
            recorded,
            restarts: restarts(),
            certificate_end,
        }
    }

    /// Asks the stores that the members have in their own records.
    async fn recorded_stores(&self, schedulers: &[Server]) -> Vec<(StoreRow, Server)> {
        let list = async |member: &Server| {
            let page = self.security.get(&member.address, STORE_ADDRESSES_PATH).await.ok()?;
            serde_json::from_str::<BTreeMap<u64, String>>(&page).ok()
        };
        let lists = join_all(schedulers.iter().filter(|one| one.answer.is_ok()).map(list)).await;
        let addresses: BTreeMap<u64, String> = lists.into_iter().flatten().flatten().collect();
        let ask = async |(id, address): (u64, String)| {
            let (answer, asked) = timed(pages::store_status(&address, &self.security)).await;
            let row = StoreRow { store: Store { id, address, ..Store::default() }, answer };
            let server = store_server(&row, asked, None);
            (row, server)
        };
        join_all(addresses.into_iter().map(ask)).await
    }

    /// All members; the given addresses if none of them lists the members.
    async fn schedulers(&self) -> Vec<Server> {
        let given = endpoints::discover(&self.endpoints);
        let health = async |address: &String| {
            // The first request times out if it is forwarded to a leader that hangs.
            let (health, own) = tokio::join!(
                self.security.get(address, "/pd/api/v1/health"),
                self.security.get(address, "/pd/api/v1/members"),
            );
            let members = match health {
                Ok(page) => serde_json::from_str::<Vec<MemberHealth>>(&page).ok()?,
                Err(_) => serde_json::from_str::<MemberList>(&own.ok()?).ok()?.members,
            };
            Some((address.clone(), members))
        };
        let lists = join_all(given.iter().map(health)).await;
        let Some((used, members)) = lists.into_iter().flatten().next() else {
            let unnamed = |address| self.scheduler("a scheduler".to_owned(), address, None);
            return join_all(given.iter().map(String::as_str).map(unnamed)).await;
        };
        let ask = async |member: &MemberHealth| {
            // A single member may listen on all interfaces and know no address of its own.
            let url = member.client_urls.first().filter(|_| members.len() > 1).unwrap_or(&used);
            let silent_ms = member.inactive_seconds.map(|seconds| seconds.saturating_mul(1000));
            self.scheduler(format!("scheduler {}", member.name), url, silent_ms).await
        };
        join_all(members.iter().map(ask)).await
    }

    async fn scheduler(&self, name: String, url: &str, silent_ms: Option<u64>) -> Server {
        let (answer, asked) = timed(pages::metrics(url, &self.security)).await;
        Server { name, address: host_port(url), answer, asked, silent_ms }
    }

    /// Collects the facts that need a leading scheduler. It makes new connections, because those of
    /// a shell may try a member that hangs first.
    async fn cluster(&self, scheduler: &Server) -> Result<Cluster, Failure> {
        let at = std::slice::from_ref(&scheduler.address);
        let client = Client::connect_with(at, self.settings, &self.security).await?;
        let admin = Admin::connect(at, self.settings.budget, &self.security).await?;
        let scheduler = SchedulerView::request(&admin).await?;
        let (summary, asked) = if scheduler.regions.is_empty() {
            (Summary::of_schedulers(&client, scheduler).await?, Interval::default())
        } else {
            let (status, asked) = timed(client.status()).await;
            (Summary { status: status?, scheduler }, asked)
        };
        let mut missing = Vec::new();
        let ((timestamp, taken), gc, overview, locks) = tokio::join!(
            timed(within(DETAIL_TIMEOUT, client.timestamp())),
            within(DETAIL_TIMEOUT, admin.gc(None)),
            within(DETAIL_TIMEOUT, pages::overview(&admin, None)),
            self.locks(&summary.status, &mut missing),
        );
        let store = |row: &StoreRow| store_server(row, asked, Some(summary.view(row).heard_ms_ago));
        Ok(Cluster {
            stores: summary.status.stores.iter().map(store).collect(),
            leaderless: summary.leaderless().into_iter().collect(),
            timestamp: known(timestamp, "timestamps and locks", &mut missing).zip(Some(taken)),
            gc: known(gc, "garbage collection", &mut missing),
            overview: known(overview, "recent events", &mut missing),
            locks,
            missing,
            summary,
        })
    }

    async fn locks(
        &self,
        ClusterStatus { cluster_id, stores, .. }: &ClusterStatus,
        missing: &mut Vec<String>,
    ) -> BTreeMap<u64, TransactionLocks> {
        let ask = async |row: &StoreRow| {
            (row.id(), within(DETAIL_TIMEOUT, self.count_locks(*cluster_id, row)).await)
        };
        let mut all: BTreeMap<u64, TransactionLocks> = BTreeMap::new();
        for (id, answer) in join_all(stores.iter().filter(|row| row.answer.is_ok()).map(ask)).await
        {
            let answer =
                known(answer, &format!("locks on store {id}"), missing).unwrap_or_default();
            if answer.is_partial {
                missing.push(format!("some locks on store {id}: there are too many to count"));
            }
            for part in answer.transactions {
                let sum = all.entry(part.start_ts).or_default();
                sum.start_ts = part.start_ts;
                sum.count = sum.count.saturating_add(part.count);
                sum.ttl_ms = sum.ttl_ms.max(part.ttl_ms);
                let keys = [sum.key.clone(), part.key].into_iter().filter(|key| !key.is_empty());
                sum.key = keys.min().unwrap_or_default();
            }
        }
        all
    }

    async fn count_locks(
        &self,
        cluster_id: u64,
        row: &StoreRow,
    ) -> Result<CountLocksResponse, String> {
        let mut store = LocksClient::new(connect_lazily(&row.store.address, &self.security)?);
        let request = server::addressed(CountLocksRequest {}, cluster_id, row.store.id);
        let answer = store.count_locks(request).await;
        answer.map(tonic::Response::into_inner).map_err(|status| match status.code() {
            tonic::Code::Unimplemented => "it runs an earlier version".to_owned(),
            _ => describe(&status),
        })
    }
}

pub(super) fn store_server(row: &StoreRow, asked: Interval, silent_ms: Option<u64>) -> Server {
    let answer = row.answer.as_ref().map_err(String::clone).map(|status| {
        status.counters.iter().map(|counter| (counter.name.clone(), counter.value)).collect()
    });
    let (name, address) = (format!("store {}", row.id()), row.store.address.clone());
    Server { name, address, answer, asked, silent_ms }
}

fn restarts() -> BTreeMap<String, String> {
    let processes = playground_registry::running().into_iter().flat_map(|found| found.processes);
    let restart = |process: playground_registry::ProcessInfo| {
        let verb = if process.exists() { "resume" } else { "start" };
        (process.address, format!("playground {verb} {}", process.name))
    };
    processes.map(restart).collect()
}

fn known<T>(answer: Result<T, String>, what: &str, missing: &mut Vec<String>) -> Option<T> {
    answer.map_err(|reason| missing.push(format!("{what}: {reason}"))).ok()
}

async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, impl Display>>,
) -> Result<T, String> {
    match tokio::time::timeout(limit, Box::pin(request)).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no answer within {limit:?}")),
    }
}

async fn timed<T>(request: impl Future<Output = T>) -> (T, Interval) {
    let from_ms = clock_ms();
    (Box::pin(request).await, Interval { from_ms, to_ms: clock_ms() })
}
