//! What the parts of a running node share.

use admission::{Gate, SharedPort};
use etcd::server::LoginState;
use proto::internalpb::Opening;
use security::Security;
use server::Ready;
use tokio::sync::{Notify, watch};

use super::options::Options;
use super::state::StateFile;
use crate::error::Error;

/// How far a node is on its way into a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// It is empty, and runs no role.
    Waiting,
    /// It is still empty, and checks whether it may found a cluster.
    Asked,
    /// It has founded a cluster with its peers, and its store may not have joined that yet.
    WithPeers,
    Member,
}

pub(super) struct Node {
    pub(super) options: Options,
    pub(super) port: SharedPort,
    pub(super) state: StateFile,
    /// A random number for this start.
    pub(super) process_id: u64,
    pub(super) phase: watch::Sender<Phase>,
    /// The ids of the store, once that has registered.
    pub(super) store: watch::Sender<Option<Ready>>,
    /// What the node's membership still lacks. Once it is complete, it stays so.
    pub(super) membership: watch::Sender<Result<(), String>>,
    /// Whether the gateway asks for passwords, once it has read the accounts.
    pub(super) login: watch::Sender<Option<LoginState>>,
    /// Asks the node to stop its roles, and to start again.
    pub(super) restart: Notify,
}

impl Node {
    pub(super) fn new(options: Options, port: SharedPort, state: StateFile) -> Node {
        let unreported = "the node has not reported to a scheduler yet".to_owned();
        port.foreign_calls.set_own_address(options.address());
        Node {
            options,
            port,
            state,
            process_id: getrandom::u64().expect("the operating system provides randomness"),
            phase: watch::Sender::new(Phase::Waiting),
            store: watch::Sender::new(None),
            membership: watch::Sender::new(Err(unreported)),
            login: watch::Sender::new(None),
            restart: Notify::new(),
        }
    }

    pub(super) fn security(&self) -> &Security {
        &self.options.store.security
    }

    /// Whether a store has called the node, while that was empty. Whoever has put etcd's data into
    /// its directory wants a new cluster, whatever is left of the old one.
    pub(super) fn is_called(&self) -> bool {
        self.port.foreign_calls.callers().has_stray_messages && self.options.etcd_data.is_none()
    }

    /// Waits until the node knows its cluster.
    pub(super) async fn await_cluster(&self) {
        let has_cluster = |phase: &Phase| matches!(phase, Phase::WithPeers | Phase::Member);
        // The sender is a part of `self`, so this does not fail.
        let _ = self.phase.subscribe().wait_for(has_cluster).await;
    }

    /// Serves those whom the cluster serves, even after a restart without a scheduler's answer.
    pub(super) fn follow_opening(&self, opening: Opening) -> Result<(), Error> {
        let awaits_restore = opening == Opening::AwaitsRestore;
        self.state.change(|state| state.awaits_restore = awaits_restore)?;
        self.open_gate();
        Ok(())
    }

    pub(super) fn open_gate(&self) {
        let awaits_restore = self.state.get().awaits_restore;
        self.port.set_gate(if awaits_restore { Gate::RestoreOnly } else { Gate::Open });
    }
}
