//! When a long-running process stops: on SIGINT or SIGTERM, when its parent process has ended, or
//! immediately after a panic.

use std::io::Read;

use tokio::signal::unix::{SignalKind, signal};

use crate::failure::Failure;

/// Resolves when the process should stop, with the reason. `with_parent`: also when stdin is
/// closed.
pub(crate) async fn requested(with_parent: bool) -> Result<&'static str, Failure> {
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Failure::io("SIGINT"))?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Failure::io("SIGTERM"))?;
    tokio::select! {
        _ = interrupt.recv() => Ok("SIGINT"),
        _ = terminate.recv() => Ok("SIGTERM"),
        () = parent_ended(with_parent) => Ok("the parent process has ended"),
    }
}

/// From now on SIGHUP has no effect: tokio never restores the default. Operators send it to make a
/// server read its files again, which ours do by themselves.
pub(crate) fn ignore_hangup() -> Result<(), Failure> {
    signal(SignalKind::hangup()).map(drop).map_err(Failure::io("SIGHUP"))
}

/// Waits for the end of stdin. The parent process holds the write end, so it is closed when the
/// parent has ended.
pub(crate) async fn parent_ended(with_parent: bool) {
    if !with_parent {
        return std::future::pending().await;
    }
    let (sender, closed) = tokio::sync::oneshot::channel::<()>();
    #[expect(
        clippy::disallowed_methods,
        reason = "a blocking read cannot be cancelled and must not delay the end of the runtime"
    )]
    std::thread::spawn(move || {
        let mut byte = [0];
        while matches!(std::io::stdin().lock().read(&mut byte), Ok(read) if read > 0) {}
        let _ = sender.send(());
    });
    let _ = closed.await;
}

/// Makes a panic in any thread abort the whole process, after the message was printed. A panic
/// means a violated invariant, and a process that continues without one of its threads could serve
/// wrong data.
pub(crate) fn abort_on_panic() {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default(info);
        std::process::abort();
    }));
}
