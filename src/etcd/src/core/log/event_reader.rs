//! Reads the events of the stored log, without its blobs.
//!
//! Blobs lie between the parts with events, so a scan would fetch them too. In a log that may have
//! blobs, the reader therefore lists the keys first. It then scans the long runs without a blob,
//! and gets the other parts by their keys.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use client::{Pair, ScanOptions};

use crate::core::error::Result;
use crate::core::keys::{BLOB, EVENTS, Position, successor};
use crate::core::state::record::Record;
use crate::core::state::view::Base;
use crate::core::store::{PAGE_PAIRS_FIRST, Scanner, Transaction};

/// One request lists this many keys.
const LISTED_KEYS: u64 = 4096;
/// The size of a part is not known before it is read, and may be about 1 MiB. So the number of keys
/// in a get starts small, and doubles up to a limit while the responses stay below this size.
const GET_BYTES: usize = 2 << 20;
const GET_KEYS_FIRST: usize = 8;
const GET_KEYS_MAX: usize = 96;

pub(super) struct EventReader {
    txn: Arc<dyn Transaction>,
    /// The reader ends before this record.
    end: Position,
    /// The parts that have arrived. They are followed by `run`, `listed` and `unlisted`.
    fetched: VecDeque<Pair>,
    /// A range without blobs.
    run: Option<Scanner>,
    /// The keys of events and of blobs, each with its kind.
    listed: VecDeque<(Bytes, u8)>,
    unlisted: Option<ScanOptions>,
    /// The number of keys in the next get.
    get_keys: usize,
}

impl EventReader {
    /// Reads the records from `start` to before `end`, which the base has applied.
    pub(super) fn new(base: &Base, start: Position, end: Position) -> EventReader {
        let mut reader = EventReader {
            txn: Arc::clone(&base.txn),
            end,
            fetched: VecDeque::new(),
            run: None,
            listed: VecDeque::new(),
            unlisted: None,
            get_keys: GET_KEYS_FIRST,
        };
        if base.applied.may_have_blobs() {
            let range = ScanOptions::range(start.start(), end.start());
            reader.unlisted =
                Some(ScanOptions { keys_only: true, limit: Some(LISTED_KEYS), ..range });
        } else {
            let range = (start.start(), end.start());
            reader.run = Some(Scanner::new(&base.txn, range, PAGE_PAIRS_FIRST));
        }
        reader
    }

    pub(super) fn end(&self) -> Position {
        self.end
    }

    /// The position of the next record with events, or the end.
    pub(super) async fn position(&mut self) -> Result<Position> {
        loop {
            if let Some((key, _)) = self.fetched.front() {
                return Ok(Position::of(key)?.0);
            } else if let Some(run) = &mut self.run {
                match run.next().await? {
                    Some(pair) if Position::of(&pair.0)?.1 == EVENTS => {
                        self.fetched.push_back(pair)
                    }
                    Some(_) => {}
                    None => self.run = None,
                }
            } else if !self.listed.is_empty() {
                self.read_listed().await?;
            } else if let Some(unlisted) = self.unlisted.take() {
                self.list(unlisted).await?;
            } else {
                return Ok(self.end);
            }
        }
    }

    /// Returns the events of the record at the present [position](EventReader::position), and the
    /// next position.
    pub(super) async fn read(&mut self, position: Position) -> Result<(Record, Position)> {
        let mut record = Record::default();
        while let Some((key, value)) = self.fetched.pop_front() {
            record.add_part(&key, &value)?;
            let next = self.position().await?;
            if next != position {
                return Ok((record, next));
            }
        }
        Ok((record, self.end))
    }

    async fn list(&mut self, range: ScanOptions) -> Result {
        let page = self.txn.scan(range.clone()).await?;
        self.unlisted = page.next_start().map(|start| ScanOptions { start, ..range });
        for (key, _) in page.pairs {
            if let (_, kind @ (BLOB | EVENTS)) = Position::of(&key)? {
                self.listed.push_back((key, kind));
            }
        }
        Ok(())
    }

    /// Begins a scan if that brings more parts than a get.
    async fn read_listed(&mut self) -> Result {
        let run_parts = self.listed.iter().take_while(|(_, kind)| *kind == EVENTS).count();
        if run_parts > self.get_keys {
            let range = (self.listed[0].0.clone(), successor(&self.listed[run_parts - 1].0));
            self.run = Some(Scanner::new(&self.txn, range, run_parts as u64 + 1));
            self.listed.drain(..run_parts);
            return Ok(());
        }
        let mut keys = Vec::new();
        while keys.len() < self.get_keys
            && let Some((key, kind)) = self.listed.pop_front()
        {
            keys.extend((kind == EVENTS).then_some(key));
        }
        if keys.is_empty() {
            return Ok(());
        }
        let mut parts = self.txn.get(keys).await?;
        parts.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        let bytes: usize = parts.iter().map(|(_, value)| value.len()).sum();
        let fitting = GET_BYTES * parts.len() / bytes.max(1);
        self.get_keys = fitting.clamp(1, GET_KEYS_MAX.min(2 * self.get_keys));
        self.fetched.extend(parts);
        Ok(())
    }
}
