//! The pages that all roles of a node have, merged into one.

use std::sync::Arc;

use http_body_util::BodyExt;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response, StatusCode, header};

use super::{NodeRole, SharedPort, Slot, Unserved};
use crate::call::authorize::plain_response;
use crate::connection::probes::Readiness;

/// The page of each role ends with the metrics of the process, which begin with this.
const PROCESS_METRICS: &str = "# HELP process_";

impl SharedPort {
    /// A node is ready when all the roles are that it runs.
    pub fn readiness(&self) -> Readiness {
        let port = self.clone();
        Arc::new(move || {
            let port = port.clone();
            Box::pin(async move { port.check_roles().await })
        })
    }

    async fn check_roles(&self) -> Result<(), String> {
        for role in NodeRole::ALL {
            let slot = self.slot(role).borrow().clone();
            match slot {
                Slot::Absent | Slot::OnDemand => {}
                Slot::Starting => return Err(Unserved::Starting(role).to_string()),
                Slot::Serving(_, readiness) => readiness().await?,
            }
        }
        Ok(())
    }

    pub(super) async fn readiness_page(&self) -> Response<Body> {
        match self.check_roles().await {
            Ok(()) => plain_response(StatusCode::OK, "ok"),
            Err(reason) => plain_response(StatusCode::SERVICE_UNAVAILABLE, &reason),
        }
    }

    /// Stands in for etcd's `/health` until the gateway starts.
    pub(super) async fn health_page(&self) -> Response<Body> {
        let (status, json) = match self.check_roles().await {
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

    /// The metrics of all roles.
    pub async fn metrics_page(&self, request: Request<Body>) -> Response<Body> {
        let (parts, _) = request.into_parts();
        let mut of_roles = String::new();
        let mut of_process = String::new();
        for role in NodeRole::ALL {
            let Some(handler) = self.slot(role).borrow().handler() else { continue };
            let response = handler(Request::from_parts(parts.clone(), Body::empty())).await;
            if !response.status().is_success() {
                return response;
            }
            let page = response.into_body().collect().await.unwrap_or_default().to_bytes();
            let page = String::from_utf8_lossy(&page);
            let (own, common) = page.split_at(page.find(PROCESS_METRICS).unwrap_or(page.len()));
            of_roles.push_str(own);
            common.clone_into(&mut of_process);
        }
        let mut response = Response::new(Body::new(of_roles + &of_process));
        let content_type = HeaderValue::from_static(metrics::CONTENT_TYPE);
        response.headers_mut().insert(header::CONTENT_TYPE, content_type);
        response
    }
}
