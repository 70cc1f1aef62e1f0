//! The service `flotilla.MajorityRecovery`: this store's part of [`raftstore::recovery`].
//!
//! A plan is executed between two runs of the store in the same process, when no thread has its
//! regions open. Nothing is persisted before that: after a crash the caller sends the plan again.

use std::sync::{Arc, Weak};

use engine::Engine;
use proto::flotillapb::majority_recovery_server::{MajorityRecovery, MajorityRecoveryServer};
use proto::flotillapb::{
    ExecuteRecoveryRequest, ExecuteRecoveryResponse, FenceRequest, FenceResponse, RecoveryPlan,
    SurvivorReport, SurvivorRequest,
};
use raftstore::StoreMsg;
use raftstore::recovery::{self, ExecuteError};
use raftstore::worker::Router;
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use transport::Identity;

use super::RunError;
use crate::backend::raft::ask_store;

/// Room for the plan of some hundred thousand regions.
const REQUEST_BYTES_MAX: usize = 64 << 20;

pub(super) struct RecoveryService {
    identity: Identity,
    /// Connections may outlive the store, and must not keep the engine open.
    engine: Weak<dyn Engine>,
    router: Router,
    accepted: watch::Sender<Option<RecoveryPlan>>,
}

pub(super) struct AcceptedPlans(watch::Sender<Option<RecoveryPlan>>);

impl AcceptedPlans {
    /// Waits for a plan that has passed the check.
    pub(super) async fn next(&self) -> Option<RecoveryPlan> {
        self.0.subscribe().wait_for(Option::is_some).await.ok()?.clone()
    }
}

pub(super) fn service(
    identity: Identity,
    engine: &Arc<dyn Engine>,
    router: Router,
) -> (MajorityRecoveryServer<RecoveryService>, AcceptedPlans) {
    let accepted = watch::Sender::new(None);
    let plans = AcceptedPlans(accepted.clone());
    let service = RecoveryService { identity, engine: Arc::downgrade(engine), router, accepted };
    (MajorityRecoveryServer::new(service).max_decoding_message_size(REQUEST_BYTES_MAX), plans)
}

/// Executes a plan while the store is stopped. The caller learns of a refusal from its next call.
pub(super) fn execute(
    engine: &dyn Engine,
    plan: &RecoveryPlan,
    log: &slog::Logger,
) -> Result<(), RunError> {
    let id = format!("{:08x}", plan.id);
    match recovery::execute(engine, plan) {
        Ok(()) => slog::warn!(log, "executed a recovery plan: see `flotilla recover show`";
            "plan" => id, "lost_stores" => ?plan.lost_store_ids, "ranges" => plan.ranges.len()),
        Err(ExecuteError::Refused(reason)) => {
            slog::error!(log, "refused a recovery plan"; "plan" => id, "reason" => reason);
        }
        Err(error) => return Err(RunError::Stopped(format!("recovery plan {id}: {error}"))),
    }
    Ok(())
}

fn stopping() -> Status {
    Status::unavailable("the store is shutting down")
}

impl RecoveryService {
    fn admit(&self, to: Option<SurvivorRequest>) -> Result<(), Status> {
        let Identity { cluster_id, store_id } = self.identity;
        if to == Some(SurvivorRequest { cluster_id, store_id: store_id.get() }) {
            return Ok(());
        }
        Err(Status::not_found(format!("store {store_id} of cluster {cluster_id} has its address")))
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Engine) -> Result<T, ExecuteError> + Send + 'static,
    ) -> Result<Response<T>, Status> {
        let engine = self.engine.upgrade().ok_or_else(stopping)?;
        let outcome = tokio::task::spawn_blocking(move || read(&*engine)).await;
        let outcome = outcome.map_err(|_| stopping())?;
        outcome.map(Response::new).map_err(|error| Status::failed_precondition(error.to_string()))
    }
}

#[tonic::async_trait]
impl MajorityRecovery for RecoveryService {
    async fn report(
        &self,
        request: Request<SurvivorRequest>,
    ) -> Result<Response<SurvivorReport>, Status> {
        self.admit(Some(request.into_inner()))?;
        self.read(|engine| {
            let report = recovery::report(engine)?;
            // The applier does not sync, and a crash must not undo what a plan relies on.
            engine.sync()?;
            Ok(report)
        })
        .await
    }

    async fn fence(
        &self,
        request: Request<FenceRequest>,
    ) -> Result<Response<FenceResponse>, Status> {
        let FenceRequest { to, fence } = request.into_inner();
        self.admit(to)?;
        let fence = fence.ok_or_else(|| Status::invalid_argument("fence: must be set"))?;
        let outcome = ask_store(&self.router, |reply| StoreMsg::Fence { fence, reply }).await;
        outcome.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(FenceResponse {}))
    }

    async fn execute(
        &self,
        request: Request<ExecuteRecoveryRequest>,
    ) -> Result<Response<ExecuteRecoveryResponse>, Status> {
        let ExecuteRecoveryRequest { to, plan } = request.into_inner();
        self.admit(to)?;
        let plan = plan.ok_or_else(|| Status::invalid_argument("plan: must be set"))?;
        let accepted = self.accepted.clone();
        self.read(move |engine| {
            let done = recovery::is_executed(engine, &plan)?;
            if !done && accepted.borrow().is_none() {
                recovery::check(engine, &plan)?;
                accepted.send_replace(Some(plan));
            }
            Ok(ExecuteRecoveryResponse { done })
        })
        .await
    }
}
