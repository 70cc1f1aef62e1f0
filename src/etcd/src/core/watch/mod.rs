//! One stream of the service `Watch`, with any number of watchers.
//!
//! A watcher is only a range, and watchers with the same next revision to send are a *group*. Each
//! step reads the log from there, in memory or in the cluster, so a slow client holds only one
//! step. All responses are sent by one task in the order in which they are made, so a progress
//! response never overtakes an event.
//!
//! A `step` skips the revisions in which the index has no change of its keys. For the others, all
//! streams share the reads from the cluster (`log::stored_log`), which fetch only events.
//! The step then loads the blobs that it sends.

mod step;
mod watcher;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use tokio::sync::mpsc;

use self::step::Step;
use self::watcher::Watcher;
use super::error::{Error, Result, require};
use super::gateway::Gateway;
use super::identity::Identity;
use super::keys::RequestedKeys;
use super::kv::check::may_read;
use super::log::ranges::Ranges;
use super::log::subscriptions::Subscription;
use super::state::record::Head;
use super::state::stored::BlobId;
use crate::api::permission::Access;
use crate::api::watch_request::Kind;
use crate::api::{Header, WatchCreate, WatchRequest, WatchResponse};

/// The id in a response for all watchers of a stream, or for none.
const NO_WATCHER: i64 = -1;
/// The memory of a watcher in the maps of its stream, besides its keys and filters.
const WATCHER_BYTES: usize = 768;
/// The memory of the id of a watcher that a compaction has ended.
const COMPACTED_ID_BYTES: usize = 32;
/// A client that has reconnected resumes its watchers one by one. A stream takes requests for this
/// long before it reads the stored log, so that they share the reads.
const GATHER_TIME: Duration = Duration::from_millis(50);

struct WatchStream<'a> {
    gateway: &'a Gateway,
    caller: &'a Identity,
    responses: &'a mpsc::Sender<WatchResponse>,
    try_reserve: &'a mut (dyn FnMut(usize) -> bool + Send + Sync),
    watchers: BTreeMap<i64, Watcher>,
    /// The memory of `watchers` and `groups`.
    watcher_bytes: usize,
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
///
/// `try_reserve` gets the memory that all watchers need from then on. If it returns false for a new
/// watcher, that is refused.
pub async fn watch(
    gateway: &Gateway,
    caller: &Identity,
    progress_interval: Duration,
    requests: impl Stream<Item = Result<WatchRequest>> + Unpin,
    responses: &mpsc::Sender<WatchResponse>,
    mut try_reserve: impl FnMut(usize) -> bool + Send + Sync,
) -> Result {
    let store = &gateway.tail.store;
    let mut stream = WatchStream {
        gateway,
        caller,
        responses,
        try_reserve: &mut try_reserve,
        watchers: BTreeMap::new(),
        watcher_bytes: 0,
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
        let Some(Watcher { range, request, .. }) = self.watchers.remove(&id) else { return };
        self.watcher_bytes -= memory_of(&request);
        self.groups.values_mut().for_each(|group| group.remove(id, &range));
        self.groups.retain(|_, group| !group.is_empty());
    }

    /// Reserves the memory of all watchers and `more` bytes, and releases the rest.
    fn reserve(&mut self, more: usize) -> bool {
        let bytes = self.watcher_bytes + self.compacted.len() * COMPACTED_ID_BYTES;
        (self.try_reserve)(bytes + more)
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
                self.reserve(0);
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
        let range = RequestedKeys::new(&request.key, &request.range_end);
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
        self.watcher_bytes += memory_of(&request);
        self.watchers.insert(id, Watcher { range, request, compacted, is_quiet: true });
        Ok(())
    }

    /// As in etcd, a watcher outlives the permission with which it was created.
    fn authorize(&self, range: &RequestedKeys) -> Result {
        require(may_read(&self.caller.rights, range), Error::PermissionDenied)?;
        self.gateway.tail.accounts().admit(&self.caller.login)?.require(Access::Read, range)
    }

    /// Why a watcher is not created, in etcd's words where it has them. Otherwise reserves its
    /// memory.
    fn refusal(&mut self, request: &WatchCreate, range: &RequestedKeys) -> Option<String> {
        Some(if request.start_revision < 0 {
            Error::Compacted.to_string()
        } else if let Err(error) = self.authorize(range) {
            format!("rpc error: code = {:?} desc = {error}", error.code())
        } else if !range.contains(&range.start) {
            "mvcc: watcher range is empty".to_owned()
        } else if request.watch_id != 0 && self.is_in_use(request.watch_id) {
            "mvcc: duplicate watch ID provided on the WatchStream".to_owned()
        } else if !self.reserve(memory_of(request)) {
            "the caller's watchers have used up its share of the server's memory".to_owned()
        } else {
            return None;
        })
    }

    /// Ends a watcher whose next events are compacted.
    async fn cancel(&mut self, id: i64, compact_revision: i64) -> Result {
        self.remove(id);
        self.compacted.insert(id);
        self.reserve(0);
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
        let step = match Box::pin(self.read_step(revisions, newest)).await {
            Err(Error::Compacted) => {
                for id in Vec::from_iter(self.groups[&first].ids()) {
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
                for response in watcher.take(id, next, &step, tail.limits.part_bytes)? {
                    self.send(response).await?;
                }
            }
        }
        Ok(Some(step.last_revision))
    }

    /// Reads all that a step sends, so that no group advances if a read fails.
    async fn read_step(&self, revisions: &[i64], newest: i64) -> Result<Step> {
        let groups: Vec<&Ranges> = revisions.iter().map(|next| &self.groups[next]).collect();
        let wants_values = || self.watchers.values().any(|watcher| watcher.request.prev_kv);
        let mut step = self.gateway.read_step(revisions[0], newest, &groups, &wants_values).await?;
        if self.gateway.tail.head().may_have_blobs() {
            let mut wanted = BTreeMap::new();
            for &next in revisions.iter().take_while(|next| **next <= step.last_revision) {
                self.add_wanted_blobs(next, &step, &mut wanted);
            }
            step.load(&self.gateway.tail, wanted).await?;
        }
        Ok(step)
    }

    /// Adds the blobs that a group is sent in a step, each with the revision of its event.
    fn add_wanted_blobs(&self, next: i64, step: &Step, wanted: &mut BTreeMap<BlobId, i64>) {
        for record in &step.records {
            for id in BTreeSet::from_iter(self.groups[&next].changed_by(record)) {
                for event in self.watchers[&id].events_to_send(record, next) {
                    let blobs = event.versions().filter_map(|kv| kv.blob);
                    wanted.extend(blobs.map(|blob| (blob, event.revision())));
                }
            }
        }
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

/// The memory of the watcher that a request creates.
fn memory_of(request: &WatchCreate) -> usize {
    let filter_bytes = request.filters.capacity() * size_of::<i32>();
    WATCHER_BYTES + request.key.len() + request.range_end.len() + filter_bytes
}

fn about(watch_id: i64, revision: i64) -> WatchResponse {
    WatchResponse { header: Header::at(revision), watch_id, ..WatchResponse::default() }
}
