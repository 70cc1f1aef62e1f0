//! Rules for continuous backups that are behind, and for breaks in history that stay open.

use admin::barriers::unfinished_restores;
use admin::text;
use proto::flotillapb::HistoryBreak;
use proto::flotillapb::history_break::Cause;

use crate::backups::backup_lags;
use crate::facts::Cluster;
use crate::finding::{Finding, Rule, listed, quoted};

pub(super) fn unfinished_restore(cluster: &Cluster) -> Option<Finding> {
    let restores = unfinished_restores(cluster.gc.as_ref()?);
    (!restores.is_empty()).then(|| Finding {
        rule: Rule::UnfinishedRestore,
        store: None,
        what: listed(&restores, "; "),
        age_ms: None,
        why: "programs see only a part of the backup's data",
        remedy: "wait for the restore, continue it, or give it up".to_owned(),
        next: "gc barriers ls".to_owned(),
    })
}

/// If a backup process was stopped on purpose, its backup is not reported until it is `gc_life_ms`
/// behind.
pub(super) fn stale_backup(cluster: &Cluster, stuck_ms: u64) -> Option<Finding> {
    let pause_ms = cluster.gc.as_ref().map_or(u64::MAX, |gc| gc.life_ms);
    let mut stale = backup_lags(cluster);
    stale.retain(|lag| lag.age_ms >= stuck_ms && (!lag.is_stopped || lag.age_ms >= pause_ms));
    let first = stale.first()?;
    Some(Finding {
        rule: Rule::StaleBackup,
        store: None,
        what: listed(&stale, "; "),
        age_ms: stale.iter().map(|lag| lag.age_ms).max(),
        why: "a loss of the cluster would cost the commits since then",
        remedy: format!(
            "see what `backup follow` prints, or start it again; if the backup is no longer \
             wanted, `flotilla backup end {}`",
            first.id
        ),
        next: "gc barriers ls".to_owned(),
    })
}

/// A break with an expiry time is not reported: either its operation is still running, or the break
/// closes by itself.
pub(super) fn open_break(cluster: &Cluster, stuck_ms: u64) -> Option<Finding> {
    let oldest = open_breaks(cluster).find(|one| one.expires == 0)?;
    let age_ms = text::age_ms(oldest.begin, cluster.present()?);
    (age_ms >= stuck_ms).then(|| Finding {
        rule: Rule::OpenBreak,
        store: None,
        what: describe(oldest),
        age_ms: Some(age_ms),
        why: "watches, backups and gateways of its keys cannot go on",
        remedy: remedy(oldest),
        next: "status".to_owned(),
    })
}

/// The warnings of `status`: backups that are `stuck_ms` behind, and open breaks.
pub(crate) fn history_warnings(cluster: &Cluster, stuck_ms: u64) -> Vec<String> {
    let stale = stale_backup(cluster, stuck_ms)
        .map(|found| format!("a continuous backup is behind: {}", found.remedy));
    stale.into_iter().chain(open_break_notes(cluster)).collect()
}

/// A line for each open break, with what ends it.
pub(super) fn open_break_notes(cluster: &Cluster) -> Vec<String> {
    open_breaks(cluster).map(|one| format!("{}: {}", describe(one), remedy(one))).collect()
}

/// The open breaks, the oldest first. Restores have a rule of their own.
fn open_breaks(cluster: &Cluster) -> impl Iterator<Item = &HistoryBreak> {
    let breaks = cluster.history.breaks.iter().flat_map(|record| &record.breaks);
    breaks.filter(|one| one.is_open() && one.cause() != Cause::Restore)
}

fn describe(one: &HistoryBreak) -> String {
    format!("a break in history is open since {}, for {one}", text::unix_time(one.wall_ms))
}

fn remedy(one: &HistoryBreak) -> String {
    let name = text::line(&one.name);
    let finish = match one.cause() {
        Cause::DirectoryCopiedBack => format!("start {}", name.replace('/', " ")),
        Cause::Recovery => "wait for `recover apply`, or repeat it".to_owned(),
        _ => "wait for its command, or repeat it".to_owned(),
    };
    match one.expires {
        0 => format!("{finish}; to give it up, `flotilla gc barriers rm {}`", quoted(&name)),
        expires => format!("{finish}; the break expires at {}", text::time(expires)),
    }
}
