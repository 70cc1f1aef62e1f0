//! The stores of a recovery: checks that the lost ones are silent, and calls the others.

use admin::recover::Cluster;
use admin::{Deadline, Error, describe};
use futures::future::try_join_all;
use proto::flotillapb::{RecoveryFence, RecoveryPlan, StoreLife, SurvivorReport};
use proto::metapb::Store;
use tonic::{Code, Status};

/// The members of a cluster, divided into surviving and lost ones.
pub(crate) struct Stores<'a> {
    pub(crate) surviving: Vec<Survivor<'a>>,
    /// The lost stores that the scheduler has not removed yet.
    pub(crate) to_exclude: Vec<u64>,
}

impl<'a> Stores<'a> {
    /// Fails if a store of `lost` is unknown or alive.
    pub(crate) async fn without(cluster: &'a dyn Cluster, lost: &[u64]) -> Result<Self, Error> {
        let mut stores = Stores { surviving: Vec::new(), to_exclude: Vec::new() };
        let mut unknown = lost.to_vec();
        for view in cluster.all_stores().await? {
            let life = view.life();
            let is_member = life != StoreLife::Tombstone;
            let store = view.store.unwrap_or_default();
            let id = store.id;
            unknown.retain(|named| *named != id);
            if !lost.contains(&id) {
                if is_member {
                    stores.surviving.push(Survivor { cluster, store });
                }
            } else if cluster.answers(&store).await {
                return Err(Error::refused(format!(
                    "store {id} answers at {}, so it is not lost: leave it out, or stop it",
                    store.address
                )));
            } else if life == StoreLife::Up {
                return Err(Error::refused(format!(
                    "the scheduler has heard of store {id} {} ms ago: wait until `flotilla store \
                     ls` shows it as disconnected",
                    view.heard_ms_ago
                )));
            } else if is_member {
                stores.to_exclude.push(id);
            }
        }
        match unknown.first() {
            Some(id) => Err(Error::NotFound(format!("there is no store {id}"))),
            None => Ok(stores),
        }
    }

    /// The reports of all surviving stores, in their order.
    pub(crate) async fn reports(&self) -> Result<Vec<SurvivorReport>, Error> {
        try_join_all(self.surviving.iter().map(Survivor::report)).await
    }
}

/// A store that is not lost.
pub(crate) struct Survivor<'a> {
    cluster: &'a dyn Cluster,
    store: Store,
}

impl Survivor<'_> {
    pub(crate) fn id(&self) -> u64 {
        self.store.id
    }

    pub(crate) async fn report(&self) -> Result<SurvivorReport, Error> {
        self.cluster.report(&self.store).await.map_err(|status| self.error(&status))
    }

    pub(crate) async fn fence(&self, fence: RecoveryFence) -> Result<(), Error> {
        self.cluster.fence(&self.store, fence).await.map_err(|status| self.error(&status))
    }

    /// Returns when the store has executed the plan and runs again.
    pub(crate) async fn execute(
        &self,
        plan: &RecoveryPlan,
        deadline: Deadline<'_>,
    ) -> Result<(), Error> {
        loop {
            let status = match self.cluster.execute(&self.store, plan.clone()).await {
                Ok(true) => return Ok(()),
                Ok(false) => Status::unavailable("it is restarting"),
                Err(status) => status,
            };
            let is_refused = status.code() == Code::FailedPrecondition;
            if is_refused || deadline.next_poll(String::new).await.is_err() {
                return Err(self.error(&status));
            }
        }
    }

    fn error(&self, status: &Status) -> Error {
        let Store { id, address, .. } = &self.store;
        let reason = describe(status);
        match status.code() {
            Code::PermissionDenied => Error::PermissionDenied(format!("store {id}: {reason}")),
            Code::FailedPrecondition => {
                Error::refused(format!("store {id}: {reason}; see `flotilla recover plan`"))
            }
            _ => Error::refused(format!(
                "store {id} at {address} does not answer ({reason}): start it and repeat the \
                 command, or name it as lost, too"
            )),
        }
    }
}
