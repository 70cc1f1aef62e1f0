//! Ends a server that has started beside old servers, in a cluster that is too old for that.
//!
//! The check runs beside the start and not before it: a store must start while no scheduler
//! answers, and the scheduler that is asked may be the one that is starting.

use std::future::pending;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use admin::upgrade::{Mixing, TooOldToMix, mixing};
use admin::{Admin, CALL_TIMEOUT};
use futures::future::BoxFuture;
use security::Security;

use crate::error::Error;

const PAUSE: Duration = Duration::from_secs(1);
/// Every running server reports to the leader within this many pauses.
const ANSWERS_MAX: usize = 10;

/// The result of the check.
#[must_use = "a server that the check has stopped must fail"]
pub(crate) struct Verdict(Arc<OnceLock<TooOldToMix>>);

impl Verdict {
    /// The result of a server that has ended with `outcome`.
    pub(crate) fn and(self, outcome: Result<(), Error>) -> Result<(), Error> {
        self.0.get().map_or(outcome, |refusal| Err(Error::failed(refusal)))
    }
}

/// Returns a signal that resolves with `stop`, or as soon as the cluster is found to be too old.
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

/// Never resolves if this server may run.
async fn refusal(schedulers: &[String], security: &Security) -> TooOldToMix {
    let mut answers = 0;
    while answers < ANSWERS_MAX {
        let ask =
            async { mixing(&Admin::connect(schedulers, CALL_TIMEOUT, security).await?).await };
        match ask.await {
            Ok(Mixing::Allowed) => break,
            Ok(Mixing::Refused(refusal)) => return refusal,
            Ok(Mixing::Undecided) => answers += 1,
            // The server itself logs why no scheduler answers.
            Err(_) => {}
        }
        tokio::time::sleep(PAUSE).await;
    }
    pending().await
}
