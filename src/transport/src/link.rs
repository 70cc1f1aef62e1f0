//! Sends Raft messages to one store, on a long-lived stream.
//!
//! # Life of a message
//! The store loop passes all messages of one iteration at once. Each message is queued in the
//! [`Mailbox`] of its target, or dropped and counted if that is full (Raft will send it again). The
//! task of the link keeps a stream to the target open; whenever the stream accepts data, it sends
//! everything queued as one `RaftBatch`.
//!
//! When the connection breaks or cannot be made, the queued messages are dropped (they would be
//! outdated by the next attempt), the target is reported as unreachable, its address is resolved
//! again, and the next attempt waits with exponential backoff.
//!
//! Tests: `tests/loopback`.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use proto::flotillapb::RaftBatch;
use proto::flotillapb::transport_client::TransportClient;
use proto::ids::StoreId;
use proto::raft_serverpb::RaftMessage;
use tonic::transport::{Channel, Endpoint};

use crate::SendError;
use crate::counters::add;
use crate::incoming::LINK_WINDOW_BYTES;
use crate::mailbox::{Mailbox, MailboxLimits};
use crate::shared::Shared;

/// Maximum number of messages queued for one store: many seconds of traffic of an idle store, and a
/// few iterations of the store loop of a busy one.
const QUEUED_MESSAGES_MAX: usize = 8 * 1024;
/// Maximum bytes of a batch; a single message may be larger. The receiver keeps a whole batch in
/// memory as long as any of its entries.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Timeout for making a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval of HTTP/2 keepalive pings.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// A connection is closed if a keepalive ping is not answered within this time.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The wait after the first failure; it doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// The longest wait between attempts. It is short, so that a restarted store is connected again
/// within an election timeout.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// A connection that lasted this long resets the backoff: the next one must be there within a
/// lease, or the target replaces this store's leaders.
const STABLE_AFTER: Duration = BACKOFF_MAX;

/// The connection to one target store.
pub(crate) struct Link {
    to: StoreId,
    shared: Arc<Shared>,
    mailbox: Arc<Mailbox<RaftMessage>>,
}

impl Link {
    /// Starts the task of a link and returns its mailbox, which holds `bytes_max`.
    pub(crate) fn open(
        to: StoreId,
        bytes_max: usize,
        shared: &Arc<Shared>,
    ) -> Arc<Mailbox<RaftMessage>> {
        let mailbox = Arc::new(Mailbox::new(MailboxLimits {
            items_max: QUEUED_MESSAGES_MAX,
            bytes_max,
            batch_bytes_max: BATCH_BYTES_MAX,
        }));
        let link = Link { to, shared: shared.clone(), mailbox: mailbox.clone() };
        shared.runtime.spawn(link.run());
        mailbox
    }

    async fn run(self) {
        let mut backoff = BACKOFF_MIN;
        loop {
            self.mailbox.wait().await;
            if self.mailbox.is_closed() {
                return;
            }
            let started = tokio::time::Instant::now();
            let ended = self.send_until_closed().await;
            if self.mailbox.is_closed() {
                return;
            }
            if started.elapsed() >= STABLE_AFTER {
                backoff = BACKOFF_MIN;
            }
            self.handle_failure(&ended, backoff);
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Connects and sends until the stream ends; returns the reason.
    async fn send_until_closed(&self) -> SendError {
        let channel = match connect(&self.shared, self.to).await {
            Ok(channel) => channel,
            Err(error) => return error,
        };
        slog::info!(self.shared.log, "connected to store"; "to_store" => self.to.get());
        let (identity, to) = (self.shared.identity, self.to.get());
        let shared = self.shared.clone();
        let mut incarnations = shared.incarnations.get().map(|check| check.own());
        let batches = self.mailbox.batches().map(move |messages| {
            add(&shared.counters.messages_sent, messages.len());
            add(&shared.counters.batches_sent, 1);
            RaftBatch {
                cluster_id: identity.cluster_id,
                from_store_id: identity.store_id.get(),
                to_store_id: to,
                messages,
                incarnations: incarnations.take(),
            }
        });
        match TransportClient::new(channel).raft(batches).await {
            Ok(_) => SendError::Ended,
            Err(status) => SendError::Refused(Box::new(status)),
        }
    }

    fn handle_failure(&self, error: &SendError, backoff: Duration) {
        add(&self.shared.counters.connections_failed, 1);
        add(&self.shared.counters.messages_dropped, self.mailbox.clear());
        self.shared.addresses.refresh(self.to);
        slog::debug!(self.shared.log, "connection to store failed";
            "to_store" => self.to.get(), "reason" => %error,
            "retry_in_ms" => backoff.as_millis() as u64);
        (self.shared.on_unreachable)(self.to);
    }
}

/// Opens a connection to a store.
pub(crate) async fn connect(shared: &Shared, to: StoreId) -> Result<Channel, SendError> {
    let address = tokio::time::timeout(CONNECT_TIMEOUT, shared.addresses.find(to))
        .await
        .map_err(|_| SendError::NoAddress("timed out".to_owned()))?
        .map_err(|error| SendError::NoAddress(error.to_string()))?;
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| SendError::NoAddress(format!("{address}: {error}")))?
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .initial_stream_window_size(LINK_WINDOW_BYTES)
        .initial_connection_window_size(LINK_WINDOW_BYTES);
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, shared.security.connect(&endpoint)).await;
    match connected {
        Ok(Ok(channel)) => Ok(channel),
        Ok(Err(error)) => Err(SendError::Unreachable { address, reason: error_chain(&error) }),
        Err(_) => Err(SendError::Unreachable { address, reason: "timed out".to_owned() }),
    }
}

fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        text.push_str(": ");
        text.push_str(&error.to_string());
        source = error.source();
    }
    text
}
