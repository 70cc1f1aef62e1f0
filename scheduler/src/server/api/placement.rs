//! The service `internalpb.Placement`, which takes the reports of regions together with their work.

use std::convert::identity;
use std::sync::Arc;

use proto::internalpb::RegionReport;
use proto::internalpb::placement_server::Placement;
use proto::pdpb::RegionHeartbeatResponse;
use tonic::{Request, Response, Status, Streaming};

use super::Service;
use super::streams::{self, Answers};

#[tonic::async_trait]
impl Placement for Service {
    type ReportRegionsStream = Answers<RegionHeartbeatResponse>;

    async fn report_regions(
        &self,
        request: Request<Streaming<RegionReport>>,
    ) -> Result<Response<Self::ReportRegionsStream>, Status> {
        let driver = Arc::clone(&self.driver);
        Ok(Response::new(streams::region_heartbeats(driver, request.into_inner(), identity)?))
    }
}
