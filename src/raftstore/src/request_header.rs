//! The region, peer and store that a client addresses with a request.

use bytes::Bytes;
use proto::boundary::{View, rounded_version, views_agree_on};
use proto::ids::{PeerId, RegionId, StoreId};
use proto::metapb;
use raft::Term;

use crate::error::RegionError;

/// The addressee of a request, as the client knows it.
#[derive(Clone, Debug, PartialEq)]
pub struct RequestHeader {
    pub region: RegionId,
    pub epoch: metapb::RegionEpoch,
    /// The peer, which is checked only if the client names it.
    pub peer: Option<PeerId>,
    /// The store, which is checked only if the client names it.
    pub store: Option<StoreId>,
    /// The leader's term, if the client sends it: the request is served only in exactly this term.
    pub term: Option<Term>,
    /// The support id that came with the request ([`crate::LocalReader::permit_by_support`]).
    pub support_id: Option<u64>,
    /// The view of regions that the caller needs, as its request shows.
    pub view: View,
    /// The bounds of the keys, if the request is for ranges of raw keys. Boxed, because most
    /// requests are not.
    pub raw_range: Option<Box<(Bytes, Bytes)>>,
}

impl RequestHeader {
    /// A header with only a region and its epoch.
    pub fn new(region: RegionId, epoch: metapb::RegionEpoch) -> RequestHeader {
        let (peer, store, term, support_id, raw_range) = Default::default();
        RequestHeader { region, epoch, peer, store, term, support_id, view: View::Exact, raw_range }
    }

    /// The header of a write that must be applied under the leadership under which it has read.
    pub fn in_term(region: RegionId, version: u64, term: Term) -> RequestHeader {
        let epoch = metapb::RegionEpoch { version, conf_ver: 0 };
        RequestHeader { term: Some(term), ..RequestHeader::new(region, epoch) }
    }

    /// The header of a request for these ranges of raw keys; an empty upper bound is unbounded.
    pub fn with_raw_ranges<'a>(
        self,
        ranges: impl IntoIterator<Item = (&'a Bytes, &'a Bytes)>,
    ) -> RequestHeader {
        let enclosing = ranges.into_iter().reduce(|(lower, upper), (other_lower, other_upper)| {
            let is_bounded = !upper.is_empty() && !other_upper.is_empty();
            let upper = if is_bounded { upper.max(other_upper) } else { upper.min(other_upper) };
            (lower.min(other_lower), upper)
        });
        // Raw keys of API version 2 are encoded, so they are the same in both views.
        let plain = enclosing.filter(|_| self.view == View::Exact);
        let raw_range = plain.map(|(lower, upper)| Box::new((lower.clone(), upper.clone())));
        RequestHeader { raw_range, ..self }
    }

    pub(crate) fn check_store(&self, actual: StoreId) -> Result<(), RegionError> {
        match self.store {
            Some(request) if request != actual => {
                Err(RegionError::StoreNotMatch { request, actual })
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn check_peer(&self, actual: PeerId) -> Result<(), RegionError> {
        match self.peer {
            Some(request) if request != actual => {
                Err(RegionError::MismatchPeerId { request, actual })
            }
            _ => Ok(()),
        }
    }

    /// With a later term, the client addresses a deposed leader; with an earlier one, its decision
    /// is based on old state.
    pub(crate) fn check_term(&self, actual: Term) -> Result<(), RegionError> {
        match self.term {
            Some(request) if request != actual => Err(RegionError::StaleCommand),
            _ => Ok(()),
        }
    }

    /// Requests for data depend only on the key range, so `conf_ver` is not compared.
    pub(crate) fn check_version(&self, region: &metapb::Region) -> Result<(), RegionError> {
        let current = region.region_epoch.unwrap_or_default();
        if self.epoch.version == current.version || self.fits_rounded_view(region) {
            Ok(())
        } else {
            Err(RegionError::epoch_not_match(region))
        }
    }

    /// Whether the caller knows the region in the rounded view, and that serves the request as
    /// well. A raw client goes on where it believes that the region ends, so it would skip the keys
    /// in which the views differ, or read them twice.
    fn fits_rounded_view(&self, region: &metapb::Region) -> bool {
        let is_same = |(lower, upper): &(Bytes, Bytes)| views_agree_on(region, lower, upper);
        self.epoch.version == rounded_version(region)
            && self.raw_range.as_deref().is_none_or(is_same)
    }
}
