//! The service `internalpb.NodeControl`, which a node answers whatever roles it runs.

use std::sync::Arc;
use std::time::Duration;

use admin::Admin;
use admin::nodes::control::Control;
use admin::nodes::founding::InitRefusal;
use futures::future::join_all;
use proto::internalpb::node_control_server::{NodeControl, NodeControlServer};
use proto::internalpb::node_description::Stage;
use proto::internalpb::{
    DescribeNodeRequest, FoundRequest, FoundResponse, LeaveLostGroupRequest, NodeDescription,
};
use security::{Address, PeerSecret, host_port};
use tokio::sync::{mpsc, oneshot};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::arrival::Init;
use super::shared::{Node, Phase};
use super::state::{Founding, Origin, State};

/// Time for a leading scheduler to answer. The caller waits only a little longer.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

struct Service {
    node: Arc<Node>,
    /// The receiver exists while the node is empty.
    inits: mpsc::Sender<Init>,
}

pub(super) fn routes(node: Arc<Node>, inits: mpsc::Sender<Init>) -> Routes {
    Routes::new(NodeControlServer::new(Service { node, inits }))
}

impl Service {
    fn description(&self) -> NodeDescription {
        let node = &self.node;
        let store_id = node.store.borrow().as_ref().map_or(0, |ready| ready.store_id);
        let stage = match *node.phase.borrow() {
            // The cluster that calls may consist of nodes which the caller does not list.
            Phase::Waiting | Phase::Asked if node.is_called() => Stage::Member,
            Phase::Waiting => Stage::Empty,
            Phase::Asked => Stage::Asked,
            // A store is ready only when the first regions exist, for which all peers are needed.
            Phase::WithPeers if store_id == 0 && node.state.get().is_new => Stage::Founding,
            Phase::WithPeers | Phase::Member => Stage::Member,
        };
        let etcd_data = node.options.etcd_data;
        let digest = node.security().peer_secret().map(PeerSecret::digest);
        NodeDescription {
            stage: stage.into(),
            process_id: node.process_id,
            store_id,
            etcd_data,
            secret_digest: digest.unwrap_or_default(),
        }
    }

    /// The schedulers may have elected a leader since the caller has asked for one.
    async fn check_no_leader(&self, cluster_id: u64) -> Result<(), Status> {
        let own = [self.node.options.address().to_owned()];
        let admin = Admin::unconnected(&own, cluster_id, LEADER_TIMEOUT, self.node.security())
            .map_err(|error| Status::internal(error.to_string()))?;
        match tokio::time::timeout(LEADER_TIMEOUT, admin.opening(false)).await {
            Ok(Ok(_)) => Err(Status::failed_precondition(format!(
                "a majority of the schedulers works, so the node at {} keeps its own",
                own[0]
            ))),
            Ok(Err(_)) | Err(_) => Ok(()),
        }
    }

    /// No recovery stops a separate scheduler. It could give the lost group a majority again.
    async fn check_no_separate_scheduler(&self, cluster_id: u64) -> Result<(), Status> {
        let known = server::saved_schedulers(&self.node.options.store.data_dir, cluster_id);
        let ask = async |url: String| {
            let address = host_port(&url);
            let answer =
                Control { address: &address, security: self.node.security() }.describe().await;
            matches!(answer, Ok(None)).then_some(address)
        };
        let running: Vec<String> =
            join_all(known.into_iter().map(ask)).await.into_iter().flatten().collect();
        if running.is_empty() {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "separate schedulers of the lost group still run at {}: stop them for good, and \
             repeat the command",
            running.join(", ")
        )))
    }
}

#[tonic::async_trait]
impl NodeControl for Service {
    async fn describe(
        &self,
        _: Request<DescribeNodeRequest>,
    ) -> Result<Response<NodeDescription>, Status> {
        Ok(Response::new(self.description()))
    }

    async fn found(
        &self,
        request: Request<FoundRequest>,
    ) -> Result<Response<FoundResponse>, Status> {
        let (reply, outcome) = oneshot::channel();
        let init = Init { awaits_restore: request.into_inner().awaits_restore, reply };
        // A node that has a cluster drops the request, and with it the reply.
        let _ = self.inits.send(init).await;
        match outcome.await {
            Ok(Ok(nodes)) => Ok(Response::new(FoundResponse { nodes })),
            Ok(Err(InitRefusal::NotYet(reason))) => Err(Status::unavailable(reason)),
            Ok(Err(InitRefusal::Final(reason))) => Err(Status::failed_precondition(reason)),
            Err(_) if matches!(*self.node.phase.borrow(), Phase::Waiting | Phase::Asked) => {
                Err(Status::unavailable("the node is stopping"))
            }
            Err(_) => Ok(Response::new(FoundResponse { nodes: 0 })),
        }
    }

    async fn leave_lost_group(
        &self,
        request: Request<LeaveLostGroupRequest>,
    ) -> Result<Response<NodeDescription>, Status> {
        let LeaveLostGroupRequest { cluster_id, store_id, survivors, founds } =
            request.into_inner();
        if let Some(wrong) = survivors.iter().find(|address| Address::parse(address).is_err()) {
            return Err(Status::invalid_argument(format!("`{wrong}` is not host:port")));
        }
        // A store that has started without a scheduler has not registered. So it is asked.
        let own = self.node.options.address();
        if !admin::is_store_at(own, cluster_id, store_id, self.node.security()).await {
            let reason =
                format!("store {store_id} of cluster {cluster_id} does not answer at {own}");
            return Err(Status::failed_precondition(reason));
        }
        if self.node.state.get().awaits_restore {
            let reason = "this cluster has only a part of its backup: empty the directories of all \
                          nodes, and repeat `flotilla init --from`";
            return Err(Status::failed_precondition(reason));
        }
        tokio::try_join!(
            self.check_no_leader(cluster_id),
            self.check_no_separate_scheduler(cluster_id)
        )?;
        let origin = Origin::LostGroup(founds.then_some(Founding::FOR_RECOVERY));
        let next = State { origin, survivors, ..State::default() };
        let recorded = self.node.state.change(|state| *state = next);
        recorded.map_err(|error| Status::internal(error.to_string()))?;
        self.node.restart.notify_one();
        Ok(Response::new(self.description()))
    }
}
