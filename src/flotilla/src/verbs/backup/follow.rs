//! `backup follow`: starts a backup process, and runs it until a signal.

use std::io::ErrorKind;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use admin::text;
use backup::Host;
use backup::continuous::follow::{Follower, Options, Stopped};
use backup::system::S3Files;
use tokio::task::JoinSet;

use super::args::{FollowArgs, is_pipe};
use super::connect;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::shutdown;

/// The pause between two attempts to start.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn run(
    context: &mut Context,
    host: &Host,
    args: FollowArgs,
) -> Result<(), Failure> {
    let prefix = context.key(&args.prefix.unwrap_or_default())?;
    if is_pipe(&args.directory) {
        return Err(Failure::Usage("- is no directory".to_owned()));
    }
    let options = Options {
        prefix,
        without_etcd: args.without_etcd,
        keep: args.keep,
        location: location(&args.directory),
        piece_bytes: None,
    };

    let mut stop = pin!(shutdown::requested(false));
    // While the backup process is blocked in a call to its storage, only another task sees the
    // signal.
    let mut listener = JoinSet::new();
    let files = Arc::clone(&host.files);
    listener.spawn(async move { shutdown::requested(false).await.map(|_| files.stop_waiting()) });

    let connecting = async || connect(context).await;
    let Some(cluster) = start_step(connecting, args.wait, &mut stop).await? else { return Ok(()) };
    let opening =
        async || Ok(Follower::open(&cluster, host, &args.directory, options.clone()).await?);
    let Some(mut follower) = start_step(opening, args.wait, &mut stop).await? else {
        return Ok(());
    };

    tokio::select! {
        biased;
        signal = stop => signal?,
        error = Box::pin(follower.run()) => return Err(error.into()),
    };
    let stopped = Box::pin(follower.stop()).await;
    // The barrier of its watch would otherwise hold garbage collection back for a minute.
    context.settle(Duration::from_secs(1)).await;
    match stopped {
        Stopped::At(last) => {
            note(&format!("stopped; the backup reaches until {} ({last})", text::time(last)));
        }
        Stopped::InCopy => {
            note("stopped within a base or a backlog; the next start goes on with it")
        }
        Stopped::WithoutChain => {
            note("stopped without a last file; the next start saves a new base")
        }
        Stopped::WithoutLastFile => {
            note("stopped without a last file; its barrier stays, for the next start");
        }
    }
    Ok(())
}

/// Takes a step of the start. Returns `None` if `stop` resolves first.
async fn start_step<T>(
    mut step: impl AsyncFnMut() -> Result<T, Failure>,
    may_wait: bool,
    stop: impl Future<Output = Result<&'static str, node::Error>>,
) -> Result<Option<T>, Failure> {
    let attempts = async { if may_wait { repeat_during_outage(step).await } else { step().await } };
    tokio::select! {
        biased;
        signal = stop => signal?,
        outcome = Box::pin(attempts) => return outcome.map(Some),
    };
    note("stopped before the backup process has started");
    Ok(None)
}

async fn repeat_during_outage<T>(
    mut step: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut last_reason = String::new();
    loop {
        let reason = match step().await {
            Err(failure) if is_outage(&failure) => failure.to_string(),
            outcome => return outcome,
        };
        if reason != last_reason {
            note(&format!("warning: waiting to start: {reason}"));
            last_reason = reason;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Whether the cluster or the storage is unavailable, as in [`backup::Error::is_retryable`].
fn is_outage(failure: &Failure) -> bool {
    match failure {
        Failure::Client(error) => error.is_retryable(),
        Failure::Io { error, .. } => error.kind() == ErrorKind::HostUnreachable,
        _ => false,
    }
}

/// Names a directory so that it can be found from another machine.
fn location(directory: &Path) -> String {
    if S3Files::is_url(directory) {
        return text::path(directory).trim_end_matches('/').to_owned();
    }
    let absolute = std::path::absolute(directory).unwrap_or(directory.to_owned());
    let path = text::path(absolute.components().as_path());
    match nix::unistd::gethostname() {
        Ok(host) => format!("{}:{path}", host.display()),
        Err(_) => path,
    }
}
