//! Prints recovery plans and records, one row for each range.

use admin::text::ids;
use proto::flotillapb::recovered_range::Loss;
use proto::flotillapb::{RecoveredRange, RecoveryPlan};
use serde_json::{Value, json};

use crate::context::Context;
use crate::escape::show;
use crate::failure::Failure;
use crate::verbs::format;
use crate::verbs::region::bounds::Bounds;

const COLUMNS: [&str; 7] = ["regions", "start", "end", "store", "kept", "lost", "new region"];

fn strings<'a>(ids: impl IntoIterator<Item = &'a u64>) -> Vec<String> {
    ids.into_iter().map(u64::to_string).collect()
}

/// What the user agrees to.
pub(super) fn summary(plan: &RecoveryPlan) -> String {
    let empty = plan.ranges.iter().filter(|range| range.survivor.is_none()).count();
    format!(
        "Stores removed permanently: {}. Ranges that continue from one peer and may lose \
         acknowledged writes: {}. Ranges that lose all data: {empty}. Transactions with keys in \
         these ranges may remain partly applied. The other stores restart one by one.",
        ids(&plan.lost_store_ids),
        plan.ranges.len() - empty,
    )
}

pub(super) fn plan(context: &Context, plan: &RecoveryPlan) -> Result<(), Failure> {
    let rows = plan.ranges.iter().map(|range| cells(context, range));
    print(context, &json_of(plan), &COLUMNS, rows.collect())
}

pub(super) fn records(context: &Context, plans: &[RecoveryPlan]) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for plan in plans {
        let head = vec![
            format!("{:08x}", plan.id),
            format::time(plan.applied_at_ms),
            ids(&plan.lost_store_ids),
        ];
        rows.extend(plan.ranges.iter().map(|range| [head.clone(), cells(context, range)].concat()));
    }
    let header = [&["plan", "applied", "lost stores"][..], &COLUMNS].concat();
    print(context, &plans.iter().map(json_of).collect(), &header, rows)
}

fn print(
    context: &Context,
    json: &Value,
    header: &[&str],
    rows: Vec<Vec<String>>,
) -> Result<(), Failure> {
    if context.output.is_json() {
        return context.output.value(json, "");
    }
    context.output.rows(header, &rows)
}

/// The name in JSON, and the description.
fn loss(range: &RecoveredRange) -> (&'static str, &'static str) {
    match range.loss() {
        Loss::LatestWrites => ("latest_writes", "later writes, if any"),
        Loss::Outdated => ("outdated", "later writes; the peer is outdated"),
        Loss::Damaged => ("damaged", "later writes; the peer has wrong data"),
        Loss::Everything => ("everything", "everything: created empty"),
    }
}

fn cells(context: &Context, range: &RecoveredRange) -> Vec<String> {
    let bounds = Bounds::of(&context.output);
    let kept = range.survivor.map_or("nothing".to_owned(), |survivor| {
        let peer = survivor.peer_id;
        let last = range.last_index;
        let unapplied = range.unapplied_entries;
        format!("peer {peer}, log up to {last}, {unapplied} unapplied")
    });
    vec![
        ids(&range.known_region_ids),
        bounds.whole(&range.start_key),
        bounds.whole(&range.end_key),
        range.store_id.to_string(),
        kept,
        loss(range).1.to_owned(),
        range.created.map_or("-".to_owned(), |created| created.region_id.to_string()),
    ]
}

fn json_of(plan: &RecoveryPlan) -> Value {
    let range = |range: &RecoveredRange| {
        let kept = range.survivor.map(|survivor| {
            json!({
                "region": survivor.region_id.to_string(),
                "peer": survivor.peer_id.to_string(),
                "last_index": range.last_index.to_string(),
                "last_term": range.last_term.to_string(),
                "unapplied_entries": range.unapplied_entries.to_string(),
            })
        });
        json!({
            "regions": strings(&range.known_region_ids),
            "start": show(&range.start_key),
            "end": show(&range.end_key),
            "store": range.store_id.to_string(),
            "kept": kept,
            "lost": loss(range).0,
            "new_region": range.created.map(|created| created.region_id.to_string()),
        })
    };
    json!({
        "id": format!("{:08x}", plan.id),
        "applied": (plan.applied_at_ms > 0).then(|| format::time(plan.applied_at_ms)),
        "lost_stores": strings(&plan.lost_store_ids),
        "surviving_stores": strings(&plan.surviving_store_ids),
        "ranges": plan.ranges.iter().map(range).collect::<Vec<_>>(),
    })
}
