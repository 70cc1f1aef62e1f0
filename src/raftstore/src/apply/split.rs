//! Applies a split: one region becomes several.
//!
//! # Invariants
//! 1. The new regions cover the old range without gaps or overlaps. The left-most one keeps the id,
//!    so a region never loses its start key.
//! 2. The version of each region is the old version plus the number of split keys, so that of two
//!    overlapping regions the newer one is known. One more is skipped for the rounded view
//!    ([`proto::boundary`]) if a boundary is not an encoding.
//! 3. The records of all regions are written in one batch with the apply state after the command.
//!    The hard state of a new region is not touched: its peer may have been created by a message
//!    before, and may have voted. That vote must hold.
//! 4. If this store's peer of a new region has been removed already, it is not created again, and
//!    its data are deleted.
//!
//! A new region starts like an initial one ([`crate::records::INITIAL_INDEX`]). It inherits the
//! sessions, so that a retry finds its result on either side, and the safe point. Its state hash is
//! derived from the old region's, equally on all peers.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::boundary::{BOUNDARY_BYTES_MAX, skipped_versions};
use proto::flotillapb::PeerState;
use proto::ids::RegionId;
use proto::metapb::{self, PeerRole, RegionEpoch};

use super::error::ApplyError;
use super::region::{Context, RegionApply};
use super::session::SessionCopy;
use super::task::Effect;
use crate::apply_state::ApplyState;
use crate::command::{Epoch, NewRegion};
use crate::keys::{self, Key};
use crate::records::{INITIAL_INDEX, INITIAL_TERM, RegionRecord};

/// Why a region cannot be split like this.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SplitRefusal {
    #[error("there is no split key")]
    NoKeys,
    #[error("{count} split keys; the limit is {SPLIT_KEYS_MAX}")]
    TooMany { count: usize },
    #[error("a split key has {bytes} bytes; the limit is {BOUNDARY_BYTES_MAX}")]
    TooLong { bytes: usize },
    #[error("the key {key:?} is not inside the region, or not greater than the previous one")]
    Misplaced { key: Bytes },
    #[error("the region's membership is changing")]
    Joint,
    #[error("{regions} new regions for {keys} keys")]
    Count { keys: usize, regions: usize },
    #[error("a new region lacks an id of its own, or a peer for each peer of the old region")]
    Ids,
}

/// The most split keys in one command.
pub const SPLIT_KEYS_MAX: usize = 256;

/// Whether `region` can be split at `keys`.
pub(crate) fn check_keys(region: &metapb::Region, keys: &[Bytes]) -> Result<(), SplitRefusal> {
    let joint = |peer: &metapb::Peer| !matches!(peer.role(), PeerRole::Voter | PeerRole::Learner);
    if region.peers.iter().any(joint) {
        return Err(SplitRefusal::Joint);
    }
    if keys.is_empty() {
        return Err(SplitRefusal::NoKeys);
    }
    if keys.len() > SPLIT_KEYS_MAX {
        return Err(SplitRefusal::TooMany { count: keys.len() });
    }
    let mut before = &region.start_key;
    for key in keys {
        // Earlier releases have split at encodings of any length, and their logs may be replayed.
        if key.len() > BOUNDARY_BYTES_MAX && !proto::codec::is_boundary(key) {
            return Err(SplitRefusal::TooLong { bytes: key.len() });
        }
        if key <= before || !region.contains(key) {
            return Err(SplitRefusal::Misplaced { key: key.clone() });
        }
        before = key;
    }
    Ok(())
}

/// The regions that result from a split, in key order.
pub(crate) fn parts(
    region: &metapb::Region,
    keys: &[Bytes],
    new: &[NewRegion],
) -> Result<Vec<metapb::Region>, SplitRefusal> {
    check_keys(region, keys)?;
    if keys.len() != new.len() {
        return Err(SplitRefusal::Count { keys: keys.len(), regions: new.len() });
    }
    let mut ids = BTreeSet::from([region.id]);
    let complete = |new: &NewRegion| {
        let named = !new.region.is_none() && new.peers.iter().all(|peer| !peer.is_none());
        let distinct = BTreeSet::from_iter(&new.peers).len() == new.peers.len();
        named && distinct && ids.insert(new.region.get()) && new.peers.len() == region.peers.len()
    };
    if !new.iter().all(complete) {
        return Err(SplitRefusal::Ids);
    }
    let old = region.region_epoch.unwrap_or_default();
    let skipped = skipped_versions(keys.iter().chain([&region.start_key, &region.end_key]));
    let epoch = RegionEpoch { version: old.version + keys.len() as u64 + skipped, ..old };
    let mut left = metapb::Region { region_epoch: Some(epoch), ..region.clone() };
    left.end_key = keys[0].clone();
    let mut parts = vec![left];
    for (at, (start, new)) in keys.iter().zip(new).enumerate() {
        let mut part = region.clone();
        part.id = new.region.get();
        part.start_key = start.clone();
        part.end_key = keys.get(at + 1).unwrap_or(&region.end_key).clone();
        part.region_epoch = Some(epoch);
        for (peer, id) in part.peers.iter_mut().zip(&new.peers) {
            peer.id = id.get();
        }
        parts.push(part);
    }
    Ok(parts)
}

impl RegionApply {
    /// Splits the region, unless the command is obsolete. Returns the new regions that have a peer
    /// on this store; their records are in the batch.
    pub(super) fn split(
        &mut self,
        epoch: Epoch,
        keys: &[Bytes],
        new: &[NewRegion],
        renumber_sessions: bool,
        context: &mut Context<'_>,
    ) -> Result<Vec<RegionApply>, ApplyError> {
        if epoch != self.epoch() || self.merging.is_some() {
            return Ok(Vec::new());
        }
        let Ok(parts) = parts(self.region(), keys, new) else { return Ok(Vec::new()) };
        let at = self.region().peers.iter().position(|peer| peer.id == self.peer.get());
        let sessions = self.sessions.for_split(renumber_sessions, context.engine)?;
        let mut created = Vec::new();
        for part in &parts[1..] {
            let me = at.map(|at| part.peers[at]);
            if let Some(me) = me
                && self.may_create(part, &me, context)?
            {
                created.push(self.part(part, me, &sessions, context));
            } else {
                for (cf, range) in keys::data_ranges(part) {
                    context.batch.delete_range(cf, range);
                }
            }
        }
        self.set_region(parts[0].clone(), context);
        self.siblings = parts[1..].to_vec();
        let states = created.iter().map(|part| (part.id(), part.state)).collect();
        self.effects.push(Effect::Split { regions: parts, created: states });
        Ok(created)
    }

    /// Whether this store may create its peer `me` of a new region.
    fn may_create(
        &self,
        part: &metapb::Region,
        me: &metapb::Peer,
        context: &Context<'_>,
    ) -> Result<bool, ApplyError> {
        let snapshot = context.engine.snapshot();
        let Some(known) = RegionRecord::read(snapshot.as_ref(), RegionId::from(part.id))? else {
            return Ok(true);
        };
        let known_id = known.peer.map_or(0, |peer| peer.id);
        match known.state {
            // The peer was removed here before this store applied the split.
            PeerState::Tombstone => Ok(known_id < me.id),
            // A message has created the peer: the same one, or a newer one that was added after
            // `me` was removed.
            PeerState::Normal if known.region.peers.is_empty() => Ok(known_id <= me.id),
            state => {
                let reason = format!("it creates region {}, which exists ({state:?})", part.id);
                Err(self.invalid_entry(&reason))
            }
        }
    }

    fn part(
        &self,
        region: &metapb::Region,
        me: metapb::Peer,
        sessions: &SessionCopy,
        context: &mut Context<'_>,
    ) -> RegionApply {
        let id = RegionId::from(region.id);
        let mut state = ApplyState::initial(INITIAL_INDEX, INITIAL_TERM);
        state.state_hash = self.hash_of_part(id);
        state.gc_safe_point = self.state.gc_safe_point;
        let mut record = RegionRecord::normal(region.clone(), Some(me));
        record.damage = self.damage;
        context.batch.put_local(Key::RegionState(id).encode(), record.encode().to_vec());
        let sessions = sessions.write_to(id, context.batch);
        let summarizer = self.summarizer.for_part(INITIAL_INDEX);
        let mut part = RegionApply::new(region.clone(), me.id.into(), state, sessions, summarizer);
        part.damage = self.damage;
        part
    }
}

#[cfg(test)]
mod tests {
    use proto::codec::encode;

    use super::*;

    fn region() -> metapb::Region {
        let peer = |id| metapb::Peer { id, store_id: id, ..Default::default() };
        metapb::Region {
            id: 2,
            start_key: encode(b"b"),
            end_key: encode(b"y"),
            region_epoch: Some(RegionEpoch { conf_ver: 3, version: 5 }),
            peers: vec![peer(21), peer(22)],
        }
    }

    fn new(id: u64) -> NewRegion {
        let peers = vec![(id * 10 + 1).into(), (id * 10 + 2).into()];
        NewRegion { region: id.into(), peers }
    }

    #[test]
    fn the_new_regions_cover_the_old_one_and_have_a_later_version() {
        let region = region();
        let parts = parts(&region, &[encode(b"g"), encode(b"p")], &[new(3), new(4)]).unwrap();
        let bounds: Vec<_> = parts.iter().map(|p| (&p.start_key, &p.end_key)).collect();
        let b = encode(b"b");
        let g = encode(b"g");
        let p = encode(b"p");
        let y = encode(b"y");
        assert_eq!(bounds, [(&b, &g), (&g, &p), (&p, &y)]);
        assert_eq!(parts.iter().map(|p| p.id).collect::<Vec<_>>(), [2, 3, 4]);
        let epoch = RegionEpoch { conf_ver: 3, version: 7 };
        assert!(parts.iter().all(|part| part.region_epoch == Some(epoch)));
        assert_eq!(
            parts[2].peers.iter().map(|p| (p.id, p.store_id)).collect::<Vec<_>>(),
            [(41, 21), (42, 22)]
        );
    }

    #[test]
    fn a_boundary_that_is_no_encoding_skips_a_version() {
        let new = [NewRegion { region: 30.into(), peers: vec![31.into(), 32.into()] }];
        let version = |key: Bytes| parts(&region(), &[key], &new).unwrap()[1].region_epoch.unwrap();
        assert_eq!(version("g".into()).version, version(encode(b"g")).version + 1);
    }

    #[test]
    fn an_invalid_split_is_refused_with_the_reason() {
        let region = region();
        let check = |keys: &[Bytes]| check_keys(&region, keys).unwrap_err().to_string();
        assert_eq!(check(&[]), "there is no split key");
        let too_long = Bytes::from(vec![b'g'; BOUNDARY_BYTES_MAX + 1]);
        assert!(check(&[too_long]).contains("the limit is"));
        for misplaced in [&b"a"[..], b"b", b"y", b"z"] {
            let text = check(&[encode(misplaced)]);
            assert!(text.contains("not inside the region"), "{text}");
        }
        let text = check(&[encode(b"g"), encode(b"g")]);
        assert!(text.contains("not greater than the previous one"), "{text}");
        assert!(check(&[encode(b"p"), encode(b"g")]).contains("not greater"));
        let many: Vec<_> = (0..257u32).map(|i| encode(format!("c{i:04}").as_bytes())).collect();
        assert_eq!(check(&many), "257 split keys; the limit is 256");
        let mut joint = region.clone();
        joint.peers[0].set_role(PeerRole::DemotingVoter);
        assert_eq!(check_keys(&joint, &[encode(b"g")]), Err(SplitRefusal::Joint));
    }

    #[test]
    fn invalid_ids_are_refused() {
        let refuse = |new: &[NewRegion]| parts(&region(), &[encode(b"g")], new).unwrap_err();
        assert_eq!(refuse(&[]), SplitRefusal::Count { keys: 1, regions: 0 });
        assert_eq!(refuse(&[new(0)]), SplitRefusal::Ids);
        assert_eq!(refuse(&[new(2)]), SplitRefusal::Ids, "the divided region's own");
        let short = NewRegion { region: 3.into(), peers: vec![31.into()] };
        assert_eq!(refuse(&[short]), SplitRefusal::Ids);
        let unnamed = NewRegion { region: 3.into(), peers: vec![31.into(), 0.into()] };
        assert_eq!(refuse(&[unnamed]), SplitRefusal::Ids);
    }
}
