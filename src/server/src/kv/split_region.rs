//! `SplitRegion`: splits a region at keys that the client chooses.
//!
//! client-go sends it before very large transactions, and expects that the new regions exist when
//! the response arrives. The store requests the ids of the new regions and proposes the split; it
//! is applied when the region refuses requests with the old epoch.
//!
//! Raw keys of API version 1 become boundaries as they are, all others in their encoding. A key at
//! which the region starts already is skipped.

use std::time::Duration;

use bytes::Bytes;
use proto::boundary::View;
use proto::codec;
use proto::kvrpcpb::{SplitRegionRequest, SplitRegionResponse};
use proto::metapb::Region;
use raftstore::{RegionError, RequestHeader, SPLIT_KEYS_MAX};
use tokio::time::{Instant, sleep};

use super::context::parse_context;
use super::handlers::KvHandlers;
use crate::backend::raft::answer;
use crate::limits::{InvalidRequest, check_key, check_not_empty};

/// Pause between two checks whether a split has been applied.
const CHECK_PERIOD: Duration = Duration::from_millis(10);
/// The longest wait for one split. client-go waits for the response for 30 s.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(10);

impl KvHandlers {
    pub(crate) async fn split_region(&self, request: SplitRegionRequest) -> SplitRegionResponse {
        let checked = self.check_cluster(request.context.as_ref());
        let (header, keys) = match checked.and_then(|()| parse(request)) {
            Ok(parsed) => parsed,
            Err(invalid) => return self.reject(invalid),
        };
        if self.is_standalone() {
            // The only region is never split. Clients take an empty list for "nothing to do".
            return SplitRegionResponse::default();
        }
        let view = header.view;
        match self.split_at(header, &keys).await {
            Ok(regions) => response(regions.iter().filter_map(|part| view.show(part)).collect()),
            Err(error) => self.region_error(error.in_view(view)),
        }
    }

    /// Returns the parts of the region in key order.
    async fn split_at(
        &self,
        mut header: RequestHeader,
        keys: &[Bytes],
    ) -> Result<Vec<Region>, RegionError> {
        let mut regions = Vec::new();
        for keys in keys.chunks(SPLIT_KEYS_MAX) {
            // The previous step has left the remaining keys in its last part.
            if let Some(Region { id, region_epoch, .. }) = regions.pop() {
                header = RequestHeader::new(id.into(), region_epoch.unwrap_or_default());
                self.wait_for_leader(&header).await?;
            }
            regions.extend(self.split_once(&header, keys).await?);
        }
        Ok(regions)
    }

    async fn split_once(
        &self,
        header: &RequestHeader,
        mut keys: &[Bytes],
    ) -> Result<Vec<Region>, RegionError> {
        let mut requested_in = None;
        let deadline = Instant::now() + SPLIT_TIMEOUT;
        while Instant::now() < deadline {
            let region =
                match answer(|reply| self.backend.request_permit(header.clone(), reply)).await {
                    Ok(permit) => permit.region,
                    Err(RegionError::EpochNotMatch { current }) => return parts(current, keys),
                    Err(error) => return Err(error),
                };
            keys = &keys[keys.partition_point(|key| *key <= region.start_key)..];
            if keys.is_empty() {
                return Ok(vec![Region::clone(&region)]);
            }
            // The store drops the request if the members of the region change before it has the
            // ids.
            let epoch = region.region_epoch.unwrap_or_default();
            if requested_in != Some(epoch) {
                let header = RequestHeader { epoch, ..header.clone() };
                let keys = keys.to_vec();
                answer(|reply| self.backend.split(header, keys, reply)).await?;
                requested_in = Some(epoch);
            }
            sleep(CHECK_PERIOD).await;
        }
        let reason = "the split was not applied in time".to_owned();
        Err(RegionError::Refused { reason })
    }

    /// Waits until a region that a split has created here has a leader here.
    async fn wait_for_leader(&self, header: &RequestHeader) -> Result<(), RegionError> {
        let deadline = Instant::now() + SPLIT_TIMEOUT;
        loop {
            match answer(|reply| self.backend.request_permit(header.clone(), reply)).await {
                Ok(_) => return Ok(()),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => sleep(CHECK_PERIOD).await,
            }
        }
    }
}

/// The parts of the region that was split, if `current` is the result of this split.
fn parts(mut current: Vec<Region>, keys: &[Bytes]) -> Result<Vec<Region>, RegionError> {
    current.sort_unstable_by(|a, b| a.start_key.cmp(&b.start_key));
    let starts = current.iter().skip(1).map(|region| &region.start_key);
    if starts.eq(keys) { Ok(current) } else { Err(RegionError::EpochNotMatch { current }) }
}

#[expect(deprecated, reason = "older clients read `left` and `right`")]
fn response(regions: Vec<Region>) -> SplitRegionResponse {
    let (left, right) = match &regions[..] {
        [left, right] => (Some(left.clone()), Some(right.clone())),
        _ => (None, None),
    };
    SplitRegionResponse { left, right, regions, ..SplitRegionResponse::default() }
}

/// The header, and the region boundaries for the keys in ascending order.
#[expect(deprecated, reason = "older clients send `split_key`")]
fn parse(request: SplitRegionRequest) -> Result<(RequestHeader, Vec<Bytes>), InvalidRequest> {
    let SplitRegionRequest { context, split_key, split_keys, is_raw_kv } = request;
    let (mut header, _) = parse_context(context)?;
    if !is_raw_kv {
        header.view = View::Rounded;
    }
    let keys = if split_key.is_empty() { split_keys } else { vec![split_key] };
    if keys.is_empty() {
        return Err(InvalidRequest::EmptyField { field: "split_keys" });
    }
    for key in keys.iter() {
        check_not_empty("split_keys[]", key.len()).and(check_key("split_keys[]", key))?;
    }
    let boundary = |key: Bytes| match header.view {
        View::Exact => key,
        View::Rounded => codec::encode(&key),
    };
    let mut boundaries = keys.into_iter().map(boundary).collect::<Vec<_>>();
    boundaries.sort_unstable();
    boundaries.dedup();
    Ok((header, boundaries))
}
