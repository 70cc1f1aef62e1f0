//! Keeps garbage collection from passing the snapshots and transactions of a client.
//!
//! Each of them is listed in memory while it lives, which costs no call. A task runs while the list
//! has entries, and keeps one [`Barrier`] at the oldest *long* reader: a snapshot that has lived
//! for [`LONG`], or a transaction that has also lived for half the life time of versions.
//! Transactions are many, and each change of a barrier is a write at the scheduler.
//!
//! Without long readers the task makes no call; with them, about two in each [`RENEW_INTERVAL`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::barriers::{READER_PREFIX, RENEWED_TTL_SECONDS};
use proto::flotillapb::gc_request::{Change, SetBarrier};

use crate::core::Instant;
use crate::error::Result;
use crate::timestamp::physical_ms;
use crate::transport::{TaskHandle, Transport};

/// The age from which a reader is long. Together with [`CHECK_INTERVAL`] it must stay below the
/// shortest life time of versions, one second.
const LONG: Duration = Duration::from_millis(400);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// How long a snapshot counts as a reader after a page of it, for a caller that keeps no reader.
const LINGER: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReaderKind {
    Snapshot,
    Transaction,
}

/// The timestamp of a reader, and a number that tells readers with the same timestamp apart.
type ReaderId = (u64, u64);

/// The age that a reader had when it was listed. It may be older than the client's clock.
#[derive(Clone, Copy, Debug)]
struct Age {
    listed_at: Instant,
    age: Duration,
}

impl Age {
    fn at(self, now: Instant) -> Duration {
        self.age + now.since(self.listed_at)
    }
}

#[derive(Debug, Default)]
struct ReaderList {
    /// The running readers.
    live: BTreeMap<ReaderId, (ReaderKind, Age)>,
    /// For each second of timestamps, the oldest reader that lingers, and when it ends.
    lingering: BTreeMap<u64, (ReaderId, Instant)>,
    last_number: u64,
    has_task: bool,
}

/// What the scheduler has last reported.
#[derive(Clone, Copy, Debug, Default)]
struct GcState {
    safe_point: u64,
    life: Duration,
}

impl ReaderList {
    /// Keeps a reader of `timestamp`, or of an older one in the same second, until [`LINGER`] ends.
    fn linger(&mut self, timestamp: u64, age: Duration, now: Instant) {
        // No other reader has the number 0.
        let new = (timestamp, 0);
        let (id, until) =
            self.lingering.entry(physical_ms(timestamp) / 1_000).or_insert((new, now));
        *until = now + LINGER;
        if new <= *id {
            self.live.remove(id);
            self.live.insert(new, (ReaderKind::Transaction, Age { listed_at: now, age }));
            *id = new;
        }
    }

    fn end_lingering(&mut self, now: Instant) {
        for (_, (id, _)) in self.lingering.extract_if(.., |_, (_, until)| *until <= now) {
            self.live.remove(&id);
        }
    }

    /// The timestamp of the oldest long reader that the safe point has not passed.
    fn oldest_long(&self, gc: GcState, now: Instant) -> Option<u64> {
        let mut readable = self.live.range((gc.safe_point, 0)..);
        let long = readable.find(|(_, (kind, age))| match kind {
            ReaderKind::Snapshot => age.at(now) >= LONG,
            ReaderKind::Transaction => age.at(now) >= LONG.max(gc.life / 2),
        });
        long.map(|((timestamp, _), _)| *timestamp)
    }
}

#[derive(Debug, Default)]
struct Held {
    gc: GcState,
    /// Until this time the scheduler is called only to move the barrier to an older reader.
    next_round: Option<Instant>,
    /// The timestamp that was last asked for, even if that has failed.
    asked: Option<u64>,
    has_failed: bool,
    barrier: Option<Barrier>,
}

/// The readers of a client and its clones.
#[derive(Debug)]
pub(crate) struct Readers {
    transport: Arc<dyn Transport>,
    barrier_name: String,
    list: Mutex<ReaderList>,
    held: tokio::sync::Mutex<Held>,
}

/// A reader's entry in the list. Dropping it removes the entry.
#[derive(Debug)]
pub(crate) struct Reader {
    readers: Arc<Readers>,
    id: ReaderId,
}

impl Reader {
    /// Leaves the list early, because something else keeps the versions.
    pub(crate) fn leave(&self) {
        self.readers.list.lock().live.remove(&self.id);
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.leave();
    }
}

impl Readers {
    pub(crate) fn new(transport: Arc<dyn Transport>) -> Arc<Readers> {
        let random = transport.random();
        let barrier_name = format!("{READER_PREFIX}{}-{random:016x}", std::process::id());
        let list = Default::default();
        let held = Default::default();
        Arc::new(Readers { transport, barrier_name, list, held })
    }

    pub(crate) fn add(self: &Arc<Self>, kind: ReaderKind, timestamp: u64) -> Reader {
        self.add_aged(kind, timestamp, Duration::ZERO)
    }

    /// Adds a reader that counts as having lived for `age`.
    pub(crate) fn add_aged(
        self: &Arc<Self>,
        kind: ReaderKind,
        timestamp: u64,
        age: Duration,
    ) -> Reader {
        let age = Age { listed_at: self.transport.now(), age };
        let mut list = self.list.lock();
        list.last_number += 1;
        let id = (timestamp, list.last_number);
        list.live.insert(id, (kind, age));
        self.start_task(&mut list);
        Reader { readers: Arc::clone(self), id }
    }

    /// Notes that a page was read at a timestamp of this age, and that another one may follow.
    pub(crate) fn linger(self: &Arc<Self>, timestamp: u64, age: Duration) {
        if age >= LONG {
            let mut list = self.list.lock();
            list.linger(timestamp, age, self.transport.now());
            self.start_task(&mut list);
        }
    }

    fn start_task(self: &Arc<Self>, list: &mut ReaderList) {
        if !std::mem::replace(&mut list.has_task, true) {
            self.transport.spawn(Box::pin(Arc::clone(self).watch()));
        }
    }

    /// Keeps the barrier up to date, until there is neither a reader nor a barrier.
    async fn watch(self: Arc<Self>) {
        loop {
            self.transport.sleep(CHECK_INTERVAL).await;
            self.list.lock().end_lingering(self.transport.now());
            let mut held = self.held.lock().await;
            self.update(&mut held).await;
            let mut list = self.list.lock();
            if list.live.is_empty() && held.asked.is_none() {
                list.has_task = false;
                return;
            }
        }
    }

    fn oldest_long(&self, gc: GcState) -> Option<u64> {
        self.list.lock().oldest_long(gc, self.transport.now())
    }

    /// Moves the barrier to an older reader at once, and otherwise once in a round.
    async fn update(&self, held: &mut Held) {
        let is_round = held.next_round.is_none_or(|next| self.transport.now() >= next);
        if is_round && self.oldest_long(GcState { life: Duration::ZERO, ..held.gc }).is_some() {
            if let Ok(state) = self.transport.gc(None, RENEW_INTERVAL).await {
                let safe_point = state.safe_point;
                let life = Duration::from_millis(state.life_ms);
                held.gc = GcState { safe_point, life };
            }
            held.next_round = Some(self.transport.now() + RENEW_INTERVAL);
        }
        let wanted = self.oldest_long(held.gc);
        let is_older = wanted.unwrap_or(u64::MAX) < held.asked.unwrap_or(u64::MAX);
        if is_older || (is_round && (wanted != held.asked || held.has_failed)) {
            self.move_barrier(held, wanted).await;
        }
    }

    /// After a failure the barrier stays where it was, and the next round tries again.
    async fn move_barrier(&self, held: &mut Held, wanted: Option<u64>) {
        held.asked = wanted;
        held.has_failed = false;
        if let Some(timestamp) = wanted {
            let name = self.barrier_name.clone();
            match Barrier::set(&self.transport, name, timestamp, RENEW_INTERVAL).await {
                Ok(barrier) => held.barrier = Some(barrier),
                Err(_) => held.has_failed = true,
            }
        } else if let Some(barrier) = held.barrier.take() {
            barrier.release().await;
        }
    }

    pub(crate) async fn version_life(&self) -> Duration {
        self.held.lock().await.gc.life
    }

    /// Removes the barrier if no reader needs it.
    pub(crate) async fn release_unused(&self) {
        let mut held = self.held.lock().await;
        if self.oldest_long(held.gc).is_none() {
            self.move_barrier(&mut held, None).await;
        }
    }
}

/// Keeps the versions of a timestamp readable; see [`crate::Snapshot::hold`]. Once it is dropped,
/// or its process is stopped, it expires within a minute. If the safe point then passes it, stores
/// refuse the reads: they fail, and are never wrong.
#[derive(Debug)]
#[must_use = "a barrier that is dropped expires"]
pub struct Barrier {
    transport: Arc<dyn Transport>,
    name: String,
    /// The task that renews the barrier. It ends when the barrier is dropped.
    renewal: TaskHandle<()>,
}

impl Barrier {
    /// Sets the barrier, or moves one of this name.
    pub(crate) async fn set(
        transport: &Arc<dyn Transport>,
        name: String,
        timestamp: u64,
        budget: Duration,
    ) -> Result<Barrier> {
        let ttl_seconds = RENEWED_TTL_SECONDS;
        let set = Change::Barrier(SetBarrier { name: name.clone(), timestamp, ttl_seconds });
        transport.gc(Some(set.clone()), budget).await?;
        let renewing = Arc::clone(transport);
        let renewal = transport.spawn_owned(async move {
            loop {
                renewing.sleep(RENEW_INTERVAL).await;
                // After a failure the barrier lives long enough for several more attempts.
                let _ = renewing.gc(Some(set.clone()), RENEW_INTERVAL).await;
            }
        });
        Ok(Barrier { transport: Arc::clone(transport), name, renewal })
    }

    /// Removes the barrier. If the scheduler does not answer within seconds, it expires instead.
    pub async fn release(self) {
        let Barrier { transport, name, renewal } = self;
        drop(renewal);
        let remove = Change::Barrier(SetBarrier { name, timestamp: 0, ttl_seconds: 0 });
        transport.within(RENEW_INTERVAL, transport.gc(Some(remove), RENEW_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_barrier_is_for_the_oldest_long_reader_that_can_still_read() {
        let began = Instant(0);
        let age = Age { listed_at: began, age: Duration::ZERO };
        let mut list = ReaderList::default();
        list.live.insert((5, 1), (ReaderKind::Snapshot, age));
        list.live.insert((10, 2), (ReaderKind::Transaction, age));
        list.live.insert((20, 3), (ReaderKind::Snapshot, age));
        let gc = GcState { safe_point: 10, life: Duration::from_secs(600) };
        let after = |ms| list.oldest_long(gc, began + Duration::from_millis(ms));
        assert_eq!([399, 400, 299_999, 300_000].map(after), [None, Some(20), Some(20), Some(10)]);
    }

    #[test]
    fn a_snapshot_lingers_for_a_minute_after_its_last_page() {
        let began = Instant(0);
        let at = |seconds| began + Duration::from_secs(seconds);
        let gc = GcState { safe_point: 0, life: Duration::from_secs(600) };
        let mut list = ReaderList::default();
        list.linger(7, Duration::from_secs(290), at(290));
        list.linger(5, Duration::from_secs(295), at(295));
        list.linger(6, Duration::from_secs(299), at(299));
        assert_eq!(list.live.len(), 1, "they share a second");
        let held = [299, 300, 358, 359].map(|seconds| {
            list.end_lingering(at(seconds));
            list.oldest_long(gc, at(seconds))
        });
        assert_eq!(held, [None, Some(5), Some(5), None]);
    }
}
