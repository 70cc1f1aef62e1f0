//! Transactional reads: `KvGet`, `KvBatchGet`, `KvScan`, `KvScanLock`, `MvccGetByKey`, `Changes`.
//!
//! A read first raises `max_ts` and checks the locks in memory, then takes its snapshot under a
//! lease or a read permit, like any other read.
//!
//! The crate `txn` reads a page of bounded size at a time. For clients that need the whole
//! result in one response ([`ClientKind`]), its pages are joined, all from one snapshot. A read
//! that is interrupted starts again on a read thread, with the locks in memory checked already.
//!
//! [`ClientKind`]: super::origin::ClientKind

use std::borrow::Cow;
use std::marker::PhantomData;
use std::num::NonZeroU32;
use std::sync::Arc;

use proto::codec;
use proto::kvrpcpb::KvPair;
use raftstore::summary::ChangeIndex;
use txn::command::Reply;
use txn::concurrency::{Concurrency, ConcurrencyManager};
use txn::read::{ROWS_BYTES_MAX, Read, VisibleKeys, is_full_page, row_bytes};
use txn::recent_commits::RecentCommits;
use txn::reply::Pair;
use txn::wire::Rpc;
use txn::{KeyError, RegionSnapshot};

use super::handlers::RegionRead;
use super::prefetch::{self, WantedKey};
use super::sink::KvResponse;
use crate::backend::{Backend, ReadError, RegionReader, writes_of};
use crate::counters::Counters;
use crate::limits::InvalidRequest;

/// A transactional read of any kind.
pub(super) struct TxnRead {
    read: Read,
    /// `None` if the read skips no keys.
    visible: Option<VisibleKeys>,
    not_fill_cache: bool,
    /// The caller's limit for a read of single keys.
    value_bytes_max: Option<NonZeroU32>,
    counters: Arc<Counters>,
    /// These two are set for a read of changes.
    change_index: Option<ChangeIndex>,
    recent_commits: Option<Arc<RecentCommits>>,
}

/// A read that responds to a request of type `R`.
pub(super) struct ReadFor<R>(TxnRead, PhantomData<fn() -> R>);

/// What a read has found.
enum Found {
    Reply(Reply),
    /// A scan has reached the end of its range.
    CompleteScan(Reply),
    Corruption(KeyError),
}

impl TxnRead {
    pub(super) fn new(read: Read, counters: Arc<Counters>, backend: &dyn Backend) -> TxnRead {
        TxnRead {
            change_index: matches!(read, Read::Changes(_)).then(|| backend.change_index().clone()),
            read,
            visible: None,
            not_fill_cache: false,
            value_bytes_max: None,
            counters,
            recent_commits: None,
        }
    }

    pub(super) fn not_filling_cache(self, not_fill_cache: bool) -> TxnRead {
        TxnRead { not_fill_cache, ..self }
    }

    /// Zero stands for no limit.
    pub(super) fn with_values_up_to(self, bytes: u32) -> TxnRead {
        TxnRead { value_bytes_max: NonZeroU32::new(bytes), ..self }
    }

    pub(super) fn seeing_only(self, visible: Option<VisibleKeys>) -> TxnRead {
        TxnRead { visible, ..self }
    }

    pub(super) fn for_request<R>(self) -> ReadFor<R> {
        ReadFor(self, PhantomData)
    }

    fn wanted_keys(&self) -> Vec<WantedKey> {
        let Read::BatchGet(get) = &self.read else { return Vec::new() };
        let first = get.keys.iter().take(prefetch::KEYS_MAX);
        first.map(|key| WantedKey::Value(key.clone(), get.view.ts)).collect()
    }

    fn run(&self, reader: &RegionReader<'_>) -> Result<Found, ReadError> {
        let bytes_max = reader.reply_bytes_max();
        let mut view = match &self.read {
            Read::Get(_) => reader.txn_view(),
            _ => reader.paced_txn_view(),
        };
        if let Some(recent) = &self.recent_commits {
            view = view.with_recent_commits(recent.clone(), reader.leadership());
        }
        if let Some(index) = &self.change_index {
            // The summary is read after the snapshot was taken, and so covers it.
            let writes = writes_of(index, reader.leadership());
            view = view.with_newest_commit(writes.map(|writes| writes.newest_commit.into()));
        }
        let mut reply = match read_pages(&self.read, self.visible.as_ref(), &view, reader) {
            Ok(reply) => reply,
            Err(PagesError::NotReserved(error)) => return Err(error),
            Err(PagesError::Txn(error @ txn::Error::Corrupt { .. })) => {
                let error = KeyError::Corrupt(error.to_string());
                self.counters.report_corruption(&error);
                return Ok(Found::Corruption(error));
            }
            Err(PagesError::Txn(error)) => {
                return Err(ReadError::from_txn(error, |key| reader.not_in_region(key)));
            }
        };
        if let Some(error) = reply.corruption() {
            self.counters.report_corruption(error);
        }
        if let Some(max) = self.value_bytes_max.map(|max| u64::from(max.get()))
            && value_bytes(&reply) as u64 > max
        {
            let limit = "value_bytes_max";
            return Err(InvalidRequest::ReplyTooLarge { rpc: "a read", limit, max }.into());
        }
        let is_complete = is_complete_scan(&self.read, &reply, bytes_max);
        match &mut reply {
            Reply::BatchGet(Ok(pairs)) if rows_within(pairs, bytes_max) < pairs.len() => {
                return Err(InvalidRequest::reply_too_large("KvBatchGet").into());
            }
            // The client continues after the last row.
            Reply::Scan(Ok(pairs)) => pairs.truncate(rows_within(pairs, bytes_max).max(1)),
            _ => {}
        }
        count_reads(reader, &self.read, &reply);
        Ok(if is_complete { Found::CompleteScan(reply) } else { Found::Reply(reply) })
    }
}

impl<R> RegionRead for ReadFor<R>
where
    R: Rpc + 'static,
    R::Response: KvResponse,
{
    type Response = R::Response;

    fn is_bulk(&self) -> bool {
        self.0.not_fill_cache && matches!(self.0.read, Read::Scan(_))
    }

    fn wanted_keys(&self) -> Vec<WantedKey> {
        self.0.wanted_keys()
    }

    fn check_memory_locks(&mut self, concurrency: &ConcurrencyManager) -> Option<R::Response> {
        if let Read::Changes(_) = self.0.read {
            self.0.recent_commits = Some(concurrency.recent_commits().clone());
        }
        let prepared = match &self.0.visible {
            Some(visible) => visible.prepare(&mut self.0.read, concurrency),
            None => self.0.read.prepare(concurrency),
        };
        prepared.err().map(R::respond)
    }

    fn run(&self, reader: &RegionReader<'_>) -> Result<R::Response, ReadError> {
        Ok(match self.0.run(reader)? {
            Found::Reply(reply) => R::respond(reply),
            Found::CompleteScan(reply) => R::respond_complete(reply),
            Found::Corruption(error) => R::failed(error),
        })
    }
}

/// The size of the values that a read of single keys has found.
fn value_bytes(reply: &Reply) -> usize {
    match reply {
        Reply::Get(Ok(Some(value))) => value.bytes.len(),
        Reply::BatchGet(Ok(pairs)) => {
            pairs.iter().flat_map(|(_, value)| value).map(|value| value.bytes.len()).sum()
        }
        _ => 0,
    }
}

/// Whether a scan has reached the end of its range, and all its rows fit into the response.
fn is_complete_scan(read: &Read, reply: &Reply, bytes_max: usize) -> bool {
    let Read::Scan(scan) = read else { return false };
    let Reply::Scan(Ok(pairs)) = reply else { return false };
    pairs.len() < scan.limit && rows_within(pairs, bytes_max) == pairs.len()
}

/// A row takes this much memory besides its key and value, until it is encoded.
const ROW_BYTES: usize = size_of::<Pair>() + size_of::<KvPair>();

enum PagesError {
    Txn(txn::Error),
    /// The result got no memory, or exceeds the limit for a batch.
    NotReserved(ReadError),
}

/// Reads page after page until the result is complete or exceeds the size of a response. The memory
/// for each further page is reserved before it is read.
fn read_pages(
    read: &Read,
    visible: Option<&VisibleKeys>,
    snapshot: &RegionSnapshot,
    reader: &RegionReader<'_>,
) -> Result<Reply, PagesError> {
    let bytes_max = reader.reply_bytes_max();
    let mut read = Cow::Borrowed(read);
    let read_page = |read: &Read| match visible {
        Some(visible) => visible.read(read, snapshot),
        None => read.read(snapshot),
    };
    let mut reply = read_page(&read).map_err(PagesError::Txn)?;
    let (Reply::Scan(Ok(rows)) | Reply::BatchGet(Ok(rows))) = &mut reply else {
        return Ok(reply);
    };
    let mut page_start = 0;
    let mut bytes = 0;
    loop {
        let page = &rows[page_start..];
        bytes += page.iter().map(row_bytes).sum::<usize>();
        let has_more = bytes <= bytes_max && is_full_page(page) && skip_page(read.to_mut(), page);
        let next_page_bytes = if has_more { ROWS_BYTES_MAX } else { 0 };
        let memory_bytes = bytes + rows.len() * ROW_BYTES + next_page_bytes;
        let reserved = match *read {
            Read::BatchGet(_) => reader.reserve_batch("KvBatchGet", memory_bytes),
            _ => reader.reserve(memory_bytes),
        };
        reserved.map_err(PagesError::NotReserved)?;
        if !has_more {
            break;
        }
        page_start = rows.len();
        match read_page(&read).map_err(PagesError::Txn)? {
            Reply::Scan(Ok(page)) | Reply::BatchGet(Ok(page)) => rows.extend(page),
            other => return Ok(other),
        }
    }
    Ok(reply)
}

/// Number of rows before the one that exceeds `bytes_max`.
fn rows_within(pairs: &[Pair], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let exceeds = |pair: &Pair| {
        bytes += row_bytes(pair);
        bytes > bytes_max
    };
    pairs.iter().position(exceeds).unwrap_or(pairs.len())
}

/// Moves a read behind a page that it has returned. Returns whether anything is left to read.
fn skip_page(read: &mut Read, page: &[Pair]) -> bool {
    match (read, page.last()) {
        (Read::Scan(scan), Some((last, _))) => {
            scan.limit = scan.limit.saturating_sub(page.len());
            if scan.reverse {
                scan.range.upper = Some(codec::encode(last));
            } else {
                // The encoding of the next possible key also follows all versions of `last`.
                scan.range.lower = codec::encode(&[last, &[0][..]].concat());
            }
            scan.limit > 0 && !scan.range.is_empty()
        }
        (Read::BatchGet(get), Some(_)) => {
            // Each key with a value has a row, in order; the others have none.
            let mut keys = get.keys.iter();
            for (row, _) in page {
                keys.find(|key| key.is_of(row));
            }
            let left = keys.cloned().collect();
            get.keys = left;
            !get.keys.is_empty()
        }
        _ => false,
    }
}

fn count_reads(reader: &RegionReader<'_>, read: &Read, reply: &Reply) {
    match (read, reply) {
        (Read::Get(get), Reply::Get(Ok(value))) => {
            reader.count(get.key.encoded(), value.as_ref().map_or(0, |value| value.bytes.len()));
        }
        (_, Reply::BatchGet(Ok(pairs)) | Reply::Scan(Ok(pairs))) => {
            let mut encoded = Vec::new();
            for (key, value) in pairs {
                encoded.clear();
                codec::encode_into(key, &mut encoded);
                reader.count(&encoded, value.as_ref().map_or(0, |value| value.bytes.len()));
            }
        }
        _ => {}
    }
}
