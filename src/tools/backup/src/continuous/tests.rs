//! Directories of continuous backups without a cluster, against a map of each moment's data.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use admin::{SystemClock, TimestampArg};
use bytes::Bytes;
use client::Entry;
use client::core::backoff::Jitter;
use parking_lot::Mutex;
use proto::limits::LOGICAL_BITS;

use super::catalogue::ChainEntry;
use super::compaction::Compaction;
use super::directory::Directory;
use super::names::{CATALOGUE, Name, Part};
use super::records::Head;
use super::wall_times::Reading;
use crate::error::Result;
use crate::format::{
    Block, ClearedRange, Gap, GapCause, Header, KeyRange, Outline, Period, RawState, Revocations,
    Section, Version, Writer,
};
use crate::system::LocalFiles;
use crate::verify::{self, Selection, Source, Verified};
use crate::{Host, Notice, Observer, Progress};

const MINUTE_MS: u64 = 60_000;
/// The start of a day, in minutes since 1970.
const FIRST_MINUTE: u64 = 20_000 * 24 * 60;
const FILE_MINUTES: u64 = 10;
const START: u64 = minute(0);

const fn minute(number: u64) -> u64 {
    ((FIRST_MINUTE + number) * MINUTE_MS) << LOGICAL_BITS
}

type State = BTreeMap<(Section, Bytes), Entry>;

#[derive(Default)]
struct Notices(Mutex<Vec<String>>);

impl Observer for Notices {
    fn notice(&self, notice: Notice<'_>) {
        self.0.lock().push(notice.to_string());
    }

    fn progress(&self, _: &'static str, _: u64) -> Box<dyn Progress> {
        Box::new(())
    }
}

impl Progress for () {
    fn set(&self, _: u64, _: u64) {}
}

/// One chain, with a change in each minute.
struct Backup {
    dir: tempfile::TempDir,
    host: Host,
    notices: Arc<Notices>,
    rng: Jitter,
    /// The data at each minute.
    states: Vec<State>,
}

impl Backup {
    fn with_files(files: usize) -> Backup {
        let notices = Arc::new(Notices::default());
        let observer = notices.clone();
        let host = Host { files: Arc::new(LocalFiles), clock: Arc::new(SystemClock), observer };
        let dir = tempfile::tempdir().unwrap();
        let mut backup = Backup { dir, host, notices, rng: Jitter::new(1), states: Vec::new() };
        backup.add_base();
        (0..files).for_each(|_| backup.add_file(None));
        backup
    }

    fn draw(&mut self) -> ((Section, Bytes), Entry) {
        let section = Section::ALL[self.rng.next_u64() as usize % 3];
        let key = Bytes::from(format!("k{:02}", self.rng.next_u64() % 20));
        let expires_at_ms = section.raw_cf().map_or(0, |_| self.rng.next_u64() % 2);
        let value = (self.rng.next_u64() % 1000).to_string().into();
        ((section, key.clone()), Entry { key, value, expires_at_ms })
    }

    fn add_base(&mut self) {
        let base: State = (0..30).map(|_| self.draw()).collect();
        let mut directory = self.directory();
        let entry = ChainEntry { id: START, first: START, is_base_exact: true, end: None };
        directory.change_catalogue(|catalogue| catalogue.chains.push(entry)).unwrap();
        let save = directory.write(Part::base(START, START), |output| {
            let header = Header { created: START, timestamp: START, ..Header::default() };
            let mut writer =
                Writer::start(output.cursor(), header, Revocations::default()).unwrap();
            for ((section, _), entry) in base.clone() {
                writer.append(section, &[entry]).unwrap();
            }
            writer.finish().map_err(output.error())
        });
        save.unwrap();
        self.states.push(base);
    }

    fn add_file(&mut self, gap: Option<Gap>) {
        let after = minute(self.last_minute());
        let gaps = Vec::from_iter(gap);
        let mut outline = Outline { raw: Some(RawState::default()), gaps, ..Outline::default() };
        let mut versions: Vec<_> = (0..FILE_MINUTES).map(|_| self.change(&mut outline)).collect();
        versions.sort();
        let period = Period { chain: START, after, up_to: minute(self.last_minute()) };
        let mut directory = self.directory();
        directory.write_changes(period, &outline, versions.iter().map(Ok)).unwrap();
        directory.write_head(Head { id: 1, last: period.up_to }).unwrap();
    }

    /// Puts or deletes a key. Sometimes a range from that key on is cleared first.
    fn change(&mut self, outline: &mut Outline) -> Version {
        let timestamp = minute(self.last_minute() + 1);
        let ((section, key), entry) = self.draw();
        let mut state = self.states.last().unwrap().clone();
        if self.rng.next_u64().is_multiple_of(8) {
            let end = Bytes::from(if key < "k12" { "k12" } else { "" });
            let keys = KeyRange { start: key.clone(), end };
            state.retain(|(other, key), _| *other != section || !keys.contains(key));
            outline.cleared.push(ClearedRange { timestamp, section, keys });
        }
        let version = if self.rng.next_u64().is_multiple_of(4) {
            state.remove(&(section, key.clone()));
            Version::delete(section, key, timestamp)
        } else {
            state.insert((section, key), entry.clone());
            Version::put(section, entry, timestamp)
        };
        self.states.push(state);
        version
    }

    fn last_minute(&self) -> u64 {
        self.states.len() as u64 - 1
    }

    fn directory(&self) -> Directory {
        Directory::read(&self.host.files, self.dir.path()).unwrap()
    }

    fn compact(&self, first_kept: u64) -> Result {
        let mut directory = self.directory();
        directory.change_catalogue(|catalogue| catalogue.kept_from = first_kept)?;
        let compaction = Compaction {
            host: &self.host,
            last: directory.last_file(),
            first_kept,
            keep_ms: 7 * 60 * MINUTE_MS,
            piece_bytes: Some(100),
            is_cancelled: &AtomicBool::new(false),
        };
        compaction.run(&mut directory)
    }

    fn selection(&self, at: Option<u64>, prefix: &'static str) -> Selection {
        let source = Source::Path(self.dir.path().to_owned());
        let at = at.map(TimestampArg::Timestamp);
        Selection { source, at, prefix: prefix.into(), without_etcd: false, allow_inexact: false }
    }

    async fn open(&self, at: Option<u64>, prefix: &'static str) -> Result<Verified> {
        verify::open(&self.host, self.selection(at, prefix)).await
    }

    async fn error_at(&self, at: Option<u64>) -> String {
        self.open(at, "").await.err().unwrap().to_string()
    }

    async fn check_from(&self, first: u64) {
        for at in
            (first..self.last_minute()).step_by(self.states.len() / 29).chain([self.last_minute()])
        {
            let mut expected = self.states[at as usize].clone();
            assert_eq!(read(&self.open(Some(minute(at)), "").await.unwrap()), expected);
            expected.retain(|(_, key), _| key.starts_with(b"k1"));
            assert_eq!(read(&self.open(Some(minute(at)), "k1").await.unwrap()), expected);
        }
    }

    fn count_notices(&self, words: &str) -> usize {
        self.notices.0.lock().iter().filter(|notice| notice.contains(words)).count()
    }
}

fn read(backup: &Verified) -> State {
    let mut blocks = backup.blocks();
    let mut state = State::new();
    while let Some(Block { section, entries }) = blocks.next_block().unwrap() {
        state.extend(entries.into_iter().map(|entry| ((section, entry.key.clone()), entry)));
    }
    assert_eq!(blocks.keys_read(), state.len() as u64);
    state
}

#[tokio::test]
async fn every_moment_is_restored_before_and_after_files_are_merged_and_folded() {
    let backup = Backup::with_files(20);
    backup.check_from(0).await;
    assert!(backup.error_at(Some(START - 1)).await.contains("not covered"));
    assert!(backup.error_at(Some(minute(200) + 1)).await.contains("not covered"));
    let before = backup.directory();
    let paths = before.parts().map(|part| before.path_of(part));
    let files: Vec<_> = paths.map(|path| (fs::read(&path).unwrap(), path)).collect();

    // One merge takes only four files here.
    backup.compact(0).and(backup.compact(0)).unwrap();
    assert_eq!(backup.directory().parts().count(), 1 + 3 + 3, "a base, three hours, the last hour");
    backup.check_from(0).await;

    // A crash, or a copy that deletes nothing, leaves the files that were merged.
    files.iter().step_by(2).for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
    backup.check_from(0).await;
    backup.compact(minute(105)).unwrap();
    assert_eq!(backup.directory().parts().count(), 1 + 2 + 3);
    backup.check_from(105).await;
    backup.open(None, "").await.unwrap();
    assert!(backup.error_at(Some(minute(105) - 1)).await.contains("not covered"));
    for (_, path) in files {
        let is_logged = backup.count_notices(&format!("removed {}", path.display())) > 0;
        assert_eq!(is_logged, !path.exists());
    }
}

#[tokio::test]
async fn a_restore_reads_little_of_a_long_history() {
    let mut backup = Backup::with_files(0);
    for _ in 0..12 {
        (0..25).for_each(|_| backup.add_file(None));
        backup.compact(0).unwrap();
    }
    let directory = backup.directory();
    let all_bytes: u64 = directory.parts().map(|part| directory.size_of(part)).sum();
    let read_bytes = backup.open(None, "").await.unwrap().summary.file_bytes();
    assert!(read_bytes < all_bytes / 5, "{read_bytes} of {all_bytes}");
    assert_eq!(directory.bases().count(), 3, "the first, the newest, and one in between");
    backup.check_from(0).await;
}

#[tokio::test]
async fn a_moment_is_read_on_when_its_files_are_replaced() {
    let backup = Backup::with_files(20);
    let verified = backup.open(Some(minute(30)), "").await.unwrap();
    let directory = backup.directory();
    let first = directory.path_of(directory.fewest_changes()[0]);
    let open_file = fs::File::options().write(true).open(first).unwrap();
    backup.compact(0).unwrap();
    // Like a removed object, the file now fails in the middle of its reading.
    open_file.set_len(open_file.metadata().unwrap().len() - 1).unwrap();
    assert_eq!(read(&verified), backup.states[30]);
}

#[tokio::test]
async fn a_missing_or_damaged_file_is_an_error_and_never_a_shorter_history() {
    let backup = Backup::with_files(40);
    backup.compact(0).unwrap();
    let directory = backup.directory();
    let needed = directory.plan(minute(400)).unwrap();
    assert_eq!(needed.changes, [], "the last moment needs none of the earlier files");
    let paths: Vec<_> = directory.parts().map(|part| directory.path_of(part)).collect();
    for (path, next) in paths.iter().zip(&paths[1..]) {
        let bytes = fs::read(path).unwrap();
        let mut flipped = bytes.clone();
        flipped[bytes.len() - 20] ^= 1;
        for damaged in [&flipped, &bytes[..bytes.len() - 9], &fs::read(next).unwrap()] {
            fs::write(path, damaged).unwrap();
            assert!(backup.error_at(None).await.contains(path.to_str().unwrap()));
        }
        fs::remove_file(path).unwrap();
        assert!(backup.error_at(None).await.contains("missing"), "{path:?}");
        fs::write(path, bytes).unwrap();
    }
    backup.directory().check_all(&backup.host, &mut BTreeSet::new()).unwrap();
    for name in [CATALOGUE, "follow.head"] {
        fs::write(backup.dir.path().join(name), "damaged").unwrap();
        assert!(backup.error_at(None).await.contains(name));
        backup.open(Some(minute(400)), "").await.unwrap();
    }
}

#[tokio::test]
async fn a_missing_damaged_or_exchanged_piece_is_an_error() {
    let backup = Backup::with_files(20);
    backup.compact(minute(150)).unwrap();
    let directory = backup.directory();
    let owner = directory.bases().next().unwrap();
    let path_of = |(number, _)| directory.path_of_name(Name::Piece { owner, number });
    let paths: Vec<_> = directory.pieces_of(owner).map(path_of).collect();
    assert!(paths.len() > 1 && directory.unneeded_files().is_empty());
    for (path, other) in paths.iter().zip(paths.iter().cycle().skip(1)) {
        let bytes = fs::read(path).unwrap();
        let mut flipped = bytes.clone();
        flipped[bytes.len() - 20] ^= 1;
        for damaged in [&flipped, &bytes[..bytes.len() - 9], &fs::read(other).unwrap()] {
            fs::write(path, damaged).unwrap();
            assert!(backup.error_at(None).await.contains(path.to_str().unwrap()));
        }
        fs::remove_file(path).unwrap();
        assert!(backup.error_at(None).await.contains("is missing"));
        assert_eq!(
            backup.directory().restorable_spans(&backup.host, &KeyRange::default()).unwrap(),
            []
        );
        fs::write(path, bytes).unwrap();
    }

    let by_path = Source::Path(directory.path_of(owner));
    let base =
        verify::open(&backup.host, Selection { source: by_path, ..backup.selection(None, "") })
            .await;
    assert_eq!(read(&base.unwrap()), backup.states[150]);
    let by_pipe = Source::Stdin(Box::new(fs::File::open(directory.path_of(owner)).unwrap()));
    let base =
        verify::open(&backup.host, Selection { source: by_pipe, ..backup.selection(None, "") })
            .await;
    assert!(base.err().unwrap().to_string().contains("name its path"));

    fs::remove_file(directory.path_of(owner)).unwrap();
    assert_eq!(backup.directory().unneeded_files().len(), paths.len());
}

#[tokio::test]
async fn files_behind_an_unfinished_backlog_are_hidden_and_those_behind_a_lost_file_are_not() {
    let backup = Backup::with_files(4);
    let mut directory = backup.directory();
    let backlog = directory.fewest_changes()[1];
    let bytes = fs::read(directory.path_of(backlog)).unwrap();
    directory.remove(backlog).unwrap();
    directory.write_head(Head { id: 1, last: backlog.after }).unwrap();
    assert!(backup.error_at(None).await.contains("needs a file that is missing"));

    directory.write_checkpoint(backlog.up_to, Some(backlog), b"").unwrap();
    assert_eq!(read(&backup.open(None, "").await.unwrap()), backup.states[10]);
    fs::write(directory.path_of(backlog), bytes).unwrap();
    assert_eq!(read(&backup.open(None, "").await.unwrap()), backup.states[40]);
}

#[tokio::test]
async fn without_the_catalogue_a_base_with_raw_data_is_still_not_exact() {
    let backup = Backup::with_files(0);
    let mut directory = backup.directory();
    let period = Period { chain: START, after: START, up_to: minute(1) };
    let outline =
        Outline { raw: Some(RawState { read_after: START, has_data: true }), ..Outline::default() };
    directory.write_changes(period, &outline, std::iter::empty::<Result<Version>>()).unwrap();
    directory.write_head(Head { id: 1, last: period.up_to }).unwrap();
    fs::remove_file(backup.dir.path().join(CATALOGUE)).unwrap();
    assert!(backup.error_at(Some(START)).await.contains("while the base was saved"));
}

#[tokio::test]
async fn a_moment_in_a_gap_is_refused_and_not_listed_even_after_it_becomes_a_base() {
    let mut backup = Backup::with_files(10);
    let keys = KeyRange::prefix("k1");
    for (after, up_to) in [(103, 107), (115, 120)] {
        let cause = GapCause::UnfinishedRestore;
        backup.add_file(Some(Gap {
            cause,
            keys: keys.clone(),
            after: minute(after),
            up_to: minute(up_to),
        }));
    }
    let spans = backup.directory().restorable_spans(&backup.host, &KeyRange::default()).unwrap();
    let moments: Vec<_> = spans.into_iter().map(|span| span.moments).collect();
    assert_eq!(moments, [START..=minute(103), minute(107) + 1..=minute(115)]);
    assert!(backup.error_at(Some(minute(105))).await.contains(&minute(103).to_string()));
    assert_eq!(backup.open(None, "").await.unwrap().summary.header.timestamp, minute(115));
    assert_eq!(backup.count_notices("the last restorable moment is used"), 1);
    assert_eq!(backup.open(None, "k0").await.unwrap().summary.header.timestamp, minute(120));

    backup.compact(minute(120)).unwrap();
    assert!(backup.error_at(Some(minute(120))).await.contains("was unfinished"));
    let inexact = Selection { allow_inexact: true, ..backup.selection(None, "") };
    assert_eq!(read(&verify::open(&backup.host, inexact).await.unwrap()), backup.states[120]);
}

#[tokio::test]
async fn a_time_means_the_wall_time_while_timestamps_are_ahead() {
    let backup = Backup::with_files(10);
    let ms = |number| minute(number) >> LOGICAL_BITS;
    let ahead = Reading { timestamp_ms: ms(80), wall_ms: ms(20) };
    backup.directory().change_catalogue(|it| it.wall_times.record(ms(19), ahead)).unwrap();
    let at = Some(TimestampArg::Millisecond(ms(30)));
    let found = verify::open(&backup.host, Selection { at, ..backup.selection(None, "") }).await;
    let found = found.unwrap();
    assert_eq!(read(&found), backup.states[90]);
    assert_eq!(found.wall_ms, ms(30));
    assert_eq!(backup.count_notices("a wrong clock"), 1);

    let at = Some(TimestampArg::Millisecond(ms(20) - 1));
    let found = verify::open(&backup.host, Selection { at, ..backup.selection(None, "") }).await;
    assert!(found.err().unwrap().to_string().contains("in between have no time"));
}

/// The summary of a record of etcd's API that was made at one timestamp, and committed at another.
fn record(sequence: u64, made: u64, committed: u64) -> Version {
    let key = format!("etcd/l/{:016x}/{sequence:016x}/s", 1).into();
    let mut head = Vec::new();
    // These fields are the format, the revision and the time.
    for (tag, number) in [(1, 1), (4, 1), (6, made)] {
        prost::encoding::uint64::encode(tag, &number, &mut head);
    }
    let entry = Entry { key, value: head.into(), expires_at_ms: 0 };
    Version::put(Section::Transactional, entry, committed)
}

#[tokio::test]
async fn the_moment_of_a_time_has_no_record_that_was_made_later() {
    let backup = Backup::with_files(0);
    let at = |ms: u64| minute(1) + (ms << LOGICAL_BITS);
    let records = [record(1, at(50), at(0) + 1), record(2, at(150), at(0) + 2)];
    let period = Period { chain: START, after: START, up_to: minute(2) };
    let outline = Outline { raw: Some(RawState::default()), ..Outline::default() };
    backup.directory().write_changes(period, &outline, records.iter().map(Ok)).unwrap();
    let open = async |ms: u64| {
        let at = Some(TimestampArg::Millisecond(at(ms) >> LOGICAL_BITS));
        verify::open(&backup.host, Selection { at, ..backup.selection(None, "") }).await
    };
    for (ms, expected) in [(49, 0), (50, 1), (149, 1), (150, 2)] {
        let state = read(&open(ms).await.unwrap());
        let found = state.keys().filter(|(_, key)| key.starts_with(b"etcd/")).count();
        assert_eq!(found, expected, "at {ms} ms");
    }

    backup.directory().write_head(Head { id: 1, last: period.up_to }).unwrap();
    let mut directory = backup.directory();
    let base = Part::base(START, at(10));
    let entries: Vec<Entry> = read(&open(150).await.unwrap()).into_values().take(2).collect();
    let write = directory.write(base, |output| {
        let header = Header { created: START, timestamp: base.up_to, ..Header::default() };
        let mut writer = Writer::start(output.cursor(), header, Revocations::default()).unwrap();
        writer.append(Section::Transactional, &entries).unwrap();
        writer.finish().map_err(output.error())
    });
    write.unwrap();
    assert_eq!(open(100).await.unwrap().summary.header.timestamp, at(0) + 1);
    directory.remove(Part::base(START, START)).unwrap();
    directory.remove(period).unwrap();
    let rest = Period { after: base.up_to, ..period };
    directory.write_changes(rest, &outline, records[..0].iter().map(Ok)).unwrap();
    let error = open(100).await.err().unwrap().to_string();
    assert!(error.contains("has a later write"), "{error}");
}
