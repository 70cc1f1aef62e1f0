//! Whom a node serves. A client must never get an answer from a cluster that only seems empty.

use security::RESTORE_AGENT;
use tonic::codegen::http::Request;

use super::SharedPort;
use super::paths::has_agent;
use crate::declaration::{Declaration, Mark, NodeRole, Target};

const AWAITS_RESTORE: &str = "the cluster serves no data until `flotilla init --from` has ended";

/// Which calls reach the roles. Probes, metrics and the control of the node always pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gate {
    Open,
    /// Data are served only to the restore that the cluster was founded for.
    RestoreOnly,
    /// The node has no cluster. The text says what it waits for.
    Closed(String),
}

impl SharedPort {
    /// Calls that have begun go on, so a gate should only ever open further.
    pub fn set_gate(&self, gate: Gate) {
        self.gate.send_if_modified(|old| std::mem::replace(old, gate.clone()) != gate);
    }

    pub async fn await_open_gate(&self) {
        // The sender is a part of `self`, so this does not fail.
        let _ = self.gate.subscribe().wait_for(|gate| *gate == Gate::Open).await;
    }

    /// Fails unless the node serves everybody.
    pub(super) fn check_gate(&self) -> Result<(), String> {
        match &*self.gate.borrow() {
            Gate::Open => Ok(()),
            Gate::RestoreOnly => Err(AWAITS_RESTORE.to_owned()),
            Gate::Closed(reason) => Err(reason.clone()),
        }
    }

    /// Fails with the reason why a call may not reach its target.
    pub(super) fn admit<B>(
        &self,
        target: Target,
        declared: Declaration,
        request: &Request<B>,
    ) -> Result<(), String> {
        match (&*self.gate.borrow(), target) {
            (Gate::Open, _) => Ok(()),
            (_, Target::Liveness | Target::Readiness | Target::Metrics) => Ok(()),
            (_, Target::Control | Target::EtcdHealth) => Ok(()),
            (Gate::Closed(reason), _) => {
                // A store calls only registered stores, and this node has had none.
                if target == Target::Role(NodeRole::Store) && declared.has(Mark::Link) {
                    self.foreign_calls.note_stray_call();
                }
                Err(reason.clone())
            }
            (Gate::RestoreOnly, Target::Role(NodeRole::Scheduler | NodeRole::Store))
                if !declared.has(Mark::Data) || has_agent(request, RESTORE_AGENT) =>
            {
                Ok(())
            }
            (Gate::RestoreOnly, _) => Err(AWAITS_RESTORE.to_owned()),
        }
    }
}
