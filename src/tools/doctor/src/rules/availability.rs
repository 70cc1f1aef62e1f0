//! Rules for servers that do not answer, and for regions that do not serve or lack copies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin::text;
use client::StoreRow;
use proto::errorpb::Cause;
use proto::flotillapb::{DrainBlocker, RegionView, StoreLife, StoreView};
use proto::metapb::{Impairment, Region};
use proto::quorum::has_majority;

use super::nodes;
use crate::facts::{Cluster, Facts, Server, longest_uptime_ms};
use crate::finding::{Finding, Rule, joined, listed};
use crate::summary::Summary;

/// A store with a more recent heartbeat runs, even if this client cannot reach it.
const HEARTBEAT_RECENT_MS: u64 = 2500;

const WITHOUT_SCHEDULER: &str = "without a leading scheduler there are no transactions, new clients \
    or repairs; connected clients go on with raw data";

pub(super) fn schedulers(facts: &Facts) -> Option<Finding> {
    if let Some(finding) = nodes::only_empty_nodes(facts) {
        return Some(finding);
    }
    let all = &facts.schedulers;
    // A member that knows no leader while the others have one does not replicate.
    let is_apart = |server: &Server| {
        server.awaits_cluster() || (facts.cluster.is_ok() && server.metric("has_leader") == Some(0))
    };
    let is_silent = |server: &&Server| server.answer.is_err() || is_apart(server);
    let silent: Vec<&Server> = all.iter().filter(is_silent).collect();
    let reasons: Vec<String> = silent.iter().copied().map(scheduler_fault).collect();
    let mut stopped = silent.iter().filter(|server| server.answer.is_err());
    let restart = stopped.find_map(|server| facts.restarts.get(&server.address)).cloned();
    let Err(failure) = &facts.cluster else {
        // The leader does not know when a member failed if that was before its own election.
        let overview = facts.cluster.as_ref().ok().and_then(|cluster| cluster.overview.as_ref());
        let led_ms = overview.map(|all| all.time_ms.saturating_sub(all.leader_since_ms));
        return (!silent.is_empty()).then(|| Finding {
            rule: Rule::SilentScheduler,
            store: None,
            what: reasons.join("; "),
            age_ms: silent.iter().filter_map(|server| server.silent_ms).max().or(led_ms),
            why: "transactions stop if a majority of the schedulers fails",
            remedy: scheduler_remedy(facts, &silent),
            next: restart.unwrap_or_else(|| "members".to_owned()),
        });
    };
    let next = restart.unwrap_or_else(|| "members".to_owned());
    let answering = all.len() - silent.len();
    if answering == 0 || all.iter().any(|server| server.metric("has_leader") == Some(1)) {
        return Some(Finding {
            rule: Rule::Unreachable,
            store: None,
            what: if answering == 0 { reasons.join("; ") } else { failure.clone() },
            age_ms: None,
            why: WITHOUT_SCHEDULER,
            remedy:
                "start the schedulers; if they run, check --endpoints, the certificates and the \
                network"
                    .to_owned(),
            next,
        });
    }
    let count = format!("the schedulers have no leader, with {answering} of {} running", all.len());
    Some(Finding {
        rule: Rule::NoQuorum,
        store: None,
        what: joined([count].iter().chain(&reasons), "; "),
        age_ms: all.iter().filter_map(|server| server.metric_ms("leaderless_seconds")).max(),
        why: WITHOUT_SCHEDULER,
        remedy: match nodes::has_nodes(facts) {
            true => nodes::MAJORITY_REMEDY,
            false => {
                "start a majority of them, and let them reach each other; if their disks are lost, \
                see `flotilla scheduler recover --help`"
            }
        }
        .to_owned(),
        next,
    })
}

fn scheduler_fault(server: &Server) -> String {
    let Server { name, address, answer, .. } = server;
    match answer {
        Ok(_) if server.awaits_cluster() => {
            format!("{name} at {address} has lost its data: the node is empty, and waits to join")
        }
        Ok(_) => format!("{name} at {address} answers, but follows no leader: see its log"),
        Err(reason) => format!("{name} at {address} does not answer: {reason}"),
    }
}

fn scheduler_remedy(facts: &Facts, silent: &[&Server]) -> String {
    let for_node = silent.iter().find_map(|server| nodes::remedy(facts, &server.address));
    for_node.unwrap_or_else(|| {
        "start it; if it is lost for good, `flotilla scheduler remove NAME` and let a new one join"
            .to_owned()
    })
}

fn store_remedy(facts: &Facts, row: &StoreRow) -> String {
    nodes::remedy(facts, &row.store.address).unwrap_or_else(|| {
        format!("start it; if it is lost for good, `flotilla store remove {} --lost`", row.id())
    })
}

/// For how long each store has been down. Unknown stores of peers are not included.
fn down_stores(cluster: &Cluster) -> BTreeMap<u64, u64> {
    let summary = &cluster.summary;
    let answering = summary.status.stores.iter().filter(|row| row.answer.is_ok());
    let answering: BTreeSet<u64> = answering.map(|row| row.store.id).collect();
    let ages = summary.scheduler.stores.iter().map(|(id, view)| (*id, view.heard_ms_ago));
    ages.filter(|(id, age_ms)| !answering.contains(id) && *age_ms >= HEARTBEAT_RECENT_MS).collect()
}

/// While regions have no leader, it matters whether stores that do not answer are down or only out
/// of this client's reach. Returns the time after which their heartbeats will tell.
pub(crate) fn time_until_stores_are_down(summary: &Summary) -> Option<Duration> {
    let silent = summary.status.stores.iter().filter(|row| row.answer.is_err());
    let left =
        silent.filter_map(|row| HEARTBEAT_RECENT_MS.checked_sub(summary.view(row).heard_ms_ago));
    left.max().filter(|_| !summary.leaderless().is_empty()).map(Duration::from_millis)
}

/// For how long a region has been without a majority; `None` if it has one.
fn without_majority_ms(region: &Region, down: &BTreeMap<u64, u64>) -> Option<u64> {
    let had_majority = |ago_ms: &u64| {
        has_majority(region, |peer| down.get(&peer.store_id).is_none_or(|age_ms| age_ms < ago_ms))
    };
    let failures = region.peers.iter().filter_map(|peer| down.get(&peer.store_id).copied());
    failures.filter(|ago_ms| !had_majority(ago_ms)).max()
}

fn regions(cluster: &Cluster) -> impl Iterator<Item = (&Region, &RegionView)> {
    cluster.summary.scheduler.regions.iter().filter_map(|view| Some((view.region.as_ref()?, view)))
}

pub(super) fn no_quorum(facts: &Facts, cluster: &Cluster) -> Option<Finding> {
    let down = down_stores(cluster);
    let aged = regions(cluster)
        .filter_map(|(region, _)| Some((region, without_majority_ms(region, &down)?)));
    let (affected, ages): (Vec<&Region>, Vec<u64>) = aged.unzip();
    let age_ms = ages.into_iter().max()?;
    let members = affected.iter().flat_map(|region| &region.peers).map(|peer| peer.store_id);
    let needed: BTreeSet<u64> = members.filter(|store| down.contains_key(store)).collect();
    let stores = || cluster.summary.status.stores.iter().map(|row| &row.store);
    let mut restartable = stores().filter(|store| needed.contains(&store.id));
    let restart = restartable.find_map(|store| facts.restarts.get(&store.address));
    // A plan needs the answers of all stores that it does not give up.
    let mut lost = needed.clone();
    lost.extend(stores().map(|store| store.id).filter(|id| down.contains_key(id)));
    Some(Finding {
        rule: Rule::NoQuorum,
        store: None,
        what: format!(
            "no majority in {} ({}); stores down: {}",
            text::counted(affected.len(), "region"),
            listed(affected.iter().map(|region| region.id), ", "),
            listed(&needed, ", ")
        ),
        age_ms: Some(age_ms),
        why: "their keys can be neither read nor written, and the cluster cannot repair this itself",
        remedy: match nodes::has_nodes(facts) {
            true => nodes::MAJORITY_REMEDY.to_owned(),
            false => format!(
                "start these stores; only if they are lost for good, see `flotilla recover plan \
                --lost {}`",
                joined(&lost, ",")
            ),
        },
        next: restart.cloned().unwrap_or_else(|| "store ls".to_owned()),
    })
}

pub(super) fn no_regions(facts: &Facts, cluster: &Cluster) -> Option<Finding> {
    let advice = &cluster.summary.scheduler.recovery_advice;
    cluster.summary.status.regions.is_empty().then(|| Finding {
        rule: Rule::NoRegions,
        store: None,
        what: format!(
            "there are no regions; {} registered",
            text::counted(cluster.summary.scheduler.stores.len(), "store")
        ),
        age_ms: longest_uptime_ms(&facts.schedulers),
        why: "nothing can be read or written",
        remedy: match advice.is_empty() {
            true => "start as many stores as the scheduler's `initial_stores` says, or all nodes \
                that `peers` names"
                .to_owned(),
            false => advice.clone(),
        },
        next: "store ls".to_owned(),
    })
}

pub(super) fn awaits_restore(cluster: &Cluster) -> Option<Finding> {
    cluster.summary.scheduler.awaits_restore.then(|| Finding {
        rule: Rule::AwaitsRestore,
        store: None,
        what: "the cluster serves no data until its restore has ended".to_owned(),
        age_ms: None,
        why: "nothing can be read or written",
        remedy: "wait for `flotilla init --from BACKUP`, or repeat that command".to_owned(),
        next: "status".to_owned(),
    })
}

pub(super) fn no_leader(facts: &Facts, cluster: &Cluster) -> Option<Finding> {
    let down = down_stores(cluster);
    let stores = &cluster.summary.status.stores;
    // A store that only this client cannot reach may lead; `silent_store` reports it.
    let runs_unseen = |id: u64| {
        !down.contains_key(&id)
            && stores.iter().any(|row| row.store.id == id && row.answer.is_err())
    };
    let affected = regions(cluster).filter(|(region, view)| {
        cluster.leaderless.contains(&region.id)
            && without_majority_ms(region, &down).is_none()
            && !view.leader.is_some_and(|leader| runs_unseen(leader.store_id))
    });
    let (ids, ages): (Vec<u64>, Vec<u64>) =
        affected.map(|(region, view)| (region.id, view.heard_ms_ago)).unzip();
    Some(Finding {
        rule: Rule::NoLeader,
        store: None,
        next: format!("region show {}", ids.first()?),
        what: format!(
            "no leader in {} ({}), although a majority of the stores runs",
            text::counted(ids.len(), "region"),
            listed(&ids, ", ")
        ),
        // An age of 0 means that no leader has reported to this scheduler.
        age_ms: ages
            .into_iter()
            .max()
            .filter(|ms| *ms > 0)
            .or(longest_uptime_ms(&facts.schedulers)),
        why: "their keys can be neither read nor written until a leader is elected",
        remedy: "check that the stores reach each other at their addresses, that their disks \
            respond, and their setting `election_ticks`"
            .to_owned(),
    })
}

/// Whether all stores that hold regions answer.
fn all_answer(facts: &Facts) -> bool {
    facts.cluster.as_ref().is_ok_and(|Cluster { summary, .. }| {
        let is_fine = |row: &StoreRow| row.answer.is_ok() || summary.view(row).region_count == 0;
        summary.status.stores.iter().all(is_fine)
    })
}

/// `view` is that of the leading scheduler, if there is one.
pub(super) fn silent_store(
    facts: &Facts,
    row: &StoreRow,
    view: Option<&StoreView>,
) -> Option<Finding> {
    let id = row.id();
    let address = &row.store.address;
    let heard_ms = view.map(|view| view.heard_ms_ago);
    let is_heard = heard_ms.is_some_and(|ms| ms < HEARTBEAT_RECENT_MS);
    let next = view.map_or("members".to_owned(), |_| format!("store status {id}"));
    let view = view.cloned().unwrap_or_default();
    let mut why = "its regions have one copy less, so a further failure may stop them";
    let own_address = format!("{address}: ");
    let answer = row.answer.as_ref().map_err(|reason| reason.trim_start_matches(&own_address));
    let (what, remedy) = match answer {
        // The store was replaced, and no region needs it.
        Err(_) if view.life() == StoreLife::Offline && view.region_count == 0 => return None,
        _ if !view.problem.is_empty() => {
            (format!("does not serve: {}", view.problem), "see its log".to_owned())
        }
        Err(reason) if is_heard => {
            why = "clients on this machine cannot use the regions that it leads";
            let ago = text::duration(view.heard_ms_ago);
            let what =
                format!("reached the scheduler {ago} ago, but does not answer here: {reason}");
            (what, "check its `advertise_addr`, its load and the network".to_owned())
        }
        Err(reason) => (format!("does not answer: {reason}"), store_remedy(facts, row)),
        Ok(status) if !status.poisoned.is_empty() => {
            (format!("has stopped: {}", status.poisoned), "see its log, and restart it".to_owned())
        }
        Ok(_) if matches!(view.life(), StoreLife::Disconnected | StoreLife::Down) => {
            why = "the scheduler takes it for down, and replaces its peers";
            let remedy = "see its log and its setting `schedulers`";
            ("runs, but does not reach the scheduler".to_owned(), remedy.to_owned())
        }
        Ok(status) => match status.impairment() {
            // Other findings name the disk, or the stores that do not answer.
            Impairment::None | Impairment::NoScheduler | Impairment::Stalled => return None,
            Impairment::Unreached if !all_answer(facts) => return None,
            impairment => (impairment.describe().to_owned(), "see its log".to_owned()),
        },
    };
    let restart = facts.restarts.get(address).filter(|_| row.answer.is_err());
    let at = match restart.and_then(|command| command.rsplit(' ').next()) {
        // The number in that name is not the id.
        Some(name) => format!(" at {address} (process {name})"),
        None if address.is_empty() => String::new(),
        None => format!(" at {address}"),
    };
    // The peers of a store that is down are due to be replaced.
    let unrepaired = view.lacking_copies.first().filter(|_| view.life() == StoreLife::Down);
    let unrepaired = unrepaired.map(|one| format!("; region {} has {}", one.region_id, one.reason));
    Some(Finding {
        rule: Rule::SilentStore,
        store: Some(row.store.id),
        what: format!("store {id}{at} {what}{}", unrepaired.unwrap_or_default()),
        age_ms: heard_ms.filter(|_| !is_heard),
        why,
        remedy,
        next: restart.cloned().unwrap_or(next),
    })
}

pub(super) fn replicas(facts: &Facts, cluster: &Cluster) -> Option<Finding> {
    let summary = &cluster.summary;
    let mut problems = [summary.damaged_peers(), summary.silent_peers()].concat();
    let mut behind: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (region, store) in summary.status.catching_up() {
        behind.entry(store).or_default().push(region);
    }
    problems.extend(behind.iter().map(|(store, regions)| {
        let count = text::counted(regions.len(), "region");
        let ids = listed(regions, ", ");
        format!("store {store} is catching up in {count} ({ids})")
    }));
    // A silent store explains missing copies.
    if all_answer(facts) {
        problems.extend(summary.lacking_copies());
    }
    // A region that waits for the operators of others is under way.
    let is_blocked = |blocker: &&DrainBlocker| {
        blocker.cause() != Cause::WaitingForLimits || summary.scheduler.operators.is_empty()
    };
    problems.extend(summary.scheduler.stores.iter().filter_map(|(id, view)| {
        let blocker = view.blockers.iter().find(is_blocked)?;
        Some(format!("region {} cannot leave store {id}: {}", blocker.region_id, blocker.reason))
    }));
    (!problems.is_empty()).then(|| Finding {
        rule: Rule::Replicas,
        store: None,
        what: listed(&problems, "; "),
        age_ms: failed_peer_ms(facts, cluster),
        why: "these regions survive fewer failures than they should, or keep a store from leaving",
        remedy: "peers catch up or are replaced by themselves; add a store if none can take them"
            .to_owned(),
        next: "region ls --unsettled".to_owned(),
    })
}

/// The longest time for which a peer has been silent or has had wrong data.
fn failed_peer_ms(facts: &Facts, cluster: &Cluster) -> Option<u64> {
    let silent = cluster.summary.scheduler.regions.iter().flat_map(|view| {
        let reported = view.down_peers.iter().map(|peer| peer.down_seconds.saturating_mul(1000));
        reported.map(|ms| ms.saturating_add(view.heard_ms_ago))
    });
    let answers = cluster.summary.status.stores.iter().flat_map(|row| &row.answer);
    let damages = answers.flat_map(|answer| &answer.regions).flat_map(|peer| &peer.damage);
    silent.chain(damages.map(|damage| facts.now_ms.saturating_sub(damage.since_ms))).max()
}
