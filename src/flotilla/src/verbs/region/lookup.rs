//! Looks up regions at the scheduler.

use proto::flotillapb::{ListRegionsRequest, RegionView};

use crate::admin::{Admin, Operations};
use crate::failure::Failure;

/// The regions that match a request, in key order.
pub(crate) async fn regions(
    admin: &Admin,
    request: ListRegionsRequest,
) -> Result<Vec<RegionView>, Failure> {
    let call = |mut client: Operations| {
        let request = ListRegionsRequest { header: admin.header(), ..request.clone() };
        async move { client.list_regions(request).await }
    };
    Ok(admin.call(call).await?.regions)
}

/// The region with an id; exit code 3 if there is none.
pub(super) async fn region_by_id(admin: &Admin, region_id: u64) -> Result<RegionView, Failure> {
    let request = ListRegionsRequest { region_id, ..ListRegionsRequest::default() };
    let found = regions(admin, request).await?.into_iter().next();
    found.ok_or_else(|| Failure::NotFound(format!("there is no region {region_id}")))
}

/// The region that contains a key.
pub(super) async fn region_by_key(admin: &Admin, key: bytes::Bytes) -> Result<RegionView, Failure> {
    let request = ListRegionsRequest { by_key: true, key, ..ListRegionsRequest::default() };
    let found = regions(admin, request).await?.into_iter().next();
    found.ok_or_else(|| {
        Failure::NotFound("the scheduler knows no region that contains this key".to_owned())
    })
}
