//! `etcd import`: copies a running etcd, its snapshot or its directory, or checks that it can.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use etcd::admin::{self, ImportReport, Password, Source, Users};
use security::{Address, Security, SecurityConfig};
use serde_json::json;

use super::prefix::Data;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::{endpoints, progress};

/// The variable from which `etcdctl` reads a password too.
const PASSWORD_VARIABLE: &str = "ETCDCTL_PASSWORD";

#[derive(Debug, clap::Args)]
pub(crate) struct Import {
    /// Address of a member of etcd, host:port; or a snapshot; or the directory of a stopped member
    #[arg(long, value_name = "SOURCE")]
    from: String,
    /// For TLS to etcd: certificates of the trusted authorities, PEM
    #[arg(long, value_name = "FILE")]
    from_ca_path: Option<PathBuf>,
    /// For TLS to etcd: a client certificate, PEM
    #[arg(long, value_name = "FILE", requires_all = ["from_ca_path", "from_key_path"])]
    from_cert_path: Option<PathBuf>,
    /// For TLS to etcd: its private key, PEM
    #[arg(long, value_name = "FILE", requires = "from_cert_path")]
    from_key_path: Option<PathBuf>,
    /// User of etcd; the password follows a colon, or is read from `ETCDCTL_PASSWORD` or from stdin
    #[arg(long, value_name = "NAME")]
    from_user: Option<String>,
    /// Leave users and roles behind, so that their passwords do not protect the copy
    #[arg(long)]
    without_users: bool,
    /// Read all of the source and list what would not work; write nothing
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    data: Data,
}

impl Import {
    async fn open_source(&self) -> Result<Source, Failure> {
        let Import { from, from_ca_path, .. } = self;
        let users = if self.without_users { Users::Omit } else { Users::Copy };
        let is_address = from.contains("://")
            || Address::parse_url(from).is_ok()
            || (from.contains(':') && !from.contains('/'));
        if Path::new(from).exists() || !is_address {
            let _spinner = progress::spinner("reading the file");
            return Ok(Source::open(Path::new(from), users)?);
        }
        if from.contains(',') {
            return Err(Failure::Usage(
                "--from takes the address of one member of etcd".to_owned(),
            ));
        }
        if from.starts_with("https://") && from_ca_path.is_none() {
            return Err(Failure::Usage(format!("{from} needs TLS: give --from-ca-path")));
        }
        let password = self.from_user.as_deref().map(password_of).transpose()?;
        Ok(Source::connect(from, &self.security()?, password, users).await?)
    }

    fn security(&self) -> Result<Security, Failure> {
        let loaded = match (&self.from_ca_path, &self.from_cert_path, &self.from_key_path) {
            (Some(ca), Some(cert), Some(key)) => Security::load(SecurityConfig::new(ca, cert, key)),
            (Some(ca), _, _) if !ca.as_os_str().is_empty() => Security::load_anonymous(ca),
            _ => Ok(Security::default()),
        };
        loaded.map_err(|error| {
            Failure::Usage(format!("--from-{}: {}", error.setting.replace('_', "-"), error.reason))
        })
    }

    /// Says in which ways the copy is less safe than the source.
    fn warn(&self, source: &Source, cluster_has_tls: bool) {
        if self.without_users {
            note("warning: users and roles are left behind, and do not protect the copy");
        }
        if source.has_accounts() {
            note("note: the users and roles of the source replace any that the gateways have");
        }
        if source.requires_login() {
            note(
                "note: clients will have to log in, which they can at a node only if it has the \
                 setting listen_client_urls, or etcd's flags",
            );
        }
        if !cluster_has_tls && (source.requires_login() || self.from_ca_path.is_some()) {
            note(
                "warning: the cluster has no TLS, so whoever reaches the port of a node, store or \
                 scheduler can read and change the copy without a password or certificate",
            );
        }
        if source.lacks_checksum() {
            note("warning: the source has no checksum, as a file of `etcdctl snapshot save` has");
        }
    }
}

fn password_of(typed: &str) -> Result<Password, Failure> {
    if let Some((user, password)) = typed.split_once(':') {
        return Ok(Password { user: user.to_owned(), password: password.to_owned() });
    }
    let mut password = std::env::var(PASSWORD_VARIABLE).unwrap_or_default();
    // A terminal would show what is typed.
    if password.is_empty() && !std::io::stdin().is_terminal() {
        let line = std::io::stdin().lines().next().transpose();
        password = line.map_err(Failure::io("stdin"))?.unwrap_or_default();
    }
    if password.is_empty() {
        let reason = format!("--from-user needs a password in {PASSWORD_VARIABLE}, or from a pipe");
        return Err(Failure::Usage(reason));
    }
    Ok(Password { user: typed.to_owned(), password })
}

pub(super) async fn run(context: &mut Context, args: Import) -> Result<(), Failure> {
    let mut source = args.open_source().await?;
    let prefix = args.data.prefix(context)?;
    let report = match args.check {
        true => check(context, &args, &prefix, &mut source).await?,
        false => copy(context, &args, &prefix, &mut source).await?,
    };
    if let Some(bytes) = report.oversized_bytes {
        note(&format!("warning: to write its largest pair, max_request_bytes must exceed {bytes}"));
    }
    let fields = [
        ("keys", report.keys.to_string()),
        ("leases", report.leases.to_string()),
        ("copied_revision", report.copied_revision.to_string()),
        ("revision", report.revision.to_string()),
        ("users", report.users.to_string()),
        ("roles", report.roles.to_string()),
    ];
    let json = fields.iter().map(|(name, value)| ((*name).to_owned(), json!(value))).collect();
    context.output.fields(&fields, &serde_json::Value::Object(json))
}

async fn copy(
    context: &mut Context,
    args: &Import,
    prefix: &str,
    source: &mut Source,
) -> Result<ImportReport, Failure> {
    let client = context.client().await?;
    args.warn(source, endpoints::security(&context.options)?.is_enabled());
    let budget = context.options.long_timeout();
    let client = client.with_settings(client::Settings { budget, ..client.settings() });
    let bar = progress::steps(0);
    let progress = |copied, all| {
        bar.set_length(all);
        bar.set_position(copied);
    };
    let report = Box::pin(admin::import(&client, prefix, source, progress)).await;
    bar.finish_and_clear();
    let report @ ImportReport { copied_revision, last_revision, .. } = report?;
    if last_revision > copied_revision {
        note(&format!(
            "warning: etcd was written during the import; its revisions after {copied_revision}, \
             up to {last_revision}, are not in the copy"
        ));
    }
    Ok(report)
}

/// The cluster need not exist yet, because it may have to take the ports of etcd.
async fn check(
    context: &mut Context,
    args: &Import,
    prefix: &str,
    source: &mut Source,
) -> Result<ImportReport, Failure> {
    let mut obstacles = 0_u64;
    let mut list = |obstacle: &dyn std::fmt::Display| {
        note(&format!("obstacle: {obstacle}"));
        obstacles += 1;
    };
    let spinner = progress::spinner("checking the keys");
    let report = admin::check_source(source, |obstacle| list(&obstacle)).await?;
    spinner.finish_and_clear();
    let is_cluster_named = context.options.endpoints.iter().any(|address| !address.is_empty());
    if is_cluster_named {
        let checked = Box::pin(admin::check_target(&context.client().await?, prefix, source)).await;
        checked.unwrap_or_else(|obstacle| list(&obstacle));
    } else {
        note("note: without --endpoints, only the source is checked");
    }
    args.warn(source, !is_cluster_named || endpoints::security(&context.options)?.is_enabled());
    match obstacles {
        0 => Ok(report),
        _ => Err(Failure::Input(format!("an import would fail; obstacles: {obstacles}"))),
    }
}
