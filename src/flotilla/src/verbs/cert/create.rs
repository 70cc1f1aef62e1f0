//! `cert create`: issues certificates with the token, or with an authority in their directory.

use std::net::IpAddr;
use std::path::PathBuf;

use node::certificates::{self, ACCESS_FILE, AUTHORITY_DAYS, DEFAULT_DAYS, HOLDERS};
use security::{IRREVOCABLE_NAMES, Rights, Role, Subject, Validity};

use super::show;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;

/// A server passes the prefix on in the first 4 KiB of a relayed connection, in hex digits.
const PREFIX_BYTES_MAX: usize = 1024;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Directory for the files
    dir: PathBuf,
    /// Names of the programs, separated by commas
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = name, conflicts_with = "host")]
    client: Vec<String>,
    /// What these programs may do [default: as before, else read-write]
    #[arg(long, value_enum, requires = "client", conflicts_with_all = ["host", "gateway"])]
    role: Option<ClientRole>,
    /// Restrict these programs to the keys that begin with this text [default: as before]
    #[arg(long, requires = "client", conflicts_with_all = ["host", "gateway"])]
    prefix: Option<String>,
    /// Days until the certificates expire
    #[arg(long, default_value_t = DEFAULT_DAYS,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(AUTHORITY_DAYS)))]
    days: u32,
    /// Name of a separate gateway: its certificate is valid for --host, and has the rights of a
    /// client
    #[arg(long, value_name = "NAME", value_parser = gateway_name, conflicts_with = "client")]
    gateway: Option<String>,
    /// DNS names and IP addresses of the servers that have no token, separated by commas; loopback
    /// and the hosts of earlier runs are included
    #[arg(long, value_delimiter = ',', value_parser = host)]
    host: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum ClientRole {
    /// Read metrics and status, and no data
    Monitor,
    /// Also read data
    ReadOnly,
    /// Also write and delete data
    ReadWrite,
    /// Also change the cluster
    Admin,
}

impl Args {
    fn names(&self) -> Vec<&str> {
        self.client.iter().chain(&self.gateway).map(String::as_str).collect()
    }

    /// The `earlier` rights, with what the options change. So no renewal lifts a restriction.
    fn rights(&self, context: &Context, earlier: Rights) -> Result<Rights, Failure> {
        if self.role.map_or(earlier.role == Role::Monitor, |role| role == ClientRole::Monitor) {
            let refusal = "a monitor reads no keys, so it has no prefix";
            return match self.prefix {
                None => Ok(Rights::of(Role::Monitor)),
                Some(_) => Err(Failure::Usage(refusal.to_owned())),
            };
        }
        let prefix = match &self.prefix {
            None => earlier.prefix,
            Some(typed) => {
                let text = String::from_utf8(context.key(typed)?.into());
                let invalid = format!("--prefix must be 1 to {PREFIX_BYTES_MAX} bytes of UTF-8");
                let fits = |text: &String| (1..=PREFIX_BYTES_MAX).contains(&text.len());
                text.ok().filter(fits).ok_or(Failure::Usage(invalid))?
            }
        };
        let (is_admin, read_only) = match self.role {
            Some(role) => (role == ClientRole::Admin, role == ClientRole::ReadOnly),
            None => (earlier.role == Role::Admin, earlier.read_only),
        };
        match is_admin {
            true if prefix.is_empty() => Ok(Rights::of(Role::Admin)),
            true => Err(Failure::Usage("an admin cannot be restricted to a prefix".to_owned())),
            false => Ok(Rights::of_client(read_only, prefix)),
        }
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

pub(super) fn run(context: &mut Context, args: &Args) -> Result<(), Failure> {
    match (context.options.security_config().has_token(), args.dir.join("ca.key").exists()) {
        (true, false) => with_token(context, args),
        (false, _) => with_own_authority(context, args),
        (true, true) => Err(Failure::Usage(format!(
            "{} has an authority of its own: choose another directory for the token's \
             certificates, or leave out the token",
            args.dir.display()
        ))),
    }
}

fn with_token(context: &mut Context, args: &Args) -> Result<(), Failure> {
    if !args.host.is_empty() && args.gateway.is_none() {
        let reason = "servers with a token need no certificates, so --host needs --gateway; to \
                      create an authority of your own, unset FLOTILLA_TOKEN";
        return Err(Failure::Usage(reason.to_owned()));
    }
    let authorities = context.options.security_config().token_authorities()?;
    let mut subjects = Vec::new();
    for name in args.names() {
        if IRREVOCABLE_NAMES.contains(&name) {
            return Err(Failure::Usage(format!(
                "holders of the token have the name {name}, so it could not be revoked: choose \
                 another one"
            )));
        }
        let earlier = certificates::existing(&args.dir, name)?;
        let is_gateway = args.gateway.is_some() || earlier.for_server;
        subjects.push(Subject {
            name: name.to_owned(),
            hosts: is_gateway.then(|| [&earlier.hosts[..], &args.host].concat()),
            rights: Some(args.rights(context, earlier.rights.unwrap_or(Rights::of(Role::Client)))?),
            validity: Validity::for_days(args.days),
        });
    }
    certificates::create_from_token(&args.dir, &authorities, subjects)?;
    show_created(context, args, &[&["ca"], &args.names()[..]].concat())?;
    note(match args.names().is_empty() {
        true => "--client NAME also creates the certificate of a program.",
        false => "Each program needs ca.pem, NAME.pem and NAME.key, and never the token.",
    });
    Ok(())
}

fn with_own_authority(context: &mut Context, args: &Args) -> Result<(), Failure> {
    let Args { dir, host, gateway, days, .. } = args;
    let names = args.names();
    if !dir.join("ca.key").exists() && (!names.is_empty() || dir.join("ca.pem").exists()) {
        return Err(Failure::NotFound(format!(
            "{}: no authority (ca.key), and no token in FLOTILLA_TOKEN or --token-file",
            dir.display()
        )));
    }
    if args.role.is_some() || args.prefix.is_some() {
        certificates::grant(dir, &names, &args.rights(context, Rights::of(Role::Client))?)?;
        note(&format!("The rights are also in {ACCESS_FILE}: copy that file to the servers."));
    }
    let holders = if names.is_empty() { &HOLDERS[..] } else { &names };
    certificates::create(dir, holders, gateway.as_deref().as_slice(), host, *days, note)?;
    show_created(context, args, holders)?;
    note(&format!(
        "Each holder needs --ca-path ca.pem --cert-path NAME.pem --key-path NAME.key, servers also \
         --access-path {ACCESS_FILE}. Only this command needs ca.key."
    ));
    Ok(())
}

fn show_created(context: &mut Context, args: &Args, names: &[&str]) -> Result<(), Failure> {
    let paths = names.iter().map(|name| certificates::config(&args.dir, name).cert_path);
    show::run(context, &paths.collect::<Vec<_>>())
}
