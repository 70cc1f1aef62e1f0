//! Tells apart the calls of one path by their user agent.

use tonic::codegen::http::{Request, header};
use tonic::transport::Endpoint;

use crate::declaration::{Declaration, Mark, NodeRole, Target};

/// Stores and schedulers send Raft messages to the same service. Schedulers use this user agent.
const SCHEDULER_LINK_AGENT: &str = "flotilla-scheduler";

impl NodeRole {
    /// Marks a Raft link, so that a node passes it to this role.
    pub fn mark_link(self, endpoint: Endpoint) -> Endpoint {
        match self {
            NodeRole::Scheduler => endpoint.user_agent(SCHEDULER_LINK_AGENT).expect("it is ASCII"),
            NodeRole::Store | NodeRole::Gateway => endpoint,
        }
    }
}

pub(super) fn target<B>(request: &Request<B>, declared: Declaration) -> Target {
    let is_scheduler_link = declared.has(Mark::Link) && has_agent(request, SCHEDULER_LINK_AGENT);
    if is_scheduler_link { Target::Role(NodeRole::Scheduler) } else { declared.target }
}

pub(super) fn has_agent<B>(request: &Request<B>, expected: &str) -> bool {
    let agent = request.headers().get(header::USER_AGENT);
    agent.is_some_and(|agent| agent.as_bytes().starts_with(expected.as_bytes()))
}
