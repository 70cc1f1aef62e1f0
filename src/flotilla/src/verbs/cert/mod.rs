//! `cert create`, `cert show`, `cert revoke`: the certificates of programs.

mod create;
mod show;

use std::path::PathBuf;

use proto::internalpb::RevokeRequest;
use serde_json::json;

use crate::context::Context;
use crate::escape;
use crate::failure::Failure;
use crate::output::Record;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Create or renew certificates for programs from the token; without a token, also an authority
    /// and the certificates of store, scheduler, admin and client
    Create(create::Args),
    /// Show whose certificates are, what they are for, and when they expire
    Show {
        /// PEM files, or directories with files named *.pem or *.crt
        #[arg(required = true)]
        paths: Vec<PathBuf>,
    },
    /// Shut all certificates with these names out of the cluster for good, and close their
    /// connections; then list the revoked names
    Revoke {
        /// Names as `cert show` prints them; none: only list
        #[arg(value_name = "NAME", value_parser = revocable_name)]
        names: Vec<String>,
    },
}

/// Revoking the name of a file would succeed, and shut nobody out.
fn revocable_name(typed: &str) -> Result<String, &'static str> {
    if typed.contains(['/', ',']) || [".pem", ".crt", ".key"].iter().any(|end| typed.ends_with(end))
    {
        return Err("give each name by itself, as `flotilla cert show` prints it, and no file");
    }
    Ok(typed.trim().to_owned())
}

pub(crate) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Create(args) => create::run(context, &args),
        Verb::Show { paths } => show::run(context, &paths),
        Verb::Revoke { names } => revoke(context, names).await,
    }
}

async fn revoke(context: &mut Context, names: Vec<String>) -> Result<(), Failure> {
    // This call asks nothing, but refuses an empty list of endpoints.
    context.confirm(true, "")?;
    let revoked = context.admin().await?.call(RevokeRequest { header: None, names }).await?;
    let record = |name: String| Record {
        cells: vec![escape::show(name.as_bytes())],
        json: json!({ "revoked": name }),
    };
    context.output.records(&["revoked"], revoked.names.into_iter().map(record).collect())
}
