//! Reads the portions of a task into one piece.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::PathBuf;

use bytes::Bytes;
use client::ScanOptions;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use proto::flotillapb::{ChangesRequest, ChangesResponse, KeyChange};
use proto::kvrpcpb::Context;

use crate::cluster::{Cluster, scan_section};
use crate::continuous::names::Part;
use crate::continuous::pieces::{PieceWriter, WrittenPiece};
use crate::error::{Error, Result};
use crate::format::{KeyRange, Section, Version};
use crate::host::Host;

/// A range of keys that is still to be read.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Portion {
    #[prost(uint32, tag = "1")]
    section: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) start: Bytes,
    /// An empty end is unbounded.
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) end: Bytes,
    /// If this is set, the commits above it are read, and otherwise the values.
    #[prost(uint64, optional, tag = "4")]
    commits_after: Option<u64>,
}

impl Portion {
    pub(super) fn of_values(section: Section, KeyRange { start, end }: KeyRange) -> Portion {
        Portion { section: section as u32, start, end, commits_after: None }
    }

    pub(super) fn of_commits(keys: KeyRange, after: u64) -> Portion {
        Portion { commits_after: Some(after), ..Portion::of_values(Section::Transactional, keys) }
    }

    pub(super) fn keys(&self) -> KeyRange {
        KeyRange { start: self.start.clone(), end: self.end.clone() }
    }

    /// The keys before `key`, and those from it on. A part is `None` if it would be empty.
    pub(super) fn split_at(self, key: &Bytes) -> (Option<Portion>, Option<Portion>) {
        if *key <= self.start {
            return (None, Some(self));
        }
        if !self.keys().contains(key) {
            return (Some(self), None);
        }
        // The copy does not keep a page in memory.
        let key = Bytes::copy_from_slice(key);
        (Some(Portion { end: key.clone(), ..self.clone() }), Some(Portion { start: key, ..self }))
    }

    /// Works like [`Portion::split_at`] for the end of a range, which is unbounded if it is empty.
    fn split_at_end(self, end: &Bytes) -> (Option<Portion>, Option<Portion>) {
        if end.is_empty() { (Some(self), None) } else { self.split_at(end) }
    }
}

/// Portions of one section, in descending order.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Task {
    #[prost(message, repeated, tag = "1")]
    pub(super) portions: Vec<Portion>,
}

impl Task {
    /// Replaces the first portion by others, which are in ascending order.
    fn replace_first(&mut self, portions: Vec<Portion>) {
        self.portions.pop();
        self.portions.extend(portions.into_iter().rev());
    }
}

/// The result of one turn of a task.
pub(super) struct Copied {
    pub(super) piece: Option<WrittenPiece>,
    pub(super) rest: Task,
    /// Why the piece has ended early.
    pub(super) failure: Option<Error>,
}

/// What the workers of one copy have in common.
pub(super) struct Copier<'a> {
    pub(super) cluster: &'a dyn Cluster,
    pub(super) host: &'a Host,
    pub(super) directory: PathBuf,
    pub(super) period: Part,
    pub(super) piece_bytes: u64,
    /// The size of the keys and values in the pieces that are being written.
    pub(super) unpublished_bytes: Cell<u64>,
}

impl Copier<'_> {
    /// Reads a task until a piece is full. If the cluster fails, the piece ends with what was read.
    /// After any other error, the task has to be read again.
    pub(super) async fn copy_piece(&self, mut task: Task) -> Result<Copied> {
        // No other piece has this number, whatever became of earlier backup processes.
        let number = self.cluster.timestamp().await?;
        let writer = PieceWriter::new(&self.host.files, &self.directory, self.period, number);
        let mut sink =
            Sink { copier: self, writer: ready(Ok(writer)).boxed(), bytes: 0, has_failed: false };
        let failure = self.fill(&mut sink, &mut task).await.err();
        let piece = sink.publish().await?;
        Ok(Copied { piece, rest: task, failure: failure.map(Error::from) })
    }

    async fn fill(&self, sink: &mut Sink<'_>, task: &mut Task) -> client::Result<()> {
        while sink.has_room()
            && let Some(first) = task.portions.last().cloned()
        {
            match first.commits_after {
                Some(after) => {
                    let page = self.read_commits(&first, after).await?;
                    let (versions, rest) = take_commits(first, page, self.period.up_to)?;
                    sink.append(versions).await;
                    task.replace_first(rest);
                }
                None => self.copy_values(first, sink, task).await?,
            }
        }
        Ok(())
    }

    /// Scans the first portion of a task until its end, or until the piece is full.
    async fn copy_values(
        &self,
        mut portion: Portion,
        sink: &mut Sink<'_>,
        task: &mut Task,
    ) -> client::Result<()> {
        let section = Section::ALL[portion.section as usize];
        let timestamp = self.period.up_to;
        let snapshot = self.cluster.snapshot(timestamp);
        let range = ScanOptions::range(portion.start.clone(), portion.end.clone());
        let mut pages = scan_section(self.cluster, &*snapshot, section, range);
        while sink.has_room() {
            let entries = pages.next().await?.unwrap_or_default();
            let read_until = entries.last().map(|last| KeyRange::key(&last.key).end);
            sink.append(
                entries.into_iter().map(|entry| Version::put(section, entry, timestamp)).collect(),
            )
            .await;
            let (_, rest) = portion.split_at_end(&read_until.unwrap_or_default());
            task.replace_first(Vec::from_iter(rest.clone()));
            let Some(rest) = rest else { break };
            portion = rest;
        }
        Ok(())
    }

    /// Reads one page, past all locks. The backup process's watch has passed the end of the period,
    /// so no lock that is left can commit within it.
    async fn read_commits(&self, portion: &Portion, after: u64) -> client::Result<ChangesResponse> {
        let mut passed = BTreeSet::new();
        loop {
            let context =
                Context { resolved_locks: passed.iter().copied().collect(), ..Context::default() };
            let request = ChangesRequest {
                context: Some(context),
                start_key: portion.start.clone(),
                end_key: portion.end.clone(),
                after,
                up_to: self.period.up_to,
                is_validation: false,
                shared_prefix_bytes: None,
            };
            let page = self.cluster.changes_page(request).await?;
            let known = passed.len();
            passed.extend(page.locks.iter().map(|lock| lock.lock_version));
            if page.resolved == self.period.up_to || passed.len() == known {
                return Ok(page);
            }
        }
    }
}

/// Returns the versions of a page that can be written now, and what is left of its portion.
///
/// A store ends a page below `up_to` if it has too many versions of its keys. Such a page is of no
/// use unless it has only one key, so its keys are divided around the one in the middle of its
/// bytes.
fn take_commits(
    portion: Portion,
    page: ChangesResponse,
    up_to: u64,
) -> client::Result<(Vec<Version>, Vec<Portion>)> {
    let mut versions = Vec::from_iter(page.changes.into_iter().map(version_of));
    versions.sort_unstable();
    let malformed =
        || client::Error::Malformed("a page of changes that makes no progress".to_owned());
    let has_one_key = portion.end == KeyRange::key(&portion.start).end;
    let (read, behind) = portion.split_at_end(&page.next_key);
    let read = read.ok_or_else(malformed)?;
    if page.resolved == up_to {
        return Ok((versions, Vec::from_iter(behind)));
    }
    let middle = key_in_middle(&versions).ok_or_else(malformed)?.clone();
    if has_one_key {
        return Ok((versions, vec![Portion { commits_after: Some(page.resolved), ..read }]));
    }
    let (before, from_middle) = read.split_at(&middle);
    let (only_middle, after) =
        from_middle.ok_or_else(malformed)?.split_at_end(&KeyRange::key(middle).end);
    Ok((Vec::new(), [before, only_middle, after, behind].into_iter().flatten().collect()))
}

fn version_of(KeyChange { key, value, commit_ts, .. }: KeyChange) -> Version {
    Version { section: Section::Transactional, key, timestamp: commit_ts, value, expires_at_ms: 0 }
}

fn key_in_middle(versions: &[Version]) -> Option<&Bytes> {
    let all_bytes: usize = versions.iter().map(Version::size_bytes).sum();
    let mut bytes = 0;
    let reaches_middle = |version: &&Version| {
        bytes += version.size_bytes();
        2 * bytes >= all_bytes
    };
    versions.iter().find(reaches_middle).map(|version| &version.key)
}

/// Compresses and writes a page in the background, while the next one is read.
struct Sink<'a> {
    copier: &'a Copier<'a>,
    writer: BoxFuture<'static, Result<PieceWriter>>,
    bytes: u64,
    has_failed: bool,
}

impl Sink<'_> {
    fn has_room(&self) -> bool {
        !self.has_failed && self.bytes < self.copier.piece_bytes
    }

    /// An error is kept for [`Sink::publish`].
    async fn append(&mut self, versions: Vec<Version>) {
        let bytes: u64 = versions.iter().map(Version::data_bytes).sum();
        self.bytes += bytes;
        self.copier.unpublished_bytes.update(|all| all + bytes);
        let writer = self.writer.as_mut().await;
        self.has_failed = writer.is_err();
        self.writer = self.copier.host.in_background(move |_| {
            let mut writer = writer?;
            versions.iter().try_for_each(|version| writer.append(version))?;
            Ok(writer)
        });
    }

    async fn publish(mut self) -> Result<Option<WrittenPiece>> {
        let writer = self.writer.as_mut().await?;
        self.copier.host.in_background(|_| writer.publish()).await
    }
}

impl Drop for Sink<'_> {
    fn drop(&mut self) {
        self.copier.unpublished_bytes.update(|all| all - self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn portion(start: &'static str, end: &'static str, after: u64) -> Portion {
        Portion::of_commits(KeyRange { start: start.into(), end: end.into() }, after)
    }

    fn page(
        changes: &[(&'static str, u64)],
        resolved: u64,
        next_key: &'static str,
    ) -> ChangesResponse {
        let change = |&(key, commit_ts): &(&'static str, u64)| KeyChange {
            key: key.into(),
            commit_ts,
            ..Default::default()
        };
        let changes = changes.iter().map(change).collect();
        ChangesResponse { changes, resolved, next_key: next_key.into(), ..Default::default() }
    }

    #[test]
    fn a_whole_page_is_taken_in_the_order_of_its_keys() {
        let whole = page(&[("c", 2), ("b", 5), ("b", 3)], 9, "d");
        let (versions, rest) = take_commits(portion("a", "", 1), whole, 9).unwrap();
        assert_eq!(Vec::from_iter(versions.iter().map(|version| version.timestamp)), [3, 5, 2]);
        assert_eq!(rest, [portion("d", "", 1)]);
    }

    #[test]
    fn a_key_with_too_many_versions_is_read_alone_and_then_goes_on_by_time() {
        let cut = page(&[("b", 2), ("h", 2), ("h", 3), ("h", 4)], 4, "m");
        let (versions, rest) = take_commits(portion("a", "z", 1), cut, 9).unwrap();
        assert_eq!(versions, []);
        let parts = [
            portion("a", "h", 1),
            portion("h", "h\0", 1),
            portion("h\0", "m", 1),
            portion("m", "z", 1),
        ];
        assert_eq!(rest, parts);
        let (versions, rest) =
            take_commits(portion("h", "h\0", 1), page(&[("h", 4)], 4, ""), 9).unwrap();
        assert_eq!((versions.len(), rest), (1, vec![portion("h", "h\0", 4)]));
        let without_progress = take_commits(portion("h", "h\0", 4), page(&[], 4, ""), 9);
        assert!(matches!(without_progress, Err(client::Error::Malformed(_))));
    }
}
