//! Snapshots and iterators that ask after each piece of work whether the read may go on.
//!
//! A read starts on a network thread, which also serves all other clients. There it may take a
//! short time only ([`TimeLimit::Slice`]); then it fails with [`engine::Error::Interrupted`] and is
//! started again on a read thread, where it pauses for others instead ([`TimeLimit::RoundRobin`]).
//! So the code that reads has no positions to save, and a long read costs the network thread no
//! more than the slice.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::{Cf, Error, Iter, KeyRange, Result, Snapshot};
use tokio::time::Instant;

use super::run_queue::RunPermit;

/// Stepping to the next key takes about as long as copying this many bytes.
const STEP_BYTES: usize = 512;
/// The clock is read after this much work.
const CHECK_BYTES: usize = 16 * STEP_BYTES;
/// Deleted keys that a single movement of an iterator may step over within a slice.
const DELETED_MAX: u64 = 5_000;

/// How long a read may keep its thread.
#[derive(Clone)]
pub(super) enum TimeLimit {
    /// Until this time; `None` is unlimited.
    Slice { ends: Option<Instant> },
    /// As long as it takes, with pauses.
    RoundRobin(Arc<RunPermit>),
}

impl TimeLimit {
    pub(super) fn slice(length: Duration) -> TimeLimit {
        TimeLimit::Slice { ends: Instant::now().checked_add(length) }
    }

    fn check(&self) -> Result<()> {
        match self {
            TimeLimit::Slice { ends: None } => Ok(()),
            TimeLimit::Slice { ends: Some(ends) } if Instant::now() < *ends => Ok(()),
            TimeLimit::Slice { .. } => Err(Error::Interrupted),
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
        let inner = match self.time_limit {
            TimeLimit::Slice { ends: Some(_) } => {
                self.snapshot.iter_interruptible(cf, range, DELETED_MAX)
            }
            TimeLimit::Slice { ends: None } | TimeLimit::RoundRobin(_) => {
                self.snapshot.iter(cf, range)
            }
        };
        InterruptibleIter { inner, time_limit: &self.time_limit, work: Cell::new(0) }
    }
}

impl Snapshot for InterruptibleSnapshot {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.time_limit.check()?;
        self.snapshot.get(cf, key)
    }

    fn iter(&self, cf: Cf, range: KeyRange) -> Box<dyn Iter + '_> {
        Box::new(self.interruptible_iter(cf, range))
    }
}

pub(crate) struct InterruptibleIter<'a> {
    inner: Box<dyn Iter + 'a>,
    time_limit: &'a TimeLimit,
    /// Bytes read since the clock was, with [`STEP_BYTES`] for each step.
    work: Cell<usize>,
}

impl InterruptibleIter<'_> {
    fn stepped(&mut self, found: bool) -> Result<bool> {
        self.work.update(|work| work + STEP_BYTES);
        if self.work.get() >= CHECK_BYTES {
            self.work.set(0);
            self.time_limit.check()?;
        }
        Ok(found)
    }
}

impl Iter for InterruptibleIter<'_> {
    fn seek_to_first(&mut self) -> Result<bool> {
        self.time_limit.check()?;
        self.inner.seek_to_first()
    }

    fn seek_to_last(&mut self) -> Result<bool> {
        self.time_limit.check()?;
        self.inner.seek_to_last()
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool> {
        self.time_limit.check()?;
        self.inner.seek(key)
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool> {
        self.time_limit.check()?;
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
