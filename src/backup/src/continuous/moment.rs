//! The data at one moment: a base, after the changes up to that moment.

use std::io;
use std::iter::Peekable;
use std::path::PathBuf;

use bytes::Bytes;
use client::Entry;

use super::merge::Versions;
use crate::error::{Error, Result};
use crate::files::{Cursor, Output};
use crate::format::{BLOCK_BYTES, BLOCK_ENTRIES, Block, Reader, Section, Summary, Version, Writer};

/// The open files of a moment. They are read once, and to their ends, which checks them.
pub(crate) struct Moment {
    base_path: PathBuf,
    base: Reader<Cursor>,
    changes: Peekable<Versions>,
    timestamp: u64,
}

impl Moment {
    /// The moment of the base itself.
    pub(crate) fn of_base(base_path: PathBuf, base: Reader<Cursor>) -> Moment {
        let changes: Versions = Box::new(std::iter::empty());
        let timestamp = base.summary.header.timestamp;
        Moment { base_path, base, changes: changes.peekable(), timestamp }
    }

    /// The moment `timestamp`. `changes` has at least all commits from the base until then.
    pub(super) fn with_changes(self, changes: Versions, timestamp: u64) -> Moment {
        Moment { changes: changes.peekable(), timestamp, ..self }
    }

    /// Fails if a file is damaged.
    pub(super) fn check(mut self) -> Result {
        while self.next_block()?.is_some() {}
        self.changes.try_for_each(|version| version.map(drop))
    }

    /// Writes a backup of the keys with this prefix.
    pub(crate) fn write(mut self, prefix: &Bytes, output: &Output) -> Result<Summary> {
        let header = self.base.summary.header.part(self.timestamp, prefix);
        let writer = Writer::start(output.cursor(), header).map_err(output.error())?;
        let mut blocks = BlockWriter::new(writer);
        let mut change = self.next_change()?;
        while let Some(Block { section, entries }) = self.next_block()? {
            for entry in entries {
                // All changes are transactional, and so precede the raw sections.
                let is_raw = section != Section::Transactional;
                let mut is_replaced = false;
                while let Some(earlier) = change.take_if(|it| is_raw || it.key <= entry.key) {
                    is_replaced = !is_raw && earlier.key == entry.key;
                    blocks.add_change(earlier).map_err(output.error())?;
                    change = self.next_change()?;
                }
                if !is_replaced {
                    blocks.add(section, entry).map_err(output.error())?;
                }
            }
        }
        while let Some(later) = change {
            blocks.add_change(later).map_err(output.error())?;
            change = self.next_change()?;
        }
        blocks.finish().map_err(output.error())
    }

    fn next_block(&mut self) -> Result<Option<Block>> {
        self.base.next_block().map_err(Error::unreadable(&self.base_path))
    }

    /// Finds the next key that has changed until the moment, and returns its version at the moment.
    fn next_change(&mut self) -> Result<Option<Version>> {
        while let Some(version) = self.changes.next().transpose()? {
            let is_overwritten = match self.changes.peek() {
                Some(Ok(next)) => next.key == version.key && next.commit_ts <= self.timestamp,
                // The next call reports an error.
                Some(Err(_)) | None => false,
            };
            if version.commit_ts <= self.timestamp && !is_overwritten {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }
}

/// Collects the entries with the prefix of a backup into its blocks.
struct BlockWriter {
    writer: Writer<Cursor>,
    section: Section,
    entries: Vec<Entry>,
    bytes: usize,
}

impl BlockWriter {
    fn new(writer: Writer<Cursor>) -> BlockWriter {
        BlockWriter { writer, section: Section::Transactional, entries: Vec::new(), bytes: 0 }
    }

    fn add_change(&mut self, Version { key, value, .. }: Version) -> io::Result<()> {
        match value {
            Some(value) => self.add(Section::Transactional, Entry { key, value, expires_at_ms: 0 }),
            None => Ok(()),
        }
    }

    fn add(&mut self, section: Section, mut entry: Entry) -> io::Result<()> {
        if !entry.key.starts_with(&self.writer.summary.header.prefix) {
            return Ok(());
        }
        let is_full = self.entries.len() == BLOCK_ENTRIES || self.bytes >= BLOCK_BYTES;
        if is_full || section != self.section {
            self.end_block()?;
        }
        // An entry that is not copied keeps its whole block in memory.
        entry.key = Bytes::copy_from_slice(&entry.key);
        entry.value = Bytes::copy_from_slice(&entry.value);
        self.section = section;
        self.bytes += entry.key.len() + entry.value.len();
        self.entries.push(entry);
        Ok(())
    }

    fn end_block(&mut self) -> io::Result<()> {
        self.bytes = 0;
        self.writer.append(self.section, &std::mem::take(&mut self.entries))
    }

    fn finish(mut self) -> io::Result<Summary> {
        self.end_block()?;
        self.writer.finish()?;
        Ok(self.writer.summary)
    }
}
