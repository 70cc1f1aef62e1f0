//! Who is at the other end of a connection, and the log of what was refused.

use std::fmt::{self, Display};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use security::{CertificateInfo, Rights, Role};
use tokio::time::Instant;
use tonic::Status;

/// Refusals that are logged in one interval; further ones are only counted.
const LOGGED_MAX: u64 = 50;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Counts and logs refused connections and calls.
pub(super) struct Refusals {
    pub(super) count: AtomicU64,
    /// The start of the current interval, and the count at that time.
    interval: Mutex<(Instant, u64)>,
    log: slog::Logger,
}

impl Refusals {
    pub(super) fn new(log: slog::Logger) -> Arc<Refusals> {
        Arc::new(Refusals { count: 0.into(), interval: Mutex::new((Instant::now(), 0)), log })
    }

    pub(super) fn add(&self, who: &dyn Display, what: &str, reason: &str) {
        let mut interval = self.interval.lock();
        let before = self.count.fetch_add(1, Ordering::Relaxed);
        if interval.0.elapsed() >= LOG_INTERVAL {
            *interval = (Instant::now(), before);
        }
        if before - interval.1 < LOGGED_MAX {
            slog::warn!(self.log, "access refused";
                "who" => %who, "what" => what, "reason" => reason, "refusals" => before + 1);
        }
    }
}

/// An extension of every request.
#[derive(Clone)]
pub struct Caller(pub(super) Arc<CallerInfo>);

pub(super) struct CallerInfo {
    pub(super) address: SocketAddr,
    /// `None` without TLS.
    pub(super) certificate: Option<CertificateInfo>,
    pub(super) rights: Rights,
    pub(super) refusals: Arc<Refusals>,
}

impl Caller {
    pub fn rights(&self) -> &Rights {
        &self.0.rights
    }

    pub fn uses_tls(&self) -> bool {
        self.0.certificate.is_some()
    }

    /// Refuses the call `what` unless the caller has this role or a higher one.
    pub fn require(&self, role: Role, what: &str) -> Result<(), Status> {
        if self.rights().role >= role {
            return Ok(());
        }
        let reason = match role {
            Role::Server => "it needs the certificate of a store or scheduler",
            Role::Admin => "it needs the certificate of an admin",
            Role::Client | Role::Restricted => "it needs a client without restrictions",
        };
        Err(Status::permission_denied(self.refuse(what, reason)))
    }

    /// Logs and counts a refusal. Returns the text for the caller.
    pub fn refuse(&self, what: &str, reason: &str) -> String {
        self.0.refusals.add(self, what, reason);
        format!("permission denied to {self} for {what}: {reason}")
    }
}

impl Display for Caller {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0.certificate {
            Some(certificate) => write!(formatter, "{:?} at {}", certificate.name, self.0.address),
            None => self.0.address.fmt(formatter),
        }
    }
}
