//! Rules for work that does not end: operators, transactions, and the automatic splits,
//! merges, moves and garbage collection that the scheduler and the stores list as stuck.

use std::cmp::Reverse;

use admin::text;
use proto::codec;
use proto::flotillapb::stuck_work::Kind;
use proto::flotillapb::{StuckWork, TransactionLocks};

use crate::facts::Cluster;
use crate::finding::{Finding, Rule, listed};

const PILE_LOCKS_MIN: u64 = 1000;

pub(super) fn stuck_operator(cluster: &Cluster, stuck_ms: u64) -> Option<Finding> {
    let operators = cluster.summary.scheduler.operators.iter();
    let mut stuck: Vec<_> =
        operators.filter(|operator| operator.step_age_ms >= Some(stuck_ms)).collect();
    stuck.sort_by_key(|operator| Reverse(operator.step_age_ms));
    let oldest = stuck.first()?;
    let described = stuck.iter().map(|operator| {
        let step = operator.steps.get(operator.step as usize).map_or("", String::as_str);
        format!("operator {} ({}) stays at: {step}", operator.operator_id, operator.description)
    });
    Some(Finding {
        rule: Rule::StuckOperator,
        store: None,
        what: listed(described, "; "),
        age_ms: oldest.step_age_ms,
        why: "other changes of its region wait for it",
        remedy: "bring back the store that the step needs, or cancel the operator".to_owned(),
        next: format!("op cancel {}", oldest.region_id),
    })
}

/// The transactions that hold locks, with their ages; the oldest first.
fn transactions(cluster: &Cluster) -> impl Iterator<Item = (&TransactionLocks, u64)> {
    cluster.locks.values().filter_map(|locks| {
        let (now, _) = cluster.timestamp?;
        Some((locks, text::age_ms(locks.start_ts, now)))
    })
}

/// The command that shows one of the locks.
fn show_lock(locks: &TransactionLocks) -> String {
    match locks.key.is_empty() {
        true => "gc status".to_owned(),
        false => format!("why {}", text::key_argument(&locks.key)),
    }
}

/// Judges by the locks: the scheduler's record of what held back the last round may be outdated by
/// a whole life time.
pub(super) fn long_transaction(cluster: &Cluster) -> Option<Finding> {
    let gc = cluster.gc.as_ref()?;
    let progress = gc.progress.unwrap_or_default();
    // Garbage collection removes expired locks, unless it cannot resolve them.
    let is_unresolvable = |start_ts| start_ts == progress.stuck && start_ts == progress.held_by;
    let (locks, age_ms) = transactions(cluster).find(|(locks, age_ms)| {
        *age_ms > gc.life_ms && (*age_ms <= locks.ttl_ms || is_unresolvable(locks.start_ts))
    })?;
    Some(Finding {
        rule: Rule::LongTransaction,
        store: None,
        what: format!(
            "transaction {} holds {} and is older than the life time of versions, {}",
            locks.start_ts,
            text::counted(locks.count as usize, "lock"),
            text::duration(gc.life_ms)
        ),
        age_ms: Some(age_ms),
        why: "it holds back garbage collection in the whole cluster: old versions take space and \
            slow down scans",
        remedy: format!(
            "end it in its client, or remove its locks with `flotilla gc run --safe-point {}`",
            locks.start_ts.saturating_add(1)
        ),
        next: show_lock(locks),
    })
}

pub(super) fn lock_pile(cluster: &Cluster, stuck_ms: u64) -> Option<Finding> {
    let old: Vec<_> = transactions(cluster).filter(|(_, age_ms)| *age_ms >= stuck_ms).collect();
    let add = |sum: u64, (locks, _): &(&TransactionLocks, u64)| sum.saturating_add(locks.count);
    let all = old.iter().fold(0, add);
    let expired = old.iter().filter(|(locks, age_ms)| *age_ms > locks.ttl_ms).fold(0, add);
    let (largest, age_ms) = old.iter().max_by_key(|(locks, _)| locks.count)?;
    (all >= PILE_LOCKS_MIN).then(|| Finding {
        rule: Rule::LockPile,
        store: None,
        what: format!(
            "{} locks of {} older than {}, {} of them expired; transaction {} has the most",
            text::count(all),
            text::counted(old.len(), "transaction"),
            text::duration(stuck_ms),
            text::count(expired),
            largest.start_ts
        ),
        age_ms: Some(*age_ms),
        why: "other transactions wait for these keys, or have to resolve each expired lock first",
        remedy: "end the transactions in their clients; `flotilla gc run` removes all locks that \
            are older than the life time of versions"
            .to_owned(),
        next: show_lock(largest),
    })
}

/// One finding for each kind of work.
pub(super) fn stuck_work(cluster: &Cluster, stuck_ms: u64) -> Vec<Finding> {
    let answers = cluster.summary.status.stores.iter().flat_map(|row| &row.answer);
    let reported = answers.flat_map(|answer| &answer.stuck_work);
    let reported = reported.chain(&cluster.summary.scheduler.stuck_work).cloned();
    let mut stuck: Vec<_> = reported.chain(unresolvable_lock(cluster)).collect();
    stuck.retain(|work| work.age_ms >= stuck_ms);
    stuck.sort_by_key(|work| Reverse(work.age_ms));
    let of_kind = |kind: Kind| {
        let works: Vec<_> = stuck.iter().filter(|work| work.kind == kind as i32).collect();
        let oldest = works.first()?;
        let (undone, why, remedy) = advice(kind);
        let describe = |work: &&StuckWork| {
            format!("region {} is not {undone}: {}", region_of(cluster, work), work.reason)
        };
        Some(Finding {
            rule: Rule::StuckWork,
            store: None,
            what: listed(works.iter().map(describe), "; "),
            age_ms: Some(oldest.age_ms),
            why,
            remedy: remedy.to_owned(),
            next: format!("region show {}", region_of(cluster, oldest)),
        })
    };
    let kinds = [Kind::Move, Kind::GarbageCollection, Kind::Split, Kind::Merge];
    kinds.into_iter().filter_map(of_kind).collect()
}

/// What is not done to the region, why that matters, and the remedy.
fn advice(kind: Kind) -> (&'static str, &'static str, &'static str) {
    match kind {
        Kind::Split => (
            "split",
            "its data and its load stay on the same stores, and it takes long to move or repair",
            "upgrade the servers that the reason names; for the versions of one key, shorten their \
             life with `flotilla gc set-life`; for one large row, raise the stores' \
             `region_max_bytes`; otherwise see the log of its leader's store",
        ),
        Kind::Merge => (
            "merged",
            "small regions stay, and each attempt may stop the requests to the region for a while",
            "if a store lacks room, free or add space; otherwise see the logs of its stores; \
             `flotilla balance pause merge-small` ends the attempts",
        ),
        Kind::Move => (
            "moved",
            "repairs, drains and balancing do not finish, and each attempt may copy the region",
            "if a store lacks room, free or add space, add a store, or lower `low_space_percent`; \
             otherwise check that the stores of the step reach each other, and see their logs",
        ),
        Kind::GarbageCollection => (
            "garbage-collected",
            "old versions take space and slow down scans",
            "make the region serve the other stores again; the log of its leader's store, and that \
             of the store in charge in `flotilla gc status`, have the errors and keys",
        ),
    }
}

/// The locks that the last round of garbage collection has left alone, if they are still there.
fn unresolvable_lock(cluster: &Cluster) -> Option<StuckWork> {
    let locks = cluster.locks.get(&cluster.gc.as_ref()?.progress?.stuck)?;
    let (now, _) = cluster.timestamp?;
    Some(StuckWork {
        kind: Kind::GarbageCollection.into(),
        region_id: 0,
        key: locks.key.clone(),
        reason: format!("the locks of transaction {} cannot be resolved", locks.start_ts),
        age_ms: text::age_ms(locks.start_ts, now),
    })
}

fn region_of(cluster: &Cluster, work: &StuckWork) -> u64 {
    if work.region_id != 0 {
        return work.region_id;
    }
    let key = codec::encode(&work.key);
    let regions = &cluster.summary.scheduler.regions;
    let mut regions = regions.iter().filter_map(|view| view.region.as_ref());
    regions.rfind(|region| region.start_key <= key).map_or(0, |region| region.id)
}
