//! `playground ls` and `playground clean`: the playgrounds of this user, running or stopped.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use indicatif::BinaryBytes;
use serde_json::json;

use super::data_dir::{self, DataDir, Inspected};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Record, note};
use crate::playground_registry as registry;

#[derive(Debug, clap::Args)]
pub(crate) struct Clean {
    /// Data directories [default: those of all stopped playgrounds]
    #[arg(value_name = "DIR")]
    dirs: Vec<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

pub(super) fn list(context: &Context) -> Result<(), Failure> {
    let record = |found: &Inspected| {
        let state = if found.pid.is_some() { "running" } else { "stopped" };
        let pid = found.pid.map(|pid| pid.to_string());
        let endpoints = (!found.endpoints.is_empty()).then(|| found.endpoints.join(","));
        let dir = found.path.display().to_string();
        let json = json!({
            "state": state,
            "endpoints": found.endpoints,
            "pid": pid,
            "bytes": found.bytes.to_string(),
            "data_dir": dir,
        });
        let [endpoints, pid] = [endpoints, pid].map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
        let size = BinaryBytes(found.bytes).to_string();
        Record { cells: vec![state.to_owned(), endpoints, pid, size, dir], json }
    };
    let header = ["state", "endpoints", "pid", "size", "directory"];
    context.output.records(&header, all().iter().map(record).collect())
}

pub(super) fn clean(context: &Context, args: &Clean) -> Result<(), Failure> {
    let mut stopped = Vec::new();
    for dir in &args.dirs {
        stopped.push(inspect_stopped(dir)?);
    }
    if args.dirs.is_empty() {
        for found in all() {
            match found.pid {
                Some(_) => note(&format!("kept {}: {}", found.path.display(), found.user())),
                None => stopped.push(found),
            }
        }
    }
    stopped.sort_by(|a, b| a.path.cmp(&b.path));
    stopped.dedup_by(|a, b| a.path == b.path);
    if stopped.is_empty() {
        note("no stopped playground has data");
        return Ok(());
    }
    let describe =
        |found: &Inspected| format!("{} ({})", found.path.display(), BinaryBytes(found.bytes));
    let listed: Vec<String> = stopped.iter().map(describe).collect();
    let action = format!("This deletes the playground data in {}.", listed.join(", "));
    context.confirm(args.yes, &action)?;
    for found in &stopped {
        // A process may have started while the user was asked.
        inspect_stopped(&found.path)?;
        let deleted = DataDir::lock(&found.path)?.delete();
        let has_others = deleted.map_err(Failure::file(&found.path))?;
        let others = if has_others { "; its other files are kept" } else { "" };
        note(&format!("deleted the playground data in {}{others}", describe(found)));
    }
    Ok(())
}

fn inspect_stopped(dir: &Path) -> Result<Inspected, Failure> {
    let shown = dir.display();
    match dir.canonicalize().and_then(|path| data_dir::inspect(&path)) {
        Ok(found) if found.pid.is_none() => Ok(found),
        Ok(found) => Err(Failure::Server(format!("{shown}: {}; stop it first", found.user()))),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            Err(Failure::NotFound(format!("{shown} is not the data directory of a playground")))
        }
        Err(error) => Err(Failure::io(shown.to_string())(error)),
    }
}

/// The directories that playgrounds have used and that still have their data, ordered by path.
fn all() -> Vec<Inspected> {
    let default = data_dir::default_path().and_then(|path| path.canonicalize().ok());
    let paths: BTreeSet<PathBuf> = registry::data_dirs().into_iter().chain(default).collect();
    let inspect = |path: PathBuf| match data_dir::inspect(&path) {
        Ok(found) => Some(found),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => {
            note(&format!("warning: {}: {error}", path.display()));
            None
        }
    };
    paths.into_iter().filter_map(inspect).collect()
}
