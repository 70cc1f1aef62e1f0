//! HTTP/1.1 API, on the port of the gRPC services: PD's pages for TiKV tools, health and metrics.
//!
//! ```text
//! GET /pd/api/v1/regions   all regions                       answered by the leader
//!     /pd/api/v1/stores    all stores but tombstones         answered by the leader
//!     /pd/api/v1/members   the members and the leader        answered by any member
//!     /pd/api/v1/health    the active members                answered by the leader if known
//!     / /api/v1/status     the status page and its data      see `page`
//!     /api/v1/findings     what `flotilla doctor` finds      answered by any member
//!     /api/v1/store-addresses                                answered by any member
//!     /livez /readyz       whether this member runs; whether it votes and knows a leader
//!     /metrics             counters of this member
//!     /flotilla/roll/{id}  whether a member ever took part   asked by members
//! ```
//! The JSON has PD's field names and nesting, keys in upper-case hexadecimal, sizes in MiB or as
//! text. Fields without a meaning here are omitted. Other paths answer 404, or
//! "unimplemented" to a gRPC call.

use std::convert::Infallible;
use std::iter::once;
use std::sync::Arc;

use admission::{Acceptor, Caller};
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use futures::stream::{self, StreamExt};
use metrics::Exposition;
use proto::metapb::{self, StoreState};
use proto::pdpb;
use proto::pdpb::MemberState;
use serde_json::{Value, json};

use super::regions::all_regions;
use super::{Service, format};
use crate::core::walk::REGIONS_PER_STEP;
use crate::core::{RegionInfo, Scheduler, StoreInfo};
use crate::server::driver::{Driver, Refusal, Role};
use crate::server::environment::Doctor;
use crate::server::error_map::status;
use crate::server::members::registry;
use crate::server::middleware::forward::client_uses_tls;
use crate::server::middleware::used_address::with_scheme;

const JSON: &str = "application/json; charset=utf-8";

/// Adds the HTTP routes to the gRPC services.
pub(crate) fn routes(
    grpc: Router,
    service: Service,
    acceptor: &Arc<Acceptor>,
    doctor: Option<Doctor>,
) -> Router {
    let driver = Arc::clone(&service.driver);
    let own = crate::server::page::routes(doctor)
        .route("/pd/api/v1/regions", get(regions))
        .route("/pd/api/v1/stores", get(stores))
        .route("/pd/api/v1/health", get(health))
        .route(crate::overview::STORE_ADDRESSES_PATH, get(store_addresses))
        .route(registry::PATH, get(is_member_registered))
        .route("/livez", get(async || "ok\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics).layer(Extension(acceptor.clone())))
        .with_state(driver);
    let members = Router::new().route("/pd/api/v1/members", get(members)).with_state(service);
    grpc.merge(own).merge(members)
}

fn page(value: &Value) -> Response {
    ([(CONTENT_TYPE, JSON)], format!("{value:#}\n")).into_response()
}

/// The response to a refused request, with the metadata that marks a member that does not lead.
fn refused(refusal: Refusal) -> Response {
    let status = status(refusal);
    let mut response =
        (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", status.message())).into_response();
    response.headers_mut().extend(status.metadata().clone().into_headers());
    response
}

/// The count comes first, so the regions are copied before any is sent. Their JSON is many times
/// larger than that copy, and is made while it is sent.
async fn regions(State(driver): State<Arc<Driver>>) -> Response {
    let all = match all_regions(&driver).await {
        Ok(all) => all,
        Err(refusal) => return refused(refusal),
    };
    let count = all.len();
    if count <= REGIONS_PER_STEP {
        return page(&json!({ "count": count, "regions": Vec::from_iter(all.iter().map(region)) }));
    }
    let items = all.into_iter().enumerate().map(|(index, info)| {
        let separator = if index == 0 { "" } else { "," };
        format!("{separator}\n{:#}", region(&info)).replace('\n', "\n    ")
    });
    let head = format!("{{\n  \"count\": {count},\n  \"regions\": [");
    let texts = once(head).chain(items).chain(once("\n  ]\n}\n".to_owned()));
    let parts = stream::iter(texts).chunks(REGIONS_PER_STEP).then(|texts| async move {
        tokio::task::yield_now().await;
        Ok::<_, Infallible>(texts.concat())
    });
    ([(CONTENT_TYPE, JSON)], Body::from_stream(parts)).into_response()
}

async fn stores(State(driver): State<Arc<Driver>>) -> Response {
    let read = |core: &mut Scheduler, now_ms| {
        let active = core.stores().filter(|store| store.meta.state() != StoreState::Tombstone);
        active.map(|info| store(core, info, now_ms)).collect::<Vec<_>>()
    };
    match driver.with_core(read).await {
        Ok(stores) => page(&json!({ "count": stores.len(), "stores": stores })),
        Err(refusal) => refused(refusal),
    }
}

async fn store_addresses(State(driver): State<Arc<Driver>>) -> Response {
    match crate::journal::stores(driver.replica.engine()) {
        Ok(mut stores) => {
            stores.retain(|store| {
                store.state() != StoreState::Tombstone && !store.physically_destroyed
            });
            page(&stores.into_iter().map(|store| (store.id.to_string(), store.address)).collect())
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

async fn members(State(service): State<Service>, caller: Extension<Caller>) -> Response {
    let member = |wire: &pdpb::Member| member(&with_scheme(wire.clone(), caller.uses_tls()));
    let (header, leader) = match service.leader().await {
        Ok(known) => known,
        Err(status) => {
            let text = format!("{}\n", status.message());
            return (StatusCode::SERVICE_UNAVAILABLE, text).into_response();
        }
    };
    let all: Vec<_> = service.driver.members.all_to_proto().map(|m| member(&m)).collect();
    page(&json!({
        "header": { "cluster_id": header.cluster_id },
        "members": all,
        "leader": member(&leader),
        "etcd_leader": member(&leader),
    }))
}

async fn health(State(driver): State<Arc<Driver>>, request: Parts) -> Response {
    let uses_tls = client_uses_tls(&request);
    let serves = matches!(&*driver.role().borrow(), Role::Serving(_) | Role::Follower(_));
    let active = driver.active();
    let members = driver.members.all_to_proto().map(|wire| {
        let health = serves && active.contains(&wire.member_id.into());
        let mut item = json!({
            "name": wire.name,
            "member_id": wire.member_id,
            "client_urls": with_scheme(wire.clone(), uses_tls).client_urls,
            "health": health,
        });
        if !health && let Some(time) = driver.inactive_for(wire.member_id.into()) {
            item["inactive_seconds"] = time.as_secs().into();
        }
        item
    });
    page(&members.collect())
}

/// Why this member is not ready, if so.
pub(crate) fn readiness(driver: &Driver) -> Result<(), String> {
    let own = driver.members.get(driver.members.me());
    if own.is_some_and(|own| own.state() == MemberState::Joining) {
        return Err("the scheduler is joining its group, and does not vote yet".to_owned());
    }
    if matches!(&*driver.role().borrow(), Role::Serving(_) | Role::Follower(_)) {
        return Ok(());
    }
    let active = driver.active().len();
    let all = driver.members.len();
    Err(format!("no leader; this member hears {active} of {all} members"))
}

async fn ready(State(driver): State<Arc<Driver>>) -> Response {
    match readiness(&driver) {
        Ok(()) => "ok\n".into_response(),
        Err(why) => {
            (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")).into_response()
        }
    }
}

async fn metrics(
    State(driver): State<Arc<Driver>>,
    acceptor: Extension<Arc<Acceptor>>,
) -> Response {
    let mut page = Exposition::new("flotilla_scheduler_");
    page.extend(driver.metrics.list());
    page.extend(driver.replica.counters());
    page.extend(acceptor.metrics());
    let role = driver.role().borrow().clone();
    let has_leader = matches!(role, Role::Serving(_) | Role::Follower(_));
    let leaderless = driver.leaderless_for().as_secs();
    let active = driver.active().len() as u64;
    page.gauge("leads", "1 if this member leads.", matches!(role, Role::Serving(_)).into());
    page.gauge("has_leader", "1 if this member knows a leader.", has_leader.into());
    page.gauge("leaderless_seconds", "Time since this member last knew a leader.", leaderless);
    page.gauge("members", "Members of the scheduler.", driver.members.len() as u64);
    page.gauge(
        "members_active",
        "Members with recent contact to this one, itself included.",
        active,
    );
    page.extend(driver.gauges().await.into_iter().flatten());
    driver.metrics.expose_times(&mut page);
    driver.replica.histograms().expose(&mut page);
    admission::metrics_response(page).into_response()
}

/// Tells another member whether a member is registered.
async fn is_member_registered(
    State(driver): State<Arc<Driver>>,
    Path(member): Path<u64>,
) -> (StatusCode, &'static str) {
    match driver.replica.is_registered(member.into()) {
        Ok(true) => (StatusCode::OK, "yes\n"),
        Ok(false) => (StatusCode::NOT_FOUND, "no\n"),
        Err(_) => (StatusCode::INTERNAL_SERVER_ERROR, "the engine failed\n"),
    }
}

fn member(member: &pdpb::Member) -> Value {
    json!({
        "name": member.name,
        "member_id": member.member_id,
        "peer_urls": member.peer_urls,
        "client_urls": member.client_urls,
        "binary_version": member.binary_version,
    })
}

fn peer(peer: &metapb::Peer) -> Value {
    let mut value = json!({
        "id": peer.id,
        "store_id": peer.store_id,
        "role_name": peer.role().as_str_name(),
    });
    match peer.role() {
        metapb::PeerRole::Voter => {}
        metapb::PeerRole::Learner => value["is_learner"] = true.into(),
        other => value["role"] = (other as i32).into(),
    }
    value
}

fn region(info: &RegionInfo) -> Value {
    let meta = &info.meta;
    let epoch = meta.region_epoch.unwrap_or_default();
    let down = |stats: &pdpb::PeerStats| {
        let down = stats.peer.unwrap_or_default();
        json!({ "peer": peer(&down), "down_seconds": stats.down_seconds })
    };
    json!({
        "id": meta.id,
        "start_key": hex::encode_upper(&meta.start_key),
        "end_key": hex::encode_upper(&meta.end_key),
        "epoch": { "conf_ver": epoch.conf_ver, "version": epoch.version },
        "peers": meta.peers.iter().map(peer).collect::<Vec<_>>(),
        "leader": info.leader.as_ref().map_or_else(|| json!({}), peer),
        "down_peers": info.down_peers.iter().map(down).collect::<Vec<_>>(),
        "pending_peers": info.pending_peers.iter().map(peer).collect::<Vec<_>>(),
        "written_bytes": info.flow.write_bytes,
        "read_bytes": info.flow.read_bytes,
        "written_keys": info.flow.write_keys,
        "read_keys": info.flow.read_keys,
        "approximate_size": format::mebibytes(info.approximate_size),
        "approximate_keys": info.approximate_keys,
    })
}

fn store(core: &Scheduler, info: &StoreInfo, now_ms: u64) -> Value {
    let meta = &info.meta;
    let stats = info.stats.clone().unwrap_or_default();
    let (leaders, regions) = core.region_counts(info.id());
    let (leader_bytes, region_bytes) = core.region_bytes(info.id());
    let labels = meta.labels.iter().map(|l| json!({ "key": l.key, "value": l.value }));
    let started_ms = u64::from(stats.start_time) * 1000;
    let mut status = json!({
        "capacity": format::bytes(stats.capacity),
        "available": format::bytes(stats.available),
        "used_size": format::bytes(stats.used_size),
        "leader_count": leaders,
        "leader_weight": 1,
        "leader_score": leaders,
        "leader_size": format::mebibytes(leader_bytes),
        "region_count": regions,
        "region_weight": 1,
        "region_score": regions,
        "region_size": format::mebibytes(region_bytes),
        "last_heartbeat_ts": format::time(info.last_heartbeat_ms),
    });
    if started_ms > 0 {
        status["start_ts"] = format::time(started_ms).into();
        status["uptime"] = format::duration(now_ms.saturating_sub(started_ms)).into();
    }
    json!({
        "store": {
            "id": meta.id,
            "address": meta.address,
            "status_address": meta.status_address,
            "version": meta.version,
            "labels": labels.collect::<Vec<_>>(),
            "last_heartbeat": info.last_heartbeat_ms.saturating_mul(1_000_000),
            "state_name": meta.state().as_str_name(),
        },
        "status": status,
    })
}
