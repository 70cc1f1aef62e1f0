//! The pages of a gateway: probes, the version, and metrics.

use std::sync::Arc;

use admission::{Acceptor, Scrape, SharedPort};
use axum::Router;
use axum::extract::Request;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http_body_util::BodyExt;
use metrics::{Exposition, Metric};
use serde_json::json;
use tonic::body::Body;

use super::service::Service;
use crate::api::ETCD_VERSION;

/// etcd's probes, with the names of their checks.
const PROBES: [(&str, &[&str]); 2] = [
    ("/livez", &["serializable_read"]),
    ("/readyz", &["data_corruption", "serializable_read", "linearizable_read", "non_learner"]),
];
/// A store's histogram of the syncs of its log, which a node also shows under etcd's name.
const LOG_SYNCS: &str = "flotilla_log_sync_duration_seconds";
const LOG_SYNCS_IN_ETCD: &str = "etcd_disk_wal_fsync_duration_seconds";
/// The series by which etcd's alerts notice a member without a majority.
const NO_LEADER: &str = "# TYPE etcd_server_has_leader gauge\netcd_server_has_leader 0\n";

/// What `/metrics` shows on a port.
#[derive(Clone)]
pub(super) enum MetricsSource {
    Gateway(Arc<Acceptor>),
    /// All roles of the node.
    Node(SharedPort),
}

pub(super) fn add(mut router: Router, service: &Service, source: MetricsSource) -> Router {
    for (path, checks) in PROBES {
        // Each check also has a path of its own.
        for name in checks {
            router =
                add_probe(router, service, &format!("{path}/{name}"), std::slice::from_ref(name));
        }
        router = add_probe(router, service, path, checks);
    }
    let for_health = service.clone();
    let for_metrics = service.clone();
    let version =
        json!({ "etcdserver": ETCD_VERSION, "etcdcluster": ETCD_VERSION, "storage": ETCD_VERSION });
    let metrics = async move |request: Request| {
        let page = match &source {
            MetricsSource::Gateway(acceptor) => gateway_metrics(&for_metrics, acceptor),
            MetricsSource::Node(node) => node_metrics(node, request.map(Body::new)).await,
        };
        ([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], page)
    };
    router
        .route("/health", get(async move |uri: Uri| health(&for_health, &uri)))
        .route("/version", get(async move || as_json(StatusCode::OK, &version)))
        .route("/metrics", get(metrics))
}

fn add_probe(
    router: Router,
    service: &Service,
    path: &str,
    checks: &'static [&'static str],
) -> Router {
    let service = service.clone();
    router.route(path, get(async move |uri: Uri| probe(&service, checks, &uri)))
}

fn parameters(uri: &Uri) -> impl Iterator<Item = &str> {
    uri.query().unwrap_or_default().split('&')
}

fn as_json(status: StatusCode, value: &serde_json::Value) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}

/// Liveness probes for etcd ask with `serializable=true`, which succeeds without a cluster, and
/// with `exclude=NOSPACE`, which succeeds on a full disk.
fn health(service: &Service, uri: &Uri) -> Response {
    let has = |parameter| parameters(uri).any(|own| own == parameter);
    let is_local = has("serializable=true");
    let shows_alarm = service.gateway.has_alarm() && !has("exclude=NOSPACE");
    let (status, reason) = match service.readiness() {
        _ if shows_alarm => (StatusCode::SERVICE_UNAVAILABLE, "ALARM NOSPACE".to_owned()),
        Err(reason) if !is_local => (StatusCode::SERVICE_UNAVAILABLE, reason),
        _ => (StatusCode::OK, String::new()),
    };
    as_json(status, &json!({ "health": status.is_success().to_string(), "reason": reason }))
}

/// The response has a line for each check if one fails, or with the parameter `verbose`.
fn probe(service: &Service, checks: &[&str], uri: &Uri) -> Response {
    let excluded: Vec<&str> =
        parameters(uri).filter_map(|own| own.strip_prefix("exclude=")).collect();
    let mut lines = String::new();
    let mut has_failed = false;
    for name in checks.iter().filter(|name| !excluded.contains(name)) {
        let outcome = if uri.path().starts_with("/livez") { Ok(()) } else { check(service, name) };
        has_failed |= outcome.is_err();
        lines += &match outcome {
            Ok(()) => format!("[+]{name} ok\n"),
            Err(reason) => format!("[-]{name} failed: {reason}\n"),
        };
    }
    if has_failed {
        return (StatusCode::SERVICE_UNAVAILABLE, lines).into_response();
    }
    let is_verbose = parameters(uri).any(|own| own.starts_with("verbose"));
    let body = if is_verbose { lines + "ok\n" } else { "ok\n".to_owned() };
    body.into_response()
}

fn check(service: &Service, name: &str) -> Result<(), String> {
    match name {
        "linearizable_read" => service.readiness(),
        "non_learner" => match service.members.known().roster.get(service.members.own_id()) {
            Ok(own) if own.member.is_learner => Err("the member is a learner".to_owned()),
            _ => Ok(()),
        },
        _ => service.gateway.refusal().map_or(Ok(()), |refusal| Err(refusal.to_string())),
    }
}

/// Shows the metrics of a node whose gateway waits for the cluster.
pub(super) async fn answer_while_starting(scrape: Scrape, node: SharedPort) {
    let mut page = node_metrics(&node, scrape.request()).await;
    // The gateway may have started meanwhile, and a series must not appear twice.
    if !page.contains("\netcd_server_has_leader ") {
        page.push_str(NO_LEADER);
    }
    scrape.answer(&page).await;
}

async fn node_metrics(node: &SharedPort, request: Request<Body>) -> String {
    let response = node.metrics_page(request).await;
    let page = response.into_body().collect().await.unwrap_or_default().to_bytes();
    let page = String::from_utf8_lossy(&page);
    let syncs: String =
        page.split_inclusive('\n').filter(|line| line.contains(LOG_SYNCS)).collect();
    syncs.replace(LOG_SYNCS, LOG_SYNCS_IN_ETCD) + &page
}

fn gateway_metrics(service: &Service, acceptor: &Acceptor) -> String {
    let mut page = Exposition::new("flotilla_etcd_");
    let (head, applied) = service.gateway.heads();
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
    add_series_of_etcd(service, &mut page);
    service.calls.write(&mut page);
    page.finish()
}

/// Adds those of etcd's series that have a meaning here.
fn add_series_of_etcd(service: &Service, page: &mut Exposition) {
    let (head, _) = service.gateway.heads();
    let is_leader = service.members.leader(&service.members.known()) == service.members.own_id();
    page.set_prefix("etcd_server_");
    page.gauge(
        "has_leader",
        "1 if the gateway can use its cluster.",
        service.readiness().is_ok().into(),
    );
    page.gauge("is_leader", "1 if the status names this member as the leader.", is_leader.into());
    let changes = service.gateway.writer_changes();
    page.labelled_counter("leader_changes_seen_total", "Changes of the writer.", &[], changes);
    let failed = service.counters.writes_unavailable.get();
    page.labelled_counter(
        "proposals_failed_total",
        "Writes that the cluster has failed.",
        &[],
        failed,
    );
    if service.config.quota_bytes > 0 {
        page.gauge("quota_backend_bytes", "The setting quota_bytes.", service.config.quota_bytes);
    }
    page.set_prefix("etcd_mvcc_db_total_size_");
    for name in ["in_bytes", "in_use_in_bytes"] {
        page.gauge(name, "Size of the newest keys and values.", head.bytes);
    }
}
