//! Connects the file system of RocksDB (`file_reads.cc`) to the thread on which it reads.
//!
//! RocksDB's own way not to wait, `ReadTier::BlockCache`, also refuses what is in the page cache,
//! which is usually far larger than the block cache.

use std::cell::RefCell;
use std::sync::Once;

use crate::reads::{self, Wait};

/// The replay of the write-ahead log is reported in steps of this size.
const REPLAY_STEP_BYTES: u64 = 32 << 20;

// SAFETY: `file_reads.cc` defines the function with these types. It only keeps the pointers, and
// the functions behind them may be called on any thread.
#[expect(unsafe_code, reason = "RocksDB's C API cannot wrap a file system")]
unsafe extern "C" {
    safe fn flotilla_observe_reads(
        is_attempt: extern "C" fn() -> bool,
        ask_to_wait: extern "C" fn(Wait) -> bool,
        on_log_read: extern "C" fn(u64),
    );
}

struct Replay {
    bytes: u64,
    report: Box<dyn FnMut(u64)>,
}

thread_local! {
    static REPLAY: RefCell<Option<Replay>> = const { RefCell::new(None) };
}

/// Runs `open`, which opens a database. `report` gets the bytes of its log that have been replayed.
pub(super) fn observing<T>(report: impl FnMut(u64) + 'static, open: impl FnOnce() -> T) -> T {
    static CONNECT: Once = Once::new();
    CONNECT.call_once(|| flotilla_observe_reads(is_attempt, ask_to_wait, on_log_read));
    REPLAY.set(Some(Replay { bytes: 0, report: Box::new(report) }));
    let opened = open();
    REPLAY.set(None);
    opened
}

extern "C" fn is_attempt() -> bool {
    reads::is_attempt()
}

extern "C" fn ask_to_wait(wait: Wait) -> bool {
    reads::ask_to_wait(wait)
}

extern "C" fn on_log_read(bytes: u64) {
    REPLAY.with_borrow_mut(|replay| {
        let Some(replay) = replay else { return };
        let steps_before = replay.bytes / REPLAY_STEP_BYTES;
        replay.bytes += bytes;
        if replay.bytes / REPLAY_STEP_BYTES > steps_before {
            (replay.report)(replay.bytes);
        }
    });
}
