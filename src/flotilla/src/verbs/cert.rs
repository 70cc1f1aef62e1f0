//! `cert create`, `cert show`: certificates for TLS.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use node::certificates::{self, ACCESS_FILE, AUTHORITY_DAYS, DEFAULT_DAYS, HOLDERS};
use security::{CertificateInfo, Rights, Role};
use serde_json::json;

use super::format;
use crate::context::Context;
use crate::escape;
use crate::failure::Failure;
use crate::output::{Record, note};
use crate::timestamp_arg::clock_ms;

/// A server passes the prefix on in the first 4 KiB of a relayed connection, in hex digits.
const PREFIX_BYTES_MAX: usize = 1024;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Create an authority and certificates for store, scheduler, admin and client; in an existing
    /// directory, renew the certificates
    Create {
        /// Directory for the files
        dir: PathBuf,
        /// DNS names and IP addresses of all servers, separated by commas; loopback
        /// and the hosts of earlier runs are included
        #[arg(long, value_delimiter = ',', value_parser = host)]
        host: Vec<String>,
        /// Only create or renew the certificates of clients with these names
        #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = name, conflicts_with = "host")]
        client: Vec<String>,
        /// Only create or renew the certificate of `flotilla etcd` with this name: it is valid for
        /// --host, and has the rights of a client
        #[arg(long, value_name = "NAME", value_parser = gateway_name, conflicts_with = "client")]
        gateway: Option<String>,
        #[command(flatten)]
        access: Access,
        /// Days until the certificates expire
        #[arg(long, default_value_t = DEFAULT_DAYS,
            value_parser = clap::value_parser!(u32).range(1..=i64::from(AUTHORITY_DAYS)))]
        days: u32,
    },
    /// Show whose certificates are, what they are for, and when they expire
    Show {
        /// PEM files, or directories with files named *.pem or *.crt
        #[arg(required = true)]
        paths: Vec<PathBuf>,
    },
}

/// The rights of the clients whose certificates are created.
#[derive(Debug, clap::Args)]
pub(crate) struct Access {
    /// What these clients may do, which their certificates and access.toml then state [default:
    /// what that file says, else read-write]
    #[arg(long, value_enum, requires = "client", conflicts_with_all = ["host", "gateway"])]
    role: Option<ClientRole>,
    /// Restrict these clients to the keys that begin with this text
    #[arg(long, requires = "client", conflicts_with_all = ["host", "gateway"])]
    prefix: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum ClientRole {
    /// Read data, and see the status page
    ReadOnly,
    /// Also write and delete data
    ReadWrite,
    /// Also change the cluster
    Admin,
}

impl Access {
    /// Returns `None` if no option asks for any.
    fn rights(self, context: &Context) -> Result<Option<Rights>, Failure> {
        let role = match (self.role, &self.prefix) {
            (None, None) => return Ok(None),
            (Some(ClientRole::Admin), None) => Role::Admin,
            (Some(ClientRole::Admin), Some(_)) => {
                return Err(Failure::Usage("an admin cannot be restricted to a prefix".to_owned()));
            }
            (Some(ClientRole::ReadWrite), None) => Role::Client,
            _ => Role::Restricted,
        };
        let prefix = match self.prefix {
            None => String::new(),
            Some(typed) => {
                let text = String::from_utf8(context.key(&typed)?.into());
                let invalid = format!("--prefix must be 1 to {PREFIX_BYTES_MAX} bytes of UTF-8");
                let fits = |text: &String| (1..=PREFIX_BYTES_MAX).contains(&text.len());
                text.ok().filter(fits).ok_or(Failure::Usage(invalid))?
            }
        };
        Ok(Some(Rights { role, read_only: self.role == Some(ClientRole::ReadOnly), prefix }))
    }
}

fn host(typed: &str) -> Result<String, &'static str> {
    let typed = typed.trim();
    let is_label = |label: &str| !label.is_empty() && label.chars().all(is_name_char);
    match typed.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Err("give the addresses that clients connect to"),
        Ok(ip) => Ok(ip.to_string()),
        Err(_) if typed.trim_start_matches("*.").split('.').all(is_label) => Ok(typed.to_owned()),
        Err(_) => Err("it must be a DNS name or an IP address, without a port"),
    }
}

fn name(typed: &str) -> Result<String, &'static str> {
    match typed.trim() {
        "ca" | "store" | "scheduler" => Err("this name is not for clients"),
        name if (1..=64).contains(&name.len()) && name.chars().all(is_name_char) => Ok(name.into()),
        _ => Err("a name has 1 to 64 letters, digits, - and _"),
    }
}

fn gateway_name(typed: &str) -> Result<String, &'static str> {
    if HOLDERS.contains(&typed.trim()) { Err("this name is not for gateways") } else { name(typed) }
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '-' || c == '_'
}

pub(crate) fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    let (dir, hosts, mut clients, gateway, access, days) = match verb {
        Verb::Show { paths } => return show(context, &paths),
        Verb::Create { dir, host, client, gateway, access, days } => {
            (dir, host, client, gateway, access, days)
        }
    };
    clients.extend(gateway.clone());
    if !clients.is_empty() && !dir.join("ca.pem").exists() {
        return Err(Failure::NotFound(format!("{}: no authority (ca.pem)", dir.display())));
    }
    let clients: Vec<&str> = clients.iter().map(String::as_str).collect();
    if let Some(rights) = access.rights(context)? {
        certificates::grant(&dir, &clients, &rights)?;
        note(&format!("The rights are also in {ACCESS_FILE}: copy that file to the servers."));
    }
    let holders = if clients.is_empty() { &HOLDERS[..] } else { &clients };
    certificates::create(&dir, holders, gateway.as_deref().as_slice(), &hosts, days, note)?;
    let created = holders.iter().map(|name| certificates::config(&dir, name).cert_path);
    show(context, &created.collect::<Vec<_>>())?;
    note(&format!(
        "Each holder needs --ca-path ca.pem --cert-path NAME.pem --key-path NAME.key, servers also \
         --access-path {ACCESS_FILE}. Only this command needs ca.key."
    ));
    Ok(())
}

fn show(context: &mut Context, paths: &[PathBuf]) -> Result<(), Failure> {
    let mut records = Vec::new();
    for path in paths {
        let before = records.len();
        for file in files(path).map_err(Failure::file(path))? {
            let shown = file.display().to_string();
            let pem = std::fs::read(&file).map_err(Failure::file(&file))?;
            match CertificateInfo::from_pem(&pem) {
                Ok(all) => records.extend(all.iter().map(|one| record(&shown, one))),
                // Other tools name their keys *.pem, too.
                Err(_) if file != *path && String::from_utf8_lossy(&pem).contains("KEY-") => {}
                Err(reason) => return Err(Failure::Input(format!("{shown}: {reason}"))),
            }
        }
        if records.len() == before {
            return Err(Failure::NotFound(format!("{}: no certificate", path.display())));
        }
    }
    context.output.records(&["file", "name", "for", "hosts", "issuer", "until", "note"], records)
}

fn files(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let entries = std::fs::read_dir(path)?.map(|entry| Ok(entry?.path()));
    let mut files = entries.collect::<std::io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|end| end == "pem" || end == "crt"));
    files.sort();
    Ok(files)
}

fn record(file: &str, certificate: &CertificateInfo) -> Record {
    let CertificateInfo { name, issuer, hosts, rights, .. } = certificate;
    let uses = [
        ("authority", certificate.is_authority),
        ("server", certificate.for_server),
        ("client", certificate.for_client),
    ];
    let uses: Vec<&str> = uses.into_iter().filter_map(|(name, is)| is.then_some(name)).collect();
    let end = u64::try_from(certificate.not_after).unwrap_or(0);
    let until = format::time(end.saturating_mul(1000));
    let warning = doctor::certificate_expiry(end, clock_ms() / 1000);
    let cells: [&str; 7] = [
        file,
        name,
        &uses.join(","),
        &hosts.join(","),
        issuer,
        &until,
        warning.as_deref().unwrap_or(""),
    ];
    Record {
        cells: cells.map(|cell| escape::show(cell.as_bytes())).to_vec(),
        json: json!({
            "file": file, "name": name, "for": uses, "hosts": hosts, "issuer": issuer,
            "until": until, "note": warning,
            "role": rights.as_ref().map(Rights::role_name),
            "prefix": rights.as_ref().map(|rights| &rights.prefix),
        }),
    }
}
