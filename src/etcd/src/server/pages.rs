//! The pages of a gateway: probes, the version, and metrics.
//!
//! In a node, `/health` and `/readyz` also wait until the node has its copies and its vote.

use std::sync::Arc;

use admission::{Acceptor, Scrape, SharedPort, metrics_response};
use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use metrics::{Exposition, Metric};
use serde_json::json;
use tokio::time::Instant;
use tonic::body::Body;

use super::service::{PortKind, Service};
use super::startup_probe::StartupProbe;
use crate::api::{ETCD_MINOR_VERSION, ETCD_VERSION};

/// etcd's probes, with the names of their checks.
const PROBES: [(&str, &[&str]); 2] = [
    ("/livez", &["serializable_read"]),
    ("/readyz", &["data_corruption", "serializable_read", "linearizable_read", "non_learner"]),
];
/// A store's histogram of the syncs of its log, which a node also shows under etcd's name.
const LOG_SYNCS: &str = "flotilla_log_sync_duration_seconds";
const LOG_SYNCS_IN_ETCD: &str = "etcd_disk_wal_fsync_duration_seconds";
const HAS_LEADER_HELP: &str = "1 if the gateway can use its cluster.";
pub(super) const STARTING: &str = "the gateway waits for the cluster";

/// What `/metrics` shows on a port.
#[derive(Clone)]
pub(super) enum MetricsSource {
    Gateway(Arc<Acceptor>),
    /// All roles of the node.
    Node(SharedPort),
}

/// What the probes of a port are answered from.
#[derive(Clone)]
pub(super) struct Probes {
    pub(super) service: Service,
    pub(super) startup: Arc<StartupProbe>,
}

impl Probes {
    pub(super) async fn readiness(&self) -> Result<(), String> {
        self.service.readiness()?;
        (self.service.has_replicas)().await
    }

    /// Whether a probe of the readiness succeeds, given that it may be kubeadm's startup probe.
    fn succeeds(&self, headers: &HeaderMap, is_ready: bool) -> bool {
        if self.service.port == PortKind::Metrics && self.service.readiness().is_ok() {
            return self.startup.succeeds(headers, is_ready, Instant::now());
        }
        is_ready
    }
}

pub(super) fn add(mut router: Router, probes: &Probes, source: MetricsSource) -> Router {
    for (path, checks) in PROBES {
        // Each check also has a path of its own.
        for name in checks {
            router =
                add_probe(router, probes, &format!("{path}/{name}"), std::slice::from_ref(name));
        }
        router = add_probe(router, probes, path, checks);
    }
    let for_health = probes.clone();
    let for_metrics = probes.service.clone();
    let version = json!({
        "etcdserver": ETCD_VERSION,
        "etcdcluster": ETCD_MINOR_VERSION,
        "storage": ETCD_MINOR_VERSION,
    });
    let metrics = async move |request: Request| match &source {
        MetricsSource::Gateway(acceptor) => {
            metrics_response(gateway_metrics(&for_metrics, acceptor))
        }
        MetricsSource::Node(node) => node_page(node, request).await,
    };
    router
        .route("/health", get(async move |uri, headers| health(&for_health, uri, headers).await))
        .route("/version", get(async move || as_json(StatusCode::OK, &version)))
        .route("/metrics", get(metrics))
}

fn add_probe(
    router: Router,
    probes: &Probes,
    path: &str,
    checks: &'static [&'static str],
) -> Router {
    let probes = probes.clone();
    router.route(path, get(async move |uri, headers| probe(&probes, checks, uri, headers).await))
}

fn parameters(uri: &Uri) -> impl Iterator<Item = &str> {
    uri.query().unwrap_or_default().split('&')
}

fn as_json(status: StatusCode, value: &serde_json::Value) -> Response {
    (status, [(header::CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}

/// Liveness probes for etcd ask with `serializable=true`, which succeeds without a cluster, and
/// with `exclude=NOSPACE`, which succeeds on a full disk.
async fn health(probes: &Probes, uri: Uri, headers: HeaderMap) -> Response {
    let has = |parameter| parameters(&uri).any(|own| own == parameter);
    let outcome = if probes.service.gateway.has_alarm() && !has("exclude=NOSPACE") {
        Err("ALARM NOSPACE".to_owned())
    } else if has("serializable=true") {
        Ok(())
    } else {
        let readiness = probes.readiness().await;
        if probes.succeeds(&headers, readiness.is_ok()) { Ok(()) } else { readiness }
    };
    health_page(outcome)
}

fn health_page(outcome: Result<(), String>) -> Response {
    let (status, reason) = match outcome {
        Ok(()) => (StatusCode::OK, String::new()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason),
    };
    as_json(status, &json!({ "health": status.is_success().to_string(), "reason": reason }))
}

/// The response has a line for each check if one fails, or with the parameter `verbose`.
async fn probe(probes: &Probes, checks: &[&str], uri: Uri, headers: HeaderMap) -> Response {
    let is_liveness = uri.path().starts_with("/livez");
    let excluded: Vec<&str> =
        parameters(&uri).filter_map(|own| own.strip_prefix("exclude=")).collect();
    let mut lines = String::new();
    let mut has_failed = false;
    for name in checks {
        if excluded.contains(name) {
            continue;
        }
        let outcome = if is_liveness { Ok(()) } else { check(probes, name).await };
        has_failed |= outcome.is_err();
        lines += &match outcome {
            Ok(()) => format!("[+]{name} ok\n"),
            Err(reason) => format!("[-]{name} failed: {reason}\n"),
        };
    }
    if !is_liveness && !probes.succeeds(&headers, !has_failed) {
        return (StatusCode::SERVICE_UNAVAILABLE, lines).into_response();
    }
    let is_verbose = parameters(&uri).any(|own| own.starts_with("verbose"));
    let body = if is_verbose { lines + "ok\n" } else { "ok\n".to_owned() };
    body.into_response()
}

async fn check(probes: &Probes, name: &str) -> Result<(), String> {
    let service = &probes.service;
    match name {
        "linearizable_read" => service.readiness(),
        "non_learner" if service.members.is_learner() => Err("the member is a learner".to_owned()),
        "non_learner" => (probes.service.has_replicas)().await,
        _ => service.gateway.refusal().map_or(Ok(()), |refusal| Err(refusal.to_string())),
    }
}

/// The pages of a node's port for metrics until its gateway has started.
pub(super) fn while_starting(node: SharedPort, startup: Arc<StartupProbe>) -> Router {
    let metrics = async move |request: Request| node_page(&node, request).await;
    probes_while_starting(startup).route("/metrics", get(metrics))
}

/// The kubelet begins to probe the liveness when the startup probe has succeeded.
fn probes_while_starting(startup: Arc<StartupProbe>) -> Router {
    let for_health = startup.clone();
    let health = async move |uri: Uri, headers: HeaderMap| {
        let succeeds = parameters(&uri).any(|own| own == "serializable=true")
            || for_health.succeeds_while_starting(&headers, Instant::now());
        health_page(if succeeds { Ok(()) } else { Err(STARTING.to_owned()) })
    };
    let readiness = async move |headers: HeaderMap| match startup
        .succeeds_while_starting(&headers, Instant::now())
    {
        true => (StatusCode::OK, "ok\n"),
        false => (StatusCode::SERVICE_UNAVAILABLE, STARTING),
    };
    Router::new()
        .route("/livez", get(async || "ok\n"))
        .route("/readyz", get(readiness))
        .route("/health", get(health))
        .fallback(async || (StatusCode::SERVICE_UNAVAILABLE, STARTING))
}

/// Shows the metrics of a node whose gateway waits for the cluster, at a port for clients.
pub(super) async fn answer_while_starting(scrape: Scrape, node: SharedPort) {
    if let Ok(page) = node.metrics(scrape.request()).await {
        scrape.answer(&with_series_of_etcd(page).finish()).await;
    }
}

async fn node_page(node: &SharedPort, request: Request) -> Response<Body> {
    match node.metrics(request.map(Body::new)).await {
        Ok(page) => metrics_response(with_series_of_etcd(page)),
        Err(refusal) => *refusal,
    }
}

fn with_series_of_etcd(of_node: Exposition) -> Exposition {
    // etcd's alerts need this series from the start. A running gateway replaces it.
    let mut page = Exposition::new("etcd_server_");
    page.gauge("has_leader", HAS_LEADER_HELP, 0);
    page.merge(of_node);
    page.copy(LOG_SYNCS, LOG_SYNCS_IN_ETCD);
    page
}

fn gateway_metrics(service: &Service, acceptor: &Acceptor) -> Exposition {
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
        ("index_bytes", "Memory of the index of keys.", service.gateway.index_weight()),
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
    page
}

/// Adds those of etcd's series that have a meaning here.
fn add_series_of_etcd(service: &Service, page: &mut Exposition) {
    let (head, _) = service.gateway.heads();
    let is_leader = service.members.leader(&service.members.known()) == service.members.own_id();
    page.set_prefix("etcd_server_");
    page.gauge("has_leader", HAS_LEADER_HELP, service.readiness().is_ok().into());
    page.gauge("is_leader", "1 if the status names this member as the leader.", is_leader.into());
    let is_learner = service.members.is_learner();
    page.gauge("is_learner", "1 if this member is listed as a learner.", is_learner.into());
    let version = Some(("server_version", ETCD_VERSION));
    page.labelled_gauge("version", "The release of etcd whose API is served.", version, 1);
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tower::ServiceExt;

    use super::*;

    #[tokio::test]
    async fn the_probes_of_kubeadm_do_not_kill_a_member_during_a_long_import() {
        for (startup_path, liveness_path) in [
            ("/readyz", "/livez"),
            ("/health?serializable=false", "/health?exclude=NOSPACE&serializable=true"),
        ] {
            let startup = Arc::new(StartupProbe::from(Instant::now() - Duration::from_secs(150)));
            let pages = probes_while_starting(startup.clone());
            let succeeds = async |path: &str| {
                let request = axum::http::Request::get(path)
                    .header(header::USER_AGENT, "kube-probe/1.34")
                    .header(header::HOST, "127.0.0.1:2381");
                let response = pages.clone().oneshot(request.body(Body::empty()).unwrap()).await;
                response.unwrap().status().is_success()
            };
            assert!(!succeeds(startup_path).await, "the member has no cluster");
            startup.note_import();
            assert!(succeeds(startup_path).await);
            assert!(succeeds(liveness_path).await);
            assert!(!succeeds(startup_path).await, "this is the readiness probe");
        }
    }
}
