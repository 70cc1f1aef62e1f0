//! One stream of the service `Watch`, with any number of watchers.
//!
//! A watcher is only a range, and watchers with the same next revision to send are a *group*. Each
//! step reads the log from there, in memory or in the cluster, so a slow client holds only one
//! step. All responses are sent by one task in the order in which they are made, so a progress
//! response never overtakes an event.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use prost::Message;
use tokio::sync::mpsc;

use super::error::{Error, Result, require};
use super::gateway::Gateway;
use super::identity::Identity;
use super::keys::KeyRange;
use super::kv::check::may_read;
use super::log::ranges::Ranges;
use super::log::subscriptions::Subscription;
use super::log::tail::Tail;
use super::state::record::{Head, Record};
use crate::api::permission::Access;
use crate::api::watch_create::Filter;
use crate::api::watch_request::Kind;
use crate::api::{Event, Header, WatchCreate, WatchRequest, WatchResponse};

/// The id in a response for all watchers of a stream, or for none.
const NO_WATCHER: i64 = -1;
/// Bounds the memory and the time that one stream can take.
const WATCHERS_MAX: usize = 100_000;
/// A client that has reconnected resumes its watchers one by one. A stream takes requests for this
/// long before it reads the stored log, so that they share the reads.
const GATHER_TIME: Duration = Duration::from_millis(50);

struct Watcher {
    range: KeyRange,
    request: WatchCreate,
    /// The compacted revision at its creation. As in etcd, no value before it is sent.
    compacted: i64,
    /// Whether nothing was sent since the last regular progress response.
    is_quiet: bool,
}

impl Watcher {
    /// Returns the responses with this watcher's events of a step, from the revision `next` on.
    fn take(&mut self, id: i64, next: i64, step: &Step, part_bytes: usize) -> Vec<WatchResponse> {
        let mut responses = WatcherResponses {
            watch_id: id,
            part_bytes,
            may_fragment: self.request.fragment,
            list: Vec::new(),
            last_bytes: 0,
        };
        for record in &step.records {
            for event in record.events_in(&self.range) {
                if event.revision() >= next && !self.filters_out(event) {
                    responses.add(self.event_to_send(record, event));
                }
            }
        }
        if !responses.list.is_empty() {
            self.is_quiet = false;
        }
        responses.list
    }

    fn filters_out(&self, event: &Event) -> bool {
        let filter = if event.is_delete { Filter::Nodelete } else { Filter::Noput };
        self.request.filters.contains(&filter.into())
    }

    fn event_to_send(&self, record: &Record, event: &Event) -> Event {
        let has_previous = self.request.prev_kv && event.revision() > self.compacted;
        let prev_kv = if has_previous { record.value_before(event) } else { None };
        Event { is_delete: event.is_delete, kv: event.kv.clone(), prev_kv }
    }
}

/// Packs the events of one watcher into responses of about `part_bytes`.
struct WatcherResponses {
    watch_id: i64,
    part_bytes: usize,
    /// Whether the client joins fragments. Otherwise a response ends only between two revisions.
    may_fragment: bool,
    list: Vec<WatchResponse>,
    /// The size of the events in the last response.
    last_bytes: usize,
}

impl WatcherResponses {
    fn add(&mut self, event: Event) {
        let header = Header::at(event.revision());
        let is_full = self.last_bytes >= self.part_bytes;
        match self.list.last_mut() {
            None => self.begin_response(),
            Some(last) if is_full && last.header != header => self.begin_response(),
            Some(last) if is_full && self.may_fragment => {
                last.fragment = true;
                self.begin_response();
            }
            Some(_) => {}
        }
        self.last_bytes += event.encoded_len();
        let last = self.list.last_mut().expect("there is a response");
        last.header = header;
        last.events.push(event);
    }

    fn begin_response(&mut self) {
        self.list.push(WatchResponse { watch_id: self.watch_id, ..WatchResponse::default() });
        self.last_bytes = 0;
    }
}

/// Records that have all wanted events from some revision up to `last_revision`.
struct Step {
    records: Vec<Arc<Record>>,
    last_revision: i64,
}

impl Gateway {
    fn is_only_stored(&self, revision: i64) -> bool {
        !self.tail.view.borrow().remembers(revision)
    }

    /// Reads the log from `revision` on, at most up to `newest`, and keeps the records that have
    /// events for the groups. `wants_values` is asked whether a large deletion needs its values.
    async fn read_step(
        &self,
        revision: i64,
        newest: i64,
        groups: &[&Ranges],
        wants_values: &(dyn Fn() -> bool + Sync),
    ) -> Result<Step> {
        let Tail { log_reads, limits, .. } = &*self.tail;
        let is_stored = self.is_only_stored(revision);
        let _permit = if is_stored { log_reads.acquire().await.ok() } else { None };
        let view = self.tail.view();
        // A watcher that is only a moment behind survives a compaction, as it does in etcd.
        if revision < view.head.compacted && !view.remembers(revision) {
            return Err(Error::Compacted);
        }
        let mut history = view.history(revision).await?;
        let mut records = Vec::new();
        let mut read_weight = 0;
        let mut kept_weight = 0;
        while let Some(record) = history.next().await? {
            if record.skips_revisions() && revision < record.head.revision {
                return Err(Error::Compacted);
            }
            let last = record.events.last().map(Event::revision).filter(|last| *last >= revision);
            let Some(last_revision) = last else { continue };
            if last_revision > newest {
                break;
            }
            read_weight += record.events_weight;
            let is_continued = record.is_continued;
            if groups.iter().any(|group| group.is_changed_by(&record)) {
                let drops_values = is_continued && !wants_values();
                let record = if drops_values { Arc::new(record.without_values()) } else { record };
                kept_weight += record.events_weight;
                records.push(record);
            }
            // A revision is sent whole or not at all, because clients resume after their last one.
            if is_continued {
                require(kept_weight <= limits.watched_revision_weight_max, Error::Compacted)?;
                continue;
            }
            // A client that reads slowly keeps the step alive.
            if read_weight.max(8 * kept_weight) >= limits.watch_step_weight {
                return Ok(Step { records, last_revision });
            }
        }
        let last_revision = view.head.revision.clamp(revision - 1, newest);
        Ok(Step { records, last_revision })
    }

    /// Waits for an event of some keys above the revision `after`. Returns its revision, or the
    /// newest one if events were compacted or replaced before they were read.
    pub(crate) async fn next_change(&self, range: KeyRange, mut after: i64) -> Result<i64> {
        let ranges = Ranges::of(0, &range);
        loop {
            let mut subscription =
                Subscription::new(&self.tail.subscriptions, after, vec![ranges.clone()]);
            subscription.changed().await;
            after = subscription.end();
            let newest = self.tail.head().revision;
            if newest <= after {
                return Ok(newest);
            }
            let step =
                match Box::pin(self.read_step(after + 1, newest, &[&ranges], &|| false)).await {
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
    caller: &'a Identity,
    responses: &'a mpsc::Sender<WatchResponse>,
    watchers: BTreeMap<i64, Watcher>,
    /// The watchers by their next revision. No group is empty, and usually there is only one.
    groups: BTreeMap<i64, Ranges>,
    /// The ids of watchers that a compaction has ended. They are in use until the client cancels.
    compacted: BTreeSet<i64>,
    next_id: i64,
    /// The revision that the sweep of the stored log has reached, if one is under way.
    swept: Option<i64>,
    /// The revision that the answer to a progress request must reach.
    requested_progress: Option<i64>,
}

/// Serves a stream until its client has gone. A quiet watcher that has asked for progress responses
/// gets one in each `progress_interval`.
pub async fn watch(
    gateway: &Gateway,
    caller: &Identity,
    progress_interval: Duration,
    requests: impl Stream<Item = Result<WatchRequest>> + Unpin,
    responses: &mpsc::Sender<WatchResponse>,
) -> Result {
    let store = &gateway.tail.store;
    let mut stream = WatchStream {
        gateway,
        caller,
        responses,
        watchers: BTreeMap::new(),
        groups: BTreeMap::new(),
        compacted: BTreeSet::new(),
        next_id: 0,
        swept: None,
        requested_progress: None,
    };
    let mut requests = requests.fuse();
    let mut timer = store.sleep(progress_interval);
    loop {
        let sent = stream.send_events().await?;
        stream.send_requested_progress().await?;
        let ranges = stream.groups.values().cloned().collect();
        let mut subscription = Subscription::new(&gateway.tail.subscriptions, sent, ranges);
        tokio::select! {
            biased;
            () = responses.closed() => return Ok(()),
            // A client that has sent its last request goes on watching.
            Some(request) = requests.next() => {
                stream.skip_to(subscription.end());
                let request = request?;
                let reads_stored_log = stream.starts_in_stored_log(&request);
                stream.on_request(request).await?;
                if reads_stored_log {
                    let mut more = requests.by_ref().take_until(store.sleep(GATHER_TIME));
                    while let Some(request) = more.next().await {
                        stream.on_request(request?).await?;
                    }
                }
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

    /// Whether a request creates a watcher whose first events are no longer in memory.
    fn starts_in_stored_log(&self, request: &WatchRequest) -> bool {
        let Some(Kind::Create(create)) = &request.kind else { return false };
        create.start_revision > 0 && self.gateway.is_only_stored(create.start_revision)
    }

    /// Moves all groups past a revision up to which no watcher has an unsent event.
    fn skip_to(&mut self, revision: i64) {
        while let Some((&next, _)) = self.groups.range(..=revision).next() {
            self.advance(next, revision);
        }
    }

    /// Notes that the group with the revision `next` has been sent all events up to `reached`.
    fn advance(&mut self, next: i64, reached: i64) {
        let group = self.groups.remove(&next).expect("the group exists");
        self.groups.entry(reached + 1).or_default().merge(group);
    }

    fn remove(&mut self, id: i64) {
        let Some(Watcher { range, .. }) = self.watchers.remove(&id) else { return };
        self.groups.values_mut().for_each(|group| group.remove(id, &range));
        self.groups.retain(|_, group| !group.is_empty());
    }

    fn is_in_use(&self, id: i64) -> bool {
        self.watchers.contains_key(&id) || self.compacted.contains(&id)
    }

    async fn on_request(&mut self, request: WatchRequest) -> Result {
        match request.kind {
            Some(Kind::Create(create)) => self.create(create).await?,
            Some(Kind::Cancel(cancel)) if self.is_in_use(cancel.watch_id) => {
                self.remove(cancel.watch_id);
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
        request.key = Bytes::copy_from_slice(key);
        request.range_end = Bytes::copy_from_slice(&request.range_end);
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
        self.groups.entry(next_revision).or_default().merge(Ranges::of(id, &range));
        self.watchers.insert(id, Watcher { range, request, compacted, is_quiet: true });
        Ok(())
    }

    /// As in etcd, a watcher outlives the permission with which it was created.
    fn authorize(&self, range: &KeyRange) -> Result {
        require(may_read(&self.caller.rights, range), Error::PermissionDenied)?;
        self.gateway.tail.accounts().admit(&self.caller.login)?.require(Access::Read, range)
    }

    /// Why a watcher is not created, in etcd's words where it has them.
    fn refusal(&self, request: &WatchCreate, range: &KeyRange) -> Option<String> {
        Some(if request.start_revision < 0 {
            Error::Compacted.to_string()
        } else if let Err(error) = self.authorize(range) {
            format!("rpc error: code = {:?} desc = {error}", error.code())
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
        self.remove(id);
        self.compacted.insert(id);
        self.send(WatchResponse { canceled: true, compact_revision, ..about(id, 0) }).await
    }

    /// Takes one step for all watchers. Returns a revision that all of them have reached.
    async fn send_events(&mut self) -> Result<i64> {
        let tail = &self.gateway.tail;
        // All steps end at the same revision, so that their watchers become one group.
        let newest = tail.head().revision;
        for id in self.watchers_beyond(newest) {
            self.cancel(id, newest).await?;
        }
        if let Err(error) = self.step_all_groups(newest).await {
            tail.outlast(error).await?;
            // No view has this revision, so the stream tries again without waiting for an event.
            return Ok(0);
        }
        Ok(self.groups.keys().next().map_or(newest, |next| newest.min(next - 1)))
    }

    /// The watchers that have passed a revision above the newest. The revision goes back only if
    /// the data are replaced, and then these watchers would miss events.
    fn watchers_beyond(&self, newest: i64) -> Vec<i64> {
        let mut ids = Vec::new();
        for (&next, group) in self.groups.range(newest + 2..) {
            // A watcher that still waits for its start revision has passed nothing.
            ids.extend(group.ids().filter(|id| self.watchers[id].request.start_revision < next));
        }
        ids
    }

    /// Takes a step for each group whose events are in memory, and one shared step for the others.
    async fn step_all_groups(&mut self, newest: i64) -> Result {
        let behind = self.groups.range(..=newest).map(|(next, _)| *next);
        let (stored, remembered): (Vec<i64>, Vec<i64>) =
            behind.partition(|next| self.gateway.is_only_stored(*next));
        for &next in remembered.iter().rev() {
            self.step(&[next], newest).await?;
        }
        // One sweep of the stored log serves all groups on its way. Older ones wait for the next
        // sweep, which begins when no group is left ahead of this one.
        let first = match self.swept {
            Some(swept) => stored.iter().position(|next| *next > swept).unwrap_or(0),
            None => 0,
        };
        self.swept = self.step(&stored[first..], newest).await?;
        Ok(())
    }

    /// Takes a step for the first of these groups, and for the others that it reaches. Returns its
    /// last revision, or `None` if there is no group or the first one's events are compacted.
    async fn step(&mut self, revisions: &[i64], newest: i64) -> Result<Option<i64>> {
        let Some(&first) = revisions.first() else { return Ok(None) };
        let tail = &self.gateway.tail;
        let groups: Vec<&Ranges> = revisions.iter().map(|next| &self.groups[next]).collect();
        let wants_values = || self.watchers.values().any(|watcher| watcher.request.prev_kv);
        let reading = Box::pin(self.gateway.read_step(first, newest, &groups, &wants_values));
        let step = match reading.await {
            Err(Error::Compacted) => {
                for id in Vec::from_iter(groups[0].ids()) {
                    self.cancel(id, tail.head().compacted.max(first + 1)).await?;
                }
                return Ok(None);
            }
            step => step?,
        };
        for &next in revisions.iter().take_while(|next| **next <= step.last_revision) {
            let group = &self.groups[&next];
            let mut changed = BTreeSet::new();
            changed.extend(step.records.iter().flat_map(|record| group.changed_by(record)));
            self.advance(next, step.last_revision);
            for id in changed {
                let watcher = self.watchers.get_mut(&id).expect("it is in a group");
                for response in watcher.take(id, next, &step, tail.limits.part_bytes) {
                    self.send(response).await?;
                }
            }
        }
        Ok(Some(step.last_revision))
    }

    /// Answers once all watchers have reached one revision. As in etcd, there is no answer without
    /// a watcher, or while one waits for a later revision.
    async fn send_requested_progress(&mut self) -> Result {
        let Some(requested) = self.requested_progress else { return Ok(()) };
        let reached = self.groups.keys().next().map_or(requested, |next| next - 1);
        let begins_later = |own: &Watcher| own.request.start_revision > requested;
        if self.watchers.is_empty() || self.watchers.values().any(begins_later) {
            self.requested_progress = None;
        } else if reached >= requested && self.groups.len() == 1 {
            self.requested_progress = None;
            self.send(about(NO_WATCHER, reached)).await?;
        }
        Ok(())
    }

    async fn send_regular_progress(&mut self) -> Result {
        let newest = self.gateway.tail.head().revision;
        let mut due = Vec::new();
        for (next, group) in &self.groups {
            let reached = next - 1;
            for id in group.ids() {
                let watcher = self.watchers.get_mut(&id).expect("it is in a group");
                let has_begun = (watcher.request.start_revision..=newest).contains(&reached);
                if watcher.is_quiet && watcher.request.progress_notify && has_begun {
                    due.push(about(id, reached));
                }
                watcher.is_quiet = true;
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
