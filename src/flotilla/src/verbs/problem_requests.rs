//! The table of slow, waiting and conflicting requests, as `top` shows it.

use scheduler::overview::{Overview, Problem, ProblemRow};
use serde_json::{Value, json};

use super::format;

/// The key is last, because a terminal cuts the ends of long lines.
pub(super) const COLUMNS: [&str; 8] =
    ["problem", "in 5 min", "longest", "last", "caller", "method", "lock holder", "key"];

/// Keeps `limit` rows in their order. The kinds take turns, so that none displaces another.
pub(super) fn truncate(rows: &mut Vec<ProblemRow>, limit: usize) {
    let kinds = rows.chunk_by(|one, next| one.kind == next.kind);
    let ranks = kinds.flat_map(|of_kind| 0..of_kind.len());
    let mut kept = Vec::from_iter(ranks.zip(0..rows.len()));
    kept.sort_unstable();
    kept.truncate(limit);
    kept.sort_by_key(|(_, position)| *position);
    *rows = kept.into_iter().map(|(_, position)| rows[position].clone()).collect();
}

fn name(kind: Problem) -> &'static str {
    match kind {
        Problem::Conflict => "conflict",
        Problem::Wait => "wait",
        Problem::Slow => "slow",
        Problem::Unknown => "unknown",
    }
}

/// Returns `None` if there are no such requests.
pub(super) fn cells(overview: &Overview) -> Option<Vec<Vec<String>>> {
    let text = |text: &str| if text.is_empty() { "-".to_owned() } else { format::line(text) };
    let cells = |row: &ProblemRow| {
        vec![
            name(row.kind).to_owned(),
            row.count.to_string(),
            format::duration(row.longest_us.div_ceil(1000)),
            format!("{} s ago", overview.time_ms.saturating_sub(row.last_ms) / 1000),
            text(&row.caller),
            text(&row.method),
            text(&row.holder),
            text(&row.key),
        ]
    };
    let rows = &overview.problem_requests;
    (!rows.is_empty()).then(|| rows.iter().map(cells).collect())
}

pub(super) fn json(overview: &Overview) -> Value {
    let object = |row: &ProblemRow| {
        json!({
            "kind": name(row.kind),
            "caller": row.caller,
            "method": row.method,
            "key": row.key,
            "holder": Some(&row.holder).filter(|holder| !holder.is_empty()),
            "store": row.store.to_string(),
            "count": row.count.to_string(),
            "total_us": row.total_us.to_string(),
            "longest_us": row.longest_us.to_string(),
            "last": format::time(row.last_ms),
        })
    };
    overview.problem_requests.iter().map(object).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_conflicts_do_not_displace_a_slow_request() {
        let row = |(kind, count)| ProblemRow { kind, count, ..ProblemRow::default() };
        let conflicts = [9, 8, 7].map(|count| (Problem::Conflict, count));
        let slow = (Problem::Slow, 1);
        let mut rows = Vec::from_iter(conflicts.into_iter().chain([slow]).map(row));
        truncate(&mut rows, 3);
        assert_eq!(rows, [conflicts[0], conflicts[1], slow].map(row));
    }
}
