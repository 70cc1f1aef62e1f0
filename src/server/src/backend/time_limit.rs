//! Snapshots and iterators that ask after each piece of work whether the read may go on.
//!
//! A read starts on a network thread, which also serves all other clients. There it may take a
//! short time only ([`TimeLimit::Slice`]); then it fails with [`engine::Error::Interrupted`] and is
//! started again on a read thread, where it pauses for others instead ([`TimeLimit::RoundRobin`]).
//! So the code that reads has no positions to save, and a long read costs the network thread no
//! more than the slice. Transactional commands do the same, and start again on their worker.
//!
//! On a disk thread most of the time is waiting, so there the work counts ([`TimeLimit::Work`]).

use std::cell::Cell;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use engine::{Cf, Error, Iter, KeyRange, Result, Snapshot};
use tokio::time::Instant;

use super::run_queue::RunPermit;

/// Stepping to the next key takes about as long as copying this many bytes.
const STEP_BYTES: usize = 512;
/// The clock is read after this much work.
const CHECK_BYTES: usize = 16 * STEP_BYTES;
/// Deleted keys that a single movement of an iterator may step over within a slice. The clock
/// is read after 16 steps, which then take about a slice at most.
pub(crate) const DELETED_MAX: u64 = 1_000;
/// Checks that a [`TimeLimit::LateSlice`] passes before its time counts. A request needs two for
/// each key.
const FREE_CHECKS: u32 = 16;
/// The work of a read on a disk thread: about 2,000 rows or look-ups, and fewer large ones.
const WORK_BYTES_MAX: usize = 1 << 20;

/// How long a read may keep its thread.
pub(crate) enum TimeLimit {
    /// The read may run until this time; `None` is unlimited.
    Slice { ends: Option<Instant> },
    /// A slice that begins after [`FREE_CHECKS`], so that a usual request for few keys reads no
    /// clock and does not change threads because its own was descheduled.
    LateSlice { length: Duration, checks: AtomicU32, began: OnceLock<Instant> },
    /// The read may take any time for [`WORK_BYTES_MAX`].
    Work { done_bytes: AtomicUsize },
    /// The read may take any time, but pauses for other long reads.
    RoundRobin(Arc<RunPermit>),
}

impl TimeLimit {
    pub(super) fn slice(length: Duration) -> TimeLimit {
        TimeLimit::Slice { ends: Instant::now().checked_add(length) }
    }

    pub(super) fn late_slice(length: Duration) -> TimeLimit {
        TimeLimit::LateSlice { length, checks: AtomicU32::new(0), began: OnceLock::new() }
    }

    pub(crate) fn little_work() -> TimeLimit {
        TimeLimit::Work { done_bytes: AtomicUsize::new(0) }
    }

    /// Lowers the number of deleted keys that one movement of an iterator may step over. As for the
    /// engine, 0 is unlimited.
    fn deleted_max(&self, asked: u64) -> u64 {
        match self {
            TimeLimit::Slice { ends: None } | TimeLimit::RoundRobin(_) => asked,
            _ if asked == 0 => DELETED_MAX,
            _ => asked.min(DELETED_MAX),
        }
    }

    /// `work_bytes` is the work since the last check.
    fn check(&self, work_bytes: usize) -> Result<()> {
        match self {
            TimeLimit::Slice { ends: None } => Ok(()),
            TimeLimit::Slice { ends: Some(ends) } if Instant::now() < *ends => Ok(()),
            TimeLimit::Slice { .. } => Err(Error::Interrupted),
            TimeLimit::LateSlice { length, checks, began } => {
                let is_over = checks.fetch_add(1, Ordering::Relaxed) >= FREE_CHECKS
                    && began.get_or_init(Instant::now).elapsed() >= *length;
                if is_over { Err(Error::Interrupted) } else { Ok(()) }
            }
            TimeLimit::Work { done_bytes } => {
                let is_over = done_bytes.fetch_add(work_bytes, Ordering::Relaxed) > WORK_BYTES_MAX;
                if is_over { Err(Error::Interrupted) } else { Ok(()) }
            }
            TimeLimit::RoundRobin(turn) => turn.pause_if_due(),
        }
    }
}

pub(super) struct InterruptibleSnapshot {
    snapshot: Arc<dyn Snapshot>,
    time_limit: TimeLimit,
}

impl InterruptibleSnapshot {
    pub(super) fn new(snapshot: Arc<dyn Snapshot>, time_limit: TimeLimit) -> InterruptibleSnapshot {
        InterruptibleSnapshot { snapshot, time_limit }
    }

    pub(super) fn interruptible_iter(&self, cf: Cf, range: KeyRange) -> InterruptibleIter<'_> {
        self.timed(self.snapshot.iter_interruptible(cf, range, self.time_limit.deleted_max(0)))
    }

    fn timed<'a>(&'a self, inner: Box<dyn Iter + 'a>) -> InterruptibleIter<'a> {
        InterruptibleIter { inner, time_limit: &self.time_limit, work: Cell::new(0) }
    }
}

impl Snapshot for InterruptibleSnapshot {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.time_limit.check(STEP_BYTES)?;
        let value = self.snapshot.get(cf, key)?;
        if let (TimeLimit::Work { done_bytes }, Some(value)) = (&self.time_limit, &value) {
            done_bytes.fetch_add(value.len(), Ordering::Relaxed);
        }
        Ok(value)
    }

    fn iter(&self, cf: Cf, range: KeyRange) -> Box<dyn Iter + '_> {
        Box::new(self.interruptible_iter(cf, range))
    }

    fn iter_interruptible(&self, cf: Cf, range: KeyRange, deleted_max: u64) -> Box<dyn Iter + '_> {
        let deleted_max = self.time_limit.deleted_max(deleted_max);
        Box::new(self.timed(self.snapshot.iter_interruptible(cf, range, deleted_max)))
    }

    fn iter_versions(&self, range: KeyRange, deleted_max: u64) -> Box<dyn Iter + '_> {
        let deleted_max = self.time_limit.deleted_max(deleted_max);
        Box::new(self.timed(self.snapshot.iter_versions(range, deleted_max)))
    }
}

pub(crate) struct InterruptibleIter<'a> {
    inner: Box<dyn Iter + 'a>,
    time_limit: &'a TimeLimit,
    /// Bytes read since the last look at the clock, with [`STEP_BYTES`] for each step.
    work: Cell<usize>,
}

impl InterruptibleIter<'_> {
    fn stepped(&mut self, found: bool) -> Result<bool> {
        self.work.update(|work| work + STEP_BYTES);
        if self.work.get() >= CHECK_BYTES {
            self.time_limit.check(self.work.take())?;
        }
        Ok(found)
    }
}

impl Iter for InterruptibleIter<'_> {
    fn seek_to_first(&mut self) -> Result<bool> {
        self.time_limit.check(STEP_BYTES + self.work.take())?;
        self.inner.seek_to_first()
    }

    fn seek_to_last(&mut self) -> Result<bool> {
        self.time_limit.check(STEP_BYTES + self.work.take())?;
        self.inner.seek_to_last()
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        self.time_limit.check(STEP_BYTES + self.work.take())?;
        self.inner.seek(key)
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool> {
        self.time_limit.check(STEP_BYTES + self.work.take())?;
        self.inner.seek_for_prev(key)
    }

    fn next(&mut self) -> Result<bool> {
        let found = self.inner.next()?;
        self.stepped(found)
    }

    fn prev(&mut self) -> Result<bool> {
        let found = self.inner.prev()?;
        self.stepped(found)
    }

    fn valid(&self) -> bool {
        self.inner.valid()
    }

    fn key(&self) -> &[u8] {
        self.inner.key()
    }

    fn value(&self) -> &[u8] {
        let value = self.inner.value();
        self.work.update(|work| work + value.len());
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_slice_counts_time_only_after_its_free_checks() {
        let passed = |length| {
            let limit = TimeLimit::late_slice(length);
            (0..100).take_while(|_| limit.check(STEP_BYTES).is_ok()).count()
        };
        assert_eq!(passed(Duration::ZERO), FREE_CHECKS as usize);
        assert_eq!(passed(Duration::from_secs(3600)), 100);
    }
}
