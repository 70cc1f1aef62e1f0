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
    /// A snapshot is being installed; until then the peer has no consistent data.
    #[error("region {region} is being restored from a snapshot")]
    RegionNotInitialized { region: RegionId },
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

/// An `errorpb.Error` that this store never sends.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("a region error of a kind this store does not know: {0:?}")]
pub struct UnknownRegionError(pub Box<errorpb::Error>);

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
        let (start_key, end_key) = (round_up(&region.start_key), round_up(&region.end_key));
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
            RegionError::RegionNotInitialized { region } => {
                wire.region_not_initialized =
                    Some(errorpb::RegionNotInitialized { region_id: region.get() });
            }
            RegionError::Merging { region } => {
                wire.proposal_in_merging_mode =
                    Some(errorpb::ProposalInMergingMode { region_id: region.get() });
            }
            RegionError::DiskFull { store } => {
                let (store_id, reason) = (vec![store.get()], wire.message.clone());
                wire.disk_full = Some(errorpb::DiskFull { store_id, reason });
            }
            RegionError::ServerIsBusy => wire.server_is_busy = Some(Default::default()),
            RegionError::Refused { .. } => {}
            // The protocol has no variant for it. After an error with only a message, clients drop
            // their route and ask again elsewhere.
            RegionError::StoreStopped { reason } => wire.message = stopped_message(&reason),
        }
        wire
    }
}

const REFUSED: &str = "refused: ";
const STOPPED: &str = "the store has stopped: ";

fn stopped_message(reason: &str) -> String {
    format!("{STOPPED}{reason}")
}

impl TryFrom<errorpb::Error> for RegionError {
    type Error = UnknownRegionError;

    fn try_from(wire: errorpb::Error) -> Result<RegionError, UnknownRegionError> {
        let error = if let Some(e) = wire.not_leader {
            RegionError::NotLeader { region: e.region_id.into(), leader: e.leader }
        } else if let Some(e) = wire.region_not_found {
            RegionError::RegionNotFound { region: e.region_id.into() }
        } else if let Some(e) = wire.key_not_in_region {
            let errorpb::KeyNotInRegion { key, region_id, start_key, end_key } = e;
            RegionError::KeyNotInRegion { key, region: region_id.into(), start_key, end_key }
        } else if let Some(e) = wire.epoch_not_match {
            RegionError::EpochNotMatch { current: e.current_regions }
        } else if wire.stale_command.is_some() {
            RegionError::StaleCommand
        } else if let Some(e) = wire.store_not_match {
            let (request, actual) = (e.request_store_id.into(), e.actual_store_id.into());
            RegionError::StoreNotMatch { request, actual }
        } else if let Some(e) = wire.mismatch_peer_id {
            let (request, actual) = (e.request_peer_id.into(), e.store_peer_id.into());
            RegionError::MismatchPeerId { request, actual }
        } else if let Some(e) = wire.raft_entry_too_large {
            let (region, entry_bytes) = (e.region_id.into(), e.entry_size);
            RegionError::RaftEntryTooLarge { region, entry_bytes }
        } else if let Some(e) = wire.read_index_not_ready {
            RegionError::ReadIndexNotReady { region: e.region_id.into() }
        } else if let Some(e) = wire.region_not_initialized {
            RegionError::RegionNotInitialized { region: e.region_id.into() }
        } else if let Some(e) = wire.proposal_in_merging_mode {
            RegionError::Merging { region: e.region_id.into() }
        } else if wire.server_is_busy.is_some() {
            RegionError::ServerIsBusy
        } else if let Some(e) = wire.disk_full {
            RegionError::DiskFull { store: e.store_id.first().copied().unwrap_or_default().into() }
        } else if let Some(reason) = wire.message.strip_prefix(REFUSED) {
            RegionError::Refused { reason: reason.to_owned() }
        } else if let Some(reason) = wire.message.strip_prefix(STOPPED) {
            RegionError::StoreStopped { reason: reason.to_owned() }
        } else {
            return Err(UnknownRegionError(Box::new(wire)));
        };
        Ok(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn every_error() -> Vec<RegionError> {
        let region = RegionId::from(7);
        let key = Bytes::from_static(b"k");
        let current = vec![metapb::Region { id: 7, ..Default::default() }];
        let leader = Some(metapb::Peer { id: 3, store_id: 1, ..Default::default() });
        vec![
            RegionError::NotLeader { region, leader },
            RegionError::NotLeader { region, leader: None },
            RegionError::RegionNotFound { region },
            RegionError::KeyNotInRegion {
                key,
                region,
                start_key: Bytes::from_static(b"a"),
                end_key: Bytes::new(),
            },
            RegionError::EpochNotMatch { current },
            RegionError::StaleCommand,
            RegionError::StoreNotMatch { request: 1.into(), actual: 2.into() },
            RegionError::MismatchPeerId { request: 1.into(), actual: 2.into() },
            RegionError::RaftEntryTooLarge { region, entry_bytes: 9 },
            RegionError::ReadIndexNotReady { region },
            RegionError::RegionNotInitialized { region },
            RegionError::Merging { region },
            RegionError::ServerIsBusy,
            RegionError::DiskFull { store: 3.into() },
            RegionError::Refused { reason: "no quorum would be left".to_owned() },
            RegionError::StoreStopped { reason: "no space".to_owned() },
        ]
    }

    #[test]
    fn every_error_survives_the_wire() {
        for error in every_error() {
            let wire = errorpb::Error::from(error.clone());
            assert!(!wire.message.is_empty(), "{error:?} has no text");
            assert_eq!(RegionError::try_from(wire), Ok(error));
        }
    }

    #[test]
    fn an_error_that_we_never_send_is_not_converted() {
        let wire =
            errorpb::Error { data_is_not_ready: Some(Default::default()), ..Default::default() };
        assert!(RegionError::try_from(wire).is_err());
    }

    #[test]
    fn a_caller_with_the_rounded_view_gets_all_regions_or_none() {
        let ending = |end_key| metapb::Region { end_key, ..Default::default() };
        let (encoded, exact) = (ending(proto::codec::encode(b"a")), ending("b".into()));
        let error = |current| RegionError::EpochNotMatch { current };
        let whole = error(vec![encoded.clone()]);
        assert_eq!(whole.clone().in_view(View::Rounded), whole);
        let mixed = error(vec![encoded, exact]);
        assert_eq!(mixed.clone().in_view(View::Exact), mixed);
        assert_eq!(mixed.in_view(View::Rounded), error(Vec::new()));
    }
}
