//! Shows and finishes an upgrade, and finds the servers that are too old to run beside this one.

mod survey;

use client::scheduler::{CallError, HasHeader};
use internal::internalpb::upgrade_client::UpgradeClient;
use internal::internalpb::{UpgradeRequest, UpgradeStatus};
use internal::upgrade::Stage;
use proto::pdpb::ResponseHeader;
use tonic::Code;

pub use self::survey::too_old_servers;
use crate::clock::Deadline;
use crate::error::Error;
use crate::schedulers::Admin;

#[derive(Clone, Copy)]
enum Call {
    Status,
    Finish,
}

struct Answer(UpgradeStatus);

impl HasHeader for Answer {
    fn header(&self) -> Option<&ResponseHeader> {
        self.0.header.as_ref()
    }
}

async fn ask(admin: &Admin, call: Call) -> Result<UpgradeStatus, Error> {
    let rpc = |channel| async move {
        let request = UpgradeRequest { header: admin.header() };
        let mut client = UpgradeClient::new(channel);
        let response = match call {
            Call::Status => client.status(request).await,
            Call::Finish => client.finish(request).await,
        };
        Ok(response?.map(Answer))
    };
    match admin.call_leader(rpc).await {
        Err(CallError::Status(_, status)) if status.code() == Code::Unimplemented => {
            Box::pin(survey::status(admin)).await
        }
        outcome => Ok(outcome?.0),
    }
}

/// The versions of the cluster and of its servers.
pub async fn status(admin: &Admin) -> Result<UpgradeStatus, Error> {
    ask(admin, Call::Status).await
}

/// Fails with the names of the servers that keep an upgrade from finishing. It waits for silent
/// ones until the deadline, because a new leader of the schedulers has heard none yet.
pub async fn check(admin: &Admin, deadline: &Deadline<'_>) -> Result<UpgradeStatus, Error> {
    loop {
        let status = status(admin).await?;
        let is_open = matches!(status.stage(), Stage::Mixed | Stage::Unfinished);
        let Some(refusal) = status.refusal().filter(|_| is_open) else { return Ok(status) };
        if status.has_old_server() || deadline.next_poll(String::new).await.is_err() {
            return Err(Error::refused(refusal));
        }
    }
}

/// Closes the way back, and waits until the cluster has its new version.
pub async fn finish(admin: &Admin, deadline: &Deadline<'_>) -> Result<UpgradeStatus, Error> {
    loop {
        let status = ask(admin, Call::Finish).await?;
        if status.stage() == Stage::Finished {
            return Ok(status);
        }
        let reason = || status.refusal().unwrap_or_else(|| "the upgrade goes on".to_owned());
        deadline.next_poll(reason).await?;
    }
}
