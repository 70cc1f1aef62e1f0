//! The lock of a directory: a sequence of numbered [`objects`], each created only if it is absent.
//!
//! Its holder adds one every [`RENEWAL_INTERVAL`]. Another process takes the lease over by adding
//! the next one, once it has seen no new one for [`TAKEOVER_TIME`]. Each measures durations with
//! its own clock, and the objects hold no time. They also list the holder's multipart uploads,
//! which a successor aborts, and have the note of [`crate::files::Versioned`].
//!
//! # Invariants
//! 1. A write or removal is sent only within a third of [`TAKEOVER_TIME`] after a successful
//!    renewal was sent. So it has the other two thirds to arrive before a successor begins. The
//!    holder's clocks may have stood still, so it also reads first that there is no successor.
//! 2. Old objects are removed in ascending order, and a renewal counts only if the holder's
//!    previous object still exists after it. So no number that a successor has used is taken for a
//!    free one.
//! 3. A lease is lost only if another holder has appeared, or its objects were removed. An outage
//!    does not end it.
//! 4. A lease that is lost or released is never held again.
#![expect(clippy::disallowed_methods, reason = "a lease is valid for some real time")]

pub(super) mod objects;

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use object_store::path::Path as Key;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use self::objects::{LeaseObjects, OF_EARLIER_RELEASE, Record};
use super::bucket::{Limits, Task, block_on, unique_token};
use super::errors::unavailable;

pub(super) const TAKEOVER_TIME: Duration = Duration::from_secs(15);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(4);
/// A process that waits for the lease reads it at this interval.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// Old objects are removed when there are this many. A tool that copies the directory would often
/// miss one if each went at once.
const OLD_OBJECTS_MAX: usize = 30;

pub(super) struct Lease {
    pub(super) objects: LeaseObjects,
    takeover_time: Duration,
    /// What the next object holds.
    record: Mutex<Record>,
    /// The numbers of the objects before the last one, in ascending order.
    old_numbers: Mutex<VecDeque<u64>>,
    /// It is locked during a renewal.
    state: tokio::sync::Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The number of this holder's last object.
    number: u64,
    /// When the last successful renewal was sent.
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

/// What a new object does with the lease.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Renew,
    Release,
}

impl Lease {
    /// Fails with [`ErrorKind::WouldBlock`] if another process renews the lease, or takes it first.
    pub(super) async fn acquire(
        objects: LeaseObjects,
        takeover_time: Duration,
    ) -> io::Result<Arc<Lease>> {
        let bucket = &objects.bucket;
        let mut record = Record {
            holder: unique_token()?,
            location: objects.location.clone(),
            ..Record::default()
        };
        let mut number = 1;
        for (last_number, last) in wait_until_free(&objects, takeover_time).await? {
            number = last_number + 1;
            record.uploads.extend(last.uploads.clone());
            record.note = objects.own_note(last);
            if last_number == OF_EARLIER_RELEASE {
                bucket.call(Limits::SMALL, || objects.remove(last_number)).await?;
            }
        }
        let sent = SendTime::now();
        if !bucket.call(Limits::SMALL, || create_own(&objects, number, &record)).await? {
            return Err(ErrorKind::WouldBlock.into());
        }
        // A server that ignores the condition would give the lease to every process.
        if bucket.call(Limits::SMALL, || objects.create(number, &record)).await? {
            bucket.call(Limits::SMALL, || objects.remove(number)).await?;
            return Err(io::Error::other(
                "the storage ignores If-None-Match, which a backup process needs",
            ));
        }
        let mut numbers = bucket.call(Limits::SMALL, || objects.list()).await?;
        match numbers.pop() {
            Some(newest) if newest == number => {}
            Some(newest) if newest > number => return Err(ErrorKind::WouldBlock.into()),
            _ => {
                return Err(io::Error::other(
                    "the storage does not list new objects at once, which a backup process needs",
                ));
            }
        }
        let state = State { number, renewed: Some(sent), has_ended: false };
        let lease = Lease {
            objects,
            takeover_time,
            record: record.into(),
            old_numbers: Mutex::new(numbers.into()),
            state: state.into(),
        };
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
                let renewed = lease.objects.bucket.call(Limits::SMALL, || lease.renew()).await;
                if renewed.is_ok() && lease.old_numbers.lock().len() >= OLD_OBJECTS_MAX {
                    // What is left is removed after the next renewal.
                    let _ = timeout(RENEWAL_INTERVAL / 2, lease.remove_old_objects()).await;
                }
            }
        });
        Kept { lease: self, _renewals: renewals }
    }

    pub(super) fn note(&self) -> String {
        self.record.lock().note.clone()
    }

    pub(super) fn set_note(&self, note: String) {
        self.record.lock().note = note;
    }

    async fn renew(&self) -> io::Result<()> {
        self.write(&mut *self.state.lock().await, Action::Renew).await
    }

    async fn write(&self, state: &mut State, action: Action) -> io::Result<()> {
        if state.has_ended {
            return Err(lost());
        }
        // After a release whose answer is lost, the earlier renewal must not count.
        state.renewed = None;
        let sent = SendTime::now();
        let record =
            Record { is_released: action == Action::Release, ..self.record.lock().clone() };
        let is_new = self.objects.create(state.number + 1, &record).await?;
        if !self.is_still_held(state.number, &record, is_new).await? {
            state.has_ended = true;
            return Err(lost());
        }
        self.old_numbers.lock().push_back(state.number);
        state.number += 1;
        if !is_new {
            return Err(unavailable("the answer to a renewal of the lease was lost"));
        }
        match action {
            Action::Renew => state.renewed = Some(sent),
            Action::Release => state.has_ended = true,
        }
        Ok(())
    }

    /// Whether the object after `previous` is this holder's, and really follows that one.
    async fn is_still_held(&self, previous: u64, own: &Record, is_new: bool) -> io::Result<bool> {
        let is_own = |found: Option<Record>| {
            found.is_some_and(|found| found.holder == own.holder && !found.is_released)
        };
        Ok((is_new || is_own(self.objects.read(previous + 1).await?))
            && is_own(self.objects.read(previous).await?))
    }

    /// Succeeds if the lease is recent, and was held at some moment after the call.
    async fn confirm(&self) -> io::Result<()> {
        let number = self.renew_unless_recent().await?;
        // In this order, a next object that was removed does not pass for one that never existed.
        let is_last = self.objects.read(number + 1).await?.is_none()
            && self.objects.read(number).await?.is_some();
        // The next object may be this holder's own, which a renewal finds out.
        if is_last { Ok(()) } else { self.renew().await }
    }

    /// Returns the number of this holder's last object.
    async fn renew_unless_recent(&self) -> io::Result<u64> {
        let validity = self.takeover_time / 3;
        let mut state = self.state.lock().await;
        // The answer to a renewal can itself be late. The caller's time limit ends this loop.
        while !state.renewed.is_some_and(|sent| sent.is_younger_than(validity)) {
            self.write(&mut state, Action::Renew).await?;
        }
        Ok(state.number)
    }

    async fn remove_old_objects(&self) -> io::Result<()> {
        let oldest = || self.old_numbers.lock().front().copied();
        while let Some(number) = oldest() {
            self.objects.remove(number).await?;
            self.old_numbers.lock().retain(|old| *old != number);
        }
        Ok(())
    }

    async fn abort_uploads(&self) {
        let uploads = self.record.lock().uploads.clone();
        let LeaseObjects { bucket, directory, .. } = &self.objects;
        for (id, key) in uploads {
            let is_settled = match Key::parse(key) {
                Ok(key) if key.parent().unwrap_or_default() == *directory => {
                    bucket.abort(&key, &id).await
                }
                // The lease in a copy of a directory lists the uploads of the original.
                _ => true,
            };
            if is_settled {
                self.record.lock().uploads.remove(&id);
            }
        }
    }

    async fn release(&self) -> io::Result<()> {
        self.abort_uploads().await;
        let attempt = || async { self.write(&mut *self.state.lock().await, Action::Release).await };
        self.objects.bucket.call(Limits::SMALL, attempt).await?;
        self.remove_old_objects().await
    }
}

/// Waits until no holder renews the lease. Returns the last object of an earlier release and that
/// of this one, with their numbers, as far as they exist.
async fn wait_until_free(
    objects: &LeaseObjects,
    takeover_time: Duration,
) -> io::Result<Vec<(u64, Record)>> {
    let read = || async {
        let of_earlier_release =
            objects.read(OF_EARLIER_RELEASE).await?.map(|record| (OF_EARLIER_RELEASE, record));
        let newest =
            objects.read_newest().await?.filter(|(number, _)| *number != OF_EARLIER_RELEASE);
        Ok(Vec::from_iter(of_earlier_release.into_iter().chain(newest)))
    };
    let mut first_seen = None;
    loop {
        let found = objects.bucket.call(Limits::SMALL, read).await?;
        if found.iter().all(|(_, record)| record.is_released) {
            return Ok(found);
        }
        let (first, since) = first_seen.get_or_insert((found.clone(), Instant::now()));
        if *first != found {
            return Err(ErrorKind::WouldBlock.into());
        }
        if since.elapsed() >= takeover_time {
            return Ok(found);
        }
        if objects.bucket.is_stopping() {
            return Err(unavailable("the lease of an earlier backup process has not expired yet"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns false if the object is another holder's. An earlier attempt may have created it.
async fn create_own(objects: &LeaseObjects, number: u64, record: &Record) -> io::Result<bool> {
    Ok(objects.create(number, record).await?
        || objects.read(number).await?.as_ref() == Some(record))
}

fn lost() -> io::Error {
    io::Error::other("the lease is lost: another backup process has taken over, or it was removed")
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

    pub(super) fn lease(&self) -> Option<&Lease> {
        self.0.as_deref()
    }

    /// Succeeds if a write or removal may be sent now.
    pub(super) async fn check(&self) -> io::Result<()> {
        let Some(lease) = &self.0 else { return Ok(()) };
        lease.confirm().await
    }

    /// Lists an upload in the lease, before its first part is sent.
    pub(super) async fn record_upload(&self, key: &Key, id: &str) -> io::Result<()> {
        let Some(lease) = &self.0 else { return Ok(()) };
        lease.record.lock().uploads.insert(id.to_owned(), key.to_string());
        lease.renew().await
    }

    /// The next renewal no longer lists this upload.
    pub(super) fn forget_upload(&self, id: &str) {
        if let Some(lease) = &self.0 {
            lease.record.lock().uploads.remove(id);
        }
    }
}
