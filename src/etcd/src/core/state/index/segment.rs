//! A range of the index, with all its rows or only with their number.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::version::{Change, Entry, Version};

/// A full list of entries grows by this many.
const GROWTH_ENTRIES: usize = 32;

/// The number of rows that exist from a revision on.
#[derive(Clone, Copy)]
pub(super) struct Count {
    pub(super) since: i64,
    pub(super) rows: u64,
}

enum Content {
    /// The segment is *loaded*: it has an entry for each row, in their order.
    Entries(Vec<Entry>),
    /// The segment is *counted*: it has only its earlier counts, the oldest first.
    Counts(Vec<Count>),
}

pub(super) struct Segment {
    pub(super) start: Bytes,
    pub(super) end: Bytes,
    /// The oldest revision that the segment can tell.
    pub(super) since: i64,
    /// The newest count.
    pub(super) count: Count,
    content: Content,
    /// The memory of the entries' keys and earlier versions.
    heap_bytes: usize,
    /// The part of the entries' memory that only reads of old revisions need.
    history_bytes: usize,
    /// The clock of the index at the last read.
    used_at: AtomicU64,
}

impl Segment {
    /// The bounds are copied, so that they do not keep the buffer of a response alive.
    pub(super) fn counted(start: &[u8], end: &[u8], count: Count) -> Segment {
        Segment {
            start: Bytes::copy_from_slice(start),
            end: Bytes::copy_from_slice(end),
            since: count.since,
            count,
            content: Content::Counts(Vec::new()),
            heap_bytes: 0,
            history_bytes: 0,
            used_at: 0.into(),
        }
    }

    pub(super) fn loaded(start: &[u8], end: &[u8], since: i64, entries: Vec<Entry>) -> Segment {
        let mut segment = Segment::counted(start, end, Count { since, rows: 0 });
        segment.set_entries(entries);
        segment
    }

    fn set_entries(&mut self, mut entries: Vec<Entry>) {
        entries.shrink_to_fit();
        self.count.rows = entries.iter().filter(|entry| entry.newest.exists()).count() as u64;
        self.heap_bytes = entries.iter().map(Entry::heap_bytes).sum();
        self.history_bytes = entries.iter().map(Entry::history_bytes).sum();
        self.content = Content::Entries(entries);
    }

    pub(super) fn is_loaded(&self) -> bool {
        matches!(self.content, Content::Entries(_))
    }

    /// The number of entries, or of the rows that were counted.
    pub(super) fn size(&self) -> usize {
        match &self.content {
            Content::Entries(entries) => entries.len(),
            Content::Counts(_) => self.count.rows as usize,
        }
    }

    /// The memory of the segment. The list of segments may have as much spare room as it uses.
    pub(super) fn weight(&self) -> u64 {
        let content = match &self.content {
            Content::Entries(entries) => entries.capacity() * size_of::<Entry>() + self.heap_bytes,
            Content::Counts(past) => past.capacity() * size_of::<Count>(),
        };
        (2 * size_of::<Segment>() + self.start.len() + self.end.len() + content) as u64
    }

    /// The part of the weight that only reads of old revisions need.
    pub(super) fn history_weight(&self) -> u64 {
        match &self.content {
            Content::Entries(_) => self.history_bytes as u64,
            Content::Counts(past) => (past.capacity() * size_of::<Count>()) as u64,
        }
    }

    pub(super) fn used_at(&self) -> u64 {
        self.used_at.load(Relaxed)
    }

    pub(super) fn note_use(&self, clock: u64) {
        self.used_at.store(clock, Relaxed);
    }

    /// The entries between two rows, if the segment can tell a revision. Among them are those of
    /// rows that do not exist at that revision.
    pub(super) fn entries(&self, start: &[u8], end: &[u8], revision: i64) -> Option<&[Entry]> {
        let Content::Entries(entries) = &self.content else { return None };
        if revision < self.since {
            return None;
        }
        // Jobs that have left a queue fill whole segments, which a reader need not look at.
        if self.count.rows == 0 && revision >= self.count.since {
            return Some(&[]);
        }
        let rest = &entries[entries.partition_point(|entry| *entry.row < *start)..];
        Some(&rest[..rest.partition_point(|entry| *entry.row < *end)])
    }

    /// The version of a row at a revision. `Some(None)` is a row that did not exist.
    pub(super) fn version(&self, row: &[u8], revision: i64) -> Option<Option<(Version, i64)>> {
        let Content::Entries(entries) = &self.content else { return None };
        let found = entries.binary_search_by(|entry| (*entry.row).cmp(row));
        let version = found.ok().and_then(|place| entries[place].at(revision));
        (revision >= self.since).then_some(version)
    }

    /// The number of the segment's rows between two rows, if it can tell that for a revision.
    pub(super) fn count(&self, start: &[u8], end: &[u8], revision: i64) -> Option<u64> {
        let is_whole = start <= &self.start[..] && &self.end[..] <= end;
        if is_whole && revision >= self.count.since {
            return Some(self.count.rows);
        }
        if let Content::Counts(past) = &self.content {
            let earlier = &past[..past.partition_point(|count| count.since <= revision)];
            return earlier.last().filter(|_| is_whole).map(|count| count.rows);
        }
        let entries = self.entries(start, end, revision)?;
        Some(entries.iter().filter(|entry| entry.at(revision).is_some()).count() as u64)
    }

    /// The changes must come in the order of the log.
    pub(super) fn apply(&mut self, change: &Change) {
        let Change { row, version, .. } = change;
        let existed = match &mut self.content {
            Content::Counts(_) => change.existed,
            Content::Entries(entries) => {
                let (existed, entry) = match entries.binary_search_by(|own| (*own.row).cmp(row)) {
                    Ok(place) => {
                        let entry = &mut entries[place];
                        let existed = entry.newest.exists();
                        self.heap_bytes -= entry.heap_bytes();
                        self.history_bytes -= entry.history_bytes();
                        entry.push(*version);
                        (existed, entry)
                    }
                    Err(place) => {
                        if entries.len() == entries.capacity() {
                            entries.reserve_exact(entries.len().clamp(1, GROWTH_ENTRIES));
                        }
                        (false, entries.insert_mut(place, Entry::new(row, *version)))
                    }
                };
                self.heap_bytes += entry.heap_bytes();
                self.history_bytes += entry.history_bytes();
                existed
            }
        };
        if existed != version.exists() {
            self.recount(version.mod_revision, if existed { -1 } else { 1 });
        }
    }

    fn recount(&mut self, revision: i64, difference: i64) {
        if let Content::Counts(past) = &mut self.content
            && self.count.since < revision
        {
            past.push(self.count);
        }
        self.count.since = self.count.since.max(revision);
        self.count.rows = self.count.rows.saturating_add_signed(difference);
    }

    /// Moves the later half of the entries to a new segment, if there are more than `entries_max`.
    pub(super) fn split(&mut self, entries_max: usize) -> Option<Segment> {
        let Content::Entries(entries) = &mut self.content else { return None };
        if entries.len() <= entries_max {
            return None;
        }
        let moved = entries.split_off(entries.len() / 2);
        let kept = std::mem::take(entries);
        let middle = moved[0].row.clone();
        let mut later = Segment::loaded(&middle, &self.end, self.since, moved);
        later.count.since = self.count.since;
        later.note_use(self.used_at());
        self.end = middle.into();
        self.set_entries(kept);
        Some(later)
    }

    /// Takes the content of the next segment, which is of the same kind. Counts lose their history.
    pub(super) fn absorb(&mut self, next: &mut Segment) {
        self.end = next.end.clone();
        self.since = self.since.max(next.since);
        self.count.since = self.count.since.max(next.count.since);
        self.count.rows += next.count.rows;
        self.note_use(self.used_at().max(next.used_at()));
        match (&mut self.content, &mut next.content) {
            (Content::Entries(own), Content::Entries(other)) => {
                own.append(other);
                let all = std::mem::take(own);
                self.set_entries(all);
            }
            _ => self.unload(),
        }
    }

    /// Keeps only the newest count.
    pub(super) fn unload(&mut self) {
        self.since = self.count.since;
        self.content = Content::Counts(Vec::new());
    }

    /// Drops what only the revisions before `floor` need. A segment without such history can still
    /// tell them.
    pub(super) fn prune(&mut self, floor: i64) {
        if self.history_weight() == 0 {
            return;
        }
        match &mut self.content {
            Content::Counts(past) => {
                let successors = past.iter().chain([&self.count]).skip(1);
                let dropped = successors.take_while(|count| count.since <= floor).count();
                past.drain(..dropped);
                past.shrink_to_fit();
                self.since = past.first().unwrap_or(&self.count).since;
            }
            Content::Entries(entries) => {
                let mut entries = std::mem::take(entries);
                entries.retain_mut(|entry| {
                    self.since = self.since.max(entry.prune(floor));
                    entry.newest.exists() || entry.newest.mod_revision > floor
                });
                self.count.since = self.count.since.max(self.since);
                self.set_entries(entries);
            }
        }
    }
}
