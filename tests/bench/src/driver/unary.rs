//! The driver that makes one gRPC call for each request with generated stubs, as for etcd.
//!
//! It calls the leader of each key's region, because the scheduler splits a busy region while the
//! load runs. Its plain form sends all calls to the scheduler, which routes them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use client::Pair;
use parking_lot::Mutex;
use proto::errorpb;
use proto::kvrpcpb::{Context, RawGetRequest, RawPutRequest, RawScanRequest};
use proto::tikvpb::tikv_client::TikvClient;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::{Driver, SCAN_ROWS};
use crate::cluster::{Cluster, Leader};
use crate::error::{Result, failed};

/// A call that regions keep refusing fails after this many attempts.
const ATTEMPTS_MAX: u32 = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Where the calls for a range of keys go.
#[derive(Clone)]
struct Route {
    start: Bytes,
    /// An empty end is unbounded.
    end: Bytes,
    stub: TikvClient<Channel>,
    /// `None` if the server routes the calls.
    context: Option<Context>,
}

impl Route {
    fn ends_after(&self, key: &[u8]) -> bool {
        self.end.is_empty() || key < &self.end[..]
    }
}

pub(crate) struct Unary {
    cluster: Cluster,
    /// The known routes, by their start.
    routes: Mutex<BTreeMap<Bytes, Route>>,
    /// One connection for each store. Only the holder of this lock looks a leader up.
    stubs: tokio::sync::Mutex<BTreeMap<String, TikvClient<Channel>>>,
}

impl Unary {
    /// A driver that knows this leader already.
    pub(crate) fn new(cluster: &Cluster, leader: &Leader) -> Result<Self> {
        let mut driver = Self::without_routes(cluster);
        let route = route_to(leader, cluster, driver.stubs.get_mut())?;
        driver.routes.get_mut().insert(route.start.clone(), route);
        Ok(driver)
    }

    /// Sends calls without a context to the scheduler.
    pub(crate) fn plain(cluster: &Cluster) -> Result<Self> {
        let stub = TikvClient::new(cluster.channel(&cluster.scheduler)?);
        let route = Route { start: Bytes::new(), end: Bytes::new(), stub, context: None };
        let mut driver = Self::without_routes(cluster);
        driver.routes.get_mut().insert(Bytes::new(), route);
        Ok(driver)
    }

    fn without_routes(cluster: &Cluster) -> Self {
        Self { cluster: cluster.clone(), routes: Mutex::default(), stubs: Default::default() }
    }

    fn known_route(&self, key: &[u8]) -> Option<Route> {
        let routes = self.routes.lock();
        let up_to_key = (Bound::Unbounded, Bound::Included(key));
        let (_, route) = routes.range::<[u8], _>(up_to_key).next_back()?;
        route.ends_after(key).then(|| route.clone())
    }

    async fn look_up(&self, key: &[u8]) -> Result<Route> {
        let mut stubs = self.stubs.lock().await;
        if let Some(route) = self.known_route(key) {
            return Ok(route);
        }
        let mut leader = self.cluster.leader(key).await;
        // A new region needs a moment for its first leader.
        for _ in 1..ATTEMPTS_MAX {
            if leader.is_ok() {
                break;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            leader = self.cluster.leader(key).await;
        }
        let route = route_to(&leader?, &self.cluster, &mut stubs)?;
        self.routes.lock().insert(route.start.clone(), route.clone());
        Ok(route)
    }

    /// Forgets a route, unless another client has replaced it already.
    fn forget(&self, start: &Bytes, context: &Option<Context>) {
        let mut routes = self.routes.lock();
        if context.is_some() && routes.get(start).is_some_and(|known| known.context == *context) {
            routes.remove(start);
        }
    }

    /// Makes a call for a key, and again if its region refuses it. Returns the response, and the
    /// end of the region.
    async fn call<R, F>(
        &self,
        key: &[u8],
        send: impl Fn(TikvClient<Channel>, Option<Context>) -> F,
        region_error: fn(&R) -> &Option<errorpb::Error>,
    ) -> Result<(R, Bytes)>
    where
        F: Future<Output = std::result::Result<Response<R>, Status>>,
    {
        let mut attempts = 0;
        loop {
            let Route { start, end, stub, context } = match self.known_route(key) {
                Some(route) => route,
                None => Box::pin(self.look_up(key)).await?,
            };
            let outcome = send(stub, context.clone()).await;
            let response = outcome.inspect_err(|_| self.forget(&start, &context))?.into_inner();
            let Some(error) = region_error(&response) else { return Ok((response, end)) };
            self.forget(&start, &context);
            attempts += 1;
            if attempts == ATTEMPTS_MAX || context.is_none() {
                return Err(failed(format!("region error: {}", error.message)));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

fn route_to(
    leader: &Leader,
    cluster: &Cluster,
    stubs: &mut BTreeMap<String, TikvClient<Channel>>,
) -> Result<Route> {
    if !stubs.contains_key(&leader.address) {
        stubs.insert(leader.address.clone(), TikvClient::new(cluster.channel(&leader.address)?));
    }
    Ok(Route {
        start: leader.start.clone(),
        end: leader.end.clone(),
        stub: stubs[&leader.address].clone(),
        context: Some(leader.context.clone()),
    })
}

#[tonic::async_trait]
impl Driver for Unary {
    async fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
        let send = |mut stub: TikvClient<Channel>, context| {
            let request = RawGetRequest { context, key: key.clone(), ..Default::default() };
            async move { stub.raw_get(request).await }
        };
        let (get, _) = self.call(&key, send, |get| &get.region_error).await?;
        let value = (!get.not_found).then_some(get.value);
        if get.error.is_empty() { Ok(value) } else { Err(failed(get.error)) }
    }

    async fn put(&self, key: Bytes, value: Bytes) -> Result {
        let send = |mut stub: TikvClient<Channel>, context| {
            let request = RawPutRequest {
                context,
                key: key.clone(),
                value: value.clone(),
                ..Default::default()
            };
            async move { stub.raw_put(request).await }
        };
        let (put, _) = self.call(&key, send, |put| &put.region_error).await?;
        if put.error.is_empty() { Ok(()) } else { Err(failed(put.error)) }
    }

    /// A region answers only for its own keys, so the scan goes on in the next one.
    async fn scan(&self, mut start: Bytes, end: Bytes) -> Result<usize> {
        let mut rows = 0;
        loop {
            let limit = (SCAN_ROWS as usize - rows) as u32;
            let send = |mut stub: TikvClient<Channel>, context| {
                let start_key = start.clone();
                let end_key = end.clone();
                let request =
                    RawScanRequest { context, start_key, end_key, limit, ..Default::default() };
                async move { stub.raw_scan(request).await }
            };
            let (scan, region_end) = self.call(&start, send, |scan| &scan.region_error).await?;
            rows += scan.kvs.len();
            if rows >= SCAN_ROWS as usize || region_end.is_empty() || region_end >= end {
                return Ok(rows);
            }
            start = region_end;
        }
    }

    /// Uses the client library: this call only loads the keys, which is not measured.
    async fn write(&self, pairs: Vec<Pair>) -> Result {
        Ok(self.cluster.client.batch_put(pairs).await?)
    }
}
