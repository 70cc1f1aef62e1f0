//! `region …`: show regions, and change them manually.
//!
//! Region lists come from the scheduler; `region show` also asks the stores of the region. A change
//! is requested from the scheduler, which validates it and runs it as an *operator*: a sequence of
//! safe steps.

pub(super) mod bounds;
mod change;
mod check;
mod etcd_key;
pub(super) mod list;
mod show;
pub(super) mod why;

use crate::context::Context;
use crate::failure::Failure;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// List regions in key order; a table shortens long boundaries
    Ls(list::Args),
    /// Show one region, and its state on each of its stores
    Show {
        /// Region id
        region: u64,
    },
    /// Show the region that contains a key
    OfKey {
        /// Key
        key: String,
    },
    #[command(flatten)]
    Change(change::Verb),
    /// Check that the peers of regions have identical data
    Check(check::Args),
}

pub(crate) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Ls(args) => list::run(context, args).await,
        Verb::Show { region } => show::by_id(context, region).await,
        Verb::OfKey { key } => show::by_key(context, &key).await,
        Verb::Change(verb) => change::run(context, verb).await,
        Verb::Check(args) => check::run(context, args).await,
    }
}
