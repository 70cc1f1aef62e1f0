//! The description of a snapshot inside the Raft message (`eraftpb.Snapshot.data`).

use bytes::Bytes;
use prost::Message;
use proto::flotillapb;
use raft::{LogIndex, Term};

use super::files::ReceivedSnapshot;
use crate::apply::SnapshotMeta;
use crate::command::Epoch;
use crate::records::MergeState;

/// Version of the content's format ([`super::records`]).
pub(super) const FORMAT_VERSION: u32 = 1;

/// The format version of a frozen region's snapshot, whose content is that of [`FORMAT_VERSION`]. A
/// store that does not know this version refuses the snapshot; it would serve the region otherwise.
const FROZEN_FORMAT_VERSION: u32 = 2;

fn format_version(is_frozen: bool) -> u32 {
    if is_frozen { FROZEN_FORMAT_VERSION } else { FORMAT_VERSION }
}

/// No log gets this long. Greater numbers could overflow in calculations with positions.
const POSITION_MAX: u64 = u64::MAX >> 1;

/// An invalid description of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetaError {
    #[error("snapshot description is malformed: {0}")]
    Malformed(#[from] prost::DecodeError),
    #[error("snapshot description lacks `{0}`")]
    Missing(&'static str),
    #[error("snapshot description has an impossible `{0}`")]
    Impossible(&'static str),
    /// A version with another format has written the snapshot.
    #[error("snapshot has format version {0}; this version reads {FORMAT_VERSION}")]
    Version(u32),
}

pub fn encode_meta(meta: &SnapshotMeta) -> Bytes {
    to_wire(meta, None).encode_to_vec().into()
}

pub fn decode_meta(data: Bytes) -> Result<SnapshotMeta, MetaError> {
    from_wire(flotillapb::SnapshotMeta::decode(data)?)
}

/// Encodes a description, with the totals of the spool file if `file` is given.
pub(super) fn to_wire(
    meta: &SnapshotMeta,
    file: Option<&ReceivedSnapshot>,
) -> flotillapb::SnapshotMeta {
    flotillapb::SnapshotMeta {
        region: Some(meta.region.clone()),
        index: meta.index.0,
        term: meta.term.0,
        conf_state: Some(raft::wire::conf_state_to_proto(&meta.conf_state)),
        pairs: file.map_or(0, |file| file.pairs),
        bytes: file.map_or(0, |file| file.content_bytes),
        crc32: file.map_or(0, |file| file.crc32),
        format_version: format_version(meta.merging.is_some()),
        merging: meta.merging.as_ref().map(MergeState::to_wire),
        state_hash: meta.state_hash,
        gc_safe_point: meta.gc_safe_point,
        term_starts: meta.term_starts.iter().map(|(term, index)| (term.0, index.0)).collect(),
    }
}

pub(super) fn from_wire(wire: flotillapb::SnapshotMeta) -> Result<SnapshotMeta, MetaError> {
    if wire.format_version != format_version(wire.merging.is_some()) {
        return Err(MetaError::Version(wire.format_version));
    }
    let region = wire.region.ok_or(MetaError::Missing("region"))?;
    let conf_state = wire.conf_state.ok_or(MetaError::Missing("conf_state"))?;
    if region.id == 0 {
        return Err(MetaError::Missing("region.id"));
    }
    if !region.end_key.is_empty() && region.start_key >= region.end_key {
        return Err(MetaError::Impossible("region.end_key"));
    }
    if !Epoch::from(&region.region_epoch.unwrap_or_default()).is_possible() {
        return Err(MetaError::Impossible("region.region_epoch"));
    }
    for (field, number) in [("index", wire.index), ("term", wire.term)] {
        if !(1..=POSITION_MAX).contains(&number) {
            return Err(MetaError::Impossible(field));
        }
    }
    let is_possible = |merging: &MergeState| {
        (merging.index.0, merging.term.0) == (wire.index, wire.term)
            && Epoch::from(&merging.target.region_epoch.unwrap_or_default()).is_possible()
    };
    let merging = wire.merging.map(|merging| {
        MergeState::from_wire(merging).filter(is_possible).ok_or(MetaError::Impossible("merging"))
    });
    let term_starts = wire.term_starts.iter().map(|(term, index)| (Term(*term), LogIndex(*index)));
    Ok(SnapshotMeta {
        index: LogIndex(wire.index),
        term: Term(wire.term),
        conf_state: raft::wire::conf_state_from_proto(conf_state),
        region,
        state_hash: wire.state_hash,
        gc_safe_point: wire.gc_safe_point,
        merging: merging.transpose()?,
        term_starts: term_starts.collect(),
    })
}

#[cfg(test)]
mod tests {
    use proto::metapb;
    use raft::{ConfState, NodeId};

    use super::*;

    fn meta() -> SnapshotMeta {
        SnapshotMeta {
            index: LogIndex(90),
            term: Term(7),
            conf_state: ConfState {
                voters: vec![NodeId(1)],
                voters_outgoing: vec![NodeId(2)],
                learners: vec![NodeId(3)],
                learners_next: vec![NodeId(4)],
                auto_leave: true,
            },
            region: metapb::Region {
                id: 2,
                end_key: Bytes::from_static(b"y"),
                ..Default::default()
            },
            state_hash: 0xfeed,
            gc_safe_point: 77,
            merging: None,
            term_starts: vec![(Term(6), LogIndex(40)), (Term(7), LogIndex(80))],
        }
    }

    #[test]
    fn a_description_survives_the_wire() {
        assert_eq!(decode_meta(encode_meta(&meta())), Ok(meta()));
    }

    #[test]
    fn impossible_values_are_refused() {
        let refuse = |change: &dyn Fn(&mut SnapshotMeta)| {
            let mut meta = meta();
            change(&mut meta);
            decode_meta(encode_meta(&meta)).expect_err("must be refused")
        };
        let impossible = MetaError::Impossible;
        assert_eq!(refuse(&|m| m.index = LogIndex(0)), impossible("index"));
        assert_eq!(refuse(&|m| m.index = LogIndex(u64::MAX)), impossible("index"));
        assert_eq!(refuse(&|m| m.term = Term(u64::MAX)), impossible("term"));
        assert_eq!(refuse(&|m| m.region.start_key = "z".into()), impossible("region.end_key"));
        assert_eq!(refuse(&|m| m.region.id = 0), MetaError::Missing("region.id"));
    }
}
