//! Reads many files of changes as one. All are sorted by key, so a merge holds one block of each in
//! memory.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::path::PathBuf;

use crate::error::{Error, Result};
use crate::files::{Cursor, Files, Output};
use crate::format::{ChangesReader, ChangesWriter, Period, Version};

/// More files than this are merged in several steps, through temporary files.
const FILES_MAX: usize = if cfg!(test) { 3 } else { 16 };

/// The period of such a temporary file.
const ALL_TIME: Period = Period { chain: 0, after: 0, up_to: u64::MAX };

/// Versions in the order of their keys, and of their timestamps within a key.
pub(super) type Versions = Box<dyn Iterator<Item = Result<Version>>>;

/// Writes a whole file of changes. `versions` are sorted.
pub(super) fn write_all(
    output: &Output,
    period: Period,
    versions: impl Iterator<Item = Result<Version>>,
) -> Result {
    let mut writer = ChangesWriter::start(output.cursor(), period).map_err(output.error())?;
    for version in versions {
        writer.append(&version?).map_err(output.error())?;
    }
    writer.finish().map_err(output.error())
}

/// The versions of these files. Their periods may overlap.
pub(super) fn read_all(files: &dyn Files, inputs: &[(PathBuf, Period)]) -> Result<Versions> {
    if let [(path, period)] = inputs {
        let file = files.open(path).map_err(|error| Error::unreadable(path)(error.into()))?;
        return read(Cursor::new(&file), path.clone(), *period);
    }
    let mut files_per_group = 1;
    while files_per_group * FILES_MAX < inputs.len() {
        files_per_group *= FILES_MAX;
    }
    let mut merge = Merge::default();
    for group in inputs.chunks(files_per_group) {
        let mut versions = read_all(files, group)?;
        if group.len() > 1 {
            let temporary = Output::temporary(files)?;
            write_all(&temporary, ALL_TIME, versions)?;
            versions = read(temporary.cursor(), "a temporary file".into(), ALL_TIME)?;
        }
        merge.sources.push(versions);
    }
    // No source holds a block until all groups are merged.
    for source in 0..merge.sources.len() {
        merge.read_head(source)?;
    }
    Ok(Box::new(std::iter::from_fn(move || merge.next_version().transpose())))
}

fn read(file: Cursor, path: PathBuf, period: Period) -> Result<Versions> {
    let mut reader = ChangesReader::start(file, period).map_err(Error::unreadable(&path))?;
    let next = move || reader.next_version().map_err(Error::unreadable(&path)).transpose();
    Ok(Box::new(std::iter::from_fn(next).fuse()))
}

#[derive(Default)]
struct Merge {
    sources: Vec<Versions>,
    /// The next version of each source that has one, with the index of the source.
    heads: BinaryHeap<Reverse<(Version, usize)>>,
}

impl Merge {
    fn read_head(&mut self, source: usize) -> Result {
        if let Some(version) = self.sources[source].next() {
            self.heads.push(Reverse((version?, source)));
        }
        Ok(())
    }

    /// A version that several sources have is returned once.
    fn next_version(&mut self) -> Result<Option<Version>> {
        while let Some(Reverse((version, source))) = self.heads.pop() {
            self.read_head(source)?;
            if self.heads.peek().is_none_or(|Reverse((following, _))| *following != version) {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }
}
