//! Shows and finishes an upgrade, and tells whether a cluster is too old for a rolling one.

use client::scheduler::SchedulerError;
use proto::cluster_version::PREVIOUS_RELEASE;
use proto::internalpb::upgrade_client::UpgradeClient;
use proto::internalpb::{UpgradeRequest, UpgradeStatus};
use proto::pdpb::IsBootstrappedRequest;
use proto::upgrade::Stage;
use proto::version::Version;
use tonic::Code;

use crate::clock::Deadline;
use crate::error::Error;
use crate::schedulers::Admin;

#[derive(Clone, Copy)]
enum Call {
    Status,
    Finish,
}

async fn ask(admin: &Admin, call: Call) -> Result<UpgradeStatus, SchedulerError> {
    let rpc = |channel| async move {
        let request = UpgradeRequest { header: admin.header() };
        let mut client = UpgradeClient::new(channel);
        match call {
            Call::Status => client.status(request).await,
            Call::Finish => client.finish(request).await,
        }
    };
    admin.call_leader(rpc).await
}

/// The versions of the cluster and of its servers.
pub async fn status(admin: &Admin) -> Result<UpgradeStatus, Error> {
    Ok(ask(admin, Call::Status).await?)
}

/// Why a server of this version must not run in a cluster.
#[derive(Debug, thiserror::Error)]
#[error(
    "version {current} runs beside older servers only in a cluster of version {PREVIOUS_RELEASE} or \
     later, but {0}. Upgrade all servers to {PREVIOUS_RELEASE} and run `flotilla upgrade finish` \
     with it, or stop all servers and start them with {current}",
    current = Version::CURRENT
)]
pub struct TooOldToMix(String);

/// Whether a server of this version may run in a cluster.
pub enum Mixing {
    /// The cluster has at least the version of the previous release.
    Allowed,
    /// The cluster is new, or it is older than that and no old server has reported so far.
    Undecided,
    /// The cluster is older than that, and has old servers.
    Refused(TooOldToMix),
}

/// Compares the cluster's version with the previous release. The binary of that release does not
/// suffice, because it runs beside still older servers until its own upgrade is finished.
pub async fn mixing(admin: &Admin) -> Result<Mixing, Error> {
    // A new cluster gets its version with its first regions.
    if !admin.call(IsBootstrappedRequest::default()).await?.bootstrapped {
        return Ok(Mixing::Undecided);
    }
    let status = match ask(admin, Call::Status).await {
        Err(SchedulerError::Status(address, status)) if status.code() == Code::Unimplemented => {
            let reason = format!("the scheduler at {address} is older than that");
            return Ok(Mixing::Refused(TooOldToMix(reason)));
        }
        answer => answer?,
    };
    let version = status.cluster_version;
    if Version::parse(&version) >= Some(PREVIOUS_RELEASE) {
        return Ok(Mixing::Allowed);
    }
    // After a stop of all servers, a store is listed with its old version until it starts again.
    let mut running = status.servers.iter().filter(|server| !server.is_silent);
    let Some(old) = running.find(|server| server.is_older_than(Version::CURRENT)) else {
        return Ok(Mixing::Undecided);
    };
    let reason = format!("this cluster has version {version}, and {old} is an older server");
    Ok(Mixing::Refused(TooOldToMix(reason)))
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
