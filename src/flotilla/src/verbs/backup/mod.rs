//! `backup save|verify|restore`: all data of a cluster in one file. `backup follow`: a directory
//! that is kept current ([`continuous`]).
//!
//! A backup holds keys and values, and nothing about regions or stores. It is read and written with
//! the calls of a client, which follow splits and leaders and resolve locks.
//!
//! Invariants:
//! 1. A file gets its name only when it is complete and synced ([`files`]).
//! 2. A restore checks the whole file before its first write ([`verify`]).
//! 3. From before that write until after the last one, the cluster is marked ([`barriers`]).
//! 4. A restore skips only keys that it has found in the cluster ([`restore`]).
//!
//! Tests: `tests/processes/backup/`.

mod archive;
mod barriers;
mod continuous;
mod files;
mod frames;
mod pages;
mod report;
mod restore;
mod save;
mod verify;

use std::time::Duration;

use admin::Admin;
pub(super) use barriers::check_no_restore;
use client::{Client, Settings};

use crate::context::Context;
use crate::failure::Failure;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Save raw and transactional data while clients write
    Save(save::Args),
    /// Keep a backup of transactional data current, from which any moment can be restored
    Follow(continuous::follow::Args),
    /// Check that a backup is complete and undamaged; needs no cluster
    Verify(verify::Selection),
    /// Check a backup, then write it into an empty cluster of any shape
    Restore(restore::Args),
}

pub(super) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Save(args) => {
            let (client, admin, _) = connect(context).await?;
            Box::pin(save::run(context, &client, &admin, args)).await
        }
        Verb::Follow(args) => {
            let (client, admin, _) = connect(context).await?;
            Box::pin(continuous::follow::run(context, &client, &admin, args)).await
        }
        Verb::Verify(selection) => {
            let backup = verify::open(context, &selection, Vec::new()).await?;
            report::print(&context.output, &backup.path, &backup.summary)
        }
        Verb::Restore(args) => {
            // This call asks nothing, but refuses an empty list of endpoints.
            context.confirm(true, "")?;
            let (client, admin, timeout) = connect(context).await?;
            Box::pin(restore::Target { client, admin, timeout }.run(context, args)).await
        }
    }
}

/// Connections, and the time limit of each of their operations.
async fn connect(context: &mut Context) -> Result<(Client, Admin, Duration), Failure> {
    let budget = context.options.long_timeout();
    let client = context.client().await?.with_settings(Settings { budget, ..Settings::default() });
    Ok((client, context.admin().await?.with_time_limit(budget), budget))
}
