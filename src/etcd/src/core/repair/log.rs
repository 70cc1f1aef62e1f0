//! Ends the old log, and writes to the rows what its readable parts still give.
//!
//! The rows may be behind the log or ahead of it, and both may have gaps. A key that has a row gets
//! the newer of that row and its last event. A key without a row may have been deleted by a record
//! that is lost, so only an event after which no applied record is missing brings it back.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::ScanOptions;
use prost::Message;

use super::claim::{Session, Unread, readable, set_aside};
use super::revision::Floor;
use crate::core::error::Result;
use crate::core::keys::{LOG_END, LOG_START, Position};
use crate::core::state::record::{Head, Record, key_value, value_row};
use crate::core::store::Row;

/// The last summary is looked for among this many keys at the end of the log.
const END_KEYS: u64 = 8;
/// The number of rows that are read at one time. Each may have a value of the largest size.
pub(super) const ROW_READS_MAX: usize = 64;

/// Returns the newest head that is stored.
pub(super) async fn salvage(session: &mut Session, floor: &mut Floor) -> Result<Head> {
    while let Err(error) = end_log(session).await {
        if !error.is_conflict() {
            return Err(error);
        }
    }
    let survey = survey(session, floor).await?;
    replay(session, survey.complete_from).await?;
    Ok(survey.last)
}

/// Decodes one part of a record.
pub(super) fn read_part(key: &[u8], value: &[u8]) -> Result<Option<(Position, Record)>> {
    let mut part = Record::default();
    let position = readable(part.add_part(key, value).and_then(|()| Position::of(key)))?;
    Ok(position.map(|(position, _)| (position, part)))
}

/// Takes the place of the next record with a head that does not belong there. A commit that is
/// under way conflicts with it, and a gateway that reads it loads its view again.
async fn end_log(session: &mut Session) -> Result {
    let txn = session.begin().await?;
    let log = ScanOptions::range(LOG_START, LOG_END);
    let end = txn.scan(ScanOptions { reverse: true, limit: Some(END_KEYS), ..log }).await?;
    let mut next = session.claim.applied_head().next_position();
    for (key, value) in &end.pairs {
        if let Some((position, part)) = read_part(key, value)?
            && part.head.position() == position
        {
            next = part.head.next_position();
            break;
        }
    }
    let fence = (next.summary(), Some(Head::initial().encode_to_vec().into()));
    session.commit(&*txn, vec![fence]).await
}

struct Survey {
    /// The newest head.
    last: Head,
    /// The log has the events of all applied revisions from this one on.
    complete_from: i64,
}

/// Reads the whole log, and sets its unreadable parts aside.
async fn survey(session: &mut Session, floor: &mut Floor) -> Result<Survey> {
    let applied = session.claim.applied_head();
    floor.add_head(&applied);
    let mut last = applied;
    // These are the last applied revisions that have events and no gap.
    let mut run = 0..0;
    let mut unread = Unread::new((LOG_START, LOG_END));
    while let Some(pairs) = session.next_page(&mut unread).await? {
        let mut rows = Vec::new();
        for (key, value) in pairs {
            let Some((position, part)) = read_part(&key, &value)? else {
                rows.extend(set_aside((key, value)));
                continue;
            };
            floor.add_revision(position.first_revision - 1);
            if part.head.position() == position {
                floor.add_head(&part.head);
                last = std::cmp::max_by_key(last, part.head, Head::position);
            }
            for event in &part.events {
                let revision = event.revision();
                floor.add_revision(revision);
                if revision <= applied.revision {
                    let start = if revision > run.end { revision } else { run.start };
                    run = start..revision + 1;
                }
            }
        }
        session.write(rows).await?;
    }
    let complete_from = if run.end > applied.revision { run.start } else { applied.revision + 1 };
    Ok(Survey { last, complete_from })
}

/// The last change of a row in a page of the log.
struct Change {
    value: Option<Bytes>,
    /// The revision of an event. Other changes replace any row.
    revision: Option<i64>,
}

impl Change {
    fn replaces(&self, key: &Bytes, stored: Option<&Bytes>, complete_from: i64) -> bool {
        if self.value.as_ref() == stored {
            return false;
        }
        let Some(revision) = self.revision else { return true };
        match stored.and_then(|value| key_value(key.clone(), value.clone()).ok()) {
            Some(kv) => revision >= kv.mod_revision,
            None => revision >= complete_from,
        }
    }
}

async fn replay(session: &mut Session, complete_from: i64) -> Result {
    let mut unread = Unread::new((LOG_START, LOG_END));
    while let Some(pairs) = session.next_page(&mut unread).await? {
        let mut changes = BTreeMap::new();
        for (key, value) in pairs {
            let Some((position, part)) = read_part(&key, &value)? else { continue };
            for event in &part.events {
                let (key, value) = value_row(event.key(), event.written());
                changes.insert(key, Change { value, revision: Some(event.revision()) });
            }
            if part.events.is_empty() && position.first_revision >= complete_from {
                for (key, value) in part.rows() {
                    changes.insert(key, Change { value, revision: None });
                }
            }
        }
        for chunk in Vec::from_iter(changes).chunks(session.limits.repair_keys) {
            let rows = missing_changes(session, chunk, complete_from).await?;
            session.write(rows).await?;
        }
    }
    Ok(())
}

/// Returns the changes that the rows lack.
async fn missing_changes(
    session: &mut Session,
    changes: &[(Bytes, Change)],
    complete_from: i64,
) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for group in changes.chunks(ROW_READS_MAX) {
        let keys = group.iter().map(|(key, _)| key.clone()).collect();
        let stored = BTreeMap::from_iter(session.snapshot().await?.get(keys).await?);
        for (key, change) in group {
            if change.replaces(key, stored.get(key), complete_from) {
                rows.push((key.clone(), change.value.clone()));
            }
        }
    }
    Ok(rows)
}
