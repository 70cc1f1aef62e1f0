//! `gc status|run|set-life|barriers`: garbage collection of old versions of transactional data.
//!
//! Versions that no snapshot at or above the *safe point* can read are removed. The scheduler
//! raises the safe point automatically to `now - life time`. Barriers, old open transactions and
//! clients that collect by themselves hold it back.

use std::collections::BTreeMap;
use std::time::Duration;

use admin::{Deadline, SystemClock, setting};
use client::ClusterStatus;
use client::timestamp::{LOGICAL_BITS, physical_ms};
use proto::barriers::{COLLECTOR, of_backup};
use proto::flotillapb::barriers::Barrier;
use proto::flotillapb::gc_request::{Change, SetBarrier};
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::{GcResponse, RaftRole};
use serde_json::json;
use tokio::time::Instant;

use super::{format, wait};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Record, note};
use crate::parse::duration;
use crate::progress;
use crate::timestamp_arg::{self, TimestampArg, parse, show as time};

/// `gc run` does not warn during its first seconds, in which an election may still end.
const WARNING_DELAY: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Show the safe point, and what holds it back
    Status,
    /// Remove old versions now; transactions older than the safe point are rolled back
    Run {
        /// New safe point, below which no version can be read any more: now, '1m ago', a time, a
        /// timestamp, or a program's `at` [default: now minus the life time]
        #[arg(long, value_name = "TIME", value_parser = parse)]
        safe_point: Option<TimestampArg>,
        #[command(flatten)]
        wait: wait::Args,
    },
    /// Set how long overwritten versions stay readable
    SetLife {
        /// Life time: 10m, 24h
        #[arg(value_name = "DURATION", value_parser = duration)]
        time: Duration,
    },
    /// List, set and remove barriers, which keep old versions for long reads such as backups
    Barriers {
        #[command(subcommand)]
        verb: Option<BarrierVerb>,
    },
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum BarrierVerb {
    /// List the barriers
    Ls,
    /// Keep all data readable as of a time, until the barrier expires
    Set {
        /// Name of the barrier; an existing one is replaced
        name: String,
        /// Time that stays readable: now, '5m ago', a time, a timestamp, or a program's `at`
        /// [default: now]
        #[arg(long, value_name = "TIME", value_parser = parse)]
        at: Option<TimestampArg>,
        /// Time until the barrier expires
        #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = duration)]
        time: Duration,
    },
    /// Remove a barrier, or give up the unfinished operation of this name
    Rm {
        /// Name of the barrier
        name: String,
    },
}

pub(crate) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Status => status(context).await,
        Verb::Run { safe_point, wait } => collect(context, safe_point, &wait).await,
        Verb::SetLife { time } => {
            context.admin().await?.config(vec![setting("gc_life_ms", time.as_millis())]).await?;
            status(context).await
        }
        Verb::Barriers { verb } => barriers(context, verb.unwrap_or(BarrierVerb::Ls)).await,
    }
}

/// Asks the scheduler for the state of garbage collection, and for a change if there is one.
async fn request(context: &mut Context, change: Option<Change>) -> Result<GcResponse, Failure> {
    Ok(context.admin().await?.gc(change).await?)
}

async fn status(context: &mut Context) -> Result<(), Failure> {
    let now = context.client().await?.timestamp().await?;
    let gc = request(context, None).await?;
    let regions = Regions::count(&context.client().await?.status().await?, &gc);
    let progress = gc.progress.unwrap_or_default();
    let last_run = match progress.at_ms {
        0 => "never".to_owned(),
        at_ms => format!("{} ago", format::duration(physical_ms(now).saturating_sub(at_ms))),
    };
    let fields = [
        ("safe point", safe_point(gc.safe_point, now)),
        ("life time", format::duration(gc.life_ms)),
        ("held back by", held_back_by(&gc)),
        ("cannot resolve", unresolvable(progress.stuck)),
        ("regions clean", format!("{} of {}", regions.clean, regions.all)),
        ("last run", last_run),
        ("in charge", format!("store {}", gc.store_in_charge)),
    ];
    let json = json!({
        "safe_point": gc.safe_point.to_string(),
        "safe_point_time": time(gc.safe_point),
        "resolved": progress.resolved.to_string(),
        "limit": gc.limit.to_string(),
        "life_ms": gc.life_ms.to_string(),
        "held_back_by": held_back_by(&gc),
        "cannot_resolve": progress.stuck.to_string(),
        "regions": regions.all,
        "regions_clean": regions.clean,
        "last_run_ms": progress.at_ms.to_string(),
        "store_in_charge": gc.store_in_charge.to_string(),
    });
    context.output.fields(&fields, &json)
}

/// A safe point with its time of day and its age.
fn safe_point(timestamp: u64, now: u64) -> String {
    if timestamp == 0 {
        return "0 (nothing was removed yet)".to_owned();
    }
    let age = format::duration(timestamp_arg::age_ms(timestamp, now));
    format!("{timestamp} ({}, {age} ago)", time(timestamp))
}

/// The transaction whose locks GC cannot resolve; the log of the GC leader names the key.
fn unresolvable(start_ts: u64) -> String {
    match start_ts {
        0 => "-".to_owned(),
        start_ts => format!("locks of the transaction {start_ts}, started {}", time(start_ts)),
    }
}

/// Why the safe point is not higher.
fn held_back_by(gc: &GcResponse) -> String {
    let barriers = gc.barriers.iter().flat_map(|barriers| &barriers.barriers);
    // Earlier versions stored a collector's barrier without an expiry; it holds nothing.
    let barriers = barriers.filter(|one| one.name != COLLECTOR || one.until_ms < u64::MAX);
    let lowest = barriers.min_by_key(|barrier| barrier.timestamp);
    if let Some(barrier) = lowest.filter(|barrier| barrier.timestamp <= gc.limit) {
        let name = &barrier.name;
        let until = time(barrier.until_ms << LOGICAL_BITS);
        return match name == COLLECTOR {
            true => format!(
                "a client that collects by itself and keeps {} readable, until its next call or \
                 {until} (barrier {name:?})",
                time(barrier.timestamp)
            ),
            false => format!("barrier {name:?} until {until}"),
        };
    }
    match gc.progress.unwrap_or_default().held_by {
        0 if gc.wanted => "life time".to_owned(),
        0 => "nothing to remove".to_owned(),
        start_ts => format!("a transaction open since {}", time(start_ts)),
    }
}

/// The number of regions, and of those without removable versions at or below the safe point.
struct Regions {
    clean: usize,
    all: usize,
}

impl Regions {
    fn count(status: &ClusterStatus, gc: &GcResponse) -> Regions {
        // Region id to the term and progress of its leader. If several peers claim to lead, the
        // highest term is right.
        let mut leaders: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
        let answers = status.stores.iter().filter_map(|store| store.answer.as_ref().ok());
        for region in answers.flat_map(|answer| &answer.regions) {
            if region.role() == RaftRole::Leader {
                let id = region.region.as_ref().map_or(0, |region| region.id);
                let known = leaders.entry(id).or_default();
                *known = (*known).max((region.term, region.gc_clean));
            }
        }
        let is_clean = |id: u64| leaders.get(&id).is_some_and(|(_, clean)| *clean >= gc.safe_point);
        let clean = status.regions.iter().filter(|row| is_clean(row.region.id)).count();
        Regions { clean, all: status.regions.len() }
    }
}

/// Garbage collection counts time by timestamps, so this needs no history of the clocks.
async fn timestamp_of(context: &mut Context, at: TimestampArg) -> Result<u64, Failure> {
    let client = context.client().await?;
    let at = at.in_cluster(client.cluster_id()).map_err(Failure::Usage)?;
    at.timestamp(client.timestamp().await?).map_err(Failure::Usage)
}

/// Runs `gc run`: raises the safe point, and waits until all regions are clean.
async fn collect(
    context: &mut Context,
    safe_point: Option<TimestampArg>,
    wait: &wait::Args,
) -> Result<(), Failure> {
    let wanted = match safe_point {
        Some(safe_point) => timestamp_of(context, safe_point).await?,
        None => request(context, None).await?.limit,
    };
    let started = request(context, Some(Change::SafePoint(wanted))).await?;
    if started.safe_point < wanted {
        // A collector holds back only the automatic safe point.
        let mut state = started.clone();
        state.barriers.get_or_insert_default().barriers.retain(|one| one.name != COLLECTOR);
        let reason = held_back_by(&state);
        note(&format!("the safe point is lower than requested: held back by {reason}"));
    }
    if let Some(timeout) = wait.timeout() {
        wait_until_clean(context, &started, timeout).await?;
    }
    status(context).await
}

/// Waits until no lock and no removable version is left below the safe point of `started`.
async fn wait_until_clean(
    context: &mut Context,
    started: &GcResponse,
    timeout: Duration,
) -> Result<(), Failure> {
    let deadline = Deadline::after(&SystemClock, timeout).with_growing_pauses();
    let began = Instant::now();
    let bar = progress::steps(0);
    let mut has_warned = false;
    loop {
        let progress = request(context, None).await?.progress.unwrap_or_default();
        let cluster = context.client().await?.status().await?;
        let Regions { clean, all } = Regions::count(&cluster, started);
        let resolved = progress.resolved >= started.safe_point;
        bar.set_length(all as u64);
        bar.set_position(clean as u64);
        bar.set_message(if resolved { "regions clean" } else { "resolving old locks" });
        if resolved && clean == all {
            bar.finish_and_clear();
            return Ok(());
        }

        let mut state =
            format!("{clean} of {all} regions are clean; it continues in the background");
        if let Some(leaderless) = cluster.regions.iter().find(|region| !region.confirmed) {
            let cause = format!("region {} has no leader: see `flotilla doctor`", leaderless.id());
            state = format!("{state}, but {cause}");
            if began.elapsed() >= WARNING_DELAY && !has_warned {
                note(&format!("warning: the collection waits, because {cause}"));
                has_warned = true;
            }
        }
        deadline.next_poll(|| state).await?;
    }
}

async fn barriers(context: &mut Context, verb: BarrierVerb) -> Result<(), Failure> {
    let change = match verb {
        BarrierVerb::Ls => None,
        BarrierVerb::Set { name, at, time } => {
            let timestamp = timestamp_of(context, at.unwrap_or(TimestampArg::Now)).await?;
            Some(SetBarrier { name, timestamp, ttl_seconds: time.as_secs().max(1) })
        }
        BarrierVerb::Rm { name } => {
            if !is_removable(context, &name).await? {
                return Err(Failure::NotFound(format!("there is no barrier {name:?}")));
            }
            // A TTL of 0 removes it.
            Some(SetBarrier { name, timestamp: 0, ttl_seconds: 0 })
        }
    };
    let gc = request(context, change.map(Change::Barrier)).await?;
    let record = |barrier: &Barrier| Record {
        cells: vec![
            barrier.name.clone(),
            barrier.timestamp.to_string(),
            time(barrier.timestamp),
            time(barrier.until_ms << LOGICAL_BITS),
        ],
        json: json!({
            "name": barrier.name,
            "timestamp": barrier.timestamp.to_string(),
            "time": time(barrier.timestamp),
            "until_ms": barrier.until_ms.to_string(),
        }),
    };
    let records = gc.barriers.unwrap_or_default().barriers.iter().map(record).collect();
    context.output.records(&["barrier", "timestamp", "keeps readable", "until"], records)
}

/// Whether a barrier has this name, or something else that the scheduler ends with its removal: a
/// backup whose barrier has expired, or an open break in history that has no marks.
async fn is_removable(context: &mut Context, name: &str) -> Result<bool, Failure> {
    let barriers = request(context, None).await?.barriers.unwrap_or_default().barriers;
    let history = context.admin().await?.history(Default::default()).await?;
    let backups = history.registrations.unwrap_or_default().backups;
    let mut breaks = history.breaks.unwrap_or_default().breaks;
    breaks.retain(|one| one.is_open() && one.cause() != Cause::Restore);
    Ok(barriers.iter().any(|barrier| barrier.name == name)
        || backups.iter().any(|backup| of_backup(backup.id) == name)
        || breaks.iter().any(|one| one.name == name))
}

#[cfg(test)]
mod tests {
    use proto::flotillapb::{Barriers, GcProgress};

    use super::*;

    #[test]
    fn the_limit_of_the_safe_point_is_explained() {
        let mut gc = GcResponse::default();
        assert_eq!(held_back_by(&gc), "nothing to remove");
        gc.wanted = true;
        assert_eq!(held_back_by(&gc), "life time");
        let start_ts = 1_797_537_798_123 << LOGICAL_BITS;
        gc.progress = Some(GcProgress { held_by: start_ts, ..GcProgress::default() });
        let since = "a transaction open since 2026-12-17T20:03:18.123Z";
        assert_eq!(held_back_by(&gc), since);
        let until_ms = 1_797_537_798_123;
        let barrier = Barrier { name: "dump".to_owned(), until_ms, ..Barrier::default() };
        gc.barriers = Some(Barriers { barriers: vec![barrier] });
        assert_eq!(held_back_by(&gc), "barrier \"dump\" until 2026-12-17T20:03:18.123Z");
    }
}
