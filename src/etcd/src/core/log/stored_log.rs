//! The one reader of the stored log, which all watches of a gateway share.
//!
//! It reads the log in *segments*: the events of some consecutive records. The last segments stay
//! in memory, so streams that are equally far behind read each of them once. Of many more segments
//! it keeps a *digest*, which has only their keys. A stream skips a segment whose digest has none
//! of its keys, so quiet watchers read nothing that any watcher has read before.
//!
//! A segment never changes. The trim deletes only events before the record of the compacted
//! revision, and no read begins before that record in its own snapshot.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use super::event_reader::EventReader;
use super::ranges::Ranges;
use crate::core::error::Result;
use crate::core::keys::{Position, RequestedKeys};
use crate::core::limits::Limits;
use crate::core::state::record::{Record, position_of};
use crate::core::state::view::View;

/// A step of a watch reads this many segments. The segments in memory have the weight of one step,
/// and so have the digests.
const STEP_SEGMENTS: u64 = 8;
/// Readers for this many places in the log keep the rest of their last page.
const READERS_MAX: usize = 4;
/// What a digest weighs beyond its keys.
const DIGEST_WEIGHT: u64 = 256;

struct Segment {
    positions: Range<Position>,
    records: Vec<(Position, Arc<Record>)>,
    weight: u64,
}

/// The keys that have events in a segment.
struct Digest {
    end: Position,
    segment_weight: u64,
    /// The keys in ascending order, each once.
    bytes: Vec<u8>,
    /// The place of each key in `bytes`.
    keys: Vec<Range<usize>>,
}

impl Digest {
    fn of(segment: &Segment) -> Digest {
        let events = segment.records.iter().flat_map(|(_, record)| &record.events);
        let mut sorted: Vec<&[u8]> = events.map(|event| event.key()).collect();
        sorted.sort_unstable();
        sorted.dedup();
        let mut end = 0;
        let place = |key: &&[u8]| {
            end += key.len();
            end - key.len()..end
        };
        Digest {
            end: segment.positions.end,
            segment_weight: segment.weight,
            bytes: sorted.concat(),
            keys: sorted.iter().map(place).collect(),
        }
    }

    fn weight(&self) -> u64 {
        DIGEST_WEIGHT + (self.bytes.len() + size_of_val(&self.keys[..])) as u64
    }

    fn has_key_in(&self, range: &RequestedKeys) -> bool {
        let key = |place: &Range<usize>| &self.bytes[place.clone()];
        let first = self.keys.partition_point(|place| range.start > key(place));
        self.keys.get(first).is_some_and(|place| range.contains(key(place)))
    }
}

/// What was read of one history.
#[derive(Default)]
struct Known {
    /// The [`View::loaded`] of that history.
    loaded: u64,
    /// The last one is the newest.
    segments: VecDeque<Arc<Segment>>,
    /// The digests by the start of their segments. They do not overlap.
    digests: BTreeMap<Position, Arc<Digest>>,
    digests_weight: u64,
    /// Each reader with its position. The last one was used last.
    readers: Vec<(Position, EventReader)>,
}

impl Known {
    fn digest_at(&self, position: Position) -> Option<&Arc<Digest>> {
        let (_, digest) = self.digests.range(..=position).next_back()?;
        (position < digest.end).then_some(digest)
    }

    fn add(&mut self, segment: &Arc<Segment>, digest: Option<Digest>, weight_max: u64) {
        self.segments.push_back(Arc::clone(segment));
        while self.segments.iter().map(|own| own.weight).sum::<u64>() > weight_max {
            self.segments.pop_front();
        }
        if let Some(digest) = digest {
            self.digests_weight += digest.weight();
            self.digests.insert(segment.positions.start, Arc::new(digest));
        }
        // The oldest events are the first to be compacted.
        while self.digests_weight > weight_max {
            let (_, oldest) = self.digests.pop_first().expect("something has weight");
            self.digests_weight -= oldest.weight();
        }
    }
}

/// What a stream gets for a position.
enum Found {
    Events(Arc<Segment>),
    /// None of the stream's keys has an event in this segment.
    Quiet(Arc<Digest>),
}

pub(crate) struct StoredLog {
    step_weight: u64,
    known: Mutex<Known>,
    /// Its holder reads a segment. The others wait, and then often find theirs in memory.
    turn: tokio::sync::Mutex<()>,
}

impl StoredLog {
    pub(crate) fn new(limits: &Limits) -> StoredLog {
        let (known, turn) = Default::default();
        StoredLog { step_weight: limits.watch_step_weight, known, turn }
    }

    /// Forgets what was read of another history than that of the view.
    fn with_known<T>(&self, view: &View, work: impl FnOnce(&mut Known) -> T) -> T {
        let mut known = self.known.lock();
        if known.loaded != view.loaded {
            *known = Known { loaded: view.loaded, ..Known::default() };
        }
        work(&mut known)
    }

    async fn get(&self, view: &View, position: Position, groups: &[&Ranges]) -> Result<Found> {
        if let Some(found) = self.find(view, position, groups) {
            return Ok(found);
        }
        let _turn = self.turn.lock().await;
        if let Some(found) = self.find(view, position, groups) {
            return Ok(found);
        }
        let segment = self.read(view, position).await?;
        Ok(Found::Events(segment))
    }

    fn find(&self, view: &View, position: Position, groups: &[&Ranges]) -> Option<Found> {
        let (digest, segment) = self.with_known(view, |known| {
            let segment = known.segments.iter().find(|own| own.positions.contains(&position));
            (known.digest_at(position).cloned(), segment.cloned())
        });
        let mut ranges = groups.iter().flat_map(|group| group.iter());
        let quiet = digest.filter(|digest| !ranges.any(|range| digest.has_key_in(range)));
        quiet.map(Found::Quiet).or(segment.map(Found::Events))
    }

    /// Reads the segment that begins at `start`. It ends where the present or the next digest does.
    async fn read(&self, view: &View, start: Position) -> Result<Arc<Segment>> {
        let (digest_end, next_digest, parked) = self.with_known(view, |known| {
            let parked = known.readers.iter().position(|(position, _)| *position == start);
            (
                known.digest_at(start).map(|digest| digest.end),
                known.digests.range(start..).next().map(|(start, _)| *start),
                parked.map(|index| known.readers.remove(index).1),
            )
        });
        let unapplied = view.base.applied.next_position();
        let end = digest_end.or(next_digest).map_or(unapplied, |end| end.min(unapplied));
        let mut reader = parked.unwrap_or_else(|| EventReader::new(&view.base, start, end));
        let end = end.min(reader.end());

        let mut records = Vec::new();
        let mut weight = 0;
        let mut position = reader.position().await?;
        while position < end && weight <= self.step_weight / STEP_SEGMENTS {
            let (record, next) = reader.read(position).await?;
            weight += record.events_weight;
            records.push((position, Arc::new(record)));
            position = next;
        }
        // A segment without events has a weight too, so that their number is limited.
        let weight = weight + DIGEST_WEIGHT;
        let segment = Arc::new(Segment { positions: start..position.min(end), records, weight });
        let digest = digest_end.is_none().then(|| Digest::of(&segment));
        self.with_known(view, |known| {
            known.add(&segment, digest, self.step_weight);
            if position < end {
                known.readers.push((position, reader));
            }
            if known.readers.len() > READERS_MAX {
                known.readers.remove(0);
            }
        });
        Ok(segment)
    }
}

/// A piece of the log as a stream reads it.
pub(crate) enum Piece {
    Record(Arc<Record>),
    /// Records without an event for the stream. All revisions up to this one have ended in them or
    /// before.
    Skipped {
        last_revision: i64,
        weight: u64,
    },
}

/// The way of one step through the stored log, and then through the records that are not applied.
pub(crate) struct StoredHistory<'a> {
    log: &'a StoredLog,
    view: &'a View,
    groups: &'a [&'a Ranges],
    /// The start of the next segment, until the applied records have ended.
    next: Option<Position>,
    records: VecDeque<Arc<Record>>,
}

impl<'a> StoredHistory<'a> {
    /// Begins at or before a revision that is not compacted.
    pub(crate) async fn open(
        log: &'a StoredLog,
        view: &'a View,
        revision: i64,
        groups: &'a [&'a Ranges],
    ) -> Result<StoredHistory<'a>> {
        let next = Some(position_of(&*view.base.txn, revision).await?);
        Ok(StoredHistory { log, view, groups, next, records: VecDeque::new() })
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Piece>> {
        let applied = &self.view.base.applied;
        // A segment that was read with a newer base may reach beyond this.
        let unapplied = applied.next_position();
        while self.records.is_empty()
            && let Some(start) = self.next.take()
        {
            if start >= unapplied {
                self.records.extend(self.view.records_after(applied).cloned());
                break;
            }
            match self.log.get(self.view, start, self.groups).await? {
                Found::Events(segment) => {
                    self.next = Some(segment.positions.end);
                    let own =
                        segment.records.iter().filter(|own| (start..unapplied).contains(&own.0));
                    self.records.extend(own.map(|(_, record)| Arc::clone(record)));
                }
                Found::Quiet(digest) => {
                    self.next = Some(digest.end);
                    let last_revision = digest.end.min(unapplied).first_revision - 1;
                    let weight = digest.segment_weight;
                    return Ok(Some(Piece::Skipped { last_revision, weight }));
                }
            }
        }
        Ok(self.records.pop_front().map(Piece::Record))
    }
}
