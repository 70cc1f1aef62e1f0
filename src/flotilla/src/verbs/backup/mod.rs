//! `backup save|follow|list|verify|restore|end`: the verbs of the crate [`backup`].

mod args;
mod first_data;
mod follow;
mod report;
mod restricted;

use std::io::{self, BufWriter, IsTerminal};
use std::path::Path;
use std::sync::Arc;

use admin::SystemClock;
use backup::files::Files;
use backup::restore::{self, Restore, Restored};
use backup::save::{self, Save, Scope};
use backup::system::{Connection, LocalFiles, S3Files};
use backup::verify::{self, Selection, Source};
use backup::{Cluster, Host};

use self::args::{EndArgs, FollowArgs, ListArgs, RestoreArgs, SaveArgs, SelectionArgs, is_pipe};
pub(super) use self::first_data::{FirstData, FirstDataArgs};
use crate::context::Context;
use crate::failure::Failure;
use crate::interrupt::Stdin;
use crate::output::note;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Save raw and transactional data while clients write
    Save(SaveArgs),
    /// Keep a backup current, from which any moment can be restored
    Follow(FollowArgs),
    /// Show the moments that can be restored; needs no cluster
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Check that a backup is complete and undamaged; needs no cluster
    Verify(SelectionArgs),
    /// Check a backup, then write it into a cluster of any shape
    Restore(RestoreArgs),
    /// Tell the cluster that a continuous backup is no longer wanted; its files stay
    End(EndArgs),
}

impl Verb {
    /// The storage of the backup that the verb names.
    fn files(&self) -> Result<Arc<dyn Files>, Failure> {
        let path = match self {
            Verb::Save(args) => &args.path,
            Verb::Follow(args) => &args.directory,
            Verb::List(args) => &args.path,
            Verb::Verify(args) => &args.path,
            Verb::Restore(args) => &args.backup.path,
            Verb::End(args) => &args.backup,
        };
        files_at(path)
    }
}

fn files_at(path: &Path) -> Result<Arc<dyn Files>, Failure> {
    match S3Files::is_url(path) {
        true => Ok(Arc::new(S3Files::from_environment(path)?)),
        false => Ok(Arc::new(LocalFiles)),
    }
}

pub(super) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    let host = &Host {
        files: verb.files()?,
        clock: Arc::new(SystemClock),
        observer: Arc::new(report::Stderr),
    };
    match verb {
        Verb::Save(args) => save(context, host, args).await,
        Verb::Follow(args) => follow::run(context, host, args).await,
        Verb::List(args) => {
            let prefix = context.key(&args.prefix.unwrap_or_default())?;
            report::print_list(&context.output, &backup::list::list(host, args.path, prefix).await?)
        }
        Verb::Verify(args) => {
            let backup = verify::open(host, selection(context, args)?).await?;
            report::print_verified(&context.output, &backup)
        }
        Verb::Restore(args) => restore(context, host, args).await,
        Verb::End(args) => {
            let id = backup::continuous::end(&connect(context).await?, host, &args.backup).await?;
            note(&format!(
                "ended the backup {id}; a backup process that still runs would begin it again"
            ));
            Ok(())
        }
    }
}

async fn save(context: &mut Context, host: &Host, args: SaveArgs) -> Result<(), Failure> {
    let cluster = &connect(context).await?;
    let save = Save { cluster, host };
    let prefix = context.key(&args.prefix.unwrap_or_default())?;
    let without_etcd = args.without_etcd
        || (!prefix.is_empty() && restricted::check_etcd_keys(context, &prefix).await?);
    let scope =
        Scope { prefix, at: args.at, without_etcd, current_raw_data: args.current_raw_data };
    if !is_pipe(&args.path) {
        let options = save::Options { resume: args.resume, overwrite: args.overwrite };
        let saved = save.to_path(&args.path, scope, options).await?;
        return report::print(&context.output, &saved.path, &saved.summary);
    }
    if args.resume {
        return Err(Failure::Usage("--resume: a save to a pipe cannot be continued".to_owned()));
    }
    if io::stdout().is_terminal() {
        return Err(Failure::Usage("a backup is binary: send stdout to a pipe or a file".into()));
    }
    let summary = save.to_stream(&mut BufWriter::new(io::stdout()), scope).await?;
    report::note_fields(&args.path, &summary);
    Ok(())
}

async fn restore(context: &mut Context, host: &Host, args: RestoreArgs) -> Result<(), Failure> {
    // This call asks nothing, but refuses an empty list of endpoints.
    context.confirm(true, "")?;
    let cluster = &connect(context).await?;
    let selection = selection(context, args.backup)?;
    let options = restore::Options { resume: args.resume, existing: args.existing.into() };
    let Restored { backup, expired, deleted } =
        Restore { cluster, host }.run(selection, options).await?;
    if expired > 0 {
        note(&format!("values that have expired since the save were left out: {expired}"));
    }
    if deleted > 0 {
        note(&format!("keys that the backup lacks were deleted: {deleted}"));
    }
    note(&format!("restored into cluster {}", cluster.id()));
    report::print_verified(&context.output, &backup)
}

async fn connect(context: &mut Context) -> Result<Connection, Failure> {
    let client = context.client().await?;
    Ok(Connection::new(&client, context.admin().await?, context.options.long_timeout()))
}

fn selection(context: &Context, args: SelectionArgs) -> Result<Selection, Failure> {
    let prefix = context.key(&args.prefix.unwrap_or_default())?;
    let source = if !is_pipe(&args.path) {
        Source::Path(args.path)
    } else if io::stdin().is_terminal() {
        return Err(Failure::Usage("- reads a backup from stdin, which is a terminal".to_owned()));
    } else {
        Source::Stdin(Box::new(Stdin::open().map_err(Failure::io("stdin"))?))
    };
    Ok(Selection {
        source,
        at: args.at,
        prefix,
        without_etcd: args.without_etcd,
        allow_inexact: args.allow_inexact,
    })
}
