//! The chain that the backup process extends, with what it has read for the next file.

use std::time::Duration;

use bytes::Bytes;
use client::ScanOptions;
use proto::flotillapb::HistoryResponse;

use super::checkpoint::Checkpoint;
use super::commits::Commits;
use super::gaps::{Readings, ending_break};
use super::raw::RawChanges;
use crate::breaks;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::format::{ClearedRange, Gap, GapCause, Outline, Period, Version};
use crate::host::Host;
use crate::notice::ChainEnd;

/// The interval of the passes over raw data, each of which is followed by a file.
const FILE_INTERVAL: Duration = Duration::from_millis(3500);
/// The interval while the passes have no moment.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The most passes for one file. Each has less to read, and so is more likely to have a moment.
const PASSES_MAX: usize = 3;
/// The time limits for reading raw data before a file, and for reading commits. They keep a slow
/// read of one kind from delaying the other. A pass that exceeds its limit loses its moment.
const RAW_READ_TIME_MAX: Duration = Duration::from_secs(10);
const READ_TIME_MAX: Duration = Duration::from_secs(3);
/// A program that has destroyed a range may do so again, and each gap begins at the last read. So
/// for this long, commits are read at this interval even if no store tells of any.
const POLL_TIME: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// If destroyed ranges still have more data than this, a new base is saved.
const RESCAN_BYTES_MAX: usize = 32 << 20;

/// Why a chain was not extended.
pub(super) enum Interruption {
    /// The chain can never be extended again, so a new base is needed.
    Ended(ChainEnd),
    /// This attempt has failed. The next one goes on with what was read.
    Failed(Error),
}

impl From<Error> for Interruption {
    fn from(error: Error) -> Interruption {
        Interruption::Failed(error)
    }
}

impl From<client::Error> for Interruption {
    fn from(error: client::Error) -> Interruption {
        match error {
            client::Error::TooOld(_) | client::Error::HistoryBreak(_) => {
                Interruption::Ended(ChainEnd::Collected)
            }
            _ => Interruption::Failed(error.into()),
        }
    }
}

pub(super) struct Chain<'a> {
    cluster: &'a dyn Cluster,
    prefix: Bytes,
    pub(super) id: u64,
    /// The end of the last file.
    pub(super) position: u64,
    commits: Commits<'a>,
    raw: RawChanges<'a>,
    /// The monotonic time of the next pass over raw data.
    next_pass: Duration,
    /// The monotonic time at which the [`POLL_TIME`] ends.
    polls_until: Duration,
}

/// What a file has besides the changes that were read.
pub(super) struct Checked {
    pub(super) outline: Outline,
    /// The keys that the destroyed ranges have.
    rescanned: Vec<Version>,
}

impl<'a> Chain<'a> {
    /// Continues behind the file `last`.
    pub(super) fn new(
        cluster: &'a dyn Cluster,
        prefix: Bytes,
        last: Period,
        raw: RawChanges<'a>,
    ) -> Chain<'a> {
        let Period { chain: id, up_to: position, .. } = last;
        let commits = Commits::after(cluster, &prefix, position);
        Chain {
            cluster,
            prefix,
            id,
            position,
            commits,
            raw,
            next_pass: Duration::ZERO,
            polls_until: Duration::ZERO,
        }
    }

    /// The files have every write that was acknowledged before this timestamp.
    pub(super) fn complete_until(&self) -> u64 {
        self.position.min(self.raw.state.read_after)
    }

    pub(super) fn may_have_raw_data(&self) -> bool {
        self.raw.state.has_data
    }

    /// Whether all commits up to this timestamp were read, and the watch has gone on.
    pub(super) fn has_passed(&self, timestamp: u64) -> bool {
        self.commits.cursor() > timestamp
    }

    /// The checkpoint as of the last file, without a copy.
    pub(super) fn checkpoint(&self) -> Checkpoint {
        Checkpoint {
            chain: self.id,
            position: self.position,
            spans: self.raw.written_spans.to_vec(),
            copy: None,
        }
    }

    /// The period that a copy should read, if the watch has stopped at it and all else is written.
    pub(super) fn backlog(&self) -> Option<Period> {
        let period =
            Period { chain: self.id, after: self.position, up_to: self.raw.last_timestamp };
        let is_ready = self.commits.cursor() == self.position;
        (self.commits.has_backlog && is_ready && period.after < period.up_to).then_some(period)
    }

    /// Goes on behind a backlog, whose raw versions are written.
    pub(super) fn skip(&mut self, backlog: Period) {
        self.position = backlog.up_to;
        self.commits = Commits::after(self.cluster, &self.prefix, self.position);
        self.raw.on_written(self.position);
        self.make_file_due();
    }

    /// There is one copy at a time, so the watch must cope with any further backlog.
    pub(super) fn on_copy_begun(&mut self, has_raw_base: bool) {
        self.commits.stop_at_backlog(false);
        self.raw.awaits_base = has_raw_base;
    }

    pub(super) fn on_copy_finished(&mut self) {
        self.commits.stop_at_backlog(true);
        self.raw.awaits_base = false;
        self.make_file_due();
    }

    /// Makes the next file due at once.
    pub(super) fn make_file_due(&mut self) {
        self.next_pass = Duration::ZERO;
    }

    /// Reads until a file is due, and returns its period, which is empty if the watch is held back.
    /// Dropping the future loses nothing.
    pub(super) async fn read(&mut self, host: &Host) -> client::Result<Period> {
        if !self.raw.is_in_pass() {
            host.until(self.next_pass, self.read_commits_until_full(host)).await.transpose()?;
        }
        // A file ends with a pass, and so does a backlog.
        let is_time = host.clock.now() >= self.next_pass
            || self.commits.has_backlog
            || self.raw.last_timestamp <= self.position;
        let is_pass_due = !self.raw.is_in_pass() && is_time;
        if is_pass_due {
            self.next_pass = host.clock.now() + FILE_INTERVAL;
        }
        if is_pass_due || self.raw.is_in_pass() {
            self.read_raw_data_and_catch_up(host).await?;
        }
        if self.raw.has_deferred() {
            self.make_file_due();
        }
        if self.raw.has_missed_moment() {
            self.next_pass = self.next_pass.min(host.clock.now() + RETRY_INTERVAL);
        }
        let up_to = self.commits.cursor().min(self.raw.last_timestamp).max(self.position);
        Ok(Period { chain: self.id, after: self.position, up_to })
    }

    /// Begins or continues a pass over the raw data, and then reads the commits up to the present.
    /// What either read leaves at its time limit goes into a later file.
    async fn read_raw_data_and_catch_up(&mut self, host: &Host) -> client::Result<()> {
        let deadline = host.clock.now() + RAW_READ_TIME_MAX;
        for _ in 0..PASSES_MAX {
            host.until(deadline, self.raw.read()).await.transpose()?;
            self.raw.assign_timestamp(self.position, !self.commits.has_backlog).await?;
            if !self.raw.has_missed_moment() {
                break;
            }
        }

        let deadline = host.clock.now() + READ_TIME_MAX;
        host.until(deadline, self.commits.read_to_present()).await.transpose()?;
        Ok(())
    }

    async fn read_commits_until_full(&mut self, host: &Host) -> client::Result<()> {
        while host.clock.now() < self.polls_until {
            let next_poll = host.clock.now() + POLL_INTERVAL;
            match host.until(next_poll, self.commits.read_until_full()).await {
                Some(outcome) => return outcome,
                None => self.commits.read_to_present().await?,
            }
        }
        self.commits.read_until_full().await
    }

    /// Checks a period against the breaks, which were read after it, and scans destroyed ranges.
    pub(super) async fn check(
        &self,
        period: Period,
        mut history: HistoryResponse,
    ) -> Result<Checked, Interruption> {
        let readings = self.readings(period);
        let mut cleared = Vec::new();
        let mut rescanned = Vec::new();
        // A scan is a read like any other, so the breaks are read again behind it.
        loop {
            self.check_breaks(&history)?;
            let needed = readings.rescans(&history);
            if needed == cleared {
                break;
            }
            rescanned = self.scan(&needed).await?;
            cleared = needed;
            history = breaks::read(self.cluster).await?;
        }

        let versions = self.commits.versions.iter().chain(&self.raw.versions).chain(&rescanned);
        let largest_entry = versions.map(Version::size_bytes).max().unwrap_or(0) as u64;
        let outline =
            Outline { largest_entry, ..self.outline(period, readings.gaps(&history), cleared) };
        Ok(Checked { outline, rescanned })
    }

    /// Works like [`Chain::check`] for a backlog, whose copy scans the ranges that are cleared. It
    /// does that as of the end of the period, so their gaps last until then.
    pub(super) fn check_backlog(
        &self,
        period: Period,
        history: &HistoryResponse,
    ) -> Result<Outline, Interruption> {
        self.check_breaks(history)?;
        let readings = self.readings(period);
        let mut gaps = readings.gaps(history);
        let mut cleared = readings.rescans(history);
        for range in &mut cleared {
            range.timestamp = period.up_to;
            let keys = range.keys.clone();
            gaps.push(Gap {
                cause: GapCause::DestroyedRange,
                keys,
                after: period.after,
                up_to: period.up_to - 1,
            });
        }
        gaps.retain(|gap| gap.after < gap.up_to);
        Gap::join_adjacent(&mut gaps);
        Ok(self.outline(period, gaps, cleared))
    }

    fn check_breaks(&self, history: &HistoryResponse) -> Result<(), Interruption> {
        match ending_break(history, self.position, &self.prefix) {
            Some(found) => Err(Interruption::Ended(ChainEnd::Break(found.into()))),
            None => Ok(()),
        }
    }

    fn readings(&self, period: Period) -> Readings<'_> {
        Readings {
            period,
            prefix: &self.prefix,
            commits: &self.commits.reads,
            raw: self.raw.state,
            moments: &self.raw.moments,
        }
    }

    /// Adds what the raw data contribute to an outline.
    fn outline(&self, period: Period, gaps: Vec<Gap>, mut cleared: Vec<ClearedRange>) -> Outline {
        let of_raw_data = self.raw.cleared.iter().filter(|range| period.contains(range.timestamp));
        cleared.extend(of_raw_data.cloned());
        Outline { raw: Some(self.raw.state_at(period.up_to)), gaps, cleared, ..Outline::default() }
    }

    async fn scan(&self, ranges: &[ClearedRange]) -> Result<Vec<Version>, Interruption> {
        let mut versions = Vec::new();
        let mut bytes = 0;
        for ClearedRange { timestamp, section, keys } in ranges.iter().cloned() {
            let snapshot = self.cluster.snapshot(timestamp);
            let mut pages = snapshot.scan(ScanOptions::range(keys.start, keys.end));
            while let Some(page) = pages.next().await? {
                for entry in page {
                    let version = Version::put(section, entry, timestamp);
                    bytes += version.size_bytes();
                    versions.push(version);
                }
                if bytes > RESCAN_BYTES_MAX {
                    return Err(Interruption::Ended(ChainEnd::DestroyedRangeHasData));
                }
            }
        }
        Ok(versions)
    }

    /// The versions of a period, in the order of its file.
    pub(super) fn versions<'v>(&'v self, period: Period, checked: &'v Checked) -> Vec<&'v Version> {
        let mut scans: Vec<_> = checked.outline.cleared.iter().collect();
        scans.retain(|scan| scan.section.raw_cf().is_none());
        let commits = self
            .commits
            .versions
            .iter()
            .filter(|commit| period.contains(commit.timestamp) && !is_scanned(commit, &scans));
        let mut versions: Vec<&Version> = commits.chain(&checked.rescanned).collect();
        versions.sort();
        versions.append(&mut self.raw_versions(period));
        versions
    }

    /// The raw versions of a period, in the order of its file. They follow all transactional ones.
    pub(super) fn raw_versions(&self, period: Period) -> Vec<&Version> {
        let mut versions = Vec::from_iter(
            self.raw.versions.iter().filter(|version| period.contains(version.timestamp)),
        );
        versions.sort();
        versions
    }

    /// Returns the size of the raw versions that were written.
    pub(super) fn on_written(&mut self, period: Period, outline: &Outline, now: Duration) -> usize {
        if outline.gaps.iter().any(|gap| gap.cause == GapCause::DestroyedRange) {
            self.polls_until = now + POLL_TIME;
        }
        self.position = period.up_to;
        self.commits.on_written(period.up_to);
        self.raw.on_written(period.up_to)
    }
}

/// Whether one of the scans replaces this commit. A commit at exactly the timestamp of a scan is in
/// that scan, unless it was destroyed.
fn is_scanned(commit: &Version, scans: &[&ClearedRange]) -> bool {
    scans.iter().any(|scan| scan.timestamp == commit.timestamp && scan.keys.contains(&commit.key))
}
