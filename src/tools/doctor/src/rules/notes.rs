//! What is worth knowing of a cluster, but does not make it unhealthy.

use admin::text;
use proto::barriers::COLLECTOR;
use proto::escape::show;
use scheduler::overview::Overview;
use security::{NO_ACCESS_FILE, PLAINTEXT_REMEDY};

use super::contention::contention_notes;
use super::history::open_break_notes;
use super::hosts::shared_host_notes;
use super::hot_spots::hot_spot_notes;
use super::memory::budget_note;
use crate::backups::backup_lags;
use crate::facts::{Cluster, Facts, Server};
use crate::finding::joined;
use crate::gateways::silence_notes;

const DAY_SECONDS: u64 = 86_400;
const RECENT_MS: u64 = 3_600_000;
/// A store is back when it registers; its first heartbeat then shows the restart.
const SAME_RETURN_MS: u64 = 10_000;

pub(crate) fn notes(facts: &Facts) -> Vec<String> {
    let mut notes = Vec::new();
    if let Ok(cluster) = &facts.cluster {
        let answering = cluster.summary.status.stores.iter().filter(|row| row.answer.is_ok());
        notes
            .extend(answering.filter_map(|row| returned(row.store.id, cluster.overview.as_ref()?)));
        notes.extend(silence_notes(cluster));
        notes.extend(shared_host_notes(cluster));
        notes.extend(cluster.overview.iter().flat_map(hot_spot_notes));
        notes.extend(cluster.overview.iter().flat_map(contention_notes));
        notes.extend(barrier(cluster));
        notes.extend(backup_lags(cluster).iter().map(ToString::to_string));
        notes.extend(open_break_notes(cluster));
        notes.extend(bypassed_passwords(facts, cluster));
        notes.extend(open_client_ports(facts, cluster));
    }
    notes.extend(facts.stores().filter_map(budget_note));
    notes.extend(plaintext(facts.gateways()));
    notes.extend(certificates(facts));
    notes.extend(missing_access_files(facts));
    notes
}

fn missing_access_files(facts: &Facts) -> Option<String> {
    let servers = facts.servers().chain(facts.gateways());
    let open = servers.filter(|server| server.metric("access_open_data") == Some(1));
    let names = joined(open.map(|server| &server.name), ", ");
    (!names.is_empty()).then(|| format!("at {names}, {NO_ACCESS_FILE}"))
}

/// The warnings of `status`: plaintext beyond loopback, and the notes about certificates.
pub(crate) fn security_warnings(facts: &Facts) -> Vec<String> {
    plaintext(facts.servers()).into_iter().chain(certificates(facts)).collect()
}

fn plaintext<'a>(servers: impl Iterator<Item = &'a Server>) -> Option<String> {
    let exposed = servers.filter(|server| server.is_exposed());
    let exposed = joined(exposed.map(|server| &server.name), ", ");
    (!exposed.is_empty()).then(|| {
        format!(
            "plaintext beyond loopback at {exposed}: whoever reaches them can read and delete all \
             data. To end it, {PLAINTEXT_REMEDY}"
        )
    })
}

/// Names the servers whose ports for etcd's clients ask for neither certificate nor password.
fn open_client_ports(facts: &Facts, cluster: &Cluster) -> Option<String> {
    let registered = cluster.history.registrations.iter().flat_map(|record| &record.gateways);
    let unprotected =
        registered.filter(|own| own.roster.iter().all(|roster| !roster.requires_login));
    let running = Vec::from_iter(unprotected.flat_map(|own| &own.running));
    let open = facts.stores().chain(facts.gateways()).filter(|server| {
        server.metric("client_port_open") == Some(1) && running.contains(&&server.address)
    });
    let addresses = joined(open.map(|server| &server.address), ", ");
    (!addresses.is_empty()).then(|| {
        format!(
            "whoever reaches the client URLs of {addresses} can read and change all data of \
             etcd's API: switch passwords on, or require certificates with --trusted-ca-file"
        )
    })
}

/// Only gateways know etcd's users. Stores and schedulers must keep those out by certificates.
fn bypassed_passwords(facts: &Facts, cluster: &Cluster) -> Option<String> {
    let registered = cluster.history.registrations.iter().flat_map(|record| &record.gateways);
    let protected = registered.filter(|own| own.roster.iter().any(|roster| roster.requires_login));
    let prefixes = joined(protected.map(|own| format!("\"{}\"", show(&own.prefix))), ", ");
    let is_closed = |server: &Server| {
        let needs_certificate = server.metric("access_open_data") == Some(0)
            && server.metric("plaintext_exposed") != Some(1);
        needs_certificate || server.metric("peer_port_closed") == Some(1)
    };
    let open = facts.servers().filter(|server| server.answer.is_ok() && !is_closed(server));
    let addresses = joined(open.map(|server| &server.address), ", ");
    (!prefixes.is_empty() && !addresses.is_empty()).then(|| {
        format!(
            "etcd's API asks for passwords under {prefixes}, but whoever may connect to \
             {addresses} reads and changes the same data without one: keep etcd's clients from \
             these ports, or require TLS with an access file"
        )
    })
}

/// Names certificates that expire soon, and servers that cannot use their changed files.
fn certificates(facts: &Facts) -> impl Iterator<Item = String> {
    let servers = || facts.servers().chain(facts.gateways());
    let ends = servers().map(|server| (&*server.name, server.metric("certificate_expiry_seconds")));
    let expiring =
        ends.chain([("this client", facts.certificate_end)]).filter_map(|(holder, end)| {
            let expiry = certificate_expiry(end?, facts.now_ms / 1000)?;
            Some(format!("the certificate of {holder}, or its authority, {expiry}: renew it"))
        });
    let failed = servers().filter(|s| s.metric("security_reload_failed") == Some(1));
    expiring.chain(failed.map(|Server { name, .. }| {
        format!(
            "{name} cannot use its changed certificates or access rules, and keeps the earlier \
             ones until it stops: its log says why"
        )
    }))
}

/// Warns of a certificate that ends within 30 days. Both times are Unix times in seconds.
pub fn certificate_expiry(end: u64, now: u64) -> Option<String> {
    match end.saturating_sub(now).div_ceil(DAY_SECONDS) {
        0 => Some("has expired".to_owned()),
        1 => Some("expires within a day".to_owned()),
        days @ ..=30 => Some(format!("expires within {days} days")),
        _ => None,
    }
}

/// The last absence of a store that answers now.
fn returned(store: u64, overview: &Overview) -> Option<String> {
    let kinds = ["store_lost", "store_back", "store_restarted"];
    let events = overview.events.iter().filter(|event| event.store == Some(store));
    let mut events = events.filter(|event| kinds.contains(&&*event.kind));
    let last = events.next()?;
    let when = text::time_ago(last.time_ms, overview.time_ms);
    if last.kind == "store_lost" {
        return Some(format!("store {store} was lost at {when} and answers again"));
    }
    if overview.time_ms.saturating_sub(last.time_ms) > RECENT_MS {
        return None;
    }
    let before = events.find(|event| {
        event.kind != "store_back" || last.time_ms.abs_diff(event.time_ms) > SAME_RETURN_MS
    });
    Some(match before.filter(|event| event.kind == "store_lost") {
        Some(lost) => {
            format!(
                "store {store} was lost at {} and is back since {when}",
                text::unix_time(lost.time_ms)
            )
        }
        None if last.kind == "store_back" => format!("store {store} is back since {when}"),
        None => format!("store {store} was restarted and is back since {when}"),
    })
}

fn barrier(cluster: &Cluster) -> Option<String> {
    let gc = cluster.gc.as_ref()?;
    let (now, _) = cluster.timestamp?;
    // A collector is always behind, by its own choice; `gc status` shows it.
    let barriers = gc.barriers.as_ref()?.barriers.iter().filter(|one| one.name != COLLECTOR);
    let lowest = barriers.min_by_key(|barrier| barrier.timestamp)?;
    (text::age_ms(lowest.timestamp, now) > gc.life_ms).then(|| {
        let name = &lowest.name;
        format!("the barrier {name:?} holds back garbage collection: see `flotilla gc barriers`")
    })
}
