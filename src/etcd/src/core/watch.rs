//! One stream of the service `Watch`, with any number of watchers.
//!
//! A watcher is only a range and the next revision to send. Each step reads the log from there, in
//! memory or in the cluster, so a slow client holds only one step. All responses are sent by one
//! task in the order in which they are made, so a progress response never overtakes an event.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use prost::Message;
use security::Rights;
use tokio::sync::mpsc;

use super::check::may_read;
use super::error::{Error, Result};
use super::gateway::Gateway;
use super::keys::KeyRange;
use super::record::{Head, Record};
use super::subscriptions::Subscription;
use super::tail::Tail;
use crate::api::watch_create::Filter;
use crate::api::watch_request::Kind;
use crate::api::{Event, Header, WatchCreate, WatchRequest, WatchResponse};

/// The id in a response for all watchers of a stream, or for none.
const NO_WATCHER: i64 = -1;
/// Bounds the memory and the time that one stream can take.
const WATCHERS_MAX: usize = 100_000;

struct Watcher {
    range: KeyRange,
    request: WatchCreate,
    next_revision: i64,
    /// The compacted revision at its creation. As in etcd, no value before it is sent.
    compacted: i64,
    /// Whether nothing was sent since the last regular progress response.
    is_quiet: bool,
}

impl Watcher {
    /// Takes the events up to `last_revision`. They are cut into responses between revisions, and
    /// also within one if the client joins fragments.
    fn take(&mut self, id: i64, step: &Step, part_bytes: usize) -> Vec<WatchResponse> {
        let (mut responses, mut bytes) = (Vec::<WatchResponse>::new(), part_bytes);
        let events = step
            .records
            .iter()
            .flat_map(|record| record.events_in(&self.range).zip(repeat(record)));
        for (event, record) in events {
            let filter = if event.is_delete { Filter::NoDelete } else { Filter::NoPut };
            if event.revision() < self.next_revision
                || self.request.filters.contains(&filter.into())
            {
                continue;
            }
            let header = Header::at(event.revision());
            let unfinished = responses.last_mut().filter(|last| last.header == header);
            if bytes >= part_bytes && (unfinished.is_none() || self.request.fragment) {
                unfinished.into_iter().for_each(|last| last.fragment = true);
                responses.push(WatchResponse { watch_id: id, ..WatchResponse::default() });
                bytes = 0;
            }
            let has_previous = self.request.prev_kv && event.revision() > self.compacted;
            let prev_kv = has_previous.then(|| record.value_before(event)).flatten();
            let event = Event { is_delete: event.is_delete, kv: event.kv.clone(), prev_kv };
            bytes += event.encoded_len();
            let last = responses.last_mut().expect("there is a response");
            last.header = header;
            last.events.push(event);
        }
        self.next_revision = step.last_revision + 1;
        self.is_quiet &= responses.is_empty();
        responses
    }
}

/// Records that have all wanted events from some revision up to `last_revision`.
struct Step {
    records: Vec<Arc<Record>>,
    last_revision: i64,
}

impl Gateway {
    /// Reads the log from `revision` on, at most up to `newest`, and keeps the records that have
    /// events of the ranges.
    async fn read_step(&self, revision: i64, newest: i64, ranges: &[&KeyRange]) -> Result<Step> {
        let Tail { log_reads, limits, .. } = &*self.tail;
        let is_stored = !self.tail.view.borrow().remembers(revision);
        let _permit = if is_stored { log_reads.acquire().await.ok() } else { None };
        let view = self.tail.view();
        // A watcher that is only a moment behind survives a compaction, as it does in etcd.
        if revision < view.head.compacted && !view.remembers(revision) {
            return Err(Error::Compacted);
        }
        let (mut history, mut records) = (view.history(revision).await?, Vec::new());
        let (mut read_weight, mut kept_weight) = (0, 0);
        while let Some(record) = history.next().await? {
            let last = record.events.last().map(Event::revision).filter(|last| *last >= revision);
            let Some(last_revision) = last else { continue };
            if last_revision > newest {
                break;
            }
            read_weight += record.events_weight;
            if ranges.iter().any(|range| record.has_events_in(range)) {
                kept_weight += record.events_weight;
                records.push(record);
            }
            // A client that reads slowly keeps the step alive.
            if read_weight.max(8 * kept_weight) >= limits.watch_step_weight {
                return Ok(Step { records, last_revision });
            }
        }
        Ok(Step { records, last_revision: view.head.revision.clamp(revision - 1, newest) })
    }

    /// Waits for an event of some keys above the revision `after`. Returns its revision, or the
    /// newest one if events were compacted or replaced before they were read.
    pub(super) async fn next_change(&self, range: KeyRange, mut after: i64) -> Result<i64> {
        loop {
            let mut subscription =
                Subscription::new(&self.tail.subscriptions, after, vec![range.clone()]);
            subscription.changed().await;
            after = subscription.end();
            let newest = self.tail.head().revision;
            if newest <= after {
                return Ok(newest);
            }
            let step = match Box::pin(self.read_step(after + 1, newest, &[&range])).await {
                Ok(step) => step,
                Err(Error::Compacted) => return Ok(newest),
                Err(error) => {
                    self.tail.outlast(error).await?;
                    continue;
                }
            };
            let events = step.records.iter().flat_map(|record| record.events_in(&range));
            match events.map(Event::revision).find(|revision| *revision > after) {
                Some(revision) => return Ok(revision),
                None => after = step.last_revision,
            }
        }
    }
}

struct WatchStream<'a> {
    gateway: &'a Gateway,
    rights: &'a Rights,
    responses: &'a mpsc::Sender<WatchResponse>,
    watchers: BTreeMap<i64, Watcher>,
    /// The ids of watchers that a compaction has ended. They are in use until the client cancels.
    compacted: BTreeSet<i64>,
    next_id: i64,
    /// The revision that the answer to a progress request must reach.
    requested_progress: Option<i64>,
}

/// Serves a stream until its client has gone. A quiet watcher that has asked for progress responses
/// gets one in each `progress_interval`.
pub async fn watch(
    gateway: &Gateway,
    rights: &Rights,
    progress_interval: Duration,
    requests: impl Stream<Item = Result<WatchRequest>> + Unpin,
    responses: &mpsc::Sender<WatchResponse>,
) -> Result {
    let (watchers, compacted, store) = (BTreeMap::new(), BTreeSet::new(), &gateway.tail.store);
    let mut stream = WatchStream {
        gateway,
        rights,
        responses,
        watchers,
        compacted,
        next_id: 0,
        requested_progress: None,
    };
    let (mut requests, mut timer) = (requests.fuse(), store.sleep(progress_interval));
    loop {
        let sent = stream.send_events().await?;
        stream.send_requested_progress().await?;
        let ranges = stream.watchers.values().map(|own| own.range.clone()).collect();
        let mut subscription = Subscription::new(&gateway.tail.subscriptions, sent, ranges);
        tokio::select! {
            biased;
            () = responses.closed() => return Ok(()),
            // A client that has sent its last request goes on watching.
            Some(request) = requests.next() => {
                stream.skip_to(subscription.end());
                stream.on_request(request?).await?;
            }
            () = &mut timer => {
                timer = store.sleep(progress_interval);
                stream.skip_to(subscription.end());
                stream.send_regular_progress().await?;
            }
            () = subscription.changed() => stream.skip_to(subscription.end()),
        }
    }
}

impl WatchStream<'_> {
    async fn send(&self, response: WatchResponse) -> Result {
        self.responses.send(response).await.map_err(|_| Error::Stopped)
    }

    async fn sync(&self) -> Result<Head> {
        loop {
            match self.gateway.sync().await {
                Err(error) => self.gateway.tail.outlast(error).await?,
                synced => return synced,
            }
        }
    }

    /// No watcher has an unsent event up to this revision.
    fn skip_to(&mut self, revision: i64) {
        for watcher in self.watchers.values_mut() {
            watcher.next_revision = watcher.next_revision.max(revision + 1);
        }
    }

    fn is_in_use(&self, id: i64) -> bool {
        self.watchers.contains_key(&id) || self.compacted.contains(&id)
    }

    async fn on_request(&mut self, request: WatchRequest) -> Result {
        match request.kind {
            Some(Kind::Create(create)) => self.create(create).await?,
            Some(Kind::Cancel(cancel)) if self.is_in_use(cancel.watch_id) => {
                self.watchers.remove(&cancel.watch_id);
                self.compacted.remove(&cancel.watch_id);
                let response = about(cancel.watch_id, self.gateway.tail.head().revision);
                self.send(WatchResponse { canceled: true, ..response }).await?;
            }
            Some(Kind::Progress(_)) => {
                self.requested_progress = Some(self.sync().await?.revision);
            }
            // etcd answers neither an unknown request nor an unknown id.
            Some(Kind::Cancel(_)) | None => {}
        }
        Ok(())
    }

    async fn create(&mut self, mut request: WatchCreate) -> Result {
        let head = self.sync().await?;
        // The copies do not keep the buffer of the stream alive.
        let key = if request.key.is_empty() { &b"\0"[..] } else { &request.key };
        (request.key, request.range_end) =
            (Bytes::copy_from_slice(key), Bytes::copy_from_slice(&request.range_end));
        let range = KeyRange::new(&request.key, &request.range_end);
        if let Some(cancel_reason) = self.refusal(&request, &range) {
            let response = WatchResponse { cancel_reason, ..about(NO_WATCHER, head.revision) };
            return self.send(WatchResponse { created: true, canceled: true, ..response }).await;
        }
        let mut id = request.watch_id;
        if id == 0 {
            id = (self.next_id..).find(|id| !self.is_in_use(*id)).expect("one is free");
            self.next_id = id + 1;
        }
        self.send(WatchResponse { created: true, ..about(id, head.revision) }).await?;
        let next_revision = match request.start_revision {
            0 => head.revision + 1,
            revision if revision < head.compacted => return self.cancel(id, head.compacted).await,
            revision => revision,
        };
        let Head { compacted, .. } = head;
        self.watchers
            .insert(id, Watcher { range, request, next_revision, compacted, is_quiet: true });
        Ok(())
    }

    /// Why a watcher is not created, in etcd's words where it has them.
    fn refusal(&self, request: &WatchCreate, range: &KeyRange) -> Option<String> {
        Some(if request.start_revision < 0 {
            Error::Compacted.to_string()
        } else if !may_read(self.rights, range) {
            format!("rpc error: code = PermissionDenied desc = {}", Error::PermissionDenied)
        } else if !range.contains(&range.start) {
            "mvcc: watcher range is empty".to_owned()
        } else if request.watch_id != 0 && self.is_in_use(request.watch_id) {
            "mvcc: duplicate watch ID provided on the WatchStream".to_owned()
        } else if self.watchers.len() + self.compacted.len() >= WATCHERS_MAX {
            format!("a stream has at most {WATCHERS_MAX} watchers")
        } else {
            return None;
        })
    }

    /// Ends a watcher whose next events are compacted.
    async fn cancel(&mut self, id: i64, compact_revision: i64) -> Result {
        self.watchers.remove(&id);
        self.compacted.insert(id);
        self.send(WatchResponse { canceled: true, compact_revision, ..about(id, 0) }).await
    }

    /// Takes one step for all watchers. Returns a revision that all of them have reached.
    async fn send_events(&mut self) -> Result<i64> {
        let tail = &self.gateway.tail;
        // All steps end at the same revision, so that their watchers become one group.
        let newest = tail.head().revision;
        // The revision goes back only if the data are replaced, and then events would be missed.
        let is_ahead =
            |own: &Watcher| own.next_revision > own.request.start_revision.max(newest + 1);
        let ahead: Vec<i64> =
            self.watchers.iter().filter(|own| is_ahead(own.1)).map(|own| *own.0).collect();
        for id in ahead {
            self.cancel(id, newest).await?;
        }
        let mut groups = BTreeMap::<i64, BTreeSet<i64>>::new();
        for (id, watcher) in self.watchers.iter().filter(|(_, own)| own.next_revision <= newest) {
            groups.entry(watcher.next_revision).or_default().insert(*id);
        }
        let mut reached = newest;
        for (revision, ids) in groups.into_iter().rev() {
            let ranges: Vec<&KeyRange> = ids.iter().map(|id| &self.watchers[id].range).collect();
            let step = match Box::pin(self.gateway.read_step(revision, newest, &ranges)).await {
                Ok(step) => step,
                Err(Error::Compacted) => {
                    for id in ids {
                        self.cancel(id, tail.head().compacted).await?;
                    }
                    continue;
                }
                Err(error) => return tail.outlast(error).await.map(|()| 0),
            };
            reached = reached.min(step.last_revision);
            for id in ids {
                let watcher = self.watchers.get_mut(&id).expect("it is in a group");
                for response in watcher.take(id, &step, tail.limits.part_bytes) {
                    self.send(response).await?;
                }
            }
        }
        Ok(reached)
    }

    /// Answers once all watchers have reached one revision. As in etcd, there is no answer without
    /// a watcher, or while one waits for a later revision.
    async fn send_requested_progress(&mut self) -> Result {
        let Some(requested) = self.requested_progress else { return Ok(()) };
        let watchers = || self.watchers.values();
        let reached = watchers().map(|own| own.next_revision - 1).min().unwrap_or(requested);
        if self.watchers.is_empty() || watchers().any(|own| own.request.start_revision > requested)
        {
            self.requested_progress = None;
        } else if reached >= requested && watchers().all(|own| own.next_revision == reached + 1) {
            self.requested_progress = None;
            self.send(about(NO_WATCHER, reached)).await?;
        }
        Ok(())
    }

    async fn send_regular_progress(&mut self) -> Result {
        let newest = self.gateway.tail.head().revision;
        let mut due = Vec::new();
        for (id, watcher) in &mut self.watchers {
            let reached = watcher.next_revision - 1;
            let has_begun = (watcher.request.start_revision..=newest).contains(&reached);
            if std::mem::replace(&mut watcher.is_quiet, true)
                && watcher.request.progress_notify
                && has_begun
            {
                due.push(about(*id, reached));
            }
        }
        for response in due {
            self.send(response).await?;
        }
        Ok(())
    }
}

fn about(watch_id: i64, revision: i64) -> WatchResponse {
    WatchResponse { header: Header::at(revision), watch_id, ..WatchResponse::default() }
}
