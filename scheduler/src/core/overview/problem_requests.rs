//! Joins the stores' tables of slow, waiting and conflicting requests.

use proto::escape;
use proto::ids::StoreId;
use proto::pdpb::ProblemRequests;
use proto::pdpb::problem_requests::Kind;
use proto::problem_requests::{REPORTED_ROWS_MAX, keep_heaviest};

use crate::core::Scheduler;
use crate::overview::{Problem, ProblemRow};

/// The rows of each kind in the overview.
const ROWS_MAX: usize = 2 * REPORTED_ROWS_MAX;

impl Scheduler {
    /// Replaces the table of a store whose heartbeat was accepted.
    pub(crate) fn report_problem_requests(&mut self, store: StoreId, rows: Vec<ProblemRequests>) {
        if let Some(store) = self.stores.get_mut(store) {
            store.problem_requests = rows;
        }
    }

    /// The rows that matter most. Gateways take turns by conflicts and locks on their own keys,
    /// which their users cannot change. So only their slow requests are listed.
    pub(super) fn problem_requests(&self, now_ms: u64, time_ms: u64) -> Vec<ProblemRow> {
        let gateway_prefixes = self.gateway_prefixes();
        let is_listed = |row: &ProblemRequests| {
            row.kind() == Kind::Slow
                || !gateway_prefixes.iter().any(|prefix| row.key.starts_with(prefix))
        };
        let mut rows: Vec<(u64, ProblemRequests)> = Vec::new();
        for store in self.stores.iter().filter(|it| !it.is_disconnected(&self.settings, now_ms)) {
            for row in store.problem_requests.iter().filter(|row| is_listed(row)) {
                let age_ms = row.age_ms.saturating_add(store.heartbeat_age_ms(now_ms));
                rows.push((store.meta.id, ProblemRequests { age_ms, ..row.clone() }));
            }
        }
        join_equal(&mut rows);
        keep_heaviest(&mut rows, ROWS_MAX, |(_, row)| row);
        let shown = |(store, row): (u64, ProblemRequests)| ProblemRow {
            kind: match row.kind() {
                Kind::Conflict => Problem::Conflict,
                Kind::Wait => Problem::Wait,
                Kind::Slow => Problem::Slow,
                Kind::Unknown => Problem::Unknown,
            },
            caller: row.caller.clone(),
            method: row.method.clone(),
            key: escape::show(&row.key) + if row.is_key_truncated { "…" } else { "" },
            holder: row.holder.clone(),
            store,
            count: row.count,
            total_us: row.total_us,
            longest_us: row.longest_us,
            last_ms: time_ms.saturating_sub(row.age_ms),
        };
        rows.into_iter().map(shown).collect()
    }
}

/// Sums up the rows that differ only in their store, as they do after a change of leader. The sum
/// has the store and the holder of the latest request.
fn join_equal(rows: &mut Vec<(u64, ProblemRequests)>) {
    fn id(row: &ProblemRequests) -> (i32, &[u8], &str, &str) {
        (row.kind, &row.key[..], &row.caller, &row.method)
    }
    rows.sort_by(|(_, one), (_, other)| (id(one), one.age_ms).cmp(&(id(other), other.age_ms)));
    rows.dedup_by(|(_, earlier), (_, sum)| {
        let is_equal = id(earlier) == id(sum);
        if is_equal {
            sum.count = sum.count.saturating_add(earlier.count);
            sum.total_us = sum.total_us.saturating_add(earlier.total_us);
            sum.longest_us = sum.longest_us.max(earlier.longest_us);
        }
        is_equal
    });
}

#[cfg(test)]
mod tests {
    use proto::flotillapb::GatewayRegistration;
    use proto::pdpb::StoreStats;

    use super::*;
    use crate::core::test_leader::Leader;
    use crate::overview::Selection;

    #[test]
    fn the_tables_of_connected_stores_are_joined_without_the_contention_of_gateways() {
        let Leader { core, now_ms, .. } = &mut Leader::with_stores();
        let gateway = GatewayRegistration { prefix: "etcd/".into(), ..Default::default() };
        core.registrations.gateways.push(gateway);
        let row = |kind: Kind, key: &'static str, count| ProblemRequests {
            kind: kind.into(),
            key: key.into(),
            is_key_truncated: key.len() > 9,
            count,
            ..Default::default()
        };
        let first = vec![row(Kind::Slow, "etcd/k/a", 1), row(Kind::Conflict, "a\n", 2)];
        let second = vec![row(Kind::Conflict, "etcd/l/1", 9), row(Kind::Conflict, "long/key/1", 3)];
        for (store_id, rows) in [(1, first), (2, second)] {
            core.store_heartbeat(StoreStats { store_id, ..Default::default() }, *now_ms).unwrap();
            core.report_problem_requests(store_id.into(), rows);
        }
        let rows = core.overview(Selection::default(), *now_ms).problem_requests;
        let rows = Vec::from_iter(rows.iter().map(|row| (row.kind, &*row.key, row.store)));
        let expected = [
            (Problem::Conflict, "long/key/1…", 2),
            (Problem::Conflict, r"a\n", 1),
            (Problem::Slow, "etcd/k/a", 1),
        ];
        assert_eq!(rows, expected);

        let later_ms = core.time.at(*now_ms) + core.settings.store_disconnect_ms;
        assert_eq!(core.problem_requests(later_ms, later_ms), []);
    }

    #[test]
    fn the_rows_of_a_key_whose_leader_has_moved_are_summed_up() {
        let row = |store, key: &'static str, count, age_ms| {
            (store, ProblemRequests { key: key.into(), count, age_ms, ..Default::default() })
        };
        let mut rows = vec![row(1, "k", 5, 900), row(1, "other", 1, 0), row(2, "k", 7, 100)];
        join_equal(&mut rows);
        assert_eq!(rows, [row(2, "k", 12, 100), row(1, "other", 1, 0)]);
    }
}
