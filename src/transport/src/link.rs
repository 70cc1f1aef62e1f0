//! Sends Raft messages to one store, on two long-lived streams.
//!
//! Entries and their acknowledgements have a connection of their own ([`is_bulk`]), so that
//! heartbeats and votes do not wait behind them, however little bandwidth there is. Pings between
//! stores have a mailbox of their own, and go ahead of the heartbeats: all leases depend on them.
//!
//! # Life of a message
//! The store loop passes all messages of one iteration at once. Each message is queued in a
//! [`Mailbox`] of its target, or dropped and counted if that is full (Raft will send it again). The
//! task of the link keeps the streams to the target open; whenever one accepts data, it sends
//! everything queued for it as one `RaftBatch`.
//!
//! When a connection breaks or cannot be made, both end. The queued messages are dropped (they
//! would be outdated by the next attempt), the target is reported as unreachable, its address is
//! resolved again, and the next attempt waits with exponential backoff.
//!
//! Tests: `tests/loopback`.

use std::sync::Arc;
use std::time::Duration;

use admission::LINK_WINDOW_BYTES;
use backon::{BackoffBuilder, ExponentialBuilder};
use futures::stream::{BoxStream, PollNext, select_with_strategy};
use futures::{Stream, StreamExt};
use proto::flotillapb::RaftBatch;
use proto::flotillapb::transport_client::TransportClient;
use proto::ids::StoreId;
use proto::raft_serverpb::RaftMessage;
use raftstore::store::is_bulk;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

use crate::SendError;
use crate::mailbox::{Mailbox, MailboxLimits};
use crate::shared::Shared;

/// Maximum number of messages queued for one store: many seconds of traffic of an idle store, and a
/// few iterations of the store loop of a busy one.
const QUEUED_MESSAGES_MAX: usize = 8 * 1024;
/// Maximum bytes of a batch; a single message may be larger. The receiver keeps a whole batch in
/// memory as long as any of its entries.
pub(crate) const BATCH_BYTES_MAX: usize = 1 << 20;

/// Timeout for finding the address of a store.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval of HTTP/2 keepalive pings.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// A connection is closed if a keepalive ping is not answered within this time.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// The keepalive timeout of the connection for entries, where a ping may wait behind megabytes.
const BULK_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Failures are logged as a warning once they have lasted this long.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// The waits after failures in a row.
const BACKOFFS: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(20))
    .with_max_delay(BACKOFF_MAX)
    .without_max_times();
/// The longest wait between attempts. It is short, so that a restarted store is connected again
/// within an election timeout.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// A connection that lasted this long resets the backoff: the next one must be there within a
/// lease, or the target replaces this store's leaders.
const STABLE_AFTER: Duration = BACKOFF_MAX;

/// Names the mailbox in which a message waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MailboxKind {
    Pings,
    Control,
    Bulk,
}

impl MailboxKind {
    pub(crate) fn of(message: &RaftMessage) -> MailboxKind {
        if message.ping.is_some() {
            MailboxKind::Pings
        } else if is_bulk(message) {
            MailboxKind::Bulk
        } else {
            MailboxKind::Control
        }
    }
}

/// The messages that wait for the two connections to a store.
pub(crate) struct Mailboxes {
    pings: Arc<Mailbox<RaftMessage>>,
    control: Arc<Mailbox<RaftMessage>>,
    bulk: Arc<Mailbox<RaftMessage>>,
}

impl Mailboxes {
    pub(crate) fn get(&self, kind: MailboxKind) -> &Mailbox<RaftMessage> {
        match kind {
            MailboxKind::Pings => &self.pings,
            MailboxKind::Control => &self.control,
            MailboxKind::Bulk => &self.bulk,
        }
    }

    fn all(&self) -> [&Arc<Mailbox<RaftMessage>>; 3] {
        [&self.pings, &self.control, &self.bulk]
    }

    pub(crate) fn close(&self) {
        self.all().into_iter().for_each(|mailbox| mailbox.close());
    }

    fn is_closed(&self) -> bool {
        self.all().into_iter().any(|mailbox| mailbox.is_closed())
    }
}

/// What one connection takes from its mailboxes.
type Queued = BoxStream<'static, Vec<RaftMessage>>;

/// The connections to one target store.
pub(crate) struct Link {
    to: StoreId,
    shared: Arc<Shared>,
    mailboxes: Arc<Mailboxes>,
}

impl Link {
    /// Starts the task of a link and returns its mailboxes, each of which holds `bytes_max`.
    pub(crate) fn open(to: StoreId, bytes_max: usize, shared: &Arc<Shared>) -> Arc<Mailboxes> {
        let mailbox = || {
            Arc::new(Mailbox::new(MailboxLimits {
                items_max: QUEUED_MESSAGES_MAX,
                bytes_max,
                batch_bytes_max: BATCH_BYTES_MAX,
            }))
        };
        let mailboxes =
            Arc::new(Mailboxes { pings: mailbox(), control: mailbox(), bulk: mailbox() });
        let link = Link { to, shared: shared.clone(), mailboxes: mailboxes.clone() };
        shared.runtime.spawn(link.run());
        mailboxes
    }

    async fn run(self) {
        let Mailboxes { pings, control, bulk } = &*self.mailboxes;
        let mut backoffs = BACKOFFS.build();
        let mut warn_at = Some(Instant::now() + WARN_AFTER);
        loop {
            tokio::select! {
                biased;
                () = pings.wait() => {}
                () = control.wait() => {}
                () = bulk.wait() => {}
            }
            if self.mailboxes.is_closed() {
                return;
            }
            let mut connected_at = None;
            let Err(error) = self.send_until_closed(&mut connected_at).await else { return };
            if self.mailboxes.is_closed() {
                return;
            }
            if connected_at.is_some_and(|at| at.elapsed() >= STABLE_AFTER) {
                backoffs = BACKOFFS.build();
                warn_at = Some(Instant::now() + WARN_AFTER);
            }
            if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
                slog::warn!(self.shared.log, "a store cannot be reached";
                    "to_store" => self.to.get(), "reason" => %error);
            }
            let backoff = backoffs.next().unwrap_or(BACKOFF_MAX);
            self.handle_failure(&error, backoff);
            tokio::time::sleep(backoff).await;
        }
    }

    /// Connects and sends until the mailboxes are closed, or a stream fails.
    async fn send_until_closed(&self, connected_at: &mut Option<Instant>) -> Result<(), SendError> {
        let address = find_address(&self.shared, self.to).await?;
        let (control, bulk) = tokio::try_join!(
            connect_at(&self.shared, &address, KEEPALIVE_TIMEOUT),
            connect_at(&self.shared, &address, BULK_KEEPALIVE_TIMEOUT),
        )?;
        *connected_at = Some(Instant::now());
        slog::info!(self.shared.log, "connected to store"; "to_store" => self.to.get());
        let [pings, others, entries] = self.mailboxes.all().map(Mailbox::batches);
        let pings_first = select_with_strategy(pings, others, |(): &mut ()| PollNext::Left);
        let streams = tokio::try_join!(
            self.stream(control, pings_first.boxed()),
            self.stream(bulk, entries.boxed()),
        );
        streams.map(drop)
    }

    async fn stream(&self, channel: Channel, queued: Queued) -> Result<(), SendError> {
        match TransportClient::new(channel).raft(self.batches(queued)).await {
            Ok(_) if self.mailboxes.is_closed() => Ok(()),
            Ok(_) => Err(SendError::Ended),
            Err(status) => Err(SendError::Refused(Box::new(status))),
        }
    }

    fn batches(&self, queued: Queued) -> impl Stream<Item = RaftBatch> + Send + use<> {
        let identity = self.shared.identity;
        let to = self.to.get();
        let shared = self.shared.clone();
        let mut check = shared.incarnations.get().cloned();
        queued.map(move |messages| {
            shared.counters.messages_sent.add(messages.len() as u64);
            shared.counters.message_batches_sent.increment();
            RaftBatch {
                cluster_id: identity.cluster_id,
                from_store_id: identity.store_id.get(),
                to_store_id: to,
                messages,
                incarnations: check.take().map(|check| check.own()),
            }
        })
    }

    fn handle_failure(&self, error: &SendError, backoff: Duration) {
        self.shared.counters.connections_failed.increment();
        for mailbox in self.mailboxes.all() {
            // Ends the other stream, which would go on taking messages.
            drop(mailbox.batches());
            self.shared.counters.messages_dropped.add(mailbox.clear() as u64);
        }
        self.shared.addresses.refresh(self.to);
        slog::debug!(self.shared.log, "connection to store failed";
            "to_store" => self.to.get(), "reason" => %error,
            "retry_in_ms" => backoff.as_millis() as u64);
        (self.shared.on_unreachable)(self.to);
    }
}

/// Opens a connection to a store, for a snapshot.
pub(crate) async fn connect(shared: &Shared, to: StoreId) -> Result<Channel, SendError> {
    connect_at(shared, &find_address(shared, to).await?, KEEPALIVE_TIMEOUT).await
}

async fn find_address(shared: &Shared, to: StoreId) -> Result<String, SendError> {
    tokio::time::timeout(LOOK_UP_TIMEOUT, shared.addresses.find(to))
        .await
        .map_err(|_| SendError::NoAddress("timed out".to_owned()))?
        .map_err(|error| SendError::NoAddress(error.to_string()))
}

async fn connect_at(
    shared: &Shared,
    address: &str,
    keepalive_timeout: Duration,
) -> Result<Channel, SendError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| SendError::NoAddress(format!("{address}: {error}")))?
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(keepalive_timeout)
        .initial_stream_window_size(LINK_WINDOW_BYTES)
        .initial_connection_window_size(LINK_WINDOW_BYTES);
    let endpoint = shared.role.mark_link(endpoint);
    shared.security.connect(&endpoint).await.map_err(|error| SendError::Unreachable {
        address: address.to_owned(),
        reason: error_chain(&error),
    })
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
