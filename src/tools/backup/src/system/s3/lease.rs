//! The lock of a directory: an object that changes only by conditional writes.
//!
//! Its holder rewrites it every [`RENEWAL_INTERVAL`]. Another process takes it over once it has
//! seen the same version for [`TAKEOVER_TIME`]. Each measures durations with its own clock, and the
//! object holds no time. It also lists the holder's multipart uploads, which a successor aborts.
//!
//! # Invariants
//! 1. A write or removal is sent only within a third of [`TAKEOVER_TIME`] after a successful
//!    renewal was sent. So it has the other two thirds to arrive before a successor begins.
//! 2. A lease is lost only if the object names another holder or none. An outage does not end it.
//! 3. A lease that is lost or released is never held again.

#![expect(clippy::disallowed_methods, reason = "a lease is valid for some real time")]

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use object_store::path::Path as Key;
use object_store::{ObjectStoreExt, PutMode, UpdateVersion};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::bucket::{Bucket, Limits, Task, block_on, unique_token};
use super::errors::{explain, unavailable};

pub(super) const TAKEOVER_TIME: Duration = Duration::from_secs(15);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(4);
/// A process that waits for the lease reads it at this interval.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// The key of each unfinished multipart upload, by its id.
type OpenUploads = BTreeMap<String, String>;

/// The contents of the object, as JSON.
#[derive(Default, Serialize, Deserialize)]
struct Record {
    holder: String,
    /// This makes each version differ, because an ETag is usually a hash of the contents.
    writes: u64,
    is_released: bool,
    uploads: OpenUploads,
}

pub(super) struct Lease {
    bucket: Bucket,
    key: Key,
    holder: String,
    takeover_time: Duration,
    uploads: parking_lot::Mutex<OpenUploads>,
    /// It is locked during a write of the object.
    state: tokio::sync::Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The version that the next write replaces; `None` if there is no object yet.
    version: Option<UpdateVersion>,
    writes: u64,
    /// When the last successful write was sent.
    renewed: Option<SendTime>,
    has_ended: bool,
}

/// When a request was sent, by two clocks. The monotonic clock stands still while the machine is
/// suspended, and the wall clock can be set back, so both are checked.
#[derive(Clone, Copy)]
struct SendTime {
    monotonic: Instant,
    wall: SystemTime,
}

impl SendTime {
    fn now() -> SendTime {
        SendTime { monotonic: Instant::now(), wall: SystemTime::now() }
    }

    fn is_younger_than(self, limit: Duration) -> bool {
        self.monotonic.elapsed() < limit && self.wall.elapsed().is_ok_and(|age| age < limit)
    }
}

/// What a write of the object does with the lease.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Renew,
    Release,
}

impl Lease {
    /// Fails with [`ErrorKind::WouldBlock`] if another process renews the lease, or takes it first.
    pub(super) async fn acquire(
        bucket: &Bucket,
        key: Key,
        takeover_time: Duration,
    ) -> io::Result<Arc<Lease>> {
        let mut lease = Lease {
            bucket: bucket.clone(),
            key,
            holder: unique_token()?,
            takeover_time,
            uploads: Default::default(),
            state: Default::default(),
        };
        if let Some((record, version)) = lease.wait_until_free().await? {
            *lease.uploads.get_mut() = record.uploads;
            lease.state.get_mut().version = Some(version);
        }
        let written = bucket.call(Limits::SMALL, || lease.renew()).await;
        if lease.state.get_mut().has_ended {
            return Err(ErrorKind::WouldBlock.into());
        }
        written?;
        bucket.call(Limits::SMALL, || lease.check_conditional_writes()).await?;
        lease.abort_uploads().await;
        Ok(Arc::new(lease))
    }

    /// Renews the lease until the result is dropped, and then releases it.
    pub(super) fn keep(self: Arc<Lease>) -> Kept {
        let lease = Arc::clone(&self);
        let renewals = Task::start(async move {
            loop {
                sleep(RENEWAL_INTERVAL).await;
                // After a failure, the next write renews the lease itself and reports the error.
                let _ = lease.bucket.call(Limits::SMALL, || lease.renew()).await;
            }
        });
        Kept { lease: self, _renewals: renewals }
    }

    /// Returns the object that may be replaced, if there is one.
    async fn wait_until_free(&self) -> io::Result<Option<(Record, UpdateVersion)>> {
        let mut first_seen = None;
        loop {
            let found = self.bucket.call(Limits::SMALL, || self.read()).await?;
            let Some((record, version)) = &found else { return Ok(None) };
            if record.is_released {
                return Ok(found);
            }
            let (first, since) = first_seen.get_or_insert((version.clone(), Instant::now()));
            if first != version {
                return Err(ErrorKind::WouldBlock.into());
            }
            if since.elapsed() >= self.takeover_time {
                return Ok(found);
            }
            if self.bucket.is_stopping() {
                return Err(unavailable("the lease of an earlier follower has not expired yet"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// A server that ignores conditions would give the lease to every process.
    async fn check_conditional_writes(&self) -> io::Result<()> {
        let e_tag = Some(format!("\"{}\"", "0".repeat(32)));
        let never_written = UpdateVersion { e_tag, version: None };
        match self.put(Some(never_written), 0, Action::Renew).await? {
            None => Ok(()),
            Some(_) => {
                Err(io::Error::other("the storage ignores If-Match, which a follower needs"))
            }
        }
    }

    /// An object that cannot be parsed counts as the lease of an unknown holder.
    async fn read(&self) -> io::Result<Option<(Record, UpdateVersion)>> {
        let answer = match self.bucket.store.get(&self.key).await.map_err(explain) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            answer => answer?,
        };
        let version = UpdateVersion { e_tag: answer.meta.e_tag.clone(), version: None };
        let json = answer.bytes().await.map_err(explain)?;
        Ok(Some((serde_json::from_slice(&json).unwrap_or_default(), version)))
    }

    /// Returns the new version, or `None` if the object does not have the expected one.
    async fn put(
        &self,
        expected: Option<UpdateVersion>,
        writes: u64,
        action: Action,
    ) -> io::Result<Option<UpdateVersion>> {
        let uploads = self.uploads.lock().clone();
        let is_released = action == Action::Release;
        let record = Record { holder: self.holder.clone(), writes, is_released, uploads };
        let json = serde_json::to_vec(&record)?;
        let mode = expected.map_or(PutMode::Create, PutMode::Update);
        let outcome = self.bucket.store.put_opts(&self.key, json.into(), mode.into()).await;
        match outcome.map_err(explain) {
            Ok(written) => Ok(Some(written.into())),
            Err(error)
                if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound) =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    async fn renew(&self) -> io::Result<()> {
        self.write(&mut *self.state.lock().await, Action::Renew).await
    }

    async fn write(&self, state: &mut State, action: Action) -> io::Result<()> {
        if state.has_ended {
            return Err(lost());
        }
        state.writes += 1;
        // After a release whose answer is lost, the earlier renewal must not count.
        state.renewed = None;
        let sent = SendTime::now();
        if let Some(version) = self.put(state.version.clone(), state.writes, action).await? {
            state.version = Some(version);
            match action {
                Action::Renew => state.renewed = Some(sent),
                Action::Release => state.has_ended = true,
            }
            return Ok(());
        }
        match self.read().await? {
            Some((record, version)) if record.holder == self.holder && !record.is_released => {
                state.version = Some(version);
                Err(unavailable("the answer to a renewal of the lease was lost"))
            }
            _ => {
                state.has_ended = true;
                Err(lost())
            }
        }
    }

    async fn renew_unless_recent(&self) -> io::Result<()> {
        let validity = self.takeover_time / 3;
        let mut state = self.state.lock().await;
        // The answer to a renewal can itself be late. The caller's time limit ends this loop.
        while !state.renewed.is_some_and(|sent| sent.is_younger_than(validity)) {
            self.write(&mut state, Action::Renew).await?;
        }
        Ok(())
    }

    async fn abort_uploads(&self) {
        let uploads = self.uploads.lock().clone();
        for (id, key) in uploads {
            let is_settled = match Key::parse(key) {
                Ok(key) if key.parent() == self.key.parent() => self.bucket.abort(&key, &id).await,
                // The lease in a copy of a directory lists the uploads of the original.
                _ => true,
            };
            if is_settled {
                self.uploads.lock().remove(&id);
            }
        }
    }

    async fn release(&self) -> io::Result<()> {
        self.abort_uploads().await;
        let attempt = || async { self.write(&mut *self.state.lock().await, Action::Release).await };
        self.bucket.call(Limits::SMALL, attempt).await
    }
}

fn lost() -> io::Error {
    io::Error::other("the lease is lost: another follower has taken over, or it was removed")
}

/// Keeps a lease until it is dropped.
pub(super) struct Kept {
    lease: Arc<Lease>,
    _renewals: Task<()>,
}

impl Drop for Kept {
    fn drop(&mut self) {
        // If this fails, a successor waits as after a crash.
        let _ = block_on(async { timeout(RELEASE_TIMEOUT, self.lease.release()).await });
    }
}

/// The lease on which writes depend. A single save has none.
#[derive(Clone, Default)]
pub(super) struct Fence(Option<Arc<Lease>>);

impl Fence {
    pub(super) fn of(lease: &Arc<Lease>) -> Fence {
        Fence(Some(Arc::clone(lease)))
    }

    /// Succeeds if a write or removal may be sent now.
    pub(super) async fn check(&self) -> io::Result<()> {
        let Some(lease) = &self.0 else { return Ok(()) };
        lease.renew_unless_recent().await
    }

    /// Lists an upload in the lease, before its first part is sent.
    pub(super) async fn record_upload(&self, key: &Key, id: &str) -> io::Result<()> {
        let Some(lease) = &self.0 else { return Ok(()) };
        lease.uploads.lock().insert(id.to_owned(), key.to_string());
        lease.renew().await
    }

    /// The next renewal no longer lists this upload.
    pub(super) fn forget_upload(&self, id: &str) {
        if let Some(lease) = &self.0 {
            lease.uploads.lock().remove(id);
        }
    }
}
