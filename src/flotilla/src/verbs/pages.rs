//! Reads the HTTP pages of a scheduler.

use std::collections::BTreeMap;

use scheduler::overview::{self, Overview};
use security::Security;

use crate::admin::Admin;
use crate::failure::Failure;

/// Values by name, without the common prefix.
pub(super) type Metrics = BTreeMap<String, u64>;

/// Answered without a leader.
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
