//! `--force-new-cluster`: the node runs `flotilla recover` on itself, without a confirmation.

use std::time::Duration;

use admin::SystemClock;
use recovery::nodes::Loss;
use slog::{Logger, info, warn};
use tokio::time::sleep;

use crate::error::Error;
use crate::node::{Options, open_replicas};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Ends when the node's cluster has its majorities. Fails if it would lack data, or mix moments.
pub(super) async fn recover(options: &Options, log: &Logger) -> Result<(), Error> {
    let security = &options.store.security;
    let endpoints = [options.node.advertise_addr.clone()];
    loop {
        let failure = match Box::pin(Loss::survey(&endpoints, security, &SystemClock)).await {
            Ok(loss) if !loss.is_disaster() => {
                info!(log, "--force-new-cluster has no effect, because the cluster has a majority");
                return Ok(());
            }
            Ok(loss) => {
                check_complete(&loss, options).await?;
                match Box::pin(replace_lost_members(&loss, log)).await {
                    Ok(()) => return Ok(()),
                    Err(failure) => failure,
                }
            }
            Err(failure) => failure.to_string(),
        };
        warn!(log, "--force-new-cluster has not succeeded yet"; "reason" => failure);
        sleep(RETRY_PAUSE).await;
    }
}

async fn check_complete(loss: &Loss, options: &Options) -> Result<(), Error> {
    let refusal = |reason: String| {
        Error::Invalid(format!(
            "--force-new-cluster has changed nothing: {reason}. For that, start the member without \
             the flag, and run `flotilla recover -e {}`",
            options.node.advertise_addr
        ))
    };
    let lacking = loss.plan.ranges.iter().filter(|range| range.survivor.is_none()).count();
    if lacking > 0 {
        return Err(refusal(format!(
            "this member has no copy of {lacking} ranges of keys. Use another survivor, or a \
             snapshot. A recovery goes on without those keys"
        )));
    }
    let replicas = open_replicas(options.replicas.clone());
    let checked = etcd::server::check_replicas(&replicas, &options.gateway.prefix).await;
    checked.map_err(|error| refusal(error.to_string()))
}

async fn replace_lost_members(loss: &Loss, log: &Logger) -> Result<(), String> {
    let lost: Vec<_> = loss.lost.iter().map(|store| store.address.as_str()).collect();
    warn!(log, "--force-new-cluster removes the members that do not answer, and loses the last \
        writes that only they had"; "members" => lost.join(", "));
    loss.replace_schedulers(&SystemClock).await.map_err(|error| error.to_string())?;
    loss.recover_regions(&SystemClock, &|_| {}).await.map_err(|error| error.to_string())?;
    info!(log, "the cluster serves again: remove --force-new-cluster before members are added");
    Ok(())
}
