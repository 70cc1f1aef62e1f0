//! What the three calls have in common: their server, their client, their snapshot and their
//! deadline.

use std::time::Duration;

use bytes::Bytes;
use client::{Client, Error, Settings};
use futures::future::BoxFuture;
use proto::cursor::Cursor;
use tonic::Status;

use crate::failure;

/// This part of the caller's time is left for the response.
const RESPONSE_PARTS: u32 = 10;

/// Resizes the memory that counts for a watch, and returns false if its caller has no more.
pub type WatchMemory = Box<dyn FnMut(usize) -> bool + Send>;

/// What one call needs from its server. The simulator has servers of its own.
pub trait Server: Sync {
    /// A client whose calls have the caller's rights.
    fn client(&self) -> impl Future<Output = client::Result<Client>> + Send;

    /// Checks in the background whether a recovery has given the cluster another id.
    fn check_cluster_id(&self);

    /// The prefixes under which gateways keep the data of etcd's API.
    fn gateway_prefixes(&self) -> impl Future<Output = client::Result<Vec<Bytes>>> + Send;

    /// The time until the caller's deadline, if it has set one.
    fn time_left(&self) -> Option<Duration>;

    /// Takes memory for a result of this size, unless that needs a wait.
    fn try_cover_result(&self, bytes: usize) -> bool;

    /// Returns the memory of the result, and waits for this much.
    fn reserve_result(&self, bytes: usize) -> impl Future<Output = ()> + Send;

    /// Keeps the memory of the result reserved until this is dropped, even beyond the call.
    fn hold_result_memory(&self) -> Box<dyn Send>;

    /// The memory of a new watch, which is empty.
    fn watch_memory(&self) -> WatchMemory;

    /// Ends when the server begins to stop.
    fn stopping(&self) -> BoxFuture<'static, ()>;
}

/// A call that has its client.
pub(crate) struct Call<'a, S> {
    server: &'a S,
    pub(crate) client: Client,
}

impl<'a, S: Server> Call<'a, S> {
    /// Gets the caller's client, and fails unless its schedulers have a cluster.
    pub(crate) async fn begin(server: &'a S) -> Result<Call<'a, S>, Status> {
        let client = server.client().await.map_err(|error| failure_at(server, &error))?;
        let call = Call { server, client };
        match call.client_in_time().require_regions().await {
            Ok(()) => Ok(call),
            // The new scheduler of a recovery has no regions at first, and another cluster's id.
            Err(Error::Refused(reason)) => {
                server.check_cluster_id();
                Err(Status::unavailable(reason))
            }
            Err(error) => Err(failure_at(server, &error)),
        }
    }

    pub(crate) fn failure(&self, error: &Error) -> Status {
        failure_at(self.server, error)
    }

    /// The `at` of a response.
    pub(crate) fn cursor(&self, timestamp: u64) -> String {
        cursor(&self.client, timestamp)
    }

    /// The timestamp in the `at` of a request, unless that is empty.
    pub(crate) fn timestamp_of(&self, at: &str) -> Result<Option<u64>, Status> {
        let cluster_id = self.client.cluster_id();
        match Cursor::parse(at) {
            _ if at.is_empty() => Ok(None),
            Some(cursor) if cursor.cluster_id == cluster_id => Ok(Some(cursor.timestamp)),
            Some(cursor) => Err(Status::out_of_range(format!(
                "the snapshot {cursor} is of another cluster than {cluster_id}: read anew"
            ))),
            None => Err(Status::invalid_argument(
                "a snapshot has the form TIMESTAMP@CLUSTER: take the `at` of a response",
            )),
        }
    }

    /// The timestamp of a snapshot that the caller has named in `field`, or a new one.
    pub(crate) async fn snapshot(&self, field: &'static str, at: &str) -> Result<u64, Status> {
        let at = self.client_in_time().timestamp_or_now(field, self.timestamp_of(at)?).await;
        at.map_err(|error| self.failure(&error))
    }

    /// A client that stops trying shortly before the caller's deadline, so that the caller learns
    /// what has held its call up. What it has sent by then, it still finishes.
    pub(crate) fn client_in_time(&self) -> Client {
        let patience = self.server.time_left().map(|left| left - left / RESPONSE_PARTS);
        self.client.with_settings(Settings { patience, ..self.client.settings() })
    }
}

fn failure_at(server: &impl Server, error: &Error) -> Status {
    if error.is_retryable() {
        server.check_cluster_id();
    }
    failure::status(error)
}

pub(crate) fn cursor(client: &Client, timestamp: u64) -> String {
    Cursor { timestamp, cluster_id: client.cluster_id() }.to_string()
}
