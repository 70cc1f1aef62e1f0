//! Prepares the regions of a new playground.
//!
//! `--regions N` splits the range of the keys that `load --generate` writes. With
//! `--region-max-size`, the scheduler's merge threshold is lowered in proportion.

use std::time::Duration;

use admin::{Admin, setting};
use bytes::Bytes;
use proto::codec::boundary_at_or_below;
use proto::flotillapb::ListRegionsRequest;
use proto::flotillapb::add_operator_request::{Split, Wish as OperatorRequest};
use proto::metapb::Region;
use security::Security;

use crate::failure::Failure;
use crate::load::generated_key;
use crate::output::note;

/// Boundaries of one split request: each request becomes one log entry.
const BOUNDARIES_PER_REQUEST: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Regions are merged if they are smaller than the maximum size divided by this.
const MERGE_SIZE_DIVISOR: u64 = 8;

/// Lowers the merge threshold to match a maximum region size.
pub(super) async fn lower_merge_size(
    endpoints: &[String],
    security: &Security,
    max_bytes: u64,
) -> Result<(), Failure> {
    let admin = Admin::connect(endpoints, TIMEOUT, security).await?;
    admin.config(vec![setting("merge_max_bytes", max_bytes / MERGE_SIZE_DIVISOR)]).await?;
    Ok(())
}

/// Splits the range of generated keys evenly into `count` regions. Existing boundaries are kept.
pub(super) async fn split_into(
    endpoints: &[String],
    security: &Security,
    count: u32,
) -> Result<(), Failure> {
    let admin = Admin::connect(endpoints, TIMEOUT, security).await?;
    let step = (1_u64 << 32) / u64::from(count.max(1));
    let key = |number: u32| generated_key((u64::from(number) * step) << 32);
    let boundaries: Vec<_> = (1..count).filter_map(|n| boundary_at_or_below(&key(n))).collect();
    let split = async {
        for boundaries in boundaries.chunks(BOUNDARIES_PER_REQUEST) {
            while !split_step(&admin, boundaries).await? {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok::<(), Failure>(())
    };
    match tokio::time::timeout(TIMEOUT, split).await {
        Ok(outcome) => outcome?,
        Err(_) => note(&format!("not all {count} regions exist after {TIMEOUT:?}: continuing")),
    }
    Ok(())
}

/// Requests the missing boundaries of one region. Returns true when all boundaries exist.
async fn split_step(admin: &Admin, boundaries: &[Bytes]) -> Result<bool, Failure> {
    let mut missing: Vec<Bytes> = Vec::new();
    let mut to_split: Option<Region> = None;
    for boundary in boundaries {
        let filter =
            ListRegionsRequest { by_key: true, key: boundary.clone(), ..Default::default() };
        let region =
            admin.regions(filter).await?.pop().and_then(|view| view.region).unwrap_or_default();
        if region.start_key == *boundary {
            continue;
        }
        if to_split.as_ref().is_none_or(|to_split| to_split.id == region.id) {
            missing.push(boundary.clone());
            to_split = Some(region);
        }
    }
    let Some(to_split) = to_split else { return Ok(true) };
    let split = OperatorRequest::Split(Split { region_id: to_split.id, keys: missing });
    match admin.add_operator(split).await {
        // A refusal is temporary: the region has an operator already, or has just been split. The
        // caller tries again.
        Ok(_)
        | Err(admin::Error::Client(client::Error::Refused(_)) | admin::Error::NotFound(_)) => {
            Ok(false)
        }
        Err(error) => Err(error.into()),
    }
}
