//! Reads many files of changes as one. All are sorted by key, so a merge holds one block of each in
//! memory.

use std::borrow::Borrow;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::io::Read;
use std::iter::Peekable;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use admin::text;

use super::pieces::Pieces;
use crate::error::{Error, Result};
use crate::files::{Cursor, File, Files, Output};
use crate::format::{ChangesReader, ChangesWriter, Outline, Period, Version};

/// The memory for the files of one merge.
const MEMORY_BYTES: u64 = if cfg!(test) { 4 * READER_BYTES } else { 48 << 20 };
/// The memory for a block and for the buffers of a download. It also limits the open files.
const READER_BYTES: u64 = 512 << 10;
const WHOLE_FILE: Range<u64> = 0..u64::MAX;

/// Versions in the order of their sections and keys, and of their timestamps within a key.
pub(crate) type Versions = Box<dyn Iterator<Item = Result<Version>>>;

/// An open file of changes, which can be read several times.
#[derive(Clone)]
pub(crate) struct ChangesFile {
    file: Arc<dyn File>,
    /// Where it lies in `file`.
    extent: Range<u64>,
    path: PathBuf,
    pub(super) period: Period,
    pub(crate) outline: Outline,
    pieces: Option<Pieces>,
}

impl ChangesFile {
    pub(super) fn open(
        files: &Arc<dyn Files>,
        path: PathBuf,
        period: Period,
    ) -> Result<ChangesFile> {
        let file = files.open(&path).map_err(|error| Error::unreadable(&path)(error.into()))?;
        let whole = ChangesFile::within(file, WHOLE_FILE, path, period)?;
        let listed = &whole.outline.pieces;
        let pieces = (!listed.is_empty()).then(|| Pieces::new(files, &whole.path, period, listed));
        Ok(ChangesFile { pieces, ..whole })
    }

    /// Opens a file of changes without pieces, which is a part of another file.
    pub(crate) fn within(
        file: Arc<dyn File>,
        extent: Range<u64>,
        path: PathBuf,
        period: Period,
    ) -> Result<ChangesFile> {
        let (_, outline) = ChangesReader::start(input(&file, &extent), period)
            .map_err(Error::unreadable(&path))?;
        Ok(ChangesFile { file, extent, path, period, outline, pieces: None })
    }

    pub(crate) fn versions(&self) -> Result<Versions> {
        let path = self.path.clone();
        let (mut reader, _) = ChangesReader::start(input(&self.file, &self.extent), self.period)
            .map_err(Error::unreadable(&path))?;
        if let Some(pieces) = &self.pieces {
            if reader.next_version().map_err(Error::unreadable(&path))?.is_some() {
                return Err(Error::Unreadable(format!(
                    "{} has versions beside its pieces",
                    text::path(&path)
                )));
            }
            let mut pieces = pieces.read();
            return Ok(Box::new(std::iter::from_fn(move || pieces.next_version().transpose())));
        }
        let next = move || reader.next_version().map_err(Error::unreadable(&path)).transpose();
        Ok(Box::new(std::iter::from_fn(next).fuse()))
    }

    pub(super) fn covers_raw_data(&self) -> bool {
        self.outline.raw.is_some()
    }

    fn memory_bytes(&self) -> u64 {
        READER_BYTES + self.outline.largest_entry.min(MEMORY_BYTES) + self.outline.size_bytes()
    }
}

fn input(file: &Arc<dyn File>, extent: &Range<u64>) -> impl Read + use<> {
    Cursor::at(file, extent.start).take(extent.end - extent.start)
}

/// Writes a whole file of changes. `versions` are sorted.
pub(super) fn write_all(
    output: &Output,
    period: Period,
    outline: &Outline,
    versions: impl Iterator<Item = Result<impl Borrow<Version>>>,
) -> Result {
    let mut writer =
        ChangesWriter::start(output.cursor(), period, outline).map_err(output.error())?;
    for version in versions {
        writer.append(version?.borrow()).map_err(output.error())?;
    }
    writer.finish().map_err(output.error())
}

/// Takes as many files as one merge may read, which is at least two.
pub(super) fn take_group(
    inputs: &mut impl Iterator<Item = Result<ChangesFile>>,
) -> Result<Vec<ChangesFile>> {
    let mut group = Vec::new();
    let mut bytes = 0;
    while (bytes < MEMORY_BYTES || group.len() < 2)
        && let Some(input) = inputs.next().transpose()?
    {
        bytes += input.memory_bytes();
        group.push(input);
    }
    Ok(group)
}

/// Returns files that one merge can read, with the same last versions in `period` as the inputs.
/// Inputs beyond the first group are replaced by a temporary file, so the largest should be first.
pub(crate) fn limit_files(
    files: &dyn Files,
    mut inputs: impl Iterator<Item = Result<ChangesFile>>,
    period: Period,
) -> Result<Vec<ChangesFile>> {
    let mut direct = take_group(&mut inputs)?;
    let mut rest = condense_groups(files, inputs, period)?;
    while rest.len() > 1 {
        rest = condense_groups(files, rest.into_iter().map(Ok), period)?;
    }
    direct.append(&mut rest);
    Ok(direct)
}

/// Writes a temporary file for each group, with only the last version of each key.
fn condense_groups(
    files: &dyn Files,
    mut inputs: impl Iterator<Item = Result<ChangesFile>>,
    period: Period,
) -> Result<Vec<ChangesFile>> {
    let mut condensed = Vec::new();
    loop {
        let group = take_group(&mut inputs)?;
        if group.is_empty() {
            return Ok(condensed);
        }
        let output = Output::temporary(files)?;
        let outline = Outline::merged(group.iter().map(|input| &input.outline));
        write_all(&output, period, &outline, last_versions(&group, period)?)?;
        condensed.push(ChangesFile::within(
            output.file,
            WHOLE_FILE,
            "a temporary file".into(),
            period,
        )?);
    }
}

/// All versions of these files. Their periods may overlap.
pub(super) fn all_versions(inputs: &[ChangesFile]) -> Result<Versions> {
    let is_repeated =
        |one: &Version, next: &Version| one.timestamp == next.timestamp && one.has_same_key(next);
    Ok(keep_last(Merge::new(inputs)?.peekable(), is_repeated))
}

/// For each key that has changed in `period`, its last version in it.
pub(crate) fn last_versions(inputs: &[ChangesFile], period: Period) -> Result<Versions> {
    let in_period = Merge::new(inputs)?.filter(move |version| match version {
        Ok(version) => period.contains(version.timestamp),
        Err(_) => true,
    });
    Ok(keep_last(in_period.peekable(), Version::has_same_key))
}

/// For each key of these sources, its last version.
pub(crate) fn last_of(sources: [Versions; 2]) -> Result<Versions> {
    Ok(keep_last(Merge::of(sources.map(Ok))?.peekable(), Version::has_same_key))
}

/// Keeps the last of each run of versions that belong together.
fn keep_last(
    mut versions: Peekable<impl Iterator<Item = Result<Version>> + 'static>,
    belong_together: fn(&Version, &Version) -> bool,
) -> Versions {
    Box::new(std::iter::from_fn(move || {
        loop {
            match (versions.next()?, versions.peek()) {
                (Ok(version), Some(Ok(next))) if belong_together(&version, next) => {}
                // The version that could not be read may be of the same run.
                (Ok(_), Some(Err(_))) => {}
                (last, _) => return Some(last),
            }
        }
    }))
}

struct Merge {
    sources: Vec<Versions>,
    /// The next version of each source that has one, with the index of the source.
    heads: BinaryHeap<Reverse<(Version, usize)>>,
}

impl Merge {
    fn new(inputs: &[ChangesFile]) -> Result<Merge> {
        Merge::of(inputs.iter().map(ChangesFile::versions))
    }

    fn of(sources: impl IntoIterator<Item = Result<Versions>>) -> Result<Merge> {
        let mut merge = Merge { sources: Vec::new(), heads: BinaryHeap::new() };
        for (index, source) in sources.into_iter().enumerate() {
            let mut source = source?;
            if let Some(first) = source.next() {
                merge.heads.push(Reverse((first?, index)));
            }
            merge.sources.push(source);
        }
        Ok(merge)
    }
}

impl Iterator for Merge {
    type Item = Result<Version>;

    fn next(&mut self) -> Option<Result<Version>> {
        let mut head = self.heads.peek_mut()?;
        let Reverse((version, source)) = &mut *head;
        if let Some(following) = self.sources[*source].next() {
            return Some(following.map(|following| std::mem::replace(version, following)));
        }
        let Reverse((version, _)) = PeekMut::pop(head);
        Some(Ok(version))
    }
}
