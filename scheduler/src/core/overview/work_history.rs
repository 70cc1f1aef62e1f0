//! How the work was spread over the key space in the last minutes. No decision depends on it.
//!
//! A row stands for an interval, and is made at its start. It is made again whenever the work has
//! doubled since, so that a load which begins and ends within the interval is not missed.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::core::cluster::region_info::{RegionInfo, before_end};
use crate::core::cluster::regions::RegionTree;
use crate::overview::{SEGMENTS_MAX, WorkRow};

/// The time from one row to the next, unless a row takes longer. Busy regions report this often.
const ROW_INTERVAL_MS: u64 = 10_000;
const ROWS_KEPT: usize = 60;
/// The regions that one tick adds to a row.
const REGIONS_PER_TICK: usize = 1024;

/// The work of all regions at one time, in up to [`SEGMENTS_MAX`] adjacent ranges.
#[derive(Clone, Debug, Default)]
struct Row {
    time_ms: u64,
    /// The start of each range, and its work.
    cells: Vec<(Bytes, u64)>,
}

/// A row to which regions are being added.
#[derive(Clone, Debug)]
struct UnfinishedRow {
    row: Row,
    /// Whether the latest row is of the same interval.
    replaces_latest: bool,
    regions_per_cell: usize,
    regions_added: usize,
    next_key: Bytes,
}

/// The latest rows, the oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkHistory {
    rows: VecDeque<Arc<Row>>,
    unfinished: Option<UnfinishedRow>,
    next_row_ms: u64,
    /// The work of all stores when the latest row was begun.
    row_work: u64,
}

impl WorkHistory {
    pub(crate) fn tick(&mut self, tree: &RegionTree, unix_ms: u64, now_ms: u64) {
        let work = tree.total_work();
        let is_due = now_ms >= self.next_row_ms;
        if self.unfinished.is_none() && (is_due || work / 2 > self.row_work) {
            if is_due {
                self.next_row_ms = now_ms + ROW_INTERVAL_MS;
            }
            self.row_work = work;
            self.unfinished = Some(UnfinishedRow {
                row: Row { time_ms: unix_ms, cells: Vec::new() },
                replaces_latest: !is_due,
                regions_per_cell: tree.len().div_ceil(SEGMENTS_MAX).max(1),
                regions_added: 0,
                next_key: Bytes::new(),
            });
        }
        // Without work, the rest of a row is known without a look at the regions.
        let is_finished = |row: &mut UnfinishedRow| work == 0 || !row.add_regions(tree);
        if let Some(finished) = self.unfinished.take_if(is_finished) {
            if finished.replaces_latest {
                self.rows.pop_back();
            } else if self.rows.len() == ROWS_KEPT {
                self.rows.pop_front();
            }
            self.rows.push_back(Arc::new(finished.row));
        }
    }

    /// The rows, with a column for each range from one of `starts` to the next, or to `end`.
    pub(super) fn in_columns(&self, starts: &[Bytes], end: &[u8]) -> Vec<WorkRow> {
        let project =
            |row: &Arc<Row>| WorkRow { time_ms: row.time_ms, work: row.in_columns(starts, end) };
        self.rows.iter().map(project).collect()
    }
}

impl UnfinishedRow {
    /// Adds the next regions. Returns whether more follow.
    fn add_regions(&mut self, tree: &RegionTree) -> bool {
        let cells = &mut self.row.cells;
        let mut last: Option<&RegionInfo> = None;
        for info in tree.entries_from(&self.next_key, REGIONS_PER_TICK) {
            // Until the parts of a split are measured, one of them has the work of all.
            let continues_split =
                !info.work.is_measured && last.is_some_and(|last| !last.work.is_measured);
            let is_due = self.regions_added.is_multiple_of(self.regions_per_cell);
            if is_due && !continues_split && cells.len() < SEGMENTS_MAX {
                cells.push((Bytes::copy_from_slice(&info.meta.start_key), 0));
            }
            if let Some((_, work)) = cells.last_mut() {
                *work = work.saturating_add(info.total_work());
            }
            self.regions_added += 1;
            last = Some(info);
        }
        self.next_key = last.map(|info| info.meta.end_key.clone()).unwrap_or_default();
        !self.next_key.is_empty()
    }
}

impl Row {
    /// Divides the work of each cell equally among the columns that it overlaps.
    fn in_columns(&self, starts: &[Bytes], end: &[u8]) -> Vec<u64> {
        let mut columns = vec![0_u64; starts.len()];
        for (at, (cell_start, work)) in self.cells.iter().enumerate() {
            if !before_end(cell_start, end) {
                break;
            }
            let cell_end = self.cells.get(at + 1).map_or(&[][..], |(start, _)| start);
            let first = starts.partition_point(|start| start <= cell_start).saturating_sub(1);
            let beyond = starts.partition_point(|start| before_end(start, cell_end));
            for column in columns.iter_mut().take(beyond).skip(first) {
                *column = column.saturating_add(work / (beyond - first) as u64);
            }
        }
        columns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_work_is_shown_in_the_columns_of_the_present_regions() {
        let cells = [("", 10), ("c", 60), ("m", 7), ("p", 5)];
        let row = Row { time_ms: 0, cells: cells.map(|(start, work)| (start.into(), work)).into() };
        let columns = |starts: &[&'static str], end: &str| {
            row.in_columns(&Vec::from_iter(starts.iter().copied().map(Bytes::from)), end.as_bytes())
        };
        assert_eq!(columns(&["", "c", "m", "p"], ""), [10, 60, 7, 5]);
        assert_eq!(columns(&["", "c", "d", "e", "m"], ""), [10, 20, 20, 20, 12]);
        assert_eq!(columns(&["m"], "p"), [7]);
        assert_eq!(columns(&[], ""), [0; 0]);
    }
}
