//! The raw data of a save, until they are of one moment and can be written in the order of keys.
//!
//! The *spool* is a file to which the pages of a [`RawFeed`](crate::raw_feed::RawFeed) are
//! appended. Their numbers serve as timestamps, so a later page replaces an earlier one.
//!
//! A record has a kind (1 byte), a length (4), a payload, and a checksum of all records so far (4).
//!
//! | record | payload |
//! |---|---|
//! | start | the header with which the save has begun |
//! | rescan | a file of changes with one page, which has all keys of its range |
//! | run | a file of changes with many other pages |
//! | pass | the cursors after a pass, and its moment if it has one |
//!
//! Most data are in rescans, which are read one after the other. Only the runs have to be merged.
//! A resumed save goes on after the last intact pass.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use rangemap::RangeMap;

use crate::continuous::merge::{self, ChangesFile, Versions};
use crate::error::{Error, Result};
use crate::files::{Cursor, File, Files, Output};
use crate::format::{ChangesWriter, ClearedRange, Header, Outline, Period, Place, Version, crc};
use crate::partial_file::PartialFile;
use crate::raw_feed::{RawPage, Span};

const START: u8 = b'1';
const RESCAN: u8 = b'S';
const RUN: u8 = b'R';
const PASS: u8 = b'P';
const HEAD_BYTES: u64 = 5;
const CHECKSUM_BYTES: u64 = 4;
/// A record that claims to be longer is damaged.
const PAYLOAD_BYTES_MAX: u32 = 256 << 20;
/// A run is written when its pages take this much memory.
const RUN_BYTES_MAX: usize = if cfg!(test) { 200 } else { 16 << 20 };
const ALL_PAGES: Period = Period { chain: 0, after: 0, up_to: u64::MAX };

#[derive(Clone, PartialEq, Message)]
struct StartRecord {
    #[prost(uint64, tag = "1")]
    cluster_id: u64,
    #[prost(uint64, tag = "2")]
    created: u64,
    #[prost(uint64, tag = "3")]
    timestamp: u64,
    #[prost(bytes = "bytes", tag = "4")]
    prefix: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PassRecord {
    #[prost(message, repeated, tag = "1")]
    pub(crate) spans: Vec<Span>,
    #[prost(uint64, optional, tag = "2")]
    pub(crate) moment: Option<u64>,
    #[prost(uint64, tag = "3")]
    pages: u64,
}

/// The records of a spool, without their data.
#[derive(Clone, Default)]
pub(crate) struct Contents {
    /// The header with which the save has begun. Its `created` is from before all pages.
    pub(crate) start: Header,
    pub(crate) last_pass: PassRecord,
    pub(crate) file_bytes: u64,
    checksum: u32,
    rescans: Vec<Range<u64>>,
    runs: Vec<Range<u64>>,
}

impl Contents {
    /// Reads a spool up to its last intact pass; `None` if it has none.
    pub(crate) async fn read(mut input: Cursor) -> Option<Contents> {
        let mut contents = Contents::default();
        let mut intact = None;
        while let Some((kind, payload)) = contents.read_record(&mut input) {
            if kind == START {
                let StartRecord { cluster_id, created, timestamp, prefix } =
                    StartRecord::decode(&payload[..]).ok()?;
                contents.start = Header { cluster_id, created, timestamp, prefix };
            } else if kind == PASS {
                intact = Some((payload, contents.file_bytes, contents.checksum));
            }
            // Yielding lets the caller cancel the command.
            tokio::task::yield_now().await;
        }
        let (payload, file_bytes, checksum) = intact?;
        contents.rescans.retain(|extent| extent.end < file_bytes);
        contents.runs.retain(|extent| extent.end < file_bytes);
        let last_pass = PassRecord::decode(&payload[..]).ok()?;
        Some(Contents { last_pass, file_bytes, checksum, ..contents })
    }

    fn read_record(&mut self, input: &mut Cursor) -> Option<(u8, Vec<u8>)> {
        let mut head = [0; HEAD_BYTES as usize];
        input.read_exact(&mut head).ok()?;
        let [kind, length @ ..] = head;
        let length = Some(u32::from_be_bytes(length)).filter(|it| *it <= PAYLOAD_BYTES_MAX)?;
        let mut payload = Vec::new();
        input.take(length.into()).read_to_end(&mut payload).ok()?;
        let mut checksum = [0; CHECKSUM_BYTES as usize];
        input.read_exact(&mut checksum).ok()?;
        (self.add_record(kind, &payload) == checksum).then_some((kind, payload))
    }

    /// Returns the checksum that ends the record.
    fn add_record(&mut self, kind: u8, payload: &[u8]) -> [u8; CHECKSUM_BYTES as usize] {
        let start = self.file_bytes + HEAD_BYTES;
        let extent = start..start + payload.len() as u64;
        self.file_bytes = extent.end + CHECKSUM_BYTES;
        match kind {
            RESCAN => self.rescans.push(extent),
            RUN => self.runs.push(extent),
            _ => {}
        }
        self.checksum = crc(self.checksum, &[&[kind], payload]);
        self.checksum.to_be_bytes()
    }

    /// Whether the transactional data are those of an earlier time that the user has named.
    pub(crate) fn is_of_past(&self) -> bool {
        self.start.timestamp != self.start.created
    }

    /// The header of the backup, once the raw data have a moment.
    pub(crate) fn header(&self) -> Option<Header> {
        let moment = self.last_pass.moment?;
        let timestamp = if self.is_of_past() { self.start.timestamp } else { moment };
        Some(Header { created: moment, timestamp, ..self.start.clone() })
    }

    pub(crate) fn has_data(&self) -> bool {
        !self.rescans.is_empty() || !self.runs.is_empty()
    }
}

/// Some pages, as the parts of a file of changes.
#[derive(Default)]
struct Pages {
    cleared: Vec<ClearedRange>,
    versions: Vec<Version>,
    bytes: usize,
}

impl Pages {
    fn add(&mut self, page: RawPage, number: u64) {
        for version in page.into_versions(number, &mut self.cleared) {
            self.bytes += version.size_bytes();
            self.versions.push(version);
        }
    }

    fn into_file(mut self) -> io::Result<Vec<u8>> {
        self.versions.sort_unstable();
        let largest_entry = self.versions.iter().map(Version::size_bytes).max().unwrap_or(0) as u64;
        let outline = Outline { largest_entry, cleared: self.cleared, ..Outline::default() };
        let mut file = Vec::new();
        let mut writer = ChangesWriter::start(&mut file, ALL_PAGES, &outline)?;
        self.versions.iter().try_for_each(|version| writer.append(version))?;
        writer.finish()?;
        Ok(file)
    }
}

pub(crate) struct Spool {
    files: Arc<dyn Files>,
    /// A temporary file is created only for data.
    output: Option<Output>,
    /// It is set if a later command can continue the spool.
    path: Option<PathBuf>,
    pub(crate) contents: Contents,
    pages: u64,
    run: Pages,
}

impl Spool {
    /// A spool that ends with its process.
    pub(crate) fn temporary(files: &Arc<dyn Files>, start: Header) -> Spool {
        let contents = Contents { start, ..Contents::default() };
        let files = Arc::clone(files);
        Spool { files, output: None, path: None, contents, pages: 0, run: Pages::default() }
    }

    /// Begins a spool in a file, whatever that holds.
    pub(crate) fn start(
        files: &Arc<dyn Files>,
        file: &PartialFile,
        start: Header,
    ) -> Result<Spool> {
        let Header { cluster_id, created, timestamp, prefix } = start.clone();
        let mut spool = Spool::resume(files, file, Contents { start, ..Contents::default() })?;
        spool.append(
            START,
            &StartRecord { cluster_id, created, timestamp, prefix }.encode_to_vec(),
        )?;
        Ok(spool)
    }

    /// Continues a file after these contents.
    pub(crate) fn resume(
        files: &Arc<dyn Files>,
        file: &PartialFile,
        contents: Contents,
    ) -> Result<Spool> {
        file.truncate(contents.file_bytes)?;
        Ok(Spool {
            files: Arc::clone(files),
            output: Some(Output::new(Arc::clone(&file.output.file), &file.path)),
            path: Some(file.path.clone()),
            pages: contents.last_pass.pages,
            contents,
            run: Pages::default(),
        })
    }

    pub(crate) fn add(&mut self, page: RawPage) -> Result {
        if page.entries.is_empty() && self.pages == 0 {
            // There is nothing to delete yet.
            return Ok(());
        }
        self.pages += 1;
        if page.is_whole_range() {
            let mut rescan = Pages::default();
            rescan.add(page, self.pages);
            return self.append_pages(RESCAN, rescan);
        }
        self.run.add(page, self.pages);
        if self.run.bytes >= RUN_BYTES_MAX { self.end_run() } else { Ok(()) }
    }

    pub(crate) fn end_pass(&mut self, spans: &[Span], moment: Option<u64>) -> Result {
        self.end_run()?;
        let pass = PassRecord { spans: spans.to_vec(), moment, pages: self.pages };
        if self.path.is_some() {
            self.append(PASS, &pass.encode_to_vec())?;
        }
        self.contents.last_pass = pass;
        Ok(())
    }

    fn end_run(&mut self) -> Result {
        let run = std::mem::take(&mut self.run);
        if run.versions.is_empty() && run.cleared.is_empty() {
            return Ok(());
        }
        self.append_pages(RUN, run)
    }

    fn append_pages(&mut self, kind: u8, pages: Pages) -> Result {
        self.append(kind, &pages.into_file().map_err(Error::io(&self.name()))?)
    }

    fn append(&mut self, kind: u8, payload: &[u8]) -> Result {
        let output = match &mut self.output {
            Some(output) => output,
            none => none.insert(Output::temporary(&*self.files)?),
        };
        let mut cursor = Cursor::at(&output.file, self.contents.file_bytes);
        let checksum = self.contents.add_record(kind, payload);
        let length = (payload.len() as u32).to_be_bytes();
        cursor
            .write_all(&[&[kind][..], &length, payload, &checksum].concat())
            .map_err(output.error())
    }

    fn name(&self) -> PathBuf {
        self.path.clone().unwrap_or_else(|| "a temporary file".into())
    }

    /// The keys that exist after the last pass, in the order of a backup.
    pub(crate) fn versions(&self) -> Result<Versions> {
        let Some(output) = &self.output else { return Ok(Box::new(std::iter::empty())) };
        let source = Source { file: Arc::clone(&output.file), path: self.name() };
        let runs = self.contents.runs.iter().map(|extent| source.open(extent));
        let runs = merge::limit_files(&*self.files, runs, ALL_PAGES)?;

        let mut cleared = Vec::from_iter(runs.iter().flat_map(|run| run.outline.cleared.clone()));
        let mut rescanned = RangeMap::new();
        let mut extents = BTreeMap::new();
        for extent in &self.contents.rescans {
            for range in source.open(extent)?.outline.cleared {
                rescanned.insert(range.section.places(&range.keys), range.timestamp);
                extents.insert(range.timestamp, extent.clone());
                cleared.push(range);
            }
        }
        cleared.sort_unstable_by_key(|range| range.timestamp);
        let places = |range: ClearedRange| (range.section.places(&range.keys), range.timestamp);
        let cleared_by: RangeMap<Place, u64> = cleared.into_iter().map(places).collect();

        let of_rescans = rescanned
            .into_iter()
            .flat_map(move |(places, page)| source.versions_within(&extents[&page], places));
        let last = merge::last_of([Box::new(of_rescans), merge::last_versions(&runs, ALL_PAGES)?])?;
        let exists = move |version: &Version| {
            let is_cleared = |page: &u64| *page > version.timestamp;
            version.value.is_some() && !cleared_by.get(&place_of(version)).is_some_and(is_cleared)
        };
        Ok(Box::new(last.filter(move |version| version.as_ref().map_or(true, &exists))))
    }
}

/// The file of a spool, for reading.
struct Source {
    file: Arc<dyn File>,
    path: PathBuf,
}

impl Source {
    fn open(&self, extent: &Range<u64>) -> Result<ChangesFile> {
        ChangesFile::within(Arc::clone(&self.file), extent.clone(), self.path.clone(), ALL_PAGES)
    }

    fn versions_within(&self, extent: &Range<u64>, places: Range<Place>) -> Versions {
        let is_within = move |version: &Version| places.contains(&place_of(version));
        match self.open(extent).and_then(|file| file.versions()) {
            Ok(all) => Box::new(all.filter(move |it| it.as_ref().map_or(true, &is_within))),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }
}

fn place_of(version: &Version) -> Place {
    (version.section as u8, version.key.clone())
}

#[cfg(test)]
mod tests {
    use client::Entry;
    use futures::FutureExt;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::any;
    use proptest::test_runner::{Config, TestRng, TestRunner};

    use super::*;
    use crate::format::Section;
    use crate::system::LocalFiles;

    type Data = BTreeMap<(Section, Bytes), Bytes>;

    /// Returns a page whose keys are single bytes, and applies it to `data`.
    fn page(
        data: &mut Data,
        section: Section,
        cleared: Range<u8>,
        keys: &BTreeMap<u8, u8>,
    ) -> RawPage {
        let key = |byte: u8| Bytes::from(vec![byte]);
        data.retain(|(own, key), _| *own != section || !cleared.contains(&key[0]));
        let cleared = (!cleared.is_empty()).then(|| (key(cleared.start), key(cleared.end)));
        let cleared = Vec::from_iter(cleared);
        let mut page = RawPage { section, cleared, deleted: Vec::new(), entries: Vec::new() };
        for (&name, &value) in keys {
            if value < 50 {
                data.remove(&(section, key(name)));
                page.deleted.push(key(name));
            } else {
                data.insert((section, key(name)), key(value));
                page.entries.push(Entry { key: key(name), value: key(value), expires_at_ms: 0 });
            }
        }
        page
    }

    fn data_of(spool: &Spool) -> Vec<((Section, Bytes), Bytes)> {
        let versions = spool.versions().expect("it is readable").map(|it| it.expect("it is whole"));
        versions.map(|it| ((it.section, it.key), it.value.expect("it exists"))).collect()
    }

    fn read(file: &PartialFile) -> Option<Contents> {
        let mut reading = Box::pin(Contents::read(file.output.cursor()));
        std::iter::repeat_with(|| (&mut reading).now_or_never()).flatten().next().flatten()
    }

    #[test]
    fn a_spool_has_the_sum_of_its_pages_and_a_torn_one_that_of_its_intact_passes() {
        let files: Arc<dyn Files> = Arc::new(LocalFiles);
        let directory = tempfile::tempdir().unwrap();
        let file = PartialFile::open(&files, &directory.path().join("spool")).unwrap();
        let keys = btree_map(0..12_u8, any::<u8>(), 0..5);
        let passes = vec(vec((1..3_usize, 0..12_u8, 0..13_u8, any::<bool>(), keys), 0..6), 1..8);
        let config = Config { cases: 200, failure_persistence: None, ..Config::default() };
        let rng = TestRng::deterministic_rng(config.rng_algorithm);
        let outcome =
            TestRunner::new_with_rng(config, rng).run(&(passes, 0..100_u64), |(passes, kept)| {
                let start =
                    Header { cluster_id: 1, created: 3, timestamp: 2, prefix: Bytes::new() };
                let mut spool = Spool::start(&files, &file, start.clone()).unwrap();
                let mut data = Data::new();
                let mut ends = Vec::new();
                for pass in passes {
                    for (section, start, end, is_rescan, mut keys) in pass {
                        keys.retain(|key, value| {
                            !is_rescan || (start..end).contains(key) && *value >= 50
                        });
                        spool
                            .add(page(&mut data, Section::ALL[section], start..end, &keys))
                            .unwrap();
                    }
                    spool.end_pass(&[], None).unwrap();
                    ends.push((spool.contents.file_bytes, Vec::from_iter(data.clone())));
                }
                assert_eq!(data_of(&spool), Vec::from_iter(data));

                let torn_at = spool.contents.file_bytes * kept / 100;
                file.truncate(torn_at).unwrap();
                let resumed = read(&file).map(|contents| {
                    assert_eq!(contents.start, start);
                    (contents.file_bytes, data_of(&Spool::resume(&files, &file, contents).unwrap()))
                });
                assert_eq!(resumed, ends.into_iter().rfind(|(end, _)| *end <= torn_at));
                Ok(())
            });
        outcome.unwrap();
    }
}
