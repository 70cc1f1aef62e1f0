//! Directories of continuous backups without a cluster, against a map of all versions.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::Entry;
use client::core::backoff::Jitter;
use proto::limits::LOGICAL_BITS;

use super::directory::{Directory, Head, Part};
use super::retention::{Problem, check, tidy};
use crate::error::Result;
use crate::files::{Files, Output};
use crate::format::{Header, Period, Reader, Section, Version, Writer};
use crate::system::LocalFiles;

const MINUTE: u64 = 60_000 << LOGICAL_BITS;
const START: u64 = 30_000_000 * MINUTE;
/// The chain has this many files, of ten minutes each.
const FILES: u64 = 20;
const END: u64 = START + FILES * 10 * MINUTE;

type State = BTreeMap<Bytes, Bytes>;

fn list(path: &Path) -> Directory {
    let files: Arc<dyn Files> = Arc::new(LocalFiles);
    Directory::read(&files, path).unwrap()
}

struct Backup {
    dir: tempfile::TempDir,
    base: State,
    /// All changes, the oldest first.
    versions: Vec<Version>,
}

impl Backup {
    fn new() -> Backup {
        let (dir, mut rng) = (tempfile::tempdir().unwrap(), Jitter::new(1));
        let directory = list(dir.path());
        let key = |number: u64| Bytes::from(format!("k{:02}", number % 40));
        let base: State = (5..15).map(|number| (key(2 * number), "base".into())).collect();
        let entry = |(key, value)| Entry { key, value, expires_at_ms: 0 };
        let save = directory.write(Part::base(START, START), |output| {
            let header = Header { created: START, timestamp: START, ..Header::default() };
            let mut writer = Writer::start(output.cursor(), header).unwrap();
            writer
                .append(
                    Section::Transactional,
                    &Vec::from_iter(base.clone().into_iter().map(entry)),
                )
                .unwrap();
            writer.append(Section::Raw, &[entry((key(1), "raw".into()))]).unwrap();
            writer.finish().map_err(output.error())
        });
        save.unwrap();
        let version = |minute: u64| {
            let value = (!rng.next_u64().is_multiple_of(3)).then(|| minute.to_string().into());
            Version { key: key(rng.next_u64()), commit_ts: START + minute * MINUTE, value }
        };
        let versions: Vec<_> = (1..=FILES * 10).map(version).collect();
        for (file, versions) in (0..).zip(versions.chunks(10)) {
            let after = START + file * 10 * MINUTE;
            let (period, mut sorted) =
                (Period { chain: START, after, up_to: after + 10 * MINUTE }, versions.to_vec());
            sorted.sort();
            let versions = sorted.into_iter().map(Ok);
            directory.write_changes(period, versions).unwrap();
        }
        directory.write_head(Head { id: 1, last: END }).unwrap();
        Backup { dir, base, versions }
    }

    fn directory(&self) -> Directory {
        list(self.dir.path())
    }

    fn restore(&self, at: u64, prefix: &'static str) -> Result<State> {
        let output = Output::temporary(&LocalFiles)?;
        self.directory().open(at)?.write(&prefix.into(), &output)?;
        let mut reader = Reader::start(output.cursor()).unwrap();
        let mut state = State::new();
        while let Some(block) = reader.next_block().unwrap() {
            if block.section == Section::Transactional {
                state.extend(block.entries.into_iter().map(|entry| (entry.key, entry.value)));
            }
        }
        assert_eq!(reader.summary.totals[1].keys, u64::from("k01".starts_with(prefix)));
        Ok(state)
    }

    fn check_from(&self, first: u64) {
        for at in (first..=END).step_by(7 * MINUTE as usize / 2).chain([END]) {
            let mut expected = self.base.clone();
            for Version { key, value, .. } in self.versions.iter().filter(|one| one.commit_ts <= at)
            {
                match value {
                    Some(value) => expected.insert(key.clone(), value.clone()),
                    None => expected.remove(key),
                };
            }
            assert_eq!(self.restore(at, "").unwrap(), expected);
            expected.retain(|key, _| key.starts_with(b"k1"));
            assert_eq!(self.restore(at, "k1").unwrap(), expected);
        }
    }

    fn error_at(&self, at: u64) -> String {
        self.restore(at, "").unwrap_err().to_string()
    }
}

#[test]
fn every_moment_is_restored_before_and_after_files_are_merged_and_folded() {
    let backup = Backup::new();
    backup.check_from(START);
    assert!(backup.error_at(START - 1).contains("not covered"));
    assert!(backup.error_at(END + 1).contains("not covered"));
    let before = backup.directory();
    let read = |part: &Part| (before.path_of(*part), fs::read(before.path_of(*part)).unwrap());
    let files: Vec<_> = before.parts.iter().map(read).collect();

    assert!(tidy(&backup.directory(), None).is_empty());
    assert_eq!(backup.directory().parts.len(), 1 + 3 + 3, "a base, three hours, the last hour");
    backup.check_from(START);

    // A crash, or a copy that deletes nothing, leaves the files that were merged.
    files.iter().step_by(2).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    backup.check_from(START);
    assert!(tidy(&backup.directory(), Some(Duration::from_secs(95 * 60))).is_empty());
    assert_eq!(backup.directory().parts.len(), 1 + 2 + 3);
    backup.check_from(END - 95 * MINUTE);
    assert!(backup.error_at(END - 95 * MINUTE - 1).contains("not covered"));
}

#[test]
fn a_missing_or_damaged_file_is_an_error_and_never_a_shorter_history() {
    let backup = Backup::new();
    let directory = backup.directory();
    for &part in &directory.parts {
        let path = directory.path_of(part);
        let bytes = fs::read(&path).unwrap();
        let last = || backup.directory().last_written().and_then(|last| backup.restore(last, ""));
        let mut flipped = bytes.clone();
        flipped[bytes.len() - 20] ^= 1;
        let other = fs::read(
            directory.path_of(directory.parts[1 + usize::from(part == directory.parts[1])]),
        );
        for damaged in [&flipped, &bytes[..bytes.len() - 9], &other.unwrap()] {
            fs::write(&path, damaged).unwrap();
            assert!(last().unwrap_err().to_string().contains(path.to_str().unwrap()));
        }
        assert!(matches!(check(&backup.directory()), Some(Problem::DamagedChain(START, _))));
        fs::remove_file(&path).unwrap();
        assert!(last().unwrap_err().to_string().contains("missing"), "{part:?}");
        fs::write(&path, bytes).unwrap();
    }
    assert!(check(&backup.directory()).is_none());
    directory.remove(directory.parts[3]).unwrap();
    let failures = tidy(&backup.directory(), None);
    assert!(matches!(failures[..], [Problem::DamagedChain(START, _)]), "{failures:?}");
    assert!(backup.error_at(END).contains("missing"));
    fs::remove_file(backup.dir.path().join("follow.head")).unwrap();
    assert!(backup.directory().last_written().is_err());
}
