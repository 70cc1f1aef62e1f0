//! `etcd import`, `etcd raise-revision`, `etcd disable-auth`: the data that gateways serve through
//! etcd's API.

mod import;
mod prefix;

use etcd::admin;
use serde_json::json;

use self::import::Import;
use self::prefix::Data;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Copy the keys, leases and users of an etcd, at one revision; later revisions are higher than
    /// all of that etcd
    Import(Import),
    /// Repair the data, skip revisions and compact all earlier ones; this makes Kubernetes and
    /// other watchers read everything again
    RaiseRevision {
        /// Number of revisions to skip; more than were written after the moment of the backup
        /// [default: more than gateways can have handed out]
        #[arg(long, value_name = "N")]
        #[arg(value_parser = clap::value_parser!(i64).range(1..))]
        by: Option<i64>,
        #[command(flatten)]
        data: Data,
    },
    /// Disable authentication without the password of root; users and roles stay
    DisableAuth(Data),
}

impl From<admin::Error> for Failure {
    fn from(error: admin::Error) -> Failure {
        match error {
            admin::Error::Gateway(etcd::core::Error::Cluster(error)) => Failure::Client(error),
            admin::Error::Gateway(etcd::core::Error::Timeout) => {
                Failure::Client(client::Error::Undetermined("a commit got no answer".to_owned()))
            }
            admin::Error::Gateway(error) if error.is_break() => {
                Failure::Unhealthy(error.to_string())
            }
            other => Failure::Input(other.to_string()),
        }
    }
}

pub(crate) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    match verb {
        Verb::Import(args) => import::run(context, args).await,
        Verb::DisableAuth(data) => {
            let prefix = data.prefix(context)?;
            note(match Box::pin(admin::disable_auth(&context.client().await?, &prefix)).await? {
                true => "authentication is disabled: users and roles no longer apply",
                false => "authentication was not enabled",
            });
            Ok(())
        }
        Verb::RaiseRevision { by, data } => {
            let prefix = data.prefix(context)?;
            let gc = context.admin().await?.gc(None).await?;
            backup::check_no_restore(&gc, "the revision was not raised")?;
            let revision = admin::raise_revision(&context.client().await?, &prefix, by).await?;
            let revision = revision.to_string();
            context
                .output
                .fields(&[("revision", revision.clone())], &json!({ "revision": revision }))
        }
    }
}
