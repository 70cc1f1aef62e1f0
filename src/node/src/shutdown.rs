//! When a long-running process stops: on SIGINT or SIGTERM, when its parent process has ended, or
//! immediately after a panic.

use std::io::Read;

use futures::future::BoxFuture;
use slog::{Logger, info};
use tokio::signal::unix::{SignalKind, signal};

use crate::error::Error;

/// Resolves when the process should stop, with the reason. `with_parent`: also when stdin is
/// closed.
pub async fn requested(with_parent: bool) -> Result<&'static str, Error> {
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Error::io("SIGINT"))?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Error::io("SIGTERM"))?;
    tokio::select! {
        _ = interrupt.recv() => Ok("SIGINT"),
        _ = terminate.recv() => Ok("SIGTERM"),
        () = parent_ended(with_parent) => Ok("the parent process has ended"),
    }
}

/// [`requested`] as the `stop` of a server, which logs the reason.
pub fn logged(with_parent: bool, logger: Logger) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        match requested(with_parent).await {
            Ok(reason) => info!(logger, "stopping"; "reason" => reason),
            Err(error) => info!(logger, "cannot receive signals"; "error" => %error),
        }
    })
}

/// From now on SIGHUP has no effect: tokio never restores the default. Operators send it to make a
/// server read its files again, which ours do by themselves.
pub fn ignore_hangup() -> Result<(), Error> {
    signal(SignalKind::hangup()).map(drop).map_err(Error::io("SIGHUP"))
}

/// Waits for the end of stdin. The parent process holds the write end, so it is closed when the
/// parent has ended.
pub async fn parent_ended(with_parent: bool) {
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
pub fn abort_on_panic() {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default(info);
        std::process::abort();
    }));
}
