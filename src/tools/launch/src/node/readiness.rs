//! What a node waits for beyond the readiness of its roles, and how it tells systemd.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use admission::{NodeRole, Readiness, SharedPort};
use sd_notify::NotifyState;
use slog::{Logger, info, warn};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The pause between two checks for systemd grows with the wait, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Each check asks systemd to wait this much longer for the start.
const EXTENSION_MICROSECONDS: u32 = 90_000_000;

/// Succeeds once the node has its vote, and the node that it replaces has none.
pub(super) fn of_membership(membership: watch::Receiver<Result<(), String>>) -> Readiness {
    Arc::new(move || Box::pin(ready(membership.borrow().clone())))
}

/// Announces the node as etcd does: programs that start etcd wait for a line of its log, and its
/// units of systemd have `Type=notify`.
pub(super) async fn announce(port: SharedPort, log: Logger) {
    let started = Instant::now();
    while let Err(reason) = check_started(&port).await {
        let mut states = vec![NotifyState::Status(&reason)];
        // A copy may take any time. A start that finds no cluster times out, as that of etcd does.
        if !port.is_starting(NodeRole::Store) && port.check_role(NodeRole::Scheduler).await.is_ok()
        {
            states.push(NotifyState::ExtendTimeoutUsec(EXTENSION_MICROSECONDS));
        }
        // If systemd cannot be reached, that is logged once, below.
        let _ = sd_notify::notify(&states);
        sleep((started.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
    info!(log, "ready to serve client requests");
    if let Err(error) = sd_notify::notify(&[NotifyState::Status(""), NotifyState::Ready]) {
        warn!(log, "systemd could not be told that the node is ready"; "reason" => %error);
    }
}

/// The gateway need not be ready: an unfinished import is repeated only after the start.
async fn check_started(port: &SharedPort) -> Result<(), String> {
    if port.is_starting(NodeRole::Gateway) {
        return Err("the gateway waits for the cluster".to_owned());
    }
    port.check_replicas().await
}
