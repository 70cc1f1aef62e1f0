//! `/livez` and `/readyz`, the two pages that anybody may ask for, at any time.
//!
//! A probe has no client certificate, and a server that waits for a scheduler has no routes yet. In
//! these cases the acceptor answers by itself, and tells no more than yes or no.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use super::Connection;

/// Connections that wait for the start of a server. Beyond this, the oldest are closed.
const WAITING_MAX: usize = 64;

/// Tells why a server that has started is not ready, if so.
pub type Readiness = Arc<dyn Fn() -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    Liveness,
    Readiness,
}

impl Probe {
    /// The probe that a connection with these first bytes asks for.
    pub(super) fn of(start: &[u8]) -> Option<Probe> {
        let target = start.strip_prefix(b"GET ")?;
        match target.split(|byte| b" ?".contains(byte)).next()? {
            b"/livez" => Some(Probe::Liveness),
            b"/readyz" => Some(Probe::Readiness),
            _ => None,
        }
    }

    /// The HTTP status and the text. A server has no `readiness` until it has started.
    pub(super) async fn answer(
        self,
        readiness: Option<&Readiness>,
    ) -> (&'static str, &'static str) {
        match (self, readiness) {
            (Probe::Liveness, _) => ("200 OK", "ok"),
            (Probe::Readiness, Some(readiness)) if readiness().await.is_ok() => ("200 OK", "ok"),
            (Probe::Readiness, _) => ("503 Service Unavailable", "not ready"),
        }
    }
}

/// The port of a server that has not started yet.
pub struct Listener {
    pub(super) connections: BoxStream<'static, Connection>,
    pub(super) waiting: VecDeque<Connection>,
    pub(super) readiness: Arc<OnceLock<Readiness>>,
}

impl Listener {
    /// Answers probes while `work` runs. Other connections wait for [`Listener::start`].
    pub async fn while_starting<T>(&mut self, work: impl Future<Output = T>) -> T {
        tokio::pin!(work);
        loop {
            tokio::select! {
                biased;
                outcome = &mut work => return outcome,
                Some(connection) = self.connections.next() => self.waiting.push_back(connection),
            }
            if self.waiting.len() > WAITING_MAX {
                self.waiting.pop_front();
            }
        }
    }

    /// The connections of callers that may connect.
    pub fn start(self, readiness: Readiness) -> BoxStream<'static, Connection> {
        self.readiness.get_or_init(|| readiness);
        futures::stream::iter(self.waiting).chain(self.connections).boxed()
    }
}
