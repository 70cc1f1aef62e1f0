//! The notes about keys at which requests conflict or wait.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use admin::text;
use proto::problem_requests::MINUTES;
use scheduler::overview::{Overview, Problem};

use crate::finding::listed;

/// A key with fewer conflicts and waits gets no note.
const REQUESTS_MIN: u64 = 20;
const NOTES_MAX: usize = 3;

/// What the rows of one key say together.
#[derive(Default)]
struct Contention<'a> {
    conflicts: u64,
    waits: u64,
    callers: BTreeSet<&'a str>,
    holders: BTreeSet<&'a str>,
}

impl Contention<'_> {
    fn requests(&self) -> u64 {
        self.conflicts.saturating_add(self.waits)
    }
}

pub(super) fn contention_notes(overview: &Overview) -> Vec<String> {
    let mut by_key = BTreeMap::<&str, Contention<'_>>::new();
    let rows = overview.problem_requests.iter();
    for row in rows.filter(|row| matches!(row.kind, Problem::Conflict | Problem::Wait)) {
        let key = by_key.entry(&row.key).or_default();
        let sum = if row.kind == Problem::Conflict { &mut key.conflicts } else { &mut key.waits };
        *sum = sum.saturating_add(row.count);
        key.callers.insert(&row.caller);
        key.holders.extend(Some(&*row.holder).filter(|holder| !holder.is_empty()));
    }
    let mut keys = Vec::from_iter(by_key);
    keys.retain(|(_, contention)| contention.requests() >= REQUESTS_MIN);
    keys.sort_by_key(|(_, contention)| Reverse(contention.requests()));
    keys.iter().take(NOTES_MAX).map(|(key, contention)| note(key, contention)).collect()
}

fn note(key: &str, Contention { conflicts, waits, callers, holders }: &Contention<'_>) -> String {
    let names =
        |names: &BTreeSet<&str>| listed(names.iter().map(|name| format!("\"{name}\"")), ", ");
    let counts = [(*conflicts, "conflict"), (*waits, "wait")].into_iter();
    let counts = counts.filter(|(count, _)| *count > 0);
    let counts = Vec::from_iter(counts.map(|(count, noun)| text::counted(count as usize, noun)));
    let held = match holders.is_empty() {
        true => String::new(),
        false => format!(", and its lock was held by {}", names(holders)),
    };
    text::line(&format!(
        "the key \"{key}\" is contended: requests of {} had {} there in the last {MINUTES} \
         minutes{held}. Keep its transactions short, or spread its value over several keys. \
         `flotilla top` lists the requests",
        names(callers),
        counts.join(" and "),
    ))
}

#[cfg(test)]
mod tests {
    use scheduler::overview::ProblemRow;

    use super::*;

    #[test]
    fn a_note_sums_up_the_conflicts_and_waits_of_a_key() {
        let row = |(kind, key, caller, holder, count): (_, &str, &str, &str, _)| ProblemRow {
            kind,
            key: key.into(),
            caller: caller.into(),
            holder: holder.into(),
            count,
            ..ProblemRow::default()
        };
        let rows = [
            (Problem::Conflict, "counter", "shop", "", REQUESTS_MIN - 1),
            (Problem::Conflict, "rare", "shop", "", REQUESTS_MIN - 1),
            (Problem::Wait, "counter", "10.0.0.7", "billing", 1),
            (Problem::Slow, "rare", "shop", "", 1000),
        ];
        let overview = Overview { problem_requests: rows.map(row).into(), ..Overview::default() };
        let [note] = &contention_notes(&overview)[..] else { panic!("one note") };
        let expected = "the key \"counter\" is contended: requests of \"10.0.0.7\", \"shop\" had 19 \
            conflicts and 1 wait there in the last 5 minutes, and its lock was held by \"billing\".";
        assert!(note.starts_with(expected), "{note}");
    }
}
