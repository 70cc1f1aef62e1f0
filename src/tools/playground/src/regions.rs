//! Prepares the regions of a new playground.
//!
//! They are split at the given keys. If their maximum size is given, the scheduler's merge
//! threshold is lowered in proportion.

use std::time::Duration;

use admin::{Admin, setting};
use bytes::Bytes;
use node::{Error, Notify};
use proto::codec::boundary_at_or_below;
use proto::flotillapb::ListRegionsRequest;
use proto::flotillapb::add_operator_request::{Split, Wish as OperatorRequest};
use proto::metapb::Region;
use security::Security;

/// Boundaries of one split request: each request becomes one log entry.
const BOUNDARIES_PER_REQUEST: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Regions are merged if they are smaller than the maximum size divided by this.
const MERGE_SIZE_DIVISOR: u64 = 8;

/// Lowers the merge threshold to match a maximum region size.
pub(crate) async fn lower_merge_size(
    endpoints: &[String],
    security: &Security,
    max_bytes: u64,
) -> Result<(), Error> {
    let admin = Admin::connect(endpoints, TIMEOUT, security).await?;
    admin.config(vec![setting("merge_max_bytes", max_bytes / MERGE_SIZE_DIVISOR)]).await?;
    Ok(())
}

/// Splits the regions at these keys. Existing boundaries are kept.
pub(crate) async fn split_at(
    endpoints: &[String],
    security: &Security,
    keys: &[Bytes],
    notify: Notify,
) -> Result<(), Error> {
    let admin = Admin::connect(endpoints, TIMEOUT, security).await?;
    let count = keys.len() + 1;
    let boundaries: Vec<_> = keys.iter().filter_map(|key| boundary_at_or_below(key)).collect();
    let split = async {
        for boundaries in boundaries.chunks(BOUNDARIES_PER_REQUEST) {
            while !split_step(&admin, boundaries).await? {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok::<(), Error>(())
    };
    match tokio::time::timeout(TIMEOUT, split).await {
        Ok(outcome) => outcome?,
        Err(_) => notify(&format!("not all {count} regions exist after {TIMEOUT:?}: continuing")),
    }
    Ok(())
}

/// Requests the missing boundaries of one region. Returns true when all boundaries exist.
async fn split_step(admin: &Admin, boundaries: &[Bytes]) -> Result<bool, Error> {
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
