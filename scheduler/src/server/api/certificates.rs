//! The service `internalpb.Certificates`, and how a member learns the revoked names.

use proto::internalpb::certificates_server::Certificates;
use proto::internalpb::{RevokeRequest, RevokeResponse};
use tonic::{Request, Response, Status};

use super::Service;
use crate::journal::{self, JournalError};
use crate::server::driver::Driver;

#[tonic::async_trait]
impl Certificates for Service {
    async fn revoke(
        &self,
        request: Request<RevokeRequest>,
    ) -> Result<Response<RevokeResponse>, Status> {
        let RevokeRequest { header, names } = request.into_inner();
        self.change(header, move |core, _| core.revoke(&names)).await
    }
}

impl Driver {
    /// Refuses the names that are revoked in this member's copy of the records.
    pub(in crate::server) fn follow_revocations(&self) -> Result<(), JournalError> {
        let settings = journal::settings(self.replica.engine())?;
        self.replica.security.revoked_names.extend(&settings.revoked_names);
        Ok(())
    }
}
