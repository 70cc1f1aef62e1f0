//! Whether the cluster is healthy, for `status` and the shell's prompt: the same rules as `doctor`,
//! on the facts that faults need. It waits for no confirmation, only for the heartbeats that tell
//! whether the stores of a region without a leader are down.

use admin::{Clock, Error};
use client::MemberStatus;
use futures::future::join_all;
use security::host_port;

use crate::backups::{BackupLag, backup_lags};
use crate::collect::{metrics, status_of_schedulers, store_server};
use crate::facts::{Cluster, Facts, Interval, Server};
use crate::finding::Finding;
use crate::gateways::{Gateway, gateways, silence_notes};
use crate::rules::{self, STUCK_AFTER_SECONDS};
use crate::servers::{Servers, Session};
use crate::summary::Summary;

/// The state of a cluster, and what does not work in it.
pub struct Health {
    /// What the servers have answered.
    pub summary: Summary,
    /// One line for each fault, the most urgent first; none if the cluster is healthy.
    pub problems: Vec<String>,
    /// Risks, open breaks and silent gateways. They leave the cluster healthy.
    pub warnings: Vec<String>,
    /// The continuous backups that nobody has ended.
    pub backups: Vec<BackupLag>,
    /// The gateways that have not left.
    pub gateways: Vec<Gateway>,
}

/// Checks the cluster of an open session.
pub async fn health(
    servers: &dyn Servers,
    session: &dyn Session,
    clock: &dyn Clock,
) -> Result<Health, Error> {
    let mut summary = summarize(session).await?;
    if let Some(wait) = rules::time_until_stores_are_down(&summary) {
        clock.sleep(wait).await;
        summary = summarize(session).await?;
    }
    let gc = if summary.status.regions.is_empty() { None } else { Some(session.gc().await?) };
    let history = if gc.is_some() { session.history().await? } else { Default::default() };
    let members = summary.status.members.iter();
    let schedulers = join_all(members.map(|member| ask(member, servers))).await;
    let store = |row| store_server(row, Interval::default(), None);
    let cluster = Cluster {
        stores: summary.status.stores.iter().map(store).collect(),
        gateways: Vec::new(),
        leaderless: summary.leaderless().into_iter().collect(),
        timestamp: None,
        gc,
        history,
        locks: [].into(),
        overview: None,
        missing: Vec::new(),
        summary,
    };
    let facts = Facts {
        now_ms: clock.wall_ms(),
        schedulers,
        cluster: Ok(cluster),
        recorded: Vec::new(),
        restarts: [].into(),
        certificate_end: servers.certificate_end(),
    };
    let problems = problems(&facts);
    let mut warnings = rules::security_warnings(&facts);
    let cluster = facts.cluster.map_err(client::Error::Unreachable)?;
    warnings.extend(rules::history_warnings(&cluster, STUCK_AFTER_SECONDS * 1000));
    warnings.extend(silence_notes(&cluster));
    warnings.extend(rules::shared_host_notes(&cluster));
    let gateways = gateways(&cluster);
    let backups = backup_lags(&cluster);
    Ok(Health { summary: cluster.summary, problems, warnings, backups, gateways })
}

async fn summarize(session: &dyn Session) -> Result<Summary, Error> {
    let scheduler = session.scheduler_view().await?;
    let status = match scheduler.recovery_advice.is_empty() {
        true => session.status(&scheduler).await?,
        false => status_of_schedulers(session).await?,
    };
    Ok(Summary { status, scheduler })
}

pub(crate) fn problems(facts: &Facts) -> Vec<String> {
    let line = |Finding { rule, what, remedy, .. }| match rule.is_outage() {
        true => format!("{what}: {remedy}"),
        false => what,
    };
    let findings = rules::findings(facts, STUCK_AFTER_SECONDS * 1000).into_iter();
    findings.filter(|finding| finding.rule.is_fault()).map(line).collect()
}

async fn ask(member: &MemberStatus, servers: &dyn Servers) -> Server {
    let url = member.client_urls.first().map_or("", String::as_str);
    let answer = match &member.silence {
        Some(reason) => Err(reason.clone()),
        // The member has answered before, so it does not count as silent if this request fails.
        None => Ok(metrics(servers, url).await.unwrap_or_default()),
    };
    let name = format!("scheduler {}", member.name);
    let address = host_port(url);
    Server { name, address, answer, asked: Interval::default(), silent_ms: None }
}
