//! How the reads of a thread use the disk and the cache.
//!
//! A thread that serves many clients must not wait for the disk on behalf of one. It makes an
//! *attempt* ([`without_waiting`]), which succeeds if all data are in memory, and otherwise leaves
//! the read to another thread. A *bulk read* ([`in_bulk`]) passes much data once, so it must not
//! displace what others need from the cache.
//!
//! These are properties of a thread and not of a snapshot: one snapshot serves an attempt and its
//! repetition, and the code in between needs to know of neither.

use std::cell::{Cell, RefCell};
use std::thread::LocalKey;

use crate::{Error, Result};

/// An attempt has needed data that are not in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NeedsDisk;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    None,
    WithoutWaiting,
    WithoutLargeBlocks,
    Refused,
}

/// What a read is about to wait for. `file_reads.cc` has the same numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(u8)]
pub enum Wait {
    /// A block of the usual size is read.
    Block = 0,
    /// A block of more than 256 KiB is read, which holds a large value.
    LargeBlock = 1,
    /// A file is opened.
    File = 2,
}

type WaitObserver = Option<Box<dyn Fn(Wait)>>;

thread_local! {
    static ATTEMPT: Cell<Attempt> = const { Cell::new(Attempt::None) };
    static IS_BULK: Cell<bool> = const { Cell::new(false) };
    static ON_WAIT: RefCell<WaitObserver> = const { RefCell::new(None) };
}

/// Runs `read`, which must not write to an engine. From the first time that it needs the disk, its
/// reads fail with [`Error::Interrupted`], and whatever it returns is dropped.
pub fn without_waiting<T>(read: impl FnOnce() -> T) -> std::result::Result<T, NeedsDisk> {
    attempt(Attempt::WithoutWaiting, read)
}

/// Like [`without_waiting`], but only a [large block](Wait::LargeBlock) ends it. Many threads can
/// do this at once in little memory.
pub fn without_large_blocks<T>(read: impl FnOnce() -> T) -> std::result::Result<T, NeedsDisk> {
    attempt(Attempt::WithoutLargeBlocks, read)
}

fn attempt<T>(kind: Attempt, read: impl FnOnce() -> T) -> std::result::Result<T, NeedsDisk> {
    let _restore = Restore::replace(&ATTEMPT, kind);
    let value = read();
    check_attempt().map(|()| value).map_err(|_| NeedsDisk)
}

/// Runs `read`. Its iterators over ranges use the cache, but add nothing to it. Look-ups of single
/// keys still do, or each would read its index and filter again.
pub fn in_bulk<T>(read: impl FnOnce() -> T) -> T {
    let _restore = Restore::replace(&IS_BULK, true);
    read()
}

/// Whether this thread is within [`in_bulk`].
pub fn is_bulk() -> bool {
    IS_BULK.get()
}

/// Runs `read`, and calls `on_wait` each time before it waits for the disk. The engine may hold
/// locks then, so `on_wait` must neither wait for another reader nor read.
pub fn observing_waits<T>(on_wait: impl Fn(Wait) + 'static, read: impl FnOnce() -> T) -> T {
    struct RestoreObserver(WaitObserver);

    impl Drop for RestoreObserver {
        fn drop(&mut self) {
            ON_WAIT.set(self.0.take());
        }
    }

    let _restore = RestoreObserver(ON_WAIT.replace(Some(Box::new(on_wait))));
    read()
}

/// Whether this thread must not wait for anything.
pub(crate) fn is_attempt() -> bool {
    matches!(ATTEMPT.get(), Attempt::WithoutWaiting | Attempt::Refused)
}

/// An engine calls this before it waits for the disk. Returns whether it may.
pub(crate) fn ask_to_wait(wait: Wait) -> bool {
    match (ATTEMPT.get(), wait) {
        (Attempt::None, _) | (Attempt::WithoutLargeBlocks, Wait::Block) => {}
        // No read may fail while a file is opened, or it might stay open without its filter.
        (Attempt::WithoutLargeBlocks, Wait::File) => ATTEMPT.set(Attempt::None),
        _ => {
            ATTEMPT.set(Attempt::Refused);
            return false;
        }
    }
    ON_WAIT.with_borrow(|observer| observer.iter().for_each(|on_wait| on_wait(wait)));
    true
}

/// An engine calls this after each read, before it looks at the result. So nothing depends on how
/// the code between the disk and here has treated a refusal.
pub(crate) fn check_attempt() -> Result<()> {
    match ATTEMPT.get() {
        Attempt::Refused => Err(Error::Interrupted),
        Attempt::None | Attempt::WithoutWaiting | Attempt::WithoutLargeBlocks => Ok(()),
    }
}

/// Gives a variable of the thread its earlier value back, also after a panic.
struct Restore<T: Copy + 'static> {
    variable: &'static LocalKey<Cell<T>>,
    earlier: T,
}

impl<T: Copy> Restore<T> {
    fn replace(variable: &'static LocalKey<Cell<T>>, value: T) -> Restore<T> {
        Restore { variable, earlier: variable.replace(value) }
    }
}

impl<T: Copy> Drop for Restore<T> {
    fn drop(&mut self) {
        self.variable.set(self.earlier);
    }
}
