//! Passes a call on to the store that its metadata name.
//!
//! TiKV's clients for Java and Go ask a follower to do so when they cannot reach the leader. The
//! call is not decoded, so streams work as unary calls do. The target must be a store of this
//! cluster. It sees this store as the caller, so calls of restricted clients are not passed on.
//!
//! Tests: `tests/cluster/foreign_clients.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use admission::{Caller, ConnectionKind, FORWARD_KEY};
use futures::future::{Either, poll_fn};
use parking_lot::Mutex;
use security::Role;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::{Channel, Endpoint};

use crate::scheduler_client::SchedulerClient;

/// How long an address counts as that of a store before the scheduler is asked again.
const TARGET_TTL: Duration = Duration::from_secs(60);
/// The timeout for connecting, and for the answer to a ping.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Forwarder {
    scheduler: Arc<SchedulerClient>,
    /// The channels by address, each with the time of its expiry.
    channels: Mutex<BTreeMap<String, (Channel, Instant)>>,
}

impl Forwarder {
    pub(super) fn new(scheduler: Arc<SchedulerClient>) -> Arc<Forwarder> {
        Arc::new(Forwarder { scheduler, channels: Mutex::default() })
    }

    async fn forward(
        &self,
        mut request: Request<Body>,
        target: &HeaderValue,
    ) -> Result<Response<Body>, Status> {
        if let Some(caller) = request.extensions_mut().remove::<Caller>() {
            caller.require(Role::Client, "forwarding")?;
        }
        let target = String::from_utf8_lossy(target.as_bytes());
        let mut channel = self.channel(&target).await?;
        let failed = |error| Status::unavailable(format!("cannot forward to {target}: {error}"));
        poll_fn(|context| channel.poll_ready(context)).await.map_err(failed)?;
        channel.call(request).await.map_err(failed)
    }

    async fn channel(&self, address: &str) -> Result<Channel, Status> {
        let cached = self.channels.lock().get(address).cloned();
        if let Some((channel, expiry)) = cached
            && Instant::now() < expiry
        {
            return Ok(channel);
        }

        let stores = self.scheduler.stores().await;
        let stores = stores.map_err(|error| Status::unavailable(error.to_string()))?;
        let is_store = stores.iter().any(|store| store.address == address);
        let endpoint = match Endpoint::from_shared(format!("http://{address}")) {
            Ok(endpoint) if is_store => endpoint,
            _ => {
                let reason = format!("{FORWARD_KEY}: {address:?} is no store of this cluster");
                return Err(Status::invalid_argument(reason));
            }
        };
        let endpoint = endpoint.connect_timeout(TIMEOUT);
        let endpoint = endpoint.http2_keep_alive_interval(TIMEOUT).keep_alive_timeout(TIMEOUT);
        let endpoint = ConnectionKind::Forwarded.mark(endpoint);
        let channel = self.scheduler.security.connect_lazy(&endpoint);

        let mut channels = self.channels.lock();
        let now = Instant::now();
        channels.retain(|_, (_, expiry)| now < *expiry);
        channels.insert(address.to_owned(), (channel.clone(), now + TARGET_TTL));
        Ok(channel)
    }
}

/// A service in front of the routes of a store.
#[derive(Clone)]
pub(super) struct Forward<S> {
    pub(super) routes: S,
    pub(super) forwarder: Arc<Forwarder>,
}

impl<S> Service<Request<Body>> for Forward<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.routes.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        // Without the key, the target does not forward the call again.
        if let Some(target) = request.headers_mut().remove(FORWARD_KEY)
            && !target.is_empty()
            && request.uri().path().starts_with("/tikvpb.Tikv/")
        {
            let forwarder = self.forwarder.clone();
            return Either::Right(Box::pin(async move {
                Ok(forwarder.forward(request, &target).await.unwrap_or_else(Status::into_http))
            }));
        }
        Either::Left(self.routes.call(request))
    }
}
