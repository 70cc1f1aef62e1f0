//! A client's write, from its arrival until it is proposed.
//!
//! Requests that arrive between two rounds of the store loop are merged, in order, into as few log
//! entries as the limits allow. An entry that Raft cannot take now, because too much is
//! uncommitted, stays at the front.
//! Requests that can no longer succeed are answered at once.
//!
//! A write whose `max_execution_duration_ms` has passed is still executed. Only a write that is not
//! yet in the log could be dropped, so a timeout would still not tell its client the outcome.

use std::collections::VecDeque;

use bytes::Bytes;
use proto::limits::ENTRY_BYTES_MAX;
use raft::Error;

use super::{Context, Peer};
use crate::command::{Command, Epoch, RegionWrite, Request, WriteResult};
use crate::config::{MERGED_BYTES_MAX, MERGED_REQUESTS_MAX, QUEUED_WRITES_BYTES_MAX};
use crate::error::RegionError;
use crate::keys::Family;
use crate::msg::WriteRequest;
use crate::reply::Reply;
use crate::request_header::RequestHeader;
use crate::session::{ClientId, Session};
use crate::summary::ScanMark;

/// An upper bound of what one mutation or request takes in an entry beside its keys and values.
const PART_OVERHEAD_BYTES: usize = 64;

#[derive(Debug)]
struct QueuedWrite {
    /// The region's version that the client expects.
    version: u64,
    request: Request,
    reply: Reply<WriteResult>,
    size_bytes: usize,
}

/// The requests of one log entry, encoded.
#[derive(Debug)]
pub(super) struct MergedWrites {
    version: u64,
    pub(super) data: Bytes,
    /// The replies, in the order of the requests.
    pub(super) replies: Vec<Reply<WriteResult>>,
}

#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    /// The entry that Raft did not take last time.
    refused: Option<Box<MergedWrites>>,
    waiting: VecDeque<QueuedWrite>,
    size_bytes: usize,
}

impl WriteQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.refused.is_none() && self.waiting.is_empty()
    }

    /// Whether a request can be queued. The last one may exceed the limit, so that none is too
    /// large to be queued at all.
    pub(super) fn has_room(&self) -> bool {
        self.size_bytes < QUEUED_WRITES_BYTES_MAX
    }

    /// Queues a request that expects `version` of the region; `size_bytes` is its [`entry_bytes`].
    pub(super) fn push(
        &mut self,
        version: u64,
        request: Request,
        size_bytes: usize,
        reply: Reply<WriteResult>,
    ) {
        self.size_bytes += size_bytes;
        self.waiting.push_back(QueuedWrite { version, request, reply, size_bytes });
    }

    /// Keeps an entry that Raft cannot take now at the front of the queue.
    fn put_back(&mut self, refused: MergedWrites) {
        self.refused = Some(Box::new(refused));
    }

    /// Takes every reply, for an answer that ends the wait.
    pub(super) fn take_replies(&mut self) -> Vec<Reply<WriteResult>> {
        self.size_bytes = 0;
        let refused = self.refused.take().into_iter().flat_map(|merged| merged.replies);
        refused.chain(self.waiting.drain(..).map(|queued| queued.reply)).collect()
    }

    /// The next entry: what Raft refused last time, or as many waiting requests as fit. The replies
    /// of requests that expect another version of the region are put into `stale`.
    fn next_entry(
        &mut self,
        epoch: Epoch,
        stale: &mut Vec<Reply<WriteResult>>,
    ) -> Option<MergedWrites> {
        match self.refused.take() {
            Some(merged) if merged.version == epoch.version => return Some(*merged),
            Some(merged) => stale.extend(merged.replies),
            None => {}
        }
        let mut requests = Vec::new();
        let mut replies = Vec::new();
        let mut size_bytes = 0;
        while let Some(queued) = self.waiting.front() {
            let full = size_bytes + queued.size_bytes > MERGED_BYTES_MAX
                || requests.len() == MERGED_REQUESTS_MAX;
            if full && !requests.is_empty() {
                break;
            }
            let Some(queued) = self.waiting.pop_front() else { break };
            self.size_bytes -= queued.size_bytes;
            if queued.version != epoch.version {
                stale.push(queued.reply);
                continue;
            }
            size_bytes += queued.size_bytes;
            requests.push(queued.request);
            replies.push(queued.reply);
        }
        if requests.is_empty() {
            return None;
        }
        let data = Command::Write { epoch, requests }.encode();
        Some(MergedWrites { version: epoch.version, data, replies })
    }
}

/// An upper bound of the bytes that `request` takes in an entry.
pub(crate) fn entry_bytes(request: &Request) -> usize {
    match request {
        Request::Mutate { mutations, .. } => {
            let parts = mutations.iter().map(RegionWrite::payload_bytes);
            parts.sum::<usize>() + PART_OVERHEAD_BYTES * (1 + mutations.len())
        }
        Request::OpenSession { .. } => PART_OVERHEAD_BYTES,
    }
}

impl Peer {
    /// Queues a client's write until the next `StoreReady`, or answers it if it cannot succeed.
    pub(crate) fn queue_write(&mut self, write: WriteRequest, context: &Context<'_>) {
        let WriteRequest { header, request, reply } = write;
        let header = header.with_raw_ranges(deleted_raw_ranges(&request));
        let checked = self.check_request(&header, context);
        if let Err(error) = checked.and_then(|()| self.check_keys(&request)) {
            return reply.fail(error);
        }
        let size_bytes = entry_bytes(&request);
        // The upper bound spares all but the largest requests the exact count.
        if size_bytes > ENTRY_BYTES_MAX
            && let encoded = request.encoded_len()
            && encoded > ENTRY_BYTES_MAX
        {
            let region = self.region.id();
            let entry_bytes = encoded as u64;
            return reply.fail(RegionError::RaftEntryTooLarge { region, entry_bytes });
        }
        if !self.requests.writes.has_room() {
            return reply.fail(RegionError::ServerIsBusy);
        }
        self.load.on_write(&request);
        self.announce_safe_point(&request);
        self.requests.writes.push(self.epoch().version, request, size_bytes, reply);
    }

    /// Proposes the mark of a scan, in an entry of its own that writes nothing.
    pub(crate) fn mark_scan(
        &mut self,
        header: &RequestHeader,
        mark: ScanMark,
        reply: Reply<WriteResult>,
        context: &Context<'_>,
    ) {
        if let Err(error) = self.check_request(header, context) {
            return reply.fail(error);
        }
        let nothing = Request::Mutate { mutations: Vec::new(), session: None };
        let command = Command::Write { epoch: self.epoch(), requests: vec![nothing] };
        match self.raft.propose(mark.encode(), command.encode()) {
            Ok(index) => self.on_proposed(index, vec![reply], context),
            Err(Error::UncommittedFull { .. }) => reply.fail(RegionError::ServerIsBusy),
            Err(_) => reply.fail(self.not_leader()),
        }
    }

    /// Marks sessions as used. A write with the sequence number 0 does that and nothing else;
    /// unlike `OpenSession`, it does not bring back a session that was evicted meanwhile.
    pub(super) fn touch_sessions(&mut self, clients: &[ClientId]) {
        if !self.is_leader() || self.is_merging() {
            return;
        }
        for &client in clients {
            let session = Some(Session { client, sequence: 0 });
            let request = Request::Mutate { mutations: Vec::new(), session };
            let version = self.epoch().version;
            let size_bytes = entry_bytes(&request);
            self.requests.writes.push(version, request, size_bytes, Reply::ignored());
        }
    }

    /// Readers must know a raised safe point before they can see the effect of the write that
    /// raises it, which deletes versions that readers below it need. So they are told when the
    /// write is accepted, though it may still fail.
    fn announce_safe_point(&mut self, request: &Request) {
        let Request::Mutate { mutations, .. } = request else { return };
        let raised = mutations.iter().filter_map(|mutation| match mutation {
            RegionWrite::RaiseSafePoint { safe_point } => Some(*safe_point),
            _ => None,
        });
        if let Some(safe_point) = raised.max() {
            self.raise_safe_point(safe_point);
        }
    }

    pub(super) fn check_keys(&self, request: &Request) -> Result<(), RegionError> {
        let Request::Mutate { mutations, .. } = request else { return Ok(()) };
        // Only the first key of a range: the applier clips ranges to the region.
        let mut keys = mutations.iter().filter_map(RegionWrite::position);
        keys.try_for_each(|key| self.region.check_key(key))
    }

    /// Proposes the queued writes.
    pub(super) fn propose_writes(&mut self, context: &Context<'_>) {
        let epoch = self.epoch();
        let mut stale = Vec::new();
        while let Some(merged) = self.requests.writes.next_entry(epoch, &mut stale) {
            if !self.propose_merged(merged, context) {
                break;
            }
        }
        for reply in stale {
            reply.fail(self.region.epoch_not_match());
        }
    }

    /// Returns whether Raft may take more.
    fn propose_merged(&mut self, merged: MergedWrites, context: &Context<'_>) -> bool {
        // The clone shares the bytes.
        match self.raft.propose(Bytes::new(), merged.data.clone()) {
            Ok(index) => self.on_proposed(index, merged.replies, context),
            Err(Error::UncommittedFull { .. }) => {
                self.requests.writes.put_back(merged);
                return false;
            }
            Err(_) => {
                let error = self.not_leader();
                merged.replies.into_iter().for_each(|reply| reply.fail(error.clone()));
            }
        }
        true
    }
}

fn deleted_raw_ranges(request: &Request) -> impl Iterator<Item = (&Bytes, &Bytes)> {
    let mutations = match request {
        Request::Mutate { mutations, .. } => &mutations[..],
        _ => &[],
    };
    mutations.iter().filter_map(|mutation| match mutation {
        RegionWrite::DeleteRange { cf: Family::Raw(_), start, end } => Some((start, end)),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH: Epoch = Epoch { conf_ver: 1, version: 2 };

    fn put(value_bytes: usize) -> Request {
        let cf = crate::keys::RawCf::Default.into();
        let value = vec![0; value_bytes].into();
        let mutation = RegionWrite::Put { cf, key: Bytes::from_static(b"k"), value };
        Request::Mutate { mutations: vec![mutation], session: None }
    }

    fn push(queue: &mut WriteQueue, version: u64, value_bytes: usize) {
        let request = put(value_bytes);
        let size_bytes = entry_bytes(&request);
        queue.push(version, request, size_bytes, Reply::ignored());
    }

    #[test]
    fn requests_are_merged_up_to_the_limits_and_stale_ones_left_out() {
        let mut queue = WriteQueue::default();
        let mut stale = Vec::new();
        for version in [2, 1, 2] {
            push(&mut queue, version, 10);
        }
        push(&mut queue, 2, MERGED_BYTES_MAX);
        let first = queue.next_entry(EPOCH, &mut stale).expect("an entry");
        assert_eq!((first.replies.len(), stale.len()), (2, 1));
        queue.put_back(first);
        assert_eq!(queue.next_entry(EPOCH, &mut stale).expect("the same").replies.len(), 2);
        assert_eq!(queue.next_entry(EPOCH, &mut stale).expect("the large one").replies.len(), 1);
        assert!(queue.is_empty() && queue.next_entry(EPOCH, &mut stale).is_none());
    }

    #[test]
    fn a_refused_entry_is_stale_once_the_region_has_another_version() {
        let mut queue = WriteQueue::default();
        let mut stale = Vec::new();
        push(&mut queue, 2, 10);
        let merged = queue.next_entry(EPOCH, &mut stale).expect("an entry");
        queue.put_back(merged);
        assert!(queue.next_entry(Epoch { version: 3, ..EPOCH }, &mut stale).is_none());
        assert_eq!(stale.len(), 1);
    }
}
