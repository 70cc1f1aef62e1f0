//! The pages of a gateway, and the refusal of everything that it does not serve.

use std::sync::Arc;

use admission::{Acceptor, Deadline, is_grpc};
use axum::Router;
use axum::extract::Request;
use axum::http::{StatusCode, Uri, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use metrics::{Exposition, Metric};
use serde_json::json;
use tonic::{Code, Status};

use super::service::Service;
use super::status::ETCD_VERSION;

/// Characters of a path that a refusal repeats.
const PATH_CHARS_MAX: usize = 100;

pub(super) fn add(mut grpc: Router, service: &Service, acceptor: Arc<Acceptor>) -> Router {
    let [for_health, for_readiness, for_metrics] = [(); 3].map(|()| service.clone());
    let version =
        json!({ "etcdserver": ETCD_VERSION, "etcdcluster": ETCD_VERSION, "storage": ETCD_VERSION });
    for check in ["", "/serializable_read"] {
        grpc = grpc.route(&format!("/livez{check}"), get(async || "ok\n"));
    }
    let ready = get(async move || readiness(&for_readiness));
    for check in ["", "/serializable_read", "/linearizable_read", "/data_corruption"] {
        grpc = grpc.route(&format!("/readyz{check}"), ready.clone());
    }
    grpc.route("/health", get(async move |uri: Uri| health(&for_health, &uri)))
        .route("/version", get(async move || as_json(StatusCode::OK, &version)))
        .route("/metrics", get(async move || metrics(&for_metrics, &acceptor)))
        .layer(from_fn(answer_as_etcd))
}

fn as_json(status: StatusCode, value: &serde_json::Value) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}

/// Liveness probes for etcd ask with `serializable=true`, which succeeds without a cluster, and
/// with `exclude=NOSPACE`, which succeeds on a full disk.
fn health(service: &Service, uri: &Uri) -> Response {
    let has = |parameter| uri.query().unwrap_or_default().split('&').any(|own| own == parameter);
    let is_local = has("serializable=true");
    let shows_alarm = service.gateway.lacks_space() && !has("exclude=NOSPACE");
    let (status, reason) = match service.readiness() {
        _ if shows_alarm => (StatusCode::SERVICE_UNAVAILABLE, "ALARM NOSPACE".to_owned()),
        Err(reason) if !is_local => (StatusCode::SERVICE_UNAVAILABLE, reason),
        _ => (StatusCode::OK, String::new()),
    };
    as_json(status, &json!({ "health": status.is_success().to_string(), "reason": reason }))
}

fn readiness(service: &Service) -> Response {
    match service.readiness() {
        Ok(()) => "ok\n".into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}

fn metrics(service: &Service, acceptor: &Acceptor) -> Response {
    let (mut page, (head, applied)) = (Exposition::new("flotilla_etcd_"), service.gateway.heads());
    let silence = service.gateway.silence().as_secs();
    let gauges = [
        ("revision", "The newest revision.", head.revision.unsigned_abs()),
        (
            "compacted_revision",
            "The oldest readable revision.",
            head.compacted.max(0).unsigned_abs(),
        ),
        ("keys", "Keys at the newest revision.", head.keys),
        ("data_bytes", "Size of those keys and their values.", head.bytes),
        ("leases", "Leases that exist.", head.leases),
        ("watch_streams", "Open streams of watches.", *service.watch_streams.borrow()),
        (
            "unapplied_records",
            "Records of the log that the rows lack.",
            head.sequence - applied.sequence,
        ),
        ("is_writer", "Whether this gateway writes the log.", service.gateway.is_writer().into()),
        ("silence_seconds", "Time since the cluster has last answered.", silence),
    ];
    page.extend(gauges.map(|(name, help, value)| Metric::gauge(name, help, value)));
    page.extend(service.counters.list());
    page.extend(service.gateway.counters());
    page.extend(acceptor.metrics());
    ([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], page.finish()).into_response()
}

/// Gives etcd's answers where tonic has its own: it refuses an unknown method without a word.
async fn answer_as_etcd(mut request: Request, next: Next) -> Response {
    let (uri, is_grpc) = (request.uri().clone(), is_grpc(request.headers()));
    if !is_grpc && uri.path().starts_with("/v3") {
        let reason = "flotilla etcd does not serve etcd's JSON gateway: use gRPC";
        let code = i32::from(Code::Unimplemented);
        let refusal = json!({ "error": reason, "message": reason, "code": code });
        return as_json(StatusCode::NOT_IMPLEMENTED, &refusal);
    }
    // A client that has a password goes on without it after exactly this answer.
    if is_grpc && uri.path() == "/etcdserverpb.Auth/Authenticate" {
        return Status::failed_precondition("etcdserver: authentication is not enabled")
            .into_http();
    }
    // tonic does not pass the URI to a service.
    if uri.path() == "/etcdserverpb.Cluster/MemberList" {
        request.extensions_mut().insert(uri.clone());
    }
    let response = match request.extensions().get().copied() {
        None => next.run(request).await,
        Some(Deadline(end)) => tokio::time::timeout_at(end, next.run(request))
            .await
            .unwrap_or_else(|_| Status::deadline_exceeded("context deadline exceeded").into_http()),
    };
    let headers = response.headers();
    let code = headers.get("grpc-status").map(|code| Code::from_bytes(code.as_bytes()));
    if code != Some(Code::Unimplemented) || headers.contains_key("grpc-message") {
        return response;
    }
    let path: String = uri.path().chars().skip(1).take(PATH_CHARS_MAX).collect();
    let advice = match path.split_once('/').unwrap_or_default() {
        ("etcdserverpb.Auth", _) => ": rights come from certificates and the access file",
        ("etcdserverpb.Cluster", _) => ": a gateway is a member while it runs",
        (_, "Snapshot") => ": use `flotilla backup`",
        (_, "Defragment") => ": the stores free space by themselves",
        _ => "",
    };
    Status::unimplemented(format!("flotilla etcd does not serve {path}{advice}")).into_http()
}
