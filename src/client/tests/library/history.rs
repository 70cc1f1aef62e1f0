//! Compares what clients were told with the versions that the stores contain at the end.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::{Cf, Engine, KeyRange};
use txn::Key;
use txn::record::{Write, WriteKind};

use crate::cluster::Cluster;

/// One transfer between two accounts.
#[derive(Default)]
pub(crate) struct Transfer {
    pub(crate) start_ts: u64,
    /// How it was committed, for failure messages.
    pub(crate) note: String,
    /// The balances that it read.
    pub(crate) seen: BTreeMap<Bytes, Bytes>,
    pub(crate) written: BTreeMap<Bytes, Bytes>,
}

/// The result of a commit as reported to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reported {
    Committed(u64),
    Failed,
    /// `Undetermined`, or the client has crashed.
    Unknown,
}

#[derive(Default)]
pub(crate) struct Record {
    pub(crate) transfers: Vec<(Transfer, Reported)>,
    /// All snapshot reads: the timestamp and the result.
    pub(crate) reads: Vec<(u64, BTreeMap<Bytes, Bytes>)>,
    /// Highest acknowledged commit timestamp.
    pub(crate) acknowledged: u64,
    pub(crate) conflicts: u32,
    /// Transfers that ended with a timeout.
    pub(crate) timed_out: u32,
    pub(crate) audits: u32,
    pub(crate) undetermined: u32,
    pub(crate) crashes: u32,
}

/// The versions in the stores at the end.
#[derive(Default)]
pub(crate) struct History {
    /// For each key its versions by commit timestamp, with the start timestamp of the transaction.
    versions: BTreeMap<Bytes, BTreeMap<u64, (u64, Bytes)>>,
    /// For each transaction its commit timestamp at each key.
    commits: BTreeMap<u64, BTreeMap<Bytes, u64>>,
}

impl History {
    pub(crate) fn of(cluster: &Cluster) -> History {
        let mut history = History::default();
        let everything = cluster.engine.snapshot();
        let mut cursor = everything.iter(Cf::Write, KeyRange::all());
        let mut on = cursor.seek_to_first().expect("memory does not fail");
        while on {
            let (key, commit_ts) = Key::split(cursor.key()).expect("written by the stores");
            let write = Write::decode(cursor.value()).expect("written by the stores");
            if write.kind == WriteKind::Put {
                let key = key.to_user();
                let start_ts = write.start_ts.get();
                let value = write.short_value.expect("balances are short");
                let commits = history.commits.entry(start_ts).or_default();
                commits.insert(key.clone(), commit_ts.get());
                history.versions.entry(key).or_default().insert(commit_ts.get(), (start_ts, value));
            }
            on = cursor.next().expect("memory does not fail");
        }
        history
    }

    pub(crate) fn value_at(&self, key: &Bytes, timestamp: u64) -> Option<&Bytes> {
        let (_, (_, value)) = self.versions.get(key)?.range(..=timestamp).next_back()?;
        Some(value)
    }

    pub(crate) fn check(&self, record: &Record) {
        for (timestamp, seen) in &record.reads {
            for (key, value) in seen {
                let there = self.value_at(key, *timestamp);
                assert_eq!(Some(value), there, "{key:?} read at {timestamp}");
            }
        }
        for (transfer, reported) in &record.transfers {
            self.check_transfer(transfer, *reported);
        }
    }

    pub(crate) fn check_transfer(&self, transfer: &Transfer, reported: Reported) {
        let start_ts = transfer.start_ts;
        let commits = self.commits.get(&start_ts);
        let Some(commits) = commits else {
            assert!(
                !matches!(reported, Reported::Committed(_)),
                "{start_ts} was reported {reported:?} but does not exist"
            );
            return;
        };
        let note = &transfer.note;
        assert_ne!(
            reported,
            Reported::Failed,
            "{start_ts} was reported as failed but exists: {commits:?}; {note}"
        );
        let timestamps: BTreeSet<u64> = commits.values().copied().collect();
        assert_eq!(timestamps.len(), 1, "{start_ts} has several commit timestamps: {commits:?}");
        let commit_ts = timestamps.into_iter().next().expect("one");
        if let Reported::Committed(reported) = reported {
            assert_eq!(reported, commit_ts, "{start_ts} was told another timestamp");
        }
        assert_eq!(commits.len(), 2, "only one write of {start_ts} exists: {commits:?}");
        for (key, written) in &transfer.written {
            assert_eq!(self.value_at(key, commit_ts), Some(written));
            let before = self.value_at(key, commit_ts - 1);
            assert_eq!(
                before,
                Some(&transfer.seen[key]),
                "{start_ts} has lost an update of {key:?}"
            );
        }
    }
}
