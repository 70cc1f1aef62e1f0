//! The service in front of a server's routes, which decides where each call goes.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use admission::{
    Acceptor, Caller, FORWARD_KEY, Forwarding, RELAYED, UnaryCall, declaration, is_etcd_path,
    is_grpc,
};
use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use security::{Role, Security, host_port, is_unspecified};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Extensions, Request, Response, StatusCode, Uri};
use tonic::service::Routes;

use crate::cluster::Cluster;
use crate::envelope::{AnyRequest, unary_response};
use crate::upstream::{Failure, Upstream};
use crate::{batches, gateways, plain, python_scans};

/// The store of the process in which a relay runs.
pub struct LocalStore {
    pub id: u64,
    /// The address that it has registered.
    pub address: String,
    /// Whether it is a part of a node, whose address also stands for the schedulers.
    pub is_in_node: bool,
}

impl LocalStore {
    /// Whether a client has used the address that the scheduler names for this store.
    fn is_called_directly(&self, uri: &Uri) -> bool {
        let used = uri.authority();
        used.is_none_or(|used| *used == self.address) || is_unspecified(&self.address)
    }

    /// Whether the client of a call may use the same connection for other stores.
    fn may_share_connection(&self, request: &Request<Body>) -> bool {
        request.uri().authority().is_some_and(|used| *used != self.address)
            || request.headers().contains_key(RELAYED)
    }
}

/// This extension marks a call that has come through a forwarded port or another server. The store
/// must not answer it with `StoreNotMatch`: TiKV's client for Go would close its connection, and
/// so fail its calls to all other stores.
#[derive(Clone, Copy)]
pub struct SharedConnection;

/// Serves a call of the API for programs.
pub type Api =
    Arc<dyn Fn(Caller, Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// Creates the API of one server. Servers get this from their caller, so that they do not depend
/// on the API's crate.
pub type MountApi = fn(Arc<Cluster>) -> Api;

type CallFilter = dyn Fn(&Uri, &Caller) -> bool + Send + Sync;

/// The routes of a server, behind its relay.
#[derive(Clone)]
pub struct Relay {
    routes: Routes,
    cluster: Arc<Cluster>,
    local: Option<Arc<LocalStore>>,
    needs_gateway: Option<Arc<CallFilter>>,
    api: Option<Api>,
}

enum Kind<'a> {
    /// The routes serve the call, whatever its messages are.
    Own,
    /// The request of a unary call for data says where it goes.
    Unary,
    Batches,
    Api(&'a Api),
    /// TiKV's clients for Java and Go name a leader that they cannot reach in [`FORWARD_KEY`].
    ForNamedStore,
    ForScheduler,
    ForGateway,
}

impl Relay {
    /// `schedulers` returns their current addresses. The relay connects only when a call needs it.
    /// Watches end with a status when a future from `stopping` ends.
    pub fn new(
        routes: Routes,
        local: Option<LocalStore>,
        schedulers: impl Fn() -> Vec<String> + Send + Sync + 'static,
        stopping: impl Fn() -> BoxFuture<'static, ()> + Send + Sync + 'static,
        security: &Security,
        acceptor: &Acceptor,
    ) -> Relay {
        let cluster = Cluster::new(security.clone(), Box::new(schedulers), Box::new(stopping));
        let cluster = Arc::new(cluster);
        acceptor.open_tunnels_to(Arc::<Cluster>::downgrade(&cluster));
        let local = local.map(Arc::new);
        Relay { routes: routes.prepare(), cluster, local, needs_gateway: None, api: None }
    }

    /// Serves the API for programs too, if there is one.
    pub fn with_api(self, mount: Option<MountApi>) -> Relay {
        Relay { api: mount.map(|mount| mount(Arc::clone(&self.cluster))), ..self }
    }

    /// Passes those calls of etcd's API on to a gateway which `filter` selects.
    pub fn with_gateways_for(
        self,
        filter: impl Fn(&Uri, &Caller) -> bool + Send + Sync + 'static,
    ) -> Relay {
        Relay { needs_gateway: Some(Arc::new(filter)), ..self }
    }

    fn is_for_gateway(&self, request: &Request<Body>) -> bool {
        let Some(needs_gateway) = &self.needs_gateway else { return false };
        is_etcd_path(request.uri().path())
            && !request.headers().contains_key(RELAYED)
            && request.extensions().get().is_some_and(|caller| needs_gateway(request.uri(), caller))
    }

    fn kind(&self, request: &Request<Body>) -> Kind<'_> {
        let Some(declared) = declaration(request.uri().path()) else { return Kind::Own };
        if declared.forwarding == Forwarding::ByLibrary {
            return self.api.as_ref().map_or(Kind::Own, Kind::Api);
        }
        let local = self.local.as_deref();
        if !matches!(declared.forwarding, Forwarding::ByContext | Forwarding::ByCommand) {
            let is_in_node = local.is_some_and(|store| store.is_in_node);
            return if is_in_node && declared.is_for_any_scheduler() {
                Kind::ForScheduler
            } else if self.is_for_gateway(request) {
                Kind::ForGateway
            } else {
                Kind::Own
            };
        }
        if request.headers().get(FORWARD_KEY).is_some_and(|target| !target.is_empty()) {
            return Kind::ForNamedStore;
        }
        if request.extensions().get().and_then(Caller::relayed).is_some() {
            return Kind::Own;
        }
        match declared.forwarding {
            // If a client calls this store directly, a command for another store shows that it has
            // an old address.
            Forwarding::ByCommand
                if local.is_some_and(|own| own.is_called_directly(request.uri())) =>
            {
                Kind::Own
            }
            Forwarding::ByCommand => Kind::Batches,
            _ => Kind::Unary,
        }
    }

    async fn unary(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let call = UnaryCall::read(request).await?;
        // A request without a context is for any store, which also reports a malformed one.
        let named: AnyRequest = call.decode().unwrap_or_default();
        if named.region().is_none()
            && let Some(execute) = plain::method(method_name(&call.parts.uri))
        {
            return execute(&self.cluster, &caller(&call.parts.extensions)?, &call).await;
        }
        if python_scans::is_python_scan(&call.parts) {
            return Box::pin(self.python_scan(call, named)).await;
        }
        self.send_to_region(call, named).await
    }

    async fn python_scan(
        self,
        call: UnaryCall,
        named: AnyRequest,
    ) -> Result<Response<Body>, Status> {
        let cluster = self.cluster.clone();
        let caller = caller(&call.parts.extensions)?;
        let scan = call.decode()?;
        // This client never gives up on an unreachable store, so such a scan is also executed here.
        if let Ok(response) = self.send_to_region(call, named).await
            && let Some(response) = python_scans::unless_region_error(response).await?
        {
            return Ok(response);
        }
        plain::scan_known_region(&cluster, &caller, &scan).await
    }

    async fn send_to_region(
        mut self,
        call: UnaryCall,
        named: AnyRequest,
    ) -> Result<Response<Body>, Status> {
        let is_local = |own: &LocalStore| match named.is_replica_read() {
            true => own.is_called_directly(&call.parts.uri),
            false => named.store().is_none_or(|store| store == own.id),
        };
        if self.local.as_deref().is_some_and(is_local) {
            return Ok(self.serve_here(call).await);
        }
        Box::pin(self.pass_to_store(call, named)).await
    }

    async fn serve_here(&mut self, call: UnaryCall) -> Response<Body> {
        let Ok(response) = self.routes.call(call.into_request()).await;
        response
    }

    async fn pass_to_store(
        mut self,
        call: UnaryCall,
        named: AnyRequest,
    ) -> Result<Response<Body>, Status> {
        let caller = caller(&call.parts.extensions)?;
        let mut store = named.store();
        if named.is_replica_read() {
            store = self.cluster.leader_store(named.region()).await.or(store);
        }
        // The client may belong to another cluster. The answer of this store tells it so, but
        // behind a forwarded port it would also end the connection that all stores share.
        let is_direct =
            self.local.as_ref().is_some_and(|own| own.is_called_directly(&call.parts.uri));
        if is_direct && self.cluster.store_address(store).await == Ok(None) {
            return Ok(self.serve_here(call).await);
        }
        // Older clients for Rust take a region error of a raw scan for an empty range.
        let is_raw_scan = matches!(method_name(&call.parts.uri), "RawScan" | "RawBatchScan");
        let sent = self.cluster.send_to_store(store, &caller, call.into_request()).await;
        if let Err(Failure::NotSent(reason)) = &sent
            && !is_raw_scan
            && let Some(response) = named.not_executed(reason)
        {
            return Ok(unary_response(&response));
        }
        Ok(sent?)
    }

    /// A stream is passed on without being decoded. Neither store counts its commands against a
    /// rate, which is why restricted clients are refused.
    async fn pass_to_named_store(
        self,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let caller = caller(request.extensions())?;
        caller.require(Role::Client, "forwarding")?;
        // Without the key, the target does not pass the call on again.
        let named = request.headers_mut().remove(FORWARD_KEY).expect("the call names a store");
        let target = String::from_utf8_lossy(named.as_bytes());
        let is_store = self.cluster.is_address_of_store(&target).await;
        if !is_store.map_err(|error| Status::unavailable(error.to_string()))? {
            let reason = format!("{FORWARD_KEY}: {target:?} is no store of this cluster");
            return Err(Status::invalid_argument(reason));
        }
        if let Some(execute) = plain::method(method_name(request.uri())) {
            let call = UnaryCall::read(request).await?;
            let named: AnyRequest = call.decode().unwrap_or_default();
            if named.region().is_none() {
                // Any server can execute a plain call, except one to which it was passed on.
                return execute(&self.cluster, &caller, &call).await;
            }
            request = call.into_request();
        }
        let upstream = Upstream::to(&target, &caller, &self.cluster.security).await?;
        Ok(upstream.send(request).await?)
    }

    async fn pass_to_scheduler(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let caller = caller(request.extensions())?;
        let own = self.local.as_deref().expect("only a node passes these calls on");
        let mut failure = Failure::NotSent("this node runs no scheduler".to_owned());
        if request.headers().contains_key(RELAYED) {
            return Err(failure.into());
        }
        let addresses = (self.cluster.schedulers)().into_iter().map(|url| host_port(&url));
        for address in addresses.filter(|address| *address != own.address) {
            match Upstream::to(&address, &caller, &self.cluster.security).await {
                Ok(mut upstream) => {
                    // The scheduler tells a forwarded port by the address that the client has used.
                    if let Some(used) = request.uri().authority()
                        && !own.is_called_directly(request.uri())
                    {
                        upstream.authority = used.to_string();
                    }
                    return Ok(upstream.send(request).await?);
                }
                Err(unreachable) => failure = unreachable,
            }
        }
        Err(failure.into())
    }

    async fn pass_to_gateway(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let caller = caller(request.extensions())?;
        gateways::relay(&self.cluster, &caller, request, self.routes).await
    }

    async fn batches(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        batches::relay(self.cluster, caller(request.extensions())?, request.into_parts().0)
    }
}

fn method_name(uri: &Uri) -> &str {
    uri.path().rsplit('/').next().unwrap_or_default()
}

fn caller(extensions: &Extensions) -> Result<Caller, Status> {
    extensions.get().cloned().ok_or_else(|| Status::unauthenticated("the caller is unknown"))
}

fn refusal(status: Status, is_grpc: bool) -> Response<Body> {
    if is_grpc {
        return status.into_http();
    }
    let mut response = Response::new(Body::new(format!("{}\n", status.message())));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response
}

impl Service<Request<Body>> for Relay {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<
        <Routes as Service<Request<Body>>>::Future,
        BoxFuture<'static, Result<Response<Body>, Infallible>>,
    >;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if self.local.as_ref().is_some_and(|own| own.may_share_connection(&request)) {
            request.extensions_mut().insert(SharedConnection);
        }
        let is_grpc = is_grpc(request.headers());
        let finish = move |outcome: Result<Response<Body>, Status>| {
            Ok(outcome.unwrap_or_else(|status| refusal(status, is_grpc)))
        };
        Either::Right(match self.kind(&request) {
            Kind::Own => return Either::Left(self.routes.call(request)),
            Kind::Unary => self.clone().unary(request).map(finish).boxed(),
            Kind::Api(api) => match caller(request.extensions()) {
                Ok(caller) => api(caller, request).map(Ok).boxed(),
                Err(status) => std::future::ready(finish(Err(status))).boxed(),
            },
            Kind::Batches => self.clone().batches(request).map(finish).boxed(),
            Kind::ForNamedStore => self.clone().pass_to_named_store(request).map(finish).boxed(),
            Kind::ForGateway => self.clone().pass_to_gateway(request).map(finish).boxed(),
            Kind::ForScheduler => self.clone().pass_to_scheduler(request).map(finish).boxed(),
        })
    }
}
