//! The one port of a node, on which its scheduler, store and gateway serve.
//!
//! The port outlives the roles. Each role *mounts* its routes when it has started, and the
//! [table of calls](crate::call_table) says which calls are its own. The roles call each other
//! through this port too, so a call for a role that is starting waits briefly, and then fails with
//! `UNAVAILABLE`, while the others serve. Before that, a call must pass the [`gate`].
//!
//! Tests: `tests/processes/nodes.rs`.

mod foreign_calls;
mod gate;
mod pages;
mod paths;

use std::convert::Infallible;
use std::fmt::{self, Display};
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use proto::SAFE_POINT_KEY;
use proto::etcdserverpb::RangeRequest;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response, StatusCode};
use tonic::service::Routes;

pub use self::foreign_calls::{Callers, ForeignCalls, claim_for_cluster};
pub use self::gate::Gate;
use self::paths::target;
use crate::call::authorize::Authorize;
use crate::call::limit::Limit;
use crate::call::schema::Schema;
use crate::call::unary::UnaryCall;
use crate::call_table::declaration;
use crate::connection::accept::Acceptor;
use crate::connection::caller::Caller;
use crate::connection::in_process::{Handler, InProcessPort};
use crate::connection::probes::Readiness;
use crate::declaration::{Declaration, Mark, NodeRole, Target};
use crate::refusals::{is_grpc, plain_response};

/// How long a call waits for a scheduler or store that starts. Its caller can ask another node.
const START_TIMEOUT: Duration = Duration::from_millis(500);
/// The same for the gateway, which may start only because of the call.
const GATEWAY_START_TIMEOUT: Duration = Duration::from_secs(7);

const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone)]
enum Slot {
    /// The node does not have this role.
    Absent,
    /// The role starts at its first call.
    OnDemand,
    Starting,
    Serving(Arc<Handler>, Readiness),
}

impl Slot {
    fn handler(&self) -> Option<Arc<Handler>> {
        match self {
            Slot::Serving(handler, _) => Some(handler.clone()),
            Slot::Absent | Slot::OnDemand | Slot::Starting => None,
        }
    }
}

/// The service that passes each call to its role. Clones share their state.
#[derive(Clone)]
pub struct SharedPort {
    pub address: SocketAddr,
    pub acceptor: Arc<Acceptor>,
    slots: Arc<[watch::Sender<Slot>; 3]>,
    /// The part of the readiness that belongs to no role.
    membership: Arc<OnceLock<Readiness>>,
    /// Serves the calls that belong to no role.
    control: Arc<OnceLock<Arc<Handler>>>,
    gate: Arc<watch::Sender<Gate>>,
    pub foreign_calls: ForeignCalls,
}

/// A role serves until this is dropped. Calls that have begun go on.
pub struct Mount(watch::Sender<Slot>);

impl Mount {
    /// Takes no more calls, and waits until each open one has begun its response.
    pub async fn close(self) {
        // Each open call holds a clone of the handler.
        let Some(handler) = self.0.borrow().handler() else { return };
        drop(self);
        while Arc::strong_count(&handler) > 1 {
            tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        self.0.send_replace(Slot::Starting);
    }
}

impl SharedPort {
    /// All roles count as starting at first.
    pub fn new(address: SocketAddr, acceptor: Arc<Acceptor>) -> SharedPort {
        let slots = NodeRole::ALL.map(|_| watch::Sender::new(Slot::Starting));
        SharedPort {
            address,
            acceptor,
            slots: Arc::new(slots),
            membership: Arc::default(),
            control: Arc::default(),
            gate: Arc::new(watch::Sender::new(Gate::Open)),
            foreign_calls: ForeignCalls::default(),
        }
    }

    fn slot(&self, role: NodeRole) -> &watch::Sender<Slot> {
        &self.slots[role as usize]
    }

    /// Whether a role is starting or stopping.
    pub fn is_starting(&self, role: NodeRole) -> bool {
        matches!(*self.slot(role).borrow(), Slot::Starting)
    }

    /// Says that the node does not have a role, until that is mounted.
    pub fn go_without(&self, role: NodeRole) {
        self.slot(role).send_replace(Slot::Absent);
    }

    /// Waits for the next call for a role that has not started. The node is ready without it.
    pub async fn await_first_call(&self, role: NodeRole) {
        let slot = self.slot(role);
        slot.send_replace(Slot::OnDemand);
        let mut changes = slot.subscribe();
        // The sender is a part of `self`, so this does not fail.
        let _ = changes.wait_for(|slot| !matches!(slot, Slot::OnDemand)).await;
    }

    /// `routes` must always be ready for a call, as those of tonic are.
    pub fn mount<S>(&self, role: NodeRole, routes: S, readiness: Readiness) -> Mount
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
        S: Clone + Send + Sync + 'static,
        S::Future: Send,
    {
        self.slot(role).send_replace(Slot::Serving(handler_of(routes), readiness));
        Mount(self.slot(role).clone())
    }

    /// Serves the control of the node from now on. Call it once.
    pub fn mount_control(&self, routes: Routes) {
        self.control.get_or_init(|| handler_of(routes.prepare()));
    }

    /// The port for the callers in the node's own process. `runtimes` are those of its threads.
    pub fn in_process(
        &self,
        advertised: &str,
        schema: &'static Schema,
        runtimes: Vec<Handle>,
    ) -> Arc<InProcessPort> {
        Arc::new(InProcessPort {
            advertised: advertised.to_owned(),
            listening: self.address,
            acceptor: self.acceptor.clone(),
            handler: handler_of(Limit(Authorize(self.clone()), schema)),
            runtimes,
        })
    }

    async fn dispatch(&self, request: Request<Body>) -> Response<Body> {
        self.foreign_calls.note_claim(&request);
        let Some(declared) = declaration(request.uri().path()) else {
            return Status::unimplemented("").into_http();
        };
        let target = target(&request, declared);
        if let Err(reason) = self.admit(target, declared, &request) {
            return unavailable(&request, &reason);
        }
        let (role, request) = match target {
            Target::Role(role) if declared.has(Mark::Link) => {
                return Box::pin(self.dispatch_link(role, request)).await;
            }
            Target::Role(role) => (role, request),
            Target::Control => match self.control.get() {
                Some(handler) => return handler(request).await,
                None => return unavailable(&request, "the node is starting"),
            },
            Target::Liveness => return plain_response(StatusCode::OK, "ok"),
            Target::Readiness => return Box::pin(self.readiness_page()).await,
            Target::Metrics => return Box::pin(self.metrics_page(request)).await,
            Target::EtcdHealth
                if matches!(*self.slot(NodeRole::Gateway).borrow(), Slot::OnDemand)
                    || self.check_gate().is_err() =>
            {
                return Box::pin(self.health_page(request.uri())).await;
            }
            Target::EtcdHealth => (NodeRole::Gateway, request),
            Target::EtcdMembers if is_from_tikv_client(&request) => (NodeRole::Scheduler, request),
            Target::EtcdMembers => match *self.slot(NodeRole::Gateway).borrow() {
                Slot::Absent | Slot::OnDemand => (NodeRole::Scheduler, request),
                Slot::Starting | Slot::Serving(..) => (NodeRole::Gateway, request),
            },
            Target::EtcdRange => match UnaryCall::read(request).await {
                Ok(call) if reads_safe_point(&call) => {
                    if let Some(Caller(caller)) = call.parts.extensions.get() {
                        caller.reads_safe_point.store(true, Relaxed);
                    }
                    (NodeRole::Scheduler, call.into_request())
                }
                Ok(call) => (NodeRole::Gateway, call.into_request()),
                Err(status) => return status.into_http(),
            },
        };
        let mounted = self.slot(role).borrow().handler();
        match mounted {
            Some(handler) => handler(request).await,
            None => Box::pin(self.dispatch_unmounted(role, request)).await,
        }
    }

    /// A stream of Raft messages may stay idle for ever. It ends with its role, which it would
    /// otherwise keep in memory, together with its database.
    async fn dispatch_link(&self, role: NodeRole, mut request: Request<Body>) -> Response<Body> {
        let handler = match self.await_start(role).await {
            Ok(handler) => handler,
            Err(why) => return unavailable(&request, &why.to_string()),
        };
        // The streams of schedulers name their group, whose id does not tell its age.
        if role == NodeRole::Store {
            request.extensions_mut().insert(self.foreign_calls.clone());
        }
        let is_mounted =
            |slot: &Slot| slot.handler().is_some_and(|now| Arc::ptr_eq(&now, &handler));
        let mut changes = self.slot(role).subscribe();
        tokio::select! {
            response = handler(request) => response,
            () = changes.wait_for(|slot| !is_mounted(slot)).map(drop) => {
                Status::unavailable(Unserved::Starting(role).to_string()).into_http()
            }
        }
    }

    async fn dispatch_unmounted(&self, role: NodeRole, request: Request<Body>) -> Response<Body> {
        let mut handler = self.await_start(role).await;
        if matches!(handler, Err(Unserved::Absent(NodeRole::Scheduler)))
            && declaration(request.uri().path()).is_some_and(Declaration::is_for_any_scheduler)
        {
            // The store's relay passes the call on to another node.
            handler = self.await_start(NodeRole::Store).await;
        }
        match handler {
            Ok(handler) => handler(request).await,
            Err(why) => unavailable(&request, &why.to_string()),
        }
    }

    async fn await_start(&self, role: NodeRole) -> Result<Arc<Handler>, Unserved> {
        let mut changes = self.slot(role).subscribe();
        let started = async {
            loop {
                let slot = changes.borrow_and_update().clone();
                match slot {
                    Slot::Serving(handler, _) => return Ok(handler),
                    Slot::Absent => return Err(Unserved::Absent(role)),
                    Slot::OnDemand => self.demand(role),
                    Slot::Starting => {}
                }
                // The sender is a part of `self`, so this does not fail.
                let _ = changes.changed().await;
            }
        };
        let limit = if role == NodeRole::Gateway { GATEWAY_START_TIMEOUT } else { START_TIMEOUT };
        tokio::time::timeout(limit, started).await.unwrap_or(Err(Unserved::Starting(role)))
    }

    fn demand(&self, role: NodeRole) {
        self.slot(role).send_modify(|slot| {
            if matches!(slot, Slot::OnDemand) {
                *slot = Slot::Starting;
            }
        });
    }
}

fn handler_of<S>(routes: S) -> Arc<Handler>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S: Clone + Send + Sync + 'static,
    S::Future: Send,
{
    Arc::new(move |request| routes.clone().call(request).map(|Ok(done)| done).boxed())
}

fn unavailable(request: &Request<Body>, reason: &str) -> Response<Body> {
    match is_grpc(request.headers()) {
        true => Status::unavailable(reason).into_http(),
        false => plain_response(StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

fn is_from_tikv_client(request: &Request<Body>) -> bool {
    request.extensions().get().is_some_and(|Caller(caller)| caller.reads_safe_point.load(Relaxed))
}

/// Whether a call of etcd's `KV/Range` is that by which TiKV's clients read the safe point.
pub fn reads_safe_point(call: &UnaryCall) -> bool {
    call.decode().is_ok_and(|RangeRequest { key, range_end, .. }| {
        key == SAFE_POINT_KEY && range_end.is_empty()
    })
}

enum Unserved {
    Absent(NodeRole),
    Starting(NodeRole),
}

impl Display for Unserved {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unserved::Absent(role) => write!(formatter, "this node runs no {}", role.name()),
            Unserved::Starting(role) => {
                write!(formatter, "the {} of this node is starting or stopping", role.name())
            }
        }
    }
}

impl Service<Request<Body>> for SharedPort {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let port = self.clone();
        Box::pin(async move { Ok(port.dispatch(request).await) })
    }
}
