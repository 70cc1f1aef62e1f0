//! Whether the cluster is healthy, for `status` and the shell's prompt: the same rules as `doctor`,
//! on the facts that faults need. It waits for no confirmation, only for the heartbeats that tell
//! whether the stores of a region without a leader are down.

use admin::Admin;
use client::{Client, MemberStatus};
use futures::future::join_all;
use security::{Security, host_port};

use super::collect::store_server;
use super::facts::{Cluster, Facts, Interval, Server};
use super::finding::Finding;
use super::rules::{self, STUCK_AFTER_SECONDS};
use crate::failure::Failure;
use crate::timestamp_arg::clock_ms;
use crate::verbs::pages;
use crate::verbs::summary::{SchedulerView, Summary};

pub(crate) struct Health {
    pub(crate) summary: Summary,
    /// One line for each fault, the most urgent first; none if the cluster is healthy.
    pub(crate) problems: Vec<String>,
    /// Risks to security, which leave the cluster healthy.
    pub(crate) warnings: Vec<String>,
}

pub(crate) async fn health(client: &Client, admin: &Admin) -> Result<Health, Failure> {
    let mut summary = summarize(client, admin).await?;
    if let Some(wait) = rules::time_until_stores_are_down(&summary) {
        tokio::time::sleep(wait).await;
        summary = summarize(client, admin).await?;
    }
    let gc = if summary.status.regions.is_empty() { None } else { Some(admin.gc(None).await?) };
    let members = summary.status.members.iter();
    let schedulers = join_all(members.map(|member| ask(member, &admin.security))).await;
    let store = |row| store_server(row, Interval::default(), None);
    let cluster = Cluster {
        stores: summary.status.stores.iter().map(store).collect(),
        leaderless: summary.leaderless().into_iter().collect(),
        timestamp: None,
        gc,
        locks: [].into(),
        overview: None,
        missing: Vec::new(),
        summary,
    };
    let facts = Facts {
        now_ms: clock_ms(),
        schedulers,
        cluster: Ok(cluster),
        recorded: Vec::new(),
        restarts: [].into(),
        certificate_end: admin.security.expires_at().map(|end| end.try_into().unwrap_or(0)),
    };
    let (problems, warnings) = (problems(&facts), rules::security_warnings(&facts));
    let summary = facts.cluster.map_err(client::Error::Unreachable)?.summary;
    Ok(Health { summary, problems, warnings })
}

async fn summarize(client: &Client, admin: &Admin) -> Result<Summary, Failure> {
    let scheduler = SchedulerView::request(admin).await?;
    match scheduler.recovery_advice.is_empty() {
        true => Ok(Summary { status: client.status().await?, scheduler }),
        false => Summary::of_schedulers(client, scheduler).await,
    }
}

pub(super) fn problems(facts: &Facts) -> Vec<String> {
    let line = |Finding { rule, what, remedy, .. }| match rule.is_outage() {
        true => format!("{what}: {remedy}"),
        false => what,
    };
    let findings = rules::findings(facts, STUCK_AFTER_SECONDS * 1000).into_iter();
    findings.filter(|finding| finding.rule.is_fault()).map(line).collect()
}

async fn ask(member: &MemberStatus, security: &Security) -> Server {
    let url = member.client_urls.first().map_or("", String::as_str);
    let answer = match &member.silence {
        Some(reason) => Err(reason.clone()),
        // The member has answered before, so it does not count as silent if this request fails.
        None => Ok(pages::metrics(url, security).await.unwrap_or_default()),
    };
    let (name, address) = (format!("scheduler {}", member.name), host_port(url));
    Server { name, address, answer, asked: Interval::default(), silent_ms: None }
}
