//! Merges files of changes with each other and with a base. All are sorted by key, so a merge holds
//! one block of each in memory.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use client::Entry;

use super::changes::{self, ChangesReader, Period, Version};
use crate::failure::Failure;
use crate::verbs::backup::archive::{BLOCK_ENTRIES, Reader, Section, Summary, Writer};
use crate::verbs::backup::files::{temporary_file, unreadable, unwritable_temporary};
use crate::verbs::backup::frames::BLOCK_BYTES;

/// More files than this are merged in several steps, through temporary files.
const FILES_MAX: usize = if cfg!(test) { 3 } else { 16 };

/// Versions in the order of their keys, and of their timestamps within a key.
pub(in crate::verbs::backup) type Versions = Box<dyn Iterator<Item = Result<Version, Failure>>>;

/// A file to write, and what a failure to do so means.
pub(in crate::verbs::backup) type Output<'a> = (&'a File, &'a dyn Fn(io::Error) -> Failure);

/// The versions of these files. Periods may overlap.
pub(super) fn read_all(files: &[(PathBuf, Period)]) -> Result<Versions, Failure> {
    if let [(path, period)] = files {
        let file = File::open(path).map_err(|error| unreadable(path)(error.into()))?;
        return read(file, path.clone(), *period);
    }
    let mut sources = Vec::new();
    let mut group_files = 1;
    while group_files * FILES_MAX < files.len() {
        group_files *= FILES_MAX;
    }
    for group in files.chunks(group_files) {
        let mut versions = read_all(group)?;
        if group.len() > 1 {
            let (mut file, all) =
                (temporary_file()?, Period { chain: 0, after: 0, up_to: u64::MAX });
            changes::write((&file, &unwritable_temporary), all, versions)?;
            file.rewind().map_err(unwritable_temporary)?;
            versions = read(file, "a temporary file".into(), all)?;
        }
        sources.push(versions);
    }
    merge(sources)
}

fn read(file: File, path: PathBuf, period: Period) -> Result<Versions, Failure> {
    let mut reader = ChangesReader::start(file, period).map_err(unreadable(&path))?;
    let next = move || reader.next_version().map_err(unreadable(&path)).transpose();
    Ok(Box::new(std::iter::from_fn(next).fuse()))
}

fn merge(mut sources: Vec<Versions>) -> Result<Versions, Failure> {
    let mut heads = BinaryHeap::new();
    for (at, source) in sources.iter_mut().enumerate() {
        heads.extend(source.next().transpose()?.map(|version| Reverse((version, at))));
    }
    let mut next = move || {
        while let Some(Reverse((version, at))) = heads.pop() {
            heads.extend(sources[at].next().transpose()?.map(|version| Reverse((version, at))));
            if heads.peek().is_none_or(|Reverse((following, _))| *following != version) {
                return Ok(Some(version));
            }
        }
        Ok(None)
    };
    Ok(Box::new(std::iter::from_fn(move || next().transpose())))
}

/// Writes the backup of the moment `at`: the keys of the base with this prefix, after the changes
/// up to that moment. It reads all of its inputs, which checks them.
pub(in crate::verbs::backup) fn write_backup(
    (path, mut base): (&Path, Reader<impl Read>),
    mut changes: Versions,
    (at, prefix): (u64, &Bytes),
    (output, failure): Output<'_>,
) -> Result<Summary, Failure> {
    let writer = Writer::start(output, base.summary.header.part(at, prefix)).map_err(failure)?;
    let mut blocks =
        Blocks { writer, section: Section::Transactional, entries: Vec::new(), bytes: 0 };
    let mut pending = changes.next().transpose()?;
    // Takes the changes of the next key if it comes no later than `limit`. Returns the last one up
    // to the moment, if there is one.
    let mut next_key = |limit: Option<&Bytes>| {
        let key = pending.as_ref().map(|version| version.key.clone());
        let Some(key) = key.filter(|key| limit.is_none_or(|limit| key <= limit)) else {
            return Ok::<_, Failure>(None);
        };
        let mut last = None;
        while let Some(version) = pending.take_if(|version| version.key == key) {
            last = Some(version).filter(|version| version.commit_ts <= at).or(last);
            pending = changes.next().transpose()?;
        }
        Ok(Some(last))
    };
    let mut add_changes = |limit: Option<&Bytes>, blocks: &mut Blocks<'_>| {
        let mut replaces_limit = false;
        while let Some(last) = next_key(limit)? {
            let Some(Version { key, value, .. }) = last else { continue };
            replaces_limit = limit == Some(&key);
            if let Some(value) = value {
                let entry = Entry { key, value, expires_at_ms: 0 };
                blocks.add(Section::Transactional, entry).map_err(failure)?;
            }
        }
        Ok::<_, Failure>(replaces_limit)
    };
    while let Some(block) = base.next_block().map_err(unreadable(path))? {
        for entry in block.entries {
            let limit = (block.section == Section::Transactional).then_some(&entry.key);
            if !add_changes(limit, &mut blocks)? {
                blocks.add(block.section, entry).map_err(failure)?;
            }
        }
    }
    add_changes(None, &mut blocks)?;
    blocks.flush().and_then(|()| blocks.writer.finish()).map_err(failure)?;
    Ok(blocks.writer.summary)
}

/// Collects the entries with the prefix of a backup into its blocks.
struct Blocks<'a> {
    writer: Writer<&'a File>,
    section: Section,
    entries: Vec<Entry>,
    bytes: usize,
}

impl Blocks<'_> {
    fn add(&mut self, section: Section, mut entry: Entry) -> io::Result<()> {
        if !entry.key.starts_with(&self.writer.summary.header.prefix) {
            return Ok(());
        }
        if section != self.section
            || self.entries.len() == BLOCK_ENTRIES
            || self.bytes >= BLOCK_BYTES
        {
            self.flush()?;
        }
        // An entry that is not copied keeps its whole block in memory.
        entry.key = Bytes::copy_from_slice(&entry.key);
        entry.value = Bytes::copy_from_slice(&entry.value);
        (self.section, self.bytes) = (section, self.bytes + entry.key.len() + entry.value.len());
        self.entries.push(entry);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.bytes = 0;
        self.writer.append(self.section, &std::mem::take(&mut self.entries))
    }
}
