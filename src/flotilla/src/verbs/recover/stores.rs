//! The stores of a recovery: checks that the lost ones are silent, and calls the others.

use std::time::Duration;

use admin::{Admin, RESPONSE_BYTES_MAX, connect_lazily, describe};
use futures::future::try_join_all;
use proto::flotillapb::diagnostics_client::DiagnosticsClient;
use proto::flotillapb::majority_recovery_client::MajorityRecoveryClient;
use proto::flotillapb::{
    ExecuteRecoveryRequest, FenceRequest, RecoveryFence, RecoveryPlan, StoreLife,
    StoreStatusRequest, SurvivorReport, SurvivorRequest,
};
use security::Security;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::failure::Failure;
use crate::verbs::wait::Deadline;

/// Time for a store to restart, and for the regions to elect leaders.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for a store that is named as lost to answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Stores {
    pub(super) surviving: Vec<Store>,
    /// The lost stores that the scheduler has not removed yet.
    pub(super) to_exclude: Vec<u64>,
}

impl Stores {
    /// Fails if a store of `lost` is unknown or alive.
    pub(super) async fn without(admin: &Admin, lost: &[u64]) -> Result<Stores, Failure> {
        let mut stores = Stores { surviving: Vec::new(), to_exclude: Vec::new() };
        let mut unknown = lost.to_vec();
        for view in admin.stores(0).await? {
            let (life, meta) = (view.life(), view.store.unwrap_or_default());
            let (id, is_member) = (meta.id, life != StoreLife::Tombstone);
            let store = Store {
                to: SurvivorRequest { cluster_id: admin.cluster_id, store_id: id },
                address: meta.address,
                security: admin.security.clone(),
            };
            unknown.retain(|named| *named != id);
            if !lost.contains(&id) {
                stores.surviving.extend(is_member.then_some(store));
            } else if store.answers().await {
                return Err(Failure::refused(format!(
                    "store {id} answers at {}, so it is not lost: leave it out, or stop it",
                    store.address
                )));
            } else if life == StoreLife::Up {
                return Err(Failure::refused(format!(
                    "the scheduler has heard of store {id} {} ms ago: wait until `flotilla store \
                     ls` shows it as disconnected",
                    view.heard_ms_ago
                )));
            } else if is_member {
                stores.to_exclude.push(id);
            }
        }
        match unknown.first() {
            Some(id) => Err(Failure::NotFound(format!("there is no store {id}"))),
            None => Ok(stores),
        }
    }

    /// The reports of all surviving stores, in their order.
    pub(super) async fn reports(&self) -> Result<Vec<SurvivorReport>, Failure> {
        try_join_all(self.surviving.iter().map(Store::report)).await
    }
}

pub(super) struct Store {
    to: SurvivorRequest,
    address: String,
    security: Security,
}

impl Store {
    pub(super) fn id(&self) -> u64 {
        self.to.store_id
    }

    async fn answers(&self) -> bool {
        let Ok(channel) = connect_lazily(&self.address, &self.security) else { return false };
        let mut client =
            DiagnosticsClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let status = client.store_status(StoreStatusRequest {});
        let Ok(Ok(status)) = tokio::time::timeout(PROBE_TIMEOUT, status).await else {
            return false;
        };
        let status = status.into_inner();
        (status.cluster_id, status.store_id) == (self.to.cluster_id, self.id())
    }

    async fn call<T, F>(
        &self,
        call: impl FnOnce(MajorityRecoveryClient<Channel>) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let channel = connect_lazily(&self.address, &self.security).map_err(Status::unavailable)?;
        let client =
            MajorityRecoveryClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        match tokio::time::timeout(CALL_TIMEOUT, call(client)).await {
            Ok(answer) => answer.map(Response::into_inner),
            Err(_) => Err(Status::unavailable(format!("no answer within {CALL_TIMEOUT:?}"))),
        }
    }

    fn failure(&self, status: &Status) -> Failure {
        let (id, address, reason) = (self.id(), &self.address, describe(status));
        Failure::refused(match status.code() {
            Code::Unimplemented => format!("store {id} is too old for this command: upgrade it"),
            Code::PermissionDenied => format!("store {id}: {reason}"),
            Code::FailedPrecondition => {
                format!("store {id}: {reason}; see `flotilla recover plan`")
            }
            _ => format!(
                "store {id} at {address} does not answer ({reason}): start it and repeat the \
                 command, or name it as lost, too"
            ),
        })
    }

    pub(super) async fn report(&self) -> Result<SurvivorReport, Failure> {
        let report = self.call(|mut client| async move { client.report(self.to).await });
        report.await.map_err(|status| self.failure(&status))
    }

    pub(super) async fn fence(&self, fence: RecoveryFence) -> Result<(), Failure> {
        let request = FenceRequest { to: Some(self.to), fence: Some(fence) };
        let fenced = self.call(|mut client| async move { client.fence(request).await });
        fenced.await.map(drop).map_err(|status| self.failure(&status))
    }

    /// Returns when the store has executed the plan and runs again.
    pub(super) async fn execute(&self, plan: &RecoveryPlan) -> Result<(), Failure> {
        let deadline = Deadline::after(STEP_TIMEOUT);
        loop {
            let request = ExecuteRecoveryRequest { to: Some(self.to), plan: Some(plan.clone()) };
            let answer = self.call(|mut client| async move { client.execute(request).await });
            let status = match answer.await {
                Ok(answer) if answer.done => return Ok(()),
                Ok(_) => Status::unavailable("it is restarting"),
                Err(status) => status,
            };
            if status.code() == Code::FailedPrecondition
                || deadline.next_poll(String::new).await.is_err()
            {
                return Err(self.failure(&status));
            }
        }
    }
}
