//! `Watch`: the library's watch as a stream of messages of bounded size.

use std::collections::VecDeque;
use std::time::Duration;

use client::core::Instant;
use client::{Change, Client, Watch};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt};
use proto::keyspb::{Row, WatchRequest, WatchResponse};
use tonic::Status;

use crate::call::{Call, Server, WatchMemory, cursor};
use crate::failure;
use crate::ranges::key_range;

/// A caller that hears nothing for much longer knows that its connection is dead.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The first message waits this long for the first round of reads, which a lock may hold back.
const FIRST_ROUND_WAIT: Duration = Duration::from_secs(1);
/// A message ends with the change that exceeds this size.
const MESSAGE_BYTES: usize = 1 << 20;
/// About this much is read at once, but always a whole commit.
const ROUND_BYTES: usize = 8 << 20;
/// The tasks and the state of an idle watch.
const IDLE_BYTES: usize = 16 << 10;

/// The messages of a watch. They end only with an error.
pub type Messages = BoxStream<'static, Result<WatchResponse, Status>>;

struct Sender {
    client: Client,
    watch: Watch,
    /// The changes up to the watch's cursor that no message has had yet.
    unsent: VecDeque<Change>,
    /// When a message is sent although nothing has changed.
    due: Instant,
    memory: WatchMemory,
    server_stopping: BoxFuture<'static, ()>,
}

/// Begins one `Watch`.
pub async fn watch(server: &impl Server, request: WatchRequest) -> Result<Messages, Status> {
    let range = key_range(request.range.unwrap_or_default())?;
    let call = Call::begin(server).await?;
    let after = call.snapshot("after", &request.after).await?;
    let client = call.client;
    let mut watch = client.watch(range, after);
    watch.set_memory_limit(ROUND_BYTES);
    let memory = server.watch_memory();
    let now = client.transport().now();
    let due = now + IDLE_INTERVAL;
    let server_stopping = server.stopping();
    let unsent = VecDeque::new();
    let mut sender = Box::new(Sender { client, watch, unsent, due, memory, server_stopping });
    sender.count_memory()?;
    // The stores refuse a watch in its first round, and such a watch must not seem to have begun.
    Box::pin(sender.read_changes(now + FIRST_ROUND_WAIT)).await?;
    let first = WatchResponse { changes: Vec::new(), at: cursor(&sender.client, after) };
    let rest = stream::try_unfold(sender, |mut sender| async move {
        Ok(Some((Box::pin(sender.next_message()).await?, sender)))
    });
    Ok(stream::iter([Ok(first)]).chain(rest).boxed())
}

impl Sender {
    /// Waits until the watch has moved, but no longer than until `end`. Returns whether it has.
    async fn read_changes(&mut self, end: Instant) -> Result<bool, Status> {
        let changes = tokio::select! {
            biased;
            () = &mut self.server_stopping => {
                return Err(Status::unavailable("the server is stopping: resume at another one"));
            }
            changes = self.client.transport().before(end, self.watch.next()) => changes,
        };
        let Some(changes) = changes else { return Ok(false) };
        self.unsent = changes.map_err(|error| failure::status(&error))?.into();
        self.count_memory().map(|()| true)
    }

    async fn next_message(&mut self) -> Result<WatchResponse, Status> {
        self.count_memory()?;
        while self.unsent.is_empty() && self.read_changes(self.due).await? {}
        self.due = self.client.transport().now() + IDLE_INTERVAL;
        let mut changes = Vec::new();
        let mut bytes = 0;
        while bytes < MESSAGE_BYTES
            && let Some(change) = self.unsent.pop_front()
        {
            bytes += size_of_change(&change);
            changes.push(Row { key: change.key, value: change.value, version: change.commit_ts });
        }
        let sent_up_to = match (changes.last(), self.unsent.front()) {
            (Some(last), Some(next)) => (last.version < next.commit_ts).then_some(last.version),
            _ => Some(self.watch.cursor()),
        };
        let at = sent_up_to.map(|timestamp| cursor(&self.client, timestamp)).unwrap_or_default();
        Ok(WatchResponse { changes, at })
    }

    fn count_memory(&mut self) -> Result<(), Status> {
        let bytes = self.unsent.iter().chain(self.watch.undelivered()).map(size_of_change);
        if (self.memory)(IDLE_BYTES + bytes.sum::<usize>()) {
            return Ok(());
        }
        Err(Status::resource_exhausted(
            "the caller's watches have used up its share of the server's memory: resume later",
        ))
    }
}

fn size_of_change(change: &Change) -> usize {
    size_of::<Change>() + change.key.len() + change.value.as_ref().map_or(0, |value| value.len())
}
