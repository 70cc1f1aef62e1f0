//! What is known of a cluster at one time.

use std::collections::{BTreeMap, BTreeSet};

use client::StoreRow;
use proto::flotillapb::{GcResponse, HistoryResponse, TransactionLocks};
use proto::limits::LOGICAL_BITS;
use scheduler::overview::Overview;
use security::host_port;

use crate::summary::Summary;

/// The values of a server's metrics by name, without their common prefix.
pub(crate) type Metrics = BTreeMap<String, u64>;

/// The commands that bring back the processes of playgrounds on this machine, by address. The last
/// word of each is the name of the process.
pub type Restarts = BTreeMap<String, String>;

pub(crate) struct Facts {
    /// Unix time by this machine's clock.
    pub(crate) now_ms: u64,
    pub(crate) schedulers: Vec<Server>,
    /// What the leading scheduler and the stores report, or why no scheduler reports it.
    pub(crate) cluster: Result<Cluster, String>,
    /// If `cluster` is missing, the stores in the records of the schedulers that answer.
    pub(crate) recorded: Vec<(StoreRow, Server)>,
    pub(crate) restarts: Restarts,
    /// Unix time in seconds at which this client's certificate expires.
    pub(crate) certificate_end: Option<u64>,
}

/// A store, a scheduler or a gateway.
pub(crate) struct Server {
    /// A name such as `store 1` or `scheduler a`.
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) answer: Result<Metrics, String>,
    pub(crate) asked: Interval,
    /// Time since the leader of the schedulers has heard of it.
    pub(crate) silent_ms: Option<u64>,
}

/// The time from a request to its answer, in Unix time by this machine's clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Interval {
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
}

pub(crate) struct Cluster {
    pub(crate) summary: Summary,
    pub(crate) stores: Vec<Server>,
    /// The gateways that were asked for their metrics. `history` lists all gateways.
    pub(crate) gateways: Vec<Server>,
    /// Regions of which no store claims the leadership; `confirmation.rs` keeps those that last.
    pub(crate) leaderless: BTreeSet<u64>,
    /// A new timestamp, and when it was requested.
    pub(crate) timestamp: Option<(u64, Interval)>,
    pub(crate) gc: Option<GcResponse>,
    /// The breaks in history and the registered backups; empty if they are unknown.
    pub(crate) history: HistoryResponse,
    /// The locks of each transaction, by start timestamp.
    pub(crate) locks: BTreeMap<u64, TransactionLocks>,
    pub(crate) overview: Option<Overview>,
    /// What could not be collected, and why.
    pub(crate) missing: Vec<String>,
}

impl Cluster {
    pub(crate) fn store_at(&self, address: &str) -> Option<&Server> {
        self.stores.iter().rfind(|store| store.address == address)
    }

    /// The timestamp from which the ages of backups and breaks are measured.
    pub(crate) fn present(&self) -> Option<u64> {
        match self.history.timestamp_ms {
            0 => self.timestamp.map(|(now, _)| now),
            now_ms => Some(now_ms << LOGICAL_BITS),
        }
    }
}

impl Server {
    pub(crate) fn metric(&self, name: &str) -> Option<u64> {
        self.answer.as_ref().ok()?.get(name).copied()
    }

    /// Whether other machines get data here with neither a certificate nor a member's secret.
    pub(crate) fn is_exposed(&self) -> bool {
        self.metric("plaintext_exposed") == Some(1) && self.metric("peer_port_closed") != Some(1)
    }

    /// Whether this is an empty node that has no cluster yet.
    pub(crate) fn awaits_cluster(&self) -> bool {
        self.metric("awaits_cluster") == Some(1)
    }

    /// A metric in seconds, as milliseconds.
    pub(crate) fn metric_ms(&self, name: &str) -> Option<u64> {
        Some(self.metric(name)?.saturating_mul(1000))
    }
}

/// What a restricted client is told in place of the locks.
pub(crate) const LOCKS_RESTRICTED: &str = "locks: they need a client without restrictions";

impl Facts {
    pub(crate) fn stores(&self) -> impl Iterator<Item = &Server> {
        let listed = self.cluster.iter().flat_map(|cluster| &cluster.stores);
        listed.chain(self.recorded.iter().map(|(_, store)| store))
    }

    /// The processes of schedulers and stores. A node that answers counts once, as its store.
    pub(crate) fn servers(&self) -> impl Iterator<Item = &Server> {
        let is_separate = |scheduler: &&Server| {
            self.store_beside(scheduler).is_none_or(|store| store.answer.is_err())
        };
        self.schedulers.iter().filter(is_separate).chain(self.stores())
    }

    pub(crate) fn gateways(&self) -> impl Iterator<Item = &Server> {
        self.cluster.iter().flat_map(|cluster| &cluster.gateways)
    }

    /// The store of the node that runs this scheduler.
    pub(crate) fn store_beside(&self, scheduler: &Server) -> Option<&Server> {
        let address = self.advertised_address(scheduler);
        self.stores().find(|store| !address.is_empty() && store.address == address)
    }

    /// The address by which the cluster knows a scheduler. A single one may be asked at another.
    pub(crate) fn advertised_address(&self, scheduler: &Server) -> String {
        let url = match self.cluster.as_ref().map(|all| &all.summary.scheduler.members[..]) {
            Ok([only]) => only.client_urls.first(),
            _ => None,
        };
        url.map_or_else(|| scheduler.address.clone(), |url| host_port(url))
    }

    /// Removes what the stores refuse to tell a restricted client.
    pub(crate) fn restrict(&mut self) {
        if let Ok(cluster) = &mut self.cluster {
            cluster.locks.clear();
            if let Some(overview) = &mut cluster.overview {
                overview.hot_spots.clear();
                overview.problem_requests.clear();
            }
            cluster.missing.push(LOCKS_RESTRICTED.to_owned());
        }
    }

    pub(crate) fn reaches_no_scheduler(&self) -> bool {
        self.schedulers.iter().all(|scheduler| scheduler.answer.is_err())
    }

    /// What the rules cannot judge.
    pub(crate) fn unchecked(&self) -> Vec<String> {
        let missing = match &self.cluster {
            Ok(cluster) => cluster.missing.clone(),
            Err(_) if !self.recorded.is_empty() => {
                vec![
                    "regions, transactions, and disks unless full: no scheduler lists them"
                        .to_owned(),
                ]
            }
            Err(_) => vec!["stores, regions and transactions: no scheduler lists them".to_owned()],
        };
        let unreached = self.gateways().filter_map(|gateway| {
            let reason = gateway.answer.as_ref().err()?;
            Some(format!("the security of {}: {reason}", gateway.name))
        });
        missing.into_iter().chain(unreached).collect()
    }
}

pub(crate) fn longest_uptime_ms<'a>(servers: impl IntoIterator<Item = &'a Server>) -> Option<u64> {
    servers.into_iter().filter_map(|server| server.metric_ms("uptime_seconds")).max()
}
