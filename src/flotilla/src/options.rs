//! The options that every verb with a cluster connection accepts, on the command line and in the
//! shell.
//!
//! An empty environment variable counts as unset. But a command that asks for confirmation refuses
//! an empty `FLOTILLA_ENDPOINTS`, so that an unset shell variable deletes nothing.

use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{Args, ValueEnum};
use security::{SecurityConfig, TokenText};

use crate::parse::{duration, set_variable};

/// Options common to all verbs that talk to a cluster.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Common options")]
pub(crate) struct GlobalOptions {
    /// Scheduler addresses, host:port, separated by commas [default: a node at 127.0.0.1:2379,
    /// else the playground started last]
    #[arg(
        long,
        short = 'e',
        global = true,
        env = "FLOTILLA_ENDPOINTS",
        value_delimiter = ',',
        value_parser = trimmed
    )]
    pub(crate) endpoints: Vec<String>,
    /// Output format [default: table on a terminal, plain otherwise]
    #[arg(long, short, global = true, env = set_variable("FLOTILLA_OUTPUT"), value_enum)]
    pub(crate) output: Option<OutputFormat>,
    /// Time limit of the connection and of each operation, including retries: 500ms, 10s, 2m
    #[arg(
        long,
        global = true,
        env = set_variable("FLOTILLA_TIMEOUT"),
        default_value = "10s",
        value_parser = duration
    )]
    pub(crate) timeout: Duration,
    /// Use transactional data instead of raw data
    #[arg(long, global = true)]
    pub(crate) txn: bool,
    /// Use the keys of etcd's API instead of raw data, for get, put, del, scan, rscan, watch
    /// and why
    // It is not global, because `playground` has another option of this name.
    #[arg(long)]
    pub(crate) etcd: bool,
    /// Decode escapes in keys and values, as tables and lists print them: \xNN \0 \t \n \r \\, or
    /// x'00ff'
    #[arg(
        long,
        global = true,
        env = set_variable("FLOTILLA_ESCAPED"),
        value_parser = BoolishValueParser::new()
    )]
    pub(crate) escaped: bool,
    /// Take keys and values as they are typed, even the value -
    #[arg(
        long,
        global = true,
        env = set_variable("FLOTILLA_LITERAL"),
        value_parser = BoolishValueParser::new()
    )]
    pub(crate) literal: bool,
    /// Read keys and values on the command line as hex digits
    #[arg(long, global = true)]
    pub(crate) hex: bool,
    /// Omit the header line of tables and CSV
    #[arg(long, global = true)]
    pub(crate) no_header: bool,
    /// End records with a NUL byte instead of a newline
    #[arg(long, short = '0', global = true)]
    pub(crate) null: bool,
    /// Write without a session: faster, but if a reply is lost, the outcome of the write is unknown
    /// (exit code 9)
    #[arg(long, global = true)]
    pub(crate) plain_writes: bool,
    /// File with the cluster's token [default: the token in FLOTILLA_TOKEN]
    #[arg(long, global = true, env = set_variable("FLOTILLA_TOKEN_FILE"), value_name = "FILE")]
    pub(crate) token_file: Option<String>,
    #[arg(skip = TokenText::from_environment())]
    pub(crate) token: TokenText,
    /// For TLS: certificates of the trusted authorities, PEM
    #[arg(long, global = true, env = set_variable("FLOTILLA_CA_PATH"), value_name = "FILE")]
    pub(crate) ca_path: Option<String>,
    /// For TLS: own certificate, PEM
    #[arg(long, global = true, env = set_variable("FLOTILLA_CERT_PATH"), value_name = "FILE")]
    pub(crate) cert_path: Option<String>,
    /// For TLS: private key, PEM
    #[arg(long, global = true, env = set_variable("FLOTILLA_KEY_PATH"), value_name = "FILE")]
    pub(crate) key_path: Option<String>,
    /// For the peer port of a member with etcd's passwords: `peer-secret` of its data directory
    #[arg(long, global = true, value_name = "FILE")]
    #[arg(env = set_variable("FLOTILLA_PEER_SECRET_PATH"))]
    pub(crate) peer_secret_path: Option<String>,
}

impl GlobalOptions {
    /// The token and the certificates that the user has given.
    pub(crate) fn security_config(&self) -> SecurityConfig {
        let path = |typed: &Option<String>| typed.clone().unwrap_or_default();
        SecurityConfig {
            token_file: path(&self.token_file).into(),
            token: self.token.clone(),
            ..SecurityConfig::new(path(&self.ca_path), path(&self.cert_path), path(&self.key_path))
        }
    }

    /// Whether backslashes in keys and values begin escapes.
    pub(crate) fn decodes_escapes(&self) -> bool {
        self.escaped && !self.literal
    }

    /// The time limit of one operation of a load or a backup. If `--timeout` has its default, it is
    /// a minute, which outlasts a restart of the cluster and the locks of a dead client.
    pub(crate) fn long_timeout(&self) -> Duration {
        if self.has_default_timeout() { Duration::from_secs(60) } else { self.timeout }
    }

    pub(crate) fn has_default_timeout(&self) -> bool {
        self.timeout == client::Settings::default().budget
    }
}

/// The arguments of a verb that also takes `--etcd` after its name.
#[derive(Args, Debug)]
pub(crate) struct WithEtcd<A: Args> {
    #[command(flatten)]
    pub(crate) args: A,
    /// Use the keys of etcd's API instead of raw data
    #[arg(long)]
    pub(crate) etcd: bool,
}

/// Whether the values of a verb name files.
///
/// The option takes no path of its own. Otherwise the one word `--file=PATH` could replace a value,
/// and a script that stores the text of its users would read a file of their choice.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct ValueForm {
    /// Take each value as the path of a file, and use its contents; the path - means stdin
    #[arg(long)]
    pub(crate) file: bool,
}

/// An item of a list, which may have a space after each comma.
fn trimmed(typed: &str) -> Result<String, std::convert::Infallible> {
    Ok(typed.trim().to_owned())
}

/// How records are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// A table with borders
    Table,
    /// One record per line, fields separated by TAB, special characters escaped
    Plain,
    /// One JSON document
    Json,
    /// One JSON object per line
    Jsonl,
    /// Comma-separated values with a header line
    Csv,
    /// Unescaped bytes
    Raw,
}
