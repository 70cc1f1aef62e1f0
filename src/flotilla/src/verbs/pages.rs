//! Reads the HTTP pages of a scheduler, and the status of a store.

use std::collections::BTreeMap;
use std::time::Duration;

use admin::{Admin, RESPONSE_BYTES_MAX, connect_lazily, describe};
use proto::flotillapb::diagnostics_client::DiagnosticsClient;
use proto::flotillapb::{StoreStatusRequest, StoreStatusResponse};
use scheduler::overview::{self, Overview};
use security::Security;

use crate::failure::Failure;

/// A store that takes longer is shown as not responding.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Values by name, without the common prefix.
pub(super) type Metrics = BTreeMap<String, u64>;

/// Reads the metrics of a scheduler, which it serves also without a leader.
pub(super) async fn metrics(address: &str, security: &Security) -> Result<Metrics, String> {
    let page = security.get(address, "/metrics").await.map_err(|error| error.to_string())?;
    let metric = |line: &str| {
        let (name, value) = line.strip_prefix("flotilla_scheduler_")?.split_once(' ')?;
        Some((name.to_owned(), value.parse().ok()?))
    };
    let metrics: Metrics = page.lines().filter_map(metric).collect();
    match metrics.contains_key("has_leader") {
        true => Ok(metrics),
        false => Err("it is not a scheduler".to_owned()),
    }
}

/// What the status page shows; with `region`, only that one's events.
pub(super) async fn overview(admin: &Admin, region: Option<u64>) -> Result<Overview, Failure> {
    let leader = admin.members().await?.leader.unwrap_or_default();
    let url = leader.client_urls.first().map_or("", String::as_str);
    let query = region.map(|id| format!("?region={id}")).unwrap_or_default();
    let page = admin.security.get(url, &format!("{}{query}", overview::PATH)).await;
    let page = page.map_err(|error| client::Error::Unreachable(format!("{url}: {error}")))?;
    let too_old = |_| client::Error::Refused(format!("the scheduler at {url} is too old for this"));
    Ok(serde_json::from_str(&page).map_err(too_old)?)
}

pub(super) async fn store_status(
    address: &str,
    security: &Security,
) -> Result<StoreStatusResponse, String> {
    let client = DiagnosticsClient::new(connect_lazily(address, security)?);
    let mut client = client.max_decoding_message_size(RESPONSE_BYTES_MAX);
    let started = tokio::time::Instant::now();
    match tokio::time::timeout(STATUS_TIMEOUT, client.store_status(StoreStatusRequest {})).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        // The timeout of a TLS handshake expires at the same time.
        Ok(Err(status)) if started.elapsed() < STATUS_TIMEOUT => Err(describe(&status)),
        _ => Err("the store does not respond".to_owned()),
    }
}
