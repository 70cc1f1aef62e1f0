//! The data files of a column family, and estimates of the garbage in them.
//!
//! The estimates use only the size, the bounds and the numbers of entries of each file. They assume
//! that an entry replaces or deletes an older one of average size.

use std::ops::Range;

use bytes::Bytes;

use super::errors::classify;
use super::file_sizes::FileSizes;
use super::open_databases::Db;
use crate::{Cf, KeyRange, Result};

/// Data are compacted if one part in this many is garbage. This bounds both the space that garbage
/// takes, and the bytes that are rewritten for each byte that is freed.
const GARBAGE_DIVISOR: u64 = 5;

/// Fewer bytes of garbage than this are not worth a compaction.
pub(super) const GARBAGE_BYTES_MIN: u64 = 4 << 20;

/// Fewer tombstones than this are not worth a compaction, unless they delete [`GARBAGE_BYTES_MIN`].
pub(super) const TOMBSTONES_MIN: u64 = 1000;

#[derive(Clone, Debug)]
struct File {
    level: i32,
    /// The keys and tombstones of the file are in `[start, end)`.
    start: Bytes,
    end: Bytes,
    bytes: u64,
    /// The number of entries, tombstones included. For some time after a restart, RocksDB may
    /// report 0.
    entries: u64,
    tombstones: u64,
}

/// The files of one column family, ordered by level, then by key.
#[derive(Debug, Default)]
pub(super) struct Files(Vec<File>);

impl Files {
    /// The files of each column family, by [`Cf::index`].
    pub(super) fn list(db: &Db) -> Result<[Files; Cf::COUNT]> {
        let mut all: [Files; Cf::COUNT] = Default::default();
        for file in db.live_files().map_err(|error| classify("list the data files", error))? {
            let cf = Cf::ALL.into_iter().find(|cf| cf.name() == file.column_family_name);
            all[cf.expect("other families are refused on open").index()].0.push(File {
                level: file.level,
                start: file.start_key.unwrap_or_default().into(),
                end: successor(&file.end_key.unwrap_or_default()),
                bytes: file.size as u64,
                entries: file.num_entries,
                tombstones: file.num_deletions,
            });
        }
        for files in &mut all {
            files.0.sort_by(|a, b| (a.level, &a.start).cmp(&(b.level, &b.start)));
        }
        Ok(all)
    }

    pub(super) fn bytes(&self) -> u64 {
        bytes(&self.0)
    }

    pub(super) fn largest_bytes(&self) -> u64 {
        self.0.iter().map(|file| file.bytes).max().unwrap_or(0)
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// The bounds of groups of small neighbours that fit into one file of the last level. No file
    /// is below a group, so its compaction rewrites little else.
    pub(super) fn small_neighbours(&self, sizes: FileSizes) -> Vec<Range<Bytes>> {
        let levels: Vec<&[File]> = self.0.chunk_by(|a, b| a.level == b.level).collect();
        let Some(last_level) = levels.last() else { return Vec::new() };
        let joined_bytes = sizes.in_last_level(bytes(*last_level)).min(sizes.joined_bytes_max);
        let mut found = Vec::new();
        for (depth, level) in levels.iter().enumerate().filter(|(_, files)| files[0].level > 0) {
            let runs = level.split(|file| file.bytes > joined_bytes / 2);
            for group in runs.flat_map(|run| groups_within(run, joined_bytes)) {
                let end = group[group.len() - 1].end.clone();
                let joined = File { end, ..group[0].clone() };
                let mut below = levels[depth + 1..].iter().flat_map(|l| overlapping(l, &joined));
                if group.len() > 1 && below.next().is_none() {
                    found.push(bounds(&joined));
                }
            }
        }
        found
    }

    /// The end of the first part of `range` that has `part_bytes` in files; `None` if that part is
    /// the whole range.
    pub(super) fn end_of_part(&self, range: &KeyRange, part_bytes: u64) -> Option<Bytes> {
        let mut inside: Vec<&File> = self
            .0
            .iter()
            .filter(|file| file.end > range.lower && range.contains(&file.end))
            .collect();
        inside.sort_by_key(|file| &file.end);
        let mut sum = 0;
        let last = inside.into_iter().find(|file| {
            sum += file.bytes;
            sum >= part_bytes
        });
        last.map(|file| file.end.clone())
    }

    /// The bounds of the files whose tombstones delete much of the data within these bounds.
    pub(super) fn dense_in_tombstones(&self) -> Vec<Range<Bytes>> {
        let levels: Vec<&[File]> = self.0.chunk_by(|a, b| a.level == b.level).collect();
        let is_dense = |file: &&File| {
            let around: Vec<&File> =
                levels.iter().flat_map(|level| overlapping(level, file)).collect();
            let garbage = size_of_entries(file.tombstones, around.iter().copied());
            garbage * GARBAGE_DIVISOR >= bytes(around)
                && (garbage >= GARBAGE_BYTES_MIN || file.tombstones >= TOMBSTONES_MIN)
        };
        self.0.iter().filter(|file| file.tombstones > 0).filter(is_dense).map(bounds).collect()
    }

    /// Whether this many new entries, however small, may make much of the files garbage.
    pub(super) fn may_be_replaced_by(&self, entries: u64) -> bool {
        let garbage = size_of_entries(entries, &self.0).min(self.bytes());
        garbage >= GARBAGE_BYTES_MIN && garbage * GARBAGE_DIVISOR >= self.bytes()
    }

    /// The bounds of the files above the last level, if they and `deleted_bytes` may have made much
    /// of the column family garbage. RocksDB keeps the upper levels at a ninth of the last one, but
    /// leaves level 0 and the next alone up to a fixed size. So this matters only for small
    /// databases.
    pub(super) fn oversized_upper_levels(&self, deleted_bytes: u64) -> Option<Vec<Range<Bytes>>> {
        let last_level = self.0.last()?.level.max(1);
        let (upper, last) = self.0.split_at(self.0.partition_point(|file| file.level < last_level));
        let replaced = size_of_entries(upper.iter().map(|file| file.entries).sum(), last);
        let garbage = deleted_bytes + replaced.min(bytes(last)).max(bytes(upper));
        let is_due = garbage >= GARBAGE_BYTES_MIN && garbage * GARBAGE_DIVISOR >= bytes(last);
        is_due.then(|| upper.iter().map(bounds).collect())
    }
}

/// The first key after `key`.
pub(super) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Divides `files` into groups of neighbours, each with at most `bytes_max` or a single file.
fn groups_within(files: &[File], bytes_max: u64) -> impl Iterator<Item = &[File]> {
    let mut sum = 0;
    files.chunk_by(move |file, next| {
        sum += file.bytes;
        let fits = sum + next.bytes <= bytes_max;
        if !fits {
            sum = 0;
        }
        fits
    })
}

fn bounds(file: &File) -> Range<Bytes> {
    file.start.clone()..file.end.clone()
}

fn bytes<'a>(files: impl IntoIterator<Item = &'a File>) -> u64 {
    files.into_iter().map(|file| file.bytes).sum()
}

/// The size of `count` average entries of `files`.
fn size_of_entries<'a>(count: u64, files: impl IntoIterator<Item = &'a File>) -> u64 {
    let known = files.into_iter().filter(|file| file.entries > 0);
    let (bytes, entries) =
        known.fold((0, 0), |sum, file| (sum.0 + file.bytes, sum.1 + file.entries));
    (count as f64 * bytes as f64 / entries.max(1) as f64) as u64
}

/// The files of one level that overlap `with`. Only in level 0 may they overlap each other.
fn overlapping<'a>(level: &'a [File], with: &'a File) -> impl Iterator<Item = &'a File> {
    let first = match level[0].level {
        0 => 0,
        _ => level.partition_point(|file| file.end <= with.start),
    };
    let candidates = level[first..].iter().take_while(move |file| file.start < with.end);
    candidates.filter(move |file| file.end > with.start)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A file with the keys `[start, end)`, of which each takes 1 KiB unless it is a tombstone.
    fn file(level: i32, (start, end): (u8, u8), values: u64, tombstones: u64) -> File {
        let start = vec![start].into();
        let end = vec![end].into();
        let bytes = values * 1024 + tombstones * 10;
        let entries = values + tombstones;
        File { level, start, end, bytes, entries, tombstones }
    }

    /// Puts the files `upper` above a last level of 100 files of 16 MiB.
    fn above_100_files(upper: &[File]) -> Files {
        let last = (0..100).map(|at| file(6, (at, at + 1), 16_384, 0));
        Files(upper.iter().cloned().chain(last).collect())
    }

    #[test]
    fn tombstones_count_against_the_data_that_they_overlap() {
        let narrow = file(0, (7, 9), 0, 20_000);
        let wide = file(0, (0, 100), 0, 20_000);
        let files = above_100_files(&[wide, narrow.clone(), file(5, (50, 51), 0, 900)]);
        assert_eq!(files.dense_in_tombstones(), [bounds(&narrow)]);
    }

    #[test]
    fn a_few_tombstones_of_large_values_are_worth_a_compaction() {
        let values = File { bytes: 16 * MIB, ..file(6, (0, 1), 16, 0) };
        let files = Files(vec![file(0, (0, 1), 0, 16), values]);
        assert_eq!(files.dense_in_tombstones().len(), 1);
    }

    #[test]
    fn levels_of_the_usual_sizes_are_left_alone() {
        let usual: Vec<File> = (0..11).map(|at| file(5, (9 * at, 9 * at + 9), 16_384, 0)).collect();
        assert_eq!(above_100_files(&usual).oversized_upper_levels(0), None);
        let due = above_100_files(&usual).oversized_upper_levels(200 * MIB);
        assert_eq!(due.map(|ranges| ranges.len()), Some(11));
    }

    #[test]
    fn a_part_ends_with_a_file_inside_the_range() {
        let files = above_100_files(&[file(0, (0, 100), 16_384, 0)]);
        let end = |range| files.end_of_part(&range, 48 * MIB).map(|end| end[0]);
        assert_eq!(end(KeyRange::all()), Some(3));
        assert_eq!(end(KeyRange::starting_at(vec![3])), Some(6));
        assert_eq!(end(KeyRange::new(vec![3], vec![6])), None);
        assert_eq!(end(KeyRange::starting_at(vec![100])), None);
    }
}
