//! Collects the facts. Servers are asked at the same time and every request has a time limit, so
//! the duration does not grow with the number of servers that hang.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use admin::{Clock, Error, describe};
use client::{ClusterStatus, Settings, StoreRow};
use futures::TryFutureExt;
use futures::future::{Either, LocalBoxFuture, join, join_all, join5, select};
use proto::flotillapb::TransactionLocks;
use proto::metapb::Store;
use scheduler::overview::STORE_ADDRESSES_PATH;
use security::host_port;
use tonic::Code;

use crate::facts::{Cluster, Facts, Interval, LOCKS_RESTRICTED, Metrics, Restarts, Server};
use crate::gateways::separate_addresses;
use crate::servers::{Servers, Session};
use crate::summary::Summary;

/// Time limit for a fact without which the others are still of use.
const DETAIL_TIMEOUT: Duration = Duration::from_secs(2);
/// The most gateways that are asked for their metrics. Each request takes a connection.
const ASKED_GATEWAYS_MAX: usize = 64;

/// Everything through which an examination learns of the cluster and of this machine.
pub struct Collector<'a> {
    /// The servers of the cluster.
    pub servers: &'a dyn Servers,
    /// The source of all times and time limits.
    pub clock: &'a dyn Clock,
    /// The settings of sessions. Their budget also limits all requests of one session together.
    pub settings: Settings,
    /// Returns the addresses of schedulers. Each collection asks again, because a playground may
    /// start meanwhile.
    pub endpoints: &'a dyn Fn() -> Vec<String>,
    /// Returns the commands that findings suggest for silent processes.
    pub restarts: fn() -> Restarts,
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

impl Collector<'_> {
    /// The box keeps the code in this crate. Without it, each caller's crate would compile a copy.
    pub(crate) fn collect(&self) -> LocalBoxFuture<'_, Facts> {
        Box::pin(async { self.facts(self.schedulers().await).await })
    }

    /// Collects the other facts, whose size grows with the number of regions.
    pub(crate) async fn facts(&self, schedulers: Vec<Server>) -> Facts {
        let led = schedulers.iter().filter(|server| server.metric("has_leader") == Some(1));
        let mut cluster = match led.max_by_key(|server| server.metric("leads")) {
            Some(server) => self.within(self.settings.budget, self.cluster(server)).await,
            None => Err("the schedulers have no leader".to_owned()),
        };
        let mut recorded = Vec::new();
        match &mut cluster {
            Ok(cluster) => Box::pin(self.ask_gateways(cluster)).await,
            Err(_) => recorded = Box::pin(self.recorded_stores(&schedulers)).await,
        }
        Facts {
            now_ms: self.clock.wall_ms(),
            schedulers,
            cluster,
            recorded,
            restarts: (self.restarts)(),
            certificate_end: self.servers.certificate_end(),
        }
    }

    async fn ask_gateways(&self, cluster: &mut Cluster) {
        let mut addresses = separate_addresses(cluster);
        if addresses.len() > ASKED_GATEWAYS_MAX {
            addresses.truncate(ASKED_GATEWAYS_MAX);
            cluster.missing.push("the security of some gateways: there are too many".to_owned());
        }
        let ask = async |address: String| {
            let (page, asked) = self.timed(self.servers.page(&address, "/metrics")).await;
            let answer = page.map(|page| parse_metrics(&page, "flotilla_etcd_"));
            Server { name: format!("gateway {address}"), address, answer, asked, silent_ms: None }
        };
        cluster.gateways = join_all(addresses.into_iter().map(ask)).await;
    }

    /// Asks the stores that the members have in their own records.
    async fn recorded_stores(&self, schedulers: &[Server]) -> Vec<(StoreRow, Server)> {
        let list = async |member: &Server| {
            let page = self.servers.page(&member.address, STORE_ADDRESSES_PATH).await.ok()?;
            serde_json::from_str::<BTreeMap<u64, String>>(&page).ok()
        };
        let lists = join_all(schedulers.iter().filter(|one| one.answer.is_ok()).map(list)).await;
        let addresses: BTreeMap<u64, String> = lists.into_iter().flatten().flatten().collect();
        let ask = async |(id, address): (u64, String)| {
            let (answer, asked) = self.timed(self.servers.store_status(&address)).await;
            let row = StoreRow { store: Store { id, address, ..Store::default() }, answer };
            let server = store_server(&row, asked, None);
            (row, server)
        };
        join_all(addresses.into_iter().map(ask)).await
    }

    /// All members; the given addresses if none of them lists the members.
    pub(crate) async fn schedulers(&self) -> Vec<Server> {
        let given = (self.endpoints)();
        let health = async |address: &String| {
            // The first request times out if it is forwarded to a leader that hangs.
            let (health, own) = join(
                self.servers.page(address, "/pd/api/v1/health"),
                self.servers.page(address, "/pd/api/v1/members"),
            )
            .await;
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
            let name = format!("scheduler {}", member.name);
            let silent_ms = member.inactive_seconds.map(|seconds| seconds.saturating_mul(1000));
            let url = member.client_urls.first().unwrap_or(&used);
            // A single member may listen on all interfaces and know no address of its own. But
            // `used` may also be a node without a scheduler, which has passed the request on.
            if members.len() == 1 && host_port(url) != host_port(&used) {
                let server = self.scheduler(name.clone(), &used, silent_ms).await;
                if server.answer.is_ok() {
                    return server;
                }
            }
            self.scheduler(name, url, silent_ms).await
        };
        join_all(members.iter().map(ask)).await
    }

    async fn scheduler(&self, name: String, url: &str, silent_ms: Option<u64>) -> Server {
        let (answer, asked) = self.timed(metrics(self.servers, url)).await;
        Server { name, address: host_port(url), answer, asked, silent_ms }
    }

    /// Collects the facts that need a leading scheduler. It makes new connections, because those of
    /// a shell may try a member that hangs first.
    async fn cluster(&self, scheduler: &Server) -> Result<Cluster, Error> {
        let session = self.servers.connect(&scheduler.address, self.settings).await?;
        let scheduler = session.scheduler_view().await?;
        let (status, asked) = match scheduler.regions.is_empty() {
            true => (status_of_schedulers(&*session).await, Interval::default()),
            false => self.timed(session.status(&scheduler)).await,
        };
        let summary = Summary { status: status?, scheduler };
        let mut missing = Vec::new();
        let ((timestamp, taken), gc, history, overview, locks) = join5(
            self.timed(self.within(DETAIL_TIMEOUT, session.timestamp())),
            self.within(DETAIL_TIMEOUT, session.gc()),
            self.within(DETAIL_TIMEOUT, session.history()),
            self.within(DETAIL_TIMEOUT, session.overview()),
            self.locks(&summary.status, &mut missing),
        )
        .await;
        let store = |row: &StoreRow| store_server(row, asked, Some(summary.view(row).heard_ms_ago));
        Ok(Cluster {
            stores: summary.status.stores.iter().map(store).collect(),
            gateways: Vec::new(),
            leaderless: summary.leaderless().into_iter().collect(),
            timestamp: known(timestamp, "timestamps and locks", &mut missing).zip(Some(taken)),
            gc: known(gc, "garbage collection", &mut missing),
            history: known(history, "backups and breaks", &mut missing).unwrap_or_default(),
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
        let is_restricted = Cell::new(false);
        let ask = async |row: &StoreRow| {
            let request = self.servers.count_locks(*cluster_id, &row.store).map_err(|status| {
                is_restricted.update(|known| known || status.code() == Code::PermissionDenied);
                describe(&status)
            });
            (row.id(), self.within(DETAIL_TIMEOUT, request).await)
        };
        let answers = join_all(stores.iter().filter(|row| row.answer.is_ok()).map(ask)).await;
        if is_restricted.get() {
            missing.push(LOCKS_RESTRICTED.to_owned());
            return BTreeMap::new();
        }
        let mut all: BTreeMap<u64, TransactionLocks> = BTreeMap::new();
        for (id, answer) in answers {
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

    async fn within<T>(
        &self,
        limit: Duration,
        request: impl Future<Output = Result<T, impl Display>>,
    ) -> Result<T, String> {
        match select(Box::pin(request), self.clock.sleep(limit)).await {
            Either::Left((answer, _)) => answer.map_err(|error| error.to_string()),
            Either::Right(_) => Err(format!("no answer within {limit:?}")),
        }
    }

    async fn timed<T>(&self, request: impl Future<Output = T>) -> (T, Interval) {
        let from_ms = self.clock.wall_ms();
        let answer = request.await;
        (answer, Interval { from_ms, to_ms: self.clock.wall_ms() })
    }
}

/// Reads the metrics of a scheduler, which it serves also without a leader.
pub(crate) async fn metrics(servers: &dyn Servers, address: &str) -> Result<Metrics, String> {
    let page = servers.page(address, "/metrics").await?;
    let metrics = parse_metrics(&page, "flotilla_scheduler_");
    match metrics.contains_key("has_leader") {
        true => Ok(metrics),
        false => Err("it is not a scheduler".to_owned()),
    }
}

/// The metrics of the role whose names begin with `prefix`. The page of a node has all roles.
fn parse_metrics(page: &str, prefix: &str) -> Metrics {
    let metric = |line: &str| {
        let (name, value) = line.strip_prefix(prefix)?.split_once(' ')?;
        Some((name.to_owned(), value.parse().ok()?))
    };
    page.lines().filter_map(metric).collect()
}

/// The status of only the schedulers, for a cluster whose regions cannot be listed.
pub(crate) async fn status_of_schedulers(session: &dyn Session) -> Result<ClusterStatus, Error> {
    let cluster_id = session.cluster_id();
    let members = session.members().await?;
    Ok(ClusterStatus { cluster_id, members, stores: Vec::new(), regions: Vec::new() })
}

pub(crate) fn store_server(row: &StoreRow, asked: Interval, silent_ms: Option<u64>) -> Server {
    let answer = row.answer.as_ref().map_err(String::clone).map(|status| {
        status.counters.iter().map(|counter| (counter.name.clone(), counter.value)).collect()
    });
    let name = format!("store {}", row.id());
    let address = row.store.address.clone();
    Server { name, address, answer, asked, silent_ms }
}

fn known<T>(answer: Result<T, String>, what: &str, missing: &mut Vec<String>) -> Option<T> {
    answer.map_err(|reason| missing.push(format!("{what}: {reason}"))).ok()
}
