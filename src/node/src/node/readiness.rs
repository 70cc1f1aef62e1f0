//! What a node waits for beyond the readiness of its roles, and how it tells systemd.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use admission::{NodeRole, Readiness, SharedPort};
use slog::{Logger, info, warn};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::systemd;

/// The pause between two checks for systemd grows with the wait, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Succeeds once the node has its vote, and the node that it replaces has none.
pub(super) fn of_membership(membership: watch::Receiver<Result<(), String>>) -> Readiness {
    Arc::new(move || Box::pin(ready(membership.borrow().clone())))
}

/// Announces the node as etcd does: programs that start etcd wait for a line of its log, and its
/// units of systemd have `Type=notify`.
pub(super) async fn announce(port: SharedPort, log: Logger) {
    let started = Instant::now();
    while let Err(reason) = check_started(&port).await {
        // A copy may take any time. A start that finds no cluster times out, as that of etcd does.
        let has_cluster = !port.is_starting(NodeRole::Store)
            && port.check_role(NodeRole::Scheduler).await.is_ok();
        systemd::notify_waiting(&reason, has_cluster);
        sleep((started.elapsed() / 10).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
    info!(log, "ready to serve client requests");
    if let Err(error) = systemd::notify_ready() {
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
