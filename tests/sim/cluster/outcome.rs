//! Decides how a call continues after a reply or a timeout, and updates the client's region cache.
//!
//! An attempt without a reply, or one answered with `StaleCommand`, may still be applied. Reads and
//! writes with a session are retried; other writes end as [`Outcome::Unknown`]. A session is opened
//! only while no attempt of the write can have been applied: a region that has dropped the session
//! could otherwise apply the write twice.

use super::call_state::{OpenCall, Target};
use crate::call::{Call, Outcome};
use crate::layout::store_id;
use crate::request::ClientReply;
use client::core::cache::RegionCache;
use raftstore::command::WriteResult;
use raftstore::error::RegionError;

/// How a call continues.
pub(super) enum Next {
    Finish(Outcome),
    /// The cache was updated, or the next region follows.
    RetryNow,
    RetryLater,
    /// Retry at another scheduler node; the value is the leader, if known.
    OtherScheduler(Option<usize>),
}

/// Handles a reply.
pub(super) fn handle_reply(
    open: &mut OpenCall,
    cache: &mut RegionCache,
    answer: ClientReply,
) -> Next {
    match answer {
        ClientReply::Located(Some(found)) => {
            let (region, leader) = *found;
            if !cache.insert(region.clone(), leader)
                && cache.locate(&open.cursor).is_none_or(|route| route.region.id != region.id)
            {
                // A region of the other view overlaps this one, and may have the higher version.
                // Like client-go, the client then uses the scheduler's answer all the same.
                *cache = RegionCache::default();
                cache.insert(region, leader);
            }
            Next::RetryNow
        }
        ClientReply::Located(None) => Next::RetryLater,
        ClientReply::NotLeading(hint) => Next::OtherScheduler(hint),
        ClientReply::Timestamps(..) | ClientReply::Ids(_) | ClientReply::Transacted(_) => {
            Next::RetryLater
        }
        ClientReply::Unreachable => {
            let Target::Store(store, region) = &open.asked else {
                return Next::OtherScheduler(None);
            };
            cache.unset_leader(region.id.into(), store_id(*store));
            cache.mark_stale(region.id.into());
            Next::RetryLater
        }
        ClientReply::Wrote(result) => after_write(open, result),
        ClientReply::Value(value) => Next::Finish(Outcome::Value(value)),
        ClientReply::Pairs(pairs) => {
            open.pairs.extend(pairs);
            match advance_cursor(open) {
                true => Next::RetryNow,
                false => Next::Finish(Outcome::Pairs(std::mem::take(&mut open.pairs))),
            }
        }
        ClientReply::Error(error) => after_error(open, cache, error),
    }
}

/// Moves the cursor to the next region, if the call extends beyond this one.
fn advance_cursor(open: &mut OpenCall) -> bool {
    let (Call::Scan { end, .. } | Call::DeleteRange { end, .. }) = &open.call else { return false };
    let Target::Store(_, region) = &open.asked else { return false };
    let region_end = &region.end_key;
    if region_end.is_empty() || (!end.is_empty() && end <= region_end) {
        return false;
    }
    open.cursor = region_end.clone();
    true
}

fn after_write(open: &mut OpenCall, result: WriteResult) -> Next {
    match result {
        WriteResult::Applied if open.open_session => {
            open.open_session = false;
            Next::RetryNow
        }
        WriteResult::Applied | WriteResult::Appended { .. } => {
            if advance_cursor(open) {
                // This region's part is applied, whatever happens to the rest.
                open.may_have_applied = true;
                return Next::RetryNow;
            }
            Next::Finish(Outcome::Written)
        }
        WriteResult::SessionExpired { .. } if open.may_have_applied => {
            Next::Finish(Outcome::Unknown)
        }
        WriteResult::SessionExpired { .. } => {
            open.open_session = true;
            Next::RetryNow
        }
        refusal => Next::Finish(Outcome::Refused(refusal)),
    }
}

fn after_error(open: &mut OpenCall, cache: &mut RegionCache, error: RegionError) -> Next {
    let Target::Store(store, region) = &open.asked else { return Next::RetryLater };
    let id = region.id.into();
    match error {
        RegionError::NotLeader { leader: Some(leader), .. }
            if leader.store_id != store_id(*store).get() && cache.set_leader(id, leader) =>
        {
            Next::RetryNow
        }
        RegionError::NotLeader { leader, .. } => {
            cache.unset_leader(id, store_id(*store));
            if leader.is_some() || open.attempts.is_multiple_of(4) {
                cache.mark_stale(id);
            }
            Next::RetryLater
        }
        RegionError::EpochNotMatch { current } => {
            let news = current.into_iter().filter(|region| cache.insert(region.clone(), None));
            match news.count() {
                0 => {
                    cache.mark_stale(id);
                    Next::RetryLater
                }
                _ => Next::RetryNow,
            }
        }
        RegionError::StaleCommand | RegionError::StoreStopped { .. } => after_no_reply(open, cache),
        RegionError::RegionNotFound { .. }
        | RegionError::StoreNotMatch { .. }
        | RegionError::MismatchPeerId { .. }
        | RegionError::KeyNotInRegion { .. } => {
            cache.unset_leader(id, store_id(*store));
            cache.mark_stale(id);
            Next::RetryLater
        }
        RegionError::ReadIndexNotReady { .. }
        | RegionError::Merging { .. }
        | RegionError::ServerIsBusy
        | RegionError::DiskFull { .. }
        | RegionError::Refused { .. } => Next::RetryLater,
        RegionError::RaftEntryTooLarge { .. } => Next::Finish(Outcome::Failed),
    }
}

/// Handles an attempt of which it is unknown whether it was applied.
pub(super) fn after_no_reply(open: &mut OpenCall, cache: &mut RegionCache) -> Next {
    let Target::Store(store, region) = &open.asked else { return Next::OtherScheduler(None) };
    cache.unset_leader(region.id.into(), store_id(*store));
    cache.mark_stale(region.id.into());
    // Opening a session is idempotent.
    open.may_have_applied |= !open.open_session;
    if open.call.is_repeatable() || open.options.repeat_writes {
        Next::RetryLater
    } else {
        Next::Finish(Outcome::Unknown)
    }
}
