//! What `status` warns of without calling the cluster unhealthy: plaintext beyond loopback,
//! certificates that expire soon, and changed files that a server cannot use.

use std::time::SystemTime;

use client::{ClusterStatus, MemberStatus};
use futures::future::join_all;
use security::{PLAINTEXT_REMEDY, Security};

use super::pages;

const DAY_SECONDS: u64 = 86_400;
const WARNING_DAYS: u64 = 30;

/// A warning for a certificate that ends at this Unix time.
pub(super) fn expiry(end_seconds: u64) -> Option<String> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    expiry_at(end_seconds, now)
}

pub(super) fn expiry_at(end_seconds: u64, now: u64) -> Option<String> {
    match end_seconds.saturating_sub(now).div_ceil(DAY_SECONDS) {
        0 => Some("has expired".to_owned()),
        1 => Some("expires within a day".to_owned()),
        days @ ..=WARNING_DAYS => Some(format!("expires within {days} days")),
        _ => None,
    }
}

pub(super) fn reload_failed(server: &str) -> String {
    format!(
        "{server} cannot use its changed certificates or access rules, and keeps the earlier ones \
         until it stops: its log says why"
    )
}

/// The name of a server, and its metrics.
type Metrics = (String, Vec<(String, u64)>);

pub(super) async fn collect(status: &ClusterStatus, security: &Security) -> Vec<String> {
    let members = status.members.iter().filter(|member| member.silence.is_none());
    let mut servers = join_all(members.map(|member| of_scheduler(member, security))).await;
    for row in &status.stores {
        let counters = row.answer.iter().flat_map(|answer| &answer.counters);
        let metrics = counters.map(|counter| (counter.name.clone(), counter.value));
        servers.push((format!("store {}", row.id()), metrics.collect()));
    }
    let (mut exposed, mut ends, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    for (server, metrics) in &servers {
        for (name, value) in metrics {
            match (name.as_str(), *value) {
                ("plaintext_exposed", 1) => exposed.push(server.as_str()),
                ("certificate_expiry_seconds", end) => ends.push((server.as_str(), end)),
                ("security_reload_failed", 1) => failed.push(reload_failed(server)),
                _ => {}
            }
        }
    }
    ends.extend(security.expires_at().map(|end| ("this client", end.try_into().unwrap_or(0))));
    let expiring = ends.into_iter().filter_map(|(holder, end)| {
        Some(format!("the certificate of {holder}, or its authority, {}: renew it", expiry(end)?))
    });
    let plaintext = (!exposed.is_empty()).then(|| {
        format!(
            "plaintext beyond loopback at {}: whoever reaches them can read and delete all data. \
             To end it, {PLAINTEXT_REMEDY}",
            exposed.join(", ")
        )
    });
    plaintext.into_iter().chain(expiring).chain(failed).collect()
}

async fn of_scheduler(member: &MemberStatus, security: &Security) -> Metrics {
    let url = member.client_urls.first().map_or("", String::as_str);
    let metrics = pages::metrics(url, security).await.unwrap_or_default();
    (format!("scheduler {}", member.name), metrics.into_iter().collect())
}
