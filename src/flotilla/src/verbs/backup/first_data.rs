//! The backup from which `init` fills a new cluster.

use std::path::PathBuf;
use std::sync::Arc;

use admin::{SystemClock, TimestampArg};
use backup::Host;
use backup::restore::{self, Restore};

use super::args::{ExistingArgs, SelectionArgs, is_pipe, path_parser};
use super::{connect, files_at, report, selection};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::timestamp_arg;

#[derive(Debug, clap::Args)]
#[command(
    mut_arg("replace", |arg| arg.requires("from")),
    mut_arg("overwrite", |arg| arg.requires("from"))
)]
pub(crate) struct FirstDataArgs {
    /// Restore this backup before any client gets an answer: a file, a directory, either of them
    /// as s3://bucket/path, or - for stdin
    #[arg(long, value_name = "BACKUP", value_parser = path_parser())]
    from: Option<PathBuf>,
    /// The moment of a continuous backup [default: the last restorable one]
    #[arg(long, value_name = "TIME", value_parser = timestamp_arg::parse, requires = "from")]
    at: Option<TimestampArg>,
    /// Accept a moment that `backup list` leaves out
    #[arg(long, requires = "from")]
    allow_inexact: bool,
    #[command(flatten)]
    existing: ExistingArgs,
}

pub(crate) struct FirstData {
    host: Host,
    backup: SelectionArgs,
    existing: ExistingArgs,
}

impl FirstData {
    /// Fails unless there is a backup at the path, so that a typing error founds no cluster.
    pub(crate) async fn find(
        context: &Context,
        args: FirstDataArgs,
    ) -> Result<Option<FirstData>, Failure> {
        let FirstDataArgs { from, at, allow_inexact, existing } = args;
        let Some(path) = from else { return Ok(None) };
        let files = files_at(&path)?;
        let host = Host { files, clock: Arc::new(SystemClock), observer: Arc::new(report::Stderr) };
        if !is_pipe(&path) {
            backup::list::list(&host, path.clone(), context.key("")?).await?;
        }
        let backup = SelectionArgs { path, at, prefix: None, without_etcd: false, allow_inexact };
        Ok(Some(FirstData { host, backup, existing }))
    }

    /// Restores the backup, or goes on with that. Watchers of etcd's API may know later revisions
    /// than it has, so their revision is raised.
    pub(crate) async fn restore(self, context: &Context) -> Result<(), Failure> {
        let context = &mut context.for_restore().await?;
        let cluster = &connect(context).await?;
        let selection = selection(context, self.backup)?;
        let options = restore::Options { resume: true, existing: self.existing.into() };
        let restored = Restore { cluster, host: &self.host }.run(selection, options).await?;
        report::note_fields(&restored.backup.path, &restored.backup.summary);
        for prefix in &restored.backup.gateway_prefixes {
            let prefix = String::from_utf8_lossy(prefix);
            let client = context.client().await?;
            let revision = etcd::admin::raise_revision(&client, &prefix, None).await?;
            note(&format!("etcd's API continues at revision {revision}"));
        }
        Ok(())
    }
}
