//! Takes each request of a port to a gRPC service, through JSON to one, or to a page.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use admission::{Deadline, Readiness, etcd_json_route, is_grpc, is_unimplemented};
use axum::http::{Request, Response};
use futures::future::BoxFuture;
use tokio::sync::SetOnce;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::ServiceExt;

use super::credentials::Audience;
use super::json;
use super::pages::{self, MetricsSource, Probes};
use super::service::{PortKind, Service};
use crate::api::auth_server::AuthServer;
use crate::api::cluster_server::ClusterServer;
use crate::api::election::election_server::ElectionServer;
use crate::api::kv_server::KvServer;
use crate::api::lease_server::LeaseServer;
use crate::api::link::writer_server::WriterServer;
use crate::api::lock::lock_server::LockServer;
use crate::api::maintenance_server::MaintenanceServer;
use crate::api::watch_server::WatchServer;

/// Characters of a path that a refusal repeats.
const PATH_CHARS_MAX: usize = 100;

#[derive(Clone)]
pub(super) struct Router(Arc<Stages>);

struct Stages {
    audience: Audience,
    /// They serve a port that takes requests before the gateway has started.
    first_pages: Routes,
    started: SetOnce<Targets>,
}

struct Targets {
    service: Service,
    probes: Probes,
    routes: Routes,
}

impl Router {
    pub(super) fn new(audience: Audience, first_pages: Routes) -> Router {
        Router(Arc::new(Stages { audience, first_pages, started: SetOnce::new() }))
    }

    pub(super) fn audience(&self) -> Audience {
        self.0.audience
    }

    pub(super) fn readiness(&self) -> Readiness {
        let stages = Arc::clone(&self.0);
        Arc::new(move || {
            let stages = Arc::clone(&stages);
            Box::pin(async move {
                stages.started.get().ok_or(pages::STARTING)?.probes.readiness().await
            })
        })
    }

    /// Ends when the gateway has started and stopped.
    pub(super) async fn stopped(self) {
        self.0.started.wait().await.service.stopped().await;
    }

    /// From now on, the requests go to the service of these probes.
    pub(super) fn start(&self, metrics: MetricsSource, probes: Probes) {
        let service = probes.service.clone();
        let bytes_max = service.config.message_bytes_max();
        let mut routes = Routes::new(tonic_health::server::health_reporter().1);
        if matches!(service.port, PortKind::Node | PortKind::Gateway) {
            let writer = WriterServer::new(service.clone()).max_decoding_message_size(bytes_max);
            routes = routes.add_service(writer);
        }
        if service.port != PortKind::Metrics {
            routes = routes
                .add_service(KvServer::new(service.clone()).max_decoding_message_size(bytes_max))
                .add_service(WatchServer::new(service.clone()))
                .add_service(LeaseServer::new(service.clone()))
                .add_service(LockServer::new(service.clone()))
                .add_service(ElectionServer::new(service.clone()))
                .add_service(AuthServer::new(service.clone()))
                .add_service(ClusterServer::new(service.clone()))
                .add_service(MaintenanceServer::new(service.clone()));
        }
        let routes =
            Routes::from(pages::add(routes.into_axum_router(), &probes, metrics)).prepare();
        let is_first = self.0.started.set(Targets { service, probes, routes }).is_ok();
        debug_assert!(is_first, "a gateway starts once");
    }
}

impl Targets {
    async fn answer(&self, request: Request<Body>) -> Response<Body> {
        if is_grpc(request.headers()) {
            return self.call(request).await;
        }
        if etcd_json_route(request.uri().path()).is_none() {
            let Ok(page) = self.routes.clone().oneshot(request).await;
            return page;
        }
        if !self.service.config.serve_json {
            return json::refusal(&Status::not_found("the setting serve_json is false"), false);
        }
        Box::pin(json::serve(request, |request| self.call(request))).await
    }

    async fn call(&self, request: Request<Body>) -> Response<Body> {
        let Some(counted) = self.service.calls.start(request.uri().path()) else {
            return self.call_in_time(request).await;
        };
        let mut response = self.call_in_time(request.map(|body| counted.count_request(body))).await;
        counted.count_response(&mut response);
        response
    }

    /// Gives etcd's answers where tonic has its own: it refuses an unknown method without a word.
    async fn call_in_time(&self, mut request: Request<Body>) -> Response<Body> {
        let uri = request.uri().clone();
        // tonic does not pass the URI to a service.
        if uri.path() == "/etcdserverpb.Cluster/MemberList" {
            request.extensions_mut().insert(uri.clone());
        }
        let deadline = request.extensions().get().copied();
        let answering = self.routes.clone().oneshot(request);
        let Ok(response) = match deadline {
            None => answering.await,
            Some(Deadline(end)) => match tokio::time::timeout_at(end, answering).await {
                Ok(answered) => answered,
                Err(_) => {
                    return Status::deadline_exceeded("context deadline exceeded").into_http();
                }
            },
        };
        if !is_unimplemented(&response) || response.headers().contains_key("grpc-message") {
            return response;
        }
        let path: String = uri.path().chars().skip(1).take(PATH_CHARS_MAX).collect();
        let advice = match self.service.port {
            PortKind::Metrics => " on a port for metrics",
            _ if path.ends_with("/Downgrade") => ": etcd starts from `etcdctl snapshot save`",
            PortKind::Clients => " on a port for etcd's clients: use that of the peer URL",
            PortKind::Node | PortKind::Gateway => "",
        };
        Status::unimplemented(format!("flotilla etcd does not serve {path}{advice}")).into_http()
    }
}

impl tower::Service<Request<Body>> for Router {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let stages = Arc::clone(&self.0);
        Box::pin(async move {
            if let Some(refusal) = stages.audience.refuse_scrape(&request) {
                return Ok(refusal);
            }
            match stages.started.get() {
                Some(targets) => Ok(targets.answer(request).await),
                None => stages.first_pages.clone().oneshot(request).await,
            }
        })
    }
}
