//! One round of a watch, which has a new timestamp:
//! 1. Read the changes up to it from the regions in parallel, page by page. Each page may lower the
//!    round's *resolved timestamp*, and so does a lack of memory. Later pages read only up to it.
//! 2. If locks have held the cursor for long, resolve them or push their transactions above the
//!    timestamp, and read again.
//! 3. Return the changes up to the resolved timestamp, sorted.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::codec::encode;
use proto::flotillapb::{ChangesRequest, ChangesResponse, KeyChange};
use proto::kvrpcpb::LockInfo;

use super::{Change, Feed, Found};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::key_range::KeyRange;
use crate::region::fan_out::{FanOut, Part};
use crate::txn::key_error::{KeyErrorKind, classify_key_error, still_locked};
use crate::txn::resolver::{ResolveFor, resolve};
use crate::txn::{Answer, Command};

/// How often one round resolves locks. A page names only the oldest ones.
const CHECKS_MAX: u32 = 16;

/// What one reading of the ranges has found.
#[derive(Debug, Default)]
struct Pages {
    resolved: u64,
    /// The locks of the page that has determined `resolved`.
    locks: Vec<LockInfo>,
    changes: Vec<Change>,
    bytes: usize,
    /// The number and the size of the changes that the last shrinking has left.
    kept: (usize, usize),
}

impl Feed {
    /// Reads `ranges`, which ascend, up to [`Feed::reach`] of the timestamp `present`, and moves
    /// the cursor. The stores must have attested that the watch's other keys have no changes.
    pub(crate) async fn run_round(
        &mut self,
        client: &Client,
        present: u64,
        ranges: &[KeyRange],
    ) -> Result<Vec<Change>> {
        let up_to = self.reach(present);
        let mut pushed = BTreeSet::new();
        let mut pages = self.read(client, ranges, up_to, &pushed).await?;

        let is_due = self.hold.as_ref().is_some_and(|hold| client.now() >= hold.check_at);
        let has_checked_locks = is_due && !pages.locks.is_empty();
        let mut checks_left = if is_due { CHECKS_MAX } else { 0 };
        let mut why_it_stays = String::new();
        while checks_left > 0 && !pages.locks.is_empty() {
            let reader = ResolveFor::Reader { at: up_to };
            checks_left = match resolve(client, pages.locks, reader, client.deadline()).await {
                Ok(resolution) => {
                    pushed.extend(resolution.pushed);
                    if resolution.live.is_some() { 0 } else { checks_left - 1 }
                }
                Err(error) => {
                    why_it_stays = format!(", and stays so: {error}");
                    0
                }
            };
            drop(pages.changes);
            pages = self.read(client, ranges, up_to, &pushed).await?;
        }

        let Pages { mut changes, resolved, locks, .. } = pages;
        changes.retain(|change| change.commit_ts <= resolved);
        changes.sort_unstable();
        let held_by = locks.first().map(|lock| {
            holds_back(client, &lock.key, &format!("{}{why_it_stays}", still_locked(lock)))
        });
        let present = present.max(self.cursor);
        let found = Found { present, resolved, held_by, has_checked_locks };
        self.on_round(found, &changes, client.now());
        Ok(changes)
    }

    /// Reads all pages of the ranges. It passes the locks of the `pushed` transactions, which will
    /// commit above `up_to`.
    async fn read(
        &mut self,
        client: &Client,
        ranges: &[KeyRange],
        up_to: u64,
        pushed: &BTreeSet<u64>,
    ) -> Result<Pages> {
        // Each page has a budget of its own, because a backlog may have any size.
        let mut fan_out = FanOut::new(client, None);
        fan_out.covers_ranges = true;
        ranges.iter().rev().for_each(|range| fan_out.push(self.changes_of(range, up_to)));
        let mut pages = Pages { resolved: up_to, ..Pages::default() };
        loop {
            fan_out.parts_max = self.pages_max;
            if pages.resolved == self.cursor {
                fan_out.stop();
            }
            let prepare = |command: &mut Command, _| {
                command.ignore_locks_of(pushed);
                if let Command::Changes(request) = command {
                    request.up_to = pages.resolved;
                }
            };
            let Some(part) = fan_out.next_with(prepare).await else { return Ok(pages) };
            self.on_page_time(part.time);
            let (request, page) = checked_page(client, part).inspect_err(|_| self.pages_max = 1)?;
            if !page.next_key.is_empty() {
                let start_key = page.next_key.clone();
                fan_out.push(Command::Changes(ChangesRequest { start_key, ..request }));
            }
            pages.add(page);
            if pages.bytes > self.bytes_max && self.stops_when_full {
                return Ok(Pages { resolved: self.cursor, ..Pages::default() });
            }
            if pages.bytes > self.bytes_max.max(pages.kept.1 + pages.kept.1 / 4) {
                pages.shrink(self.bytes_max * 3 / 4);
            }
        }
    }

    fn changes_of(&self, range: &KeyRange, up_to: u64) -> Command {
        Command::Changes(ChangesRequest {
            context: None,
            start_key: range.start.clone(),
            end_key: range.end.clone(),
            after: self.cursor,
            up_to,
            is_validation: false,
            shared_prefix_bytes: self.shared_prefix_bytes,
        })
    }
}

/// The request and the page of a part, if that has succeeded.
fn checked_page(client: &Client, part: Part) -> Result<(ChangesRequest, ChangesResponse)> {
    let (Command::Changes(request), answer) = part.into_command() else {
        panic!("a round reads only changes")
    };
    let named = |why: &str| holds_back(client, &request.start_key, why);
    let page = match answer {
        Ok(Answer::Changes(page)) => page,
        Ok(other) => return Err(other.unexpected()),
        Err(Error::Timeout { budget, last }) => {
            return Err(Error::Timeout { budget, last: named(&last) });
        }
        Err(Error::Unreachable(reason)) => return Err(Error::Unreachable(named(&reason))),
        Err(error) => return Err(error),
    };
    if let Some(error) = page.error {
        return Err(match classify_key_error(error) {
            KeyErrorKind::Fatal(Error::RolledBack(reason)) => Error::Refused(reason),
            KeyErrorKind::Fatal(error) => error,
            other => Error::Malformed(format!("{other:?} instead of changes")),
        });
    }
    let is_in_period = |change: &KeyChange| change.commit_ts > request.after;
    if !(request.after..=request.up_to).contains(&page.resolved)
        || !page.changes.iter().all(is_in_period)
        || (!page.next_key.is_empty() && page.next_key <= request.start_key)
    {
        return Err(Error::Malformed("a page of changes outside of its request".to_owned()));
    }
    Ok((request, page))
}

impl Pages {
    fn add(&mut self, page: ChangesResponse) {
        if page.resolved < self.resolved {
            self.resolved = page.resolved;
            self.locks = page.locks;
        }
        for KeyChange { key, value, start_ts, commit_ts } in page.changes {
            let change = Change { commit_ts, start_ts, key, value };
            self.bytes += change.size_bytes();
            self.changes.push(change);
        }
    }

    /// Lowers the resolved timestamp so that about `bytes` stay. The rest is left to later rounds.
    fn shrink(&mut self, bytes: usize) {
        let mut timestamps: Vec<u64> = self.changes.iter().map(|change| change.commit_ts).collect();
        let last_kept = (self.changes.len() - 1) * bytes / self.bytes;
        let (_, &mut last, _) = timestamps.select_nth_unstable(last_kept);
        if last < self.resolved {
            self.resolved = last;
            self.locks = Vec::new();
        }
        let resolved = self.resolved;
        let mut at = 0;
        self.changes.retain_mut(|change| {
            at += 1;
            let stays = change.commit_ts <= resolved;
            // A change that is not copied keeps its whole response in memory.
            if stays && at > self.kept.0 {
                change.key = Bytes::copy_from_slice(&change.key);
                change.value = change.value.as_deref().map(Bytes::copy_from_slice);
            }
            stays
        });
        self.bytes = self.changes.iter().map(Change::size_bytes).sum();
        self.kept = (self.changes.len(), self.bytes);
    }
}

/// Names the region of `key` as the cause.
fn holds_back(client: &Client, key: &[u8], why: &str) -> String {
    match client.with_core(|core| Some(core.regions.locate(&encode(key))?.id())) {
        Some(region) => format!("region {region} holds the watch back: {why}"),
        None => format!("the key \"{}\" holds the watch back: {why}", key.escape_ascii()),
    }
}
