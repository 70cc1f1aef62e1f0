//! One step of a watch: reads some records of the log, and the large values of their events.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api::Event;
use crate::core::error::{Error, Result, require};
use crate::core::gateway::Gateway;
use crate::core::keys::RequestedKeys;
use crate::core::log::ranges::Ranges;
use crate::core::log::stored_log::{Piece, StoredHistory};
use crate::core::log::subscriptions::Subscription;
use crate::core::log::tail::Tail;
use crate::core::state::record::Record;
use crate::core::state::stored::{BlobId, Blobs, StoredEvent, StoredKv};
use crate::core::state::view::{History, View};

/// Records that have all wanted events from some revision up to `last_revision`.
pub(super) struct Step {
    pub(super) records: Vec<Arc<Record>>,
    pub(super) last_revision: i64,
    blobs: Blobs,
}

impl Step {
    fn new(records: Vec<Arc<Record>>, last_revision: i64) -> Step {
        Step { records, last_revision, blobs: Blobs::default() }
    }

    /// Finds the blobs of the events that will be sent. `wanted` has the revision of such an event
    /// for each of them.
    pub(super) async fn load(&mut self, tail: &Tail, wanted: BTreeMap<BlobId, i64>) -> Result {
        for record in &self.records {
            let own = record.blobs.0.iter().filter(|(id, _)| wanted.contains_key(id));
            self.blobs.0.extend(own.map(|(id, blob)| (*id, blob.clone())));
        }
        let earlier: Vec<BlobId> =
            wanted.keys().filter(|id| !self.blobs.0.contains_key(id)).copied().collect();
        if earlier.is_empty() {
            return Ok(());
        }
        // Of many streams that want the same blob, the first ones bring it into the cache.
        let view = tail.view();
        let needs_request = earlier.iter().any(|id| view.known_blob(*id).is_none());
        let permit = if needs_request { tail.log_reads.acquire().await.ok() } else { None };
        let found = tail.hold_briefly(permit, Box::pin(view.blobs(earlier))).await?;
        self.blobs.0.extend(found.0);

        // A compacted event may still be in memory when the trim has freed its previous value.
        let is_freed = |(id, revision): (&BlobId, &i64)| {
            *revision <= view.head.compacted && !self.blobs.0.contains_key(id)
        };
        require(!wanted.iter().any(is_freed), Error::Compacted)
    }

    /// Returns an event as clients get it. Its blobs were [loaded](Step::load).
    pub(super) fn with_values(&self, event: StoredEvent) -> Result<Event> {
        let StoredEvent { is_delete, mut kv, mut prev_kv } = event;
        self.blobs.load(&mut kv)?;
        if let Some(previous) = &mut prev_kv {
            self.blobs.load(previous)?;
        }
        let prev_kv = prev_kv.map(StoredKv::into_loaded);
        Ok(Event { is_delete, kv: Some(kv.into_loaded()), prev_kv })
    }
}

/// Where a step finds its records.
enum Source<'a> {
    Memory(History),
    Stored(StoredHistory<'a>),
}

impl Source<'_> {
    async fn next(&mut self) -> Result<Option<Piece>> {
        match self {
            Source::Memory(history) => Ok(history.next().await?.map(Piece::Record)),
            Source::Stored(history) => history.next().await,
        }
    }
}

fn last_revision_of(record: &Record) -> Option<i64> {
    record.events.last().map(StoredEvent::revision)
}

/// The revision up to which the index shows that the groups have no event from `revision` on.
fn last_quiet_revision(view: &View, revision: i64, groups: &[&Ranges]) -> i64 {
    let mut quiet_until = view.head.revision;
    for range in groups.iter().flat_map(|group| group.iter()) {
        let (start, end) = range.rows();
        match view.index.read().next_change((&start, &end), revision - 1) {
            Some(next) if next > revision => quiet_until = quiet_until.min(next - 1),
            _ => return revision - 1,
        }
    }
    quiet_until
}

impl Gateway {
    pub(super) fn is_only_stored(&self, revision: i64) -> bool {
        !self.tail.view.borrow().remembers(revision)
    }

    /// Reads the log from `revision` on, at most up to `newest`, and keeps the records that have
    /// events for the groups. `wants_values` is asked whether a large deletion needs its values.
    pub(super) async fn read_step(
        &self,
        revision: i64,
        newest: i64,
        groups: &[&Ranges],
        wants_values: &(dyn Fn() -> bool + Sync),
    ) -> Result<Step> {
        let view = self.tail.view();
        let mut source = if view.remembers(revision) {
            Source::Memory(view.history(revision).await?)
        } else {
            // A watcher that is only a moment behind survives a compaction, as it does in etcd.
            require(revision >= view.head.compacted, Error::Compacted)?;
            let quiet_until = last_quiet_revision(&view, revision, groups).min(newest);
            if quiet_until >= revision {
                return Ok(Step::new(Vec::new(), quiet_until));
            }
            Source::Stored(StoredHistory::open(&self.stored_log, &view, revision, groups).await?)
        };
        let limits = &self.tail.limits;
        let mut records: Vec<Arc<Record>> = Vec::new();
        let mut read_weight = 0;
        let mut kept_weight = 0;
        while let Some(piece) = source.next().await? {
            // All revisions up to this one were read whole.
            let last_revision = match piece {
                Piece::Skipped { last_revision, weight } => {
                    read_weight += weight;
                    last_revision.min(newest)
                }
                Piece::Record(record) => {
                    if record.skips_revisions() && revision < record.head.revision {
                        return Err(Error::Compacted);
                    }
                    let last = last_revision_of(&record).filter(|last| *last >= revision);
                    let Some(last) = last else { continue };
                    if last > newest {
                        break;
                    }
                    read_weight += record.events_weight;
                    let is_continued = record.is_continued;
                    if groups.iter().any(|group| group.is_changed_by(&record)) {
                        let drops_values = is_continued && !wants_values();
                        let record =
                            if drops_values { Arc::new(record.without_values()) } else { record };
                        kept_weight += record.events_weight;
                        records.push(record);
                    }
                    if is_continued {
                        let fits = kept_weight <= limits.watched_revision_weight_max;
                        require(fits, Error::Compacted)?;
                        continue;
                    }
                    last
                }
            };
            // A revision is sent whole or not at all, because clients resume after their last one.
            let last_kept = records.last().and_then(|record| last_revision_of(record));
            let is_whole = last_revision >= last_kept.unwrap_or(revision);
            // A client that reads slowly keeps the step alive.
            if is_whole && read_weight.max(8 * kept_weight) >= limits.watch_step_weight {
                return Ok(Step::new(records, last_revision));
            }
        }
        let last_revision = view.head.revision.clamp(revision - 1, newest);
        Ok(Step::new(records, last_revision))
    }

    /// Waits for an event of some keys above the revision `after`. Returns its revision, or the
    /// newest one if events were compacted or replaced before they were read.
    pub(crate) async fn next_change(&self, range: RequestedKeys, mut after: i64) -> Result<i64> {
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
            match events.map(StoredEvent::revision).find(|revision| *revision > after) {
                Some(revision) => return Ok(revision),
                None => after = step.last_revision,
            }
        }
    }
}
