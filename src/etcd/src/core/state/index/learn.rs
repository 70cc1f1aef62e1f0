//! Adds a range that was scanned in a base to the index.
//!
//! The scan has seen the rows as they were after the base's last record. They become segments of
//! that revision, which then take the changes of the later records.

use bytes::Bytes;

use super::Index;
use super::segment::{Count, Segment};
use super::version::{Entry, Version, changes_of};
use crate::core::keys;
use crate::core::state::record::Head;

/// A row of a base. It has no version if it was scanned without its value.
pub(crate) type ScannedRow = (Bytes, Option<Version>);

impl Index {
    /// Whether the index can bring the rows of a base up to date. During an import or a large
    /// deletion, they are not those of any revision.
    fn can_learn_from(&self, base: &Head) -> bool {
        base.sequence >= self.sequence_before && !base.is_deleting && !base.is_importing()
    }

    /// Takes all rows that a base has in a range. Loaded segments stay as they are.
    pub(crate) fn learn(
        &mut self,
        base: &Head,
        (mut start, end): (Bytes, Bytes),
        rows: &[ScannedRow],
    ) {
        if !self.can_learn_from(base) || self.weight_max == 0 {
            return;
        }
        while start < end {
            let loaded = self.overlapping(&start, &end).find(|segment| segment.is_loaded());
            let (until, next) = match loaded {
                Some(loaded) => (loaded.start.clone(), loaded.end.clone()),
                None => (end.clone(), end.clone()),
            };
            if start < until {
                let place = |bound: &Bytes| rows.partition_point(|(row, _)| row < bound);
                let rows = &rows[place(&start)..place(&until)];
                let mut segments = self.segments_of(base.revision, (&start, &until), rows);
                self.catch_up(base, &mut segments);
                self.replace(segments);
            }
            start = next;
        }
        self.keep_budget();
    }

    /// The rows that the scan of all rows reads next from a base; `None` if it has nothing to do.
    pub(crate) fn next_to_fill(&mut self, base: &Head) -> Option<(Bytes, Bytes)> {
        if self.weight >= self.relaxed_weight() {
            self.unfilled = None;
        }
        let start = self.unfilled.clone().filter(|_| self.can_learn_from(base))?;
        let kind = if keys::is_value(&start) { 'k' } else { 't' };
        Some((start, keys::all(kind).1))
    }

    /// Takes the first part of those rows.
    pub(crate) fn fill(&mut self, base: &Head, (start, end): (Bytes, Bytes), rows: &[ScannedRow]) {
        if !self.can_learn_from(base) {
            return;
        }
        self.learn(base, (start, end.clone()), rows);
        let (first_attachment, attachments_end) = keys::all('t');
        self.unfilled = match end == keys::all('k').1 {
            true => Some(first_attachment),
            false => (end < attachments_end).then_some(end),
        };
    }

    /// Divides the rows of a range into at least one segment.
    fn segments_of(
        &self,
        since: i64,
        (start, end): (&Bytes, &Bytes),
        rows: &[ScannedRow],
    ) -> Vec<Segment> {
        let mut segments = Vec::new();
        let mut start = start;
        let mut rest = rows;
        while start < end {
            let own;
            (own, rest) = rest.split_at(rest.len().min(self.segment_rows));
            let own_end = rest.first().map_or(end, |(row, _)| row);
            let entries = own.iter().map(|(row, version)| Some(Entry::new(row, (*version)?)));
            segments.push(match entries.collect() {
                Some(entries) => Segment::loaded(start, own_end, since, entries),
                None => Segment::counted(start, own_end, Count { since, rows: own.len() as u64 }),
            });
            start = own_end;
        }
        segments
    }

    /// Gives consecutive segments the changes of the records after their base.
    fn catch_up(&self, base: &Head, segments: &mut [Segment]) {
        let later = self.records.iter().filter(|record| record.head.sequence > base.sequence);
        for change in later.flat_map(|record| &record.events).flat_map(changes_of) {
            let place = segments.partition_point(|segment| segment.end <= change.row);
            if let Some(segment) = segments.get_mut(place).filter(|own| own.start <= change.row) {
                segment.apply(&change);
            }
        }
    }

    /// Puts consecutive segments in the place of the counted ones that they overlap.
    fn replace(&mut self, mut new: Vec<Segment>) {
        let first = self.place_of(&new[0].start);
        let end = &new[new.len() - 1].end;
        let places = first..self.segments.partition_point(|segment| segment.start < end);
        let old = &self.segments[places.clone()];
        new.extend(remainder(old, &new));
        new.sort_by(|a, b| a.start.cmp(&b.start));

        let now = self.tick();
        new.iter().for_each(|segment| segment.note_use(now));
        self.weight -= old.iter().map(Segment::weight).sum::<u64>();
        self.weight += new.iter().map(Segment::weight).sum::<u64>();
        self.segments.splice(places, new);
    }
}

fn bounds(segments: &[Segment]) -> Option<(&Bytes, &Bytes)> {
    Some((&segments.first()?.start, &segments.last()?.end))
}

/// The part of the `old` segments that the `new` ones leave. Its count is known if it lies on one
/// side of them. So the pages of a list divide the segments at their bounds, and need no count.
fn remainder(old: &[Segment], new: &[Segment]) -> Option<Segment> {
    let (old_start, old_end) = bounds(old)?;
    let (new_start, new_end) = bounds(new)?;
    let (start, end) = if old_start == new_start && new_end < old_end {
        (new_end, old_end)
    } else if old_end == new_end && old_start < new_start {
        (old_start, new_start)
    } else {
        return None;
    };
    if old.windows(2).any(|pair| pair[0].end != pair[1].start) {
        return None;
    }
    let rows = |segments: &[Segment]| segments.iter().map(|own| own.count.rows).sum::<u64>();
    let since = old.iter().chain(new).map(|own| own.count.since).max()?;
    Some(Segment::counted(start, end, Count { since, rows: rows(old).checked_sub(rows(new))? }))
}
