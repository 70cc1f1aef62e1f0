//! Classifies region errors: what the client does next, and whether the failed write may have been
//! applied.
//!
//! This is the only place that distinguishes the variants of `errorpb::Error`. A new variant does
//! not compile until it is classified here.

use std::time::Duration;

use proto::errorpb;
use proto::metapb::{Peer, Region};

/// What the client does next.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// The store named the leader: send the request there at once.
    FollowLeader(Peer),
    /// The peer is not the leader and knows none: back off, then try another peer.
    TryNextPeer,
    /// The store sent the current regions: update the cache and route the request again.
    UpdateRegions(Vec<Region>),
    /// The cached region is wrong: back off, then ask the scheduler.
    Refresh,
    /// The peer is the right one but not ready: back off for at least this time, then retry.
    Wait(Duration),
    /// A retry would not help.
    Fail,
}

/// Whether a write that got a region error may have been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It was not applied and never will be.
    NotApplied,
    /// It may have been applied, or may be applied later.
    Ambiguous,
}

/// The classification of one region error.
#[derive(Clone, Debug, PartialEq)]
pub struct Classification {
    /// What the client does next.
    pub action: Action,
    /// Whether the write may have been applied.
    pub effect: Effect,
    /// Text for the error message, if the call fails with this error.
    pub reason: String,
}

/// Classifies a region error.
///
/// `StaleCommand` is ambiguous for a write: after a leader change the next leader may still commit
/// the proposal. An error without a known variant is ambiguous too. All others are detected before
/// the proposal, or during apply with the same result on every peer, so the write was not applied.
#[expect(clippy::too_many_lines, reason = "one exhaustive table")]
pub fn classify(error: errorpb::Error) -> Classification {
    // No `..` here, so that a new field breaks the build.
    let errorpb::Error {
        message,
        not_leader,
        region_not_found,
        key_not_in_region,
        epoch_not_match,
        server_is_busy,
        stale_command,
        store_not_match,
        raft_entry_too_large,
        max_timestamp_not_synced,
        read_index_not_ready,
        proposal_in_merging_mode,
        data_is_not_ready,
        region_not_initialized,
        disk_full,
        recovery_in_progress,
        flashback_in_progress,
        flashback_not_prepared,
        is_witness,
        mismatch_peer_id,
        bucket_version_not_match,
    } = error;
    let classified = |action, name: &str| {
        let reason = if message.is_empty() { name.to_owned() } else { message.clone() };
        Classification { action, effect: Effect::NotApplied, reason }
    };
    if let Some(not_leader) = not_leader {
        return match not_leader.leader {
            Some(leader) => classified(Action::FollowLeader(leader), "not the leader"),
            None => classified(Action::TryNextPeer, "no leader known"),
        };
    }
    if let Some(epoch) = epoch_not_match {
        let action = if epoch.current_regions.is_empty() {
            Action::Refresh
        } else {
            Action::UpdateRegions(epoch.current_regions)
        };
        return classified(action, "the region has changed");
    }
    if let Some(busy) = server_is_busy {
        let wait = Duration::from_millis(busy.backoff_ms.min(BUSY_WAIT_MS_MAX));
        return classified(Action::Wait(wait), "the store is busy");
    }
    if stale_command.is_some() {
        let action =
            classified(Action::TryNextPeer, "the leader changed while the request was in flight");
        return Classification { effect: Effect::Ambiguous, ..action };
    }
    if let Some(large) = raft_entry_too_large {
        let name =
            format!("the request is too large for one log entry ({} bytes)", large.entry_size);
        return classified(Action::Fail, &name);
    }
    if proposal_in_merging_mode.is_some() {
        return classified(Action::Wait(Duration::ZERO), "the region is being merged");
    }
    if disk_full.is_some() {
        return classified(Action::Wait(Duration::ZERO), "the store's disk is full");
    }
    if recovery_in_progress.is_some()
        || flashback_in_progress.is_some()
        || flashback_not_prepared.is_some()
    {
        return classified(Action::Wait(Duration::ZERO), "the region is being recovered");
    }
    if max_timestamp_not_synced.is_some()
        || read_index_not_ready.is_some()
        || data_is_not_ready.is_some()
        || region_not_initialized.is_some()
    {
        return classified(Action::TryNextPeer, "the peer is not ready");
    }
    if region_not_found.is_some()
        || key_not_in_region.is_some()
        || store_not_match.is_some()
        || is_witness.is_some()
        || mismatch_peer_id.is_some()
        || bucket_version_not_match.is_some()
    {
        return classified(Action::Refresh, "the region has moved");
    }
    let unknown = classified(Action::Refresh, "unknown region error");
    Classification { effect: Effect::Ambiguous, ..unknown }
}

/// Longest backoff that a busy store can request.
const BUSY_WAIT_MS_MAX: u64 = 1_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(id: u64) -> Peer {
        Peer { id, store_id: id, ..Peer::default() }
    }

    #[test]
    fn a_leader_hint_is_followed_and_without_one_the_next_peer_is_tried() {
        let hinted = errorpb::NotLeader { region_id: 1, leader: Some(peer(3)) };
        let error = errorpb::Error { not_leader: Some(hinted), ..Default::default() };
        assert_eq!(classify(error).action, Action::FollowLeader(peer(3)));
        let no_hint = errorpb::NotLeader { region_id: 1, leader: None };
        let classified =
            classify(errorpb::Error { not_leader: Some(no_hint), ..Default::default() });
        assert_eq!(
            (classified.action, classified.effect),
            (Action::TryNextPeer, Effect::NotApplied)
        );
    }

    #[test]
    fn only_stale_commands_and_unknown_errors_are_ambiguous() {
        let stale =
            errorpb::Error { stale_command: Some(Default::default()), ..Default::default() };
        assert_eq!(classify(stale).effect, Effect::Ambiguous);
        assert_eq!(classify(errorpb::Error::default()).effect, Effect::Ambiguous);
        let busy =
            errorpb::Error { server_is_busy: Some(Default::default()), ..Default::default() };
        assert_eq!(classify(busy).effect, Effect::NotApplied);
    }

    #[test]
    fn an_epoch_error_without_regions_asks_the_scheduler() {
        let empty = errorpb::EpochNotMatch::default();
        let classified =
            classify(errorpb::Error { epoch_not_match: Some(empty), ..Default::default() });
        assert_eq!(classified.action, Action::Refresh);
    }

    #[test]
    fn a_response_that_would_be_too_large_is_not_retried() {
        let message = "RawScan: the result exceeds 4 bytes (REPLY_BYTES_MAX)".to_owned();
        let too_large = Some(errorpb::RaftEntryTooLarge::default());
        let classified = classify(errorpb::Error {
            message: message.clone(),
            raft_entry_too_large: too_large,
            ..Default::default()
        });
        assert_eq!(
            classified,
            Classification { action: Action::Fail, effect: Effect::NotApplied, reason: message }
        );
    }

    #[test]
    fn the_backoff_of_a_busy_store_is_limited() {
        let busy = errorpb::ServerIsBusy { backoff_ms: 3_600_000, ..Default::default() };
        let classified =
            classify(errorpb::Error { server_is_busy: Some(busy), ..Default::default() });
        assert_eq!(classified.action, Action::Wait(Duration::from_millis(BUSY_WAIT_MS_MAX)));
    }
}
