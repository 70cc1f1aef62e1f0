//! The status page, whose files are compiled in, and its JSON routes. Every member serves the files
//! and the findings; the status comes from the leader.
//!
//! Tests: `tests/server/pages.rs`; in a browser, `tests/monitoring` of the workspace.

use std::sync::Arc;

use admission::Caller;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use proto::escape;
use proto::internalpb::{DomainView, MachineView};
use proto::limits::KEY_BYTES_MAX;
use security::{Address, host_port};
use tonic::metadata::MetadataMap;

use super::driver::Driver;
use super::environment::{Doctor, DoctorRequest};
use super::middleware::access::{MONITOR, restricted_prefix};
use crate::overview::{self, Domain, Machine, Member, Overview, Selection};

/// Path, content type and content.
const FILES: [(&str, &str, &str); 5] = [
    ("/", "text/html; charset=utf-8", include_str!("index.html")),
    ("/page.css", "text/css; charset=utf-8", include_str!("page.css")),
    ("/page.js", "text/javascript; charset=utf-8", include_str!("page.js")),
    ("/requests.js", "text/javascript; charset=utf-8", include_str!("requests.js")),
    ("/icon.svg", "image/svg+xml", include_str!("icon.svg")),
];
/// Browsers load nothing from elsewhere, and refuse to turn strings into markup.
const POLICY: &str = "default-src 'self'; base-uri 'none'; require-trusted-types-for 'script'";
const FINDINGS_PATH: &str = "/api/v1/findings";

const TEXT: &str = "text/plain; charset=utf-8";
/// With its headers, a request must stay within what the leader accepts of a member that forwards.
const KEY_PARAMETER_BYTES_MAX: usize = 12 << 10;

pub(super) fn routes(doctor: Option<Doctor>) -> Router<Arc<Driver>> {
    let findings = get(findings).layer(Extension(doctor));
    let mut router =
        Router::new().route(overview::PATH, get(status)).route(FINDINGS_PATH, findings);
    for (path, kind, content) in FILES {
        router = router.route(path, get(async move || respond(StatusCode::OK, kind, content)));
    }
    router
}

fn respond(status: StatusCode, content_type: &'static str, body: impl IntoResponse) -> Response {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    (status, headers, body).into_response()
}

fn parse(query: &str) -> Result<Selection, String> {
    let mut selection = Selection::default();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let invalid = |_| format!("{name}: {value:?} is not a number from 0 to 2^64 - 1\n");
        match name {
            "first" => selection.first = value.parse().map_err(invalid)?,
            "count" => selection.count = Some(value.parse().map_err(invalid)?),
            "region" => selection.region = Some(value.parse().map_err(invalid)?),
            "key" => selection.key = Some(parse_key(value).map_err(|why| format!("key: {why}\n"))?),
            _ => {
                return Err(format!(
                    "unknown parameter {name:?}: use first, count, region or key\n"
                ));
            }
        }
    }
    Ok(selection)
}

/// A key with the escapes of the command line, encoded as in a form.
fn parse_key(value: &str) -> Result<Bytes, String> {
    if value.len() > KEY_PARAMETER_BYTES_MAX {
        return Err("it is too long for a URL; use `flotilla why`".to_owned());
    }
    let value = value.replace('+', " ");
    let typed = percent_decode_str(&value).decode_utf8();
    let typed = typed.map_err(|_| "it is not UTF-8; write other bytes as \\xNN")?;
    let key = escape::parse(&typed).map_err(|error| error.to_string())?;
    match key.len() {
        1..=KEY_BYTES_MAX => Ok(key),
        length => Err(format!("a key has 1 to {KEY_BYTES_MAX} bytes, not {length}")),
    }
}

async fn status(State(driver): State<Arc<Driver>>, uri: Uri, headers: HeaderMap) -> Response {
    let selection = match parse(uri.query().unwrap_or_default()) {
        Ok(selection) => selection,
        Err(reason) => return respond(StatusCode::BAD_REQUEST, TEXT, reason),
    };
    let walked = driver.walk(|core, now_ms| Ok(core.begin_overview(selection, now_ms))).await;
    let no_leader =
        || respond(StatusCode::SERVICE_UNAVAILABLE, TEXT, driver.no_leader_text() + "\n");
    let Ok(mut overview) = walked else { return no_leader() };
    hide_foreign_keys(&mut overview, headers);
    let Ok(listed) = driver.machines(&[]).await else { return no_leader() };
    let active = driver.active();
    let members = driver.members.all_to_proto().map(|member| Member {
        is_leader: driver.members.me().get() == member.member_id,
        is_active: active.contains(&member.member_id.into()),
        address: host_port(member.client_urls.first().map_or("", String::as_str)),
        name: member.name,
    });
    let overview = Overview {
        machines: listed.machines.into_iter().map(machine).collect(),
        domains: listed.domains.into_iter().map(domain).collect(),
        schedulers: members.collect(),
        ..overview
    };
    match serde_json::to_string(&overview) {
        Ok(json) => respond(StatusCode::OK, "application/json", json + "\n"),
        Err(error) => respond(StatusCode::INTERNAL_SERVER_ERROR, TEXT, error.to_string()),
    }
}

/// Removes what names a key outside the prefix of a restricted client, or any key for a monitor.
fn hide_foreign_keys(overview: &mut Overview, headers: HeaderMap) {
    let is_monitor = headers.contains_key(MONITOR);
    let prefix = restricted_prefix(&MetadataMap::from_headers(headers)).unwrap_or_default();
    let prefix = escape::show(&prefix);
    let is_own = |key: &str| !is_monitor && key.starts_with(&prefix);
    overview.hot_spots.retain(|spot| is_own(&spot.key));
    overview.problem_requests.retain(|row| is_own(&row.key));
}

fn machine(view: MachineView) -> Machine {
    let MachineView { name, address, is_node, state, scheduler, needed_for, store_id, .. } = view;
    let store = (store_id != 0).then_some(store_id);
    Machine { name, address, is_node, state, store, scheduler, needed_for }
}

fn domain(DomainView { label, value, needed_for }: DomainView) -> Domain {
    Domain { label, value, needed_for }
}

/// Returns the findings of `flotilla doctor`. Its rules are in the binary, which passes them in as
/// a [`Doctor`]. The request is not forwarded. So it is answered without a leader, and the member
/// that answers knows the caller's certificate.
async fn findings(
    State(driver): State<Arc<Driver>>,
    Extension(doctor): Extension<Option<Doctor>>,
    Extension(caller): Extension<Caller>,
    request: Parts,
) -> Response {
    let Some(doctor) = doctor else {
        return respond(StatusCode::NOT_FOUND, TEXT, "this scheduler serves no findings\n");
    };
    let is_fresh = match request.uri.query().unwrap_or_default() {
        "" => false,
        "fresh" => true,
        query => {
            let reason = format!("unknown parameter {query:?}: use fresh\n");
            return respond(StatusCode::BAD_REQUEST, TEXT, reason);
        }
    };
    let own = driver.members.to_proto(driver.members.me()).unwrap_or_default();
    let own_address = connectable(own.client_urls.first().map_or("", String::as_str));
    let host = request.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let used = request.uri.authority().map(|authority| authority.as_str()).or(host);
    // Without a port, the caller came through a proxy, which commands cannot use.
    let used = used.filter(|used| Address::parse(used).is_ok());
    let used_address = used.unwrap_or(&own_address).to_owned();
    let role = caller.rights().role;
    match doctor(DoctorRequest { own_address, used_address, role, is_fresh }).await {
        Ok(findings) => respond(StatusCode::OK, "application/json", format!("{findings}\n")),
        Err(reason) => respond(StatusCode::SERVICE_UNAVAILABLE, TEXT, reason + "\n"),
    }
}

/// A URL as host:port, with the loopback address for all interfaces: certificates name that one.
fn connectable(url: &str) -> String {
    Address::parse_url(url).map_or_else(|_| host_port(url), |own| own.connectable().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overview::{HotSpot, ProblemRow};

    #[test]
    fn a_restricted_client_sees_only_its_own_keys() {
        let naming = |keys: &[&str]| {
            let spot = |key: &&str| HotSpot { key: key.to_string(), ..HotSpot::default() };
            let row = |key: &&str| ProblemRow { key: key.to_string(), ..ProblemRow::default() };
            Overview {
                hot_spots: keys.iter().map(spot).collect(),
                problem_requests: keys.iter().map(row).collect(),
                ..Overview::default()
            }
        };
        let all = ["shop/a", "payroll/b", "shop", ""];
        let mut overview = naming(&all);
        let mut headers = HeaderMap::new();
        hide_foreign_keys(&mut overview, headers.clone());
        assert_eq!(overview, naming(&all));
        headers.insert("flotilla-restricted-to", hex::encode("shop/").parse().unwrap());
        hide_foreign_keys(&mut overview, headers);
        assert_eq!(overview, naming(&["shop/a"]));
        hide_foreign_keys(&mut overview, HeaderMap::from_iter([(MONITOR, 1.into())]));
        assert_eq!(overview, naming(&[]));
    }
}
