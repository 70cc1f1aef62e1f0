//! The pace of background work that searches regions in batches and deletes what it finds: the
//! expiry of raw values and garbage collection.
//!
//! The pace follows the backlog:
//! - **Little garbage.** The part of a search that finds nothing is followed by a pause
//!   [`PAUSE_FACTOR`] times as long, so searching takes an eighth of a thread.
//! - **Much garbage.** There is no pause. The deletions of a *window* of batches are proposed, then
//!   all are awaited. A window has [`WINDOW_MIN`] batches, so that a client's write waits behind
//!   few deletions, plus as many as clients have written during the last window. So deletion is
//!   faster than writing, however long a write takes.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use metrics::Counter;

/// Keys that a full batch deletes.
const BATCH_KEYS: u64 = 256;
const _: () = assert!(BATCH_KEYS == txn::gc::find_garbage::KEYS_MAX as u64);
const _: () = assert!(BATCH_KEYS == raftstore::scan::EXPIRED_KEYS_MAX as u64);

/// Bounds of the number of batches in a window.
const WINDOW_MIN: u64 = 4;
const WINDOW_MAX: u64 = 64;

/// Rows that may be read without a pause for each key that is found.
const ROWS_PER_KEY: usize = 16;
const PAUSE_FACTOR: u32 = 7;
/// Shorter pauses are added up, because timers have this resolution.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// A search that takes this long has waited for the disk or a processor.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Tells when a proposed deletion is applied, or why it has failed.
pub(super) type Deletion = oneshot::Receiver<Result<(), String>>;

/// The search of one batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Search {
    pub(super) took: Duration,
    pub(super) rows: usize,
    /// Keys to delete.
    pub(super) found: usize,
}

impl Search {
    fn pause(&self) -> Duration {
        let rows = self.rows.max(1);
        let in_vain = rows.saturating_sub(self.found * ROWS_PER_KEY);
        (self.took.mul_f64(in_vain as f64 / rows as f64) * PAUSE_FACTOR).min(PAUSE_MAX)
    }
}

/// Runs a search on a blocking thread, as a bulk read. Returns its result and duration.
pub(super) async fn run_search<T: Send + 'static>(
    search: impl FnOnce() -> T + Send + 'static,
) -> Result<(T, Duration), String> {
    let timed = move || {
        let began = Instant::now();
        (engine::reads::in_bulk(search), began.elapsed())
    };
    tokio::task::spawn_blocking(timed).await.map_err(stopping)
}

fn stopping<E>(_: E) -> String {
    "the store is stopping".to_owned()
}

/// The pace of one round over the regions.
pub(super) struct Pace<'a> {
    /// Counts the keys that clients write and this work will have to delete.
    written: &'a Counter,
    /// The value of `written` when the window began.
    written_before: u64,
    window: u64,
    deletions: Vec<Deletion>,
    /// The sum of the pauses that were too short to be made.
    pause: Duration,
    rows_read: usize,
    keys_found: usize,
}

impl<'a> Pace<'a> {
    pub(super) fn new(written: &'a Counter) -> Pace<'a> {
        Pace {
            written,
            written_before: written.get(),
            window: WINDOW_MIN,
            deletions: Vec::new(),
            pause: Duration::ZERO,
            rows_read: 0,
            keys_found: 0,
        }
    }

    /// Whether the round has found a full batch or more, and was not mostly in vain.
    pub(super) fn has_found_much(&self) -> bool {
        self.keys_found as u64 >= BATCH_KEYS && self.keys_found * ROWS_PER_KEY >= self.rows_read
    }

    /// Waits until the next batch may begin. Fails if a deletion has failed.
    pub(super) async fn after_batch(
        &mut self,
        search: Search,
        deletion: Option<Deletion>,
    ) -> Result<(), String> {
        if let Some(deletion) = deletion {
            self.deletions.push(deletion);
        }
        self.rows_read += search.rows;
        self.keys_found += search.found;
        self.pause += search.pause();
        if self.pause >= PAUSE_MIN {
            tokio::time::sleep(std::mem::take(&mut self.pause)).await;
            // There is no backlog here, so the writes during the pause do not widen the window.
            self.written_before = self.written.get();
        }
        if self.deletions.len() as u64 >= self.window { self.end_window().await } else { Ok(()) }
    }

    /// Waits for all deletions, as is necessary at the end of a region. Fails if one has failed.
    pub(super) async fn end_window(&mut self) -> Result<(), String> {
        if self.deletions.is_empty() {
            return Ok(());
        }
        let mut outcome = Ok(());
        for deletion in self.deletions.drain(..) {
            outcome = outcome.and(deletion.await.map_err(stopping).flatten());
        }
        let written_now = self.written.get();
        let batches = (written_now - self.written_before).div_ceil(BATCH_KEYS);
        self.written_before = written_now;
        self.window = (WINDOW_MIN + batches).min(WINDOW_MAX);
        outcome
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    const TOOK: Duration = Duration::from_millis(2);
    const FULL: Search = Search { took: TOOK, rows: 256, found: 256 };

    /// Proposes full batches until the pace waits. Then clients write, and all deletions end with
    /// `outcome`. Returns the number of batches.
    fn window(pace: &mut Pace<'_>, written: u64, outcome: &Result<(), String>) -> u64 {
        let counter = pace.written;
        let mut applied = Vec::new();
        loop {
            let (sender, deletion) = oneshot::channel();
            applied.push(sender);
            let mut next = pin!(pace.after_batch(FULL, Some(deletion)));
            if next.as_mut().now_or_never().is_none() {
                let batches = applied.len() as u64;
                counter.add(written);
                applied.into_iter().for_each(|sender| sender.send(outcome.clone()).unwrap());
                assert_eq!(next.now_or_never().as_ref(), Some(outcome), "it does not pause");
                return batches;
            }
        }
    }

    #[test]
    fn a_window_deletes_more_than_clients_have_written_during_the_last() {
        let written = Counter::default();
        written.add(1_000_000);
        let mut pace = Pace::new(&written);
        let windows = [0, 5_000, 1_000_000, 0, 0].map(|keys| window(&mut pace, keys, &Ok(())));
        assert_eq!(windows, [WINDOW_MIN, WINDOW_MIN, WINDOW_MIN + 20, WINDOW_MAX, WINDOW_MIN]);
        assert_eq!(window(&mut pace, 0, &Err("not leader".to_owned())), WINDOW_MIN);
    }

    #[test]
    fn a_round_has_found_much_unless_it_has_read_mostly_in_vain() {
        let written = Counter::default();
        let found_much = |(rows_read, keys_found)| {
            Pace { rows_read, keys_found, ..Pace::new(&written) }.has_found_much()
        };
        assert_eq!([(256, 256), (4096, 256)].map(found_much), [true; 2]);
        assert_eq!([(0, 0), (10, 10), (4097, 256)].map(found_much), [false; 3]);
    }

    #[test]
    fn only_the_rows_that_are_read_in_vain_cause_a_pause() {
        let pause = |rows, found| Search { took: TOOK, rows, found }.pause();
        assert_eq!(pause(4096, 256), Duration::ZERO);
        assert_eq!(pause(10, 10), Duration::ZERO, "a batch of large values");
        assert_eq!(pause(4096, 128), TOOK * PAUSE_FACTOR / 2);
        assert_eq!(pause(4096, 0), TOOK * PAUSE_FACTOR);
        assert_eq!(pause(0, 0), TOOK * PAUSE_FACTOR, "only tombstones");
    }
}
