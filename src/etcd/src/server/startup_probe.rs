//! Keeps the kubelet from killing a member of kubeadm during a long copy or import.
//!
//! kubeadm's startup probe asks for `/readyz` or `/health`, and the kubelet kills the member if
//! that fails for four minutes. Its readiness probe is the same request, but the kubelet sends it
//! only after the startup probe has succeeded. So one probe succeeds in time, and the later ones
//! get the true answer again, which keeps the pod unready.
//!
//! Only kubeadm's kind of probe is treated so: it comes from the kubelet, to a port for metrics on
//! loopback. Ordinary pods, on whose readiness disruption budgets rely, are probed at their own IP.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::http::{HeaderMap, header};
use tokio::time::Instant;

/// For this long after the start, the startup probe gets the true answer too.
const WAIT_MAX: Duration = Duration::from_secs(150);

/// Decides when the startup probe of a process succeeds although that is not ready.
#[derive(Debug)]
pub struct StartupProbe {
    started: Instant,
    has_import: AtomicBool,
    has_succeeded: AtomicBool,
}

impl From<Instant> for StartupProbe {
    /// `started` is the start of the process, from which the kubelet counts.
    fn from(started: Instant) -> StartupProbe {
        StartupProbe { started, has_import: false.into(), has_succeeded: false.into() }
    }
}

impl StartupProbe {
    /// Records that the gateway waits for an import of etcd's data, by this or another member.
    pub fn note_import(&self) {
        self.has_import.store(true, Ordering::Relaxed);
    }

    /// Whether a probe succeeds before the gateway has started. Without a cluster, none does.
    pub(super) fn succeeds_while_starting(&self, headers: &HeaderMap, now: Instant) -> bool {
        self.has_import.load(Ordering::Relaxed) && self.succeeds(headers, false, now)
    }

    /// Whether a probe with these headers succeeds.
    pub(super) fn succeeds(&self, headers: &HeaderMap, is_ready: bool, now: Instant) -> bool {
        let is_due = is_ready || now >= self.started + WAIT_MAX;
        let ends_startup =
            is_due && is_of_kubeadm(headers) && !self.has_succeeded.swap(true, Ordering::Relaxed);
        is_ready || ends_startup
    }
}

fn is_of_kubeadm(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let host = text(header::HOST).parse::<SocketAddr>();
    text(header::USER_AGENT).starts_with("kube-probe/")
        && host.is_ok_and(|host| host.ip().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(agent: &str, host: &str) -> HeaderMap {
        let pairs = [(header::USER_AGENT, agent), (header::HOST, host)];
        pairs.into_iter().map(|(name, value)| (name, value.parse().unwrap())).collect()
    }

    #[test]
    fn only_the_startup_probe_of_kubeadm_succeeds_during_a_long_copy() {
        let start = Instant::now();
        let late = start + WAIT_MAX;
        let of_kubeadm = headers("kube-probe/1.34", "127.0.0.1:2381");
        let probe = StartupProbe::from(start);
        assert!(!probe.succeeds(&of_kubeadm, false, start));
        assert!(!probe.succeeds(&headers("curl/8", "127.0.0.1:2381"), false, late));
        assert!(!probe.succeeds(&headers("kube-probe/1.34", "10.0.0.1:2381"), false, late));
        assert!(probe.succeeds(&of_kubeadm, false, late));
        assert!(!probe.succeeds(&of_kubeadm, false, late));
        assert!(probe.succeeds(&of_kubeadm, true, late));

        let ready_in_time = StartupProbe::from(start);
        assert!(ready_in_time.succeeds(&of_kubeadm, true, start));
        assert!(!ready_in_time.succeeds(&of_kubeadm, false, late));
    }
}
