//! A scripted cluster: the schedulers `a` (the leader), `b` and `c`, and the regions 7 and 8 on the
//! stores `s1` to `s3`. The name of a server is also its address.

use std::future::{pending, ready};
use std::time::Duration;

use admin::Clock;
use client::timestamp::LOGICAL_BITS;
use client::{ClusterStatus, MemberStatus, RegionRow, Settings, StoreRow};
use futures::future::join_all;
use proto::flotillapb::{
    CountLocksResponse, Counter, GcResponse, HistoryResponse, RegionView, StoreStatusResponse,
    StoreView,
};
use proto::metapb::{Peer, Region, Store};
use scheduler::overview::{Overview, STORE_ADDRESSES_PATH};
use serde_json::json;

use super::clock::VirtualClock;
use crate::{Answer, SchedulerView, Servers, Session};

pub(super) const SCHEDULERS: [&str; 3] = ["a", "b", "c"];
const STORES: [u64; 3] = [1, 2, 3];
const REGIONS: [u64; 2] = [7, 8];

/// The requests whose time the collector has to limit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    Connect,
    View,
    Status,
    Timestamp,
    Gc,
    History,
    Overview,
    Locks,
}

/// The default is a healthy cluster that answers at once.
#[derive(Clone, Default)]
pub(super) struct ScriptedCluster {
    pub(super) clock: VirtualClock,
    /// The servers that have been frozen since time zero.
    pub(super) frozen: Vec<&'static str>,
    /// The requests that never complete.
    pub(super) hanging: Vec<Request>,
    /// Whether a region is without a leader, given its id and the elapsed milliseconds.
    pub(super) is_leaderless: Option<fn(u64, u64) -> bool>,
    /// The locks on each of the stores.
    pub(super) locks: CountLocksResponse,
    /// The number of regions in the metrics of the leader, if they have one.
    pub(super) counted_regions: Option<u64>,
}

impl ScriptedCluster {
    async fn reach(&self, address: &str) -> Result<(), String> {
        if !self.frozen.contains(&address) {
            return Ok(());
        }
        self.clock.sleep(Duration::from_secs(1)).await;
        Err("timed out".to_owned())
    }

    fn answer<T: 'static, E: 'static>(&self, request: Request, value: T) -> Answer<'_, T, E> {
        match self.hanging.contains(&request) {
            true => Box::pin(pending()),
            false => Box::pin(ready(Ok(value))),
        }
    }

    fn metrics(&self, scheduler: &str) -> String {
        let mut metrics = vec![
            ("has_leader", u64::from(!self.frozen.contains(&"a"))),
            ("leads", u64::from(scheduler == "a")),
            ("clock_seconds", self.clock.wall_ms() / 1000),
        ];
        if scheduler == "a" {
            metrics.extend(self.counted_regions.map(|count| ("regions", count)));
        }
        metrics.iter().map(|(name, value)| format!("flotilla_scheduler_{name} {value}\n")).collect()
    }
}

fn store(id: u64) -> Store {
    Store { id, address: format!("s{id}"), ..Store::default() }
}

fn region(id: u64) -> Region {
    let peers = STORES.map(|id| Peer { id, store_id: id, ..Peer::default() });
    Region { id, peers: peers.into(), ..Region::default() }
}

impl Servers for ScriptedCluster {
    fn page<'a>(&'a self, address: &'a str, path: &'a str) -> Answer<'a, String, String> {
        Box::pin(async move {
            self.reach(address).await?;
            let members = SCHEDULERS.map(|name| json!({ "name": name, "client_urls": [name] }));
            match path {
                "/metrics" => Ok(self.metrics(address)),
                // A member forwards this page to the leader.
                "/pd/api/v1/health" => self.reach("a").await.map(|()| json!(members).to_string()),
                "/pd/api/v1/members" => Ok(json!({ "members": members }).to_string()),
                STORE_ADDRESSES_PATH => Ok(json!({ "1": "s1", "2": "s2", "3": "s3" }).to_string()),
                _ => panic!("there is no page {path}"),
            }
        })
    }

    fn store_status<'a>(&'a self, address: &'a str) -> Answer<'a, StoreStatusResponse, String> {
        Box::pin(async move {
            self.reach(address).await?;
            let clock =
                Counter { name: "clock_seconds".to_owned(), value: self.clock.wall_ms() / 1000 };
            Ok(StoreStatusResponse { counters: vec![clock], ..Default::default() })
        })
    }

    fn count_locks(&self, _: u64, store: &Store) -> Answer<'_, CountLocksResponse, tonic::Status> {
        assert!(!self.frozen.contains(&&*store.address), "a silent store is asked again");
        self.answer(Request::Locks, self.locks.clone())
    }

    fn connect(&self, address: &str, _: Settings) -> Answer<'_, Box<dyn Session>> {
        assert_eq!(address, "a", "a session must start at the leader");
        self.answer(Request::Connect, Box::new(self.clone()) as Box<dyn Session>)
    }

    fn certificate_end(&self) -> Option<u64> {
        None
    }
}

impl Session for ScriptedCluster {
    fn cluster_id(&self) -> u64 {
        1
    }

    fn scheduler_view(&self) -> Answer<'_, SchedulerView> {
        let store_view = |id| {
            let is_frozen = self.frozen.contains(&&*store(id).address);
            let heard_ms_ago = if is_frozen { self.clock.elapsed_ms() } else { 0 };
            (id, StoreView { heard_ms_ago, ..StoreView::default() })
        };
        let region_view = |id| RegionView { region: Some(region(id)), ..RegionView::default() };
        let view = SchedulerView {
            stores: STORES.map(store_view).into(),
            regions: REGIONS.map(region_view).into(),
            ..SchedulerView::default()
        };
        self.answer(Request::View, view)
    }

    fn members(&self) -> Answer<'_, Vec<MemberStatus>> {
        panic!("the status of a cluster with regions has its members")
    }

    fn status<'a>(&'a self, _: &'a SchedulerView) -> Answer<'a, ClusterStatus> {
        Box::pin(async {
            let store_row = async |store: Store| StoreRow {
                answer: self.store_status(&store.address).await,
                store,
            };
            let region_row = |id| {
                let is_leaderless =
                    self.is_leaderless.is_some_and(|script| script(id, self.clock.elapsed_ms()));
                RegionRow { region: region(id), leader: None, confirmed: !is_leaderless }
            };
            let status = ClusterStatus {
                cluster_id: self.cluster_id(),
                members: Vec::new(),
                stores: join_all(STORES.map(store).map(store_row)).await,
                regions: REGIONS.map(region_row).into(),
            };
            self.answer(Request::Status, status).await
        })
    }

    fn timestamp(&self) -> Answer<'_, u64> {
        self.answer(Request::Timestamp, self.clock.wall_ms() << LOGICAL_BITS)
    }

    fn history(&self) -> Answer<'_, HistoryResponse> {
        self.answer(Request::History, HistoryResponse::default())
    }

    fn gc(&self) -> Answer<'_, GcResponse> {
        self.answer(Request::Gc, GcResponse { life_ms: 600_000, ..GcResponse::default() })
    }

    fn overview(&self) -> Answer<'_, Overview> {
        self.answer(Request::Overview, Overview::default())
    }
}
