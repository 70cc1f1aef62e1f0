//! `playground ls` and `playground clean`: the playgrounds of this user, running or stopped.

use std::path::PathBuf;

use indicatif::BinaryBytes;
use playground::{Inspected, inventory};
use serde_json::json;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Record, note};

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
    context.output.records(&header, inventory::all(note).iter().map(record).collect())
}

pub(super) fn clean(context: &Context, args: &Clean) -> Result<(), Failure> {
    let mut stopped = Vec::new();
    for dir in &args.dirs {
        stopped.push(inventory::inspect_stopped(dir)?);
    }
    if args.dirs.is_empty() {
        for found in inventory::all(note) {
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
    context.confirm_action(args.yes, &action)?;
    for found in &stopped {
        let has_others = inventory::delete(&found.path)?;
        let others = if has_others { "; its other files are kept" } else { "" };
        note(&format!("deleted the playground data in {}{others}", describe(found)));
    }
    Ok(())
}
