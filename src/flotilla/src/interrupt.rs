//! Lets Ctrl-C end a command that is blocked in a system call.
//!
//! Once a command listens for the signal, it no longer ends the process, and the command reacts
//! only where it awaits something. So [`Stdin`] polls for input and for the signal in turn: a
//! thread that was left in a blocking read would also take the next line of the shell. For other
//! calls, such as a write to a pager that does not read on, [`exit_if_blocked`] ends the process.

use std::io::{self, BufRead, Read};
use std::os::fd::AsFd;
use std::task::{Context, Waker};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::runtime::Runtime;
use tokio::signal::ctrl_c;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

use crate::failure::Failure;
use crate::progress;

/// How long a command may take to react.
const REACTION_TIME: Duration = Duration::from_millis(300);

/// Ends the process with exit code 130 if Ctrl-C gets no reaction. The caller reacts by dropping
/// the returned value.
pub(crate) fn exit_if_blocked(runtime: &Runtime) -> oneshot::Sender<()> {
    let (reacted, reaction) = oneshot::channel();
    runtime.spawn(async move {
        // If no handler can be installed, Ctrl-C ends the process by itself.
        if ctrl_c().await.is_ok() && tokio::time::timeout(REACTION_TIME, reaction).await.is_err() {
            std::process::exit(Failure::Interrupted.code().into());
        }
    });
    reacted
}

/// Drops `work` on SIGTERM, so that it cleans up, and then fails with the signal's exit code.
pub(crate) async fn until_terminated(
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let kind = SignalKind::terminate();
    let mut terminate = signal(kind).map_err(Failure::io("SIGTERM"))?;
    tokio::select! {
        outcome = work => outcome,
        _ = terminate.recv() => Err(Failure::Child(128 + kind.as_raw_value() as u8)),
    }
}

/// Interval of the checks for Ctrl-C, in milliseconds.
const CHECK_INTERVAL_MS: u16 = 50;

/// Stdin, for one command at a time.
pub(crate) struct Stdin {
    interrupt: Signal,
    /// Bytes taken from the buffer of the standard library. Nothing may stay there: the operating
    /// system does not report it as readable.
    taken: Vec<u8>,
    returned: usize,
}

impl Stdin {
    /// Listens for Ctrl-C, so it must be called within the runtime.
    pub(crate) fn open() -> io::Result<Stdin> {
        progress::erase();
        let interrupt = signal(SignalKind::interrupt())?;
        Ok(Stdin { interrupt, taken: Vec::new(), returned: 0 })
    }

    fn wait(&mut self) -> io::Result<()> {
        loop {
            let is_readable = is_readable()?;
            // What is typed after Ctrl-C is for the next command.
            let mut context = Context::from_waker(Waker::noop());
            if self.interrupt.poll_recv(&mut context).is_ready() {
                return Err(io::Error::other(Failure::Interrupted));
            }
            if is_readable {
                return Ok(());
            }
        }
    }
}

impl Read for Stdin {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.returned == self.taken.len() {
            self.wait()?;
            let mut stdin = io::stdin().lock();
            self.taken.clear();
            self.taken.extend_from_slice(stdin.fill_buf()?);
            stdin.consume(self.taken.len());
            self.returned = 0;
        }
        let read = (&self.taken[self.returned..]).read(buffer)?;
        self.returned += read;
        Ok(read)
    }
}

/// Waits for input, for at most `CHECK_INTERVAL_MS`. The end of the input counts as readable.
fn is_readable() -> io::Result<bool> {
    let stdin = io::stdin();
    let mut files = [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)];
    match poll(&mut files, PollTimeout::from(CHECK_INTERVAL_MS)) {
        Ok(ready) => Ok(ready > 0),
        Err(Errno::EINTR) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
