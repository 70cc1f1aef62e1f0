//! Reads the blocks of a moment, even while a backup process replaces its files.
//!
//! A removed file of a disk stays readable, but an object does not. The moment is then opened
//! again from the files that replace it, and read on behind the last key.

use bytes::Bytes;

use crate::continuous::{Directory, Moment, MomentReader};
use crate::error::Result;
use crate::format::{Block, Section};

/// Reads the blocks of a backup.
pub struct Blocks {
    pub(super) moment: Moment,
    /// The listing from which the moment was opened, if it is of a continuous backup.
    pub(super) directory: Option<Directory>,
    reader: Option<MomentReader>,
    last_key: Option<(Section, Bytes)>,
    keys: u64,
}

impl Blocks {
    pub(super) fn new(moment: Moment, directory: Option<Directory>) -> Blocks {
        Blocks { moment, directory, reader: None, last_key: None, keys: 0 }
    }

    /// Returns `None` at the end of the backup. A block is never empty.
    pub fn next_block(&mut self) -> Result<Option<Block>> {
        loop {
            let error = match self.next_unread_block() {
                Err(error) => error,
                block => return block,
            };
            let Some(directory) = &mut self.directory else { return Err(error) };
            directory.list_again_after(error)?;
            self.reader = None;
            let header = &self.moment.header;
            let moment = directory.retrying(|listing| listing.open(header.timestamp))?;
            self.moment = moment.with_prefix(&header.prefix);
        }
    }

    fn next_unread_block(&mut self) -> Result<Option<Block>> {
        let reader = match &mut self.reader {
            Some(reader) => reader,
            absent => absent.insert(self.moment.read()?),
        };
        while let Some(Block { section, mut entries }) = reader.next_block()? {
            // After the moment was opened again, the reader repeats the keys that were returned.
            if let Some((last_section, last_key)) = &self.last_key {
                let last_place = (*last_section, last_key);
                let repeated = entries.partition_point(|entry| (section, &entry.key) <= last_place);
                entries.drain(..repeated);
            }
            if let Some(last) = entries.last() {
                self.last_key = Some((section, last.key.clone()));
                self.keys += entries.len() as u64;
                return Ok(Some(Block { section, entries }));
            }
        }
        Ok(None)
    }

    /// The number of entries in the blocks so far.
    pub(crate) fn keys_read(&self) -> u64 {
        self.keys
    }

    pub(super) fn base_bytes_read(&self) -> u64 {
        self.reader.as_ref().map_or(0, MomentReader::base_bytes_read)
    }
}
