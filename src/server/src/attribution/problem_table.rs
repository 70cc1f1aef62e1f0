//! The slow, waiting and conflicting requests of the last minutes, summed up by caller, method and
//! key.
//!
//! Each minute has a fixed number of rows for each kind of problem. When they are used up, a new
//! row replaces the one of the lowest rank and inherits that rank (the Space-Saving algorithm). So
//! a frequent key stays among any number of rare ones. A row counts only its own requests, so the
//! counts are lower bounds.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::pdpb::ProblemRequests;
use proto::pdpb::problem_requests::Kind;
use proto::problem_requests::{MINUTES, REPORTED_ROWS_MAX, keep_heaviest, weight};

use super::names::{CallerName, ShortKey};

/// The rows of one kind in one minute.
const ROWS_MAX: usize = 32;
const MINUTE_US: u64 = 60_000_000;

/// What has happened to a request.
#[derive(Clone, Debug)]
pub(crate) struct Problem {
    pub(crate) kind: Kind,
    pub(crate) key: ShortKey,
    /// The client whose lock was in the way, if it is known.
    pub(crate) holder: Option<CallerName>,
}

/// The rows by their minute and kind. Times are microseconds on a monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct ProblemTable(Mutex<BTreeMap<(u64, Kind), Vec<Row>>>);

/// What the requests of a row have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RowId {
    key: ShortKey,
    caller: CallerName,
    method: &'static str,
}

#[derive(Debug)]
struct Row {
    id: RowId,
    sums: Sums,
    inherited_rank: u64,
}

#[derive(Debug, Default)]
struct Sums {
    count: u64,
    total_us: u64,
    longest_us: u64,
    last_us: u64,
    holder: Option<CallerName>,
}

impl Sums {
    fn add(&mut self, later: &Sums) {
        self.count += later.count;
        self.total_us += later.total_us;
        self.longest_us = self.longest_us.max(later.longest_us);
        self.last_us = self.last_us.max(later.last_us);
        if later.holder.is_some() {
            self.holder.clone_from(&later.holder);
        }
    }
}

impl Row {
    fn rank(&self) -> u64 {
        self.inherited_rank + weight(self.sums.count, self.sums.total_us)
    }
}

fn is_recent(minute: u64, now_us: u64) -> bool {
    minute + MINUTES > now_us / MINUTE_US
}

impl ProblemTable {
    /// Adds a request that is answered now.
    pub(crate) fn add(
        &self,
        Problem { kind, key, holder }: Problem,
        caller: CallerName,
        method: &'static str,
        took_us: u64,
        now_us: u64,
    ) {
        let id = RowId { key, caller, method };
        let sums =
            Sums { count: 1, total_us: took_us, longest_us: took_us, last_us: now_us, holder };
        let mut table = self.0.lock();
        table.retain(|(minute, _), _| is_recent(*minute, now_us));
        let rows = table.entry((now_us / MINUTE_US, kind)).or_default();
        if let Some(row) = rows.iter_mut().find(|row| row.id == id) {
            row.sums.add(&sums);
        } else if rows.len() < ROWS_MAX {
            rows.push(Row { id, sums, inherited_rank: 0 });
        } else if let Some(lowest) = rows.iter_mut().min_by_key(|row| row.rank()) {
            *lowest = Row { id, sums, inherited_rank: lowest.rank() };
        }
    }

    /// The rows that matter most, summed over the last minutes.
    pub(crate) fn report(&self, now_us: u64) -> Vec<ProblemRequests> {
        let mut joined = BTreeMap::<(Kind, RowId), Sums>::new();
        let table = self.0.lock();
        for ((_, kind), rows) in table.iter().filter(|((minute, _), _)| is_recent(*minute, now_us))
        {
            for row in rows {
                joined.entry((*kind, row.id.clone())).or_default().add(&row.sums);
            }
        }
        drop(table);
        let message = |((kind, id), sums): ((Kind, RowId), Sums)| ProblemRequests {
            kind: kind.into(),
            caller: id.caller.to_string(),
            method: id.method.to_owned(),
            key: Bytes::copy_from_slice(id.key.as_bytes()),
            is_key_truncated: id.key.is_truncated,
            holder: sums.holder.map(|holder| holder.to_string()).unwrap_or_default(),
            count: sums.count,
            total_us: sums.total_us,
            longest_us: sums.longest_us,
            age_ms: now_us.saturating_sub(sums.last_us) / 1000,
        };
        let mut rows = joined.into_iter().map(message).collect();
        keep_heaviest(&mut rows, REPORTED_ROWS_MAX, |row| row);
        rows
    }
}

#[cfg(test)]
mod tests {
    use proto::problem_requests::SLOW_US;

    use super::*;

    fn add(table: &ProblemTable, kind: Kind, key: &str, took_us: u64, now_us: u64) {
        let problem = Problem { kind, key: ShortKey::new(key.as_bytes()), holder: None };
        table.add(problem, CallerName::Known("shop".into()), "KvGet", took_us, now_us);
    }

    #[test]
    fn requests_are_summed_up_until_their_minute_is_too_old() {
        let table = ProblemTable::default();
        add(&table, Kind::Wait, "k", 700, 0);
        add(&table, Kind::Wait, "k", 100, 1);
        add(&table, Kind::Wait, "k", 200, 2 * MINUTE_US);
        let sums = |minute| {
            let rows = table.report(minute * MINUTE_US).into_iter();
            Vec::from_iter(rows.map(|row| (row.count, row.total_us, row.longest_us, row.age_ms)))
        };
        assert_eq!(sums(MINUTES - 1), [(3, 1000, 700, 120_000)]);
        assert_eq!(sums(MINUTES), [(1, 200, 200, 180_000)]);
        assert_eq!(sums(MINUTES + 2), []);
    }

    #[test]
    fn a_frequent_key_enters_a_full_table_and_stays_among_many_rare_ones() {
        let table = ProblemTable::default();
        for number in 0..5 * ROWS_MAX {
            add(&table, Kind::Conflict, &format!("earlier/{}", number % ROWS_MAX), 0, 0);
        }
        for number in 0..10_000 {
            add(&table, Kind::Conflict, &format!("rare/{number}"), 0, 0);
            if number % 10 == 0 {
                add(&table, Kind::Conflict, "counter", 0, 0);
            }
        }
        let rows = table.report(0);
        assert_eq!(rows.len(), REPORTED_ROWS_MAX);
        assert_eq!((&rows[0].key[..], rows[0].count, rows[1].count), (&b"counter"[..], 1000, 1));
    }

    #[test]
    fn many_slow_requests_displace_no_conflict_and_the_table_stays_bounded() {
        let table = ProblemTable::default();
        for minute in 0..3 * MINUTES {
            add(&table, Kind::Conflict, "counter", 0, minute * MINUTE_US);
            for number in 0..1000 {
                add(&table, Kind::Slow, &number.to_string(), SLOW_US, minute * MINUTE_US);
            }
        }
        let kept: usize = table.0.lock().values().map(Vec::len).sum();
        assert_eq!(kept, MINUTES as usize * (ROWS_MAX + 1));
        let first = table.report((3 * MINUTES - 1) * MINUTE_US).remove(0);
        assert_eq!((first.kind(), first.count), (Kind::Conflict, MINUTES));
    }
}
