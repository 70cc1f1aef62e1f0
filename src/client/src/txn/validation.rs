//! Checks that nothing which a transaction has read has changed between its start timestamp and its
//! commit timestamp. It could then have run alone at the commit timestamp, so it is serializable.
//!
//! The check is a read of changes at the commit timestamp. Like every read, it waits for unfinished
//! transactions or makes them commit above it, so its result stays true. It writes no lock, and
//! transactions that read the same keys do not notice each other.
//!
//! A commit holds locks while it validates, so it waits only for younger transactions. It fails at
//! once at the lock of an older one, which would most likely commit first. So when many
//! transactions scan and write one range, the oldest commits without a pause.
//!
//! A pessimistic transaction makes the same check when it locks a key that it has read, up to the
//! timestamp of that lock ([`super::acquire`]).

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::flotillapb::{ChangesRequest, ChangesResponse};
use proto::gateway_rows::shared_prefix_bytes;
use proto::key_set::KeySet;
use proto::kvrpcpb::ReadRange;

use super::execution::Execution;
use crate::core::state::Settings;
use crate::core::time::Instant;
use crate::core::txn_command::{Answer, Command};
use crate::error::{Conflict, Error, Result};

/// The progress of a check.
#[derive(Debug)]
pub(super) struct Validation {
    start_ts: u64,
    pub(super) commit_ts: u64,
    /// The end of each unchecked range by the timestamp of its read and its start.
    unchecked: BTreeMap<(u64, Bytes), Bytes>,
}

impl Validation {
    pub(super) fn new(reads: Vec<ReadRange>, start_ts: u64, commit_ts: u64) -> Validation {
        // A commit may have read a range and listed another at the same timestamp. They are joined,
        // so that the rest of one never takes the place of the other.
        let mut by_time: BTreeMap<u64, KeySet> = BTreeMap::new();
        for ReadRange { start_key, end_key, after } in reads {
            by_time.entry(after).or_default().insert(&start_key, &end_key);
        }
        let mut unchecked = BTreeMap::new();
        for (after, keys) in by_time {
            unchecked.extend(keys.ranges().map(|range| ((after, range.start_key), range.end_key)));
        }
        Validation { start_ts, commit_ts, unchecked }
    }

    /// Reads the next page of each unchecked range. Returns `None` if there is no such range.
    pub(super) fn next_pages(&self, settings: &Settings, deadline: Instant) -> Option<Execution> {
        if self.unchecked.is_empty() {
            return None;
        }
        let page = |((after, start), end): (&(u64, Bytes), &Bytes)| {
            Command::Changes(ChangesRequest {
                context: None,
                start_key: start.clone(),
                end_key: end.clone(),
                after: *after,
                up_to: self.commit_ts,
                is_validation: true,
                shared_prefix_bytes: Some(shared_prefix_bytes(start, end)),
            })
        };
        let pages = self.unchecked.iter().map(page);
        Some(Execution::of_lock_holder(self.start_ts, pages, self.commit_ts, settings, deadline))
    }

    /// Takes the answers of [`Validation::next_pages`]. Fails if they show a change.
    pub(super) fn on_pages(&mut self, answers: Vec<(Command, Answer)>) -> Result<()> {
        for answer in answers {
            let (Command::Changes(request), Answer::Changes(page)) = answer else {
                panic!("{answer:?} is no page of changes");
            };
            self.on_page(request, page)?;
        }
        Ok(())
    }

    fn on_page(&mut self, request: ChangesRequest, page: ChangesResponse) -> Result<()> {
        if let Some(change) = page.changes.into_iter().next() {
            return Err(Error::Conflict(Box::new(Conflict {
                key: change.key,
                start_ts: self.start_ts,
                other_start_ts: change.start_ts,
                other_commit_ts: change.commit_ts,
            })));
        }
        // The request was clipped to its region, and the store may have ended the page earlier.
        let checked_end = if page.next_key.is_empty() { request.end_key } else { page.next_key };
        let has_advanced = checked_end.is_empty() || checked_end > request.start_key;
        if page.resolved != self.commit_ts || !has_advanced {
            return Err(Error::Malformed("a page of changes outside of its request".to_owned()));
        }
        let end = self.unchecked.remove(&(request.after, request.start_key));
        let end = end.expect("a page begins its range");
        if !checked_end.is_empty() && (end.is_empty() || checked_end < end) {
            self.unchecked.insert((request.after, checked_end), end);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_ranges_are_checked_to_their_ends() {
        let read = |(start, end): (&'static str, &'static str)| ReadRange {
            start_key: start.into(),
            end_key: end.into(),
            after: 5,
        };
        let mut validation = Validation::new([("a", "z"), ("b", "k")].map(read).into(), 5, 9);
        // A region ends at "g".
        for (after, start_key) in Vec::from_iter(validation.unchecked.keys().cloned()) {
            let page =
                ChangesRequest { start_key, end_key: "g".into(), after, ..Default::default() };
            validation
                .on_page(page, ChangesResponse { resolved: 9, ..Default::default() })
                .unwrap();
        }
        assert_eq!(validation.unchecked, BTreeMap::from([((5, "g".into()), "z".into())]));
    }
}
