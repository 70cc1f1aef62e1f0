//! `token create`: prints a new token.

use std::io::Write;

use crate::failure::Failure;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Print a new token. Give it to all servers and to their operator, in FLOTILLA_TOKEN or in the
    /// file of --token-file, and keep it secret
    Create,
}

pub(crate) fn run(Verb::Create: Verb) -> Result<(), Failure> {
    let token = security::create_token().map_err(node::Error::from)?;
    writeln!(std::io::stdout(), "{token}").map_err(Failure::io("stdout"))
}
