//! Runs requests for blocking callers, and repeats them while the storage is unavailable.
//!
//! A single request gives up after 3 s of errors, or after at least 16 s without any answer. A
//! throttled request, or a transfer within a large object, is retried for up to ten minutes. Only a
//! backup process tries again for ever.

use std::io::{self, ErrorKind};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use async_trait::async_trait;
use backon::{ExponentialBuilder, Retryable};
use futures::TryFutureExt;
use object_store::aws::AmazonS3;
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::multipart::MultipartStore;
use object_store::path::Path as Key;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::errors::{explain, is_throttled, unavailable};

const PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(100))
    .with_max_delay(Duration::from_secs(2))
    .without_max_times();
/// Any call is repeated for this long while the storage asks to slow down.
const THROTTLED_RETRIES: Duration = Duration::from_secs(600);
/// The time limit of every call after [`Bucket::stop_waiting`].
const STOPPING_TIMEOUT: Duration = Duration::from_secs(3);
/// A transfer that is slower than this counts as a broken connection.
const BYTES_PER_SECOND_MIN: u64 = 128 << 10;

/// Requests have a runtime of their own. So they go on while the threads of the command's runtime
/// are blocked, and work in the background does not fail when that runtime ends.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.expect("a thread can be started")
});

pub(super) fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| RUNTIME.block_on(work))
}

/// Requests that run beside the caller, until the task is dropped.
pub(super) struct Task<T>(JoinHandle<io::Result<T>>);

impl<T: Send + 'static> Task<T> {
    pub(super) fn start(work: impl Future<Output = io::Result<T>> + Send + 'static) -> Task<T> {
        Task(RUNTIME.spawn(work))
    }

    pub(super) fn wait(mut self) -> io::Result<T> {
        block_on(&mut self.0)?
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The time limits of a call.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// The time for one request.
    pub(super) attempt: Duration,
    /// A failed request is repeated for this long after the start of the call, and at least once.
    pub(super) retries: Duration,
}

impl Limits {
    /// For a call whose failure loses little work.
    pub(super) const SMALL: Limits =
        Limits { attempt: Duration::from_secs(8), retries: Duration::from_secs(3) };
    /// For a call within a long upload or download.
    pub(super) const TRANSFER: Limits =
        Limits { retries: Duration::from_secs(600), ..Limits::SMALL };

    /// Adds the time for sending or receiving this many bytes.
    pub(super) fn with_bytes(self, bytes: u64) -> Limits {
        Limits { attempt: self.attempt + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN), ..self }
    }
}

/// S3, or the memory of a test.
#[async_trait]
pub(super) trait Store: ObjectStore + MultipartStore {
    /// Requests one page of the keys with this prefix.
    async fn page(
        &self,
        prefix: &str,
        options: PaginatedListOptions,
    ) -> object_store::Result<PaginatedListResult>;
}

#[async_trait]
impl Store for AmazonS3 {
    async fn page(
        &self,
        prefix: &str,
        options: PaginatedListOptions,
    ) -> object_store::Result<PaginatedListResult> {
        self.list_paginated(Some(prefix), options).await
    }
}

#[derive(Clone)]
pub(super) struct Bucket {
    pub(super) store: Arc<dyn Store>,
    is_stopping: watch::Sender<bool>,
}

impl Bucket {
    pub(super) fn new(store: Arc<dyn Store>) -> Bucket {
        Bucket { store, is_stopping: watch::Sender::new(false) }
    }

    /// From now on, every call ends within [`STOPPING_TIMEOUT`], even one that is running.
    pub(super) fn stop_waiting(&self) {
        self.is_stopping.send_replace(true);
    }

    pub(super) fn is_stopping(&self) -> bool {
        *self.is_stopping.borrow()
    }

    /// Repeats `attempt` while the storage is unavailable. A failed attempt may have had an effect.
    pub(super) async fn call<T, F>(&self, limits: Limits, attempt: impl Fn() -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        let stopped = async {
            // This cannot fail, because `self` holds a sender.
            let _ = self.is_stopping.subscribe().wait_for(|is_stopping| *is_stopping).await;
            sleep(STOPPING_TIMEOUT).await;
        };
        tokio::select! {
            outcome = Box::pin(repeat(limits, attempt)) => outcome,
            () = stopped => Err(unavailable("it has not answered before the command was stopped")),
        }
    }

    pub(super) async fn head(&self, key: &Key) -> io::Result<ObjectMeta> {
        self.call(Limits::SMALL, || self.store.head(key).map_err(explain)).await
    }

    /// Discards the parts of an upload. Returns false if the storage is unavailable. Other errors
    /// mean that the upload is gone, or that no later attempt would succeed.
    pub(super) async fn abort(&self, key: &Key, id: &str) -> bool {
        let id = id.to_owned();
        let attempt = || self.store.abort_multipart(key, &id).map_err(explain);
        !self.call(Limits::SMALL, attempt).await.is_err_and(|error| is_unavailable(&error))
    }
}

async fn repeat<T, F>(limits: Limits, attempt: impl Fn() -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let start = Instant::now();
    let limited_attempt = || async {
        timeout(limits.attempt, attempt()).await.unwrap_or_else(|_| {
            Err(unavailable(format!("it has not answered within {} s", limits.attempt.as_secs())))
        })
    };
    // One connection that hangs does not show that the storage is unavailable.
    let mut is_first = true;
    let is_repeated = |error: &io::Error| {
        let retries = if is_throttled(error) { THROTTLED_RETRIES } else { limits.retries };
        is_unavailable(error) && (std::mem::take(&mut is_first) || start.elapsed() < retries)
    };
    limited_attempt.retry(PAUSES).sleep(sleep).when(is_repeated).await
}

fn is_unavailable(error: &io::Error) -> bool {
    error.kind() == ErrorKind::HostUnreachable
}

/// A text by which a process recognises its own write, if the answer was lost.
pub(super) fn unique_token() -> io::Result<String> {
    let number = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
    Ok(format!("{number:016x}"))
}
