//! `--force-new-cluster`: the node runs `flotilla recover` on itself, without a confirmation.

use std::time::Duration;

use admin::SystemClock;
use admin::recover::nodes::Loss;
use security::Security;
use slog::{Logger, info, warn};
use tokio::time::sleep;

use crate::error::Error;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Ends when the cluster of the node at `address` has its majorities. Fails if it would lack data.
pub(super) async fn recover(address: &str, security: &Security, log: &Logger) -> Result<(), Error> {
    let endpoints = [address.to_owned()];
    loop {
        let failure = match Box::pin(Loss::survey(&endpoints, security, &SystemClock)).await {
            Ok(loss) if !loss.is_disaster() => {
                info!(log, "--force-new-cluster has no effect, because the cluster has a majority");
                return Ok(());
            }
            Ok(loss) => {
                check_complete(&loss, address)?;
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

fn check_complete(loss: &Loss, address: &str) -> Result<(), Error> {
    match loss.plan.ranges.iter().filter(|range| range.survivor.is_none()).count() {
        0 => Ok(()),
        lacking => Err(Error::Invalid(format!(
            "--force-new-cluster: this member has no copy of {lacking} ranges of keys, and nothing \
             was changed. Use another member or a snapshot. To go on without those keys, start it \
             without the flag, and run `flotilla recover -e {address}`"
        ))),
    }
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
