//! The service `internalpb.Upgrade`, which shows and finishes an upgrade.

use proto::internalpb::upgrade_server::Upgrade;
use proto::internalpb::{UpgradeRequest, UpgradeStatus};
use tonic::{Request, Response, Status};

use super::Service;
use crate::core::Scheduler;

#[tonic::async_trait]
impl Upgrade for Service {
    async fn status(
        &self,
        request: Request<UpgradeRequest>,
    ) -> Result<Response<UpgradeStatus>, Status> {
        self.driver.note_own_group();
        self.read(request.get_ref().header, |core, now_ms| Ok(core.upgrade_status(now_ms))).await
    }

    async fn finish(
        &self,
        request: Request<UpgradeRequest>,
    ) -> Result<Response<UpgradeStatus>, Status> {
        let finish = |core: &mut Scheduler, now_ms| Ok((core.finish_upgrade(now_ms)?, ()));
        let work = async {
            self.driver.note_own_group();
            self.driver.change(finish).await?;
            Ok(self.driver.with_core(|core, now_ms| core.upgrade_status(now_ms)).await?)
        };
        self.respond(request.get_ref().header.as_ref(), work).await
    }
}
