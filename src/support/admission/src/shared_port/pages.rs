//! The pages that all roles of a node have, merged into one.

use std::sync::Arc;

use metrics::Exposition;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response, StatusCode, Uri, header};

use super::{Gate, NodeRole, SharedPort, Slot, Unserved};
use crate::connection::probes::Readiness;
use crate::metrics_page::metrics_response;
use crate::refusals::plain_response;

impl SharedPort {
    /// A node is ready when all the roles are that it runs, and its membership is complete.
    pub fn readiness(&self) -> Readiness {
        let port = self.clone();
        Arc::new(move || {
            let port = port.clone();
            Box::pin(async move { port.check_roles().await })
        })
    }

    /// Sets the check of the node's membership. Call it once, before the roles start.
    pub fn require_membership(&self, check: Readiness) {
        self.membership.get_or_init(|| check);
    }

    async fn check_roles(&self) -> Result<(), String> {
        self.check_replicas().await?;
        self.check_role(NodeRole::Gateway).await
    }

    /// Fails unless the node has its copies and its vote. That is its readiness without a gateway.
    pub async fn check_replicas(&self) -> Result<(), String> {
        self.check_gate()?;
        self.check_role(NodeRole::Scheduler).await?;
        self.check_role(NodeRole::Store).await?;
        match self.membership.get() {
            Some(check) => check().await,
            None => Ok(()),
        }
    }

    /// Fails if the node runs a role, and that is not ready.
    pub async fn check_role(&self, role: NodeRole) -> Result<(), String> {
        let slot = self.slot(role).borrow().clone();
        match slot {
            Slot::Absent | Slot::OnDemand => Ok(()),
            Slot::Starting => Err(Unserved::Starting(role).to_string()),
            Slot::Serving(_, readiness) => readiness().await,
        }
    }

    pub(super) async fn readiness_page(&self) -> Response<Body> {
        match self.check_roles().await {
            Ok(()) => plain_response(StatusCode::OK, "ok"),
            Err(reason) => plain_response(StatusCode::SERVICE_UNAVAILABLE, &reason),
        }
    }

    /// Stands in for etcd's `/health` until the gateway starts.
    pub(super) async fn health_page(&self, uri: &Uri) -> Response<Body> {
        let mut parameters = uri.query().unwrap_or_default().split('&');
        let is_liveness_probe = parameters.any(|parameter| parameter == "serializable=true");
        let outcome = if is_liveness_probe { Ok(()) } else { self.check_roles().await };
        let (status, json) = match outcome {
            Ok(()) => (StatusCode::OK, r#"{"health":"true","reason":""}"#),
            Err(_) => {
                (StatusCode::SERVICE_UNAVAILABLE, r#"{"health":"false","reason":"see /readyz"}"#)
            }
        };
        let mut response = plain_response(status, json);
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }

    pub(super) async fn metrics_page(&self, request: Request<Body>) -> Response<Body> {
        self.metrics(request).await.map_or_else(|refusal| *refusal, metrics_response)
    }

    /// The metrics of all roles, or the response of a role that refuses the request.
    pub async fn metrics(&self, request: Request<Body>) -> Result<Exposition, Box<Response<Body>>> {
        let (parts, _) = request.into_parts();
        let mut page = Exposition::new("flotilla_scheduler_");
        // A node without a cluster has no roles yet.
        if matches!(*self.gate.borrow(), Gate::Closed(_)) {
            page.gauge("awaits_cluster", "Whether this node is empty, and waits for a cluster.", 1);
            page.gauge("has_leader", "Whether this member knows a leader.", 0);
        }
        for role in NodeRole::ALL {
            let Some(handler) = self.slot(role).borrow().handler() else { continue };
            let mut response = handler(Request::from_parts(parts.clone(), Body::empty())).await;
            page.merge(response.extensions_mut().remove().ok_or(response)?);
        }
        Ok(page)
    }
}
