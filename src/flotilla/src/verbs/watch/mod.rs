//! `watch`: prints the changes of a key or a range, or runs a command for each.
//!
//! A watch outlasts every failure of the cluster: it says on stderr what holds it back, and goes
//! on. It ends with an error when its cursor is too old, or lies before a break in history.
//!
//! Tests: `tests/processes/watch.rs`.

mod etcd;
mod sink;

use std::ffi::OsString;
use std::num::NonZero;
use std::time::Duration;

use client::database::{ErrorKind, RawChange, Results};
use client::{Database, KeyRange};
use proto::cursor::Cursor;

use self::sink::{Event, Sink};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::past_time;
use crate::progress;
use crate::space::{Space, Wanted};
use crate::timestamp_arg::{self, TimestampArg};

/// Pause after a failure that has come at once.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The key to watch [default: all keys]
    #[arg(conflicts_with = "prefix")]
    key: Option<String>,
    /// Watch all keys with this prefix
    #[arg(long, short)]
    prefix: Option<String>,
    /// Watch transactional data from after this: a cursor that a watch has printed, 'now', '5m
    /// ago', a time, or a timestamp. Raw data has no history
    #[arg(long, value_name = "WHEN|CURSOR", value_parser = timestamp_arg::parse)]
    from: Option<TimestampArg>,
    /// End after this many changes, and the others of the same commit
    #[arg(long, short, value_name = "COUNT")]
    limit: Option<NonZero<u64>>,
    /// Run this for each change, with the value on stdin, and WATCH_OP, WATCH_KEY and
    /// WATCH_COMMIT_TS set. If it fails, the watch ends with its exit code
    #[arg(last = true)]
    pub(super) command: Vec<OsString>,
}

pub(crate) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let range = match (&args.key, &args.prefix) {
        (Some(key), _) if key.is_empty() => {
            return Err(Failure::Usage(
                "the key is empty; without one, all keys are watched".into(),
            ));
        }
        (Some(key), _) => KeyRange::key(context.key(key)?),
        (None, prefix) => KeyRange::prefix(context.key(prefix.as_deref().unwrap_or_default())?),
    };
    context.refuse_with_etcd("--from", args.from.is_some())?;
    let mut sink = Sink::new(&context.output, args.command, args.limit)?;
    let db = context.database().await?;
    progress::end();
    if context.options.etcd {
        return etcd::run(context, range, &mut sink).await;
    }
    if context.space(args.from) == Space::Raw {
        return watch_raw(context, &db, range, &mut sink).await;
    }
    let after = past_time::resolve(&db, "--from", args.from.unwrap_or(TimestampArg::Now)).await?;
    watch_history(&db, range, after, &mut sink).await
}

async fn watch_history(
    db: &Database,
    range: KeyRange,
    after: u64,
    sink: &mut Sink,
) -> Result<(), Failure> {
    let cursor = |timestamp| Cursor { timestamp, cluster_id: db.cluster_id() };
    let mut watch = db.watch(range, after);
    sink.reach(cursor(after), true)?;
    while !sink.is_done() {
        let commits = next_with_retries(&mut watch).await.inspect_err(|_| sink.forget_cursor())?;
        for commit in commits.changes.chunk_by(|a, b| a.commit_ts == b.commit_ts) {
            for change in commit {
                let times = Some((change.start_ts, change.commit_ts));
                sink.send(Event { key: &change.key, value: change.value.as_ref(), times }).await?;
            }
            sink.reach(cursor(commit[0].commit_ts), sink.is_done())?;
            if sink.is_done() {
                return Ok(());
            }
        }
        sink.reach(cursor(commits.cursor), true)?;
    }
    Ok(())
}

async fn watch_raw(
    context: &Context,
    db: &Database,
    range: KeyRange,
    sink: &mut Sink,
) -> Result<(), Failure> {
    note(
        "note: raw data have no history, so this shows the present values and then the newest \
         ones, and may skip some in between. --txn shows every commit of transactional data",
    );
    let mut watch = db.raw().watch(range.clone());
    let mut changes = next_with_retries(&mut watch).await?;
    if changes.is_empty() {
        context.note_other_space(None, Wanted::Range(range.into())).await;
    }
    loop {
        for RawChange { key, value, .. } in &changes {
            sink.send(Event { key, value: value.as_ref(), times: None }).await?;
            if sink.is_done() {
                return sink.flush();
            }
        }
        sink.flush()?;
        changes = next_with_retries(&mut watch).await?;
    }
}

async fn next_with_retries<T>(watch: &mut Results<'_, T>) -> Result<T, Failure> {
    loop {
        match watch.next().await.expect("a watch ends only after an error that is not retried") {
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                note(&format!("warning: {error}"))
            }
            outcome => return Ok(outcome?),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
