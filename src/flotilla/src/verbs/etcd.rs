//! `etcd import`, `etcd raise-revision`: the data that gateways serve through etcd's API.

use etcd::admin::{self, ImportReport, Source};
use security::{Security, SecurityConfig};
use serde_json::json;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::progress;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Copy the keys and leases of a running etcd, at one revision; later revisions are higher than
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
}

#[derive(Debug, clap::Args)]
pub(crate) struct Data {
    /// The setting `prefix` of the gateways [default: etcd/]
    #[arg(long, value_parser = prefix, env = crate::parse::set_variable("FLOTILLA_PREFIX"))]
    prefix: Option<String>,
}

impl Data {
    /// These verbs do not read the settings of a gateway. If the environment has some, defaults
    /// could name other data than the user means.
    fn prefix(&self, context: &Context) -> Result<String, Failure> {
        let has_endpoints = context.options.endpoints.iter().any(|address| !address.is_empty());
        for (variable, is_given, flags) in [
            ("FLOTILLA_CONFIG", has_endpoints && self.prefix.is_some(), "--endpoints and --prefix"),
            ("FLOTILLA_SCHEDULERS", has_endpoints, "--endpoints"),
        ] {
            if !is_given && std::env::var_os(variable).is_some_and(|value| !value.is_empty()) {
                return Err(Failure::Usage(format!(
                    "{variable} does not apply here: give {flags}"
                )));
            }
        }
        Ok(self.prefix.clone().unwrap_or_else(|| etcd::DEFAULT_PREFIX.to_owned()))
    }
}

fn prefix(typed: &str) -> Result<String, String> {
    etcd::check_prefix(typed).map(|()| typed.to_owned()).map_err(|reason| format!("it {reason}"))
}

#[derive(Debug, clap::Args)]
pub(crate) struct Import {
    /// Address of a member of etcd, host:port
    #[arg(long, value_name = "ENDPOINT")]
    from: String,
    /// For TLS to etcd: certificates of the trusted authorities, PEM
    #[arg(long, value_name = "FILE", requires_all = ["from_cert_path", "from_key_path"])]
    from_ca_path: Option<String>,
    /// For TLS to etcd: a client certificate, PEM
    #[arg(long, value_name = "FILE", requires = "from_ca_path")]
    from_cert_path: Option<String>,
    /// For TLS to etcd: its private key, PEM
    #[arg(long, value_name = "FILE", requires = "from_ca_path")]
    from_key_path: Option<String>,
    #[command(flatten)]
    data: Data,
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
        Verb::Import(args) => import(context, args).await,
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

async fn import(context: &mut Context, args: Import) -> Result<(), Failure> {
    let Import { from, from_ca_path, from_cert_path, from_key_path, data } = args;
    if from.contains(',') {
        return Err(Failure::Usage("--from takes the address of one member of etcd".to_owned()));
    }
    if from.starts_with("https://") && from_ca_path.is_none() {
        let flags = "--from-ca-path, --from-cert-path and --from-key-path";
        return Err(Failure::Usage(format!("{from} needs TLS: give {flags}")));
    }
    let [ca, cert, key] =
        [from_ca_path, from_cert_path, from_key_path].map(Option::unwrap_or_default);
    let security = Security::load(SecurityConfig::new(ca, cert, key)).map_err(|error| {
        Failure::Usage(format!("--from-{}: {}", error.setting.replace('_', "-"), error.reason))
    })?;
    let source = Source::connect(&from, &security).await?;
    let (prefix, client) = (data.prefix(context)?, context.client().await?);
    let budget = context.options.long_timeout();
    let client = client.with_settings(client::Settings { budget, ..client.settings() });
    let bar = progress::steps(0);
    let progress = |copied, all| {
        bar.set_length(all);
        bar.set_position(copied);
    };
    let report = admin::import(&client, &prefix, &source, progress).await;
    bar.finish_and_clear();
    let ImportReport { keys, leases, copied_revision, last_revision, revision } = report?;
    if last_revision > copied_revision {
        note(&format!(
            "warning: etcd was written during the import; its revisions after {copied_revision}, \
             up to {last_revision}, are not in the copy"
        ));
    }
    let fields = [
        ("keys", keys.to_string()),
        ("leases", leases.to_string()),
        ("copied_revision", copied_revision.to_string()),
        ("revision", revision.to_string()),
    ];
    let json = fields.iter().map(|(name, value)| ((*name).to_owned(), json!(value))).collect();
    context.output.fields(&fields, &serde_json::Value::Object(json))
}
