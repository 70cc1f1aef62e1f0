//! Divides the keys of a base or a backlog into tasks.

use bytes::Bytes;
use client::ScanOptions;
use futures::{StreamExt, TryStreamExt, stream};
use proto::boundary::first_key_from;
use proto::limits::KEY_BYTES_MAX;
use rangemap::RangeMap;

use super::CopyState;
use super::portions::{Portion, Task};
use crate::cluster::Cluster;
use crate::continuous::names::Part;
use crate::continuous::pieces::piece_bytes_for;
use crate::error::Result;
use crate::format::{KeyRange, Outline, Section};

/// The most tasks of one section.
const TASKS_MAX: usize = 64;
/// However little data they have, there is a task for this many regions.
const REGIONS_PER_TASK: usize = 16;
/// The tasks that are searched for a first raw key at once.
const SEARCHES_MAX: usize = 16;

/// The size of the data with one prefix, and the keys at which their tasks begin.
pub(crate) struct Layout {
    prefix: Bytes,
    estimated_bytes: u64,
    piece_bytes: u64,
    /// These are the starts of regions, in ascending order.
    raw_cuts: Vec<Bytes>,
    transactional_cuts: Vec<Bytes>,
}

impl Layout {
    pub(crate) async fn read(
        cluster: &dyn Cluster,
        prefix: Bytes,
        piece_bytes: Option<u64>,
    ) -> Result<Layout> {
        let estimated_bytes = cluster.approximate_bytes(&prefix).await?;
        let piece_bytes = piece_bytes.unwrap_or(piece_bytes_for(estimated_bytes));
        let pieces = (estimated_bytes / piece_bytes) as usize;
        let starts = cluster.region_starts().await?;
        let keys = KeyRange::prefix(&prefix);
        let transactional_starts = starts.iter().map(|start| first_key_from(start)).collect();
        Ok(Layout {
            prefix,
            estimated_bytes,
            piece_bytes,
            raw_cuts: choose_cuts(starts, &keys, pieces),
            transactional_cuts: choose_cuts(transactional_starts, &keys, pieces),
        })
    }

    /// The tasks of raw data that have any key now. The others get all their keys as changes.
    pub(crate) async fn find_raw_tasks(&self, cluster: &dyn Cluster) -> Result<Vec<Task>> {
        let mut searches = Vec::new();
        for section in Section::ALL {
            let Some(cf) = section.raw_cf() else { continue };
            let all_keys = Portion::of_values(section, KeyRange::prefix(&self.prefix));
            for task in cut_into_tasks(vec![all_keys], &self.raw_cuts) {
                searches.push(async move {
                    let KeyRange { start, end } = task.portions[0].keys();
                    let first_key = ScanOptions {
                        limit: Some(1),
                        keys_only: true,
                        ..ScanOptions::range(start, end)
                    };
                    cluster.scan_raw(cf, first_key).next().await.map(|found| found.map(|_| task))
                });
            }
        }
        let found: Vec<Option<Task>> =
            stream::iter(searches).buffered(SEARCHES_MAX).try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }

    pub(crate) fn plan_base(
        &self,
        base: Part,
        outline: &Outline,
        raw_tasks: Vec<Task>,
    ) -> CopyState {
        let all_keys = Portion::of_values(Section::Transactional, KeyRange::prefix(&self.prefix));
        let mut tasks = cut_into_tasks(vec![all_keys], &self.transactional_cuts);
        tasks.extend(raw_tasks);
        self.state(base, outline, tasks)
    }

    /// Plans the commits of the `changed` ranges, and the values of those that the outline clears.
    pub(crate) fn plan_backlog(
        &self,
        period: Part,
        outline: &Outline,
        changed: Vec<KeyRange>,
    ) -> CopyState {
        let section = Section::Transactional;
        let mut is_cleared = RangeMap::new();
        for keys in changed {
            is_cleared.insert(section.places(&keys), false);
        }
        for cleared in outline.cleared.iter().filter(|cleared| cleared.section == section) {
            is_cleared.insert(section.places(&cleared.keys), true);
        }
        let portions = is_cleared.into_iter().map(|(places, is_cleared)| match is_cleared {
            true => Portion::of_values(section, Section::keys_at(places)),
            false => Portion::of_commits(Section::keys_at(places), period.after),
        });
        self.state(period, outline, cut_into_tasks(portions.collect(), &self.transactional_cuts))
    }

    fn state(&self, period: Part, outline: &Outline, mut tasks: Vec<Task>) -> CopyState {
        // Workers take the last task first.
        tasks.reverse();
        CopyState {
            first_tasks: tasks.len() as u64,
            tasks,
            pieces: Vec::new(),
            outline: outline.encode(period),
            piece_bytes: self.piece_bytes,
            estimated_bytes: self.estimated_bytes,
        }
    }
}

/// Chooses among the starts of regions so that tasks have equally many, and about a piece or more.
fn choose_cuts(mut starts: Vec<Bytes>, keys: &KeyRange, pieces: usize) -> Vec<Bytes> {
    starts.retain(|start| {
        start.len() <= KEY_BYTES_MAX && *start > keys.start && keys.contains(start)
    });
    starts.dedup();
    let regions = starts.len() + 1;
    let tasks = pieces.max(regions / REGIONS_PER_TASK).clamp(1, TASKS_MAX);
    let regions_per_task = regions.div_ceil(tasks);
    starts.into_iter().skip(regions_per_task - 1).step_by(regions_per_task).collect()
}

/// Both the portions and the cuts are in ascending order, and so are the tasks.
fn cut_into_tasks(mut portions: Vec<Portion>, cuts: &[Bytes]) -> Vec<Task> {
    let mut tasks = Vec::new();
    for cut in cuts.iter().rev().chain([&Bytes::new()]) {
        let mut task = Task::default();
        while let Some(last) = portions.pop() {
            let (before, behind) = last.split_at(cut);
            task.portions.extend(behind);
            if let Some(before) = before {
                portions.push(before);
                break;
            }
        }
        tasks.extend((!task.portions.is_empty()).then_some(task));
    }
    tasks.reverse();
    tasks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn portion(start: &'static str, end: &'static str) -> Portion {
        Portion::of_values(Section::Raw, KeyRange { start: start.into(), end: end.into() })
    }

    #[test]
    fn tasks_have_all_portions_and_end_at_the_cuts() {
        let portions = vec![portion("", "b"), portion("c", "e"), portion("x", "")];
        let tasks = cut_into_tasks(portions, &["d".into(), "e".into(), "m".into()]);
        let expected = [
            vec![portion("c", "d"), portion("", "b")],
            vec![portion("d", "e")],
            vec![portion("x", "")],
        ];
        assert_eq!(tasks, expected.map(|portions| Task { portions }));
    }

    #[test]
    fn the_number_of_tasks_follows_the_data_and_the_regions_up_to_a_limit() {
        let tasks = |regions: usize, pieces| {
            let starts = (1..regions).map(|number| format!("{number:05}").into()).collect();
            choose_cuts(starts, &KeyRange::default(), pieces).len() + 1
        };
        assert_eq!(
            [tasks(1, 100), tasks(8, 0), tasks(8, 4), tasks(160, 0), tasks(10_000, 1024)],
            [1, 1, 4, 10, 64]
        );
    }
}
