//! What gateways and commands tell the scheduler about a prefix: that a gateway runs on it, and
//! that a command writes into it.

use std::time::Duration;

use bytes::Bytes;
use client::{Client, Result, ScanOptions};
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::history_request::{GatewayReport, OpenBreak};
use proto::flotillapb::{GatewayRegistration, HistoryRequest};
use slog::{Logger, warn};
use tokio::task::JoinSet;

const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The break of a command that was killed closes after this time.
const BREAK_TTL_SECONDS: u64 = 15;
const BREAK_RENEW_INTERVAL: Duration = Duration::from_secs(5);

/// The prefixes under which gateways keep their data, each with its gateways.
pub async fn registrations(client: &Client) -> Result<Vec<GatewayRegistration>> {
    let history = client.history(HistoryRequest::default()).await?;
    Ok(history.registrations.unwrap_or_default().gateways)
}

pub(crate) async fn report(client: &Client, report: GatewayReport) -> Result<()> {
    client.history(HistoryRequest { gateway: Some(report), ..Default::default() }).await.map(drop)
}

/// Keeps a gateway registered as running.
pub(crate) struct Registration {
    client: Client,
    own: GatewayReport,
    renewal: JoinSet<()>,
}

impl Registration {
    /// Fails only if the scheduler does not answer. A gateway that it refuses serves unguarded.
    pub(crate) async fn start(
        client: &Client,
        own: GatewayReport,
        log: &Logger,
    ) -> Result<Registration> {
        match report(client, own.clone()).await {
            Err(error) if error.is_retryable() => return Err(error),
            Err(error) => warn!(log, "the gateway's prefix is not guarded"; "reason" => %error),
            Ok(()) => {}
        }
        let mut renewal = JoinSet::new();
        let request = HistoryRequest { gateway: Some(own.clone()), ..Default::default() };
        renewal.spawn(repeat(client.clone(), request, REPORT_INTERVAL));
        Ok(Registration { client: client.clone(), own, renewal })
    }

    /// Ends the registration, so that commands need not wait for it to lapse.
    pub(crate) async fn leave(mut self, timeout: Duration) {
        self.renewal.shutdown().await;
        let leaving = report(&self.client, GatewayReport { is_leaving: true, ..self.own });
        // If the report fails, the registration lapses.
        let _ = tokio::time::timeout(timeout, leaving).await;
    }
}

/// A break over a prefix that stays open while this exists.
#[derive(Debug)]
pub(crate) struct HeldBreak {
    client: Client,
    request: OpenBreak,
    renewal: JoinSet<()>,
}

impl HeldBreak {
    /// Describes the break of a command that adds versions under a prefix.
    pub(crate) fn over(prefix: Bytes, name: String) -> OpenBreak {
        let ScanOptions { start, end, .. } = ScanOptions::prefix(prefix);
        OpenBreak {
            name,
            cause: Cause::Import.into(),
            start_key: start,
            end_key: end,
            ttl_seconds: BREAK_TTL_SECONDS,
            gateway_prefixes: Vec::new(),
        }
    }

    pub(crate) async fn open(client: &Client, mut request: OpenBreak) -> Result<HeldBreak> {
        client
            .history(HistoryRequest { open: Some(request.clone()), ..Default::default() })
            .await?;
        // A gateway that starts now waits for the break, and must not make its renewals fail.
        request.gateway_prefixes.clear();
        let mut renewal = JoinSet::new();
        let renewing = HistoryRequest { open: Some(request.clone()), ..Default::default() };
        renewal.spawn(repeat(client.clone(), renewing, BREAK_RENEW_INTERVAL));
        Ok(HeldBreak { client: client.clone(), request, renewal })
    }

    pub(crate) async fn close(mut self) {
        self.renewal.shutdown().await;
        let request = HistoryRequest { close: Some(self.request), ..Default::default() };
        // If the request fails, the break closes by itself.
        let _ = self.client.history(request).await;
    }
}

async fn repeat(client: Client, request: HistoryRequest, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        // The other work of the process reports a scheduler that does not answer.
        let _ = client.history(request.clone()).await;
    }
}
