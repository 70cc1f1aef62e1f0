//! Ends a server that has started beside servers which are older than the previous release.
//!
//! The check runs beside the start and not before it: a store must start while no scheduler
//! answers, and the scheduler that is asked may be the one that is starting.

use std::future::pending;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use admin::upgrade::too_old_servers;
use admin::{Admin, CALL_TIMEOUT};
use futures::future::BoxFuture;
use proto::cluster_version::PREVIOUS_RELEASE;
use proto::version::Version;
use security::Security;

use crate::error::Error;

/// The pause between the attempts to ask the schedulers doubles from the first to the longest.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// The result of the check.
#[must_use = "a server that the check has stopped must fail"]
pub(crate) struct Verdict(Arc<OnceLock<String>>);

impl Verdict {
    /// The result of a server that has ended with `outcome`.
    pub(crate) fn and(self, outcome: Result<(), Error>) -> Result<(), Error> {
        self.0.get().map_or(outcome, |refusal| Err(Error::Failed(refusal.clone())))
    }
}

/// Returns a signal that resolves with `stop`, or as soon as a server is found to be too old.
pub(crate) fn check(
    schedulers: Vec<String>,
    security: &Security,
    stop: BoxFuture<'static, ()>,
) -> (BoxFuture<'static, ()>, Verdict) {
    let found = Arc::new(OnceLock::new());
    let verdict = Verdict(Arc::clone(&found));
    let security = security.clone();
    let signal = async move {
        tokio::select! {
            () = stop => {}
            refusal = Box::pin(refusal(&schedulers, &security)) => drop(found.set(refusal)),
        }
    };
    (Box::pin(signal), verdict)
}

/// Never resolves if no server is too old.
async fn refusal(schedulers: &[String], security: &Security) -> String {
    let mut pause = FIRST_PAUSE;
    let servers = loop {
        if let Ok(admin) = Admin::connect(schedulers, CALL_TIMEOUT, security).await
            && let Ok(servers) = too_old_servers(&admin).await
        {
            break servers;
        }
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(LONGEST_PAUSE);
    };
    if servers.is_empty() {
        return pending().await;
    }
    let names: Vec<_> = servers.iter().map(|old| format!("{old} runs {}", old.version)).collect();
    format!(
        "version {} does not run beside servers before {PREVIOUS_RELEASE}, but {}. Upgrade all \
         servers to {PREVIOUS_RELEASE} first, or stop all servers first",
        Version::CURRENT,
        names.join(", ")
    )
}
