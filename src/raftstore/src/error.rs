//! Why this store cannot serve a request for a region, and the conversion to the protocol's
//! `errorpb`.
//!
//! A client acts on the variant, never on the text: it follows a leader, refreshes its route, or
//! waits. Two rules follow from how the published TiKV clients react. Back-pressure is a delay
//! wherever possible, because the one for Rust does not retry after `ServerIsBusy`; the server
//! gives it another error. A leader is named only when it is known for sure, because clients
//! contact it without a pause.
//!
//! After [`RegionError::StaleCommand`] and [`RegionError::StoreStopped`] the outcome of a write is
//! unknown: the next leader may still commit the entry. Every other variant means that nothing was
//! proposed.

use bytes::Bytes;
use proto::boundary::{View, is_encoded, round_up};
use proto::ids::{PeerId, RegionId, StoreId};
use proto::{errorpb, metapb};

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum RegionError {
    /// Another peer leads, or none, or a leader transfer is in progress.
    #[error("peer is not the leader of region {region}")]
    NotLeader {
        region: RegionId,
        /// The leader, if it is known for sure.
        leader: Option<metapb::Peer>,
    },
    /// This store has no peer of the region.
    #[error("region {region} not found")]
    RegionNotFound { region: RegionId },
    /// A key of the request is outside the region.
    #[error("key is not in region {region}")]
    KeyNotInRegion {
        key: Bytes,
        region: RegionId,
        start_key: Bytes,
        /// The first key after the region; empty at the end of the key space.
        end_key: Bytes,
    },
    /// The request names another epoch of the region.
    #[error("epoch not match")]
    EpochNotMatch {
        /// The regions that this store knows for the range, as far as the caller can use them.
        current: Vec<metapb::Region>,
    },
    /// The leader lost its leadership before the proposal was committed, or its peer was destroyed.
    /// The write may or may not take effect.
    #[error("stale command")]
    StaleCommand,
    /// The request is for another store.
    #[error("request is for store {request}, this is store {actual}")]
    StoreNotMatch { request: StoreId, actual: StoreId },
    /// The request is for another peer of the region.
    #[error("request is for peer {request}, this store holds peer {actual}")]
    MismatchPeerId { request: PeerId, actual: PeerId },
    /// The command exceeds the size of a log entry.
    #[error(
        "a log entry of {entry_bytes} bytes is too large for region {region}, the limit is {} \
         (ENTRY_BYTES_MAX): send fewer keys at once",
        proto::limits::ENTRY_BYTES_MAX
    )]
    RaftEntryTooLarge {
        region: RegionId,
        /// Size that the entry would have.
        entry_bytes: u64,
    },
    /// No quorum confirmed in time that this peer still leads.
    #[error("read index of region {region} is not ready: no quorum answered in time")]
    ReadIndexNotReady { region: RegionId },
    /// The region is the source of a merge and serves no requests until that is decided.
    #[error("region {region} is merging")]
    Merging { region: RegionId },
    /// Too many writes of the region wait to be proposed.
    #[error("too many writes are waiting")]
    ServerIsBusy,
    /// The store has too little disk space for writes that add data.
    #[error("disk full: store {store} accepts no more data")]
    DiskFull { store: StoreId },
    /// An admin command that cannot be executed. Nothing was proposed.
    #[error("refused: {reason}")]
    Refused { reason: String },
    /// The store has stopped because a write to its disk failed. A write may or may not take
    /// effect.
    #[error("the store has stopped: {reason}")]
    StoreStopped { reason: String },
}

impl RegionError {
    /// Whether a write that has failed with this error may still take effect.
    pub fn is_undetermined(&self) -> bool {
        matches!(self, RegionError::StaleCommand | RegionError::StoreStopped { .. })
    }

    /// The error for a request with another epoch than that of `current`.
    pub(crate) fn epoch_not_match(current: &metapb::Region) -> RegionError {
        RegionError::EpochNotMatch { current: vec![current.clone()] }
    }

    /// The error for a key outside `region`. Some clients decode its boundaries and none routes by
    /// them, so they are rounded.
    pub fn key_not_in_region(key: Bytes, region: &metapb::Region) -> RegionError {
        let start_key = round_up(&region.start_key);
        let end_key = round_up(&region.end_key);
        if (&region.end_key..&end_key).contains(&&key) {
            // A raw client has routed by the rounded view. TiKV's client for Java retries only
            // after this error.
            return RegionError::epoch_not_match(region);
        }
        RegionError::KeyNotInRegion { key, region: region.id.into(), start_key, end_key }
    }

    /// The error for a caller that needs this view. A request with encoded keys may also come from
    /// a client with the exact view, in whose cache a rounded region would overlap the next one. So
    /// it gets the regions only if all are the same in both views, and else looks them up. With
    /// some of them, it would retry at once with its old route.
    pub fn in_view(mut self, view: View) -> RegionError {
        if let (RegionError::EpochNotMatch { current }, View::Rounded) = (&mut self, view)
            && !current.iter().all(is_encoded)
        {
            current.clear();
        }
        self
    }
}

impl From<RegionError> for errorpb::Error {
    fn from(error: RegionError) -> errorpb::Error {
        let mut wire = errorpb::Error { message: error.to_string(), ..Default::default() };
        match error {
            RegionError::NotLeader { region, leader } => {
                wire.not_leader = Some(errorpb::NotLeader { region_id: region.get(), leader });
            }
            RegionError::RegionNotFound { region } => {
                wire.region_not_found = Some(errorpb::RegionNotFound { region_id: region.get() });
            }
            RegionError::KeyNotInRegion { key, region, start_key, end_key } => {
                let region_id = region.get();
                let body = errorpb::KeyNotInRegion { key, region_id, start_key, end_key };
                wire.key_not_in_region = Some(body);
            }
            RegionError::EpochNotMatch { current } => {
                wire.epoch_not_match = Some(errorpb::EpochNotMatch { current_regions: current });
            }
            RegionError::StaleCommand => wire.stale_command = Some(errorpb::StaleCommand {}),
            RegionError::StoreNotMatch { request, actual } => {
                wire.store_not_match = Some(errorpb::StoreNotMatch {
                    request_store_id: request.get(),
                    actual_store_id: actual.get(),
                });
            }
            RegionError::MismatchPeerId { request, actual } => {
                wire.mismatch_peer_id = Some(errorpb::MismatchPeerId {
                    request_peer_id: request.get(),
                    store_peer_id: actual.get(),
                });
            }
            RegionError::RaftEntryTooLarge { region, entry_bytes } => {
                wire.raft_entry_too_large = Some(errorpb::RaftEntryTooLarge {
                    region_id: region.get(),
                    entry_size: entry_bytes,
                });
            }
            RegionError::ReadIndexNotReady { region } => {
                wire.read_index_not_ready = Some(errorpb::ReadIndexNotReady {
                    reason: "no quorum answered in time".to_owned(),
                    region_id: region.get(),
                });
            }
            RegionError::Merging { region } => {
                wire.proposal_in_merging_mode =
                    Some(errorpb::ProposalInMergingMode { region_id: region.get() });
            }
            RegionError::DiskFull { store } => {
                let store_id = vec![store.get()];
                let reason = wire.message.clone();
                wire.disk_full = Some(errorpb::DiskFull { store_id, reason });
            }
            RegionError::ServerIsBusy => wire.server_is_busy = Some(Default::default()),
            // The protocol has no variant for these. After an error with only a message, clients
            // drop their route and ask again elsewhere.
            RegionError::Refused { .. } | RegionError::StoreStopped { .. } => {}
        }
        wire
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wire(error: RegionError) -> errorpb::Error {
        let wire = errorpb::Error::from(error.clone());
        assert!(!wire.message.is_empty(), "{error:?} has no text");
        wire
    }

    #[test]
    fn routing_errors_keep_their_fields_on_the_wire() {
        let region = RegionId::from(7);
        for leader in [None, Some(metapb::Peer { id: 3, store_id: 1, ..Default::default() })] {
            let sent = wire(RegionError::NotLeader { region, leader }).not_leader.unwrap();
            assert_eq!((sent.region_id, sent.leader), (7, leader));
        }
        let sent = wire(RegionError::RegionNotFound { region }).region_not_found.unwrap();
        assert_eq!(sent.region_id, 7);
        let [key, start_key, end_key] = ["k", "a", "c"].map(Bytes::from);
        let error = RegionError::KeyNotInRegion { key, region, start_key, end_key };
        let sent = wire(error).key_not_in_region.unwrap();
        assert_eq!(sent.region_id, 7);
        assert_eq!([sent.key, sent.start_key, sent.end_key], ["k", "a", "c"]);
        let current = vec![metapb::Region { id: 7, ..Default::default() }];
        let sent = wire(RegionError::EpochNotMatch { current: current.clone() }).epoch_not_match;
        assert_eq!(sent.unwrap().current_regions, current);
        let error = RegionError::StoreNotMatch { request: 1.into(), actual: 2.into() };
        let sent = wire(error).store_not_match.unwrap();
        assert_eq!((sent.request_store_id, sent.actual_store_id), (1, 2));
        let error = RegionError::MismatchPeerId { request: 1.into(), actual: 2.into() };
        let sent = wire(error).mismatch_peer_id.unwrap();
        assert_eq!((sent.request_peer_id, sent.store_peer_id), (1, 2));
    }

    #[test]
    fn other_errors_have_their_variant_or_only_a_text_on_the_wire() {
        let region = RegionId::from(7);
        assert!(wire(RegionError::StaleCommand).stale_command.is_some());
        assert!(wire(RegionError::ServerIsBusy).server_is_busy.is_some());
        let error = RegionError::RaftEntryTooLarge { region, entry_bytes: 9 };
        let sent = wire(error).raft_entry_too_large.unwrap();
        assert_eq!((sent.region_id, sent.entry_size), (7, 9));
        let sent = wire(RegionError::ReadIndexNotReady { region }).read_index_not_ready.unwrap();
        assert_eq!(sent.region_id, 7);
        let sent = wire(RegionError::Merging { region }).proposal_in_merging_mode.unwrap();
        assert_eq!(sent.region_id, 7);
        assert_eq!(
            wire(RegionError::DiskFull { store: 3.into() }).disk_full.unwrap().store_id,
            [3]
        );
        let text = |text: &str| errorpb::Error { message: text.to_owned(), ..Default::default() };
        assert_eq!(wire(RegionError::Refused { reason: "x".into() }), text("refused: x"));
        let stopped = RegionError::StoreStopped { reason: "x".into() };
        assert_eq!(wire(stopped), text("the store has stopped: x"));
    }

    #[test]
    fn a_caller_with_the_rounded_view_gets_all_regions_or_none() {
        let ending = |end_key| metapb::Region { end_key, ..Default::default() };
        let encoded = ending(proto::codec::encode(b"a"));
        let exact = ending("b".into());
        let error = |current| RegionError::EpochNotMatch { current };
        let whole = error(vec![encoded.clone()]);
        assert_eq!(whole.clone().in_view(View::Rounded), whole);
        let mixed = error(vec![encoded, exact]);
        assert_eq!(mixed.clone().in_view(View::Exact), mixed);
        assert_eq!(mixed.in_view(View::Rounded), error(Vec::new()));
    }
}
