//! Shows and finishes an upgrade, and finds the servers that are too old to run beside this one.

mod survey;

use client::scheduler::CallError;
use proto::internalpb::upgrade_client::UpgradeClient;
use proto::internalpb::{UpgradeRequest, UpgradeStatus};
use proto::upgrade::Stage;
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

async fn ask(admin: &Admin, call: Call) -> Result<UpgradeStatus, Error> {
    let rpc = |channel| async move {
        let request = UpgradeRequest { header: admin.header() };
        let mut client = UpgradeClient::new(channel);
        match call {
            Call::Status => client.status(request).await,
            Call::Finish => client.finish(request).await,
        }
    };
    match admin.call_leader(rpc).await {
        Err(CallError::Status(_, status)) if status.code() == Code::Unimplemented => {
            Box::pin(survey::status(admin)).await
        }
        outcome => Ok(outcome?),
    }
}

/// The versions of the cluster and of its servers.
pub async fn status(admin: &Admin) -> Result<UpgradeStatus, Error> {
    ask(admin, Call::Status).await
}

/// Fails with the names of the servers that keep an upgrade from finishing. Each must report
/// anew before the deadline, so that the way back stays open if one has just died.
pub async fn check(admin: &Admin, deadline: &Deadline<'_>) -> Result<UpgradeStatus, Error> {
    loop {
        let waited_ms = deadline.elapsed().as_millis();
        let mut status = status(admin).await?;
        if matches!(status.stage(), Stage::Finishing | Stage::Finished) {
            return Ok(status);
        }
        if !status.has_old_server() {
            for server in &mut status.servers {
                server.is_silent |= u128::from(server.report_age_ms) > waited_ms;
            }
        }
        let Some(refusal) = status.refusal() else { return Ok(status) };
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
        if deadline.next_poll(String::new).await.is_err() {
            return Err(Error::Unhealthy(format!(
                "the way back is closed, and the upgrade goes on by itself. It waits because {}",
                status.obstacles().as_deref().unwrap_or("its last step is being committed")
            )));
        }
    }
}
