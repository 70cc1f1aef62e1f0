//! Rules for the disks, limits and ports of servers.

use admin::text;
use client::StoreRow;
use proto::flotillapb::StoreView;

use crate::facts::{Facts, longest_uptime_ms};
use crate::finding::{Finding, Rule, listed};

/// Below this, servers also warn in their logs.
const OPEN_FILES_MIN: u64 = 4096;
/// Shorter stalls occur under heavy load.
const STALL_MS_MIN: u64 = 3000;
const SPACE_REMEDY: &str = "free or add space, add a store, or delete data";

pub(super) fn slow_disk(row: &StoreRow, view: &StoreView) -> Option<Finding> {
    let disk = view.stats.as_ref().filter(|_| row.answer.is_ok())?.disk_conditions?;
    let (rule, what, age_ms) = match disk.stalled_ms.filter(|ms| *ms >= STALL_MS_MIN) {
        Some(stalled_ms) => (Rule::HungDisk, "does not respond".to_owned(), stalled_ms),
        None => {
            let what = format!("takes {} for a sync", text::duration(disk.sync_us / 1000));
            (Rule::SlowDisk, what, disk.slow_ms?)
        }
    };
    let id = row.id();
    Some(Finding {
        rule,
        store: Some(row.store.id),
        what: format!("the disk of store {id} at {} {what}", row.store.address),
        age_ms: Some(age_ms.saturating_add(view.heard_ms_ago)),
        why: "every write that needs this store for its majority waits for that disk",
        remedy: format!(
            "take other load off the disk; to replace it, add a store and `flotilla store drain {id}`"
        ),
        next: "top".to_owned(),
    })
}

/// This rule needs no scheduler: without one, `view` is `None`.
pub(super) fn full_disk(row: &StoreRow, view: Option<&StoreView>) -> Option<Finding> {
    let problem = &row.answer.as_ref().ok()?.disk_problem;
    let stats = view.and_then(|view| view.stats.as_ref());
    let left = stats.map_or(String::new(), |stats| {
        format!(" (it has 0 B of {} left for data)", text::size(stats.capacity))
    });
    (!problem.is_empty()).then(|| Finding {
        rule: Rule::FullDisk,
        store: Some(row.store.id),
        what: format!("store {} at {}: {problem}{left}", row.id(), row.store.address),
        // A disk that has filled up since the last measurement has no age yet.
        age_ms: view.and_then(|view| {
            let low_ms = stats?.disk_conditions?.low_space_ms;
            Some(low_ms.unwrap_or(0).saturating_add(view.heard_ms_ago))
        }),
        why: "it refuses new data, and its peers may fall behind",
        remedy: SPACE_REMEDY.to_owned(),
        next: view.map_or("members".to_owned(), |_| format!("store status {}", row.id())),
    })
}

pub(super) fn low_space(row: &StoreRow, view: &StoreView) -> Option<Finding> {
    let stats = view.stats.as_ref().filter(|_| row.answer.is_ok())?;
    let low_ms = stats.disk_conditions?.low_space_ms?;
    Some(Finding {
        rule: Rule::LowSpace,
        store: Some(row.store.id),
        what: format!(
            "store {} at {} has {} of {} left for data",
            row.id(),
            row.store.address,
            text::size(stats.available),
            text::size(stats.capacity)
        ),
        age_ms: Some(low_ms.saturating_add(view.heard_ms_ago)),
        why: "when that is used up, it refuses new data",
        remedy: SPACE_REMEDY.to_owned(),
        next: format!("store status {}", row.id()),
    })
}

pub(super) fn file_limit(facts: &Facts) -> Option<Finding> {
    let low = facts.servers().filter_map(|server| {
        let limit = server.metric("open_files_limit").filter(|limit| *limit < OPEN_FILES_MIN)?;
        Some((server, format!("{} at {} may open only {limit} files", server.name, server.address)))
    });
    let (servers, limits): (Vec<_>, Vec<_>) = low.unzip();
    (!servers.is_empty()).then(|| Finding {
        rule: Rule::FileLimit,
        store: None,
        what: listed(limits, "; "),
        age_ms: longest_uptime_ms(servers),
        why: "with more data or clients, files are reopened all the time and connections refused",
        remedy: format!(
            "raise the hard limit to {OPEN_FILES_MIN} or more (`ulimit -n`, LimitNOFILE in systemd); \
             restart one server at a time, each when `flotilla status` reports no problem"
        ),
        next: "status".to_owned(),
    })
}

pub(super) fn plaintext(facts: &Facts) -> Option<Finding> {
    let exposed = || facts.servers().filter(|server| server.is_exposed());
    exposed().next()?;
    let names = listed(exposed().map(|server| &server.name), ", ");
    Some(Finding {
        rule: Rule::Plaintext,
        store: None,
        what: format!("plaintext beyond loopback at {names}"),
        age_ms: longest_uptime_ms(exposed()),
        why: "whoever reaches these ports can read and delete all data",
        remedy: security::PLAINTEXT_REMEDY.to_owned(),
        next: "token create".to_owned(),
    })
}
