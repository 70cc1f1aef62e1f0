//! The service `internalpb.Nodes`: the reports of nodes, the list of machines, and removals.

use proto::internalpb::nodes_server::Nodes;
use proto::internalpb::{
    ClusterOpening, ListMachinesRequest, Machines, NodeOrders, NodeReport, OpeningRequest,
    RemoveNodeRequest,
};
use tonic::{Request, Response, Status};

use super::Service;
use crate::core::Scheduler;

#[tonic::async_trait]
impl Nodes for Service {
    async fn report(&self, request: Request<NodeReport>) -> Result<Response<NodeOrders>, Status> {
        let report = request.into_inner();
        let header = report.header;
        let work = async {
            let group = self.driver.group().await?;
            let decide =
                move |core: &mut Scheduler, now_ms| core.report_node(&report, &group, now_ms);
            Ok(self.driver.change(decide).await?)
        };
        self.respond(header.as_ref(), work).await
    }

    async fn list(
        &self,
        request: Request<ListMachinesRequest>,
    ) -> Result<Response<Machines>, Status> {
        let ListMachinesRequest { header, absences } = request.into_inner();
        self.respond(header.as_ref(), async { Ok(self.driver.machines(&absences).await?) }).await
    }

    async fn remove(
        &self,
        request: Request<RemoveNodeRequest>,
    ) -> Result<Response<ClusterOpening>, Status> {
        let RemoveNodeRequest { header, store_id, absences } = request.into_inner();
        let work = async {
            let mut machines = self.driver.machines(&absences).await?.machines.into_iter();
            let machine = machines.find(|machine| machine.store_id == store_id);
            let obstacle = machine.unwrap_or_default().removal_obstacle;
            let group = self.driver.group().await?;
            let decide = move |core: &mut Scheduler, now_ms| {
                Ok((core.remove_node(store_id, &obstacle, &group, now_ms)?, core.opening(false).1))
            };
            Ok(self.driver.change(decide).await?)
        };
        self.respond(header.as_ref(), work).await
    }

    async fn opening(
        &self,
        request: Request<OpeningRequest>,
    ) -> Result<Response<ClusterOpening>, Status> {
        let OpeningRequest { header, ends_restore } = request.into_inner();
        self.change(header, move |core, _| Ok(core.opening(ends_restore))).await
    }
}
